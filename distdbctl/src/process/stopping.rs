//! The rules by which a user's command and its descendants end. This module only decides, without
//! IO; the command's parent gathers the facts and sends the signals, in [`run`](super::run).
//!
//! A *run* is the command with all its descendants. A *stop* begins when `distdbctl` gets a signal
//! that asks it to end, when `exec` restarts its command, when a hook times out, or when a lease
//! can't be renewed. A *leftover* is a process that outlives the command.
//!
//! # Rules
//!
//! 1. **A stop begins with one signal.** A signal from the user is forwarded; any other stop sends
//!    TERM to the command's process group, unless the user has sent TERM. With `--stop-signal`,
//!    that signal goes to the command alone instead. A terminal's signals are never translated.
//! 2. **A stop travels downwards.** Once the command has ended, each orphan that has not had TERM
//!    gets it. So a master process can stop its own workers, even if it runs inside a script. If a
//!    job has succeeded although it got INT or QUIT, its orphans first get the time of rule 4.
//! 3. **A run ends with its last process.** In a stop, KILL comes only at a deadline: that of the
//!    lease, of `--kill-after` or of `--command-timeout`. Without one, it comes a minute after the
//!    command's end, except for `register`. A further Ctrl-C after the command's end kills, too.
//! 4. **If the command ends without a stop,** [`CommandKind`] says how long the leftovers may run.
//!    Then all get TERM, and KILL a second later. A stop that begins meanwhile takes over.
//! 5. **Nobody waits in silence.** A slow stop is reported, with the processes that it waits for.
//!
//! # Properties
//!
//! The seeded tests beside this module check these with model processes, and the integration tests
//! with real ones.
//!
//! - No process gets TERM twice, unless the user sends it twice.
//! - No process is killed earlier than rules 3 and 4 say.
//! - A run that does not end by itself is killed at the time that these rules say.
//! - An orphan that outlives the command long enough gets TERM before it is killed.
//!
//! # Not done
//!
//! - A process that is forked between the listing of the group and the signal to it counts as not
//!   having had TERM. If it survives that signal and is orphaned, it gets a second TERM.
//! - TERM that another process has sent, such as systemd or a launcher, is not known here.

pub(crate) mod notices;
#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use nix::sys::signal::Signal;
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};

use crate::process::boottime::BootClockInstant;
use crate::process::forward::ForwardedSignal;
use crate::process::signal_number::SignalNumber;

/// How long the processes that a job leaves behind get to finish their work, as gzip does in
/// `tee >(gzip >dump.gz)`.
const JOB_LEFTOVER_TIME: Duration = Duration::from_secs(2);

/// The time between TERM and KILL for the leftovers of a command that has ended by itself.
pub(super) const LEFTOVER_KILL_AFTER: Duration = Duration::from_secs(1);

/// In a stop without a deadline, the time between the command's end and KILL for its leftovers.
pub(super) const ORPHAN_WAIT_MAX: Duration = Duration::from_secs(60);

/// How long after the beginning of a stop the user is notified that the command still runs.
pub(super) const SLOW_COMMAND_AFTER: Duration = Duration::from_secs(10);

/// In a stop, how long after the command's end the user is notified of processes that still run.
const SLOW_LEFTOVERS_AFTER: Duration = Duration::from_secs(1);

/// The bounds of the pause between two scans for orphans during a stop. Scanning is needed because
/// the kernel doesn't announce a new orphan. The pause grows over time, because each scan reads all
/// of /proc.
const ORPHAN_SCAN_PAUSE_MIN: Duration = Duration::from_millis(20);
const ORPHAN_SCAN_PAUSE_MAX: Duration = Duration::from_millis(500);

/// What a user's command is run for. This decides what happens to processes that it leaves behind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum CommandKind {
    /// The command of `lock`, `once` or `queue take`.
    Job,
    /// The command of `elect`.
    Leader,
    /// The command of `register`.
    Registered,
    /// The command of `exec --restart`.
    Restartable,
    /// The command of `watch`, the `--check` or `--reload` of `render`, or the editor of `edit`.
    Hook,
    /// The `--check` of a rollout.
    HealthCheck,
}

impl CommandKind {
    /// How long the leftovers of a command that ends by itself may run before they get TERM.
    /// `None` if they may stay, as a server that a hook has started does.
    pub(super) fn leftover_time(self) -> Option<Duration> {
        match self {
            Self::Job => Some(JOB_LEFTOVER_TIME),
            Self::Leader | Self::Registered | Self::HealthCheck => Some(Duration::ZERO),
            Self::Restartable | Self::Hook => None,
        }
    }

    /// Whether the run is killed at once if `distdbctl` or its guard dies. The other kinds hold no
    /// lock and no registration, so the command only gets its stop signal.
    pub(super) fn dies_with_holder(self) -> bool {
        self.leftover_time().is_some()
    }
}

/// The times at which a command is stopped unless its lease is renewed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KillDeadlines {
    /// When the command is asked to stop.
    pub(crate) term_at: BootClockInstant,
    /// When all processes of the run get SIGKILL.
    pub(crate) kill_at: BootClockInstant,
}

impl KillDeadlines {
    /// The deadlines of a command that depends on no lease.
    pub(crate) fn never() -> Self {
        let century = Duration::from_secs(100 * 365 * 24 * 3_600);
        let never = BootClockInstant::now() + century;
        Self { term_at: never, kill_at: never }
    }
}

/// A signal that has asked `distdbctl` to terminate, and so begins a stop of the command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct UserStopRequest {
    pub(super) signal: SignalNumber,
    pub(super) is_from_terminal: bool,
    /// The signal to forward; `None` if the terminal has already sent it to the command.
    pub(super) forward: Option<ForwardedSignal>,
}

/// A process that has outlived the command.
#[derive(Debug, Clone, Copy)]
pub(super) struct Leftover {
    pub(super) pid: Pid,
    /// Whether the process's parent has ended, so that the command's parent has adopted it.
    pub(super) is_orphan: bool,
    /// Whether the process descends from a nested `distdbctl`, which forwards signals to it.
    pub(super) is_nested: bool,
}

/// What the command's parent is to do next.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum StopStep {
    /// Send this signal to the command, and pass the recipients to [`StopPolicy::on_signalled`].
    SignalCommand(ForwardedSignal),
    /// Send TERM to these leftovers.
    Terminate(Vec<Pid>),
    /// Kill all processes of the run.
    Kill(KillReason),
    /// Print this notice for the user.
    Notify(StopNotice),
    /// End the run, and leave the leftovers running.
    Leave,
    /// Wait for an instruction, the end of a child, or this time.
    Wait(BootClockInstant),
}

/// Why the processes of a run are killed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum KillReason {
    LeaseDeadline,
    /// The time of `--kill-after` or `--command-timeout` is over.
    StopDeadline,
    /// A stop without a deadline has waited for [`ORPHAN_WAIT_MAX`].
    OrphanWaitOver,
    SecondInterrupt,
    /// The command has ended by itself, and its leftovers have not ended on TERM.
    LeftoverTimeOver,
}

/// Something about the end of a run that the user should know.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum StopNotice {
    /// The command still runs [`SLOW_COMMAND_AFTER`] after a stop began. `is_quit` says that the
    /// user has sent QUIT, which some programs take as a request for a thread dump.
    SlowCommand {
        is_quit: bool,
    },
    /// The command has ended, and the stop waits for its leftovers.
    SlowLeftovers,
    /// The command has ended by itself, and its leftovers are about to get TERM.
    TerminatingLeftovers,
    Killed(KillReason),
}

/// The state of one run, from which [`Self::next_step`] decides which signal to send or how long to
/// wait.
#[derive(Debug)]
pub(super) struct StopPolicy {
    kind: CommandKind,
    stop_signal: Option<SignalNumber>,
    lease: KillDeadlines,
    /// Whether a stop has begun because the lease was not renewed in time. A later renewal does not
    /// undo that.
    is_late: bool,
    command_ended_at: Option<BootClockInstant>,
    has_command_succeeded: bool,
    stop: Option<Stop>,
    had_term: BTreeSet<Pid>,
    /// How long leftover processes may run before they get TERM; see
    /// [`CommandKind::leftover_time`].
    leftover_time: Option<Duration>,
    leftovers: LeftoverPhase,
}

/// The state of an attempt to stop the command and its descendants.
#[derive(Debug, Default)]
struct Stop {
    /// The signals that have yet to be sent to the command.
    unsent: VecDeque<ForwardedSignal>,
    /// Whether the signal of [`StopPolicy::own_stop_signal`] has been queued, and for whom.
    own_signal: OwnSignal,
    /// The deadline of `--kill-after` or `--command-timeout`.
    kill_at: Option<BootClockInstant>,
    has_second_interrupt: bool,
    /// When to report that the command still runs, and whether the user has sent QUIT.
    slow_command_notice: Option<(BootClockInstant, bool)>,
    has_reported_leftovers: bool,
}

/// Whether the signal that `distdbctl` uses to stop the command has been queued.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum OwnSignal {
    #[default]
    Unsent,
    /// `distdbctl` has sent the signal on its own initiative. The user's first request for the same
    /// signal is then not forwarded.
    SentUnasked,
    SentForUser,
}

/// The progress in ending the processes left behind by a command that has ended without a stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LeftoverPhase {
    /// It is not known yet whether the command ended by itself. `distdbctl` may still report a
    /// signal that ended it, which begins a stop instead.
    Unconfirmed,
    Confirmed,
    Announced,
    TerminatedAt(BootClockInstant),
}

impl StopPolicy {
    pub(super) fn new(
        kind: CommandKind,
        stop_signal: Option<SignalNumber>,
        lease: KillDeadlines,
    ) -> Self {
        // No signal is forwarded to a health check, so it is known to have ended by itself.
        let is_check = kind == CommandKind::HealthCheck;
        let leftovers =
            if is_check { LeftoverPhase::Confirmed } else { LeftoverPhase::Unconfirmed };
        Self {
            kind,
            stop_signal,
            lease,
            is_late: false,
            command_ended_at: None,
            has_command_succeeded: false,
            stop: None,
            had_term: BTreeSet::new(),
            leftover_time: kind.leftover_time(),
            leftovers,
        }
    }

    /// Whether the run was stopped because its lease was not renewed in time.
    pub(super) fn is_late(&self) -> bool {
        self.is_late
    }

    pub(super) fn on_lease_deadlines(&mut self, deadlines: KillDeadlines) {
        if self.is_late {
            self.lease.kill_at = self.lease.kill_at.min(deadlines.kill_at);
        } else {
            self.lease = deadlines;
        }
    }

    pub(super) fn on_user_stop(&mut self, now: BootClockInstant, request: UserStopRequest) {
        let is_interrupt = request.is_from_terminal && request.signal == Signal::SIGINT;
        let is_quit = request.signal == Signal::SIGQUIT;
        let is_repeated = self.stop.is_some();
        let own = self.own_stop_signal();
        let is_translated = self.stop_signal.is_some() && !request.is_from_terminal;
        let forward = if is_translated { Some(own) } else { request.forward };
        let stop = self.stop.get_or_insert_default();
        // While the command runs, Ctrl-C is the command's to interpret, as under flock(1).
        stop.has_second_interrupt |= is_interrupt && is_repeated && self.command_ended_at.is_some();
        // A job may be interactive, like psql, where Ctrl-C only cancels a query.
        let may_be_interactive = is_interrupt && self.kind == CommandKind::Job;
        if !is_repeated && !may_be_interactive {
            stop.slow_command_notice = Some((now + SLOW_COMMAND_AFTER, is_quit));
        }
        if forward == Some(own) {
            let is_met = stop.own_signal == OwnSignal::SentUnasked;
            stop.own_signal = OwnSignal::SentForUser;
            if is_met {
                return;
            }
        }
        stop.unsent.extend(forward);
    }

    /// Begins a stop on distdbctl's own initiative. `kill_at` is its deadline for SIGKILL, if any.
    pub(super) fn begin_stop(&mut self, now: BootClockInstant, kill_at: Option<BootClockInstant>) {
        let own = self.own_stop_signal();
        let slow_command_notice = Some((now + SLOW_COMMAND_AFTER, false));
        let stop = self.stop.get_or_insert(Stop { slow_command_notice, ..Stop::default() });
        stop.kill_at = stop.kill_at.into_iter().chain(kill_at).min();
        if stop.own_signal == OwnSignal::Unsent {
            stop.own_signal = OwnSignal::SentUnasked;
            stop.unsent.push_back(own);
        }
    }

    pub(super) fn on_command_ended(&mut self, now: BootClockInstant, has_succeeded: bool) {
        self.command_ended_at.get_or_insert(now);
        self.has_command_succeeded = has_succeeded;
    }

    /// Records that `distdbctl` has passed on all signals that may have ended the command.
    pub(super) fn on_command_end_seen(&mut self) {
        if self.leftovers == LeftoverPhase::Unconfirmed {
            self.leftovers = LeftoverPhase::Confirmed;
        }
    }

    /// Makes leftover processes get TERM at once, because the command is to be started again.
    pub(super) fn forbid_leftovers(&mut self) {
        self.leftover_time = Some(Duration::ZERO);
    }

    /// Records which processes have received the signal of a [`StopStep::SignalCommand`].
    pub(super) fn on_signalled(&mut self, signal: ForwardedSignal, recipients: &[Pid]) {
        if signal.signal == Signal::SIGTERM {
            self.had_term.extend(recipients);
        }
    }

    /// Returns the next step, and assumes that the caller takes it. `leftovers` are the processes
    /// that still run after the command's end; before that end, they are not looked at.
    pub(super) fn next_step(&mut self, now: BootClockInstant, leftovers: &[Leftover]) -> StopStep {
        if now >= self.lease.term_at.min(self.lease.kill_at) && !self.is_late {
            self.is_late = true;
            self.begin_stop(now, None);
        }
        let (kill_at, reason) = self.next_kill(now);
        if now >= kill_at {
            return StopStep::Kill(reason);
        }
        let wake_at = if self.is_late { kill_at } else { kill_at.min(self.lease.term_at) };
        match (self.command_ended_at, self.stop.is_some()) {
            (None, false) => StopStep::Wait(wake_at),
            (None, true) => self.stop_command(now, wake_at),
            (Some(ended_at), true) => self.stop_orphans(now, ended_at, leftovers, wake_at),
            (Some(ended_at), false) => self.end_leftovers(now, ended_at, leftovers, wake_at),
        }
    }

    /// The signal with which `distdbctl` stops the command (rule 1).
    fn own_stop_signal(&self) -> ForwardedSignal {
        let default = ForwardedSignal::to_group(Signal::SIGTERM);
        self.stop_signal.map_or(default, ForwardedSignal::to_command)
    }

    /// When the run is killed unless something changes, and why (rules 3 and 4).
    fn next_kill(&self, now: BootClockInstant) -> (BootClockInstant, KillReason) {
        let earlier = match (&self.stop, self.leftovers) {
            (Some(Stop { has_second_interrupt: true, .. }), _) => {
                Some((now, KillReason::SecondInterrupt))
            }
            (Some(Stop { kill_at: Some(at), .. }), _) => Some((*at, KillReason::StopDeadline)),
            // Two cases need no limit here. A run whose lease was not renewed is killed at the
            // lease's deadline. Whatever runs `register`, such as systemd or `exec --restart`, has
            // its own limit.
            (Some(_), _) if self.is_late || self.kind == CommandKind::Registered => None,
            (Some(_), _) => {
                self.command_ended_at.map(|at| (at + ORPHAN_WAIT_MAX, KillReason::OrphanWaitOver))
            }
            (None, LeftoverPhase::TerminatedAt(at)) => {
                Some((at + LEFTOVER_KILL_AFTER, KillReason::LeftoverTimeOver))
            }
            (None, _) => None,
        };
        let of_lease = (self.lease.kill_at, KillReason::LeaseDeadline);
        earlier.filter(|(at, _)| *at < self.lease.kill_at).unwrap_or(of_lease)
    }

    /// Returns the next step of a stop while the command still runs (rules 1 and 5).
    fn stop_command(&mut self, now: BootClockInstant, wake_at: BootClockInstant) -> StopStep {
        let stop = self.stop.as_mut().expect("a stop is under way");
        if let Some(signal) = stop.unsent.pop_front() {
            return StopStep::SignalCommand(signal);
        }
        match stop.slow_command_notice {
            Some((at, is_quit)) if at <= now => {
                stop.slow_command_notice = None;
                StopStep::Notify(StopNotice::SlowCommand { is_quit })
            }
            Some((at, _)) => StopStep::Wait(at.min(wake_at)),
            None => StopStep::Wait(wake_at),
        }
    }

    /// Returns the next step of a stop after the command has ended (rules 2 and 5).
    fn stop_orphans(
        &mut self,
        now: BootClockInstant,
        ended_at: BootClockInstant,
        leftovers: &[Leftover],
        wake_at: BootClockInstant,
    ) -> StopStep {
        let stop = self.stop.as_ref().expect("a stop is under way");
        // A job may survive INT or QUIT and then succeed. Its orphans then get time to finish, so
        // that its output is not cut off.
        let has_completed = self.has_command_succeeded && stop.own_signal == OwnSignal::Unsent;
        let delay = self.leftover_time.filter(|_| has_completed).unwrap_or_default();
        let is_due = now >= ended_at + delay;
        let orphans = leftovers.iter().filter(|leftover| leftover.is_orphan && is_due);
        let without_term = self.take_those_without_term(orphans);
        if !without_term.is_empty() {
            return StopStep::Terminate(without_term);
        }
        let stop = self.stop.as_mut().expect("a stop is under way");
        stop.unsent.clear();
        let waited = now - ended_at;
        if waited >= SLOW_LEFTOVERS_AFTER && !stop.has_reported_leftovers {
            stop.has_reported_leftovers = true;
            return StopStep::Notify(StopNotice::SlowLeftovers);
        }
        let pause = (waited / 10).clamp(ORPHAN_SCAN_PAUSE_MIN, ORPHAN_SCAN_PAUSE_MAX);
        StopStep::Wait(wake_at.min(now + pause))
    }

    /// Returns the next step after the command has ended by itself, without a stop (rule 4).
    fn end_leftovers(
        &mut self,
        now: BootClockInstant,
        ended_at: BootClockInstant,
        leftovers: &[Leftover],
        wake_at: BootClockInstant,
    ) -> StopStep {
        let term_at = self.leftover_time.map(|time| ended_at + time);
        match (self.leftovers, term_at) {
            (LeftoverPhase::Unconfirmed | LeftoverPhase::TerminatedAt(_), _) => {
                StopStep::Wait(wake_at)
            }
            (LeftoverPhase::Confirmed, None) => StopStep::Leave,
            (LeftoverPhase::Confirmed, Some(term_at)) if now < term_at => {
                StopStep::Wait(term_at.min(wake_at))
            }
            (LeftoverPhase::Confirmed, Some(_)) => {
                self.leftovers = LeftoverPhase::Announced;
                StopStep::Notify(StopNotice::TerminatingLeftovers)
            }
            (LeftoverPhase::Announced, _) => {
                self.leftovers = LeftoverPhase::TerminatedAt(now);
                let unnested = leftovers.iter().filter(|leftover| !leftover.is_nested);
                StopStep::Terminate(self.take_those_without_term(unnested))
            }
        }
    }

    /// Returns the candidates that have not had TERM, and records that they get it now.
    fn take_those_without_term<'a>(
        &mut self,
        candidates: impl Iterator<Item = &'a Leftover>,
    ) -> Vec<Pid> {
        let mut pids: Vec<_> = candidates.map(|leftover| leftover.pid).collect();
        pids.retain(|pid| self.had_term.insert(*pid));
        pids
    }
}
