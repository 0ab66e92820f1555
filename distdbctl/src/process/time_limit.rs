//! Warns of a hook of `render` that hangs, and stops it at its time limit.

use std::time::{Duration, Instant};

use crate::error::exit::CliExitCode;
use crate::output::CliOutputStreams;
use crate::process::direct::DirectCommand;

/// How long a check or reload command of `render` may run before a warning is printed. Few of them
/// take this long.
const WARN_AFTER: Duration = Duration::from_secs(10);

/// The time between SIGTERM and SIGKILL for a check or reload command of `render` that has timed
/// out. It is also how long to wait after SIGKILL: a process that survives longer is stuck on a
/// disk or belongs to another user.
const KILL_AFTER: Duration = Duration::from_secs(1);

/// How often `render` looks for newer content while an overdue check or reload command runs.
const NEWER_CONTENT_POLL: Duration = Duration::from_millis(500);

/// The time limit for one run of the `--check` or `--reload` command of `render`.
pub(crate) struct CommandTimeLimit<'a> {
    /// The hook's name in messages, such as "the reload".
    pub(crate) hook_name: &'static str,
    pub(crate) duration: Duration,
    /// With this function, a hook that has run for `duration` is stopped only once the function
    /// says that newer content is waiting for the hook's end.
    pub(crate) is_newer_waiting: Option<&'a mut dyn FnMut() -> bool>,
}

impl CommandTimeLimit<'_> {
    /// Waits for `hook` within this limit. Returns its exit code, or `None` if it was stopped.
    pub(super) fn enforce(
        self,
        hook: &mut DirectCommand,
        output: &CliOutputStreams,
    ) -> Option<CliExitCode> {
        let Self { hook_name, duration, is_newer_waiting } = self;
        let began = Instant::now();
        if duration > WARN_AFTER && hook.wait_for_end(Some(began + WARN_AFTER)).is_none() {
            let seconds = WARN_AFTER.as_secs();
            output.note(&format!(
                "warning: {hook_name} is still running after {seconds}s, and changes wait for it \
                 (--command-timeout sets the limit)"
            ));
        }
        let mut exit = hook.wait_for_end(Some(began + duration));
        let mut cause = "";
        if let Some(is_newer_waiting) = is_newer_waiting {
            cause = ", and newer content is waiting (--command-timeout sets the limit)";
            let mut is_outdated = false;
            while exit.is_none() && !is_outdated {
                is_outdated = is_newer_waiting();
                let pause = if is_outdated { Duration::ZERO } else { NEWER_CONTENT_POLL };
                exit = hook.wait_for_end(Some(Instant::now() + pause));
            }
        }
        if exit.is_none() {
            output.note(&format!("{hook_name} has timed out{cause}; stopping it"));
            hook.stop(KILL_AFTER);
            hook.wait_for_end(Some(Instant::now() + KILL_AFTER * 2));
        }
        exit
    }
}
