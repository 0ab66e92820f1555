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

/// Sets how fast the next log segment is filled with zeros. A background thread writes them in
/// pieces, and sleeps after each piece. Whenever the log grows by this many bytes, one sleep is
/// skipped.
///
/// This is a quarter of a piece, so the thread can fill a whole segment while the log uses a
/// quarter of one. Filling starts when the current segment is half full. So all sleeps have been
/// skipped by the time it is three quarters full.
const LOGGED_BYTES: usize = PIECE_BYTES / 4;

/// The capacity of the channel for wake-up signals to the zero-filling thread. That thread sleeps
/// after each piece of zeros that it writes, and each signal ends one sleep. There is space for one
/// signal per piece of the largest segment, 1 GiB.
const SKIPS_MAX: usize = (1 << 30) / PIECE_BYTES;

/// Sets the speed of the thread that fills the next log segment with zeros.
///
/// That thread sleeps between its writes, so as not to delay the log's syncs. The faster the log
/// grows, the more often the pacer wakes it early. Once the pacer is dropped, the thread runs at
/// full speed.
#[derive(Debug)]
pub(crate) struct ZeroFillPacer {
    skips: SyncSender<()>,
    /// The bytes written to the log since the pacer last woke the zero-filling thread. Every
    /// `LOGGED_BYTES` trigger one wake-up, so that the filling keeps ahead of the log.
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
