//! One run of a user's command, seen from the command's parent, which applies the rules of
//! [`stopping`](super::stopping). That parent is a subreaper, so the run's orphans become its
//! children. For a hook, the parent is a subreaper only during a stop, because a hook may start
//! daemons.

use std::ffi::OsString;
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::{ChildStdin, Command, ExitStatus};
use std::time::Duration;

use nix::sys::prctl;
use nix::sys::signal::Signal;
use nix::unistd::Pid;
use rustix::process::WaitOptions;
use serde::{Deserialize, Serialize};

use crate::process::boottime::BootClockInstant;
use crate::process::forward::{self, ForwardedSignal};
use crate::process::helper::{ChildLaunchSpec, ChildSetup, LaunchedChild, descendants};
use crate::process::signal_number::SignalNumber;
use crate::process::signals::ReceivedSignal;
use crate::process::stopping::{
    CommandKind, KillDeadlines, KillReason, StopNotice, StopPolicy, StopStep, UserStopRequest,
};
use crate::term::exit::CliExitCode;

/// The interval at which SIGKILL is repeated until the user's command has died. Each round also
/// kills any new descendants.
const KILL_PAUSE: Duration = Duration::from_millis(5);

/// A command that the user has given, and how it is to be stopped.
#[derive(Debug, Clone, Copy)]
pub(crate) struct UserCommand<'a> {
    pub(crate) words: &'a [OsString],
    pub(crate) kind: CommandKind,
    /// The value of `--stop-signal`; `None` means SIGTERM to the command's process group.
    pub(crate) stop_signal: Option<SignalNumber>,
}

impl<'a> UserCommand<'a> {
    /// Wraps the user's command of `lock`, `once` or `queue take`. Such a job is stopped with the
    /// default signal, SIGTERM.
    pub(crate) fn job(words: &'a [OsString]) -> Self {
        Self { words, kind: CommandKind::Job, stop_signal: None }
    }
}

/// The settings with which a user's command is started and stopped.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct RunSettings {
    pub(crate) kind: CommandKind,
    /// The signal that asks the command to stop, from `--stop-signal`. `None` means SIGTERM to the
    /// command's process group.
    pub(crate) stop_signal: Option<SignalNumber>,
    pub(crate) deadlines: KillDeadlines,
    pub(crate) setup: ChildSetup,
}

/// An instruction from `distdbctl` to the code that supervises a user's command. That code runs
/// either in `distdbctl` itself, or in a separate guard process, which gets each instruction as a
/// line of JSON.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum RunInstruction {
    /// The lease has new deadlines: stop and kill the command at these times, unless later ones
    /// arrive.
    Until(KillDeadlines),
    /// Send the command a signal that does not ask it to stop.
    Signal(ForwardedSignal),
    /// Begin to stop the command, because `distdbctl` has received a signal that requests this.
    UserStop(UserStopRequest),
    /// Begin to stop the command, and at this time kill whatever is left of it and its descendants.
    StopBy(BootClockInstant),
    /// `distdbctl` has seen the command's exit, and has passed on all signals that it had received
    /// by then. Only now can the supervisor tell whether the command was asked to stop, or has
    /// ended by itself.
    CommandEndSeen,
    /// Terminate the processes that the command left behind, even if its [`CommandKind`] lets them
    /// stay.
    EndLeftovers,
    /// Let the child process, which waits after its creation, execute the user's command. This
    /// closes [`LaunchedChild::gate`]. `distdbctl` sends it after forwarding the signals that
    /// arrived before the child existed.
    Begin,
}

impl RunInstruction {
    /// Translates a signal that `distdbctl` has received into an instruction to stop the command or
    /// to forward the signal; `None` if neither is needed. `running` is the command's pid, if that
    /// process existed before the signal arrived.
    pub(crate) fn for_signal(
        received: ReceivedSignal,
        running: Option<Pid>,
        kind: CommandKind,
    ) -> Option<Self> {
        let ReceivedSignal { signal, is_from_terminal, .. } = received;
        let forward = ForwardedSignal::of(received, running);
        // For a hook, such as the reload command of `render`, only forward the signal. Stopping the
        // hook with all its descendants would also end a server that it has just started.
        if received.asks_to_stop() && kind != CommandKind::Hook {
            return Some(Self::UserStop(UserStopRequest { signal, is_from_terminal, forward }));
        }
        forward.map(Self::Signal)
    }
}

/// Whether a user's command still needs supervision, or has ended with an exit code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RunProgress {
    /// The command or its descendants still run. Call [`CommandRun::advance`] again at this time,
    /// or earlier after SIGCHLD or a new instruction.
    RunsUntil(BootClockInstant),
    /// The command has ended with this exit code, and no descendant is left to wait for.
    Over(CliExitCode),
}

/// One execution of a user's command, as its parent process sees it. It tracks the command and its
/// descendants, signals them, and reaps them.
pub(crate) struct CommandRun {
    command: LaunchedChild,
    kind: CommandKind,
    policy: StopPolicy,
    /// The descendants that this process had before it started the command, which must not be
    /// killed with it. For example, with `distdbctl ... 2> >(logger)`, the logger is a child of
    /// distdbctl, because a process keeps its children across exec.
    bystanders: Vec<Pid>,
    /// The command's exit code, once the command has been reaped.
    exit: Option<CliExitCode>,
    may_begin: bool,
    has_reported_kill: bool,
    is_over: bool,
}

impl CommandRun {
    /// Starts the command `words`. `configure` may set its environment and stdin. Call this on the
    /// main thread: the kernel signals the command when the thread that spawned it ends.
    pub(crate) fn start(
        settings: RunSettings,
        words: &[OsString],
        configure: impl FnOnce(&mut Command),
    ) -> io::Result<Self> {
        let RunSettings { kind, stop_signal, deadlines, setup } = settings;
        prctl::set_child_subreaper(kind != CommandKind::Hook)?;
        let on_orphaned = if kind.dies_with_holder() {
            Signal::SIGKILL
        } else {
            stop_signal.and_then(SignalNumber::named).unwrap_or(Signal::SIGTERM)
        };
        let bystanders = descendants::present();
        Ok(Self {
            command: ChildLaunchSpec::spawn(setup, on_orphaned, words, configure)?,
            kind,
            policy: StopPolicy::new(kind, stop_signal, deadlines),
            bystanders,
            exit: None,
            may_begin: false,
            has_reported_kill: false,
            is_over: false,
        })
    }

    pub(crate) fn command_pid(&self) -> Pid {
        self.command.pid
    }

    pub(super) fn take_stdin(&mut self) -> Option<ChildStdin> {
        self.command.process.stdin.take()
    }

    /// Returns the command's exit code once the command has ended, even if its descendants still
    /// run.
    pub(crate) fn command_exit(&self) -> Option<CliExitCode> {
        self.exit
    }

    /// Whether the command was stopped because its lease was not renewed in time.
    pub(super) fn is_late(&self) -> bool {
        self.policy.is_late()
    }

    /// Applies an instruction. Most take effect only at the next [`Self::advance`].
    pub(crate) fn instruct(&mut self, instruction: RunInstruction) {
        let now = BootClockInstant::now();
        match instruction {
            RunInstruction::Until(deadlines) => self.policy.on_lease_deadlines(deadlines),
            RunInstruction::Signal(signal) => self.signal_command(signal),
            RunInstruction::UserStop(request) => self.policy.on_user_stop(now, request),
            RunInstruction::StopBy(kill_at) => {
                if self.kind == CommandKind::Hook {
                    self.adopt_only_new_orphans();
                }
                self.policy.begin_stop(now, Some(kill_at));
            }
            RunInstruction::CommandEndSeen => self.policy.on_command_end_seen(),
            RunInstruction::EndLeftovers => self.policy.forbid_leftovers(),
            RunInstruction::Begin => self.may_begin = true,
        }
    }

    /// Sends the command and its descendants any signals that are due to stop them, and reaps the
    /// children that have ended. `notify` gets each notice for the user, with the names and pids of
    /// the processes that still run.
    pub(crate) fn advance(&mut self, mut notify: impl FnMut(StopNotice, String)) -> RunProgress {
        loop {
            let had_ended = self.exit.is_some();
            // Check the lease's deadline (in `take_steps`) before reaping the command. Suppose this
            // process was paused, and the command ended after the deadline. If it were reaped
            // first, `take_steps` would find nothing left to stop, and never notice the missed
            // deadline.
            let wake_at = if self.is_over { None } else { self.take_steps(&mut notify) };
            if self.may_begin && !self.policy.is_late() {
                self.command.gate = None;
            }
            let has_reaped = self.reap();
            match (wake_at, self.exit) {
                (None, Some(exit)) => {
                    self.is_over = true;
                    return RunProgress::Over(exit);
                }
                (Some(_), Some(_)) if has_reaped || !had_ended => {}
                (Some(wake_at), _) => return RunProgress::RunsUntil(wake_at),
                (None, None) => unreachable!("a run lasts at least as long as its command"),
            }
        }
    }

    /// Kills the command and all its descendants, and waits until they are gone.
    pub(super) fn kill(&self) {
        self.signal_command(ForwardedSignal::to_group(Signal::SIGKILL));
        descendants::kill_except(&self.bystanders);
    }

    /// Prepares to stop a hook, such as the reload command of `render`, together with its children.
    /// Daemons that the hook has already detached must keep running.
    fn adopt_only_new_orphans(&mut self) {
        // If this process is PID 1, it has already adopted the detached daemons. Add them to
        // `bystanders`, which are never killed.
        let run = descendants::except(&self.bystanders).into_iter();
        let orphans = run.filter(|process| process.is_orphan && process.pid != self.command.pid);
        self.bystanders.extend(orphans.map(|process| process.pid));
        // Adopt the hook's children if they are orphaned from now on, so that they can be stopped.
        let _ = prctl::set_child_subreaper(true);
    }

    /// Sends the signals and notices that `StopPolicy` says are due now. Returns when to call this
    /// again, or `None` if no process is left to wait for.
    fn take_steps(
        &mut self,
        notify: &mut impl FnMut(StopNotice, String),
    ) -> Option<BootClockInstant> {
        loop {
            let mut leftovers = Vec::new();
            if self.exit.is_some() {
                leftovers = descendants::except(&self.bystanders);
                if leftovers.is_empty() {
                    return None;
                }
            }
            let now = BootClockInstant::now();
            match self.policy.next_step(now, &leftovers) {
                StopStep::SignalCommand(signal) => {
                    let recipients = signal.send_to_stop(self.command.pid);
                    self.policy.on_signalled(signal, &recipients);
                }
                StopStep::Terminate(pids) => {
                    forward::signal_each(&pids, Signal::SIGTERM.into(), true);
                }
                StopStep::Notify(notice) => self.report(notice, notify),
                StopStep::Kill(reason) => {
                    // Tell the user once which processes are killed. Skip that if the lease is
                    // expiring: the kill is urgent then, and looking up the names would delay it.
                    if reason != KillReason::LeaseDeadline && !self.has_reported_kill {
                        self.has_reported_kill = true;
                        self.report(StopNotice::Killed(reason), notify);
                    }
                    return self.kill_at_deadline();
                }
                StopStep::Leave => return None,
                StopStep::Wait(until) => return Some(until),
            }
        }
    }

    /// Sends SIGKILL to the command and its descendants. Returns when to try again if the command
    /// has not ended yet, for example because it runs under sudo and can't be signalled. Returns
    /// `None` once it has ended, even if some descendants survive.
    fn kill_at_deadline(&self) -> Option<BootClockInstant> {
        if self.exit.is_some() {
            self.kill();
            return None;
        }
        self.signal_command(ForwardedSignal::to_group(Signal::SIGKILL));
        let run = descendants::except(&self.bystanders);
        let pids: Vec<_> = run.iter().map(|process| process.pid).collect();
        forward::signal_each(&pids, Signal::SIGKILL.into(), false);
        Some(BootClockInstant::now() + KILL_PAUSE)
    }

    fn signal_command(&self, signal: ForwardedSignal) {
        // Once the command has been reaped, its pid may belong to another process.
        if self.exit.is_none() {
            signal.send(self.command.pid);
        }
    }

    /// Calls `notify` with `notice` and the names and pids of the command's remaining processes.
    /// Does nothing if they have all ended meanwhile.
    fn report(&self, notice: StopNotice, notify: &mut impl FnMut(StopNotice, String)) {
        if let Some(names) = descendants::describe(&self.bystanders) {
            notify(notice, names);
        }
    }

    /// Reaps all child processes that have ended. If the user's command is among them, records its
    /// exit code. Returns whether any child was reaped.
    fn reap(&mut self) -> bool {
        let mut has_reaped = false;
        while let Ok(Some((pid, status))) = rustix::process::wait(WaitOptions::NOHANG) {
            has_reaped = true;
            if pid.as_raw_pid() == self.command.pid.as_raw() && self.exit.is_none() {
                let exit = CliExitCode::of_child(ExitStatus::from_raw(status.as_raw()));
                self.exit = Some(exit);
                self.policy.on_command_ended(BootClockInstant::now(), exit == CliExitCode::DONE);
            }
        }
        has_reaped
    }
}
