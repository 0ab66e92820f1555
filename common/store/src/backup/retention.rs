//! Decides which chains of a continuous backup have expired, even if one of two clocks is wrong.
//!
//! The leader's clock dates a chain, and the follower also records its own time if that differs.
//! The true time is assumed to lie between the two. A chain is deleted only if it is too old even
//! by the latest time at which it may have ended, and the earliest time that it may be now.

use std::time::Duration;

use distdb_protocol::time::millis;

use crate::backup::directory::Keep;

/// The earliest and the latest time at which an event may have happened, in Unix milliseconds.
///
/// They are the lower and the higher of two clock readings. One is from the Raft leader, and one
/// from the machine that runs `backup --follow`.
#[derive(Debug, Clone, Copy)]
pub(super) struct ClockReadings {
    earliest_ms: u64,
    latest_ms: u64,
}

impl ClockReadings {
    pub(super) fn new(leader_ms: u64, own_ms: Option<u64>) -> Self {
        let own_ms = own_ms.unwrap_or(leader_ms);
        Self { earliest_ms: leader_ms.min(own_ms), latest_ms: leader_ms.max(own_ms) }
    }

    /// Returns the latest time at which this past event may have happened.
    ///
    /// That is normally `latest_ms`. If both clocks in `now` put it in the future, it came from a
    /// wrong clock, and `earliest_ms` is used. Returns `None` if that is in the future too.
    fn latest_by(self, now: Self) -> Option<u64> {
        [self.latest_ms, self.earliest_ms].into_iter().find(|reading| *reading <= now.latest_ms)
    }
}

/// Returns the indexes of the backup chains that the retention policy `keep` no longer needs.
/// `starts` has the time of each chain's full backup.
pub(super) fn surplus(keep: &Keep, starts: &[ClockReadings], now: ClockReadings) -> Vec<usize> {
    let mut surplus = Vec::new();
    let mut reached_ms = 0;
    for (at, start) in starts.iter().enumerate() {
        let from_ms = start.latest_by(now).map(|_| start.earliest_ms);
        reached_ms = reached_ms.max(start.latest_by(now).unwrap_or(0));
        // A backup starts to age when the next full backup is taken, so find that time. Suppose the
        // clocks were set back in between. The next backup's date is then too early, and this one
        // would expire too soon. So skip backups that are dated before this one, or before any of
        // its predecessors (`reached_ms`).
        let mut later = starts[at + 1..].iter().filter_map(|next| next.latest_by(now));
        let Some(to_ms) = later.find(|next_ms| *next_ms >= reached_ms) else { continue };
        if !is_needed(keep, from_ms.unwrap_or(0), to_ms, now.earliest_ms) {
            surplus.push(at);
        }
    }
    surplus
}

/// Whether the retention policy `keep` needs a backup chain that covers the times `from_ms..to_ms`.
fn is_needed(keep: &Keep, from_ms: u64, to_ms: u64, now_ms: u64) -> bool {
    let age = Duration::from_millis(now_ms.saturating_sub(to_ms));
    // The retention policy keeps one state per interval `step`: the one at each multiple of `step`
    // in Unix time. Test whether `from_ms..to_ms` contains such a multiple.
    let has_step = |step: Duration| from_ms.div_ceil(millis(step)) < to_ms.div_ceil(millis(step));
    let mut spans = keep.spans().iter().enumerate();
    spans.any(|(at, (age_max, step))| age <= *age_max && (at == 0 || has_step(*step)))
}
