//! Warns of a command that hangs, and ends it if the user has set a limit.

use std::thread;
use std::time::{Duration, Instant};

use crate::process::helper::LaunchedChild;
use crate::process::shutdown::{LOOK_PAUSE, ProcessTreeShutdown};
use crate::term::exit::CliExitCode;
use crate::term::output::{CliOutputStreams, StderrMessageStyle};

/// Few checks and reloads take this long.
const WARN_AFTER: Duration = Duration::from_secs(10);

/// The time between SIGTERM and SIGKILL. What outlives that by as much waits for a disk.
const GRACE: Duration = Duration::from_secs(1);

/// As with timeout(1).
const TIMED_OUT: i32 = 124;

#[derive(Debug)]
pub(crate) struct CommandTimeLimit {
    /// The command's name in messages.
    what: &'static str,
    warn_at: Option<Instant>,
    end_at: Option<Instant>,
}

impl CommandTimeLimit {
    pub(crate) fn begin(what: &'static str, timeout: Option<Duration>) -> Self {
        let now = Instant::now();
        Self { what, warn_at: Some(now + WARN_AFTER), end_at: timeout.map(|it| now + it) }
    }

    pub(super) fn wake_at(&self) -> Option<Instant> {
        self.warn_at.into_iter().chain(self.end_at).min()
    }

    /// Returns an exit code if it has ended the command.
    pub(super) fn enforce(
        &mut self,
        launched: &mut LaunchedChild,
        style: StderrMessageStyle,
    ) -> Option<CliExitCode> {
        let now = Instant::now();
        let what = self.what;
        let output = CliOutputStreams::with_style(style);
        if self.warn_at.take_if(|at| *at <= now).is_some() {
            let seconds = WARN_AFTER.as_secs();
            output.note(&format!(
                "warning: {what} is still running after {seconds}s, and changes wait for it \
                 (--command-timeout sets the limit)"
            ));
        }
        self.end_at.filter(|at| *at <= now)?;
        output.note(&format!("{what} has timed out; stopping it"));
        let mut shutdown = ProcessTreeShutdown::begin(launched.pid, GRACE);
        while !(shutdown.is_complete() && matches!(launched.process.try_wait(), Ok(Some(_))))
            && now.elapsed() < GRACE * 2
        {
            thread::sleep(LOOK_PAUSE);
        }
        Some(CliExitCode::of_code(Some(TIMED_OUT)))
    }
}
