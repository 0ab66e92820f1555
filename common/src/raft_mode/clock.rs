//! The clocks that a leader writes into its log entries.

use crate::term::Stamp;
use crate::time::{Time, millis};

/// The clocks of a node.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Clock {
    /// The time of the current step.
    pub(super) now: Time,
    /// The last reading of the wall clock, and when it was taken.
    wall: Option<(Time, u64)>,
    /// For a leader: when its leadership began, and the log's clock at that time.
    office: (Time, u64),
}

impl Clock {
    pub(super) fn set_wall(&mut self, now: Time, unix_ms: u64) {
        self.wall = Some((now, unix_ms));
    }

    /// Continues the log's clock from its last value: how much time has passed since then is
    /// unknown. So an election may prolong a lease, but never ends one too early (T1).
    pub(super) fn begin_office(&mut self, now: Time, log_ms: u64) {
        self.office = (now, log_ms);
    }

    fn unix_ms(&self) -> u64 {
        let (told, unix_ms) = self.wall.unwrap_or_default();
        unix_ms.saturating_add(millis(self.now.since(told)))
    }

    /// The time to write into a new entry.
    pub(super) fn stamp(&self) -> Stamp {
        let (since, log_ms) = self.office;
        let log_ms = log_ms.saturating_add(millis(self.now.since(since)));
        Stamp { log_ms, unix_ms: self.unix_ms() }
    }
}
