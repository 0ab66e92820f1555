//! Runs the `--check` and `--reload` commands of `render`, and chooses their time limits.

use std::path::{self, Path};
use std::time::Duration;

use nix::sys::signal::Signal;

use crate::error::CliError;
use crate::error::exit::CliExitCode;
use crate::process::child::{self, ChildCommandRunner};
use crate::process::time_limit::CommandTimeLimit;

/// Without `--command-timeout`, how long a check or a reload may hold back newer content.
const HOLD_BACK_MAX: Duration = Duration::from_secs(30);

/// The exit code of a check or a reload that has timed out. timeout(1) uses the same.
const TIMED_OUT: i32 = 124;

/// Says whether the template yields other content than that for which a hook is running.
pub(super) type NewerContentProbe<'a> = &'a mut dyn FnMut() -> bool;

#[derive(Debug)]
pub(super) struct RenderHooks<'a> {
    pub(super) runner: ChildCommandRunner<'a>,
    command_timeout: Option<Duration>,
    /// How long the next check may hold back newer content. It doubles with each check in a row
    /// that is stopped. Otherwise, a slow check of keys that keep changing would never finish, and
    /// the file would never be written.
    check_hold_back: Duration,
}

impl<'a> RenderHooks<'a> {
    pub(super) fn new(runner: ChildCommandRunner<'a>, command_timeout: Option<Duration>) -> Self {
        Self { runner, command_timeout, check_hold_back: HOLD_BACK_MAX }
    }

    pub(super) fn check(
        &mut self,
        line: &str,
        file: &Path,
        is_newer_waiting: NewerContentProbe<'_>,
    ) -> Result<CliExitCode, CliError> {
        // Send the check's output to stderr, because our stdout may carry the rendered text.
        let line = format!("exec >&2; {line}");
        let limit = self.limit("the check", self.check_hold_back, is_newer_waiting);
        let exit = self.run(&line, file, limit)?;
        let is_stopped_for_newer = exit.is_none() && self.command_timeout.is_none();
        self.check_hold_back =
            if is_stopped_for_newer { self.check_hold_back * 2 } else { HOLD_BACK_MAX };
        Ok(verdict(exit, self.runner.signals.ending()))
    }

    pub(super) fn reload(
        &self,
        line: &str,
        file: &Path,
        is_newer_waiting: NewerContentProbe<'_>,
    ) -> Result<CliExitCode, CliError> {
        let limit = self.limit("the reload", HOLD_BACK_MAX, is_newer_waiting);
        let exit = self.run(line, file, limit)?;
        // A forwarded SIGHUP asks for no stop, so it leaves the exit code to the command.
        Ok(verdict(exit, self.runner.signals.ending().filter(|signal| *signal != Signal::SIGHUP)))
    }

    fn limit<'p>(
        &self,
        hook_name: &'static str,
        hold_back: Duration,
        is_newer_waiting: NewerContentProbe<'p>,
    ) -> CommandTimeLimit<'p> {
        CommandTimeLimit {
            hook_name,
            duration: self.command_timeout.unwrap_or(hold_back),
            is_newer_waiting: self.command_timeout.is_none().then_some(is_newer_waiting),
        }
    }

    /// Runs a shell command with `DISTDB_FILE` set to `file`. Returns `None` if it has timed out.
    fn run(
        &self,
        line: &str,
        file: &Path,
        limit: CommandTimeLimit<'_>,
    ) -> Result<Option<CliExitCode>, CliError> {
        // Pass an absolute path: some programs, such as nginx, resolve a relative one against their
        // own directory.
        let absolute = path::absolute(file).ok().filter(|_| file != Path::new("-"));
        let variables = [("DISTDB_FILE", absolute.as_deref().unwrap_or(file))];
        self.runner.run_with_limit(&child::shell(line), &variables, limit)
    }
}

/// Returns the result of a hook, whose `exit` is `None` if it has timed out. A hook that a signal has
/// interrupted may exit with 0 from a trap, without having done its work.
fn verdict(exit: Option<CliExitCode>, interruption: Option<Signal>) -> CliExitCode {
    match (exit, interruption) {
        (None, _) => CliExitCode::of_code(Some(TIMED_OUT)),
        (Some(CliExitCode::DONE), Some(signal)) => CliExitCode::of_signal(signal as i32),
        (Some(exit), _) => exit,
    }
}
