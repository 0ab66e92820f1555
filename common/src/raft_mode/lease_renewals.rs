//! Each member's memory of when the unlogged leases were last renewed. A new leader asks for it, as
//! `leadership/leases.rs` describes.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::identity::LeaseId;
use crate::kv::lease::Leases;
use crate::raft::Raft;
use crate::raft_mode::message::{LeasePoll, LeaseQuestion};
use crate::time::{Time, millis};

/// When each lease was last renewed, as far as this node knows. It covers the leases whose renewals
/// are not written to the log. The times are monotonic, without this node's stalls.
///
/// Invariants:
/// - A lease's recorded renewal is never older than one that this node has acknowledged or applied,
///   even before a restart.
/// - `renewed` has only leases that exist in the state.
#[derive(Debug, Default)]
pub(super) struct LeaseRenewalTimes {
    renewed: BTreeMap<LeaseId, Time>,
    /// The assumed time of the last renewal for every lease that is not in `renewed`. `None` until
    /// the node handles its first event after starting.
    all_renewed: Option<Time>,
}

impl LeaseRenewalTimes {
    /// The first call after a restart counts all leases as just renewed. Renewals are kept only in
    /// memory, so this node may have acknowledged one and lost it. Spec: Restart.
    pub(super) fn begin_step(&mut self, now: Time) {
        self.all_renewed.get_or_insert(now);
    }

    pub(super) fn renew(&mut self, now: Time, lease: LeaseId) {
        self.renewed.insert(lease, now);
    }

    pub(super) fn renew_all(&mut self, now: Time) {
        *self = Self { renewed: BTreeMap::new(), all_renewed: Some(now) };
    }

    /// Moves all renewal times forward by `outage`, since leases must not age while there is no
    /// leader.
    pub(super) fn on_outage(&mut self, now: Time, outage: Duration) {
        let all = self.renewed.values_mut().chain(&mut self.all_renewed);
        for at in all {
            *at = (*at + outage).min(now);
        }
    }

    /// Updates the renewal times of the leases that the applied command has changed. A lease that
    /// is renewed in memory counts as just renewed; any other is removed. So nothing is lost if
    /// this node ignored a renewal that arrived before the lease's grant.
    pub(super) fn on_applied(&mut self, now: Time, leases: &Leases) {
        for lease in leases.changed() {
            if leases.unlogged(lease).is_some() {
                self.renew(now, lease);
            } else {
                self.renewed.remove(&lease);
            }
        }
    }

    /// The time since the last known renewal of `lease`, which must exist in the state.
    pub(super) fn age(&self, now: Time, lease: LeaseId) -> Duration {
        now.since(self.renewed.get(&lease).copied().or(self.all_renewed).unwrap_or(now))
    }

    /// Handles the leader's request to record lease renewals (`Remember`) or to report them
    /// (`Recall`). For `Recall`, returns the milliseconds since each lease's last renewal; for
    /// `Remember`, an empty list. Returns `None` if this node must not answer. Spec: Remember,
    /// Recall.
    pub(super) fn on_poll(
        &mut self,
        now: Time,
        poll: &LeasePoll,
        raft: &Raft,
        leases: &Leases,
    ) -> Option<Vec<u64>> {
        // Ignore a deposed leader. The new leader may already have collected this node's renewal
        // times, and would miss a renewal that is acknowledged now (T4).
        if poll.term.0 < raft.term() {
            return None;
        }
        let is_known = |lease: &LeaseId| leases.unlogged(*lease).is_some();
        match poll.question {
            LeaseQuestion::Remember => {
                for lease in poll.leases.iter().copied().filter(is_known) {
                    self.renew(now, lease);
                }
                Some(Vec::new())
            }
            LeaseQuestion::Recall { applied } => {
                // A lease that this node does not know is reported as just renewed. So a lagging
                // node must not answer, or each election would prolong the leases that it lacks.
                let knows = raft.applied_index() >= applied.0 || poll.leases.iter().all(is_known);
                let age = |lease: &LeaseId| {
                    if is_known(lease) { millis(self.age(now, *lease)) } else { 0 }
                };
                (knows && poll.term.0 == raft.term()).then(|| poll.leases.iter().map(age).collect())
            }
        }
    }
}
