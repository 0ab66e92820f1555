//! How a node becomes a learner ([`crate::cluster::joining`]).
//!
//! It asks any member, which forwards the request to the leader. The leader checks its invitation,
//! and then that it answers at its address. If an absent member has the same name, its data
//! directory was lost, and it is removed; if it was a voter, its seat is reserved. The node is told
//! that it is a member only after that was committed and can't be undone.
//!
//! The entry that counts the use of an invitation comes right before the new configuration. The
//! members change only when all earlier changes are committed, so the leader has counted every node
//! that has joined. Spec: Admit, in `Invitation.tla`.

use std::collections::BTreeMap;

use crate::cluster::joining::Refusal;
use crate::identity::{NodeId, NodeName, PublicKey};
use crate::invitation::Denial;
use crate::kv::command::{self, Command};
use crate::protocol::Task;
use crate::raft::Way;
use crate::raft::configuration::{Change, Configuration};
use crate::raft::log::Payload;
use crate::raft_mode::apply::Origin;
use crate::raft_mode::message::{Message, Newcomer};
use crate::raft_mode::{Effects, RaftMode};
use crate::term::Index;
use crate::time::Time;

/// The most addresses that are checked at the same time.
const VERIFYING_MAX: usize = 16;

/// The most refusals that are kept until the nodes ask again.
const REFUSED_MAX: usize = 64;

/// The nodes that want to join.
#[derive(Debug, Default)]
pub(super) struct Joining {
    /// Those whose addresses are being checked, and the member that each one has asked.
    verifying: BTreeMap<NodeId, (Newcomer, NodeId)>,
    /// Those that have asked this member, and that the leader has refused.
    refused: BTreeMap<PublicKey, (Newcomer, Refusal)>,
}

impl Joining {
    pub(super) fn on_refused(&mut self, newcomer: Newcomer, refusal: Refusal) {
        if self.refused.len() >= REFUSED_MAX {
            self.refused.pop_first();
        }
        self.refused.insert(newcomer.key, (newcomer, refusal));
    }
}

impl RaftMode {
    /// A node asks this member to join the cluster.
    ///
    /// # Errors
    ///
    /// The reason why its last request was refused, or why this one can't be accepted.
    pub fn receive(
        &mut self,
        now: Time,
        newcomer: Newcomer,
        effects: &mut Effects,
    ) -> Result<(), Refusal> {
        self.clock.now = now;
        // It may have come back with another token.
        if let Some((asked, refusal)) = self.joining.refused.remove(&newcomer.key)
            && asked == newcomer
        {
            return Err(refusal);
        }
        match self.raft.leader() {
            Some(leader) if leader == self.config.node => self.on_join(leader, newcomer, effects),
            Some(leader) => self.tell(leader, Message::Join(newcomer), Way::Early, effects),
            None => return Err(Refusal::for_now("the contacted node knows of no leader")),
        }
        Ok(())
    }

    /// The member `via` forwards a node's request to join.
    pub(super) fn on_join(&mut self, via: NodeId, newcomer: Newcomer, effects: &mut Effects) {
        let verifying = &self.joining.verifying;
        let may_verify = verifying.len() < VERIFYING_MAX && !verifying.contains_key(&newcomer.node);
        match self.next_step(&newcomer) {
            Ok(Some(_)) if may_verify => {
                effects.task(Task::Verify(newcomer.node, newcomer.key, newcomer.address.clone()));
                self.joining.verifying.insert(newcomer.node, (newcomer, via));
            }
            Ok(_) => {}
            Err(refusal) => self.turn_away(via, newcomer, refusal, effects),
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
        let Some((newcomer, via)) = self.joining.verifying.remove(&node) else { return };
        match outcome.map_err(Refusal::for_now).and_then(|()| self.next_step(&newcomer)) {
            Ok(Some(next)) => {
                let invitation = newcomer.ticket.invitation;
                let used = Command::Redeem { invitation, node, key: newcomer.key };
                self.propose(used.encode(&command::Origin::default()), Origin::Upkeep, effects);
                self.with_raft(effects, |raft, inner| raft.propose_configuration(now, next, inner));
            }
            Ok(None) => {}
            Err(refusal) => self.turn_away(via, newcomer, refusal, effects),
        }
    }

    /// The configuration that adds the newcomer, or frees its name; `None` if it has to ask again.
    fn next_step(&self, newcomer: &Newcomer) -> Result<Option<Configuration>, Refusal> {
        let Newcomer { node, name, key, ticket, .. } = newcomer;
        let (now, raft, members) = (self.clock.now, &self.raft, self.raft.configuration());
        // A deposed leader must not deny an invitation that its successor has made.
        let is_behind = raft.applied_index() < ticket.index.max(raft.commit_index());
        if is_behind || members.get(*node).is_some() || raft.check_change().is_err() {
            return Ok(None);
        }
        let invitation = self.state.invitations.get(ticket.invitation).ok_or(Denial::Unknown)?;
        if !ticket.is_proven {
            return Ok(None);
        }
        let holder = members.named(name);
        invitation.check(self.clock.stamp(), (*node, *key), name, holder.is_some())?;
        raft.check_disks(now).map_err(Refusal::for_now)?;
        let Some(holder) = holder else {
            let (node, name, key, is_observer) =
                (*node, name.clone(), *key, invitation.is_observer);
            let next = members.after(&Change::Add { node, name, key, is_observer });
            let is_full = "the cluster already has the maximum number of members";
            return next.map(Some).ok_or_else(|| Refusal::for_now(is_full));
        };
        if holder == self.config.node || raft.is_connected(holder) {
            return Err(Refusal::for_now(format!("a running member is already named {name}")));
        }
        let next = members.after(&Change::Remove(holder)).filter(|it| raft.has_quorum(now, it));
        next.map(Some).ok_or_else(|| {
            Refusal::for_now(format!(
                "the existing voter {name} can't be replaced: there would be no majority without it"
            ))
        })
    }

    /// An entry is being applied. If it removes a voter to free its name, the entry before it has
    /// counted the successor's use of an invitation for that name.
    pub(super) fn reserve_seat(&mut self, index: Index, payload: &Payload) {
        let Payload::Configuration(_) = payload else { return };
        let joining_as = |name: &NodeName| {
            let named = self.state.invitations.iter().filter(|it| it.name.as_ref() == Some(name));
            let users = named.filter(|it| !it.is_observer).flat_map(|it| &it.used_by);
            users.map(|(node, _)| *node).collect()
        };
        self.raft.reserve_seat(self.clock.now, index, joining_as);
    }

    fn turn_away(&mut self, via: NodeId, who: Newcomer, why: Refusal, effects: &mut Effects) {
        if via == self.config.node {
            self.joining.on_refused(who, why);
        } else {
            self.tell(via, Message::JoinRefused(Box::new(who), why), Way::Early, effects);
        }
    }
}
