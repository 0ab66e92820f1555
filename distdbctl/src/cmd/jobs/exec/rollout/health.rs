//! Decides whether the command works with its variables.

use std::time::{Duration, Instant};

use crate::cmd::jobs::exec::ExecArgs;
use crate::cmd::jobs::exec::command::RestartableCommand;
use crate::process::check::RunningCheck;
use crate::term::output::StderrMessageStyle;

/// How long a command must work. Meanwhile, it is registered, and load balancers learn of it.
const STEADY: Duration = Duration::from_secs(3);

const CHECK_PAUSE: Duration = Duration::from_millis(500);

pub(super) struct CommandHealth<'a> {
    args: &'a ExecArgs,
    style: StderrMessageStyle,
    passing_since: Option<Instant>,
}

impl<'a> CommandHealth<'a> {
    pub(super) fn new(args: &'a ExecArgs, style: StderrMessageStyle) -> Self {
        Self { args, style, passing_since: None }
    }

    /// Checks until the command has worked for [`STEADY`], or says why it does not. A failed check
    /// counts only once the time for a start is over. Returns `None` if we are ending.
    pub(super) fn verify(
        &mut self,
        command: &mut RestartableCommand<'_>,
    ) -> Option<Result<(), String>> {
        self.passing_since.take_if(|it| *it < command.started_at());
        while command.is_running() {
            let outcome = self.check(command);
            let now = Instant::now();
            self.passing_since = outcome.is_ok().then(|| self.passing_since.unwrap_or(now));
            let is_steady = self.passing_since.is_some_and(|it| now >= it + STEADY);
            let is_late = outcome.is_err() && now >= command.started_at() + self.args.check_timeout;
            if command.is_running() && (is_steady || is_late) {
                return Some(outcome.map_err(|why| format!("the check failed: {why}")));
            }
            while command.is_running() && now.elapsed() < CHECK_PAUSE {
                command.wait(None, Some(now + CHECK_PAUSE));
            }
        }
        let exit = command.exit().filter(|_| !command.is_ending())?;
        Some(Err(format!("the command exited with code {}", exit.code())))
    }

    fn check(&self, command: &mut RestartableCommand<'_>) -> Result<(), String> {
        let Some(line) = &self.args.check else { return Ok(()) };
        let mut check =
            RunningCheck::start(line, command.variables(), self.args.check_timeout, self.style)?;
        while command.is_running() && check.is_running() {
            command.wait(None, None);
        }
        check.cancel();
        check.outcome()
    }
}
