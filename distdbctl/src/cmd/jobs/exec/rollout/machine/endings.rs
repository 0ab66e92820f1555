//! What a process does when its command ends, is asked to stop, or loses a process to an OOM kill.

use distdb_protocol::time::Time;
use nix::sys::signal::Signal;

use crate::cmd::jobs::exec::rollout::bookkeeping::{RolloutTurn, TurnResult};
use crate::cmd::jobs::exec::rollout::machine::phases::{CommandPhase, TurnPhase};
use crate::cmd::jobs::exec::rollout::machine::{LEAVE_MAX, RolloutMachine};
use crate::cmd::jobs::exec::rollout::messages::RolloutAction;
use crate::error::exit::CliExitCode;
use crate::rollout::records::CrashCount;

const OUT_OF_MEMORY: &str = "the kernel killed a process for lack of memory";

impl RolloutMachine {
    pub(super) fn on_signalled(&mut self, now: Time) {
        self.signalled_at.get_or_insert(now);
        self.withdraw(now);
        self.judge_oom_kill(now);
    }

    pub(super) fn on_oom_kill(&mut self, now: Time) {
        self.has_oom_kill = true;
        self.judge_oom_kill(now);
    }

    /// Blames an OOM kill on the settings that the command runs with, by [rule 9](super::super).
    /// This does not wait for the command's exit, because a stop can take minutes, and other
    /// machines would take their turns meanwhile.
    fn judge_oom_kill(&mut self, now: Time) {
        let is_signalled = self.signalled_at.is_some();
        let is_failure = self.has_oom_kill && (is_signalled || !self.had_oom_kill);
        if !is_failure || self.command != CommandPhase::Running {
            return;
        }
        let why = OUT_OF_MEMORY.to_owned();
        let TurnPhase::Trying(turn) = &self.phase else { return self.fail_passed_turn(now, why) };
        if is_signalled {
            self.fail_turn(now, why);
        } else if turn.is_counted() {
            self.go_back(now, why);
        }
    }

    /// Records that the command has failed after its turn, unless its settings are already `good`.
    fn fail_passed_turn(&mut self, now: Time, why: String) {
        let pending = self.unrecorded.as_ref().map(|pending| pending.turn.token);
        if let Some(turn) = self.own_turn.clone()
            && !turn.was_looping
            && pending.is_none_or(|token| token == turn.token)
        {
            self.record(now, turn, TurnResult::ExitedLater { why });
        }
    }

    pub(super) fn on_exited(&mut self, now: Time, code: CliExitCode, why: String) {
        let is_signalled = self.signalled_at.is_some();
        // After a stop signal, only an OOM kill is a failure. Death by SIGKILL may be one that no
        // cgroup shows. Ignore both during a restart, which only stops the previous run.
        let was_killed = code == CliExitCode::of_signal(Signal::SIGKILL as i32)
            && self.command == CommandPhase::Running;
        let is_out_of_memory = self.has_oom_kill && self.command == CommandPhase::Running;
        let is_failure = !is_signalled || was_killed || is_out_of_memory;
        let why = if is_signalled && is_out_of_memory { OUT_OF_MEMORY.to_owned() } else { why };
        let has_passed_turn = self.own_turn.as_ref().is_some_and(RolloutTurn::is_counted);
        if matches!(self.phase, TurnPhase::Trying(_)) {
            if !is_signalled {
                return self.go_back(now, why);
            } else if is_failure {
                self.fail_turn(now, why);
            } else {
                self.conclude(now, self.running_turn(), TurnResult::Harmless);
            }
        } else {
            self.withdraw(now);
            if is_failure {
                self.fail_passed_turn(now, why);
            }
            self.own_turn = None;
        }
        let is_at_start = self.start_ends_at.is_none_or(|at| now < at);
        // After a crash loop, the command is started with the newest settings as a repair. If those
        // fail too, the crash count is reset below, so the next start uses the `good` ones.
        let is_no_repair = is_at_start && !self.view.is_good(&self.own);
        // Exit code 0 counts as a crash only during startup. Later, it means that the command has
        // finished its work, for example after a maximum number of jobs.
        let has_crashed = is_failure && (code != CliExitCode::DONE || is_at_start);
        if has_passed_turn || !has_crashed || is_no_repair {
            self.reset_crashes();
        }
        // If the command failed at startup, prepare to retry it with the newest settings. Don't
        // retry after exit code 0: the command may have done its work, and must not run twice.
        if is_at_start && !is_signalled && code != CliExitCode::DONE {
            self.command = CommandPhase::AwaitingRepair(now + LEAVE_MAX);
            self.look_by(now);
            return;
        }
        if has_crashed && self.view.is_good(&self.own) {
            let mut count = self.crashes.one_more(self.view.good.as_ref().unwrap_or(&self.own));
            if is_at_start {
                count.crashes = CrashCount::LOOP;
            }
            self.actions.push(RolloutAction::CountCrashes(Some(count)));
        }
        self.command = CommandPhase::Exited(now + LEAVE_MAX);
    }

    /// After a failed startup, restarts the command with the newest settings, which may be a fix.
    /// The command is down and `exec` is about to exit, so there is no time to queue for the lock.
    pub(super) fn repair_start(&mut self, now: Time) {
        if !self.may_take_current() || self.signalled_at.is_some() {
            self.command = CommandPhase::Exited(now);
            return;
        }
        let revision = self.own.to_record().describe_revision();
        self.note(format!("{revision} fails here; using the current keys"));
        self.own = self.view.current.clone();
        self.was_own_good = false;
        self.start_ends_at = Some(now);
        self.command = CommandPhase::Restarting;
        self.actions.push(RolloutAction::Restart(self.own.clone()));
    }

    pub(super) fn advance_exit(&mut self, now: Time) {
        if let CommandPhase::AwaitingRepair(until) = self.command
            && (now >= until || self.signalled_at.is_some())
        {
            self.repair_start(now);
        }
        if let CommandPhase::Exited(until) = self.command
            && (now >= until || self.unrecorded.is_none())
        {
            self.actions.push(RolloutAction::Exit);
        }
    }
}
