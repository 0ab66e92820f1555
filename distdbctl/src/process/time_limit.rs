//! Runs a hook of `render`: warns if it hangs, and stops it if the user has set a time limit.

use std::ffi::{OsStr, OsString};
use std::process::Stdio;
use std::time::{Duration, Instant};

use crate::process::guarded::{GuardedCommand, UserCommand};
use crate::process::signals::UnixSignalReader;
use crate::process::stopping::{CommandKind, KillDeadlines};
use crate::process::waiting;
use crate::term::error::CliError;
use crate::term::exit::CliExitCode;
use crate::term::output::{CliOutputStreams, StderrMessageStyle};

/// A hook that runs this long is reported, because few checks and reloads do.
const WARN_AFTER: Duration = Duration::from_secs(10);

/// The time between SIGTERM and SIGKILL for a hook that has timed out. A process that outlives
/// SIGKILL by as much waits for a disk or belongs to another user, and is given up.
const KILL_AFTER: Duration = Duration::from_secs(1);

/// The exit code of a hook that has timed out, as with timeout(1).
const TIMED_OUT: i32 = 124;

/// The time limit of one run of a hook.
#[derive(Debug)]
pub(crate) struct CommandTimeLimit {
    /// The hook's name in messages, such as "the reload".
    hook_name: &'static str,
    /// `None` once the warning was printed.
    warn_at: Option<Instant>,
    /// `None` without `--command-timeout`.
    stop_at: Option<Instant>,
}

impl CommandTimeLimit {
    pub(crate) fn begin(hook_name: &'static str, timeout: Option<Duration>) -> Self {
        let now = Instant::now();
        let stop_at = timeout.map(|timeout| now + timeout);
        Self { hook_name, warn_at: Some(now + WARN_AFTER), stop_at }
    }

    /// Runs the hook `words` within this limit, and returns its exit code. Processes that it
    /// leaves behind keep running, unless it has timed out.
    pub(super) fn run(
        mut self,
        words: &[OsString],
        variables: &[(&str, impl AsRef<OsStr>)],
        signals: &UnixSignalReader,
        style: StderrMessageStyle,
    ) -> Result<CliExitCode, CliError> {
        let command = UserCommand { words, kind: CommandKind::Hook, stop_signal: None };
        let mut hook = GuardedCommand::start(command, KillDeadlines::never(), style, |guard| {
            guard.envs(variables.iter().map(|(name, value)| (name, value))).stdin(Stdio::null());
        })?;
        hook.allow_leftovers();
        let output = CliOutputStreams::with_style(style);
        let hook_name = self.hook_name;
        loop {
            let wake_at = self.warn_at.into_iter().chain(self.stop_at).min();
            if let Some(exit) = wait_for_end(&mut hook, signals, wake_at) {
                return exit;
            }
            let now = Instant::now();
            if self.warn_at.take_if(|at| *at <= now).is_some() {
                let seconds = WARN_AFTER.as_secs();
                output.note(&format!(
                    "warning: {hook_name} is still running after {seconds}s, and changes wait for \
                     it (--command-timeout sets the limit)"
                ));
            }
            if self.stop_at.is_some_and(|at| at <= now) {
                output.note(&format!("{hook_name} has timed out; stopping it"));
                hook.stop(KILL_AFTER);
                wait_for_end(&mut hook, signals, Some(now + KILL_AFTER * 2));
                return Ok(CliExitCode::of_code(Some(TIMED_OUT)));
            }
        }
    }
}

/// Forwards signals until the hook has ended, and returns its exit code. `None` at `deadline`.
fn wait_for_end(
    hook: &mut GuardedCommand,
    signals: &UnixSignalReader,
    deadline: Option<Instant>,
) -> Option<Result<CliExitCode, CliError>> {
    loop {
        if let Some(end) = hook.poll(|| signals.next()) {
            return Some(end.exit_without_lease());
        }
        if deadline.is_some_and(|at| at <= Instant::now()) {
            return None;
        }
        waiting::until_readable_by(hook.as_fd().into_iter().chain([signals.as_fd()]), deadline);
    }
}
