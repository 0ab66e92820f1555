//! Group commit on a slow disk: a short pause between two syncs.
//!
//! When a sync ends, its clients get their answers, and many write again at once. If the next sync
//! has just begun, each of these writes waits for two syncs. So the next sync pauses until it
//! covers as many entries as were in flight during the last one, but only for a fraction of the
//! sync time.
//!
//! A pause may fail to collect that many entries, because the clients are far away or don't wait
//! for answers. Pauses are then skipped for a while.

use std::time::Duration;

use crate::time::Time;

/// No pause follows a sync that is faster than this. The clients could not write again in so short
/// a time, and the event loop's timer could not measure it.
const SYNC_TIME_MIN: Duration = Duration::from_millis(4);

/// The longest pause between two syncs. A pause is also limited to half the last sync's duration.
const PAUSE_MAX: Duration = Duration::from_millis(50);

/// How many syncs run without a pause after a pause that collected too few entries. This limits the
/// cost of useless pauses to 3 % of the time.
const SYNCS_WITHOUT_PAUSE: u32 = 16;

/// Decides when the next sync of Raft's log begins.
#[derive(Debug, Default)]
pub(super) struct GroupCommitDelay {
    pause: Option<GroupCommitPause>,
    /// The peak number of uncommitted entries since the last sync ended.
    in_flight: u64,
    /// How many more syncs run without a pause.
    skips: u32,
}

/// A pause that ends at the time `until`, or as soon as `entries` entries wait to be saved.
#[derive(Debug, Clone, Copy)]
struct GroupCommitPause {
    until: Time,
    entries: u64,
}

impl GroupCommitDelay {
    pub(super) fn on_uncommitted(&mut self, entries: u64) {
        self.in_flight = self.in_flight.max(entries);
    }

    /// Handles the end of a sync that lasted `took`, and starts a pause if that is likely to help.
    pub(super) fn on_synced(&mut self, now: Time, took: Duration) {
        let entries = std::mem::take(&mut self.in_flight);
        if self.skips > 0 {
            self.skips -= 1;
        } else if took >= SYNC_TIME_MIN && entries > 1 {
            self.pause = Some(GroupCommitPause { until: now + PAUSE_MAX.min(took / 2), entries });
        }
    }

    /// Returns whether the next sync should keep waiting, and ends the pause if not. `unsaved` is
    /// the number of Raft entries that wait to be saved. It is `None` if any other record waits,
    /// which ends the pause.
    pub(super) fn keeps_pausing(&mut self, now: Time, unsaved: Option<u64>) -> bool {
        let (Some(pause), Some(unsaved)) = (self.pause.take(), unsaved) else { return false };
        if now < pause.until && unsaved < pause.entries {
            self.pause = Some(pause);
        } else if unsaved * 4 < pause.entries * 3 {
            self.skips = SYNCS_WITHOUT_PAUSE;
        }
        self.pause.is_some()
    }

    /// Disables pauses for a node that is stopping, because no timer would end them.
    pub(super) fn stop(&mut self) {
        self.pause = None;
        self.skips = u32::MAX;
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.pause.map(|pause| pause.until)
    }
}
