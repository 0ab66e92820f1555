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

/// How long a restore or a recovery waits before it derives its new revision from the wall clock.
/// The wait leaves a wide gap above the revisions of any previous restore. History needs that gap
/// to recognise those revisions as lost.
pub const RESTORE_PAUSE: Duration = Duration::from_secs(1);

/// The range in which a restore or a recovery trusts the wall clock, as Unix times in microseconds:
/// the years 2026 to 2096. Revisions are derived from this time, and the upper bound keeps them
/// below 2^52, as backups require.
const PLAUSIBLE_US: Range<u64> = 1_767_225_600_000_000..4_000_000_000_000_000;

/// The largest value of `--revision-above`, the flag that makes a restore or a recovery continue
/// above a given revision.
pub const REVISION_ABOVE_MAX: u64 = PLAUSIBLE_US.end;

/// The 14-digit revisions. A restore or a recovery derives a revision in this range from the wall
/// clock: the start of the range, plus one for every [`SHORT_STEP_US`] microseconds since 2026.
const SHORT_REVISIONS: Range<u64> = 10_000_000_000_000..100_000_000_000_000;
const SHORT_STEP_US: u64 = 10;

/// A revision at or above this value is taken to stem from a restore or a recovery that used the
/// Unix time in microseconds as its revision. All releases agree on this.
const LONG_REVISION_MIN: u64 = 1_000_000_000_000_000;

/// The fewest revisions that a restore or a recovery skips when it derives its new revision from
/// the wall clock.
const GAP_MIN: u64 = 1_000_000;

/// A jump of at least this many revisions is always attributed to a restore or a recovery. If the
/// wall clock is wrong, those skip a fixed number of revisions, which is at least twice this value.
const FIXED_GAP_MIN: u64 = 1 << 30;

/// The longest that a restore or a recovery waits for the wall clock to yield a high enough
/// revision. If the wait would be longer, the clock is taken to be behind, and a fixed number of
/// revisions is skipped instead.
const GAP_WAIT_MAX: Duration = Duration::from_secs(60);

/// Returns the revision at which a cluster continues after a restore or a recovery. `reached` is
/// the highest known revision. The result is derived from the Unix time `unix_us` if that puts it
/// far enough above `reached`, and is `reached + gap` otherwise.
pub fn revision_after(reached: u64, gap: u64, unix_us: u64) -> u64 {
    let reading = clock_reading(reached, unix_us);
    reading.filter(|reading| *reading >= reached + GAP_MIN).unwrap_or(reached + gap)
}

/// Converts the Unix time `unix_us` to a revision for a restore or a recovery. If `reached`, the
/// highest known revision, is below 10^14, the result is 10^13 plus the time since 2026 in units of
/// 10 µs. Otherwise it is `unix_us` itself.
///
/// Returns `None` if the time is implausible, or if the first formula would exceed 14 digits.
pub fn clock_reading(reached: u64, unix_us: u64) -> Option<u64> {
    let since_2026 = Some(unix_us).filter(|time| PLAUSIBLE_US.contains(time))? - PLAUSIBLE_US.start;
    if reached >= SHORT_REVISIONS.end {
        return Some(unix_us);
    }
    let reading = SHORT_REVISIONS.start + since_2026 / SHORT_STEP_US;
    SHORT_REVISIONS.contains(&reading).then_some(reading)
}

/// Returns how long a restore or a recovery must wait until the revision that it derives from the
/// wall clock is far enough above `reached`, the highest known revision. A wait is needed if
/// another restore or recovery ran a few seconds ago.
pub fn wait_for_gap(reached: u64, unix_us: u64) -> Duration {
    let missing = clock_reading(reached, unix_us)
        .map_or(0, |reading| (reached + GAP_MIN).saturating_sub(reading));
    let step_us = if reached < SHORT_REVISIONS.end { SHORT_STEP_US } else { 1 };
    let wait = Duration::from_micros(missing * step_us);
    if wait <= GAP_WAIT_MAX { wait } else { Duration::ZERO }
}

/// Returns the log index at which a cluster continues after a restore or a recovery. This is the
/// Unix time `unix_us` if that is plausible and at least `least`. Otherwise it is `least` plus a
/// pseudo-random offset taken from the time.
///
/// Unlike a revision, the index may be ahead of the clock: the lease ids that are derived from it
/// only have to be unique.
pub fn index_from(least: u64, unix_us: u64) -> u64 {
    let is_usable = unix_us >= least && PLAUSIBLE_US.contains(&unix_us);
    if is_usable { unix_us } else { least + unix_us % FIXED_GAP_MIN }
}

/// A `revision`, with the nearest revisions before and after it in which a key changed. Restoring a
/// backup makes the revision counter jump, so a long distance between `previous` and `next`
/// suggests that a restore has skipped `revision`.
#[derive(Debug, Clone, Copy)]
pub(super) struct UnchangedRun {
    pub(super) previous: u64,
    pub(super) revision: u64,
    pub(super) next: u64,
}

impl UnchangedRun {
    /// Whether a restore or a recovery has skipped `revision`. This is inferred from a long range
    /// of revisions in which no key changed. Lock requests also use revisions without changing
    /// keys, so very many of them cause a false positive. A reader that is so far behind then
    /// starts again needlessly.
    ///
    /// The result affects the outcomes of transactions, so all members must agree on it. Gaps
    /// between 14-digit revisions therefore count only from cluster version 5 on, when all members
    /// recognise them.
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
