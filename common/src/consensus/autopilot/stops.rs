//! Tracks which nodes have announced a clean stop, and which of these *notices* were confirmed.

use std::collections::BTreeSet;
use std::time::Duration;

use distdb_protocol::identity::NodeId;
use distdb_protocol::time::Time;

/// How long a node that wants to exit waits for the followers to confirm its stop notice.
const CONFIRMATION_TIME_MAX: Duration = Duration::from_secs(1);

/// The minimum time between two offers by a stopping node to postpone its exit.
///
/// A node makes this offer if it already has the leader's permission to exit, but finds that a
/// change of the voters needs it. A leader that does not need the node renews the permission at
/// once. Without this pause, the two would loop.
const RETURN_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(in crate::consensus) struct StopNotices {
    /// The nodes that have announced their stop, and have not restarted since. This node may be
    /// among them.
    stopping: BTreeSet<NodeId>,
    /// The peers that have announced their stop, and to which this node has not sent a confirmation
    /// yet.
    unanswered: BTreeSet<NodeId>,
    /// The peers that have confirmed this node's announcement that it will stop.
    confirmed: BTreeSet<NodeId>,
    /// When the daemon asked this node to shut down; `None` if it has not.
    due_since: Option<Time>,
    /// When this node last handed back the leader's permission to exit, because a change of the
    /// voters still needed it. Used to rate-limit that.
    returned_at: Option<Time>,
}

impl StopNotices {
    pub(in crate::consensus) fn is_stopping(&self, member: NodeId) -> bool {
        self.stopping.contains(&member)
    }

    /// Whether this node's daemon is waiting to exit.
    pub(in crate::consensus) fn is_due(&self) -> bool {
        self.due_since.is_some()
    }

    /// Whether `peer` has confirmed this node's stop notice.
    pub(in crate::consensus) fn is_confirmed_by(&self, peer: NodeId) -> bool {
        self.confirmed.contains(&peer)
    }

    /// Whether this node should still wait for the followers to acknowledge its announcement that
    /// it will shut down. It gives up [`CONFIRMATION_TIME_MAX`] after the daemon asked it to shut
    /// down.
    pub(in crate::consensus) fn awaits_followers(&self, now: Time) -> bool {
        self.due_since.is_none_or(|since| now.since(since) < CONFIRMATION_TIME_MAX)
    }

    /// Returns the peers that have announced their stop, and to which this node has not sent a
    /// confirmation yet.
    pub(in crate::consensus) fn unanswered(&self) -> Vec<NodeId> {
        self.unanswered.iter().copied().collect()
    }

    /// The peers whose stop notices this node has confirmed. `own` is this node's id.
    pub(in crate::consensus) fn answered(&self, own: NodeId) -> Vec<NodeId> {
        self.stopping.difference(&self.unanswered).copied().filter(|node| *node != own).collect()
    }

    /// Records that this node, `own`, is about to stop. Returns `false` if that was already known.
    pub(in crate::consensus) fn on_own_stop(&mut self, own: NodeId) -> bool {
        self.stopping.insert(own)
    }

    pub(in crate::consensus) fn on_notice(&mut self, peer: NodeId) {
        self.stopping.insert(peer);
        self.unanswered.insert(peer);
    }

    pub(in crate::consensus) fn on_answered(&mut self, peer: NodeId) {
        self.unanswered.remove(&peer);
    }

    /// Records that this node has announced its stop to `peer` again, on a new connection. The
    /// peer's earlier confirmation no longer counts.
    pub(in crate::consensus) fn on_repeated(&mut self, peer: NodeId) {
        self.confirmed.remove(&peer);
    }

    /// Whether this stopping node may now hand back the permission to exit that `leader` gave it.
    /// The node does so when it finds that it is needed for a change of the voters.
    ///
    /// The node must hold that permission, and may hand it back at most once per
    /// [`RETURN_INTERVAL`].
    pub(in crate::consensus) fn can_return_to(&self, now: Time, leader: NodeId) -> bool {
        let has_paused = self.returned_at.is_none_or(|at| now.since(at) >= RETURN_INTERVAL);
        has_paused && self.is_confirmed_by(leader)
    }

    /// Records that this stopping node has told `leader` that it will keep running after all, to
    /// help with a change of the voters. It then needs the leader's permission to exit again.
    pub(in crate::consensus) fn on_returned(&mut self, now: Time, leader: NodeId) {
        self.confirmed.remove(&leader);
        self.returned_at = Some(now);
    }

    pub(in crate::consensus) fn on_confirmed(&mut self, peer: NodeId) {
        self.confirmed.insert(peer);
    }

    pub(in crate::consensus) fn on_retire(&mut self, now: Time) {
        self.due_since.get_or_insert(now);
    }

    /// Forgets the stop notice of a peer that has restarted. Returns whether there was a notice.
    pub(in crate::consensus) fn on_restart(&mut self, peer: NodeId) -> bool {
        self.unanswered.remove(&peer);
        self.stopping.remove(&peer)
    }

    pub(in crate::consensus) fn retain(&mut self, is_known: impl Fn(NodeId) -> bool) {
        self.stopping.retain(|node| is_known(*node));
        self.unanswered.retain(|node| is_known(*node));
    }
}
