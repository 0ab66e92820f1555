//! What a node has measured: for Prometheus, and for `distdbctl top`.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::key::Key;
use crate::time::micros;

/// The metrics of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Metrics {
    /// The metrics in Prometheus' text format.
    pub text: String,
}

/// What a node and its clients are doing.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Activity {
    /// The time of the report, in microseconds since the daemon's start.
    pub now_us: u64,
    pub reads: Histogram,
    pub writes: Histogram,
    /// The fraction of the data directory's disk that is free, from 0 to 1.
    pub disk_free: f64,
    /// The key prefixes that get the most requests, each with its requests per second.
    pub prefixes: Vec<(String, f64)>,
    /// The locks that are held. The list may be truncated; `locks_held` has the total.
    pub locks: Vec<HeldLock>,
    /// The total number of locks that are held.
    pub locks_held: usize,
}

/// A lock that is held.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldLock {
    pub name: Key,
    /// The value that the lock's holder gave to describe itself, truncated for display. For a
    /// shared lock, that of the first holder.
    pub holder: String,
    pub waiting: usize,
}

/// The upper bounds of a histogram's buckets, in microseconds.
pub const BUCKETS_US: [u64; 13] = [
    250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000,
    5_000_000,
];

/// A histogram of durations, such as request latencies.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Histogram {
    /// One count for each bucket in [`BUCKETS_US`], and a last one for all longer durations.
    pub counts: [u64; BUCKETS_US.len() + 1],
    pub sum_us: u64,
}

impl Histogram {
    /// Records one duration.
    pub fn add(&mut self, took: Duration) {
        let us = micros(took);
        self.counts[BUCKETS_US.partition_point(|bound| *bound < us)] += 1;
        self.sum_us += us;
    }

    /// Returns the number of recorded durations.
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// Returns the histogram of the durations recorded since the earlier copy `before`.
    #[must_use]
    pub fn since(&self, before: &Self) -> Self {
        let counts = std::array::from_fn(|at| self.counts[at].saturating_sub(before.counts[at]));
        Self { counts, sum_us: self.sum_us.saturating_sub(before.sum_us) }
    }

    /// Returns the 99th percentile, as the upper bound of its bucket in microseconds. Returns
    /// `None` if it lies beyond the last bucket.
    pub fn p99_us(&self) -> Option<u64> {
        let mut above = self.count();
        let is_enough = |(_, count): &(u64, u64)| {
            above -= count;
            above <= self.count() / 100
        };
        BUCKETS_US.into_iter().zip(self.counts).find(is_enough).map(|(bound, _)| bound)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_slow_request_in_a_hundred_is_not_the_p99_but_two_are() {
        let mut histogram = Histogram::default();
        for _ in 0..99 {
            histogram.add(Duration::from_millis(1));
        }
        histogram.add(Duration::from_millis(30));
        assert_eq!(histogram.p99_us(), Some(1_000));
        let before = histogram;
        histogram.add(Duration::from_secs(9));
        assert_eq!(histogram.p99_us(), Some(50_000));
        assert_eq!(
            (histogram.since(&before).count(), histogram.since(&before).p99_us()),
            (1, None)
        );
    }
}
