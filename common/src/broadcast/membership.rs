//! How nodes become members, and how they tell each other of members.

use crate::broadcast::link::Link;
use crate::broadcast::message::Message;
use crate::broadcast::{Broadcast, Effects, Record};
use crate::cluster::hello::{self, Hello, Purpose};
use crate::cluster::joining::Welcome;
use crate::cluster::members::{Member, Members};
use crate::identity::{ClusterId, Keys, NodeId};
use crate::invitation::{Invitation, Invitations};
use crate::observe::Event;
use crate::protocol::held::{Saving, Wait};
use crate::time::Time;

impl Broadcast {
    /// How this node introduces itself to a peer.
    pub fn hello(&self) -> Hello {
        Hello {
            protocol_min: hello::PROTOCOL_MIN.max(self.version().unwrap_or(0)),
            protocol_max: hello::PROTOCOL,
            cluster: self.cluster,
            node: self.config.node,
            name: self.config.name.clone(),
            keys: self.keys(),
            address: self.config.address.clone(),
            incarnation: self.incarnation,
            epoch: self.members.named(&self.config.name).map_or(0, |member| member.epoch),
            mode: self.config.mode,
            purpose: Purpose::default(),
            heartbeat: self.config.heartbeat_interval,
            clock: 0,
        }
    }

    /// `None` until the node has a cluster.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.cluster
    }

    /// Whether `peer` is connected.
    pub fn is_connected(&self, peer: NodeId) -> bool {
        self.links.get(peer).is_some()
    }

    /// Where a connected peer can be dialled.
    pub fn address_of(&self, peer: NodeId) -> Option<&str> {
        self.links.get(peer).map(|link| link.address.as_str())
    }

    /// The connected peers.
    pub fn peers(&self) -> &[NodeId] {
        self.links.all()
    }

    /// The entry of `node`, if this node has heard of it.
    pub fn member(&self, node: NodeId) -> Option<&Member> {
        self.members.iter().find(|member| member.id == node)
    }

    /// The invitations of a cluster without a log.
    pub fn invitations(&self) -> &Invitations {
        &self.members.invitations
    }

    /// Tells all members of an invitation, or of its withdrawal.
    pub fn spread(&mut self, invitation: Invitation, effects: &mut Effects) {
        if self.members.invitations.merge(invitation) {
            self.tell_members(effects);
        }
    }

    /// The entry of this node in the list of members.
    pub fn own_record(&self) -> Option<&Member> {
        self.members.named(&self.config.name).filter(|member| member.id == self.config.node)
    }

    /// All members but this node.
    pub fn other_members(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.id != self.config.node)
    }

    /// Updates the entry of this node with its current start and address.
    pub(super) fn announce_self(&mut self) {
        self.members.merge(self.next_record(self.keys()));
        self.is_unsaved = true;
    }

    pub(super) fn next_record(&self, keys: Keys) -> Member {
        let name = self.config.name.clone();
        let epoch = self.members.named(&name).map_or(1, |known| known.epoch + 1);
        let address = self.config.address.clone();
        Member { id: self.config.node, name, address, epoch, keys }
    }

    /// Writes changed records, at most once for each commit. Cluster and members must be in one
    /// record: after a crash in between, the node would think it is alone.
    pub(super) fn save(&mut self, now: Time, effects: &mut Effects) {
        if self.wait() == Wait::Over {
            self.sent_at = now;
        }
        let Some(cluster) = self.cluster else { return };
        if effects.saving != Saving::Postponed && std::mem::take(&mut self.is_unsaved) {
            self.is_syncing = effects.saving == Saving::Begun;
            effects.persist(Record {
                node: self.config.node,
                name: self.config.name.clone(),
                cluster,
                incarnation: self.incarnation,
                members: self.members.clone(),
            });
        }
    }

    /// What an effect waits for that shows this node's identity or its members.
    pub(crate) fn wait(&self) -> Wait {
        if self.is_unsaved && self.cluster.is_some() {
            return Wait::Next;
        }
        if self.is_syncing { Wait::Running } else { Wait::Over }
    }

    /// A peer is connected. First of all it is sent the members: a node that joins must know whom
    /// to connect to before it syncs. Spec: Link.
    pub(super) fn on_peer_up(&mut self, now: Time, hello: Hello, effects: &mut Effects) {
        let peer = hello.node;
        if self.is_name_in_use(&hello) {
            effects.observe(Event::NameTaken { id: peer, name: hello.name });
            effects.disconnect(peer);
            return;
        }
        let (name, incarnation) = (hello.name.clone(), hello.incarnation);
        effects.observe(Event::Link { peer, name: name.clone(), incarnation });
        let link = Link {
            name,
            address: hello.address.clone(),
            incarnation,
            version: hello.protocol_max,
            patience: hello.patience(self.config.election_timeout),
            ready: false,
            subscribed_at: None,
            same_members: false,
            mesh: 0,
            disk_full: false,
            doubt: None,
            is_merged: false,
        };
        self.links.connect(now, peer, link);
        self.tell_version(&hello, effects);
        self.admit(hello, effects);
        effects.send(peer, Message::Members(self.members.clone()));
        self.send_heartbeat(effects);
        self.consider_sync(now, effects);
    }

    /// Another member has confirmed that this node is a member.
    pub fn join(&mut self, now: Time, welcome: Welcome, effects: &mut Effects) {
        let Welcome { cluster, mode, mut host } = welcome;
        if self.cluster.is_none() {
            self.cluster = Some(cluster);
            self.config.mode = mode;
            self.refusal = None;
            self.announce_self();
            self.begin_gathering(now);
        }
        // It may have replaced a member of its name while this node was away.
        if let Some(holder) = self.members.named(&host.name)
            && ![host.id, self.config.node].contains(&holder.id)
            && !self.is_connected(holder.id)
        {
            host.epoch = host.epoch.max(holder.epoch + 1);
        }
        self.learn_of(host, effects);
    }

    /// Sets the reason why this node was refused. Returns whether it is new.
    pub fn set_refusal(&mut self, reason: &str) -> bool {
        let is_news = self.refusal.as_deref() != Some(reason);
        self.refusal = Some(reason.to_owned());
        is_news
    }

    /// Whether a different, connected member has this name.
    pub fn is_name_in_use(&self, hello: &Hello) -> bool {
        let holder = self.members.named(&hello.name).map(|known| known.id);
        holder.is_some_and(|id| id != hello.node && self.links.get(id).is_some())
    }

    /// Makes a node a member.
    pub fn admit(&mut self, hello: Hello, effects: &mut Effects) {
        let after_holder = match self.members.named(&hello.name) {
            Some(known) if known.id != hello.node => known.epoch + 1,
            // It has restarted elsewhere before it heard that it had joined.
            Some(known) if hello.cluster.is_none() && known.address != hello.address => {
                known.epoch + 1
            }
            Some(_) | None => 1,
        };
        let Hello { node: id, name, address, epoch, keys, .. } = hello;
        let member = Member { id, name, address, epoch: epoch.max(after_holder), keys };
        self.learn_of(member, effects);
    }

    pub(super) fn on_members(&mut self, now: Time, members: &Members, effects: &mut Effects) {
        if self.learn(members, effects) {
            self.consider_sync(now, effects);
        }
    }

    /// Merges members, and passes on any changes. Returns whether there were any.
    fn learn(&mut self, members: &Members, effects: &mut Effects) -> bool {
        let mut is_news = self.members.remove_all_of(members);
        for invitation in members.invitations.iter() {
            is_news |= self.members.invitations.merge(invitation.clone());
        }
        for member in members.iter() {
            is_news |= self.merge_member(member, effects);
        }
        if is_news {
            self.tell_members(effects);
        }
        is_news
    }

    pub(super) fn learn_of(&mut self, member: Member, effects: &mut Effects) {
        if self.merge_member(&member, effects) {
            self.tell_members(effects);
        }
    }

    fn merge_member(&mut self, member: &Member, effects: &mut Effects) -> bool {
        let is_news = self.members.merge(member.clone());
        if is_news {
            let Member { id, name, address, .. } = member.clone();
            effects.observe(Event::Member { id, name, address });
        }
        is_news
    }

    /// Saves a change of the members, and sends it to all connected peers.
    pub(super) fn tell_members(&mut self, effects: &mut Effects) {
        self.note_members();
        effects.send_each(self.links.all(), Message::Members(self.members.clone()));
        self.end_if_removed(effects);
    }

    pub(super) fn note_members(&mut self) {
        let members = &self.members;
        self.links.forget_all_but(|id| members.iter().any(|member| member.id == id));
        self.is_unsaved = true;
    }

    /// A peer was disconnected. Spec: Unlink.
    pub(super) fn on_peer_down(
        &mut self,
        now: Time,
        peer: NodeId,
        reason: &'static str,
        effects: &mut Effects,
    ) {
        if self.links.disconnect(peer) {
            effects.observe(Event::Unlink { peer, reason });
            self.send_heartbeat(effects);
            self.on_donor_gone(now, peer, effects);
            self.consider_sync(now, effects);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::time::Duration;

    use super::*;
    use crate::config::{Config, Keeping};
    use crate::modes::Mode;
    use crate::protocol::{Input, Protocol};
    use crate::storage::Save;

    #[derive(Default)]
    struct Saved(Vec<Record>);

    impl Save<Record> for Saved {
        fn save(&mut self, records: &[Record]) -> io::Result<()> {
            self.0.extend_from_slice(records);
            Ok(())
        }
    }

    /// A crash between a record of the cluster and one of its members would leave a node that
    /// thinks it is alone (S2, M9).
    #[test]
    fn a_node_joins_and_knows_whom_in_one_record() {
        let (now, mut effects) = (Time::default(), Effects::default());
        let mut joiner = joined(now, &mut effects);
        joiner.flush(now, &mut effects);
        let mut saved = Saved::default();
        effects.commit(&mut saved).expect("in memory");
        let [record] = saved.0.as_slice() else { panic!("{:?}", saved.0) };
        assert_eq!((record.cluster, record.members.len()), (ClusterId(7), 2));
    }

    /// Nodes may have different heartbeat intervals.
    #[test]
    fn a_peer_is_waited_for_as_long_as_its_own_pace_needs() {
        let (mut now, mut effects) = (Time::default(), Effects::default());
        let mut node = joined(now, &mut effects);
        let (id, name) = (NodeId(1), "a".parse().expect("a name"));
        let hello = Hello { node: id, name, heartbeat: Duration::from_secs(4), ..node.hello() };
        node.step(now, Input::PeerUp(Box::new(hello)), &mut effects);
        let mut waited = Duration::ZERO;
        while node.is_connected(id) {
            (now, waited) = (now + Duration::from_secs(1), waited + Duration::from_secs(1));
            node.step(now, Input::Tick, &mut effects);
        }
        assert_eq!(
            waited,
            Duration::from_secs(13),
            "three of its heartbeats, and not five of ours"
        );
    }

    /// A node that has just become a member.
    fn joined(now: Time, effects: &mut Effects) -> Broadcast {
        let second = Duration::from_secs(1);
        let config = Config {
            node: NodeId(2),
            key: Default::default(),
            name: "b".parse().expect("a name"),
            address: "b:7101".to_owned(),
            heartbeat_interval: second,
            election_timeout: second * 5,
            mode: Mode::Broadcast,
            seating: crate::config::Seating::ALL,
            snapshot_every: 1,
            log_kept_bytes: 0,
            causal_log_bytes: 1_000_000,
            keeping: Keeping::default(),
            seed: 1,
            is_traced: false,
        };
        let mut joiner = Broadcast::recover(config, None);
        joiner.step(now, Input::Start, effects);
        let address = "a:7101".to_owned();
        let host = Member {
            id: NodeId(1),
            name: "a".parse().expect("a name"),
            address,
            epoch: 1,
            keys: Keys::default(),
        };
        let welcome = Welcome { cluster: ClusterId(7), mode: Mode::Broadcast, host };
        joiner.join(now, welcome, effects);
        joiner
    }
}
