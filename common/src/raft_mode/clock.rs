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

/// A node that leads or has unapplied entries counts as stalled after this long without progress,
/// and leases stop aging. Shorter delays are ignored, so that leases end on time even with slow
/// disks.
const STALL_MIN: Duration = Duration::from_secs(2);

/// A node counts as stalled only after this many heartbeat intervals without progress. An idle
/// leader wakes up just once per interval, which must not look like a stall.
const STALL_HEARTBEATS_MIN: u32 = 3;

/// The source of the timestamps in Raft log entries. It tracks the wall clock, and the *running
/// time*: monotonic time minus the periods in which this node was stalled.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct LogClock {
    /// The time of the current step.
    pub(super) now: Time,
    /// The last reading of the wall clock: its monotonic time, and its value in Unix milliseconds.
    wall: Option<(Time, u64)>,
    /// The total time for which this node has been stalled: it should have made progress, but did
    /// not.
    stalled: Duration,
    /// The start of a possible stall: since when this node has been waiting for progress. `None` if
    /// it neither leads nor has unapplied entries, or if it has just made progress.
    waiting_since: Option<Time>,
    /// The base of a leader's timestamps: this node's `running_time` when it was elected, and the
    /// log timestamp in milliseconds from which it continues.
    leadership_start: (Time, u64),
    /// This node's last contact with a Raft leader (which may be itself): the monotonic time, the
    /// same moment without this node's stalls, and the leader's term.
    contact: Option<(Time, Time, u64)>,
    /// When this node last applied a log entry with a timestamp, or installed a snapshot. Measured
    /// in monotonic time without this node's stalls.
    stamped_at: Time,
    /// For how long the cluster is known to have had a leader since this node last applied a
    /// timestamped entry. This node's stalls are not counted.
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

    /// Called after each batch of events. If this node leads or has unapplied log entries, starts
    /// timing how long it makes no progress, in order to detect a stall.
    pub(super) fn end_batch(&mut self, now: Time, has_unapplied: bool, leads: bool) {
        let since = self.waiting_since.filter(|_| has_unapplied);
        self.waiting_since = (has_unapplied || leads).then(|| since.unwrap_or(now));
    }

    /// Stops timing a possible stall, because this node has applied a log entry or installed a
    /// snapshot.
    pub(super) fn on_progress(&mut self) {
        self.waiting_since = None;
    }

    /// The current monotonic time, minus the periods in which this node was stalled. Leases age by
    /// this time, so that a stall does not make them expire.
    pub(super) fn running_time(&self) -> Time {
        self.running_time_at(self.now)
    }

    /// Subtracts the total time that this node has been stalled from the monotonic time `at`. If
    /// `at` is in the past, later stalls are subtracted too, so the result may be too low.
    fn running_time_at(&self, at: Time) -> Time {
        Time(at.0.saturating_sub(self.stalled))
    }

    pub(super) fn on_stamped(&mut self) {
        self.stamped_at = self.running_time();
        self.led_duration = Duration::ZERO;
    }

    /// Records a contact with the leader of `term`. If the gap since the previous contact was an
    /// outage (a period without a leader), returns its length, without this node's stalls.
    ///
    /// A gap of up to two heartbeat intervals, as in a leadership transfer, is never an outage. A
    /// longer gap is an outage in two cases:
    /// - The term has changed.
    /// - The gap exceeds the election timeout. The term may be unchanged then, because a node that
    ///   was frozen can receive old heartbeats of a leader that is gone.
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

    /// Estimates how many milliseconds the leader's clock for log timestamps has advanced since the
    /// last applied entry. That clock stops while the leader is stalled, so the estimate is too
    /// high after a stall that this node has not seen.
    pub(super) fn led_ms(&self) -> u64 {
        millis(self.led_duration)
    }

    /// Makes a new leader continue the timestamps of log entries from `log_ms`, their last known
    /// value. The time without a leader is skipped, so an election may prolong a lease but never
    /// ends one early (T1).
    pub(super) fn begin_leadership(&mut self, now: Time, log_ms: u64) {
        self.leadership_start = (self.running_time_at(now), log_ms);
    }

    fn unix_ms(&self) -> u64 {
        let (read_at, unix_ms) = self.wall.unwrap_or_default();
        unix_ms.saturating_add(millis(self.now.since(read_at)))
    }

    /// The timestamp for a new log entry. It has the wall clock, and the time by which leases
    /// expire, which stands still while the leader is stalled or there is none.
    pub(super) fn stamp(&self) -> Stamp {
        let (since, log_ms) = self.leadership_start;
        let log_ms = log_ms.saturating_add(millis(self.running_time().since(since)));
        Stamp { log_ms, unix_ms: self.unix_ms() }
    }
}
