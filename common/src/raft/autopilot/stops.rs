//! Who has announced a clean stop.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::identity::NodeId;
use crate::time::Time;

/// A voter that takes longer to confirm a stop is not waited for.
const CONFIRMATION_TIME_MAX: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(in crate::raft) struct StopNotices {
    /// The nodes that have announced their stop, and have not restarted since. This may be one.
    stopping: BTreeSet<NodeId>,
    /// The peers that have confirmed this node's notice.
    confirmed: BTreeSet<NodeId>,
    /// Since when this node's daemon has been waiting to exit.
    due_since: Option<Time>,
}

impl StopNotices {
    pub(in crate::raft) fn is_stopping(&self, member: NodeId) -> bool {
        self.stopping.contains(&member)
    }

    pub(in crate::raft) fn is_due(&self) -> bool {
        self.due_since.is_some()
    }

    /// Whether this node still waits for a peer to confirm its notice.
    pub(in crate::raft) fn awaits(&self, now: Time, peer: NodeId) -> bool {
        let is_early = self.due_since.is_none_or(|since| now.since(since) < CONFIRMATION_TIME_MAX);
        is_early && !self.confirmed.contains(&peer)
    }

    /// Returns whether the notice is new.
    pub(in crate::raft) fn on_notice(&mut self, member: NodeId) -> bool {
        self.stopping.insert(member)
    }

    pub(in crate::raft) fn on_confirmed(&mut self, peer: NodeId) {
        self.confirmed.insert(peer);
    }

    pub(in crate::raft) fn on_retire(&mut self, now: Time) {
        self.due_since.get_or_insert(now);
    }

    /// A peer has started again. Returns whether it had announced its stop.
    pub(in crate::raft) fn on_restart(&mut self, peer: NodeId) -> bool {
        self.stopping.remove(&peer)
    }

    pub(in crate::raft) fn retain(&mut self, is_known: impl Fn(NodeId) -> bool) {
        self.stopping.retain(|node| is_known(*node));
    }
}
