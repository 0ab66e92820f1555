//! Where the revision and the index continue after a restore or a recovery.
//!
//! A lost history may have gone further than any surviving file shows, and so may those of earlier
//! restores. Only the time is common to them all. So both numbers jump to a reading of the clock,
//! which a cluster does not overtake by writing. Nothing is added to that reading: a revision that
//! is ahead of the clock would be above that of the next restore.
//!
//! | number | reading |
//! |---|---|
//! | a revision below 10^14 | 10^13, plus the time since 2026 in steps of 10 µs |
//! | a higher revision, and the index | the Unix time in microseconds |
//!
//! The first lasts until 2054. It has 14 digits, which is all that Lua's JSON keeps of a number,
//! and clients don't take it for a time in milliseconds.
//!
//! If the clock is wrong, a fixed gap is added instead, which covers only the history at hand.

use std::ops::Range;
use std::time::Duration;

use crate::time::micros;

/// A restore or a recovery waits so long before it reads the clock. Then the revisions of the
/// previous one are far enough behind for history to show that they are lost.
pub const RESTORE_PAUSE: Duration = Duration::from_secs(1);

/// The years 2026 to 2096. A backup needs numbers below 2^52.
const PLAUSIBLE_US: Range<u64> = 1_767_225_600_000_000..4_000_000_000_000_000;

/// The highest revision that a restore or a recovery can be asked to continue above.
pub const REVISION_ABOVE_MAX: u64 = PLAUSIBLE_US.end;

/// The revisions of 14 digits, and the time that each stands for.
const SHORT_REVISIONS: Range<u64> = 10_000_000_000_000..100_000_000_000_000;
const SHORT_STEP_US: u64 = 10;

/// From here on, all releases take a revision for a time in microseconds.
const LONG_REVISION_MIN: u64 = 1_000_000_000_000_000;

/// The fewest revisions that a jump by the clock skips.
const GAP_MIN: u64 = 1_000_000;

/// Half of the smallest fixed gap.
const FIXED_GAP_MIN: u64 = 1 << 30;

/// A clock that needs longer to leave a gap is behind the data.
const GAP_WAIT_MAX: Duration = Duration::from_secs(60);

/// The first revision after `reached`: the clock's reading, or else `gap` more.
pub fn revision_after(reached: u64, gap: u64, unix_us: u64) -> u64 {
    let reading = clock_reading(reached, unix_us);
    reading.filter(|it| *it >= reached + GAP_MIN).unwrap_or(reached + gap)
}

/// The time on the scale that follows a revision; `None` if the clock can't be right.
pub fn clock_reading(reached: u64, unix_us: u64) -> Option<u64> {
    let since_2026 = Some(unix_us).filter(|it| PLAUSIBLE_US.contains(it))? - PLAUSIBLE_US.start;
    if reached >= SHORT_REVISIONS.end {
        return Some(unix_us);
    }
    let reading = SHORT_REVISIONS.start + since_2026 / SHORT_STEP_US;
    SHORT_REVISIONS.contains(&reading).then_some(reading)
}

/// How long to wait until the clock leaves a gap after `reached`. It does not at once if that is
/// the revision of a jump a few seconds ago.
pub fn wait_for_gap(reached: u64, unix_us: u64) -> Duration {
    let missing =
        clock_reading(reached, unix_us).map_or(0, |it| (reached + GAP_MIN).saturating_sub(it));
    let step_us = if reached < SHORT_REVISIONS.end { SHORT_STEP_US } else { 1 };
    let wait = Duration::from_micros(missing * step_us);
    if wait <= GAP_WAIT_MAX { wait } else { Duration::ZERO }
}

/// The first index, from `least` on. Lease ids are made of it, and only have to differ. So it may be
/// ahead of the clock, as after a recovery; the time then selects one of many starts.
pub fn index_from(least: u64, unix_us: u64) -> u64 {
    let is_usable = unix_us >= least && PLAUSIBLE_US.contains(&unix_us);
    if is_usable { unix_us } else { least + unix_us % FIXED_GAP_MIN }
}

/// The revisions between two changes of keys, around one that was asked for.
#[derive(Debug, Clone, Copy)]
pub(super) struct UnchangedRun {
    pub(super) previous: u64,
    pub(super) revision: u64,
    pub(super) next: u64,
}

impl UnchangedRun {
    /// Whether the revision was skipped. If only locks have used that many, a reader that is so far
    /// behind starts again needlessly.
    ///
    /// Transactions depend on the answer. So gaps between revisions of 14 digits count only from
    /// cluster version 5 on, where all members know them.
    pub(super) fn is_gap(self, cluster_version: u32) -> bool {
        let distance = self.next.saturating_sub(self.revision);
        let is_after_pause = distance >= micros(RESTORE_PAUSE) / SHORT_STEP_US;
        let is_short_gap = SHORT_REVISIONS.contains(&self.next)
            && is_after_pause
            && self.next.saturating_sub(self.previous) >= GAP_MIN;
        let is_long_gap = self.next >= LONG_REVISION_MIN && distance >= GAP_MIN;
        distance >= FIXED_GAP_MIN || is_long_gap || is_short_gap && cluster_version >= 5
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_gap_needs_version_5_and_a_million_revisions() {
        let next = SHORT_REVISIONS.start + 10 * GAP_MIN;
        let run = |previous, revision| UnchangedRun { previous, revision, next };
        // Of a restore one second earlier, from an old backup.
        assert!(run(7, next - 100_000).is_gap(5));
        assert!(!run(7, next - 100_000).is_gap(4));
        // Only locks were used: since the restore, or since the last change.
        assert!(!run(7, next - 99_999).is_gap(5));
        assert!(!run(next - 999_999, next - 999_998).is_gap(5));
        assert!(run(7, 8).is_gap(4));
    }
}
