//! Chooses the revision and the log index at which a cluster continues after a restore or a
//! recovery.
//!
//! The lost cluster may have reached higher numbers than any surviving file shows, and so may the
//! clusters of earlier restores. All that they have in common is the time. So both numbers jump to
//! a reading of the clock, which grows faster than a cluster can write. No margin is added: a
//! revision that is ahead of the clock would be above that of the next restore.
//!
//! | number | reading |
//! |---|---|
//! | a revision below 10^14 | 10^13, plus the time since 2026 in steps of 10 µs |
//! | a higher revision, and the index | the Unix time in microseconds |
//!
//! The first scale lasts until 2054. Its revisions have 14 digits, which is all that Lua's JSON
//! keeps of a number, and clients don't mistake them for a time in milliseconds.
//!
//! If the clock is wrong, a fixed gap is added instead. That gets past the history being restored,
//! but not necessarily past those of earlier restores.

use std::ops::Range;
use std::time::Duration;

use crate::time::micros;

/// How long a restore or a recovery waits before it reads the clock. The pause puts the revisions
/// of a previous restore far enough behind for history to recognise them as lost.
pub const RESTORE_PAUSE: Duration = Duration::from_secs(1);

/// The Unix times, in microseconds, that are accepted as correct: the years 2026 to 2096. The upper
/// bound keeps revisions below 2^52, as backups require.
const PLAUSIBLE_US: Range<u64> = 1_767_225_600_000_000..4_000_000_000_000_000;

/// The highest revision that a user may request a restore or a recovery to continue above.
pub const REVISION_ABOVE_MAX: u64 = PLAUSIBLE_US.end;

/// The scale of 14-digit revisions. Each step on it stands for [`SHORT_STEP_US`] since 2026.
const SHORT_REVISIONS: Range<u64> = 10_000_000_000_000..100_000_000_000_000;
const SHORT_STEP_US: u64 = 10;

/// All releases interpret a revision from this one on as a Unix time in microseconds.
const LONG_REVISION_MIN: u64 = 1_000_000_000_000_000;

/// The fewest revisions that a jump by the clock skips.
const GAP_MIN: u64 = 1_000_000;

/// A distance between revisions that always counts as a gap. It is half of the smallest fixed gap,
/// which is added when the clock is wrong.
const FIXED_GAP_MIN: u64 = 1 << 30;

/// The longest wait for the clock to leave a gap. If it would take longer, the clock is behind the
/// data, and a fixed gap is used instead.
const GAP_WAIT_MAX: Duration = Duration::from_secs(60);

/// Returns the revision at which to continue after `reached`: the clock's reading if that is far
/// enough ahead, or else `reached + gap`.
pub fn revision_after(reached: u64, gap: u64, unix_us: u64) -> u64 {
    let reading = clock_reading(reached, unix_us);
    reading.filter(|reading| *reading >= reached + GAP_MIN).unwrap_or(reached + gap)
}

/// Converts the time `unix_us` to a revision, on the scale that `reached` calls for (see the
/// module's table). Returns `None` if the time is implausible, or beyond that scale.
pub fn clock_reading(reached: u64, unix_us: u64) -> Option<u64> {
    let since_2026 = Some(unix_us).filter(|time| PLAUSIBLE_US.contains(time))? - PLAUSIBLE_US.start;
    if reached >= SHORT_REVISIONS.end {
        return Some(unix_us);
    }
    let reading = SHORT_REVISIONS.start + since_2026 / SHORT_STEP_US;
    SHORT_REVISIONS.contains(&reading).then_some(reading)
}

/// Returns how long to wait until the clock's reading is far enough beyond `reached`. A wait is
/// needed if `reached` stems from a jump a few seconds ago.
pub fn wait_for_gap(reached: u64, unix_us: u64) -> Duration {
    let missing = clock_reading(reached, unix_us)
        .map_or(0, |reading| (reached + GAP_MIN).saturating_sub(reading));
    let step_us = if reached < SHORT_REVISIONS.end { SHORT_STEP_US } else { 1 };
    let wait = Duration::from_micros(missing * step_us);
    if wait <= GAP_WAIT_MAX { wait } else { Duration::ZERO }
}

/// Returns the log index at which to continue, which is at least `least`.
///
/// Lease ids are derived from log indexes, and only have to be unique. So the index may be ahead of
/// the clock, as after a recovery. The time then serves as a pseudo-random offset.
pub fn index_from(least: u64, unix_us: u64) -> u64 {
    let is_usable = unix_us >= least && PLAUSIBLE_US.contains(&unix_us);
    if is_usable { unix_us } else { least + unix_us % FIXED_GAP_MIN }
}

/// A stretch of revisions without changes of keys: `revision` lies between the changes at
/// `previous` and `next`.
#[derive(Debug, Clone, Copy)]
pub(super) struct UnchangedRun {
    pub(super) previous: u64,
    pub(super) revision: u64,
    pub(super) next: u64,
}

impl UnchangedRun {
    /// Whether a restore or a recovery has skipped `revision`, judging by the length of the
    /// stretch. If lock claims alone have used that many revisions, this is wrongly true, and a
    /// reader that is so far behind starts again needlessly.
    ///
    /// The outcomes of transactions depend on this. So gaps between 14-digit revisions count only
    /// from cluster version 5 on, when all members recognise them.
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
        // A revision from a restore of an old backup one second earlier.
        assert!(run(7, next - 100_000).is_gap(5));
        assert!(!run(7, next - 100_000).is_gap(4));
        // Not gaps: only locks used these revisions, since the restore or since the last change.
        assert!(!run(7, next - 99_999).is_gap(5));
        assert!(!run(next - 999_999, next - 999_998).is_gap(5));
        assert!(run(7, 8).is_gap(4));
    }
}
