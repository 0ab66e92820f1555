//! The leader's own proposals: it writes the time while leases end by it, and compacts history.
//! Both go through the log, so that all members have the same state.

use std::time::Duration;

use crate::config::Keeping;
use crate::kv::command::Command;
use crate::ops::keys::Compact;
use crate::ops::request::Request;
use crate::raft_mode::leadership::admission::answers_max;
use crate::raft_mode::replica::Replica;
use crate::term::Index;
use crate::time::{Time, millis};

/// The pause between entries that end leases, and the delay of a term's first tick.
const TICK: Duration = Duration::from_millis(250);

/// How long the log may go without the time while leases run: one of `TICKS_TO_END` parts of the
/// time until the first end, within these bounds. A restart of all members loses that much. A
/// failover loses nothing, because the followers time the gap.
const QUIET_MIN: Duration = Duration::from_secs(2);
const QUIET_MAX: Duration = Duration::from_secs(10);
const TICKS_TO_END: u32 = 100;

/// How often the time is written while a disk is full and no lease is about to end: each tick takes
/// some of the reserve.
const FULL_TICK: Duration = Duration::from_secs(30);

/// When a leader last proposed something on its own.
#[derive(Debug, Default)]
pub(super) struct LeaderMaintenanceTimes {
    ticked: Time,
    /// The first tick of a term comes early, so that the clock also advances in short terms.
    has_ticked: bool,
    /// The last proposal: the next one waits until it is applied.
    proposed: Index,
}

impl LeaderMaintenanceTimes {
    pub(super) fn new(now: Time) -> Self {
        Self { ticked: now, has_ticked: false, proposed: Index(0) }
    }

    /// The command that is due, but only one entry at a time: a leader without a majority must not
    /// fill its log.
    pub(super) fn due(&mut self, replica: &Replica) -> Option<Command> {
        let now = replica.now();
        let first = replica.raft().leads_since()?;
        let is_settled = replica.raft().applied_index() >= first.max(self.proposed).0;
        if !is_settled || replica.raft().is_transferring() {
            return None;
        }
        // Every entry has the time. Also, with a long heartbeat interval a tick would be due each
        // time.
        if let Some(floor) = floor_due(replica) {
            return Some(Command::Asked(Request::Compact(Compact::To(floor))));
        }
        if let Some(change) = agreed_change(replica) {
            return Some(Command::Agreed { change });
        }
        if are_answers_large(replica) {
            let left = replica.state().sessions.outcome_bytes() / 2;
            return Some(Command::ForgetValues(left));
        }
        let due =
            [replica.state().forgets_at(), replica.state().leases.ends_at()].into_iter().flatten();
        let is_over = due.min().is_some_and(|at| at <= replica.stamp().log_ms);
        let tick = match self.clock_interval(replica) {
            _ if is_over => Some(expiry_pause(replica)),
            Some(_) if replica.raft().is_any_full(now) => Some(FULL_TICK),
            interval => interval,
        };
        tick.filter(|tick| now.since(self.ticked) >= *tick)?;
        self.ticked = now;
        self.has_ticked = true;
        Some(Command::Tick)
    }

    pub(super) fn on_proposed(&mut self, index: Index) {
        self.proposed = index;
    }

    /// The least pause between ticks, if something depends on the time, and no entry has it.
    fn clock_interval(&self, replica: &Replica) -> Option<Duration> {
        if replica.state().modes.open_change().is_some() {
            return Some(TICK);
        }
        let now_ms = replica.stamp().log_ms;
        let left = Duration::from_millis(replica.state().leases.ends_at()?.saturating_sub(now_ms));
        // A successor of an earlier version would continue the clock from the last entry.
        if !self.has_ticked || replica.raft().version() < 3 {
            return Some(TICK);
        }
        let quiet = Duration::from_millis(now_ms.saturating_sub(replica.state().log_ms));
        (quiet >= (left / TICKS_TO_END).clamp(QUIET_MIN, QUIET_MAX)).then_some(TICK)
    }
}

/// The pause between entries that end something. On a full disk, what ends frees space.
pub(super) fn expiry_pause(replica: &Replica) -> Duration {
    if replica.raft().is_any_full(replica.now()) { FULL_TICK / 6 } else { TICK }
}

/// Whether something has outgrown its limit, and can't wait for the next heartbeat.
pub(super) fn is_urgent(replica: &Replica) -> bool {
    /// Fewer are not worth more entries.
    const EXCESS_CHANGES: u64 = 32_768;
    let excess =
        (replica.state().history.len() as u64).saturating_sub(replica.config().keeping.events);
    excess > EXCESS_CHANGES || is_history_long(replica) || are_answers_large(replica)
}

/// Whether the remembered answers of writes exceed their limit.
fn are_answers_large(replica: &Replica) -> bool {
    let Some(quota) = replica.config().keeping.quota_bytes else { return false };
    let sessions = &replica.state().sessions;
    // Below half of the quota there is enough space for them.
    let holds_up =
        || replica.state().passing_bytes() > quota / 2 && replica.stored_of(quota) > quota / 8 * 7;
    sessions.has_values() && (sessions.outcome_bytes() > answers_max(quota) || holds_up())
}

fn is_history_long(replica: &Replica) -> bool {
    replica.state().history.bytes() > replica.history_bytes_max()
}

/// The revision at which history should begin, if that is later than now.
fn floor_due(replica: &Replica) -> Option<u64> {
    let history = &replica.state().history;
    let keeping @ Keeping { events, .. } = &replica.config().keeping;
    let age = keeping.age_at(replica.raft().version());
    // Changes above the age limit are removed; of the rest, only the last ones up to the count
    // limit stay. The state before the first recent change is kept, so that it can be undone.
    let by_age = history.first_since(replica.stamp().log_ms.saturating_sub(millis(age))) - 1;
    let by_count = history.nth_from_end(usize::try_from(*events).unwrap_or(usize::MAX));
    let is_long = is_history_long(replica) || replica.raft().check_disks(replica.now()).is_err();
    // A large revision, such as the deletion of many keys, is removed as a whole if more than
    // half of it is due.
    let half = is_long.then(|| history.nth_from_end(history.len().div_ceil(2))).flatten();
    let by_bytes = half.map(|revision| (revision + 1).min(replica.state().revision));
    let floor = [by_count, by_bytes].into_iter().flatten().fold(by_age, u64::max);
    // A few changes are not worth an entry.
    let forgets = if is_long { 0 } else { history.len() as u64 / 64 };
    let has_changes = history.since(history.floor()).next().is_some();
    let is_worth_it = floor > history.floor() + forgets && has_changes;
    (is_worth_it && !history.has_forgotten()).then_some(floor)
}

/// The change that all members have agreed to, including those that have joined meanwhile.
fn agreed_change(replica: &Replica) -> Option<u64> {
    let change = replica.state().modes.open_change()?;
    let mut members = replica.raft().configuration().members();
    members.all(|(member, _)| change.agreed.contains(&member)).then_some(change.index)
}
