//! The event loop's timer. It may fire too early, in which case the loop sets it again.
//!
//! tokio's timers sit in a wheel with slots of 64 ms. The runtime wakes once at the start of a slot
//! and again at the deadline, and wakes itself whenever an earlier timer is set. That doubles the
//! wake-ups of an idle node, so distant deadlines use a timer of the kernel. Near ones, of which a
//! busy node has many, stay with tokio, which rounds them to milliseconds.

use std::io;
use std::os::fd::AsFd;
use std::pin::Pin;
use std::time::Duration;

use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};
use tokio::net::unix::pipe::Receiver;
use tokio::time::{Instant, Sleep};

/// Deadlines at least this far in the future use a kernel timer (timerfd) instead of tokio's timer.
/// tokio's timer would wake an idle node more often.
const DISTANT: Duration = Duration::from_millis(30);

pub(super) struct EventLoopTimer {
    near: Pin<Box<Sleep>>,
    is_near_set: bool,
    /// The kernel timer (timerfd), used for deadlines that are far in the future. `None` if it
    /// could not be created; tokio's timer then handles all deadlines.
    distant: Option<KernelTimer>,
}

impl EventLoopTimer {
    pub(super) fn new() -> Self {
        let near = Box::pin(tokio::time::sleep(Duration::ZERO));
        Self { near, is_near_set: false, distant: KernelTimer::new().ok() }
    }

    /// Makes the timer fire at `deadline` or earlier.
    ///
    /// If the timer is already set to an earlier time, it is normally left alone, which saves a
    /// system call. But on an idle node (`is_quiet`), it may be postponed to `deadline`, which
    /// saves a needless wake-up.
    pub(super) fn set(&mut self, now: Instant, deadline: Instant, is_quiet: bool) {
        self.is_near_set &= !self.near.is_elapsed();
        let due = self.distant.as_ref().and_then(|timer| timer.due).filter(|due| now < *due);
        if due.is_some_and(|due| due <= deadline && !(is_quiet && due + DISTANT < deadline))
            || self.is_near_set && self.near.deadline() <= deadline
        {
            return;
        }
        let timer = self.distant.as_mut().filter(|_| deadline >= now + DISTANT);
        if timer.is_none_or(|timer| timer.set(now, deadline).is_err()) {
            self.near.as_mut().reset(deadline);
            self.is_near_set = true;
        }
    }

    /// Waits until the timer fires. The wait can safely be cancelled.
    pub(super) async fn fired(&mut self) {
        let Some(distant) = &self.distant else { return self.near.as_mut().await };
        tokio::select! {
            biased;
            () = self.near.as_mut(), if self.is_near_set => {}
            () = distant.expired() => {}
        }
    }
}

struct KernelTimer {
    timer: TimerFd,
    /// A duplicate of the timerfd, which becomes readable when the timer expires. It is wrapped as
    /// a pipe receiver, because that lets tokio wait for a descriptor without unsafe code.
    readiness: Receiver,
    due: Option<Instant>,
}

impl KernelTimer {
    fn new() -> io::Result<Self> {
        let flags = TimerFlags::TFD_NONBLOCK | TimerFlags::TFD_CLOEXEC;
        let timer = TimerFd::new(ClockId::CLOCK_MONOTONIC, flags)?;
        let readiness = Receiver::from_owned_fd_unchecked(timer.as_fd().try_clone_to_owned()?)?;
        Ok(Self { timer, readiness, due: None })
    }

    /// Sets the timer to `deadline`, which must be after `now`.
    fn set(&mut self, now: Instant, deadline: Instant) -> io::Result<()> {
        self.timer.set(Expiration::OneShot((deadline - now).into()), TimerSetTimeFlags::empty())?;
        self.due = Some(deadline);
        Ok(())
    }

    /// Waits until the timerfd expires, and then clears tokio's readiness flag. The descriptor is
    /// never read: setting the timer again resets it, and each expiry signals readiness anew.
    async fn expired(&self) {
        if self.readiness.readable().await.is_ok() {
            let _ = self.readiness.try_io(|| Err::<(), _>(io::ErrorKind::WouldBlock.into()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn it_rings_once_for_each_deadline_near_or_distant() {
        let mut loop_timer = EventLoopTimer::new();
        assert!(loop_timer.distant.is_some());
        for wait in [DISTANT, DISTANT, Duration::from_millis(2), DISTANT] {
            let now = Instant::now();
            loop_timer.set(now, now + wait, false);
            let fired = tokio::time::timeout(Duration::from_secs(30), loop_timer.fired()).await;
            assert!(fired.is_ok() && now.elapsed() >= wait, "{wait:?}");
        }
    }

    #[tokio::test]
    async fn only_a_quiet_node_postpones_it() {
        let mut loop_timer = EventLoopTimer::new();
        let now = Instant::now();
        let mut due_after = |seconds, is_quiet| {
            loop_timer.set(now, now + Duration::from_secs(seconds), is_quiet);
            loop_timer.distant.as_ref().and_then(|timer| timer.due).map(|due| (due - now).as_secs())
        };
        let dues =
            [due_after(2, false), due_after(3, false), due_after(3, true), due_after(1, false)];
        assert_eq!(dues, [2, 2, 3, 1].map(Some));
    }
}
