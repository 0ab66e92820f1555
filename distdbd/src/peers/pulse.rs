//! Measures the round trip of a link, and learns how slow the peer's disk is.
//!
//! Twice a second, a pulse rides with the messages to a peer. It has the sender's time, and echoes
//! the receiver's last one, plus the time that the sender has held it. No clocks are compared.

use std::time::Duration;

use common::peer::frame::Pulse;
use common::time::{micros, millis};
use tokio::time::Instant;

const INTERVAL: Duration = Duration::from_millis(500);

/// What is known of a peer. Versions without pulses tell nothing.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Timing {
    /// It includes the time that messages wait for a thin link.
    pub(crate) round_trip: Option<Duration>,
    /// See [`common::node::Node::sync_time`].
    pub(crate) sync: Option<Duration>,
}

/// One end of a link.
#[derive(Debug)]
pub(super) struct Pulses {
    origin: Instant,
    sent: Option<Instant>,
    /// The peer's last time, and when it arrived.
    heard: Option<(u64, Instant)>,
    /// The last two: a single late one is more likely a busy machine than a slow link.
    round_trips: [Option<Duration>; 2],
    sync: Option<Duration>,
}

impl Pulses {
    pub(super) fn new(now: Instant) -> Self {
        Self { origin: now, sent: None, heard: None, round_trips: [None; 2], sync: None }
    }

    /// The next pulse, if it is due.
    pub(super) fn next(&mut self, now: Instant, sync: Duration) -> Option<Pulse> {
        if self.sent.is_some_and(|sent| now < sent + INTERVAL) {
            return None;
        }
        self.sent = Some(now);
        let echo_us = self.heard.map(|(us, at)| us.saturating_add(micros(now - at)));
        Some(Pulse { sent_us: micros(now - self.origin), echo_us, sync_ms: millis(sync) })
    }

    pub(super) fn hear(&mut self, now: Instant, pulse: Pulse) {
        self.heard = Some((pulse.sent_us, now));
        self.sync = Some(Duration::from_millis(pulse.sync_ms));
        if let Some(echo) = pulse.echo_us.map(Duration::from_micros) {
            self.round_trips =
                [self.round_trips[1], Some((now - self.origin).saturating_sub(echo))];
        }
    }

    pub(super) fn timing(&self) -> Timing {
        Timing { round_trip: self.round_trips[0].min(self.round_trips[1]), sync: self.sync }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_round_trip_is_without_the_time_that_the_peer_holds_a_pulse() {
        let begun = Instant::now();
        let at = |ms| begun + Duration::from_millis(ms);
        let (mut near, mut far) = (Pulses::new(at(0)), Pulses::new(at(7)));
        let sync = Duration::from_millis(300);
        for second in [1_000, 2_000] {
            far.hear(at(second + 40), near.next(at(second), Duration::ZERO).expect("it is due"));
            assert!(near.next(at(second + 100), Duration::ZERO).is_none());
            near.hear(at(second + 450), far.next(at(second + 400), sync).expect("it is due"));
        }
        assert_eq!(near.timing().round_trip, Some(Duration::from_millis(90)));
        assert_eq!(near.timing().sync, Some(sync));
    }
}
