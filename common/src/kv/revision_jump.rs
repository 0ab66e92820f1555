//! Where the revision and the index continue after a restore or a recovery.
//!
//! A lost history may have gone further than any surviving file shows, and so may those of earlier
//! restores. Only the time is common to them all. So both numbers jump to the Unix time in
//! microseconds, which a cluster never overtakes by writing. Nothing is added to that time: a
//! revision that is ahead of the clock would be above that of the next restore.
//!
//! If the clock is wrong, a fixed gap is added instead, which covers only the history at hand.

use std::ops::Range;
use std::time::Duration;

use crate::time::micros;

/// A restore or a recovery waits so long before it reads the clock. Then it skips enough revisions for history to
/// show the gap, however recent the previous restore is.
pub const RESTORE_PAUSE: Duration = Duration::from_secs(1);

/// The years 2001 to 2096. A smaller number might be read as milliseconds, and a backup needs one
/// below 2^52.
const PLAUSIBLE_US: Range<u64> = 1_000_000_000_000_000..4_000_000_000_000_000;

/// Half of the smallest fixed gap.
const FIXED_GAP_MIN: u64 = 1 << 30;

/// The first revision after `reached`: the time, or else `gap` more.
pub fn revision_after(reached: u64, gap: u64, unix_us: u64) -> u64 {
    time_from(reached + micros(RESTORE_PAUSE), unix_us).unwrap_or(reached + gap)
}

/// The first index, from `least` on. Lease ids are made of it, and only have to differ. So it may be
/// ahead of the clock, as after a recovery; the time then selects one of many starts.
pub fn index_from(least: u64, unix_us: u64) -> u64 {
    time_from(least, unix_us).unwrap_or(least + unix_us % FIXED_GAP_MIN)
}

/// Whether the revisions from `revision` to `next`, of which none has changed a key, were skipped.
/// If only locks have used that many, a reader that is so far behind starts again needlessly.
pub(super) fn is_gap(revision: u64, next: u64) -> bool {
    let least = if next < PLAUSIBLE_US.start { FIXED_GAP_MIN } else { micros(RESTORE_PAUSE) };
    next.saturating_sub(revision) >= least
}

fn time_from(least: u64, unix_us: u64) -> Option<u64> {
    (unix_us >= least && PLAUSIBLE_US.contains(&unix_us)).then_some(unix_us)
}
