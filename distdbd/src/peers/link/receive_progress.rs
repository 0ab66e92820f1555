//! Decides when the driver is notified that a peer is still sending.
//!
//! A slow link that is saturated loses packets, and TCP needs a trip through the link's queues to
//! resend one. That can take longer than an election timeout. So for a while, a pause in the middle
//! of a frame still counts as contact with the peer. The allowed pause is shorter the faster frames
//! have arrived, so it hardly delays a failover on a fast link.

use std::time::Duration;

use tokio::time::Instant;

/// While a frame is arriving, the driver is notified this often that the peer is alive. That is
/// well within any useful election timeout.
pub(crate) const RECEIVING_INTERVAL: Duration = Duration::from_millis(50);

/// The assumed size of the packet queues along a link. It decides how long a peer may pause in the
/// middle of a frame and still count as alive.
///
/// A lost packet causes such a pause, because the resent copy must wait behind the queued data. So
/// the allowed pause is the time to transfer this many bytes: 2 s at 2 Mbit/s, 40 ms at 100 Mbit/s.
const QUEUE_BYTES: u32 = 512 * 1024;

/// A link's speed is estimated as bytes received divided by time waited. If fewer bytes than this
/// were received, this number is used instead, because a small sample is unreliable.
const SAMPLE_BYTES_MIN: u32 = 64 * 1024;

const PAUSE_MAX: Duration = Duration::from_secs(3);

/// Tracks an incomplete incoming frame, and estimates the link's speed.
#[derive(Debug, Default)]
pub(super) struct FrameReceiveProgress {
    /// The frame that has begun to arrive, but is not complete; `None` between frames.
    awaited: Option<IncompleteFrame>,
    /// The bytes received while waiting for the rest of a frame. Divided by `waited`, they estimate
    /// the link's speed. Both fields are halved when `bytes` exceeds [`QUEUE_BYTES`], so that old
    /// samples fade.
    bytes: u32,
    waited: Duration,
}

#[derive(Debug, Clone, Copy)]
struct IncompleteFrame {
    /// When the reader began to wait for the next bytes of this frame.
    since: Instant,
    /// When the driver last got a message or a notification from this link.
    notified_at: Instant,
}

impl FrameReceiveProgress {
    /// Records that the reader is about to wait for more bytes from the socket.
    ///
    /// - `is_incomplete`: the bytes read so far end in the middle of a message.
    /// - `has_delivered`: the event loop has just received messages, and so knows that the peer is
    ///   alive. Pass false while a large message is still arriving in fragments.
    pub(super) fn on_wait(&mut self, now: Instant, is_incomplete: bool, has_delivered: bool) {
        let notified_at =
            self.awaited.filter(|_| !has_delivered).map_or(now, |frame| frame.notified_at);
        self.awaited = is_incomplete.then_some(IncompleteFrame { since: now, notified_at });
    }

    pub(super) fn on_read(&mut self, now: Instant, bytes: usize) {
        let Some(IncompleteFrame { since, .. }) = self.awaited else { return };
        let bytes = u32::try_from(bytes).map_or(QUEUE_BYTES, |bytes| bytes.min(QUEUE_BYTES));
        self.bytes += bytes;
        self.waited += now - since;
        if self.bytes > QUEUE_BYTES {
            self.bytes /= 2;
            self.waited /= 2;
        }
    }

    /// Returns when to next tell the event loop that the peer is alive. A large frame may take long
    /// to arrive, and the peer would seem silent meanwhile.
    ///
    /// `None` between frames, or if the peer has sent nothing for too long.
    pub(super) fn due(&self) -> Option<Instant> {
        let IncompleteFrame { since, notified_at } = self.awaited?;
        let pause = self.waited * QUEUE_BYTES / self.bytes.max(SAMPLE_BYTES_MIN);
        (notified_at <= since + pause.min(PAUSE_MAX)).then(|| notified_at + RECEIVING_INTERVAL)
    }

    pub(super) fn on_notified(&mut self, now: Instant) {
        self.awaited = self.awaited.map(|frame| IncompleteFrame { notified_at: now, ..frame });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Receives each part, a number of kilobytes at a rate in bytes per second, and then nothing.
    /// Returns for how many milliseconds the pause counts as contact.
    fn pause_after(parts: &[(usize, u32)], is_incomplete: bool) -> u128 {
        let mut arrival = FrameReceiveProgress::default();
        let mut now = Instant::now();
        for rate in parts.iter().flat_map(|(count, rate)| std::iter::repeat_n(*rate, *count)) {
            arrival.on_wait(now, true, false);
            now += Duration::from_secs(1_000) / rate;
            arrival.on_read(now, 1_000);
        }
        arrival.on_wait(now, is_incomplete, true);
        let mut last = now;
        while let Some(due) = arrival.due() {
            arrival.on_notified(due);
            last = due;
        }
        (last - now).as_millis()
    }

    #[test]
    fn a_pause_within_a_frame_counts_for_longer_on_a_thinner_link() {
        for kilobytes in [100, 2_000] {
            let rates = [12_500_000, 625_000, 250_000, 10_000];
            let pauses = rates.map(|rate| pause_after(&[(kilobytes, rate)], true));
            assert_eq!(pauses, [50, 850, 2_100, 3_050]);
        }
    }

    #[test]
    fn a_link_that_has_become_fast_loses_its_allowance() {
        assert_eq!(pause_after(&[(2_000, 250_000), (4_000, 12_500_000)], true), 50);
    }

    #[test]
    fn a_pause_between_frames_is_silence() {
        assert_eq!(pause_after(&[(2_000, 250_000)], false), 0);
    }

    #[test]
    fn idle_time_does_not_make_a_link_thin() {
        let mut arrival = FrameReceiveProgress::default();
        let begun = Instant::now();
        let later = begun + Duration::from_secs(60);
        arrival.on_wait(begun, false, true);
        arrival.on_read(later, 100);
        arrival.on_wait(later, true, false);
        assert_eq!(arrival.due(), Some(later + RECEIVING_INTERVAL));
        arrival.on_notified(later + RECEIVING_INTERVAL);
        assert_eq!(arrival.due(), None);
    }
}
