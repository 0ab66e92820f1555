//! How a node becomes a learner ([`crate::cluster::joining`]).
//!
//! It asks any member, which forwards the request to the leader. The leader checks its invitation,
//! and then that it answers at its address. If an absent member has the same name, its data
//! directory was lost, and it is removed; if it was a voter, its place among the voters is
//! reserved. The node is notified that it is a member only after that was committed and can't be
//! undone.
//!
//! The entry that counts the use of an invitation comes right before the new configuration. The
//! members change only when all earlier changes are committed, so the leader has counted every node
//! that has joined. Spec: Admit, in `Invitation.tla`.

use std::collections::BTreeMap;

use crate::cluster::capacity;
use crate::cluster::joining::Refusal;
use crate::identity::{NodeId, PublicKey};
use crate::invitation::Denial;
use crate::protocol::Task;
use crate::raft::configuration::{Change, Configuration};
use crate::raft_mode::message::Newcomer;
use crate::raft_mode::replica::Replica;

/// The most addresses that are checked at the same time.
const VERIFYING_MAX: usize = 16;

/// The most refusals that are kept until the nodes ask again.
const REFUSED_MAX: usize = 64;

/// The nodes that want to join.
#[derive(Debug, Default)]
pub(super) struct JoinRequests {
    /// The nodes whose addresses are being checked, and the member that each one has asked.
    verifying: BTreeMap<NodeId, (Newcomer, NodeId)>,
    /// The nodes that have asked this member, and that the leader has refused.
    refused: BTreeMap<PublicKey, (Newcomer, Refusal)>,
}

impl JoinRequests {
    /// Remembers that the address of a newcomer, which has asked the member `via`, is being
    /// checked. Returns the task for that, unless it is under way, or too many others are.
    pub(super) fn verify<S>(&mut self, newcomer: Newcomer, via: NodeId) -> Option<Task<S>> {
        if self.verifying.len() >= VERIFYING_MAX || self.verifying.contains_key(&newcomer.node) {
            return None;
        }
        let task = Task::Verify(newcomer.node, newcomer.key, newcomer.address.clone());
        self.verifying.insert(newcomer.node, (newcomer, via));
        Some(task)
    }

    /// Returns the newcomer whose address was checked, and the member that it has asked.
    pub(super) fn on_verified(&mut self, node: NodeId) -> Option<(Newcomer, NodeId)> {
        self.verifying.remove(&node)
    }

    /// Why the leader has refused the same request before. It may have come back with another
    /// token.
    pub(super) fn take_refusal(&mut self, newcomer: &Newcomer) -> Option<Refusal> {
        let (earlier, refusal) = self.refused.remove(&newcomer.key)?;
        (earlier == *newcomer).then_some(refusal)
    }

    pub(super) fn on_refused(&mut self, newcomer: Newcomer, refusal: Refusal) {
        if self.refused.len() >= REFUSED_MAX {
            self.refused.pop_first();
        }
        self.refused.insert(newcomer.key, (newcomer, refusal));
    }
}

/// The configuration that adds the newcomer, or frees its name; `None` if it has to ask again.
pub(super) fn next_step(
    replica: &Replica,
    newcomer: &Newcomer,
) -> Result<Option<Configuration>, Refusal> {
    let Newcomer { node, name, key, ticket, .. } = newcomer;
    let now = replica.now();
    let raft = replica.raft();
    let members = replica.raft().configuration();
    // A deposed leader must not deny an invitation that its successor has made.
    let is_behind = raft.applied_index() < ticket.index.max(raft.commit_index());
    if is_behind || members.get(*node).is_some() || raft.check_change().is_err() {
        return Ok(None);
    }
    let invitation = replica.state().invitations.get(ticket.invitation).ok_or(Denial::Unknown)?;
    if !ticket.is_proven {
        return Ok(None);
    }
    let holder = members.named(name);
    invitation.check(replica.stamp(), (*node, *key), name, holder.is_some())?;
    raft.check_disks(now).map_err(Refusal::for_now)?;
    let Some(holder) = holder else {
        // They would share their registrations, and their name in the history.
        if replica.state().agents.named(name, replica.stamp()).is_some() {
            let reason = format!(
                "an agent is named {name}; choose another --node, or run distdbctl member revoke \
                 {name}"
            );
            return Err(Refusal { reason, is_final: true });
        }
        let node = *node;
        let name = name.clone();
        let key = *key;
        let is_observer = invitation.is_observer;
        capacity::check(members.len(), members.version(), true)?;
        let next = members.after(&Change::Add { node, name, key, is_observer });
        return next.map(Some).ok_or_else(|| Refusal::for_now("it was removed from the cluster"));
    };
    if holder == replica.config().node || raft.is_connected(holder) {
        return Err(Refusal::for_now(format!("a running member is already named {name}")));
    }
    let next = members.after(&Change::Remove(holder)).filter(|it| raft.has_quorum(now, it));
    next.map(Some).ok_or_else(|| {
        Refusal::for_now(format!(
            "the existing voter {name} can't be replaced: there would be no majority without it"
        ))
    })
}
