//! The entries that a leader proposes by itself: *ticks*, which advance the log's clock so that
//! leases expire, and compactions of the history. Both go through the log, so that all members keep
//! the same state.

use std::time::Duration;

use distdb_protocol::ops::keys::Compact;
use distdb_protocol::ops::request::Request;
use distdb_protocol::term::Index;
use distdb_protocol::time::{Time, millis};
use distdb_store::kv::command::Command;

use crate::config::Keeping;
use crate::modes::raft::replica::Replica;

/// The minimum pause between two ticks. A tick is a log entry that only carries a timestamp, so
/// that leases can expire. A new leader waits this long before its first tick. Entries that list
/// expired leases are spaced by the same pause.
const TICK: Duration = Duration::from_millis(250);

/// The shortest interval at which an idle leader writes a timestamp to the log, just to record that
/// time has passed. Some leases expire by these timestamps.
///
/// If all members restart, the time since the last timestamp is lost, so a lease may last up to one
/// interval longer. A failover loses no time, because the followers measure it.
const CLOCK_GAP_MIN: Duration = Duration::from_secs(2);
/// The longest interval at which an idle leader writes the timestamps by which leases expire,
/// unless a disk is full.
const CLOCK_GAP_MAX: Duration = Duration::from_secs(10);
/// An idle leader writes timestamps to the log more often as a lease nears its end. The interval is
/// the time left divided by this number, clamped to `CLOCK_GAP_MIN` and `CLOCK_GAP_MAX`.
const TICKS_TO_END: u32 = 100;

/// While a disk is full and nothing has expired, the interval between log entries that only carry a
/// timestamp. It is long because each entry uses some of the disk's reserved space.
const FULL_DISK_TICK: Duration = Duration::from_secs(30);

/// Decides when the leader proposes its next maintenance entry, such as a clock tick or a
/// compaction.
#[derive(Debug, Default)]
pub(super) struct LeaderMaintenanceTimes {
    ticked_at: Time,
    /// Whether this leader has proposed a tick yet: a log entry that only advances the clock by
    /// which leases expire. The first tick comes soon after the election, so that leases age even
    /// if leaders keep changing.
    has_ticked: bool,
    /// The log index of the last maintenance entry, such as a compaction or a clock tick. The
    /// leader proposes the next one only after this one is applied.
    proposed: Index,
}

impl LeaderMaintenanceTimes {
    pub(super) fn new(now: Time) -> Self {
        Self { ticked_at: now, has_ticked: false, proposed: Index(0) }
    }

    /// Returns the maintenance command to propose now, if any. Only one is unapplied at a time, so
    /// that a leader without a majority does not fill its log.
    pub(super) fn due(&mut self, replica: &Replica) -> Option<Command> {
        let now = replica.now();
        let first = replica.raft().leads_since()?;
        let is_settled = replica.raft().applied_index() >= first.max(self.proposed).0;
        // The limits of the history must not apply before the raise has checked them.
        if !is_settled || replica.raft().is_transferring() || replica.has_old_version() {
            return None;
        }
        // Give a tick (an entry with only a timestamp) the lowest priority, because the other
        // commands carry a timestamp too. With a long heartbeat interval, a tick is due at every
        // call, so checking it first would starve them.
        if let Some(floor) = due_compaction(replica) {
            return Some(Command::Asked(Request::Compact(Compact::To(floor))));
        }
        if let Some(change) = agreed_change(replica) {
            return Some(Command::Agreed { change });
        }
        if are_answers_large(replica) {
            let left = replica.state().sessions.outcome_bytes() / 2;
            return Some(Command::ForgetValues(left));
        }
        let state = replica.state();
        let due = [state.forgets_at(), state.leases.ends_at(), shrink_time(replica)];
        let due = due.into_iter().flatten();
        let is_over = due.min().is_some_and(|at| at <= replica.stamp().log_ms);
        let tick = match self.clock_interval(replica) {
            _ if is_over => Some(expiry_pause(replica)),
            Some(_) if replica.raft().is_any_full(now) => Some(FULL_DISK_TICK),
            interval => interval,
        };
        tick.filter(|tick| now.since(self.ticked_at) >= *tick)?;
        self.ticked_at = now;
        self.has_ticked = true;
        Some(Command::Tick)
    }

    pub(super) fn on_proposed(&mut self, index: Index) {
        self.proposed = index;
    }

    /// Returns the pause to keep between ticks, or `None` if no tick is needed now.
    ///
    /// A tick is a log entry that only advances the log's clock, so that leases and pending changes
    /// of a replication mode can time out. Leases need no tick while other entries keep that clock
    /// recent.
    fn clock_interval(&self, replica: &Replica) -> Option<Duration> {
        if replica.state().modes.open_change().is_some() {
            return Some(TICK);
        }
        let now_ms = replica.stamp().log_ms;
        let left = Duration::from_millis(replica.state().leases.ends_at()?.saturating_sub(now_ms));
        if !self.has_ticked {
            return Some(TICK);
        }
        let quiet = Duration::from_millis(now_ms.saturating_sub(replica.state().log_ms));
        (quiet >= (left / TICKS_TO_END).clamp(CLOCK_GAP_MIN, CLOCK_GAP_MAX)).then_some(TICK)
    }
}

/// When a tick should shrink the brief clients, by the log's clock. A few of them are not worth a
/// write to every disk, and shrink with the next entry.
fn shrink_time(replica: &Replica) -> Option<u64> {
    const NEGLIGIBLE_BYTES: u64 = 64 * 1024;
    let negligible = NEGLIGIBLE_BYTES.min(replica.limits().clients_bytes_max() / 2);
    replica.state().shrinks_at().filter(|_| replica.state().sessions.client_bytes() > negligible)
}

/// The minimum pause between log entries that expire leases or other data.
///
/// A full disk has only a small reserve left for the log, so the pause is then longer. It stays
/// well below `FULL_DISK_TICK`, because expiring data also frees space.
pub(super) fn expiry_pause(replica: &Replica) -> Duration {
    if replica.raft().is_any_full(replica.now()) { FULL_DISK_TICK / 6 } else { TICK }
}

/// Whether the history, or the replies stored to answer retried writes, are so large that the
/// leader must shrink them now instead of at the next heartbeat.
pub(super) fn is_urgent(replica: &Replica) -> bool {
    /// If the history exceeds its limit by more than this many changes, it is compacted at once
    /// instead of at the next heartbeat.
    const EXCESS_CHANGES: u64 = 32_768;
    let excess =
        (replica.state().history.len() as u64).saturating_sub(replica.config().keeping.events);
    excess > EXCESS_CHANGES || is_history_long(replica) || are_answers_large(replica)
}

/// Whether the stored replies take too much of the quota, so that the values in them should be
/// dropped. The replies to writes with a request id are stored to answer retries.
fn are_answers_large(replica: &Replica) -> bool {
    let sessions = &replica.state().sessions;
    sessions.has_values() && sessions.outcome_bytes() > replica.limits().replies_bytes_max()
}

fn is_history_long(replica: &Replica) -> bool {
    replica.state().history.bytes() > replica.history_bytes_max()
}

/// The revision up to which the history should be compacted now; `None` if no compaction is due.
fn due_compaction(replica: &Replica) -> Option<u64> {
    let history = &replica.state().history;
    let Keeping { events, age, .. } = &replica.config().keeping;
    // For each limit of the history (age, count, size), find the revision to compact up to. For the
    // age limit, keep one more revision: undoing the oldest kept change needs the state before it.
    let by_age = history.first_since(replica.stamp().log_ms.saturating_sub(millis(*age))) - 1;
    let by_count = history.nth_from_end(usize::try_from(*events).unwrap_or(usize::MAX));
    let is_long = is_history_long(replica) || replica.raft().check_disks(replica.now()).is_err();
    // If the history is too large or a disk is short of space, compact the older half of the
    // changes. Round up to a whole revision, since one revision can have many changes, such as a
    // large deletion.
    let half = is_long.then(|| history.nth_from_end(history.len().div_ceil(2))).flatten();
    let by_bytes = half.map(|revision| (revision + 1).min(replica.state().revision));
    let floor = [by_count, by_bytes].into_iter().flatten().fold(by_age, u64::max);
    // Skip a small compaction, which would remove at most 1/64 of the history. But if the history
    // is too large or a disk is short of space (`is_long`), any amount is worth it.
    let slack = if is_long { 0 } else { history.len() as u64 / 64 };
    let has_changes = history.since(history.floor()).next().is_some();
    let is_worth_it = floor > history.floor() + slack && has_changes;
    (is_worth_it && !history.has_forgotten()).then_some(floor)
}

/// The log index of the pending change of a prefix's replication mode, if all current members have
/// agreed to it. That includes members that joined after it began.
fn agreed_change(replica: &Replica) -> Option<u64> {
    let change = replica.state().modes.open_change()?;
    let mut members = replica.raft().configuration().members();
    members.all(|(member, _)| change.agreed.contains(&member)).then_some(change.index)
}
