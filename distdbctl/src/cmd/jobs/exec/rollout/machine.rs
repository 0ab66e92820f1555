//! The state machine of one `exec --rollout` process: events in, actions out, and no IO. It
//! implements the [rules](super) of a rollout.

mod endings;
mod notes;
mod phases;

use std::mem;
use std::time::Duration;

use distdb_protocol::time::Time;

use crate::cmd::jobs::exec::command::{KEPT, usable};
use crate::cmd::jobs::exec::rollout::bookkeeping::{self, ProcessFacts, RolloutTurn, TurnResult};
use crate::cmd::jobs::exec::rollout::crashes::CrashCounter;
use crate::cmd::jobs::exec::rollout::health::{CommandHealth, HealthLimits, HealthVerdict};
use crate::cmd::jobs::exec::rollout::machine::phases::{CommandPhase, TurnPhase};
use crate::cmd::jobs::exec::rollout::messages::{
    RolloutAction, RolloutEvent, StoreReply, StoreRequest,
};
use crate::cmd::jobs::exec::updates::{RETRY_PAUSE, SETTLE};
use crate::error::{CliError, CliErrorCode};
use crate::rollout::records::{CrashCount, PrefixState, ProcessReport, RolloutRecords};
use crate::rollout::view::RolloutView;
use crate::rollout::{LOCK_POLL, QUEUE_TIME};

/// The lease TTL of the rollout's lock: long enough to outlast a failover of the cluster.
pub(super) const LOCK_TTL: Duration = Duration::from_secs(10);

/// How long `exec` may delay its exit to store a result. It is longer than a Raft election takes.
pub(super) const LEAVE_MAX: Duration = Duration::from_secs(5);

/// If an already broken service fails with new settings too, they are retried after this delay.
const RETRY_TURN_AFTER: Duration = Duration::from_secs(60);

#[derive(Debug, Clone)]
pub(super) struct RolloutSettings {
    pub(super) name: String,
    /// How this process is named in the rollout's keys and in messages: `HOST:PID at NODE`.
    pub(super) process: String,
    pub(super) limits: HealthLimits,
}

#[derive(Debug)]
struct UnrecordedResult {
    turn: RolloutTurn,
    result: TurnResult,
    /// Whether a request is in flight that stores the restart's outcome (`result`) in the cluster.
    is_sent: bool,
}

/// The state machine of one `exec --rollout` process.
///
/// Invariants: at most one request and one health check are in flight. No turn (a restart with new
/// settings, under the rollout's lock) begins before the last turn's result is stored.
#[derive(Debug)]
pub(super) struct RolloutMachine {
    settings: RolloutSettings,
    /// The settings that the command runs with, or rolls back to if a restart with new ones fails.
    own: PrefixState,
    was_own_good: bool,
    /// The restart that switched the command to `own`. Cleared once the rollout marks `own` good,
    /// or when the command ends outside the phase `Trying`.
    own_turn: Option<RolloutTurn>,
    command: CommandPhase,
    health: CommandHealth,
    crashes: CrashCounter,
    /// Whether the kernel has killed a process for lack of memory during this run of the command.
    has_oom_kill: bool,
    /// Whether the kernel killed a process for lack of memory during the command's previous run.
    had_oom_kill: bool,
    /// An exit of the command before this time counts as a failed startup. It is `None` until the
    /// command's health is first known, and any exit counts then.
    start_ends_at: Option<Time>,
    signalled_at: Option<Time>,
    phase: TurnPhase,
    token: Option<u64>,
    unrecorded: Option<UnrecordedResult>,
    /// A restart to repeat, and when. It failed, but the service was already broken before it.
    postponed: Option<(RolloutTurn, Time)>,
    view: RolloutView,
    /// Since when the rollout has been open: readable, not stopped, and with unchanged settings.
    unhalted_since: Option<Time>,
    look_at: Option<Time>,
    requested_at: Option<Time>,
    /// The last note printed, kept to avoid repeating it. The next two fields do likewise.
    last_note: Option<String>,
    last_error: Option<(CliErrorCode, bool)>,
    last_report: Option<ProcessReport>,
    actions: Vec<RolloutAction>,
}

impl RolloutMachine {
    /// Creates the state machine. `own` holds the keys that the user's command was started with.
    pub(super) fn new(
        now: Time,
        settings: RolloutSettings,
        own: PrefixState,
        view: RolloutView,
        crashes: Option<CrashCount>,
    ) -> Self {
        let mut machine = Self {
            was_own_good: view.is_good(&own) || view.accepts_any_start(),
            own,
            own_turn: None,
            command: CommandPhase::Running,
            health: CommandHealth::new(settings.limits, now),
            crashes: CrashCounter::new(crashes, now),
            has_oom_kill: false,
            had_oom_kill: false,
            start_ends_at: None,
            signalled_at: None,
            phase: TurnPhase::Idle,
            token: None,
            unrecorded: None,
            postponed: None,
            view,
            unhalted_since: None,
            look_at: Some(now),
            requested_at: None,
            last_note: None,
            last_error: None,
            last_report: None,
            actions: Vec::new(),
            settings,
        };
        machine.count_start();
        machine
    }

    /// If an update is pending, records a crash now, in case this process is later killed without
    /// notice. After repeated crashes, the next process starts directly with the update.
    fn count_start(&mut self) {
        if self.may_take_current() && !self.crashes.counts(&self.view.current) {
            self.count_in_advance();
        }
    }

    fn count_in_advance(&mut self) {
        let count = self.crashes.count_in_advance(&self.own);
        self.actions.push(RolloutAction::CountCrashes(Some(count)));
    }

    pub(super) fn step(&mut self, now: Time, event: RolloutEvent) -> Vec<RolloutAction> {
        match event {
            RolloutEvent::Tick => {}
            RolloutEvent::Changed => self.look_by(now + SETTLE),
            RolloutEvent::Replied(reply) => self.on_reply(now, reply),
            RolloutEvent::Granted(token) => self.on_granted(now, token),
            RolloutEvent::LockLost(error) => self.on_lock_lost(now, error),
            RolloutEvent::Checked(outcome) => self.on_checked(now, outcome),
            RolloutEvent::Restarted => self.on_restarted(now),
            RolloutEvent::Refused(why) => self.on_refused(now, why),
            RolloutEvent::OomKill => self.on_oom_kill(now),
            RolloutEvent::Signalled => self.on_signalled(now),
            RolloutEvent::Exited(code, why) => self.on_exited(now, code, why),
        }
        self.advance_turn(now);
        self.advance_exit(now);
        if self.check_at().is_some_and(|at| at <= now) {
            self.health.on_check_begun(now);
            self.actions.push(RolloutAction::Check);
        }
        if self.next_look_at().is_some_and(|at| at <= now) {
            self.look_at = None;
            let is_for_turn = matches!(self.phase, TurnPhase::Trying(_) | TurnPhase::Closing);
            self.request(now, StoreRequest::Look { is_for_turn });
        }
        self.report();
        mem::take(&mut self.actions)
    }

    /// Returns when the machine next needs a [`RolloutEvent::Tick`].
    pub(super) fn wake_at(&self) -> Option<Time> {
        let leave_at = match self.command {
            CommandPhase::AwaitingRepair(at) | CommandPhase::Exited(at) => Some(at),
            CommandPhase::Running | CommandPhase::Restarting => self.turn_ends_at(),
        };
        [self.check_at(), self.next_look_at(), leave_at].into_iter().flatten().min()
    }

    fn on_reply(&mut self, now: Time, reply: Result<StoreReply, CliError>) {
        let requested_at = self.requested_at.take().expect("only a request gets a reply");
        // This reply took so long that this process may have lost the rollout's lock meanwhile. A
        // restart needs that lock, so cancel any that has not yet begun.
        if now.since(requested_at) >= LOCK_TTL {
            self.withdraw(now);
        }
        match reply {
            Ok(StoreReply::View(view)) => self.on_view(now, *view),
            Ok(StoreReply::Replaced) => self.on_replaced(now),
            Ok(StoreReply::Conflict) => self.on_unwritten(now, Duration::ZERO),
            Err(error) => {
                self.note_error(&error);
                self.unhalted_since = None;
                self.on_unwritten(now, RETRY_PAUSE);
            }
        }
    }

    fn on_replaced(&mut self, now: Time) {
        self.unrecorded.take_if(|result| result.is_sent);
        if let TurnPhase::Announcing(turn) = &self.phase {
            self.begin_turn(now, turn.clone());
        } else {
            self.look_by(now);
        }
    }

    fn on_unwritten(&mut self, now: Time, pause: Duration) {
        if let Some(unrecorded) = &mut self.unrecorded {
            unrecorded.is_sent = false;
        }
        // Cancel the planned restart. This also deletes its `trying` key, in case that was stored.
        if matches!(self.phase, TurnPhase::Deciding(_) | TurnPhase::Announcing(_)) {
            self.withdraw(now);
        }
        self.look_at = Some(now + pause);
    }

    fn on_view(&mut self, now: Time, view: RolloutView) {
        self.apply_view(now, view);
        self.blame_vanished_processes(now);
        let wanted = bookkeeping::wanted_records(&self.view, self.facts(now));
        if self.view.stored.differences(&wanted).contains(&true) {
            if let Some(unrecorded) = &mut self.unrecorded {
                unrecorded.is_sent = true;
            }
            return self.replace_records(now, wanted);
        }
        self.unrecorded = None;
        self.note_wait();
        self.plan_next_look(now);
        if matches!(self.command, CommandPhase::AwaitingRepair(_)) {
            return self.repair_start(now);
        }
        let needs_turn = self.may_take_current() && self.postponed.is_none() && self.is_running();
        match self.phase {
            TurnPhase::Idle if needs_turn && self.health.verdict().is_some() => {
                self.phase = TurnPhase::Queued;
                self.actions.push(RolloutAction::Lock);
            }
            TurnPhase::Deciding(_) if !needs_turn => self.phase = TurnPhase::Closing,
            TurnPhase::Deciding(since) if self.health.is_known_for_turn(since) => {
                self.announce(now);
            }
            TurnPhase::Deciding(since) => self.phase = TurnPhase::Checking(since),
            TurnPhase::Idle
            | TurnPhase::Queued
            | TurnPhase::Checking(_)
            | TurnPhase::Announcing(_)
            | TurnPhase::Trying(_)
            | TurnPhase::Closing => {}
        }
    }

    fn apply_view(&mut self, now: Time, view: RolloutView) {
        self.last_error = None;
        if view.epoch != self.view.epoch {
            self.forget_cluster();
        }
        if !view.current.is_same_as(&self.view.current) || view.halt().is_some() {
            self.unhalted_since = None;
        }
        if view.halt().is_none() {
            self.unhalted_since.get_or_insert(now);
        }
        if self.own.is_same_as(&view.current) {
            self.was_own_good |= !self.own.has_revision() && view.accepts_any_start();
            self.own = view.current.clone();
        } else if let Some(good) = view.good.as_ref().filter(|good| good.is_same_as(&self.own)) {
            self.own = good.clone();
        }
        if view.is_good(&self.own) {
            self.was_own_good = true;
            self.own_turn = None;
            if self.crashes.has_counted_in_advance(&view.current) {
                self.reset_crashes();
            }
        }
        let is_healthy = self.health.is_healthy();
        self.postponed.take_if(|(turn, until)| {
            let has_recovered = is_healthy && !turn.was_healthy;
            has_recovered || now >= *until || !turn.state.is_same_as(&view.current)
        });
        self.view = view;
    }

    /// Forgets the revisions, lock token and crash count, which mean nothing after the cluster was
    /// rebuilt or restored ([rule 8](super)). The user's command keeps running. Its settings are
    /// matched to a new revision once the new cluster holds the same values.
    fn forget_cluster(&mut self) {
        self.own.forget_revision();
        if let TurnPhase::Trying(turn) = &mut self.phase {
            turn.state.forget_revision();
        }
        self.was_own_good = false;
        self.token = None;
        self.unhalted_since = None;
        self.last_report = None;
        self.reset_crashes();
    }

    /// Stops the rollout if the newest settings caused a crash loop on this host. The whole systemd
    /// unit was killed in those crashes, so no process was left to report them.
    fn blame_vanished_processes(&mut self, now: Time) {
        let state = &self.view.current;
        if self.crashes.has_looped_with(state)
            && !self.view.is_good(state)
            && self.unrecorded.is_none()
        {
            let turn = RolloutTurn {
                token: 0,
                state: state.clone(),
                was_healthy: true,
                was_looping: false,
            };
            let why = "the whole unit was killed twice after its turn".to_owned();
            self.record(now, turn, TurnResult::ExitedLater { why });
            self.reset_crashes();
        }
    }

    fn reset_crashes(&mut self) {
        if self.crashes.reset() {
            self.actions.push(RolloutAction::CountCrashes(None));
        }
    }

    fn facts(&self, now: Time) -> ProcessFacts<'_> {
        let is_current = self.own.is_same_as(&self.view.current);
        let is_healthy = self.is_running() && self.health.is_healthy();
        // While no settings are known to work, accept these without waiting for `--min-healthy`.
        let is_proven = self.health.verdict() == Some(&HealthVerdict::Proven)
            || self.view.records().good.is_none();
        let is_trying = matches!(self.phase, TurnPhase::Trying(_));
        let have_all_queued =
            self.unhalted_since.is_some_and(|since| now.since(since) >= QUEUE_TIME);
        ProcessFacts {
            process: &self.settings.process,
            token: self.token,
            unrecorded: self.unrecorded.as_ref().map(|pending| (&pending.turn, &pending.result)),
            objection: self.objection().filter(|_| is_healthy),
            has_proven_current: is_current
                && is_healthy
                && is_proven
                && !is_trying
                && have_all_queued,
        }
    }

    /// Returns why the newest settings give no usable environment; `None` if usable or in use.
    fn objection(&self) -> Option<String> {
        let current = Some(&self.view.current).filter(|state| !state.is_same_as(&self.own))?;
        usable(current.variables.clone()).err()
    }

    fn may_take_current(&self) -> bool {
        !self.view.current.is_same_as(&self.own)
            && self.objection().is_none()
            && self.view.halt().is_none()
    }

    /// Whether the command is running, and no signal has requested a stop.
    fn is_running(&self) -> bool {
        self.command == CommandPhase::Running && self.signalled_at.is_none()
    }

    /// Schedules a poll for what watches can't report, such as the release of the rollout's lock.
    fn plan_next_look(&mut self, now: Time) {
        let may_become_good = self.own.is_same_as(&self.view.current)
            && self.health.is_healthy()
            && self.view.failed.is_none()
            && !self.view.is_good(&self.own);
        if may_become_good || self.view.trying.is_some() {
            self.look_by(now + LOCK_POLL);
        }
        let queued_at =
            self.unhalted_since.map(|since| since + QUEUE_TIME).filter(|_| may_become_good);
        let retry_at = self.postponed.as_ref().map(|(_, at)| *at);
        for at in [queued_at, retry_at].into_iter().flatten().filter(|at| *at > now) {
            self.look_by(at);
        }
    }

    fn on_granted(&mut self, now: Time, token: u64) {
        assert!(matches!(self.phase, TurnPhase::Queued), "only a claim is granted");
        self.token = Some(token);
        self.phase = TurnPhase::Checking(now);
    }

    fn on_lock_lost(&mut self, now: Time, error: Option<CliError>) {
        if let Some(error) = error {
            self.note_error(&error);
        }
        self.unhalted_since = None;
        self.withdraw(now);
        self.look_at = Some(now + RETRY_PAUSE);
    }

    /// Cancels a restart that has not begun: gives up the rollout's lock, or the wait for it.
    fn withdraw(&mut self, now: Time) {
        match &self.phase {
            TurnPhase::Idle | TurnPhase::Trying(_) | TurnPhase::Closing => {}
            TurnPhase::Announcing(turn) => self.conclude(now, turn.clone(), TurnResult::Harmless),
            TurnPhase::Queued | TurnPhase::Checking(_) | TurnPhase::Deciding(_) => {
                self.unlock(now);
            }
        }
    }

    fn unlock(&mut self, now: Time) {
        self.phase = TurnPhase::Idle;
        self.actions.push(RolloutAction::Unlock);
        if self.may_take_current() {
            self.look_by(now + SETTLE);
        }
    }

    fn announce(&mut self, now: Time) {
        let Some(token) = self.token.filter(|token| self.view.lock.token == Some(*token)) else {
            return self.unlock(now);
        };
        assert!(self.unrecorded.is_none(), "a result is recorded before the next turn");
        let was_healthy = self.health.is_healthy();
        let was_looping = self.crashes.is_looping(now, &self.own);
        let turn =
            RolloutTurn { token, state: self.view.current.clone(), was_healthy, was_looping };
        if !was_healthy {
            return self.begin_turn(now, turn);
        }
        let trying = Some(bookkeeping::marker(&turn.state, Some(token), &self.settings.process));
        self.phase = TurnPhase::Announcing(turn);
        let mut records = RolloutRecords { trying, ..self.view.records().clone() };
        // If no settings are marked as known to work (`good`), try to mark this process's own. A
        // process that starts during this restart would otherwise use the untested new ones.
        if records.good.is_none() && self.was_own_good {
            records.good = Some(self.own.to_record());
        }
        self.replace_records(now, records);
    }

    fn begin_turn(&mut self, now: Time, turn: RolloutTurn) {
        self.command = CommandPhase::Restarting;
        self.start_ends_at = Some(now);
        self.actions.push(RolloutAction::Try(turn.state.clone()));
        self.phase = TurnPhase::Trying(turn);
    }

    fn on_restarted(&mut self, now: Time) {
        self.command = CommandPhase::Running;
        self.health = CommandHealth::new(self.settings.limits, now);
        self.had_oom_kill = mem::take(&mut self.has_oom_kill);
    }

    fn on_refused(&mut self, now: Time, why: String) {
        self.command = CommandPhase::Running;
        self.note(format!("{why}; {KEPT}"));
        self.fail_turn(now, why);
    }

    fn on_checked(&mut self, now: Time, outcome: Result<(), String>) {
        let before = self.health.verdict().map(mem::discriminant);
        self.health.on_checked(now, outcome);
        // Forget the crashes after a stable run, unless they concern settings still under test.
        let current = &self.view.current;
        let awaits_turn = self.crashes.counts(current) && !self.view.is_good(current);
        if self.crashes.is_outlived(now) && !awaits_turn {
            self.reset_crashes();
        }
        let verdict = self.health.verdict().cloned();
        if verdict.is_none() || verdict.as_ref().map(mem::discriminant) == before {
            return;
        }
        // End the startup phase only after `QUEUE_TIME`. If the command crashes before this process
        // could queue for an update, it then still gets the update at once.
        self.start_ends_at.get_or_insert(now + QUEUE_TIME);
        if !matches!(self.phase, TurnPhase::Trying(_)) {
            self.look_by(now);
            if let Some(HealthVerdict::Sick(why)) = verdict {
                self.note(format!("warning: {why}"));
            }
        }
    }

    fn advance_turn(&mut self, now: Time) {
        let has_verdict = self.health.verdict().is_some();
        match &self.phase {
            TurnPhase::Checking(since) if self.health.is_known_for_turn(*since) => {
                self.phase = TurnPhase::Deciding(*since);
                self.look_by(now);
            }
            TurnPhase::Trying(_) if self.turn_ends_at().is_some_and(|at| at <= now) => {
                self.keep_new_state(now);
            }
            TurnPhase::Trying(turn) if self.is_running() => self.judge_turn(now, &turn.clone()),
            TurnPhase::Closing => {
                // Keep the rollout's lock until the service's health is known. Don't wait if it was
                // already unhealthy and has rolled back: its slow check would block the others.
                let postponed = self.postponed.as_ref();
                let was_sick = postponed.is_some_and(|(turn, at)| !turn.was_healthy && now < *at);
                let is_unproven = self.is_running() && !has_verdict && !was_sick;
                let is_starting = is_unproven || self.command == CommandPhase::Restarting;
                if self.unrecorded.is_none() && !is_starting {
                    self.unlock(now);
                }
            }
            TurnPhase::Idle
            | TurnPhase::Queued
            | TurnPhase::Checking(_)
            | TurnPhase::Deciding(_)
            | TurnPhase::Announcing(_)
            | TurnPhase::Trying(_) => {}
        }
    }

    /// Returns the deadline for the command's exit code, if a stop signal came while trying new
    /// settings. systemd also sends it after an OOM kill, which may show only in the exit code.
    fn turn_ends_at(&self) -> Option<Time> {
        let is_trying = matches!(self.phase, TurnPhase::Trying(_));
        let is_waiting = is_trying && self.command == CommandPhase::Running;
        self.signalled_at.filter(|_| is_waiting).map(|at| at + LEAVE_MAX)
    }

    fn judge_turn(&mut self, now: Time, turn: &RolloutTurn) {
        // Can a failure here still stop the rollout? If not, accept the settings without waiting
        // for `--min-healthy`. That wait would protect nobody, and would delay a fix.
        let can_halt = turn.was_healthy && turn.state.is_same_as(&self.view.current);
        match self.health.verdict().cloned() {
            Some(HealthVerdict::Proven) => self.keep_new_state(now),
            Some(HealthVerdict::Healthy) if !can_halt => self.keep_new_state(now),
            Some(HealthVerdict::Sick(why)) if turn.was_healthy => self.go_back(now, why),
            Some(HealthVerdict::Sick(_)) => {
                self.note("the check failed before the change, too; keeping the change".to_owned());
                self.keep_new_state(now);
            }
            Some(HealthVerdict::Healthy) | None => {}
        }
    }

    fn running_turn(&self) -> RolloutTurn {
        let TurnPhase::Trying(turn) = &self.phase else { unreachable!("only a turn ends") };
        turn.clone()
    }

    fn keep_new_state(&mut self, now: Time) {
        let turn = self.running_turn();
        self.own = turn.state.clone();
        self.was_own_good = false;
        self.own_turn = Some(turn.clone());
        if turn.is_counted() {
            self.count_in_advance();
        }
        self.conclude(now, turn, TurnResult::Harmless);
    }

    fn go_back(&mut self, now: Time, why: String) {
        self.note(format!("{why}; returning to the previous variables"));
        self.fail_turn(now, why);
        self.command = CommandPhase::Restarting;
        self.actions.push(RolloutAction::Restart(self.own.clone()));
    }

    fn fail_turn(&mut self, now: Time, why: String) {
        let turn = self.running_turn();
        let is_check = matches!(self.health.verdict(), Some(HealthVerdict::Sick(_)));
        if !turn.was_healthy || turn.was_looping && !is_check {
            self.postponed = Some((turn.clone(), now + RETRY_TURN_AFTER));
            return self.conclude(now, turn, TurnResult::Harmless);
        }
        let previous = Box::new(self.own.clone());
        self.conclude(now, turn, TurnResult::Failed { why, previous });
    }

    fn conclude(&mut self, now: Time, turn: RolloutTurn, result: TurnResult) {
        self.phase = TurnPhase::Closing;
        self.record(now, turn, result);
    }

    fn record(&mut self, now: Time, turn: RolloutTurn, result: TurnResult) {
        if turn.was_healthy {
            self.unrecorded = Some(UnrecordedResult { turn, result, is_sent: false });
        }
        self.look_by(now);
    }

    fn check_at(&self) -> Option<Time> {
        let is_trying = matches!(self.phase, TurnPhase::Trying(_));
        let due_at = self.health.check_at(is_trying).filter(|_| self.is_running())?;
        if let TurnPhase::Checking(since) = self.phase
            && !self.health.was_checked_since(since)
        {
            return Some(since);
        }
        Some(due_at)
    }

    fn look_by(&mut self, at: Time) {
        self.look_at = Some(self.look_at.map_or(at, |due| due.min(at)));
    }

    /// Returns when to read the rollout's state next. Processes that wait to restart don't read.
    /// Otherwise every restart in the fleet would trigger a read by each of them.
    fn next_look_at(&self) -> Option<Time> {
        let is_waiting = matches!(self.phase, TurnPhase::Queued | TurnPhase::Checking(_));
        self.look_at.filter(|_| self.requested_at.is_none() && !is_waiting)
    }

    fn replace_records(&mut self, now: Time, wanted: RolloutRecords) {
        self.request(now, StoreRequest::Replace(Box::new((self.view.stored.clone(), wanted))));
    }

    fn request(&mut self, now: Time, request: StoreRequest) {
        assert!(self.requested_at.is_none(), "one request is open at a time");
        self.requested_at = Some(now);
        self.actions.push(RolloutAction::Request(request));
    }
}
