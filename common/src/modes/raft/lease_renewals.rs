//! Each member's memory of when the unlogged leases were last renewed. A new leader asks for it, as
//! `leadership/leases.rs` describes.

use std::collections::BTreeMap;
use std::time::Duration;

use distdb_protocol::identity::LeaseId;
use distdb_protocol::time::{Time, millis};
use distdb_store::kv::lease::Leases;

use crate::consensus::Raft;
use crate::modes::raft::message::{LeasePoll, LeaseQuestion};

/// This node's record of when each lease was last renewed, for the leases whose renewals bypass the
/// Raft log. The times are monotonic, minus the periods in which this node was stalled.
///
/// Invariants:
/// - A lease's time is at least as late as every renewal of it that this node has acknowledged or
///   applied. That includes renewals from before a restart.
/// - `renewed` has only leases that exist in the state.
#[derive(Debug, Default)]
pub(super) struct LeaseRenewalTimes {
    renewed: BTreeMap<LeaseId, Time>,
    /// The assumed time of the last renewal for every lease that is not in `renewed`. `None` until
    /// the node handles its first event after starting.
    all_renewed: Option<Time>,
}

impl LeaseRenewalTimes {
    /// Called before each event. The first call after a restart counts all leases as renewed `now`.
    /// This is the safe assumption, because the restart has erased the renewals that this node had
    /// acknowledged. Spec: the action `Restart` in `spec/Lease.tla`.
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

    /// Updates the renewal times of the leases that the command just applied has granted, changed
    /// or ended.
    ///
    /// A lease whose renewals are kept in memory counts as renewed `now`. That makes up for any
    /// renewal that arrived before the grant, and was ignored. Any other lease needs no renewal
    /// time here, so its entry is removed.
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

    /// Answers a leader's message about lease renewals. Returns `None` if this node must not
    /// answer.
    /// - `Remember`: records the listed leases as just renewed, and returns an empty list.
    /// - `Recall`: returns the milliseconds since each listed lease was last renewed.
    ///
    /// Spec: Remember, Recall.
    pub(super) fn on_poll(
        &mut self,
        now: Time,
        poll: &LeasePoll,
        raft: &Raft,
        leases: &Leases,
    ) -> Option<Vec<u64>> {
        // Ignore a deposed leader. The new leader may already have collected this node's renewal
        // times. It would miss a renewal that is acknowledged now, and expire the lease early
        // (pitfall T4 in `spec/PROPERTIES.md`).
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
                // A new leader is asking for the leases' ages. For an unknown lease, the only safe
                // answer is 0, which restarts its TTL. A lagging node would thus prolong leases at
                // every election. So answer only if this node has caught up, or knows all the
                // leases.
                let knows = raft.applied_index() >= applied.0 || poll.leases.iter().all(is_known);
                let age = |lease: &LeaseId| {
                    if is_known(lease) { millis(self.age(now, *lease)) } else { 0 }
                };
                (knows && poll.term.0 == raft.term()).then(|| poll.leases.iter().map(age).collect())
            }
        }
    }
}
