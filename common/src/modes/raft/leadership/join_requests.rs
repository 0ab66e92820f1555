//! How a node becomes a learner ([`crate::cluster::joining`]).
//!
//! The new node asks any member, which forwards the request to the leader. The leader checks the
//! node's invitation, and then that the node answers at its address. If an absent member has the
//! same name, that member has lost its data directory and is removed. If it was a voter, its place
//! among the voters is reserved. The node is notified of its membership only after that is
//! committed.
//!
//! The entry that counts the use of an invitation comes right before the new configuration. The
//! members change only when all earlier changes are committed, so the leader has counted every node
//! that has joined. Spec: Admit, in `Invitation.tla`.

use std::collections::BTreeMap;

use distdb_protocol::identity::{NodeId, PublicKey};
use distdb_protocol::invitation::Denial;

use crate::cluster::capacity;
use crate::cluster::joining::Refusal;
use crate::config::{Profile, VotingSettings};
use crate::consensus::configuration::{Change, Configuration};
use crate::modes::raft::message::Newcomer;
use crate::modes::raft::replica::Replica;
use crate::step::Task;

/// The most newcomers whose addresses are checked at the same time.
const VERIFYING_MAX: usize = 16;

/// The most refused join requests that a member remembers. A joining node learns of its refusal
/// when it asks again.
const REFUSED_MAX: usize = 64;

/// The pending requests of nodes to join the cluster: those whose address the leader is checking,
/// and refused ones whose node has not been told yet.
#[derive(Debug, Default)]
pub(super) struct JoinRequests {
    /// The newcomers whose addresses are being checked, each with the member that it contacted.
    verifying: BTreeMap<NodeId, (Newcomer, NodeId)>,
    /// The newcomers that contacted this member and that the leader refused, with the reason.
    refused: BTreeMap<PublicKey, (Newcomer, Refusal)>,
}

impl JoinRequests {
    /// Returns a task that checks whether `newcomer`, a joining node, answers at its address. `via`
    /// is the member that it contacted. Returns `None` if that check is already running, or too
    /// many others are.
    pub(super) fn verify<S>(&mut self, newcomer: Newcomer, via: NodeId) -> Option<Task<S>> {
        if self.verifying.len() >= VERIFYING_MAX || self.verifying.contains_key(&newcomer.node) {
            return None;
        }
        let task = Task::Verify(newcomer.node, newcomer.key, newcomer.address.clone());
        self.verifying.insert(newcomer.node, (newcomer, via));
        Some(task)
    }

    /// Called when the leader has checked whether the joining `node` answers at its address.
    /// Returns the node's join request, and the member that forwarded it.
    pub(super) fn on_verified(&mut self, node: NodeId) -> Option<(Newcomer, NodeId)> {
        self.verifying.remove(&node)
    }

    /// Removes and returns the leader's refusal of an earlier join request by `newcomer`. Returns
    /// `None` if there is none, or if the request has changed since, for example in its token.
    pub(super) fn take_refusal(&mut self, newcomer: &Newcomer) -> Option<Refusal> {
        let (earlier, refusal) = self.refused.remove(&newcomer.key)?;
        (Newcomer { is_observer: newcomer.is_observer, ..earlier } == *newcomer).then_some(refusal)
    }

    pub(super) fn on_refused(&mut self, newcomer: Newcomer, refusal: Refusal) {
        if self.refused.len() >= REFUSED_MAX {
            self.refused.pop_first();
        }
        self.refused.insert(newcomer.key, (newcomer, refusal));
    }
}

/// Validates a node's request to join the cluster, and returns the Raft configuration to propose.
/// Returns `None` if there is nothing to propose now, so the node has to ask again.
///
/// The configuration normally adds the node. If a disconnected member has the same name, it removes
/// that member instead, as a first step.
pub(super) fn next_step(
    replica: &Replica,
    newcomer: &Newcomer,
) -> Result<Option<Configuration>, Refusal> {
    let Newcomer { node, name, key, ticket, .. } = newcomer;
    let now = replica.now();
    let raft = replica.raft();
    let members = replica.raft().configuration();
    // Don't decide until this node has applied the entry that issued the invitation, and all
    // committed entries. A deposed leader could otherwise refuse a valid invitation that its
    // successor has issued.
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
        // Refuse the name if an agent (a node that is enrolled, but not a member) already has it.
        // The two would share whatever is registered under that name, and the history could not
        // tell their writes apart.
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
        capacity::check(members.len())?;
        let next = members.after(&Change::Add { node, name, key, is_observer });
        let next = next.ok_or_else(|| Refusal::for_now("it was removed from the cluster"))?;
        // Unlike an invitation's flag, a profile is replaced when the node's settings change.
        let voting = VotingSettings { is_observer: newcomer.is_observer, seat_after_ms: None };
        let profile = Profile { voting, ..Profile::default() };
        return Ok(Some(next.with_profiles([(node, profile)].into())));
    };
    if holder == replica.config().node || raft.is_connected(holder) {
        return Err(Refusal::for_now(format!("a running member is already named {name}")));
    }
    let next = members.after(&Change::Remove(holder)).filter(|next| raft.has_quorum(now, next));
    next.map(Some).ok_or_else(|| {
        Refusal::for_now(format!(
            "the existing voter {name} can't be replaced: there would be no majority without it"
        ))
    })
}
