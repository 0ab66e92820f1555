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

use distdb_protocol::term::Stamp;
use distdb_protocol::time::{Time, millis};

use crate::config::Config;

/// How long a node may make no progress before it counts as stalled, which stops leases from
/// ageing. It is long enough that a merely slow disk does not prolong leases.
///
/// Only the leader, or a node with entries to apply, is expected to make progress.
const STALL_MIN: Duration = Duration::from_secs(2);

/// A node counts as stalled only after this many heartbeat intervals without progress. An idle
/// leader wakes up just once per interval, which must not look like a stall.
const STALL_HEARTBEATS_MIN: u32 = 3;

/// The source of the timestamps in Raft log entries. It tracks the wall clock, and the *running
/// time*: monotonic time minus the periods in which this node was stalled.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct LogClock {
    /// The monotonic time of the event that the node is handling.
    pub(super) now: Time,
    /// The last reading of the wall clock: its monotonic time, and its value in Unix milliseconds.
    wall: Option<(Time, u64)>,
    /// The total time for which this node has been stalled: it should have made progress, but did
    /// not.
    stalled: Duration,
    /// When this node began to wait for progress; a long wait counts as a stall. Only the leader,
    /// or a node with unapplied entries, waits. Applying an entry resets this to `None`.
    waiting_since: Option<Time>,
    /// The values of two clocks at the moment when this node was elected leader:
    /// - `running_time()`, this node's monotonic clock without its stalls;
    /// - the log's clock, in milliseconds, from which the timestamps of new entries count on.
    leadership_start: (Time, u64),
    /// When this node last heard from a Raft leader, or was the leader itself. The fields are:
    /// - the monotonic time;
    /// - that time minus all periods in which this node was stalled;
    /// - the leader's term.
    contact: Option<(Time, Time, u64)>,
    /// When this node last applied a log entry with a timestamp, or installed a snapshot. Measured
    /// in monotonic time without this node's stalls.
    stamped_at: Time,
    /// How long the cluster has had a leader since this node last applied a timestamped log entry.
    /// Only time in contact with the leader counts, and this node's stalls are left out.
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

    /// Converts the monotonic time `at` to a clock that stands still while this node is stalled.
    /// The result may be too low for a past `at`, because the stalls after `at` are subtracted too.
    fn running_time_at(&self, at: Time) -> Time {
        Time(at.0.saturating_sub(self.stalled))
    }

    pub(super) fn on_stamped(&mut self) {
        self.stamped_at = self.running_time();
        self.led_duration = Duration::ZERO;
    }

    /// Records that this node has heard from the leader of `term`. If the cluster seems to have
    /// been leaderless since the previous contact, returns for how long, minus this node's stalls.
    ///
    /// The cluster is presumed leaderless if the term has changed, or if the silence outlasted the
    /// election timeout. The second test is for a node that was frozen: on waking, it may receive
    /// old heartbeats of a leader that is gone.
    ///
    /// A silence of up to two heartbeat intervals never counts, as during a leadership transfer.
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

    /// Estimates how many milliseconds the leader's log clock has advanced since this node last
    /// applied an entry. That clock stops while the leader is stalled. This node may not notice
    /// such a stall, and then estimates too much.
    pub(super) fn led_ms(&self) -> u64 {
        millis(self.led_duration)
    }

    /// Called when this node is elected. Its log entries' timestamps will count on from `log_ms`,
    /// where the previous leader left off. Leases expire by these timestamps, so they don't age
    /// while there is no leader. An election may thus prolong a lease, but never ends one early
    /// (T1).
    pub(super) fn begin_leadership(&mut self, now: Time, log_ms: u64) {
        self.leadership_start = (self.running_time_at(now), log_ms);
    }

    fn unix_ms(&self) -> u64 {
        let (read_at, unix_ms) = self.wall.unwrap_or_default();
        unix_ms.saturating_add(millis(self.now.since(read_at)))
    }

    /// Returns the timestamp for a new log entry, which has two times. `unix_ms` is the wall clock.
    /// `log_ms` decides when leases expire, and advances only while the cluster has a working
    /// leader.
    pub(super) fn stamp(&self) -> Stamp {
        let (since, log_ms) = self.leadership_start;
        let log_ms = log_ms.saturating_add(millis(self.running_time().since(since)));
        Stamp { log_ms, unix_ms: self.unix_ms() }
    }
}
