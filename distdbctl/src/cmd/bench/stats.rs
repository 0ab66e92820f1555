//! Statistics of a benchmark's answers.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;

use crate::error::CliError;

/// The upper bound of the latency histogram: one hour. A longer latency is recorded as this.
const LATENCY_NS_MAX: u64 = 3_600_000_000_000;

/// The counts and latencies that one benchmark run has measured.
#[derive(Debug)]
pub(super) struct BenchStats {
    pub(super) successes: u64,
    /// The number of failed requests for each error code.
    pub(super) failures: BTreeMap<String, u64>,
    /// The number of failed writes that may nevertheless have been applied.
    pub(super) unknown: u64,
    pub(super) first_failure: Option<CliError>,
    /// The latencies of the successful requests, in nanoseconds.
    pub(super) latencies: Histogram<u64>,
    /// The longest time without a successful request. If there was a failover, this is how long it
    /// took.
    pub(super) longest_gap: Duration,
    pub(super) elapsed: Duration,
    started: Instant,
    last_success: Instant,
}

impl BenchStats {
    pub(super) fn new(started: Instant) -> Self {
        let latencies = Histogram::new_with_bounds(1, LATENCY_NS_MAX, 3);
        Self {
            successes: 0,
            failures: BTreeMap::new(),
            unknown: 0,
            first_failure: None,
            latencies: latencies.expect("the bounds are in order"),
            longest_gap: Duration::ZERO,
            elapsed: Duration::ZERO,
            started,
            last_success: started,
        }
    }

    pub(super) fn failed(&self) -> u64 {
        self.failures.values().sum()
    }

    pub(super) fn succeed(&mut self, latency: Duration, now: Instant) {
        self.successes += 1;
        self.latencies.saturating_record(u64::try_from(latency.as_nanos()).unwrap_or(u64::MAX));
        self.end_gap(now);
    }

    /// Counts a request that has failed, or got no answer.
    pub(super) fn fail(&mut self, error: CliError) {
        self.unknown += u64::from(error.may_be_applied());
        *self.failures.entry(error.code.to_string()).or_default() += 1;
        self.first_failure.get_or_insert(error);
    }

    /// Ends the run at `now`. The time since the last success also counts towards `longest_gap`.
    pub(super) fn finish(mut self, now: Instant) -> Self {
        self.end_gap(now);
        self.elapsed = now.duration_since(self.started);
        self
    }

    fn end_gap(&mut self, now: Instant) {
        self.longest_gap = self.longest_gap.max(now.duration_since(self.last_success));
        self.last_success = now;
    }
}

#[cfg(test)]
mod tests {
    use distdb_protocol::ops::failure::{Applied, ErrorCode, Failure};

    use super::*;

    #[test]
    fn failures_are_counted_by_their_code_and_fill_no_gap() {
        let started = Instant::now();
        let at = |ms| started + Duration::from_millis(ms);
        let failure = |code, applied| CliError::from(Failure::new(code, "m")).applied(applied);
        let mut stats = BenchStats::new(started);
        stats.succeed(Duration::from_millis(1), at(10));
        stats.fail(failure(ErrorCode::LeaderLost, Applied::Unknown));
        stats.fail(failure(ErrorCode::NoLeader, Applied::No));
        stats.fail(failure(ErrorCode::NoLeader, Applied::No));
        stats.succeed(Duration::from_millis(1), at(310));
        let stats = stats.finish(at(400));
        assert_eq!((stats.successes, stats.failed(), stats.unknown), (2, 3, 1));
        assert_eq!(stats.failures["no_leader"], 2);
        assert_eq!(stats.longest_gap, Duration::from_millis(300));
        assert_eq!(stats.elapsed, Duration::from_millis(400));
    }
}
