//! The leader's own proposals: it writes the time while there are leases, and removes old history.
//! It also refuses writes above the quota. All this goes through the log, so that the members stay
//! equal.

mod answered;

use std::time::Duration;

use bytes::Bytes;

use crate::config::Keeping;
use crate::kv::command::{self, Command, Proposal};
use crate::ops::failure::{ErrorCode, Failure};
use crate::ops::keys::Compact;
use crate::ops::request::Request;
use crate::raft_mode::apply::Origin;
use crate::raft_mode::upkeep::answered::Coming;
use crate::raft_mode::{Effects, RaftMode, Timer};
use crate::term::Index;
use crate::time::{Time, millis};

/// How often the time is written while there are leases. They may end this much too late.
const TICK: Duration = Duration::from_millis(250);

/// The same while a disk is full and no lease is about to end: each tick takes some of the reserve.
const FULL_TICK: Duration = Duration::from_secs(30);

/// The most changes that are removed from memory in one commit: this takes as long as a few writes.
const SWEEP_MAX: usize = 2_000;

const QUOTA_HINT: &str = "delete keys, or raise distdbd's --quota";

/// The pause before the next part.
const SWEEP_PAUSE: Duration = Duration::from_millis(2);

/// The leader's own proposals.
#[derive(Debug, Default)]
pub(super) struct Upkeep {
    ticked: Time,
    /// The last of them: the next one waits until it is applied.
    proposed: Index,
    /// The answers that proposed writes will add.
    pub(super) coming: Coming,
}

impl Upkeep {
    pub(super) fn new(now: Time) -> Self {
        Self { ticked: now, proposed: Index(0), coming: Coming::default() }
    }
}

impl RaftMode {
    /// Proposes what is due, but only one entry at a time: a leader without a majority must not
    /// fill its log.
    pub(super) fn look_after_state(&mut self, effects: &mut Effects) {
        let now = self.clock.now;
        let Some(first) = self.raft.leads_since() else { return };
        let is_settled = self.raft.applied_index() >= first.max(self.upkeep.proposed).0;
        if !is_settled || self.raft.is_transferring() {
            return;
        }
        // Every entry has the time. Also, with a long heartbeat interval a tick would be due each
        // time.
        if let Some(floor) = self.floor_due() {
            return self
                .propose_upkeep(Command::Asked(Request::Compact(Compact::To(floor))), effects);
        }
        if let Some(change) = self.agreed_change() {
            return self.propose_upkeep(Command::Agreed { change }, effects);
        }
        if self.tells_too_much() {
            let left = self.state.sessions.outcome_bytes() / 2;
            return self.propose_upkeep(Command::ForgetValues(left), effects);
        }
        let due = [self.state.forgets_at(), self.state.leases.ends_at()].into_iter().flatten();
        let is_over = due.min().is_some_and(|at| at <= self.clock.stamp().log_ms);
        let needs_clock = !self.state.leases.is_empty() || self.state.modes.open_change().is_some();
        let tick = match self.raft.is_any_full(now) {
            true if is_over => Some(FULL_TICK / 6), // What ends makes room.
            true => needs_clock.then_some(FULL_TICK),
            false => (is_over || needs_clock).then_some(TICK),
        };
        if tick.is_some_and(|tick| now.since(self.upkeep.ticked) >= tick) {
            self.upkeep.ticked = now;
            self.propose_upkeep(Command::Tick, effects);
        }
    }

    fn propose_upkeep(&mut self, command: Command, effects: &mut Effects) {
        let command = command.encode(&command::Origin::default());
        if self.check_room_for(&command, 0).is_err() {
            return;
        }
        self.propose(command, Origin::Upkeep, effects);
        self.upkeep.proposed = self.raft.log().last().index;
    }

    /// Whether the remembered answers of writes exceed their limit.
    pub(in crate::raft_mode) fn tells_too_much(&self) -> bool {
        let Some(quota) = self.config.keeping.quota_bytes else { return false };
        let sessions = &self.state.sessions;
        // Below half of the quota there is enough room for them.
        let holds_up =
            || self.state.passing_bytes() > quota / 2 && self.stored_of(quota) > quota / 8 * 7;
        sessions.has_values() && (sessions.outcome_bytes() > answers_max(quota) || holds_up())
    }

    /// Whether history exceeds its limit: a tenth of the quota, or what keys leave of nine tenths.
    pub(super) fn is_history_long(&self) -> bool {
        let Keeping { bytes, quota_bytes, .. } = &self.config.keeping;
        let left_of =
            |quota: u64| (quota / 10 * 9).saturating_sub(self.stored_of(quota)).max(quota / 10);
        self.state.history.bytes() > quota_bytes.map_or(*bytes, left_of).min(*bytes)
    }

    /// The revision at which history should begin, if that is later than now.
    fn floor_due(&self) -> Option<u64> {
        let history = &self.state.history;
        let Keeping { age, events, .. } = &self.config.keeping;
        // Changes above the age limit are removed; of the rest, only the last ones up to the count
        // limit stay.
        let by_age = self.state.first_within(self.clock.stamp().log_ms, millis(*age));
        let by_count = history.nth_from_end(usize::try_from(*events).unwrap_or(usize::MAX));
        let is_long = self.is_history_long() || self.raft.check_disks(self.clock.now).is_err();
        // A large revision, such as the deletion of many keys, is removed as a whole if more than
        // half of it is due.
        let half = is_long.then(|| history.nth_from_end(history.len().div_ceil(2))).flatten();
        let by_bytes = half.map(|revision| (revision + 1).min(self.state.revision));
        let floor = [by_count, by_bytes].into_iter().flatten().fold(by_age, u64::max);
        // A few changes are not worth an entry.
        let forgets = if is_long { 0 } else { history.len() as u64 / 64 };
        let has_changes = history.since(history.floor()).next().is_some();
        let is_worth_it = floor > history.floor() + forgets && has_changes;
        (is_worth_it && !history.has_forgotten()).then_some(floor)
    }

    /// Removes old history from memory, a part in each commit.
    pub(super) fn sweep(&mut self, now: Time) {
        if !self.state.history.has_forgotten() {
            return;
        }
        if self.state.history.sweep(SWEEP_MAX) {
            self.timers.set_first(Timer::Sweep, now + SWEEP_PAUSE);
        }
        self.describe_state();
    }

    /// What counts for the quota. History does not, because it is cut when room is needed.
    /// Remembered answers, which also expire on their own, count only above half of the quota.
    pub(in crate::raft_mode) fn stored_of(&self, quota: u64) -> u64 {
        let passing = self.state.passing_bytes();
        let counted = passing.saturating_sub(quota / 2).min(quota / 2);
        self.state.bytes() - self.state.history.bytes() - passing + counted
    }

    /// Whether the quota has room for a proposal. Proposals that free room are always accepted.
    pub(super) fn check_quota(&self, proposal: &Bytes) -> Result<(), Failure> {
        let Some(quota) = self.config.keeping.quota_bytes else { return Ok(()) };
        self.check_once(quota, proposal)?;
        let needed = proposal.len() as u64;
        let taken = self.stored_of(quota) + self.raft.unapplied_bytes();
        if taken + needed <= quota || !grows(proposal) {
            return Ok(());
        }
        let message = format!(
            "quota exceeded: {needed} more bytes are needed, and {taken} of {quota} are in use"
        );
        let failure = Failure::new(ErrorCode::Quota, message).with_hint(QUOTA_HINT);
        Err(failure.retry_after_ms(1_000))
    }
}

/// The most bytes of a quota for remembered answers: for those of `once`, kept for a day, and for
/// others.
fn answers_max(quota: u64) -> u64 {
    quota / 4
}

/// Whether a proposal stores anything.
pub(super) fn grows(proposal: &[u8]) -> bool {
    let command = Proposal::read(proposal).map(|proposal| proposal.command);
    matches!(command, Some(Command::Asked(request)) if request.stores())
}
