//! The clock and deadlines that `distdb_protocol::client` needs.

use std::time::{Duration, Instant};

use distdb_protocol::time::Time;
use nix::poll::PollTimeout;
use nix::time::{ClockId, clock_gettime};

/// The client waits this much longer than the node's timeout, so that it receives the node's own
/// timeout error, which gives the reason.
const GRACE: Duration = Duration::from_millis(100);

/// A clock that never goes back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Clock {
    /// Stops while the machine is suspended. Used for timeouts.
    Monotonic,
    /// Keeps running while the machine is suspended. Used for leases.
    Boot,
}

impl Clock {
    /// Returns the current time of this clock.
    pub fn now(self) -> Time {
        let id = match self {
            Self::Monotonic => ClockId::CLOCK_MONOTONIC,
            Self::Boot => ClockId::CLOCK_BOOTTIME,
        };
        Time(clock_gettime(id).expect("Linux has had both since 2.6.39").into())
    }

    /// Converts the time `at` of this clock to an `Instant`, assuming no suspend until then.
    pub fn instant(self, at: Time) -> Instant {
        Deadline::after(at.since(self.now())).node
    }
}

/// The deadline of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Deadline {
    /// The deadline for the node to answer the request. The client itself waits slightly longer.
    pub node: Instant,
}

impl Deadline {
    /// Timeouts are capped at about a year, because a longer one might overflow an `Instant`.
    const LONGEST: Duration = Duration::from_hours(366 * 24);

    /// Returns the deadline that is `timeout` from now.
    pub fn after(timeout: Duration) -> Self {
        Self { node: Instant::now() + timeout.min(Self::LONGEST) }
    }

    /// Returns when the client stops waiting for an answer. That is slightly after the deadline
    /// given to the node, so that the node's own timeout error can still arrive.
    pub fn ours(self) -> Instant {
        self.node + GRACE
    }

    /// Returns how much time the node has left to answer the request, or zero if the time is up.
    pub fn remaining(self) -> Duration {
        self.node.saturating_duration_since(Instant::now())
    }
}

/// Converts a deadline to a timeout for `poll`. `None` means no timeout.
pub fn poll_timeout(deadline: Option<Instant>) -> PollTimeout {
    let Some(deadline) = deadline else { return PollTimeout::NONE };
    let remaining = deadline.saturating_duration_since(Instant::now());
    if remaining == Duration::ZERO {
        return PollTimeout::ZERO;
    }
    // Round up, so that `poll` does not time out before the deadline.
    PollTimeout::try_from(remaining.as_millis() + 1).unwrap_or(PollTimeout::MAX)
}
