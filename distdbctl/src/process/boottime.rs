//! The clock for leases: it keeps running during suspend, and all processes share it.

use std::ops::{Add, Sub};
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

use distdb_client::raw::Clock;
use distdb_protocol::time::Time;
use nix::errno::Errno;
use nix::sys::time::TimeSpec;
use nix::sys::timerfd::{self, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};
use serde::{Deserialize, Serialize};

use crate::error::CliError;

/// A point in time, as the nanoseconds since the machine's start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct BootClockInstant(u64);

impl BootClockInstant {
    pub(crate) fn now() -> Self {
        Clock::Boot.now().into()
    }

    /// Returns the time until this instant, or zero if it has passed.
    pub(crate) fn remaining(self) -> Duration {
        self - Self::now()
    }
}

impl From<Time> for BootClockInstant {
    /// Converts a time that was read from [`Clock::Boot`].
    fn from(time: Time) -> Self {
        Self(nanoseconds(time.0))
    }
}

impl Add<Duration> for BootClockInstant {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(nanoseconds(duration)))
    }
}

impl Sub for BootClockInstant {
    type Output = Duration;

    /// Returns the time since `before`, or zero if `before` is later.
    fn sub(self, before: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(before.0))
    }
}

fn nanoseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

/// A timer whose file descriptor becomes readable at a given time, or on resume if the machine was
/// suspended at that time.
#[derive(Debug)]
pub(crate) struct BootClockTimer(TimerFd);

impl BootClockTimer {
    pub(crate) fn new() -> Result<Self, CliError> {
        let flags = TimerFlags::TFD_NONBLOCK | TimerFlags::TFD_CLOEXEC;
        let timer = TimerFd::new(timerfd::ClockId::CLOCK_BOOTTIME, flags);
        timer.map(Self).map_err(|errno| CliError::broken(errno, "a timer"))
    }

    /// Sets the timer to expire at `at`, replacing any earlier setting.
    pub(crate) fn set(&self, at: BootClockInstant) -> Result<(), Errno> {
        // A time of zero would disarm the timer.
        let at = TimeSpec::from(Duration::from_nanos(at.0.max(1)));
        self.0.set(Expiration::OneShot(at), TimerSetTimeFlags::TFD_TIMER_ABSTIME)
    }

    pub(crate) fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

#[cfg(test)]
mod tests {
    use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

    use super::*;

    #[test]
    fn what_has_passed_is_no_time_away() {
        let now = BootClockInstant::now();
        assert_eq!(now.remaining(), Duration::ZERO);
        assert_eq!((now + Duration::from_secs(1)) - now, Duration::from_secs(1));
        assert_eq!(now - (now + Duration::from_secs(1)), Duration::ZERO);
    }

    #[test]
    fn an_alarm_of_the_past_rings_at_once() {
        let alarm = BootClockTimer::new().unwrap();
        alarm.set(BootClockInstant::now()).unwrap();
        let mut watched = [PollFd::new(alarm.as_fd(), PollFlags::POLLIN)];
        assert_eq!(poll(&mut watched, PollTimeout::from(10_000_u16)), Ok(1));
    }
}
