//! How nodes become members, and how the other members learn of them.

use distdb_protocol::identity::{ClusterId, Keys};
use distdb_protocol::invitation::Invitation;
use distdb_protocol::time::Time;

use crate::cluster::hello::{Hello, PROTOCOL};
use crate::cluster::joining::Welcome;
use crate::cluster::members::{Member, Members};
use crate::cluster::membership::{Membership, MembershipAction, MembershipEvent, MembershipGossip};
use crate::observe::Event;

impl Membership {
    /// Stores an invitation or its withdrawal, and sends the change to all connected members.
    pub(crate) fn spread(&mut self, invitation: Invitation) {
        if self.members.invitations.merge(invitation) {
            self.broadcast_members();
        }
    }

    /// Updates this node's own member record with a new epoch and its current address.
    pub(super) fn announce_self(&mut self) {
        self.members.merge(self.next_record(self.keys()));
        self.mark_members_changed();
    }

    /// Returns the address at which other members dial this node.
    pub(crate) fn address(&self) -> &str {
        &self.config.address
    }

    /// Sets this node's address, and notifies all members if its member record had a different
    /// address.
    pub(crate) fn set_address(&mut self, address: String) {
        self.config.address = address;
        if self.own_record().is_some_and(|own| own.address != self.config.address) {
            self.learn_of(self.next_record(self.keys()));
        }
    }

    pub(super) fn next_record(&self, keys: Keys) -> Member {
        let name = self.config.name.clone();
        let epoch = self.members.named(&name).map_or(1, |known| known.epoch + 1);
        let address = self.config.address.clone();
        Member { id: self.config.node, name, address, epoch, keys }
    }

    /// Handles a member's answer that accepts this node's request to join the cluster.
    pub(crate) fn join(&mut self, now: Time, welcome: Welcome) {
        let Welcome { cluster, mode, mut host } = welcome;
        if self.cluster.is_none() {
            self.config.mode = mode;
            self.enter(now, cluster);
        }
        // `host` is the member that has just accepted this node. Suppose that this node's member
        // list is outdated, and has a different, disconnected node under the same name. Of two
        // records with one name, the higher `epoch` wins. So raise the epoch of `host` to make it
        // win.
        if let Some(holder) = self.members.named(&host.name)
            && ![host.id, self.config.node].contains(&holder.id)
            && !self.is_connected(holder.id)
        {
            host.epoch = host.epoch.max(holder.epoch + 1);
        }
        self.learn_of(host);
        self.start_absence_timers(now);
    }

    /// Makes this node the only member of a new cluster, at the newest cluster version.
    pub(crate) fn create(&mut self, now: Time, cluster: ClusterId) {
        if !self.config.mode.has_log() {
            self.members.raise_version(PROTOCOL);
        }
        self.enter(now, cluster);
        self.actions.push(MembershipAction::Notify(now, MembershipEvent::Learned));
    }

    fn enter(&mut self, now: Time, cluster: ClusterId) {
        self.cluster = Some(cluster);
        self.wait_reason = None;
        self.announce_self();
        self.actions.push(MembershipAction::Notify(now, MembershipEvent::Joined));
    }

    /// Why this node has no cluster yet, if that is known.
    pub(crate) fn wait_reason(&self) -> Option<&str> {
        self.wait_reason.as_deref()
    }

    pub(crate) fn wait_for(&mut self, wait_reason: String) {
        self.wait_reason = Some(wait_reason);
        self.is_view_stale = true;
    }

    /// Records why this node's request to join was refused. Returns whether the reason has changed.
    pub(crate) fn set_refusal(&mut self, reason: &str) -> bool {
        let wait_reason = format!("its request to join was refused: {reason}");
        let has_changed = self.wait_reason() != Some(&wait_reason);
        self.wait_for(wait_reason);
        has_changed
    }

    /// Returns whether a different member, which is connected, already has the name in `hello`.
    pub(crate) fn is_name_in_use(&self, hello: &Hello) -> bool {
        let holder = self.members.named(&hello.name).map(|known| known.id);
        holder.is_some_and(|id| id != hello.node && self.links.get(id).is_some())
    }

    /// Adds the sender of `hello` as a member, and notifies the other members.
    pub(crate) fn admit(&mut self, hello: Hello) {
        self.learn_of(self.record_of(hello));
    }

    /// Updates the member list from the handshake of a member that has just connected, and forwards
    /// any change to the other members. With SWIM-style probing, nothing is forwarded, because that
    /// member informs the others itself.
    pub(super) fn merge_hello(&mut self, hello: Hello) {
        if self.merge_member(&self.record_of(hello)) {
            self.pass_on_members();
        }
    }

    fn record_of(&self, hello: Hello) -> Member {
        let after_holder = match self.members.named(&hello.name) {
            Some(known) if known.id != hello.node => known.epoch + 1,
            // The joining node was already admitted, but restarted at another address before it
            // learned that. Raise the version (`epoch`) of its entry, so that the new address wins.
            Some(known) if hello.cluster.is_none() && known.address != hello.address => {
                known.epoch + 1
            }
            Some(_) | None => 1,
        };
        let Hello { node: id, name, address, epoch, keys, .. } = hello;
        Member { id, name, address, epoch: epoch.max(after_holder), keys }
    }

    pub(crate) fn on_members(&mut self, now: Time, members: &Members) {
        if self.learn(members) {
            self.start_absence_timers(now);
            self.actions.push(MembershipAction::Notify(now, MembershipEvent::Learned));
        }
    }

    /// Merges a peer's member list, and passes on any changes. Returns whether anything changed.
    fn learn(&mut self, members: &Members) -> bool {
        let mut has_changed = self.members.remove_all_of(members);
        for invitation in members.invitations.iter() {
            has_changed |= self.members.invitations.merge(invitation.clone());
        }
        for member in members.iter() {
            has_changed |= self.merge_member(member);
        }
        if has_changed {
            self.pass_on_members();
        }
        has_changed
    }

    pub(super) fn learn_of(&mut self, member: Member) {
        if self.merge_member(&member) {
            self.broadcast_members();
        }
    }

    fn merge_member(&mut self, member: &Member) -> bool {
        let has_changed = self.members.merge(member.clone());
        if has_changed {
            let Member { id, name, address, .. } = member.clone();
            self.observe(Event::Member { id, name, address });
        }
        has_changed
    }

    /// Saves a membership change that another node has made, and forwards it to all peers.
    ///
    /// With SWIM-style probing, the change is not forwarded. Its originator then delivers it to all
    /// members, and each probe detects member lists that still differ.
    fn pass_on_members(&mut self) {
        if self.is_probed {
            self.mark_members_changed();
            self.end_if_removed();
        } else {
            self.broadcast_members();
        }
    }

    /// Saves a change of the members, and sends it to all connected peers.
    pub(super) fn broadcast_members(&mut self) {
        self.mark_members_changed();
        if self.is_probed {
            self.links.mark_members_stale();
        }
        let members = MembershipGossip::Members(self.members.clone());
        self.actions.push(MembershipAction::SendEach(self.links.all().clone(), members));
        self.end_if_removed();
    }

    pub(super) fn mark_members_changed(&mut self) {
        let members = &self.members;
        self.links.forget_all_but(|id| members.get(id).is_some());
        self.is_unsaved = true;
        self.is_view_stale = true;
    }
}
