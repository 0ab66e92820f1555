//! Runs the `--check` and `--reload` commands of `render`, and applies their time limits.
//!
//! Without `--command-timeout`, no timer ends a reload, which may be between the stop and the start
//! of a service. Newer content is checked and written while the reload goes on.

use std::path::{self, Path};
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;

use crate::error::CliError;
use crate::error::exit::CliExitCode;
use crate::output::{CliOutputStreams, StderrMessageStyle};
use crate::process::child::{self, ChildCommandRunner};
use crate::process::direct::DirectCommand;

/// Without `--command-timeout`, how long a check may hold back newer content.
const HOLD_BACK_MAX: Duration = Duration::from_secs(30);

/// How long a hook may run before a warning is printed. Few of them take this long.
const WARN_AFTER: Duration = Duration::from_secs(10);

/// The time between SIGTERM and SIGKILL for a hook that has timed out. It is also how long to wait
/// after SIGKILL: a process that survives longer is stuck on a disk or belongs to another user.
const KILL_AFTER: Duration = Duration::from_secs(1);

/// How often `render` looks for newer content while a hook runs.
const NEWER_CONTENT_POLL: Duration = Duration::from_millis(500);

/// The exit code of a check or a reload that has timed out. timeout(1) uses the same.
const TIMED_OUT: i32 = 124;

/// Says whether there is other content to deal with than that for which a hook is running.
pub(super) type NewerContentProbe<'a> = &'a mut dyn FnMut() -> bool;

pub(super) struct RenderHooks<'a> {
    pub(super) runner: ChildCommandRunner<'a>,
    command_timeout: Option<Duration>,
    /// How long the next check may hold back newer content. It doubles with each check in a row
    /// that is stopped. Otherwise, a slow check of keys that keep changing would never finish, and
    /// the file would never be written.
    check_hold_back: Duration,
    reload: Option<RunningHook>,
    style: StderrMessageStyle,
}

impl<'a> RenderHooks<'a> {
    pub(super) fn new(
        runner: ChildCommandRunner<'a>,
        command_timeout: Option<Duration>,
        style: StderrMessageStyle,
    ) -> Self {
        Self { runner, command_timeout, check_hold_back: HOLD_BACK_MAX, reload: None, style }
    }

    pub(super) fn check(
        &mut self,
        line: &str,
        file: &Path,
        is_newer_waiting: NewerContentProbe<'_>,
    ) -> Result<CliExitCode, CliError> {
        // Send the check's output to stderr, because our stdout may carry the rendered text.
        let mut check = self.start("the check", &format!("exec >&2; {line}"), file)?;
        let hold_back = self.command_timeout.is_none().then_some(self.check_hold_back);
        let outdated_at = hold_back.map(|duration| check.began_at + duration);
        let mut is_outdated =
            || outdated_at.is_some_and(|at| Instant::now() >= at) && is_newer_waiting();
        let exit = check.wait(&mut is_outdated);
        self.check_hold_back =
            if exit.is_none() { self.check_hold_back * 2 } else { HOLD_BACK_MAX };
        let cause = ", and newer content is waiting (--command-timeout sets the limit)";
        Ok(verdict(exit.unwrap_or_else(|| check.time_out(cause)), self.runner.signals.ending()))
    }

    pub(super) fn is_reloading(&self) -> bool {
        self.reload.is_some()
    }

    pub(super) fn start_reload(&mut self, line: &str, file: &Path) -> Result<(), CliError> {
        assert!(!self.is_reloading(), "two reloads never overlap");
        self.reload = Some(self.start("the reload", line, file)?);
        Ok(())
    }

    /// Waits for the running reload, and returns its result. Returns `None` if there is no reload,
    /// or if it goes on while newer content is waiting.
    pub(super) fn await_reload(
        &mut self,
        is_newer_waiting: NewerContentProbe<'_>,
    ) -> Option<CliExitCode> {
        let reload = self.reload.as_mut()?;
        reload.command.forward_missed_stop();
        let exit = reload.wait(is_newer_waiting)?;
        self.reload = None;
        // A forwarded SIGHUP asks for no stop, so it leaves the exit code to the command.
        Some(verdict(exit, self.runner.signals.ending().filter(|signal| *signal != Signal::SIGHUP)))
    }

    /// Starts a shell command with `DISTDB_FILE` set to `file`.
    fn start(&self, name: &'static str, line: &str, file: &Path) -> Result<RunningHook, CliError> {
        // Pass an absolute path: some programs, such as nginx, resolve a relative one against their
        // own directory.
        let absolute = path::absolute(file).ok().filter(|_| file != Path::new("-"));
        let variables = [("DISTDB_FILE", absolute.as_deref().unwrap_or(file))];
        Ok(RunningHook {
            name,
            command: self.runner.start_other(&child::shell(line), &variables)?,
            began_at: Instant::now(),
            timeout: self.command_timeout,
            has_warned: false,
            style: self.style,
        })
    }
}

struct RunningHook {
    /// The hook's name in messages, such as "the reload".
    name: &'static str,
    command: DirectCommand,
    began_at: Instant,
    timeout: Option<Duration>,
    has_warned: bool,
    style: StderrMessageStyle,
}

impl RunningHook {
    /// Returns the hook's exit code once it has ended or timed out, or `None` once it
    /// `is_outdated`.
    fn wait(&mut self, is_outdated: NewerContentProbe<'_>) -> Option<CliExitCode> {
        let timeout_at = self.timeout.map(|timeout| self.began_at + timeout);
        loop {
            let poll_at = Instant::now() + NEWER_CONTENT_POLL;
            let until = timeout_at.map_or(poll_at, |at| at.min(poll_at));
            if let Some(exit) = self.command.wait_for_end(Some(until)) {
                return Some(exit);
            }
            if timeout_at.is_some_and(|at| Instant::now() >= at) {
                return Some(self.time_out(""));
            }
            if !self.has_warned && self.began_at.elapsed() >= WARN_AFTER {
                self.has_warned = true;
                self.note(&format!(
                    "warning: {} is still running after {}s, and changes wait for it \
                     (--command-timeout sets the limit)",
                    self.name,
                    WARN_AFTER.as_secs()
                ));
            }
            if is_outdated() {
                return None;
            }
        }
    }

    /// Stops the hook, and returns the exit code that stands for a timeout.
    fn time_out(&mut self, cause: &str) -> CliExitCode {
        self.note(&format!("{} has timed out{cause}; stopping it", self.name));
        self.command.stop(KILL_AFTER);
        self.command.wait_for_end(Some(Instant::now() + KILL_AFTER * 2));
        CliExitCode::of_code(Some(TIMED_OUT))
    }

    fn note(&self, message: &str) {
        CliOutputStreams::with_style(self.style).note(message);
    }
}

/// Returns the result of a hook. One that a signal has interrupted may exit with 0 from a trap,
/// without having done its work.
fn verdict(exit: CliExitCode, interruption: Option<Signal>) -> CliExitCode {
    let interruption = interruption.filter(|_| exit == CliExitCode::DONE);
    interruption.map_or(exit, |signal| CliExitCode::of_signal(signal as i32))
}
