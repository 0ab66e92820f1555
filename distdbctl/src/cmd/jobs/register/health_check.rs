//! The health check command of a service.

use std::os::fd::BorrowedFd;
use std::sync::mpsc::Sender;
use std::time::{Duration, Instant};

use crate::cmd::jobs::register::entry::ServiceEvent;
use crate::output::{CliOutputStreams, StderrMessageStyle};
use crate::process::repeated_check::RepeatedCheck;
use crate::process::waiting;

pub(super) struct ServiceHealthCheck {
    pub(super) line: String,
    pub(super) pause: Duration,
    pub(super) timeout: Duration,
    /// How many consecutive failed checks make a healthy service unhealthy.
    pub(super) failures: u32,
    pub(super) style: StderrMessageStyle,
}

impl ServiceHealthCheck {
    /// Runs the check repeatedly, and reports each change of health, until the pipe `stop` is
    /// closed.
    pub(super) fn repeat(&self, sender: &Sender<ServiceEvent>, stop: BorrowedFd<'_>) {
        let mut check = RepeatedCheck::new(self.line.clone(), self.timeout, self.style);
        let mut before = None;
        let mut failures = 0_u32;
        while !waiting::has_ended(stop) {
            let outcome = check.run(stop);
            if waiting::has_ended(stop) {
                return;
            }
            failures = if outcome.is_ok() { 0 } else { failures.saturating_add(1) };
            let is_healthy = outcome.is_ok() || before == Some(true) && failures < self.failures;
            if before.replace(is_healthy) != Some(is_healthy) {
                let _ = sender.send(ServiceEvent::Healthy(is_healthy));
                let verdict =
                    outcome.map_or_else(|why| format!("fails: {why}"), |()| "passes".into());
                CliOutputStreams::with_style(self.style).note(&format!("the check {verdict}"));
            }
            waiting::until_readable_by([stop], Instant::now().checked_add(self.pause));
        }
    }
}
