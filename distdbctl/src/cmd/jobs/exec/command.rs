//! The user's command under `exec --restart`. Every method that waits also forwards signals to it.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::fd::BorrowedFd;
use std::time::Instant;

use crate::cmd::jobs::exec::ExecArgs;
use crate::error::CliError;
use crate::error::exit::CliExitCode;
use crate::files::inherited;
use crate::output::CliOutputStreams;
use crate::process::child;
use crate::process::direct::DirectCommand;
use crate::process::helper::ChildSetup;
use crate::process::run::UserCommand;
use crate::process::signals::UnixSignalReader;
use crate::process::stopping::CommandKind;

pub(super) const RESTARTING: &str = "the variables have changed; restarting the command";
pub(super) const KEPT: &str = "the command keeps its old variables";

/// The current run of the user's command, and everything that is needed to restart it.
pub(super) struct RestartableCommand<'a> {
    args: &'a ExecArgs,
    signals: &'static UnixSignalReader,
    output: &'a CliOutputStreams,
    variables: BTreeMap<String, OsString>,
    run: DirectCommand,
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
        let setup = ChildSetup::new(output.style()).with_callers_descriptors();
        let run = DirectCommand::start(command, setup, signals, |command| {
            command.envs(&variables);
        })?;
        Ok(Self { args, signals, output, variables, run, started_at: Instant::now() })
    }

    pub(super) fn variables(&self) -> &BTreeMap<String, OsString> {
        &self.variables
    }

    pub(super) fn started_at(&self) -> Instant {
        self.started_at
    }

    /// Returns the exit code once the command itself has exited, even if its descendants still run.
    pub(super) fn exit(&self) -> Option<CliExitCode> {
        self.run.command_exit()
    }

    /// Whether a signal has requested that `exec` stop. The command is then not restarted.
    pub(super) fn is_ending(&self) -> bool {
        self.run.is_stop_requested()
    }

    /// Whether the command is running, and no signal has requested a stop.
    pub(super) fn is_running(&self) -> bool {
        self.exit().is_none() && !self.is_ending()
    }

    /// Checks whether the command could be started with `variables`. The error gives the reason.
    pub(super) fn check_start(&self, variables: &BTreeMap<String, OsString>) -> Result<(), String> {
        child::check_start(&self.args.command, variables, self.output.style())
            .map_err(|error| error.message)
    }

    /// Waits until a signal arrives, a child exits, the next step of stopping the command is due,
    /// `fd` is readable, or `until` is reached.
    pub(super) fn wait(&mut self, fd: Option<BorrowedFd<'_>>, until: Option<Instant>) {
        self.run.wait(fd, until);
    }

    /// Ends the command and its descendants, so that the next run finds its ports and files free.
    pub(super) fn stop(&mut self) {
        self.run.stop(self.args.kill_after);
        self.run.finish();
    }

    /// Starts the command again after [`Self::stop`]. Returns `false` without starting it if a
    /// signal has requested a stop.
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

    /// Waits for the command to exit and, if it is being stopped, for its descendants too.
    pub(super) fn finish(mut self) -> CliExitCode {
        inherited::close_kept();
        self.run.finish()
    }

    /// Forwards the signals that have arrived, and notices the command's exit.
    pub(super) fn poll(&mut self) {
        self.run.poll();
    }
}

/// Checks that new environment `variables` are fit for restarting the user's command. Fails with a
/// message for the user if they are invalid, or if there are none.
pub(super) fn usable(
    variables: Result<BTreeMap<String, OsString>, CliError>,
) -> Result<BTreeMap<String, OsString>, String> {
    match variables {
        Ok(new) if new.is_empty() => Err("no variables are left".to_owned()),
        outcome => outcome.map_err(|error| error.message),
    }
}
