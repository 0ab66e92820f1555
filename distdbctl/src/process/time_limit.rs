//! Warns of a hook of `render` that hangs, and stops it if the user has set a time limit.

use std::time::{Duration, Instant};

use crate::process::direct::DirectCommand;
use crate::term::exit::CliExitCode;
use crate::term::output::CliOutputStreams;

/// How long a check or reload command of `render` may run before a warning is printed. Few of them
/// take this long.
const WARN_AFTER: Duration = Duration::from_secs(10);

/// The time between SIGTERM and SIGKILL for a check or reload command of `render` that has timed
/// out. It is also how long to wait after SIGKILL: a process that survives longer is stuck on a
/// disk or belongs to another user.
const KILL_AFTER: Duration = Duration::from_secs(1);

/// The exit code for a check or reload command of `render` that has timed out. timeout(1) uses the
/// same.
const TIMED_OUT: i32 = 124;

/// The time limit for one run of the `--check` or `--reload` command of `render`.
#[derive(Debug)]
pub(crate) struct CommandTimeLimit {
    /// The hook's name in messages, such as "the reload".
    hook_name: &'static str,
    /// When to warn that the hook is slow; `None` once the warning was printed.
    warn_at: Option<Instant>,
    /// When to stop the hook; `None` without `--command-timeout`.
    stop_at: Option<Instant>,
}

impl CommandTimeLimit {
    pub(crate) fn begin(hook_name: &'static str, timeout: Option<Duration>) -> Self {
        let now = Instant::now();
        let stop_at = timeout.map(|timeout| now + timeout);
        Self { hook_name, warn_at: Some(now + WARN_AFTER), stop_at }
    }

    /// Waits for `hook` within this limit, and returns its exit code.
    pub(super) fn enforce(
        mut self,
        hook: &mut DirectCommand,
        output: &CliOutputStreams,
    ) -> CliExitCode {
        let hook_name = self.hook_name;
        loop {
            let wake_at = self.warn_at.into_iter().chain(self.stop_at).min();
            if let Some(exit) = hook.wait_for_end(wake_at) {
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
                hook.wait_for_end(Some(now + KILL_AFTER * 2));
                return CliExitCode::of_code(Some(TIMED_OUT));
            }
        }
    }
}
