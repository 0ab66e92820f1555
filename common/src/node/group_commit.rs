//! Group commit on a slow disk: a short pause between two syncs.
//!
//! The end of a sync answers clients, and many of them write again at once. If the next sync has
//! just begun, each of these writes waits for two. So the next one waits until it covers as many
//! entries as were in flight during the last one, but only for a fraction of a sync. Where that
//! does not fill the group, because the clients are far away or do not wait for answers, the pause
//! is skipped for a while.

use std::time::Duration;

use crate::time::Time;

/// A faster sync is shorter than the clients' way back, and than the loop's timer can measure.
const SYNC_TIME_MIN: Duration = Duration::from_millis(4);

/// A pause takes half a sync at most, and never longer than this.
const PAUSE_MAX: Duration = Duration::from_millis(50);

/// The syncs without a pause after one that did not fill its group. Useless pauses then cost 3 %.
const SKIPS: u32 = 16;

/// Decides when the next sync of Raft's log begins.
#[derive(Debug, Default)]
pub(super) struct GroupCommitDelay {
    pause: Option<GroupCommitPause>,
    /// The most uncommitted entries since the last sync ended.
    in_flight: u64,
    skips: u32,
}

#[derive(Debug, Clone, Copy)]
struct GroupCommitPause {
    until: Time,
    entries: u64,
}

impl GroupCommitDelay {
    pub(super) fn on_uncommitted(&mut self, entries: u64) {
        self.in_flight = self.in_flight.max(entries);
    }

    /// A sync that took so long has ended.
    pub(super) fn on_synced(&mut self, now: Time, took: Duration) {
        let entries = std::mem::take(&mut self.in_flight);
        if self.skips > 0 {
            self.skips -= 1;
        } else if took >= SYNC_TIME_MIN && entries > 1 {
            self.pause = Some(GroupCommitPause { until: now + PAUSE_MAX.min(took / 2), entries });
        }
    }

    /// Whether the next sync still waits. `unsaved` is the number of entries that it would cover,
    /// or `None` if it would cover anything else.
    pub(super) fn goes_on(&mut self, now: Time, unsaved: Option<u64>) -> bool {
        let (Some(pause), Some(unsaved)) = (self.pause.take(), unsaved) else { return false };
        if now < pause.until && unsaved < pause.entries {
            self.pause = Some(pause);
        } else if unsaved * 4 < pause.entries * 3 {
            self.skips = SKIPS;
        }
        self.pause.is_some()
    }

    /// The node is about to stop, and no timer will end a pause.
    pub(super) fn stop(&mut self) {
        self.pause = None;
        self.skips = u32::MAX;
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.pause.map(|pause| pause.until)
    }
}
