//! Measures the round trip of a link, and learns how slow the peer's disk is.
//!
//! At most twice a second, a pulse is added to a heartbeat. A pulse has the sender's timestamp. It
//! also echoes the receiver's last timestamp, and says how long ago that arrived. So the clocks of
//! the two nodes are never compared.

use std::time::Duration;

use common::peer::frame::Pulse;
use distdb_protocol::time::{micros, millis};
use tokio::time::Instant;

const INTERVAL: Duration = Duration::from_millis(500);

/// Timing measurements of a peer's link and disk. The round-trip and fsync times are `None` if the
/// peer's version is too old to report them.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct PeerLinkTimings {
    /// The round-trip time, including the time that messages are queued on a slow link.
    pub(crate) round_trip: Option<Duration>,
    /// How long the peer's current or recent fsync has taken, as the peer reports it; see
    /// [`common::node::Node::sync_time`].
    pub(crate) sync: Option<Duration>,
    /// How long the peer's current fsync has been running; `None` if none seems to be running.
    ///
    /// The peer reports only a duration. If that has grown since its previous report, the fsync is
    /// assumed to be still running.
    pub(crate) running_sync: Option<Duration>,
    /// For how long the queue of messages to the peer has not drained.
    pub(crate) sending: Duration,
    /// For how long data from the peer has been arriving without a break. A long time suggests that
    /// the link is saturated, and that messages are piling up at the peer.
    ///
    /// A read from the socket that ends exactly at the end of a message counts as a break.
    pub(crate) receiving: Duration,
}

/// Measures a link's round-trip time by exchanging pulses: timestamps that the peer echoes.
#[derive(Debug)]
pub(crate) struct RoundTripMeter {
    origin: Instant,
    sent: Option<Instant>,
    /// The oldest timestamp that this node has sent and the peer has not echoed yet, in
    /// microseconds since `origin`.
    unanswered: Option<u64>,
    /// The latest of this node's timestamps that the peer has echoed, in microseconds since
    /// `origin`.
    echoed: Option<u64>,
    /// The timestamp in the peer's last pulse, and when that pulse arrived.
    heard: Option<(u64, Instant)>,
    /// The last two round trips. The shorter one is reported, because a single slow one is more
    /// likely due to a busy machine than to a slow link.
    round_trips: [Option<Duration>; 2],
    sync: Option<Duration>,
    has_sync_grown: bool,
}

impl RoundTripMeter {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            origin: now,
            sent: None,
            unanswered: None,
            echoed: None,
            heard: None,
            round_trips: [None; 2],
            sync: None,
            has_sync_grown: false,
        }
    }

    /// Returns the next pulse (a timestamp for measuring round trips), or `None` if the last one
    /// was sent less than [`INTERVAL`] ago. The pulse also reports `sync`, this node's fsync
    /// duration.
    pub(crate) fn next(&mut self, now: Instant, sync: Duration) -> Option<Pulse> {
        if self.sent.is_some_and(|sent| now < sent + INTERVAL) {
            return None;
        }
        self.sent = Some(now);
        let echo_us = self.heard.map(|(us, at)| (us, micros(now - at)));
        let sent_us = micros(now - self.origin);
        self.unanswered.get_or_insert(sent_us);
        Some(Pulse { sent_us, echo_us, sync_ms: millis(sync) })
    }

    pub(crate) fn hear(&mut self, now: Instant, pulse: Pulse) {
        self.heard = Some((pulse.sent_us, now));
        let sync = Duration::from_millis(pulse.sync_ms);
        self.has_sync_grown = self.sync.replace(sync).is_some_and(|before| before < sync);
        let Some((echoed, held)) = pulse.echo_us else { return };
        self.echoed = self.echoed.max(Some(echoed));
        self.unanswered.take_if(|sent| *sent <= echoed);
        // The round trip is the time since this node sent `echoed`, minus the time `held` that the
        // peer waited before echoing it.
        //
        // But a later timestamp may still be `unanswered`. Its round trip will take at least as
        // long as it has waited so far, so report that time if it is longer.
        let since = echoed.saturating_add(held).min(self.unanswered.unwrap_or(u64::MAX));
        let took = (now - self.origin).saturating_sub(Duration::from_micros(since));
        self.round_trips = [self.round_trips[1], Some(took)];
    }

    /// Makes the next heartbeat carry a timestamp for the peer to echo, even if [`INTERVAL`] has
    /// not passed since the last one.
    pub(crate) fn request_pulse(&mut self) {
        self.sent = None;
    }

    /// Whether the peer has echoed a timestamp that was sent after `time`. That proves that the
    /// peer was running after `time`.
    pub(crate) fn has_echo_after(&self, time: Instant) -> bool {
        self.echoed > Some(micros(time - self.origin))
    }

    pub(crate) fn timing(&self) -> PeerLinkTimings {
        PeerLinkTimings {
            round_trip: self.round_trips[0].min(self.round_trips[1]),
            sync: self.sync,
            running_sync: self.sync.filter(|_| self.has_sync_grown),
            ..PeerLinkTimings::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_round_trip_is_without_the_time_that_the_peer_holds_a_pulse() {
        let begun = Instant::now();
        let at = |ms| begun + Duration::from_millis(ms);
        let mut near = RoundTripMeter::new(at(0));
        let mut far = RoundTripMeter::new(at(7));
        let sync = Duration::from_millis(300);
        for second in [1_000, 2_000] {
            far.hear(at(second + 40), near.next(at(second), Duration::ZERO).expect("it is due"));
            assert!(near.next(at(second + 100), Duration::ZERO).is_none());
            near.hear(at(second + 450), far.next(at(second + 400), sync).expect("it is due"));
        }
        assert_eq!(near.timing().round_trip, Some(Duration::from_millis(90)));
        assert_eq!(near.timing().sync, Some(sync));
        // The next pulse does not get through.
        assert!(near.next(at(3_000), Duration::ZERO).is_some());
        for ms in [4_000, 5_000] {
            near.hear(at(ms), far.next(at(ms), sync).expect("it is due"));
        }
        assert_eq!(near.timing().round_trip, Some(Duration::from_secs(1)));
    }

    #[test]
    fn a_sync_has_ended_when_its_time_stops_growing() {
        let now = Instant::now();
        let mut pulses = RoundTripMeter::new(now);
        let running = [4_800, 5_300, 5_300, 1].map(|sync_ms| {
            pulses.hear(now, Pulse { sent_us: 0, echo_us: None, sync_ms });
            pulses.timing().running_sync.map(millis)
        });
        assert_eq!(running, [None, Some(5_300), None, None]);
    }
}
