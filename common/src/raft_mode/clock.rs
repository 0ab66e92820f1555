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

/// A node counts as stalled after this long without progress. Shorter waits count as running time,
/// so that leases end on time even with slow disks.
const STALL_MIN: Duration = Duration::from_secs(2);

/// A pause counts as a stall only after this many heartbeat intervals, because an idle leader takes
/// just one step per interval.
const STALL_HEARTBEATS_MIN: u32 = 3;

/// Tracks a node's running time (monotonic time without stalls) and its wall clock, and derives the
/// timestamps of log entries from them.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct LogClock {
    /// The time of the current step.
    pub(super) now: Time,
    /// When the wall clock was last read, and its value in Unix milliseconds.
    wall: Option<(Time, u64)>,
    /// The total time that this node has been stalled, up to `now`.
    stalled: Duration,
    /// When this node began to wait for progress; `None` if it expects none, or has just made some.
    waiting_since: Option<Time>,
    /// For a leader: the running time at its election, and the log's clock at that moment.
    leadership_start: (Time, u64),
    /// This node's last contact with a leader (which may be itself): the monotonic time, the
    /// running time, and the term.
    contact: Option<(Time, Time, u64)>,
    /// The running time when this node last applied a timestamped entry or installed a snapshot.
    stamped_at: Time,
    /// How much of the running time since `stamped_at` the cluster is known to have had a leader.
    led_duration: Duration,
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

    /// Starts timing a possible stall at the end of a batch, if this node leads or has unapplied
    /// entries.
    pub(super) fn end_batch(&mut self, now: Time, has_unapplied: bool, leads: bool) {
        let since = self.waiting_since.filter(|_| has_unapplied);
        self.waiting_since = (has_unapplied || leads).then(|| since.unwrap_or(now));
    }

    /// Ends the wait for progress, because an entry was applied or a snapshot installed.
    pub(super) fn on_progress(&mut self) {
        self.waiting_since = None;
    }

    /// The monotonic time of the current step, minus all of this node's stalls.
    pub(super) fn running_time(&self) -> Time {
        self.running_time_at(self.now)
    }

    /// Converts a monotonic time to running time. For a past moment, the result is too low by the
    /// stalls since then.
    fn running_time_at(&self, at: Time) -> Time {
        Time(at.0.saturating_sub(self.stalled))
    }

    pub(super) fn on_stamped(&mut self) {
        self.stamped_at = self.running_time();
        self.led_duration = Duration::ZERO;
    }

    /// Records a contact with the leader of `term`. If the contact ends an outage (a period without
    /// a leader), returns the outage's length in running time.
    ///
    /// A gap between two contacts is an outage if the term has changed. So is a gap above the
    /// election timeout, because a node that was frozen may hear old heartbeats of a leader that is
    /// gone. Gaps of up to two heartbeat intervals, as in a leadership transfer, never count.
    pub(super) fn on_contact(&mut self, at: Time, term: u64, config: &Config) -> Option<Duration> {
        let (before, running_before, term_before) = self.contact.unwrap_or_default();
        let running = self.running_time_at(at).max(running_before);
        self.contact = Some((at.max(before), running, term));
        if term_before != term || at.since(before) > config.election_timeout {
            let is_outage = at.since(before) > config.heartbeat_interval * 2;
            return is_outage.then(|| running.since(running_before));
        }
        self.led_duration += running.since(running_before.max(self.stamped_at));
        None
    }

    pub(super) fn had_contact_in(&self, term: u64) -> bool {
        self.contact.is_some_and(|(.., contact_term)| contact_term == term)
    }

    /// Estimates how far the log's clock has advanced since the last applied entry. The estimate is
    /// too high if the leader has stalled on entries that this node lacks.
    pub(super) fn led_ms(&self) -> u64 {
        millis(self.led_duration)
    }

    /// Makes a new leader continue the log's clock from `log_ms`, its last known value. The time
    /// without a leader is skipped, so an election may prolong a lease but never ends one early
    /// (T1).
    pub(super) fn begin_leadership(&mut self, now: Time, log_ms: u64) {
        self.leadership_start = (self.running_time_at(now), log_ms);
    }

    fn unix_ms(&self) -> u64 {
        let (read_at, unix_ms) = self.wall.unwrap_or_default();
        unix_ms.saturating_add(millis(self.now.since(read_at)))
    }

    /// The timestamp for a new log entry: the log's clock and the wall clock.
    pub(super) fn stamp(&self) -> Stamp {
        let (since, log_ms) = self.leadership_start;
        let log_ms = log_ms.saturating_add(millis(self.running_time().since(since)));
        Stamp { log_ms, unix_ms: self.unix_ms() }
    }
}
