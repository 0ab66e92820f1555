//! The health check command of a service.

use std::os::fd::AsFd;
use std::process::Stdio;
use std::sync::mpsc::Sender;
use std::time::Duration;
use std::{io, thread};

use crate::cmd::jobs::register::entry::ServiceEvent;
use crate::process::boottime::BootClockInstant;
use crate::process::child;
use crate::process::helper::ChildSetup;
use crate::process::helper::guard::{GuardProcessSettings, KillDeadlines};
use crate::term::exit::CliExitCode;
use crate::term::output::{CliOutputStreams, StderrMessageStyle};

pub(super) struct ServiceHealthCheck {
    pub(super) line: String,
    pub(super) pause: Duration,
    pub(super) timeout: Duration,
    /// So many failures in a row make a healthy service unhealthy.
    pub(super) failures: u32,
    pub(super) style: StderrMessageStyle,
}

impl ServiceHealthCheck {
    /// Reports each change of the service's health.
    pub(super) fn repeat(&self, sender: &Sender<ServiceEvent>) {
        let (mut before, mut failures) = (None, 0_u32);
        loop {
            let outcome = self.run();
            failures = if outcome.is_ok() { 0 } else { failures.saturating_add(1) };
            let is_healthy = outcome.is_ok() || before == Some(true) && failures < self.failures;
            if before.replace(is_healthy) != Some(is_healthy) {
                let _ = sender.send(ServiceEvent::Healthy(is_healthy));
                let verdict =
                    outcome.map_or_else(|why| format!("fails: {why}"), |()| "passes".into());
                CliOutputStreams::with_style(self.style).note(&format!("the check {verdict}"));
            }
            thread::sleep(self.pause);
        }
    }

    /// A guard ends it in time, with all that it starts; and at once if we die and its stdin ends.
    fn run(&self) -> Result<(), String> {
        let (kill_at, (stdin, stdout)) =
            (BootClockInstant::now() + self.timeout, (io::stdin(), io::stdout()));
        let deadlines = KillDeadlines { term_at: kill_at, kill_at };
        let settings = GuardProcessSettings::new(
            (stdin.as_fd(), stdout.as_fd()),
            deadlines,
            ChildSetup::apart(self.style),
        );
        let mut command = settings.command(&child::shell(&self.line));
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        let mut guard = command.spawn().map_err(|error| error.to_string())?;
        let _orders = guard.stdin.take();
        match guard.wait().map(CliExitCode::of_child).map_err(|error| error.to_string())? {
            CliExitCode::DONE => Ok(()),
            _ if BootClockInstant::now() >= kill_at => Err("it timed out".to_owned()),
            exit => Err(format!("exit code {}", exit.code())),
        }
    }
}
