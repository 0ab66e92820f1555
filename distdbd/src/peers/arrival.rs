//! Decides when the driver is told that a peer is still sending.
//!
//! A thin link that is full loses packets, and TCP needs a trip through the link's queues to resend
//! one. That can take longer than an election timeout. So a pause in the middle of a frame counts as
//! contact for a while, which depends on the link's speed: on a fast link, a machine that fails is
//! noticed as early as ever.

use std::time::Duration;

use tokio::time::Instant;

/// While a frame arrives, the driver is told so this often: well within any useful election timeout.
pub(super) const RECEIVING_INTERVAL: Duration = Duration::from_millis(50);

/// A pause may last about as long as so many bytes take: 2 s at 2 Mbit/s, 40 ms at 100 Mbit/s.
const QUEUE_BYTES: u32 = 512 * 1024;

const PAUSE_MAX: Duration = Duration::from_secs(3);

/// The progress of a link's incoming frames.
#[derive(Debug, Default)]
pub(super) struct Arrival {
    /// Set while a frame is incomplete.
    awaited: Option<Awaited>,
    /// The time spent waiting for the rest of frames, as a moving sum over [`QUEUE_BYTES`].
    waited: Duration,
}

#[derive(Debug, Clone, Copy)]
struct Awaited {
    /// When the wait for the next bytes began.
    since: Instant,
    /// When the driver last heard of this link.
    told: Instant,
}

impl Arrival {
    /// The next read begins. `has_delivered` says that the driver was just given all messages that
    /// were begun before the last read.
    pub(super) fn on_wait(&mut self, now: Instant, is_incomplete: bool, has_delivered: bool) {
        let told = self.awaited.filter(|_| !has_delivered).map_or(now, |it| it.told);
        self.awaited = is_incomplete.then_some(Awaited { since: now, told });
    }

    pub(super) fn on_read(&mut self, now: Instant, bytes: usize) {
        let kept = u32::try_from(bytes).map_or(0, |bytes| QUEUE_BYTES.saturating_sub(bytes));
        let waited = self.awaited.map_or(Duration::ZERO, |it| now - it.since);
        self.waited = (self.waited * kept / QUEUE_BYTES + waited).min(PAUSE_MAX);
    }

    /// When the driver is told next, if no bytes arrive until then.
    pub(super) fn due(&self) -> Option<Instant> {
        let Awaited { since, told } = self.awaited?;
        (told <= since + self.waited).then(|| told + RECEIVING_INTERVAL)
    }

    pub(super) fn on_told(&mut self, now: Instant) {
        self.awaited = self.awaited.map(|it| Awaited { told: now, ..it });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two megabytes arrive at this many bytes a second, and then nothing. Returns for how long that
    /// counts as contact.
    fn pause_after(rate: u32, is_incomplete: bool) -> Duration {
        let (mut arrival, mut now) = (Arrival::default(), Instant::now());
        for _ in 0..2_000 {
            arrival.on_wait(now, true, false);
            now += Duration::from_secs(1_000) / rate;
            arrival.on_read(now, 1_000);
        }
        arrival.on_wait(now, is_incomplete, true);
        let mut last = now;
        while let Some(due) = arrival.due() {
            arrival.on_told(due);
            last = due;
        }
        last - now
    }

    #[test]
    fn a_pause_within_a_frame_counts_for_longer_on_a_thinner_link() {
        let pauses = [12_500_000, 625_000, 250_000, 10_000].map(|rate| pause_after(rate, true));
        assert_eq!(pauses.map(|it| it.as_millis()), [50, 850, 2_100, 3_050]);
    }

    #[test]
    fn a_pause_between_frames_is_silence() {
        assert_eq!(pause_after(250_000, false), Duration::ZERO);
    }

    #[test]
    fn idle_time_does_not_make_a_link_thin() {
        let (mut arrival, begun) = (Arrival::default(), Instant::now());
        let later = begun + Duration::from_secs(60);
        arrival.on_wait(begun, false, true);
        arrival.on_read(later, 100);
        arrival.on_wait(later, true, false);
        assert_eq!(arrival.due(), Some(later + RECEIVING_INTERVAL));
        arrival.on_told(later + RECEIVING_INTERVAL);
        assert_eq!(arrival.due(), None);
    }
}
