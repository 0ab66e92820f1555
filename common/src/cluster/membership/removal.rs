//! How members leave for good: a client removes them, or a node with a new data directory takes
//! their name.
//!
//! In a cluster with a Raft log, Raft decides on removals. Otherwise any member can decide, and
//! gossip informs the others. A removed node stops as soon as it learns of its removal, by gossip
//! or from the first member that it dials. Its id is never used again.

use std::collections::BTreeSet;

use distdb_protocol::identity::NodeId;
use distdb_protocol::ops::cluster::MemberChanged;
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::reply::Reply;

use crate::cluster::hello::Hello;
use crate::cluster::members::Member;
use crate::cluster::membership::{Membership, MembershipAction};
use crate::observe::Event;

impl Membership {
    /// Whether `node` was a member, and was removed.
    pub(crate) fn has_removed(&self, node: NodeId) -> bool {
        self.members.is_removed(node)
    }

    /// The ids of former members.
    pub(crate) fn removed(&self) -> impl Iterator<Item = NodeId> {
        self.members.removed()
    }

    /// Records that Raft has removed these members.
    pub(crate) fn retire(&mut self, removed: &BTreeSet<NodeId>) {
        let mut has_changed = false;
        for node in removed {
            has_changed |= self.members.remove(*node);
        }
        if has_changed {
            self.mark_members_changed();
        }
    }

    /// Handles another member's report that this node was removed.
    pub(crate) fn on_removed(&mut self) {
        if self.members.remove(self.config.node) {
            self.broadcast_members();
        }
    }

    /// Handles a joining node that wants the name of an absent member. Returns `true` if the node
    /// must wait while this node dials it back, and `false` if there is no name conflict.
    ///
    /// Dialling back proves that the joining node is still running. Otherwise a delayed `hello`
    /// from a dead node could evict the member that has since replaced it.
    ///
    /// # Errors
    ///
    /// Returns the reason for refusing the node, if dialling it back has failed.
    pub(crate) fn look_at(&mut self, hello: &Hello) -> Result<bool, String> {
        if self.members.named(&hello.name).is_none_or(|known| known.id == hello.node) {
            return Ok(false);
        }
        match self.newcomer.take_if(|(known, _)| known.node == hello.node) {
            Some((_, Some(reason))) => return Err(reason),
            Some((_, None)) => {}
            None => {
                let key = hello.keys.current;
                let address = hello.address.clone();
                self.actions.push(MembershipAction::Verify(hello.node, key, address));
            }
        }
        self.newcomer = Some((hello.clone(), None));
        Ok(true)
    }

    pub(crate) fn on_verified(&mut self, node: NodeId, outcome: Result<(), String>) {
        let newcomer = self.newcomer.take_if(|(newcomer, _)| newcomer.node == node);
        let Some((hello, _)) = newcomer else { return };
        if let Err(reason) = outcome {
            self.newcomer = Some((hello, Some(reason)));
        } else if !self.is_name_in_use(&hello) {
            let holder = self.members.named(&hello.name).map(|known| known.id);
            if let Some(holder) = holder.filter(|holder| *holder != hello.node) {
                self.members.remove(holder);
            }
            self.admit(hello);
        }
    }

    pub(crate) fn member_called(&self, member: &str) -> Result<&Member, Failure> {
        let is_match =
            |known: &&Member| known.name.as_str() == member || known.id.to_string() == member;
        self.members.iter().find(is_match).ok_or_else(|| {
            Failure::new(ErrorCode::NotFound, format!("no member is named {member:?}"))
                .with_hint("see distdbctl member list")
        })
    }

    /// Removes a member at the request of a client.
    pub(crate) fn remove_member(&mut self, member: &str, dry_run: bool) -> Result<Reply, Failure> {
        let Member { id, name, .. } = self.member_called(member)?.clone();
        if id == self.config.node && self.links.all().is_empty() {
            let message =
                format!("can't remove {name}: no other member is connected to record the removal");
            return Err(Failure::new(ErrorCode::NotReady, message));
        }
        let before = self.members.len();
        if !dry_run {
            self.members.remove(id);
            self.broadcast_members();
        }
        let after = before - 1;
        let summary = format!("{name}: members {before} -> {after}; this mode needs no quorum");
        Ok(Reply::MemberChanged(MemberChanged {
            member: name,
            changed: !dry_run,
            voters_before: 0,
            voters_after: 0,
            quorum_after: 0,
            reachable_after: 0,
            safe: true,
            summary,
        }))
    }

    /// Stops this node if the gossiped member list shows that it was removed. Does nothing in a
    /// cluster with a Raft log, where only Raft decides on removals.
    pub(super) fn end_if_removed(&mut self) {
        if self.is_removed() {
            self.observe(Event::Removed);
            self.actions.push(MembershipAction::Retire);
        }
    }

    pub(super) fn is_removed(&self) -> bool {
        !self.config.mode.has_log() && self.members.is_removed(self.config.node)
    }
}
