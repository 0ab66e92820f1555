//! Tracks which nodes have announced a clean stop, and which of these *notices* were confirmed.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::identity::NodeId;
use crate::time::Time;

/// How long a node that wants to exit waits for the followers to confirm its stop notice.
const CONFIRMATION_TIME_MAX: Duration = Duration::from_secs(1);

/// The shortest pause between two repetitions of this node's stop announcement. A stopping node
/// repeats it to void the leader's confirmation, if it finds that it is still needed. A leader that
/// disagrees confirms again at once, so without a pause the two would exchange messages in a tight
/// loop.
const RETURN_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(in crate::raft) struct StopNotices {
    /// The nodes that have announced their stop, and have not restarted since. This node may be
    /// among them.
    stopping: BTreeSet<NodeId>,
    /// The peers that have announced their stop, and to which this node has not sent a confirmation
    /// yet.
    unanswered: BTreeSet<NodeId>,
    /// The peers that have confirmed this node's announcement that it will stop.
    confirmed: BTreeSet<NodeId>,
    /// Since when this node's daemon has been waiting to exit.
    due_since: Option<Time>,
    /// When this node last repeated its stop announcement to void the leader's confirmation,
    /// because it was still needed for a change of the voters.
    returned_at: Option<Time>,
}

impl StopNotices {
    pub(in crate::raft) fn is_stopping(&self, member: NodeId) -> bool {
        self.stopping.contains(&member)
    }

    /// Whether this node's daemon is waiting to exit.
    pub(in crate::raft) fn is_due(&self) -> bool {
        self.due_since.is_some()
    }

    /// Whether `peer` has confirmed this node's stop notice.
    pub(in crate::raft) fn is_confirmed_by(&self, peer: NodeId) -> bool {
        self.confirmed.contains(&peer)
    }

    /// Whether this stopping node should still wait for the followers to confirm its stop
    /// announcement. False once it has been waiting to exit for [`CONFIRMATION_TIME_MAX`].
    pub(in crate::raft) fn awaits_followers(&self, now: Time) -> bool {
        self.due_since.is_none_or(|since| now.since(since) < CONFIRMATION_TIME_MAX)
    }

    /// Returns the peers that have announced their stop, and to which this node has not sent a
    /// confirmation yet.
    pub(in crate::raft) fn unanswered(&self) -> Vec<NodeId> {
        self.unanswered.iter().copied().collect()
    }

    /// The peers whose stop notices this node has confirmed. `own` is this node's id.
    pub(in crate::raft) fn answered(&self, own: NodeId) -> Vec<NodeId> {
        self.stopping.difference(&self.unanswered).copied().filter(|node| *node != own).collect()
    }

    /// Records that this node, `own`, is about to stop. Returns `false` if that was already known.
    pub(in crate::raft) fn on_own_stop(&mut self, own: NodeId) -> bool {
        self.stopping.insert(own)
    }

    pub(in crate::raft) fn on_notice(&mut self, peer: NodeId) {
        self.stopping.insert(peer);
        self.unanswered.insert(peer);
    }

    pub(in crate::raft) fn on_answered(&mut self, peer: NodeId) {
        self.unanswered.remove(&peer);
    }

    /// Records that this node has announced its stop to `peer` again, on a new connection. The
    /// peer's earlier confirmation no longer counts.
    pub(in crate::raft) fn on_repeated(&mut self, peer: NodeId) {
        self.confirmed.remove(&peer);
    }

    /// Whether this stopping node may void the confirmation of its stop by `leader`, in order to
    /// keep running for a change of the voters. The leader must have confirmed, and
    /// [`RETURN_INTERVAL`] must have passed since this node last voided a confirmation.
    pub(in crate::raft) fn can_return_to(&self, now: Time, leader: NodeId) -> bool {
        let has_paused = self.returned_at.is_none_or(|at| now.since(at) >= RETURN_INTERVAL);
        has_paused && self.is_confirmed_by(leader)
    }

    /// Records that this stopping node has voided the confirmation of its stop by `leader`, because
    /// it is still needed for a change of the voters. It now waits for a new confirmation.
    pub(in crate::raft) fn on_returned(&mut self, now: Time, leader: NodeId) {
        self.confirmed.remove(&leader);
        self.returned_at = Some(now);
    }

    pub(in crate::raft) fn on_confirmed(&mut self, peer: NodeId) {
        self.confirmed.insert(peer);
    }

    pub(in crate::raft) fn on_retire(&mut self, now: Time) {
        self.due_since.get_or_insert(now);
    }

    /// Forgets the stop notice of a peer that has restarted. Returns whether there was a notice.
    pub(in crate::raft) fn on_restart(&mut self, peer: NodeId) -> bool {
        self.unanswered.remove(&peer);
        self.stopping.remove(&peer)
    }

    pub(in crate::raft) fn retain(&mut self, is_known: impl Fn(NodeId) -> bool) {
        self.stopping.retain(|node| is_known(*node));
        self.unanswered.retain(|node| is_known(*node));
    }
}
