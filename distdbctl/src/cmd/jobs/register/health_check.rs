//! The health check command of a service.

use std::collections::BTreeMap;
use std::sync::mpsc::Sender;
use std::thread;
use std::time::Duration;

use crate::cmd::jobs::register::entry::ServiceEvent;
use crate::process::check::RunningCheck;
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
        let mut before = None;
        let mut failures = 0_u32;
        loop {
            let outcome =
                RunningCheck::start(&self.line, &BTreeMap::new(), self.timeout, self.style)
                    .and_then(RunningCheck::outcome);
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
}
