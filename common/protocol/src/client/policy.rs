//! The retry policy: which errors are worth another attempt, and the back-off before it.

use std::time::Duration;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::client::error::{Error, ErrorKind};
use crate::ops::failure::ErrorCode;
use crate::time::Time;

/// The back-off for watches, leases and locks. It is a fraction of the time that an election takes.
const PAUSE_LASTING: Duration = Duration::from_millis(100);

/// The settings that decide how long a client waits and which errors it retries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Policy {
    /// How long a request may take.
    pub timeout: Duration,
    /// Whether the client has other nodes to fail over to.
    pub has_others: bool,
    /// Whether all of the client's requests can be repeated without harm. Such a client retries all
    /// transient errors, and the errors that it returns describe only the last attempt.
    pub is_lasting: bool,
    /// Whether the connection to the node crosses a network, and so can break while the node runs.
    pub is_relayed: bool,
    seed: u64,
}

/// Selects which errors are retried. An `overloaded` error is retried at every level.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Patience {
    /// Doesn't wait for the node to recover, because the request is about its current state.
    Little,
    /// Waits for a new leader, an earlier membership change, or a learner to catch up. The leader's
    /// other refusals are final.
    Leader,
    /// Retries all errors caused by a failover or a restart.
    Failover,
    /// Retries all transient errors, on any node.
    Lasting,
}

impl Policy {
    /// Creates the policy for a client of one local node. `seed` seeds the jitter of the back-off.
    pub fn new(timeout: Duration, seed: u64) -> Self {
        Self { timeout, has_others: false, is_lasting: false, is_relayed: false, seed }
    }

    /// Returns whether `error` is worth a retry, later or at another node, at this `patience`.
    pub fn may_pass(&self, error: &Error, patience: Patience) -> bool {
        use ErrorCode::{Behind, Busy, LeaderLost, NoLeader, NoQuorum, NotReady, Overloaded};
        use ErrorCode::{Removed, ShuttingDown, SlowConsumer, Timeout};
        let lasts = patience == Patience::Lasting;
        let fails_over = lasts || patience == Patience::Failover;
        match error.kind() {
            ErrorKind::Node(Overloaded) => true,
            // Retry if the node suggests a delay. A node that suggests none has already waited to
            // catch up.
            ErrorKind::Node(Behind) => lasts || error.retry_after().is_some(),
            ErrorKind::Node(NoLeader | NotReady) => patience != Patience::Little,
            ErrorKind::Node(Busy) => patience == Patience::Leader,
            ErrorKind::Node(LeaderLost | NoQuorum | ShuttingDown) | ErrorKind::Disconnected => {
                fails_over
            }
            ErrorKind::Node(Timeout) => lasts || fails_over && self.has_others,
            ErrorKind::Node(SlowConsumer) | ErrorKind::NoDaemon | ErrorKind::UnknownNode => lasts,
            ErrorKind::Node(Removed) => patience != Patience::Little && self.has_others,
            ErrorKind::Node(_)
            | ErrorKind::Unreachable
            | ErrorKind::Protocol
            | ErrorKind::Configuration
            | ErrorKind::Interrupted => false,
        }
    }

    /// Returns how long a watch, lease or lock waits before it retries after a transient error.
    pub fn pause_after(&self, now: Time, error: &Error) -> Duration {
        self.jitter(now, error.retry_after().unwrap_or(PAUSE_LASTING))
    }

    /// Returns a random duration between half and all of `pause`, so that clients that failed
    /// together don't retry together.
    pub(super) fn jitter(&self, now: Time, pause: Duration) -> Duration {
        let drawn = xxh3_64_with_seed(&now.0.as_nanos().to_le_bytes(), self.seed);
        pause / 1_024 * (513 + (drawn % 512) as u32)
    }
}
