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

use distdb_protocol::time::Time;

/// Group commit delays the next disk sync only if the last sync took at least this long.
///
/// A delay lasts at most half as long as the last sync. On a faster disk, clients could not send
/// more writes in so short a delay. Nor could the event loop's timer measure it.
const SYNC_TIME_MIN: Duration = Duration::from_millis(4);

/// The longest that group commit delays a disk sync to collect more writes. The delay is also
/// limited to half the duration of the last sync.
const PAUSE_MAX: Duration = Duration::from_millis(50);

/// How many disk syncs start without a group-commit delay, after one delay has collected too few
/// writes.
///
/// A delay lasts at most half a sync. So with one in every 17 syncs, futile delays take at most 3 %
/// of the time.
const SYNCS_WITHOUT_PAUSE: u32 = 16;

/// Decides when the next sync of Raft's log begins.
#[derive(Debug, Default)]
pub(super) struct GroupCommitDelay {
    pause: Option<GroupCommitPause>,
    /// The peak number of uncommitted Raft entries since the last disk sync ended. The next group
    /// commit tries to collect this many entries.
    in_flight: u64,
    /// Counts down the disk syncs for which the group-commit delay is switched off.
    skips: u32,
}

/// A delay of the next disk sync, to collect more writes for a group commit. It ends at the time
/// `until`, or as soon as `entries` log entries wait to be saved.
#[derive(Debug, Clone, Copy)]
struct GroupCommitPause {
    until: Time,
    entries: u64,
}

impl GroupCommitDelay {
    pub(super) fn on_uncommitted(&mut self, entries: u64) {
        self.in_flight = self.in_flight.max(entries);
    }

    /// Decides whether to delay the next disk sync, so that it covers more writes. Call this when a
    /// sync ends; `took` is its duration.
    ///
    /// The next sync is delayed if the disk is slow and there are concurrent writes. It is not
    /// delayed if a recent delay collected too few writes.
    pub(super) fn on_synced(&mut self, now: Time, took: Duration) {
        let entries = std::mem::take(&mut self.in_flight);
        if self.skips > 0 {
            self.skips -= 1;
        } else if took >= SYNC_TIME_MIN && entries > 1 {
            self.pause = Some(GroupCommitPause { until: now + PAUSE_MAX.min(took / 2), entries });
        }
    }

    /// Returns whether the next disk sync should keep waiting for more writes. If not, the wait
    /// ends.
    ///
    /// `unsaved` is the number of Raft entries that wait to be saved. Pass `None` if any other kind
    /// of record waits too; the sync then starts at once.
    pub(super) fn keeps_pausing(&mut self, now: Time, unsaved: Option<u64>) -> bool {
        let (Some(pause), Some(unsaved)) = (self.pause.take(), unsaved) else { return false };
        if now < pause.until && unsaved < pause.entries {
            self.pause = Some(pause);
        } else if unsaved * 4 < pause.entries * 3 {
            self.skips = SYNCS_WITHOUT_PAUSE;
        }
        self.pause.is_some()
    }

    /// Stops delaying disk syncs for group commit. A node that is shutting down must do this,
    /// because no timer would end a delay.
    pub(super) fn stop(&mut self) {
        self.pause = None;
        self.skips = u32::MAX;
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.pause.map(|pause| pause.until)
    }
}
