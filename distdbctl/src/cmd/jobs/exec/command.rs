//! The command of `exec --restart`. Signals are forwarded to it during every wait.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::fd::BorrowedFd;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, killpg};

use crate::cmd::jobs::exec::ExecArgs;
use crate::process::forward::ForwardedSignal;
use crate::process::helper::{ChildLaunchSpec, ChildSetup, LaunchedChild, descendants, not_run};
use crate::process::shutdown::{LOOK_PAUSE, ProcessTreeShutdown};
use crate::process::signals::UnixSignalReader;
use crate::process::{child, waiting};
use crate::term::error::CliError;
use crate::term::exit::CliExitCode;
use crate::term::output::CliOutputStreams;

pub(super) const RESTARTING: &str = "the variables have changed; restarting the command";
pub(super) const KEPT: &str = "the command keeps its old variables";

/// Killed processes that are still there after this long are zombies, which hold no ports.
const KILL_MAX: Duration = Duration::from_secs(1);

pub(super) struct RestartableCommand<'a> {
    args: &'a ExecArgs,
    signals: &'static UnixSignalReader,
    output: &'a CliOutputStreams,
    variables: BTreeMap<String, OsString>,
    launched: LaunchedChild,
    started_at: Instant,
    exit: Option<CliExitCode>,
    /// Whether a signal has asked us to stop. Then the command is not started again.
    is_ending: bool,
}

impl<'a> RestartableCommand<'a> {
    pub(super) fn start(
        args: &'a ExecArgs,
        variables: BTreeMap<String, OsString>,
        signals: &'static UnixSignalReader,
        output: &'a CliOutputStreams,
    ) -> Result<Self, CliError> {
        let setup = ChildSetup::new(output.style());
        let launched = ChildLaunchSpec::spawn(setup, Signal::SIGTERM, &args.command, |command| {
            command.envs(&variables);
        });
        let launched = launched.map_err(|error| not_run(&args.command[0], &error))?;
        let started_at = Instant::now();
        let mut command = Self {
            args,
            signals,
            output,
            variables,
            launched,
            started_at,
            exit: None,
            is_ending: false,
        };
        command.poll();
        Ok(command)
    }

    pub(super) fn variables(&self) -> &BTreeMap<String, OsString> {
        &self.variables
    }

    pub(super) fn started_at(&self) -> Instant {
        self.started_at
    }

    pub(super) fn exit(&self) -> Option<CliExitCode> {
        self.exit
    }

    pub(super) fn is_ending(&self) -> bool {
        self.is_ending
    }

    /// Whether it runs, and is meant to go on.
    pub(super) fn is_running(&self) -> bool {
        self.exit.is_none() && !self.is_ending
    }

    /// Says why it could not be started with these variables.
    pub(super) fn check_start(&self, variables: &BTreeMap<String, OsString>) -> Result<(), String> {
        child::check_start(&self.args.command, variables, self.output.style())
            .map_err(|error| error.message)
    }

    /// Waits for a signal, the end of a child, `fd` or `until`.
    pub(super) fn wait(&mut self, fd: Option<BorrowedFd<'_>>, until: Option<Instant>) {
        waiting::until_readable_by([self.signals.as_fd()].into_iter().chain(fd), until);
        self.poll();
    }

    /// Ends it and its descendants.
    pub(super) fn stop(&mut self) {
        let pid = self.launched.pid;
        let began = Instant::now();
        if self.exit.is_none() {
            let mut shutdown = ProcessTreeShutdown::begin(pid, self.args.kill_after);
            while !shutdown.is_complete() || self.exit.is_none() {
                self.wait(None, Some(Instant::now() + LOOK_PAUSE));
            }
            if shutdown.has_killed() {
                self.output.note(
                    "warning: the command did not end within --kill-after, and was killed; allow \
                     for its shutdown, and for any --drain",
                );
            }
        } else {
            // Its orphans are known only by their process group.
            while killpg(pid, Signal::SIGKILL).is_ok() && began.elapsed() < KILL_MAX {
                self.wait(None, Some(Instant::now() + LOOK_PAUSE));
            }
        }
        reap_orphans();
    }

    /// Starts it again after [`Self::stop`], unless we are ending. Returns whether it has.
    pub(super) fn restart(
        &mut self,
        variables: BTreeMap<String, OsString>,
    ) -> Result<bool, CliError> {
        self.poll();
        if self.is_ending {
            return Ok(false);
        }
        *self = Self::start(self.args, variables, self.signals, self.output)?;
        Ok(true)
    }

    /// Waits for its end.
    pub(super) fn finish(mut self) -> CliExitCode {
        loop {
            if let Some(exit) = self.exit {
                reap_orphans();
                return exit;
            }
            self.wait(None, None);
        }
    }

    /// Forwards the signals that have come, and notices its exit.
    pub(super) fn poll(&mut self) {
        let running = self.launched.gate.is_none().then_some(self.launched.pid);
        self.note_exit();
        while let Some(received) = self.signals.next() {
            self.is_ending |= received.asks_to_stop();
            if let (Some(forward), None) = (ForwardedSignal::of(received, running), self.exit) {
                forward.send(self.launched.pid);
            }
        }
        self.launched.gate = None;
        self.note_exit();
    }

    fn note_exit(&mut self) {
        let status = self.launched.process.try_wait().transpose();
        self.exit = status.map(|it| it.map_or(CliExitCode::BROKEN, CliExitCode::of_child));
    }
}

/// The new variables, or why a running command is better off without them.
pub(super) fn usable(
    variables: Result<BTreeMap<String, OsString>, CliError>,
) -> Result<BTreeMap<String, OsString>, String> {
    match variables {
        Ok(new) if new.is_empty() => Err("no variables are left".to_owned()),
        outcome => outcome.map_err(|error| error.message),
    }
}

/// In a container, what a run leaves behind becomes our children.
fn reap_orphans() {
    if std::process::id() == 1 {
        descendants::reap();
    }
}
