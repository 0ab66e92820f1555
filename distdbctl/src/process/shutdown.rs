//! Stops a command that has no guard.

use std::collections::BTreeSet;
use std::io;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::process::forward::ForwardedSignal;
use crate::process::helper::descendants;

/// How often we look whether the processes have ended. Only our own child signals that.
pub(crate) const LOOK_PAUSE: Duration = Duration::from_millis(20);

/// Ends a command and its descendants, so that the next run finds its ports and files free.
pub(crate) struct ProcessTreeShutdown {
    left: BTreeSet<Pid>,
    kill_at: Instant,
    has_killed: bool,
}

impl ProcessTreeShutdown {
    pub(crate) fn begin(command: Pid, grace_period: Duration) -> Self {
        let left = descendants::of(command).into_iter().chain([command]).collect();
        ForwardedSignal::to_group(Signal::SIGTERM).send(command);
        Self { left, kill_at: Instant::now() + grace_period, has_killed: false }
    }

    /// Whether a process has outlived the grace period.
    pub(crate) fn has_killed(&self) -> bool {
        self.has_killed
    }

    pub(crate) fn is_complete(&mut self) -> bool {
        // A zombie has no root directory.
        let is_gone = |pid: &Pid| {
            std::fs::read_link(format!("/proc/{pid}/root"))
                .is_err_and(|it| it.kind() == io::ErrorKind::NotFound)
        };
        self.left.retain(|pid| !is_gone(pid));
        if self.kill_at <= Instant::now() {
            self.left.extend(self.left.clone().into_iter().flat_map(descendants::of));
            self.left.retain(|pid| kill(*pid, Signal::SIGKILL).is_ok());
            self.has_killed |= !self.left.is_empty();
        }
        self.left.is_empty()
    }
}
