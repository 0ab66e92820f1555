//! What a member remembers of the renewals of unlogged leases. `leadership/leases.rs` has the
//! protocol.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::identity::LeaseId;
use crate::kv::lease::Leases;
use crate::raft::Raft;
use crate::raft_mode::message::{LeasePoll, LeaseQuestion};
use crate::time::{Time, millis};

/// When the unlogged leases were last renewed, as far as this node knows, in its running time.
///
/// Invariants: no age is greater than the time since a renewal that this node has acknowledged or
/// applied, in this process or an earlier one; `renewed` has only leases of the state.
#[derive(Debug, Default)]
pub(super) struct LeaseRenewalTimes {
    renewed: BTreeMap<LeaseId, Time>,
    /// When all leases counted as renewed; `None` before the first step.
    all_renewed: Option<Time>,
}

impl LeaseRenewalTimes {
    /// An earlier process may have acknowledged any renewal. Spec: Restart.
    pub(super) fn begin_step(&mut self, now: Time) {
        self.all_renewed.get_or_insert(now);
    }

    pub(super) fn renew(&mut self, now: Time, lease: LeaseId) {
        self.renewed.insert(lease, now);
    }

    pub(super) fn renew_all(&mut self, now: Time) {
        *self = Self { renewed: BTreeMap::new(), all_renewed: Some(now) };
    }

    /// No lease ages while there is no leader.
    pub(super) fn on_outage(&mut self, now: Time, outage: Duration) {
        let all = self.renewed.values_mut().chain(&mut self.all_renewed);
        for at in all {
            *at = (*at + outage).min(now);
        }
    }

    /// A command was applied. A grant covers the renewals that have overtaken its entry.
    pub(super) fn on_applied(&mut self, now: Time, leases: &Leases) {
        for lease in leases.changed() {
            if leases.unlogged(lease).is_some() {
                self.renew(now, lease);
            } else {
                self.renewed.remove(&lease);
            }
        }
    }

    /// The time since the last renewal of a lease of the state.
    pub(super) fn age(&self, now: Time, lease: LeaseId) -> Duration {
        now.since(self.renewed.get(&lease).copied().or(self.all_renewed).unwrap_or(now))
    }

    /// The answer to a leader's poll, if this node may give one. Spec: Remember, Recall.
    pub(super) fn on_poll(
        &mut self,
        now: Time,
        poll: &LeasePoll,
        raft: &Raft,
        leases: &Leases,
    ) -> Option<Vec<u64>> {
        // T4: a later leader may have asked this node for the ages already.
        if poll.term.0 < raft.term() {
            return None;
        }
        let is_known = |lease: &LeaseId| leases.unlogged(*lease).is_some();
        match poll.question {
            LeaseQuestion::Remember => {
                for it in poll.leases.iter().copied().filter(is_known) {
                    self.renew(now, it);
                }
                Some(Vec::new())
            }
            LeaseQuestion::Recall { applied } => {
                // A stalled node would prolong the leases that it lacks with every election.
                let knows = raft.applied_index() >= applied.0 || poll.leases.iter().all(is_known);
                let age = |it: &LeaseId| if is_known(it) { millis(self.age(now, *it)) } else { 0 };
                (knows && poll.term.0 == raft.term()).then(|| poll.leases.iter().map(age).collect())
            }
        }
    }
}
