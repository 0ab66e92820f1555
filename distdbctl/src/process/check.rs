//! One run of a rollout's health check, whose variables differ from run to run.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::{BufRead, BufReader};
use std::process::{Child, Stdio};
use std::time::Duration;

use nix::libc::{STDIN_FILENO, STDOUT_FILENO};

use crate::helper_processes;
use crate::output::StderrMessageStyle;
use crate::process::boottime::BootClockInstant;
use crate::process::child;
use crate::process::helper::ChildSetup;
use crate::process::helper::guard::{GuardProcessReport, GuardProcessSettings};
use crate::process::run::RunSettings;
use crate::process::stopping::{CommandKind, KillDeadlines};

/// A health check in progress. It runs as the child of a helper process, the guard, which kills the
/// check and its descendants at the timeout. The guard also kills them once its stdin is closed, so
/// they don't outlive distdbctl.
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
        let run = RunSettings {
            kind: CommandKind::HealthCheck,
            stop_signal: None,
            deadlines: KillDeadlines { term_at: kill_at, kill_at },
            setup: ChildSetup::apart(style),
        };
        let settings =
            GuardProcessSettings { instructions: STDIN_FILENO, reports: STDOUT_FILENO, run };
        let mut command = settings.command(&child::shell(line));
        command.envs(variables).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let guard = helper_processes::spawn(&mut command).map_err(|error| error.to_string())?;
        Ok(Self { guard, kill_at })
    }

    pub(crate) fn is_running(&mut self) -> bool {
        matches!(self.guard.try_wait(), Ok(None))
    }

    /// Kills the check, if it is still running.
    pub(crate) fn cancel(&mut self) {
        self.guard.stdin = None;
    }

    /// Waits until the check has ended. `Err` says why it has failed.
    pub(crate) fn outcome(mut self) -> Result<(), String> {
        let _instructions = self.guard.stdin.take();
        // Wait for the guard, the helper process that runs the health check. Ignore errors: the
        // code that reaps orphans may have reaped it first. The check's exit code is read from the
        // guard's stdout, so it is not lost.
        let _ = self.guard.wait();
        let reports = self.guard.stdout.take().expect("it was piped");
        let mut lines = BufReader::new(reports).lines().map_while(Result::ok);
        let code = lines.find_map(|line| match serde_json::from_str(&line) {
            Ok(GuardProcessReport::Ended { code, .. }) => Some(code),
            Ok(_) | Err(_) => None,
        });
        match code {
            Some(0) => Ok(()),
            _ if BootClockInstant::now() >= self.kill_at => Err("it timed out".to_owned()),
            Some(code) => Err(format!("exit code {code}")),
            None => Err("its guard process has ended".to_owned()),
        }
    }
}
