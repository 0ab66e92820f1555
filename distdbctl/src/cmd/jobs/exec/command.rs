//! The command of `exec --restart`. Signals are forwarded to it during every wait.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::fd::BorrowedFd;
use std::time::Instant;

use crate::cmd::jobs::exec::ExecArgs;
use crate::process::guarded::{GuardedCommand, UserCommand};
use crate::process::signals::UnixSignalReader;
use crate::process::stopping::{CommandKind, KillDeadlines, LEFTOVER_KILL_AFTER};
use crate::process::{child, waiting};
use crate::term::error::CliError;
use crate::term::exit::CliExitCode;
use crate::term::inherited;
use crate::term::output::CliOutputStreams;

pub(super) const RESTARTING: &str = "the variables have changed; restarting the command";
pub(super) const KEPT: &str = "the command keeps its old variables";

/// The current run of the command, and what is needed to start the next.
pub(super) struct RestartableCommand<'a> {
    args: &'a ExecArgs,
    signals: &'static UnixSignalReader,
    output: &'a CliOutputStreams,
    variables: BTreeMap<String, OsString>,
    run: GuardedCommand,
    started_at: Instant,
}

impl<'a> RestartableCommand<'a> {
    pub(super) fn start(
        args: &'a ExecArgs,
        variables: BTreeMap<String, OsString>,
        signals: &'static UnixSignalReader,
        output: &'a CliOutputStreams,
    ) -> Result<Self, CliError> {
        let kind = CommandKind::Restartable;
        let command = UserCommand { words: &args.command, kind, stop_signal: args.stop_signal };
        let run =
            GuardedCommand::start(command, KillDeadlines::never(), output.style(), |guard| {
                guard.envs(&variables);
            })?;
        Ok(Self { args, signals, output, variables, run, started_at: Instant::now() })
    }

    pub(super) fn variables(&self) -> &BTreeMap<String, OsString> {
        &self.variables
    }

    pub(super) fn started_at(&self) -> Instant {
        self.started_at
    }

    /// The command's exit code, as soon as the command itself has ended.
    pub(super) fn exit(&self) -> Option<CliExitCode> {
        self.run.command_exit()
    }

    /// Whether a signal has asked us to stop. Then the command is not started again.
    pub(super) fn is_ending(&self) -> bool {
        self.run.is_stop_requested()
    }

    /// Whether the command runs, and no signal has asked us to stop.
    pub(super) fn is_running(&self) -> bool {
        self.exit().is_none() && !self.is_ending()
    }

    /// Says why the command could not be started with these variables.
    pub(super) fn check_start(&self, variables: &BTreeMap<String, OsString>) -> Result<(), String> {
        child::check_start(&self.args.command, variables, self.output.style())
            .map_err(|error| error.message)
    }

    /// Waits for a signal, a report of the command's guard, `fd` or `until`.
    pub(super) fn wait(&mut self, fd: Option<BorrowedFd<'_>>, until: Option<Instant>) {
        let fds = [self.signals.as_fd()].into_iter().chain(self.run.as_fd()).chain(fd);
        waiting::until_readable_by(fds, until);
        self.poll();
    }

    /// Ends the command and its descendants, so that the next run finds its ports and files free.
    pub(super) fn stop(&mut self) {
        // What a crashed command has left behind must not hold up a rollout's repair.
        let has_crashed = self.exit().is_some();
        self.run.stop(if has_crashed { LEFTOVER_KILL_AFTER } else { self.args.kill_after });
        self.run.wait_for_end(self.signals);
    }

    /// Starts the command again after [`Self::stop`], unless we are ending. Returns whether it has.
    pub(super) fn restart(
        &mut self,
        variables: BTreeMap<String, OsString>,
    ) -> Result<bool, CliError> {
        self.poll();
        if self.is_ending() {
            return Ok(false);
        }
        *self = Self::start(self.args, variables, self.signals, self.output)?;
        Ok(true)
    }

    /// Waits for the command's end, and in a stop for that of its descendants, too.
    pub(super) fn finish(mut self) -> Result<CliExitCode, CliError> {
        inherited::close_kept();
        self.run.allow_leftovers();
        self.run.wait_for_end(self.signals).exit_without_lease()
    }

    /// Forwards the signals that have arrived, and notices the command's exit.
    pub(super) fn poll(&mut self) {
        self.run.poll(|| self.signals.next());
    }
}

/// The new variables, or why a running command is better off without them.
pub(super) fn usable(
    variables: Result<BTreeMap<String, OsString>, CliError>,
) -> Result<BTreeMap<String, OsString>, String> {
    match variables {
        Ok(new) if new.is_empty() => Err("no variables are left".to_owned()),
        outcome => outcome.map_err(|error| error.message),
    }
}
