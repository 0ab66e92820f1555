//! Paces the filling of the next segment with zeros, so that a sync of the log does not wait behind
//! megabytes of them. All members fill a segment at about the same time, so a majority would wait.

use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender};
use std::time::Duration;

/// How many zeros are written between two pauses.
pub(super) const PIECE_BYTES: usize = 256 * 1024;

/// The length of a pause between two pieces of zeros, unless the growth of the log ends it early.
pub(super) const PAUSE_MAX: Duration = Duration::from_millis(8);

/// Whenever the log has grown by this many bytes, the thread that writes the zeros skips one pause.
/// It starts when the current segment is half full, and so has no pause left at three quarters.
const LOGGED_BYTES: usize = PIECE_BYTES / 4;

/// The most pauses that can be skipped in advance: as many as filling the largest segment has.
const SKIPS_MAX: usize = (1 << 30) / PIECE_BYTES;

/// Speeds up the filling of the next segment as the log grows. Dropping it ends all pauses.
#[derive(Debug)]
pub(crate) struct ZeroFillPacer {
    skips: SyncSender<()>,
    /// The bytes written to the log since the last skipped pause.
    logged: usize,
}

/// Makes the thread that writes the zeros pause, unless the [`ZeroFillPacer`] skips the pause.
#[derive(Debug)]
pub(super) struct ZeroFillPauses(Receiver<()>);

pub(super) fn start() -> (ZeroFillPacer, ZeroFillPauses) {
    let (skips, pauses) = mpsc::sync_channel(SKIPS_MAX);
    (ZeroFillPacer { skips, logged: 0 }, ZeroFillPauses(pauses))
}

impl ZeroFillPacer {
    pub(crate) fn on_logged(&mut self, bytes: usize) {
        self.logged += bytes;
        while self.logged >= LOGGED_BYTES {
            self.logged -= LOGGED_BYTES;
            let _ = self.skips.try_send(()); // The thread may have finished.
        }
    }
}

impl ZeroFillPauses {
    /// Pauses for `at_most`, unless the pause is skipped. Returns false once the log needs the
    /// segment.
    pub(super) fn wait(&self, at_most: Duration) -> bool {
        self.0.recv_timeout(at_most) != Err(RecvTimeoutError::Disconnected)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quarter_of_a_segment_ends_all_pauses_of_the_next() {
        let (mut pace, pauses) = start();
        for _ in 0..1_000 {
            pace.on_logged(1_000);
        }
        pace.on_logged((4 << 20) - 1_000_000);
        assert_eq!(pauses.0.try_iter().count() * PIECE_BYTES, 16 << 20);
    }

    #[test]
    fn there_is_no_pause_once_the_segment_is_needed() {
        let (pace, pauses) = start();
        assert!(pauses.wait(Duration::ZERO));
        drop(pace);
        assert!(!pauses.wait(Duration::from_secs(60)));
    }
}
