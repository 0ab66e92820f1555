//! The clocks that a leader writes into its log entries.
//!
//! Nothing may expire because the cluster itself was slow. So leases and enrolments age by a node's
//! *running time*: its monotonic clock without its stalls. A node stalls if entries wait and it
//! applies none, or if it leads and its process does not run. A busy node does apply entries, so
//! load alone prolongs nothing.
//!
//! # Invariants
//!
//! - The running time never goes back, and is never faster than real time. So a stall only makes
//!   leases last longer. Spec: NoEarlyExpiry.
//! - Members apply only the times in the entries, so they need not agree on a stall.

use std::time::Duration;

use crate::config::Config;
use crate::term::Stamp;
use crate::time::{Time, millis};

/// A shorter wait counts as running time, so that leases end on time even with slow disks.
const STALL_MIN: Duration = Duration::from_secs(2);

/// An idle leader takes a step only at each heartbeat, so a stall is at least so many long.
const STALL_HEARTBEATS_MIN: u32 = 3;

/// The clocks of a node.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct LogClock {
    /// The time of the current step.
    pub(super) now: Time,
    /// The last reading of the wall clock, and when it was taken.
    wall: Option<(Time, u64)>,
    /// The sum of all stalls up to `now`.
    stalled: Duration,
    /// Since when this node has waited for progress, if it expects any.
    waiting_since: Option<Time>,
    /// For a leader: the running time when its leadership began, and the log's clock then.
    leadership_start: (Time, u64),
    /// When this node last led or heard from a leader, the running time then, and the term.
    contact: Option<(Time, Time, u64)>,
    /// The running time when the state last got the time from the log.
    stamped: Time,
    /// For how long since then there is known to have been a leader.
    led: Duration,
}

impl LogClock {
    pub(super) fn set_wall(&mut self, now: Time, unix_ms: u64) {
        self.wall = Some((now, unix_ms));
    }

    pub(super) fn begin_step(&mut self, now: Time, heartbeat: Duration) {
        if let Some(since) = self.waiting_since {
            let stalls_at = since + STALL_MIN.max(heartbeat * STALL_HEARTBEATS_MIN);
            self.stalled += now.since(stalls_at.max(self.now));
        }
        self.now = now;
    }

    /// Ends a batch, which may have left entries that are not applied.
    pub(super) fn end_batch(&mut self, now: Time, has_unapplied: bool, leads: bool) {
        let since = self.waiting_since.filter(|_| has_unapplied);
        self.waiting_since = (has_unapplied || leads).then(|| since.unwrap_or(now));
    }

    /// An entry was applied, or a snapshot installed.
    pub(super) fn on_progress(&mut self) {
        self.waiting_since = None;
    }

    /// The running time of the current step.
    pub(super) fn running_time(&self) -> Time {
        self.running_time_at(self.now)
    }

    /// For an earlier moment, this is too low by the stalls since then.
    fn running_time_at(&self, at: Time) -> Time {
        Time(at.0.saturating_sub(self.stalled))
    }

    pub(super) fn on_stamped(&mut self) {
        self.stamped = self.running_time();
        self.led = Duration::ZERO;
    }

    /// Returns the running time that this node had no leader, if the term is new or it was longer
    /// than an election timeout: a node that was frozen hears the old heartbeats of a leader that
    /// is gone. A handover is too short to count.
    pub(super) fn on_contact(&mut self, at: Time, term: u64, config: &Config) -> Option<Duration> {
        let (before, running_before, its_term) = self.contact.unwrap_or_default();
        let running = self.running_time_at(at).max(running_before);
        self.contact = Some((at.max(before), running, term));
        if its_term != term || at.since(before) > config.election_timeout {
            let is_outage = at.since(before) > config.heartbeat_interval * 2;
            return is_outage.then(|| running.since(running_before));
        }
        self.led += running.since(running_before.max(self.stamped));
        None
    }

    pub(super) fn had_contact_in(&self, term: u64) -> bool {
        self.contact.is_some_and(|(.., its)| its == term)
    }

    /// How far the log's clock has run since the last applied entry, unless the leader has stalled
    /// on entries that this node lacks.
    pub(super) fn led_ms(&self) -> u64 {
        millis(self.led)
    }

    /// Continues the log's clock from its last known value. The time without a leader does not
    /// count. So an election may prolong a lease, but never ends one too early (T1).
    pub(super) fn begin_leadership(&mut self, now: Time, log_ms: u64) {
        self.leadership_start = (self.running_time_at(now), log_ms);
    }

    fn unix_ms(&self) -> u64 {
        let (read_at, unix_ms) = self.wall.unwrap_or_default();
        unix_ms.saturating_add(millis(self.now.since(read_at)))
    }

    /// The time to write into a new entry.
    pub(super) fn stamp(&self) -> Stamp {
        let (since, log_ms) = self.leadership_start;
        let log_ms = log_ms.saturating_add(millis(self.running_time().since(since)));
        Stamp { log_ms, unix_ms: self.unix_ms() }
    }
}
