//! The deadlines of the unlogged leases, in the leader's running time (which excludes stalls).

use std::collections::{BTreeMap, BTreeSet};

use distdb_protocol::identity::LeaseId;
use distdb_protocol::time::Time;

/// The deadlines of leases, indexed by lease and by time. A lease without one does not expire.
///
/// Invariant: both collections have the same pairs.
#[derive(Debug, Default)]
pub(super) struct LeaseDeadlines {
    by_lease: BTreeMap<LeaseId, Time>,
    by_time: BTreeSet<(Time, LeaseId)>,
}

impl LeaseDeadlines {
    pub(super) fn get(&self, lease: LeaseId) -> Option<Time> {
        self.by_lease.get(&lease).copied()
    }

    pub(super) fn set(&mut self, lease: LeaseId, deadline: Time) {
        if let Some(before) = self.by_lease.insert(lease, deadline) {
            self.by_time.remove(&(before, lease));
        }
        self.by_time.insert((deadline, lease));
    }

    pub(super) fn remove(&mut self, lease: LeaseId) {
        if let Some(before) = self.by_lease.remove(&lease) {
            self.by_time.remove(&(before, lease));
        }
    }

    /// The leases whose deadline has passed, the earliest first.
    pub(super) fn due(&self, now: Time) -> impl Iterator<Item = LeaseId> {
        self.by_time.iter().take_while(move |(at, _)| *at <= now).map(|(_, lease)| *lease)
    }
}
