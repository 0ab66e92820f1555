//! Decides when a registration renews its lease. Registrations with the same node and TTL renew at
//! the same moments, so that their requests share packets, and one round of the leader confirms
//! them all.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::time::Duration;

use crate::time::millis;

/// The moments at which a registration renews its lease.
#[derive(Debug)]
pub struct RenewalSchedule {
    period_ms: u64,
    /// The offset of the lease renewals within each period of `period_ms`. It is a hash of the node
    /// names, so that machines that booted together don't all renew at the same moment.
    phase_ms: u64,
}

impl RenewalSchedule {
    /// Creates the schedule of a client of `nodes`, with one renewal in each `period`.
    pub fn new(period: Duration, nodes: &impl Hash) -> Self {
        let period_ms = millis(period).max(1);
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(nodes);
        Self { period_ms, phase_ms: hash % period_ms }
    }

    /// Returns the time until the service's lease should next be renewed; at most one renewal
    /// period.
    pub(super) fn pause(&self, since_boot: Duration) -> Duration {
        let passed_ms = (millis(since_boot) + self.phase_ms) % self.period_ms;
        Duration::from_millis(self.period_ms - passed_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PERIOD: Duration = Duration::from_secs(3);

    #[test]
    fn registrations_of_a_node_meet_within_a_period_whenever_they_start() {
        let schedule = || RenewalSchedule::new(PERIOD, &["web1".to_owned()]);
        let first = schedule().pause(Duration::ZERO);
        for start in (0..10_000).step_by(7).map(Duration::from_millis) {
            let pause = schedule().pause(start);
            assert!(!pause.is_zero() && pause <= PERIOD, "{pause:?}");
            assert_eq!(millis(start + pause - first) % millis(PERIOD), 0);
        }
    }
}
