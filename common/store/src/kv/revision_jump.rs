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
//!
//! # Invariants
//!
//! - Unless the clock is wrong, revisions never go back, through any number of restores and
//!   recoveries, and never jump ahead of the clock.

use std::ops::Range;
use std::time::Duration;

use distdb_protocol::time::micros;

/// How long a restore or a recovery sleeps before it derives its new revision from the wall clock.
///
/// That revision grows by at least 100,000 for each second on the clock. So the sleep leaves a
/// large gap above any revision that an earlier restore derived. By that gap, nodes recognise the
/// revisions in between as skipped.
pub const RESTORE_PAUSE: Duration = Duration::from_secs(1);

/// The wall-clock times that are accepted as correct when a restore derives its new revision from
/// the clock. They are Unix times in microseconds, from 2026 to 2096. The upper bound keeps
/// revisions below 2^52, which backups require.
const PLAUSIBLE_US: Range<u64> = 1_767_225_600_000_000..4_000_000_000_000_000;

/// The largest value of `--revision-above`, the flag that makes a restore or a recovery continue
/// above a given revision.
pub const REVISION_ABOVE_MAX: u64 = PLAUSIBLE_US.end;

/// The range in which a restore or a recovery normally picks the revision to continue at. It picks
/// the range's start, plus one for every [`SHORT_STEP_US`] microseconds since 2026.
///
/// These numbers have 14 digits, because clients that use Lua's JSON would lose any further digits.
const SHORT_REVISIONS: Range<u64> = 10_000_000_000_000..100_000_000_000_000;
const SHORT_STEP_US: u64 = 10;

/// A revision this high is taken to be a Unix time in microseconds, to which a restore or a
/// recovery has jumped. All releases use this same threshold.
const LONG_REVISION_MIN: u64 = 1_000_000_000_000_000;

/// The fewest revisions that a restore or a recovery skips when it derives its new revision from
/// the wall clock.
const GAP_MIN: u64 = 1_000_000;

/// Nodes assume that a restore or a recovery skipped a revision if the next change of a key is at
/// least this many revisions later.
///
/// Normally the wall clock decides how many revisions are skipped. If the clock is wrong, a fixed
/// number is used. That number is at least twice this one, so that the skip is recognised.
const FIXED_GAP_MIN: u64 = 1 << 30;

/// A restore or a recovery derives its new revision from the wall clock, and may have to wait until
/// that revision is high enough. This is the longest such wait. If more is needed, the clock is
/// assumed to be wrong, and a fixed number of revisions is skipped instead.
const GAP_WAIT_MAX: Duration = Duration::from_secs(60);

/// Whether `revision` is as high as after a restore, which few clusters reach by writing.
pub fn may_follow_restore(revision: u64) -> bool {
    revision >= FIXED_GAP_MIN
}

/// Returns the revision at which a cluster continues after a restore or a recovery. It must lie
/// well above `reached`, the highest known revision, because the lost cluster may have gone
/// further.
///
/// The result is derived from the wall clock, `unix_us`. If that time is implausible or gives too
/// low a revision, the result is `reached + gap`.
pub fn revision_after(reached: u64, gap: u64, unix_us: u64) -> u64 {
    let reading = clock_reading(reached, unix_us);
    reading.filter(|reading| *reading >= reached + GAP_MIN).unwrap_or(reached + gap)
}

/// Converts the Unix time `unix_us` to the revision at which a cluster continues after a restore or
/// a recovery.
///
/// The result normally has 14 digits, the most that clients with Lua's JSON can preserve. It is
/// 10^13, plus the time since 2026 in units of 10 µs. If the highest known revision, `reached`,
/// already has more digits, the result is `unix_us` itself.
///
/// Returns `None` if the time is implausible, or if the 14-digit formula overflows into 15 digits.
pub fn clock_reading(reached: u64, unix_us: u64) -> Option<u64> {
    let since_2026 = Some(unix_us).filter(|time| PLAUSIBLE_US.contains(time))? - PLAUSIBLE_US.start;
    if reached >= SHORT_REVISIONS.end {
        return Some(unix_us);
    }
    let reading = SHORT_REVISIONS.start + since_2026 / SHORT_STEP_US;
    SHORT_REVISIONS.contains(&reading).then_some(reading)
}

/// Returns how long a restore or a recovery must sleep before it picks its new revision.
///
/// The new revision is computed from the wall clock, and must be well above `reached`, the highest
/// known revision. If another restore ran a few seconds ago, the clock has not advanced far enough
/// yet.
pub fn wait_for_gap(reached: u64, unix_us: u64) -> Duration {
    let missing = clock_reading(reached, unix_us)
        .map_or(0, |reading| (reached + GAP_MIN).saturating_sub(reading));
    let step_us = if reached < SHORT_REVISIONS.end { SHORT_STEP_US } else { 1 };
    let wait = Duration::from_micros(missing * step_us);
    if wait <= GAP_WAIT_MAX { wait } else { Duration::ZERO }
}

/// Returns the Raft log index at which a cluster continues after a restore or a recovery. It is
/// normally `unix_us`, the Unix time in microseconds.
///
/// If that time is implausible or below `least`, the result is `least` plus a pseudo-random offset.
/// So the index may be ahead of the clock. The lease ids that are derived from it allow that:
/// unlike revisions, they only have to be unique, not ascending.
pub fn index_from(least: u64, unix_us: u64) -> u64 {
    let is_usable = unix_us >= least && PLAUSIBLE_US.contains(&unix_us);
    if is_usable { unix_us } else { least + unix_us % FIXED_GAP_MIN }
}

/// A stretch of revisions in which no key changed: `previous` and `next` are the nearest revisions
/// around `revision` that did change a key. A very long stretch suggests that `revision` was
/// skipped when a backup was restored, because a restore makes the revision counter jump.
#[derive(Debug, Clone, Copy)]
pub(super) struct UnchangedRun {
    pub(super) previous: u64,
    pub(super) revision: u64,
    pub(super) next: u64,
}

impl UnchangedRun {
    /// Guesses whether a restore or a recovery skipped `revision`. The evidence is a long stretch
    /// of revisions in which no key changed.
    ///
    /// Lock requests also use up revisions without changing keys, so very many of them cause a
    /// false positive. A client that reads at such a revision then starts over needlessly.
    pub(super) fn is_gap(self, cluster_version: u32) -> bool {
        let distance = self.next.saturating_sub(self.revision);
        let is_after_pause = distance >= micros(RESTORE_PAUSE) / SHORT_STEP_US;
        let is_short_gap = SHORT_REVISIONS.contains(&self.next)
            && is_after_pause
            && self.next.saturating_sub(self.previous) >= GAP_MIN;
        let is_long_gap = self.next >= LONG_REVISION_MIN && distance >= GAP_MIN;
        // Members older than cluster version 5 don't recognise `is_short_gap`. Transactions depend
        // on this result, so all members must agree on it. So ignore that case until version 5.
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
