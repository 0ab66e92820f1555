//! The hybrid logical clock (Kulkarni et al. 2014), which stays close to the wall clock, and
//! normally never goes back.
//!
//! The clock gives each write a time that people can read, and that orders concurrent writes.
//! Dependencies between writes are decided by [`distdb_protocol::clock::VectorClock`], never by
//! this clock. So a wrong wall clock can only affect the order of concurrent writes.
//!
//! Wall clocks are sometimes wrong, so [`SKEW_MS_MAX`] limits them in two ways. A connected node
//! caps its own wall clock at that much ahead of most other nodes' ([`limit_ms`]). And a peer's
//! timestamp that is more than that ahead of the local wall clock is ignored
//! ([`HybridClock::see`]). So a single clock that is far in the future does not affect other nodes.
//!
//! If a wall clock was a year ahead for a moment, its node's writes must not win for a year. So
//! once the wall clock is corrected, the hybrid clock goes back to it. Even then, a version is
//! always later than the versions that it replaces.
//!
//! Departures from the paper: only writes get a timestamp, received messages do not. And the
//! physical and the logical part are one number, so the counter overflows into the next
//! millisecond.

use distdb_protocol::time::{Time, millis};
use serde::{Deserialize, Serialize};

/// How far a wall clock may be ahead of other nodes' clocks, in milliseconds. Hosts with NTP differ
/// by some tens, and by up to 128 before ntpd steps the clock; CockroachDB tolerates 500.
pub const SKEW_MS_MAX: u64 = 500;

/// The latest credible reading of a wall clock, in milliseconds since 1970: the year 4199. Later
/// readings are capped at this value.
const WALL_MS_MAX: u64 = 1 << 46;

/// A wall clock that reads less than this (the year 2025, in milliseconds since 1970) is taken to
/// be not set yet.
const WALL_MS_MIN: u64 = 1_735_689_600_000;

/// Valid timestamps are below this time, in milliseconds since 1970. It is twice [`WALL_MS_MAX`],
/// so that timestamps can keep increasing even if the wall clock is stuck at its maximum.
const UNIX_MS_END: u64 = 1 << 47;

/// The number of low bits in a timestamp that hold the counter within a millisecond.
const LOGICAL_BITS: u32 = 16;

/// A timestamp of the hybrid clock: milliseconds since 1970, and a counter within the millisecond.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Timestamp(u64);

impl Timestamp {
    /// Returns the first timestamp of the millisecond `unix_ms`, capped at the last millisecond
    /// that a timestamp can hold.
    pub fn of_ms(unix_ms: u64) -> Self {
        Self(unix_ms.min(u64::MAX >> LOGICAL_BITS) << LOGICAL_BITS)
    }

    /// Returns the timestamp as a number that sorts in the same order.
    pub fn bits(self) -> u64 {
        self.0
    }

    /// Returns the timestamp's time in milliseconds since 1970, without the counter.
    pub fn unix_ms(self) -> u64 {
        self.0 >> LOGICAL_BITS
    }

    /// Returns the next higher timestamp. If the counter overflows, that is in the next
    /// millisecond.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    /// Whether the timestamp is in the range that a correct node can issue.
    pub fn is_plausible(self) -> bool {
        self.unix_ms() < UNIX_MS_END
    }
}

/// A hybrid logical clock, which gives writes timestamps that stay close to the wall clock. Until
/// [`Self::set_wall`] is called, it assumes that the year is 1970.
///
/// Invariant: `latest` is in the valid range ([`Timestamp::is_plausible`]). The caller must not
/// pass a timestamp outside that range to [`Self::restore`].
#[derive(Debug, Clone, Default)]
pub struct HybridClock {
    /// The latest timestamp that was issued or seen.
    latest: Timestamp,
    /// The last reading of the wall clock, in milliseconds since 1970.
    wall_ms: u64,
    /// The monotonic time at which `wall_ms` was read.
    wall_read_at: Time,
}

impl HybridClock {
    /// Sets the wall clock: at `now` it reads `unix_ms`, in milliseconds since 1970.
    pub fn set_wall(&mut self, now: Time, unix_ms: u64) {
        self.wall_ms = unix_ms;
        self.wall_read_at = now;
    }

    /// The time of the wall clock at `now`, in milliseconds since 1970: its last reading, plus the
    /// monotonic time since then.
    pub fn wall_ms(&self, now: Time) -> u64 {
        let passed = millis(now.since(self.wall_read_at));
        self.wall_ms.saturating_add(passed).min(WALL_MS_MAX)
    }

    /// Issues the timestamp for a new write: the wall clock's time, or later if needed to exceed
    /// all timestamps that this clock has issued or seen.
    ///
    /// The result is always later than `held`, the latest timestamp among the key's versions.
    /// `limit_ms` is the latest wall clock time that is credible, given the peers' clocks (see
    /// [`limit_ms`]). If this node's wall clock is later, `limit_ms` is used instead.
    ///
    /// This clock goes back only to recover from a wall clock that was far ahead.
    pub fn tick(&mut self, now: Time, limit_ms: Option<u64>, held: Timestamp) -> Timestamp {
        let wall_ms = self.wall_ms(now);
        let reference_ms = wall_ms.max(limit_ms.unwrap_or(0)).min(WALL_MS_MAX);
        // A timestamp far ahead of both the wall clock and `limit_ms` came from a wrong clock, so
        // forget it.
        if reference_ms >= WALL_MS_MIN && self.latest.unix_ms() > reference_ms + SKEW_MS_MAX {
            self.latest = Timestamp::default();
        }
        let wall_ms = wall_ms.min(limit_ms.unwrap_or(u64::MAX));
        self.latest = self.latest.next().max(Timestamp::of_ms(wall_ms));
        self.latest.max(held.next())
    }

    /// The latest timestamp that was issued or seen.
    pub fn latest(&self) -> Timestamp {
        self.latest
    }

    /// Observes the timestamp of an applied write, so that this node's next writes get a later one.
    /// A timestamp more than [`SKEW_MS_MAX`] ahead of the local wall clock is ignored.
    pub fn see(&mut self, now: Time, remote: Timestamp) {
        if remote.unix_ms() <= self.wall_ms(now) + SKEW_MS_MAX {
            self.latest = self.latest.max(remote);
        }
    }

    /// Restores the latest timestamp from before a restart, so that new writes get a later one.
    pub fn restore(&mut self, own_latest: Timestamp) {
        self.latest = self.latest.max(own_latest);
    }
}

/// Returns the latest wall clock time that this node should believe, in milliseconds since 1970, or
/// `None` without peers.
///
/// The limit is [`SKEW_MS_MAX`] after the lower median of all wall clocks, this node's included.
/// The median is right if more than half of the clocks are.
pub fn limit_ms(own_wall: u64, peers: impl Iterator<Item = u64>) -> Option<u64> {
    let mut walls: Vec<u64> = peers.chain([own_wall]).map(|wall| wall.min(WALL_MS_MAX)).collect();
    walls.sort_unstable();
    let median = walls[(walls.len() - 1) / 2];
    (walls.len() > 1).then_some(median + SKEW_MS_MAX)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proptest::prelude::*;

    use super::*;

    /// The `held` timestamp of a key that has no versions.
    const NONE: Timestamp = Timestamp(0);

    const HOUR_MS: u64 = 3_600_000;

    /// A day in 2025.
    const TODAY_MS: u64 = 1_760_000_000_000;

    fn at(ms: u64) -> Time {
        Time(Duration::from_millis(ms))
    }

    fn clock(wall_ms: u64) -> HybridClock {
        let mut clock = HybridClock::default();
        clock.set_wall(at(0), wall_ms);
        clock
    }

    #[derive(Debug, Clone)]
    enum HybridClockTestAction {
        Wait(u64),
        SetWall(u64),
        Tick(Option<u64>),
        See(Timestamp),
        Restart,
    }

    /// Wall clocks that are almost right, hours off, or absurd.
    fn walls() -> impl Strategy<Value = u64> {
        let off = TODAY_MS - 2 * HOUR_MS..TODAY_MS + 2 * HOUR_MS;
        prop_oneof![TODAY_MS..TODAY_MS + 1_000, off, any::<u64>(), Just(u64::MAX), Just(0)]
    }

    fn steps() -> impl Strategy<Value = Vec<HybridClockTestAction>> {
        let stamp = (walls(), 0_u64..1 << LOGICAL_BITS);
        let stamp = stamp.prop_map(|(ms, count)| Timestamp(Timestamp::of_ms(ms).0 | count));
        let step = prop_oneof![
            (0_u64..2_000).prop_map(HybridClockTestAction::Wait),
            walls().prop_map(HybridClockTestAction::SetWall),
            prop::option::of(walls()).prop_map(HybridClockTestAction::Tick),
            stamp.prop_map(HybridClockTestAction::See),
            Just(HybridClockTestAction::Restart),
        ];
        prop::collection::vec(step, 0..60)
    }

    proptest! {
        /// L10, T3: whatever wall clocks do and peers say, versions of a key only get later, even
        /// after a restart, and no time is absurd.
        #[test]
        fn versions_of_a_key_only_get_later(steps in steps()) {
            let (mut clock, mut now, mut last) = (clock(TODAY_MS), 0, Timestamp::default());
            for step in steps {
                match step {
                    HybridClockTestAction::Wait(ms) => now += ms,
                    HybridClockTestAction::SetWall(ms) => clock.set_wall(at(now), ms),
                    HybridClockTestAction::See(remote) => clock.see(at(now), remote),
                    HybridClockTestAction::Tick(limit_ms) => {
                        let time = clock.tick(at(now), limit_ms, last);
                        prop_assert!(time > last && time.is_plausible(), "{time:?}, {last:?}");
                        last = time;
                    }
                    HybridClockTestAction::Restart => {
                        let wall_ms = clock.wall_ms(at(now));
                        (clock, now) = (HybridClock::default(), 0);
                        clock.set_wall(at(0), wall_ms);
                        clock.restore(last);
                    }
                }
            }
        }

        /// Causality between nodes with correct clocks: a write made after another one was seen has
        /// a later time.
        #[test]
        fn what_was_seen_is_earlier(ahead in 0..=SKEW_MS_MAX, count in 0_u64..1 << LOGICAL_BITS) {
            let mut clock = clock(TODAY_MS);
            let seen = Timestamp(Timestamp::of_ms(TODAY_MS + ahead).0 + count);
            clock.see(at(0), seen);
            prop_assert!(clock.tick(at(0), Some(TODAY_MS), NONE) > seen);
        }

        /// If most wall clocks are right, the others don't matter.
        #[test]
        fn most_walls_set_the_limit(
            right in prop::collection::vec(TODAY_MS..TODAY_MS + 100, 2..4), wrong in walls()
        ) {
            let limit = TODAY_MS..TODAY_MS + 100 + SKEW_MS_MAX;
            let peers = || right.iter().copied();
            prop_assert!(limit.contains(&limit_ms(wrong, peers()).expect("there are peers")));
            let peers = peers().skip(1).chain([wrong]);
            prop_assert!(limit.contains(&limit_ms(right[0], peers).expect("there are peers")));
        }
    }

    /// Only keys that were written meanwhile continue from the wrong time.
    #[test]
    fn a_clock_a_year_ahead_wins_no_longer_than_until_it_is_mended() {
        const YEAR_MS: u64 = 8_766 * HOUR_MS;
        let mut clock = clock(TODAY_MS + YEAR_MS);
        let ahead = clock.tick(at(0), None, NONE);
        clock.set_wall(at(3_000), TODAY_MS + 3_000);
        assert_eq!(clock.tick(at(3_000), None, NONE), Timestamp::of_ms(TODAY_MS + 3_000));
        assert_eq!(clock.tick(at(3_000), None, ahead), ahead.next());
        assert_eq!(clock.tick(at(4_000), None, NONE), Timestamp::of_ms(TODAY_MS + 4_000));
    }

    /// A machine without a battery-backed clock starts in 1970 until the network is up.
    #[test]
    fn a_clock_that_is_not_set_takes_no_time_back() {
        let mut clock = clock(5_000);
        clock.restore(Timestamp::of_ms(TODAY_MS));
        assert_eq!(clock.tick(at(0), None, NONE), Timestamp::of_ms(TODAY_MS).next());
    }

    /// T3, L10: half a second forward, and back again.
    #[test]
    fn a_wall_clock_that_steps_a_little_takes_no_time_back() {
        let mut clock = clock(TODAY_MS);
        let before = clock.tick(at(10), None, NONE);
        assert_eq!(before, Timestamp::of_ms(TODAY_MS + 10));
        clock.set_wall(at(20), TODAY_MS + HOUR_MS);
        let limit = limit_ms(clock.wall_ms(at(20)), [TODAY_MS + 20, TODAY_MS + 25].into_iter());
        let ahead = clock.tick(at(20), limit, NONE);
        assert_eq!(ahead, Timestamp::of_ms(TODAY_MS + 25 + SKEW_MS_MAX));
        clock.set_wall(at(40), TODAY_MS + 40);
        assert_eq!(clock.tick(at(40), None, NONE), ahead.next());
        let later = 40 + SKEW_MS_MAX;
        assert_eq!(clock.tick(at(later), None, NONE), Timestamp::of_ms(TODAY_MS + later));
    }

    /// L10: "far-future timestamps rejected".
    #[test]
    fn a_timestamp_of_the_far_future_moves_nothing() {
        let mut clock = clock(TODAY_MS);
        let hour = TODAY_MS + HOUR_MS;
        for far in [TODAY_MS + SKEW_MS_MAX + 1, hour, UNIX_MS_END, u64::MAX] {
            clock.see(at(0), Timestamp::of_ms(far));
        }
        assert_eq!(clock.tick(at(0), None, NONE), Timestamp::of_ms(TODAY_MS));
        clock.see(at(HOUR_MS), Timestamp::of_ms(hour + SKEW_MS_MAX));
        assert_eq!(clock.tick(at(HOUR_MS), None, NONE).unix_ms(), hour + SKEW_MS_MAX);
    }

    #[test]
    fn a_count_that_overflows_runs_into_the_next_millisecond() {
        let mut clock = clock(TODAY_MS);
        for _ in 0..1 << LOGICAL_BITS {
            assert_eq!(clock.tick(at(0), None, NONE).unix_ms(), TODAY_MS);
        }
        assert_eq!(clock.tick(at(0), None, NONE), Timestamp::of_ms(TODAY_MS + 1));
        assert_eq!(clock.tick(at(1), None, NONE), Timestamp::of_ms(TODAY_MS + 1).next());
    }

    #[test]
    fn absurd_times_stay_within_what_is_plausible() {
        let mut clock = clock(u64::MAX);
        assert!(clock.tick(at(u64::MAX), None, NONE).is_plausible());
        assert!(Timestamp::of_ms(UNIX_MS_END - 1).is_plausible());
        assert!(!Timestamp::of_ms(UNIX_MS_END).is_plausible());
        assert!(!Timestamp::of_ms(u64::MAX).is_plausible());
        assert_eq!(limit_ms(TODAY_MS, std::iter::empty()), None);
        assert_eq!(limit_ms(TODAY_MS, [1].into_iter()), Some(1 + SKEW_MS_MAX));
        assert_eq!(limit_ms(u64::MAX, [u64::MAX].into_iter()), Some(WALL_MS_MAX + SKEW_MS_MAX));
    }
}
