//! The guard process of a service's health checks. It runs the check once for each byte on its
//! stdin, and at the timeout kills the check with all its descendants. If stdin is closed, it kills
//! them at once.
//!
//! One guard serves all runs and starts the shell itself, because starting this program costs more
//! than starting a shell. The check therefore has no parent-death signal: if the guard is killed,
//! the guard's parent kills the check.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use nix::sys::prctl;
use nix::sys::signal::{SigSet, Signal, killpg};
use serde::{Deserialize, Serialize};

use crate::error::exit::CliExitCode;
use crate::files::inherited;
use crate::helper_processes::pid_of;
use crate::process::boottime::{BootClockInstant, BootClockTimer};
use crate::process::helper::guard::GuardProcessReport;
use crate::process::helper::{CHECK_GUARD, ChildSetup, descendants, not_run};
use crate::process::stopping::LEFTOVER_KILL_AFTER;
use crate::process::waiting;

/// The settings of the guard process that runs the health checks of `register`. They are passed on
/// its command line.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct CheckGuardSettings {
    /// The time limit of each execution of the health check.
    pub(crate) timeout: Duration,
    pub(crate) setup: ChildSetup,
}

impl CheckGuardSettings {
    /// Builds the command line of the guard process that runs the health check `words`. Spawn it
    /// with a socket as its stdin, on which it receives requests and sends results.
    pub(crate) fn command(&self, words: &[OsString]) -> Command {
        self.setup.command(CHECK_GUARD, self, words)
    }
}

/// The main function of the guard process for health checks. It runs the check `words` each time
/// its parent requests it, until the parent is gone.
pub(super) fn run(settings: &CheckGuardSettings, words: &[OsString]) -> CliExitCode {
    inherited::close_all();
    let outcome = CheckGuard::new(settings).and_then(|mut guard| guard.serve(words));
    descendants::end(BootClockInstant::now());
    if outcome.is_ok() { CliExitCode::DONE } else { CliExitCode::BROKEN }
}

struct CheckGuard {
    parent: File,
    /// A self-pipe that the signal handlers write to, so that SIGCHLD wakes up the wait for the
    /// health check. SIGTERM, SIGINT and SIGHUP also only wake it up, and don't end this process.
    child_signals: UnixStream,
    alarm: BootClockTimer,
    timeout: Duration,
}

impl CheckGuard {
    fn new(settings: &CheckGuardSettings) -> io::Result<Self> {
        prctl::set_child_subreaper(true)?;
        // Unblock the signals that distdbctl has blocked, because the health checks would inherit
        // the signal mask. This process uses handlers instead, which are reset on exec.
        settings.setup.blocked_signals.unblock()?;
        SigSet::from(Signal::SIGCHLD).thread_unblock()?;
        let (child_signals, sender) = UnixStream::pair()?;
        // Catch the terminating signals too, so that they don't kill this guard process. `pkill
        // distdbctl` signals both the guard and its parent, and the guard must survive to kill the
        // running health check.
        for signal in [Signal::SIGCHLD, Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP] {
            signal_hook::low_level::pipe::register(signal as i32, sender.try_clone()?)?;
        }
        let parent = io::stdin().as_fd().try_clone_to_owned()?.into();
        let alarm = BootClockTimer::new().map_err(io::Error::other)?;
        Ok(Self { parent, child_signals, alarm, timeout: settings.timeout })
    }

    fn serve(&mut self, words: &[OsString]) -> io::Result<()> {
        let [program, arguments @ ..] = words else { return Ok(()) };
        let mut command = Command::new(program);
        command.args(arguments).process_group(0);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        while self.parent.read(&mut [0])? > 0 {
            let exit = match command.spawn() {
                Ok(check) => self.supervise(check)?,
                Err(error) => Some(not_run(program, &error).exit()),
            };
            let code = exit.unwrap_or(CliExitCode::of_signal(Signal::SIGKILL as i32)).code();
            let is_late = exit.is_none();
            self.report(&GuardProcessReport::Ended { code, is_late })?;
        }
        Ok(())
    }

    /// Waits until the health check and its descendants are gone. Returns the check's exit code, or
    /// `None` if it was killed because it timed out or this process's parent is gone.
    fn supervise(&mut self, mut check: Child) -> io::Result<Option<CliExitCode>> {
        let kill_at = BootClockInstant::now() + self.timeout;
        self.report(&GuardProcessReport::Started(pid_of(&check).as_raw()))?;
        self.alarm.set(kill_at)?;
        loop {
            if let Some(status) = check.try_wait()? {
                descendants::end((BootClockInstant::now() + LEFTOVER_KILL_AFTER).min(kill_at));
                return Ok(Some(CliExitCode::of_child(status)));
            }
            if BootClockInstant::now() >= kill_at || waiting::has_ended(self.parent.as_fd()) {
                let _ = killpg(pid_of(&check), Signal::SIGKILL);
                descendants::end(BootClockInstant::now());
                return Ok(None);
            }
            let child_signals = self.child_signals.as_fd();
            waiting::until_readable([self.parent.as_fd(), child_signals, self.alarm.as_fd()]);
            // Drain the self-pipe that the signal handlers write to, so that the next wait blocks
            // again. `has_ended` discards the pending bytes; its result is not needed.
            waiting::has_ended(child_signals);
        }
    }

    fn report(&mut self, report: &GuardProcessReport) -> io::Result<()> {
        self.parent.write_all(&report.to_line())
    }
}
