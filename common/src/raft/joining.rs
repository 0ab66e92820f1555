//! How a node becomes a learner ([`crate::cluster::joining`]).
//!
//! It asks any member, which forwards the request to the leader. First the leader checks that the
//! node answers at its address. If an absent member has the same name, its data directory was lost,
//! and it is removed. The node is told that it is a member only after that was committed and can't
//! be undone.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use crate::identity::{NodeId, NodeName};
use crate::protocol::Task;
use crate::raft::configuration::Change;
use crate::raft::message::{Message, Newcomer};
use crate::raft::{Effects, Raft, Role, Way};
use crate::time::Time;

/// The nodes whose addresses the leader is checking, and the member that each one has asked.
pub(super) type Verifying = BTreeMap<NodeId, (NodeName, NodeId)>;

/// The most addresses that are checked at the same time: anybody who reaches a node may ask for it.
const VERIFYING_MAX: usize = 16;

/// The most refusals that are kept until the nodes ask again.
const REFUSED_MAX: usize = 64;

impl Raft {
    /// Whether the membership of `node` is committed.
    pub fn has_taken_in(&self, node: NodeId) -> bool {
        self.configurations.at(self.commit_index).get(node).is_some()
    }

    /// A node asks this member to join the cluster.
    ///
    /// # Errors
    ///
    /// The reason why its last request was refused, or why this one can't be accepted.
    pub fn receive(&mut self, newcomer: Newcomer, effects: &mut Effects) -> Result<(), String> {
        if let Some(reason) = self.refused.remove(&newcomer.node) {
            return Err(reason);
        }
        match self.leader() {
            Some(leader) if leader == self.config.node => {
                self.on_join(leader, newcomer, effects);
            }
            Some(leader) => self.tell(leader, Message::Join(newcomer), Way::Early, effects),
            None => return Err("the contacted node knows of no leader".to_owned()),
        }
        Ok(())
    }

    /// The member `via` forwards a node's request to join.
    pub(super) fn on_join(&mut self, via: NodeId, newcomer: Newcomer, effects: &mut Effects) {
        let Newcomer { node, name, address } = newcomer;
        if self.configuration().get(node).is_some() || self.check_change().is_err() {
            return; // It is a member already, or will ask again.
        }
        let Role::Leader(leader) = &mut self.role else { return };
        let verifying = &mut leader.verifying;
        let has_room = verifying.len() < VERIFYING_MAX;
        if let Entry::Vacant(place) = verifying.entry(node)
            && has_room
        {
            place.insert((name, via));
            effects.task(Task::Verify(node, address));
        }
    }

    /// The address of a node that wants to join was checked.
    pub(super) fn on_verified(
        &mut self,
        now: Time,
        node: NodeId,
        outcome: Result<(), String>,
        effects: &mut Effects,
    ) {
        let Role::Leader(leader) = &mut self.role else { return };
        let Some((name, via)) = leader.verifying.remove(&node) else { return };
        let admitted = outcome.and_then(|()| self.admit(now, node, &name, effects));
        let Err(reason) = admitted else { return };
        if via == self.config.node {
            self.on_join_refused(node, reason);
        } else {
            self.tell(via, Message::JoinRefused { node, reason }, Way::Early, effects);
        }
    }

    fn admit(
        &mut self,
        now: Time,
        node: NodeId,
        name: &NodeName,
        effects: &mut Effects,
    ) -> Result<(), String> {
        if self.check_change().is_err() {
            return Ok(()); // It will ask again.
        }
        self.check_disks(now)?;
        if let Some(holder) = self.configuration().named(name).filter(|holder| *holder != node) {
            if self.is_heard(now, holder) || self.peers.contains_key(&holder) {
                return Err(format!("a running member is already named {name}"));
            }
            let change = Change::Remove(holder);
            let after = self
                .configuration()
                .after(&change)
                .ok_or("the existing member with that name can't be replaced")?;
            if !self.has_quorum(now, &after) {
                return Err(format!(
                    "the existing voter {name} can't be replaced: there would be no \
                     majority without it"
                ));
            }
            self.propose_configuration(now, after, effects);
            return Ok(()); // It will ask again when the name is free.
        }
        let change = Change::Add { node, name: name.clone() };
        let after = self.configuration().after(&change);
        let after = after.ok_or("the cluster already has the maximum number of members")?;
        self.propose_configuration(now, after, effects);
        Ok(())
    }

    /// The leader has refused a node that has asked this member.
    pub(super) fn on_join_refused(&mut self, node: NodeId, reason: String) {
        self.refused.insert(node, reason);
        if self.refused.len() > REFUSED_MAX {
            self.refused.pop_first();
        }
    }
}
