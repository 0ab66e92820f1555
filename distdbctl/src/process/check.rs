//! One run of a rollout's health check, whose variables differ from run to run.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io;
use std::os::fd::AsFd;
use std::process::{Child, Stdio};
use std::time::Duration;

use crate::process::boottime::BootClockInstant;
use crate::process::child;
use crate::process::helper::ChildSetup;
use crate::process::helper::guard::{GuardProcessSettings, KillDeadlines};
use crate::term::exit::CliExitCode;
use crate::term::output::StderrMessageStyle;

/// A guard ends it in time, with all that it starts; and at once if we die and its stdin ends.
pub(crate) struct RunningCheck {
    guard: Child,
    kill_at: BootClockInstant,
}

impl RunningCheck {
    pub(crate) fn start(
        line: &str,
        variables: &BTreeMap<String, OsString>,
        timeout: Duration,
        style: StderrMessageStyle,
    ) -> Result<Self, String> {
        let kill_at = BootClockInstant::now() + timeout;
        let stdin = io::stdin();
        let stdout = io::stdout();
        let deadlines = KillDeadlines { term_at: kill_at, kill_at };
        let pipes = (stdin.as_fd(), stdout.as_fd());
        let settings = GuardProcessSettings::new(pipes, deadlines, ChildSetup::apart(style));
        let mut command = settings.command(&child::shell(line));
        command.envs(variables).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        Ok(Self { guard: command.spawn().map_err(|error| error.to_string())?, kill_at })
    }

    pub(crate) fn is_running(&mut self) -> bool {
        matches!(self.guard.try_wait(), Ok(None))
    }

    /// Ends it, if it is still running.
    pub(crate) fn cancel(&mut self) {
        self.guard.stdin = None;
    }

    /// Waits for its end, and says why it has failed.
    pub(crate) fn outcome(mut self) -> Result<(), String> {
        let _orders = self.guard.stdin.take();
        match self.guard.wait().map(CliExitCode::of_child).map_err(|error| error.to_string())? {
            CliExitCode::DONE => Ok(()),
            _ if BootClockInstant::now() >= self.kill_at => Err("it timed out".to_owned()),
            exit => Err(format!("exit code {}", exit.code())),
        }
    }
}
