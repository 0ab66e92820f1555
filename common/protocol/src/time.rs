//! Time in the core: always an argument, never read from a clock.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Add;
use std::time::{Duration, UNIX_EPOCH};

/// A time on a node's monotonic clock. The driver chooses the origin, so times of two nodes can't
/// be compared.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Time(pub Duration);

impl Time {
    /// Returns the time elapsed since `earlier`, or zero if `earlier` is in the future.
    pub fn since(self, earlier: Self) -> Duration {
        self.0.saturating_sub(earlier.0)
    }

    /// Returns when the next heartbeat is due: at the next multiple of `interval`. All replication
    /// modes align their heartbeats this way, so the node wakes up once and sends each peer one
    /// packet.
    pub fn next_beat(self, interval: Duration) -> Self {
        let interval = interval.max(Duration::from_nanos(1));
        let beats = self.0.as_nanos() / interval.as_nanos() + 1;
        let at = beats.saturating_mul(interval.as_nanos());
        Self(Duration::from_nanos(u64::try_from(at).unwrap_or(u64::MAX)))
    }
}

impl Add<Duration> for Time {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(duration))
    }
}

/// Formats Unix milliseconds as an RFC 3339 time. A time beyond the year 9999 is shown as the end
/// of that year.
pub fn show_unix_ms(unix_ms: u64) -> String {
    let time = UNIX_EPOCH + Duration::from_millis(unix_ms.min(253_402_300_799_999));
    humantime::format_rfc3339_millis(time).to_string()
}

/// Converts a duration to whole milliseconds, saturating at `u64::MAX`.
pub fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Converts a duration to whole microseconds, saturating at `u64::MAX`.
pub fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

/// A set of timers, each identified by a value of `T`. Finding the next timer to fire is fast,
/// however many there are.
///
/// Invariant: `order` and `due` hold the same timers.
#[derive(Debug, Clone)]
pub struct Timers<T: Ord> {
    due: BTreeMap<T, Time>,
    order: BTreeSet<(Time, T)>,
}

impl<T: Ord + Copy> Default for Timers<T> {
    fn default() -> Self {
        Self { due: BTreeMap::new(), order: BTreeSet::new() }
    }
}

impl<T: Ord + Copy> Timers<T> {
    /// Sets `timer` to fire at `at`, replacing any earlier setting.
    pub fn set(&mut self, timer: T, at: Time) {
        self.cancel(timer);
        self.due.insert(timer, at);
        self.order.insert((at, timer));
    }

    /// Sets `timer` to `at`, unless it is already set.
    pub fn set_first(&mut self, timer: T, at: Time) {
        if !self.due.contains_key(&timer) {
            self.set(timer, at);
        }
    }

    /// Sets `timer` to `at`, unless it is set to an earlier time.
    pub fn set_by(&mut self, timer: T, at: Time) {
        if self.due.get(&timer).is_none_or(|due| at < *due) {
            self.set(timer, at);
        }
    }

    /// Removes `timer`, if it is set.
    pub fn cancel(&mut self, timer: T) {
        if let Some(at) = self.due.remove(&timer) {
            self.order.remove(&(at, timer));
        }
    }

    /// Returns when the earliest timer is due, or `None` if no timer is set.
    pub fn next(&self) -> Option<Time> {
        self.order.first().map(|(at, _)| *at)
    }

    /// Removes and returns the earliest timer, if it is due at `now`.
    pub fn take_due(&mut self, now: Time) -> Option<T> {
        let (at, timer) = *self.order.first()?;
        (at <= now).then(|| {
            self.cancel(timer);
            timer
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heartbeats_fall_due_together() {
        let ms = Duration::from_millis;
        let interval = Duration::from_millis(100);
        for (now, next) in [(0, 100), (99, 100), (100, 200), (101, 200), (1_234, 1_300)] {
            assert_eq!(Time(ms(now)).next_beat(interval), Time(ms(next)));
        }
        assert!(Time(ms(5)).next_beat(Duration::ZERO) > Time(ms(5)));
    }

    #[test]
    fn a_timer_that_is_set_again_fires_once_and_later() {
        let mut timers = Timers::default();
        let at = |seconds| Time(Duration::from_secs(seconds));
        timers.set('a', at(1));
        timers.set('a', at(3));
        timers.set('b', at(2));
        assert_eq!(timers.next(), Some(at(2)));
        assert_eq!(timers.take_due(at(1)), None);
        assert_eq!(timers.take_due(at(3)), Some('b'));
        assert_eq!(timers.take_due(at(3)), Some('a'));
        assert_eq!(timers.take_due(at(9)), None);
    }
}
