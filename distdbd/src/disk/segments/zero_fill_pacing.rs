//! Paces the filling of the next segment with zeros, so that a sync of the log does not wait behind
//! megabytes of them. All members fill a segment at about the same time, so a majority would wait.

use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender};
use std::time::Duration;

/// A new log segment is filled with zeros in writes of this size, with pauses between them.
pub(super) const PIECE_BYTES: usize = 256 * 1024;

/// The next log segment is filled with zeros in pieces, with a pause of at most this length between
/// them. The faster the log grows, the more pauses are skipped, so that the segment is ready in
/// time.
pub(super) const PAUSE_MAX: Duration = Duration::from_millis(8);

/// Each time the log grows by this many bytes, the thread that fills the next segment with zeros
/// skips one pause. So it can write zeros four times as fast as the log grows.
///
/// Filling begins when the current segment is half full. So no pause is left by the time that the
/// segment is three quarters full.
const LOGGED_BYTES: usize = PIECE_BYTES / 4;

/// The capacity of the channel that tells the thread that fills a log segment with zeros to skip a
/// pause. It holds one signal for every pause in the largest possible segment, 1 GiB.
const SKIPS_MAX: usize = (1 << 30) / PIECE_BYTES;

/// Controls the background thread that fills the next log segment with zeros: the faster the log
/// grows, the more pauses that thread skips. Once this is dropped, the thread no longer pauses.
#[derive(Debug)]
pub(crate) struct ZeroFillPacer {
    skips: SyncSender<()>,
    /// The bytes written to the log since the thread that fills the next segment with zeros was
    /// last told to skip a pause.
    logged: usize,
}

/// The pauses of the thread that fills the next log segment with zeros. The [`ZeroFillPacer`] can
/// cut each pause short.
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
    /// Pauses between two writes of zeros to the next log segment, for `at_most` or until the
    /// [`ZeroFillPacer`] cuts the pause short. Once the log needs the segment, it drops the pacer.
    /// From then on, this returns false at once.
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
