//! A user's command that is a child of this process, without a guard in between. That suits the
//! commands that depend on no lease: those of `exec --restart`, `watch`, `render` and `edit`.

use std::os::fd::BorrowedFd;
use std::process::{ChildStdin, Command};
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use nix::unistd::Pid;

use crate::error::CliError;
use crate::error::exit::CliExitCode;
use crate::output::StderrMessageStyle;
use crate::process::boottime::BootClockInstant;
use crate::process::forward::ForwardedSignal;
use crate::process::helper::{ChildSetup, not_run};
use crate::process::run::{CommandRun, RunInstruction, RunProgress, RunSettings, UserCommand};
use crate::process::signals::UnixSignalReader;
use crate::process::stopping::{CommandKind, KillDeadlines, UserStopRequest, notices};
use crate::process::waiting;

/// One execution of a user's command as a child of this process, with no supervising process in
/// between. While any method waits, the signals that this process receives are forwarded to the
/// command.
pub(crate) struct DirectCommand {
    run: CommandRun,
    progress: RunProgress,
    kind: CommandKind,
    signals: &'static UnixSignalReader,
    is_stop_requested: bool,
    style: StderrMessageStyle,
}

impl DirectCommand {
    /// Starts the command. `configure` sets the variables and the stdin that it gets.
    pub(crate) fn start(
        UserCommand { words, kind, stop_signal }: UserCommand<'_>,
        setup: ChildSetup,
        signals: &'static UnixSignalReader,
        configure: impl FnOnce(&mut Command),
    ) -> Result<Self, CliError> {
        let style = setup.style();
        let settings = RunSettings { kind, stop_signal, deadlines: KillDeadlines::never(), setup };
        let run = CommandRun::start(settings, words, configure);
        let run = run.map_err(|error| not_run(&words[0], &error))?;
        let progress = RunProgress::RunsUntil(BootClockInstant::now());
        let mut command = Self { run, progress, kind, signals, is_stop_requested: false, style };
        // Forward the signals that have arrived so far. They may predate the command's process, so
        // pass `None` as its pid. Then even a Ctrl-C is forwarded, which a running command would
        // get directly from the terminal.
        command.forward_signals(None);
        command.run.instruct(RunInstruction::Begin);
        command.poll();
        Ok(command)
    }

    /// Takes the writing end of the command's stdin, if `configure` has made stdin a pipe.
    pub(super) fn take_stdin(&mut self) -> Option<ChildStdin> {
        self.run.take_stdin()
    }

    /// Returns the command's exit code once the command has ended, even if its descendants still
    /// run.
    pub(crate) fn command_exit(&self) -> Option<CliExitCode> {
        self.run.command_exit()
    }

    /// Whether this process has received a signal that requests a stop.
    pub(crate) fn is_stop_requested(&self) -> bool {
        self.is_stop_requested
    }

    /// Does the pending work without blocking: forwards received signals to the command, takes the
    /// next step if the command is being stopped, and reaps children.
    pub(crate) fn poll(&mut self) {
        self.forward_signals(Some(self.run.command_pid()));
        let had_exited = self.command_exit().is_some();
        self.progress = self.run.advance(|notice, processes| {
            notices::print(notice, self.kind, &processes, self.style);
        });
        if !had_exited && self.command_exit().is_some() {
            // The command has just ended, perhaps from a Ctrl-C that has also reached this process.
            // Poll again to read that signal, so that the caller can tell a requested stop from the
            // command's own exit.
            self.poll();
        }
    }

    /// Blocks until a signal arrives, a child ends, `fd` is readable, or `until` is reached. While
    /// the command is being stopped, it also wakes up for the next step, such as SIGKILL.
    pub(crate) fn wait(&mut self, fd: Option<BorrowedFd<'_>>, until: Option<Instant>) {
        let next_step_at = match self.progress {
            RunProgress::RunsUntil(at) => Some(Instant::now() + at.remaining()),
            RunProgress::Over(_) => None,
        };
        let until = until.into_iter().chain(next_step_at).min();
        waiting::until_readable_by([self.signals.as_fd()].into_iter().chain(fd), until);
        self.poll();
    }

    /// Begins to stop the command and its descendants. A running command is asked to stop, and
    /// killed after `kill_after`. If it has already ended, the processes that it left behind are
    /// terminated.
    pub(crate) fn stop(&mut self, kill_after: Duration) {
        self.run.instruct(match self.command_exit() {
            None => RunInstruction::StopBy(BootClockInstant::now() + kill_after),
            Some(_) => RunInstruction::EndLeftovers,
        });
    }

    /// Stops the command if a signal has asked for that while other code was reading the signals.
    pub(crate) fn forward_missed_stop(&mut self) {
        self.poll();
        let missed = self.signals.ending_without_key().filter(|signal| *signal != Signal::SIGHUP);
        let Some(signal) = missed.filter(|_| !self.is_stop_requested) else { return };
        self.is_stop_requested = true;
        let forward = Some(ForwardedSignal::through_shells(signal));
        let signal = signal.into();
        let request = UserStopRequest { signal, is_from_terminal: false, sender: 0, forward };
        self.run.instruct(RunInstruction::UserStop(request));
    }

    /// Waits until the command has ended. If it is being stopped, also waits for its descendants.
    /// Returns the command's exit code, or `None` if `deadline` comes first.
    pub(crate) fn wait_for_end(&mut self, deadline: Option<Instant>) -> Option<CliExitCode> {
        self.poll();
        loop {
            if self.command_exit().is_some() {
                self.run.instruct(RunInstruction::CommandEndSeen { job_id: None });
                self.poll();
            }
            match self.progress {
                RunProgress::Over(exit) => return Some(exit),
                RunProgress::RunsUntil(_) if deadline.is_some_and(|at| at <= Instant::now()) => {
                    return None;
                }
                RunProgress::RunsUntil(_) => self.wait(None, deadline),
            }
        }
    }

    /// Waits as [`Self::wait_for_end`] does, without a deadline.
    pub(crate) fn finish(&mut self) -> CliExitCode {
        self.wait_for_end(None).expect("there is no deadline")
    }

    fn forward_signals(&mut self, running: Option<Pid>) {
        while let Some(received) = self.signals.next() {
            if received.asks_to_stop() && self.run.is_echo_of_stop(received.sender) {
                continue;
            }
            self.is_stop_requested |= received.asks_to_stop();
            if let Some(instruction) = RunInstruction::for_signal(received, running, self.kind) {
                self.run.instruct(instruction);
            }
        }
    }
}
