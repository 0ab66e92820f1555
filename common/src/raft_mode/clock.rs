//! The clocks that a leader writes into its log entries.

use std::time::Duration;

use crate::term::Stamp;
use crate::time::{Time, millis};

/// The clocks of a node.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct LogClock {
    /// The time of the current step.
    pub(super) now: Time,
    /// The last reading of the wall clock, and when it was taken.
    wall: Option<(Time, u64)>,
    /// For a leader: when its leadership began, and the log's clock at that time.
    leadership_start: (Time, u64),
    /// When this node last led or heard from a leader, and the term of that.
    contact: Option<(Time, u64)>,
    /// When the state last got the time from the log.
    stamped: Time,
    /// For how long since then there is known to have been a leader.
    led: Duration,
}

impl LogClock {
    pub(super) fn set_wall(&mut self, now: Time, unix_ms: u64) {
        self.wall = Some((now, unix_ms));
    }

    pub(super) fn on_stamped(&mut self) {
        (self.stamped, self.led) = (self.now, Duration::ZERO);
    }

    /// Returns how long this node had no leader, if the term is new or it was longer than
    /// `timeout`: a node that was frozen hears the old heartbeats of a leader that is gone.
    pub(super) fn on_contact(&mut self, at: Time, term: u64, timeout: Duration) -> Duration {
        let (before, its_term) = self.contact.unwrap_or_default();
        self.contact = Some((at.max(before), term));
        if its_term != term || at.since(before) > timeout {
            return at.since(before);
        }
        self.led += at.since(before.max(self.stamped));
        Duration::ZERO
    }

    pub(super) fn had_contact_in(&self, term: u64) -> bool {
        self.contact.is_some_and(|(_, its)| its == term)
    }

    /// How far the log's clock has run at least, since the last applied entry.
    pub(super) fn led_ms(&self) -> u64 {
        millis(self.led)
    }

    /// Continues the log's clock from its last known value. The time without a leader does not
    /// count. So an election may prolong a lease, but never ends one too early (T1).
    pub(super) fn begin_leadership(&mut self, now: Time, log_ms: u64) {
        self.leadership_start = (now, log_ms);
    }

    fn unix_ms(&self) -> u64 {
        let (read_at, unix_ms) = self.wall.unwrap_or_default();
        unix_ms.saturating_add(millis(self.now.since(read_at)))
    }

    /// The time to write into a new entry.
    pub(super) fn stamp(&self) -> Stamp {
        let (since, log_ms) = self.leadership_start;
        let log_ms = log_ms.saturating_add(millis(self.now.since(since)));
        Stamp { log_ms, unix_ms: self.unix_ms() }
    }
}
