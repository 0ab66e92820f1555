//! The guard of a service's health checks. It runs the check once for each byte that it gets, and
//! ends each run in time, with all that the run has started. If its stdin ends, so does the run.
//!
//! One guard serves all runs and starts the shell itself, because each start of this program costs
//! more than a shell does. So no death signal ends a run whose guard is killed: the guard's parent
//! does that.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use nix::sys::prctl;
use nix::sys::signal::{SigSet, Signal};
use serde::{Deserialize, Serialize};

use crate::process::boottime::{BootClockInstant, BootClockTimer};
use crate::process::forward::ForwardedSignal;
use crate::process::helper::guard::GuardProcessReport;
use crate::process::helper::{CHECK_GUARD, ChildSetup, descendants, not_run};
use crate::process::stopping::LEFTOVER_KILL_AFTER;
use crate::process::waiting;
use crate::term::exit::CliExitCode;
use crate::term::helper_processes::pid_of;
use crate::term::inherited;

/// The settings that `register` passes to the guard on its command line.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct CheckGuardSettings {
    /// The time limit of each run of the check.
    pub(crate) timeout: Duration,
    pub(crate) setup: ChildSetup,
}

impl CheckGuardSettings {
    /// The guard, to be spawned with a socket as its stdin. It reports to that socket, too.
    pub(crate) fn command(&self, words: &[OsString]) -> Command {
        self.setup.command(CHECK_GUARD, self, words)
    }
}

/// Runs checks until its parent is gone.
pub(super) fn run(settings: &CheckGuardSettings, words: &[OsString]) -> CliExitCode {
    inherited::close_all();
    let outcome = CheckGuard::new(settings).and_then(|mut guard| guard.serve(words));
    descendants::end(BootClockInstant::now());
    if outcome.is_ok() { CliExitCode::DONE } else { CliExitCode::BROKEN }
}

struct CheckGuard {
    parent: File,
    /// Readable after a child has ended, and after a signal that we ignore.
    child_signals: UnixStream,
    alarm: BootClockTimer,
    timeout: Duration,
}

impl CheckGuard {
    fn new(settings: &CheckGuardSettings) -> io::Result<Self> {
        prctl::set_child_subreaper(true)?;
        // The checks inherit our mask. They don't inherit a handler.
        settings.setup.blocked_signals.unblock()?;
        SigSet::from(Signal::SIGCHLD).thread_unblock()?;
        let (child_signals, sender) = UnixStream::pair()?;
        // `pkill distdbctl` also reaches us, and we must outlive our parent to end the run.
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

    /// Returns when the run has no process left; with `None` if it had to be ended.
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
                ForwardedSignal::to_group(Signal::SIGKILL).send(pid_of(&check));
                descendants::end(BootClockInstant::now());
                return Ok(None);
            }
            let child_signals = self.child_signals.as_fd();
            waiting::until_readable([self.parent.as_fd(), child_signals, self.alarm.as_fd()]);
            // It never ends; this empties it.
            waiting::has_ended(child_signals);
        }
    }

    fn report(&mut self, report: &GuardProcessReport) -> io::Result<()> {
        self.parent.write_all(&report.to_line())
    }
}
