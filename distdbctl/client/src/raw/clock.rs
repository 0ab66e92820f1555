//! The clock and deadlines that `distdb_protocol::client` needs.

use std::time::{Duration, Instant};

use distdb_protocol::time::Time;
use nix::poll::PollTimeout;
use nix::time::{ClockId, clock_gettime};

/// We wait this much longer than the node, because its timeout error gives the reason.
const GRACE: Duration = Duration::from_millis(100);

/// A clock that never goes back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Clock {
    /// Stands still while the machine is suspended: for timeouts.
    Monotonic,
    /// Keeps running while the machine is suspended: for leases.
    Boot,
}

impl Clock {
    /// The current time of this clock.
    pub fn now(self) -> Time {
        let id = match self {
            Self::Monotonic => ClockId::CLOCK_MONOTONIC,
            Self::Boot => ClockId::CLOCK_BOOTTIME,
        };
        Time(clock_gettime(id).expect("Linux has had both since 2.6.39").into())
    }

    /// When it will show `at`, unless the machine is suspended before.
    pub fn instant(self, at: Time) -> Instant {
        Deadline::after(at.since(self.now())).node
    }
}

/// When to stop waiting.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Deadline {
    /// When the node should have answered.
    pub node: Instant,
}

impl Deadline {
    /// A longer wait is as good as endless, and might overflow.
    const LONGEST: Duration = Duration::from_hours(366 * 24);

    /// From now on.
    pub fn after(timeout: Duration) -> Self {
        Self { node: Instant::now() + timeout.min(Self::LONGEST) }
    }

    /// When we give up.
    pub fn ours(self) -> Instant {
        self.node + GRACE
    }

    /// How long the node has left.
    pub fn remaining(self) -> Duration {
        self.node.saturating_duration_since(Instant::now())
    }
}

/// How long `poll` is to wait for something that is due at `deadline`.
pub fn poll_timeout(deadline: Option<Instant>) -> PollTimeout {
    let Some(deadline) = deadline else { return PollTimeout::NONE };
    let remaining = deadline.saturating_duration_since(Instant::now());
    if remaining == Duration::ZERO {
        return PollTimeout::ZERO;
    }
    // Rounded up, so that the deadline has passed when poll says so.
    PollTimeout::try_from(remaining.as_millis() + 1).unwrap_or(PollTimeout::MAX)
}
