//! The retry policy: which errors are worth another attempt, and the back-off before it.

use std::time::Duration;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::client::error::{Error, ErrorKind};
use crate::ops::failure::ErrorCode;
use crate::time::Time;

/// The pause before retrying a long-lived request: a watch, a lease keep-alive or a lock request.
/// It is much shorter than a Raft election, so it adds little to a failover.
const PAUSE_LASTING: Duration = Duration::from_millis(100);

/// The settings that decide how long a client waits and which errors it retries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Policy {
    /// How long a request may take.
    pub timeout: Duration,
    /// Whether the client has other nodes to fail over to.
    pub has_others: bool,
    /// Whether the client retries every transient error. Set it only if repeating the client's
    /// requests does no harm, as with lock requests. A returned error then describes only the last
    /// attempt: it doesn't warn that an earlier one may have been applied.
    pub is_lasting: bool,
    /// Whether the client reaches the node over a network. Such a connection can break even though
    /// the node is still running.
    pub is_relayed: bool,
    seed: u64,
}

/// Selects which errors a client retries. The error `overloaded` is always retried.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Patience {
    /// Retries almost nothing: the request fails at once if the node is not ready or has no leader.
    /// This suits requests such as `status`, which should report that condition.
    Little,
    /// The retry level for requests that only the Raft leader handles, such as membership changes.
    /// The leader's refusals are final, but the client keeps retrying while:
    /// - there is no leader,
    /// - an earlier membership change is in progress, or
    /// - a learner is catching up.
    Leader,
    /// Retries the errors that a change of the Raft leader or a node's restart causes. This is the
    /// default for reads and writes.
    Failover,
    /// Retries every transient error, including timeouts and a missing daemon. Watches and locks
    /// use this level.
    Lasting,
}

impl Policy {
    /// Creates the policy for a client of one local node. `seed` seeds the jitter of the back-off.
    pub fn new(timeout: Duration, seed: u64) -> Self {
        Self { timeout, has_others: false, is_lasting: false, is_relayed: false, seed }
    }

    /// Returns whether to retry a request that failed with `error`, later or at another node.
    /// `patience` selects which kinds of errors are retried.
    pub fn may_pass(&self, error: &Error, patience: Patience) -> bool {
        use ErrorCode::{Behind, Busy, LeaderLost, NoLeader, NoQuorum, NotReady, Overloaded};
        use ErrorCode::{Removed, ShuttingDown, SlowConsumer, Timeout};
        let lasts = patience == Patience::Lasting;
        let fails_over = lasts || patience == Patience::Failover;
        match error.kind() {
            ErrorKind::Node(Overloaded) => true,
            // The node lags behind what the client has already seen. An error with `retry_after`
            // invites a retry. Without it, the node has probably already waited to catch up, so
            // only `Patience::Lasting` retries.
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
