//! Each member's memory of when the unlogged leases were last renewed. A new leader asks for it, as
//! `leadership/leases.rs` describes.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::identity::LeaseId;
use crate::kv::lease::Leases;
use crate::raft::Raft;
use crate::raft_mode::message::{LeasePoll, LeaseQuestion};
use crate::time::{Time, millis};

/// When each unlogged lease was last renewed, as far as this node knows. The times are in running
/// time, which excludes stalls.
///
/// Invariants: a lease's age never exceeds the time since a renewal that this node has acknowledged
/// or applied, even before a restart. `renewed` has only leases that exist in the state.
#[derive(Debug, Default)]
pub(super) struct LeaseRenewalTimes {
    renewed: BTreeMap<LeaseId, Time>,
    /// The renewal time of every lease that is not in `renewed`; `None` before the first step.
    all_renewed: Option<Time>,
}

impl LeaseRenewalTimes {
    /// At the first step, counts all leases as just renewed: before the restart, this node may have
    /// acknowledged a renewal of any of them. Spec: Restart.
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

    /// Updates the leases that the applied command has changed: an unlogged lease counts as just
    /// renewed, and any other is forgotten. This also covers a renewal that reached this node
    /// before the lease's grant did.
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

    /// Handles a leader's poll. Returns the leases' ages in milliseconds for `Recall`, an empty
    /// list for `Remember`, and `None` if this node must not answer. Spec: Remember, Recall.
    pub(super) fn on_poll(
        &mut self,
        now: Time,
        poll: &LeasePoll,
        raft: &Raft,
        leases: &Leases,
    ) -> Option<Vec<u64>> {
        // Ignore a deposed leader: its successor may already have asked this node for the ages
        // (T4).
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
                // An unknown lease is reported with age 0. So a lagging node must not answer, or it
                // would prolong the leases that it lacks at every election.
                let knows = raft.applied_index() >= applied.0 || poll.leases.iter().all(is_known);
                let age = |lease: &LeaseId| {
                    if is_known(lease) { millis(self.age(now, *lease)) } else { 0 }
                };
                (knows && poll.term.0 == raft.term()).then(|| poll.leases.iter().map(age).collect())
            }
        }
    }
}
