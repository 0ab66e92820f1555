//! The retry policy: which errors are worth another attempt, and the back-off before it.

use std::time::Duration;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::client::error::{Error, ErrorKind};
use crate::ops::failure::ErrorCode;
use crate::time::Time;

/// The pause of long-running conversations: a fraction of an election.
const PAUSE_LASTING: Duration = Duration::from_millis(100);

/// How a client is set up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Policy {
    /// How long a request may take.
    pub timeout: Duration,
    /// Whether there is more than one node to ask.
    pub has_others: bool,
    /// Whether any of its requests can be repeated without harm. It then waits out all transient
    /// errors, and its errors describe only the last attempt.
    pub is_lasting: bool,
    /// Whether the way to the node leads over a network, and may break while the node runs.
    pub is_relayed: bool,
    seed: u64,
}

/// The errors that are retried, besides overload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Patience {
    /// None: the request is about this node's current state.
    Little,
    /// Waits for a new leader, an earlier membership change, or a learner to catch up. The leader's
    /// other refusals are final.
    Leader,
    /// All errors caused by a failover or a restart.
    Failover,
    /// All transient errors, on any node.
    Lasting,
}

impl Policy {
    /// For a client of one local node. `seed` draws its pauses.
    pub fn new(timeout: Duration, seed: u64) -> Self {
        Self { timeout, has_others: false, is_lasting: false, is_relayed: false, seed }
    }

    /// Whether the error is worth a retry, later or at another node, given `patience`.
    pub fn may_pass(&self, error: &Error, patience: Patience) -> bool {
        use ErrorCode::{Behind, Busy, LeaderLost, NoLeader, NoQuorum, NotReady, Overloaded};
        use ErrorCode::{Removed, ShuttingDown, SlowConsumer, Timeout};
        let lasts = patience == Patience::Lasting;
        let fails_over = lasts || patience == Patience::Failover;
        match error.kind() {
            ErrorKind::Node(Overloaded) => true,
            // A node that waits by itself names no time.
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

    /// How long a long-running conversation pauses after a transient error.
    pub fn pause_after(&self, now: Time, error: &Error) -> Duration {
        self.jitter(now, error.retry_after().unwrap_or(PAUSE_LASTING))
    }

    /// Between half and all of `pause`, so that clients that failed together don't retry together.
    pub(super) fn jitter(&self, now: Time, pause: Duration) -> Duration {
        let drawn = xxh3_64_with_seed(&now.0.as_nanos().to_le_bytes(), self.seed);
        pause / 1_024 * (513 + (drawn % 512) as u32)
    }
}
