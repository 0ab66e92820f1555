//! A health check that one long-lived [guard](super::helper::check_guard) process runs repeatedly.

use std::io::{self, BufRead, BufReader, Write};
use std::net::Shutdown;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::process::{Child, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;

use crate::helper_processes::pid_of;
use crate::output::StderrMessageStyle;
use crate::process::helper::ChildSetup;
use crate::process::helper::check_guard::CheckGuardSettings;
use crate::process::helper::guard::GuardProcessReport;
use crate::process::{child, waiting};

/// A health check, and the long-lived guard process that runs it on request. Dropping this ends
/// that process, and any check in progress.
pub(crate) struct RepeatedCheck {
    line: String,
    settings: CheckGuardSettings,
    guard: Option<CheckGuardLink>,
}

impl RepeatedCheck {
    pub(crate) fn new(line: String, timeout: Duration, style: StderrMessageStyle) -> Self {
        let settings = CheckGuardSettings { timeout, setup: ChildSetup::apart(style) };
        Self { line, settings, guard: None }
    }

    /// Runs the check once; `Err` says why it has failed. Closing the pipe `stop` aborts the check.
    pub(crate) fn run(&mut self, stop: BorrowedFd<'_>) -> Result<(), String> {
        self.guard.take_if(CheckGuardLink::has_ended);
        let guard = match &mut self.guard {
            Some(guard) => guard,
            none => {
                let started = CheckGuardLink::start(&self.settings, &self.line);
                none.insert(started.map_err(|error| error.to_string())?)
            }
        };
        guard.run(stop).unwrap_or_else(|| {
            self.guard = None;
            Err("its guard process has ended".to_owned())
        })
    }
}

struct CheckGuardLink {
    process: Child,
    socket: BufReader<UnixStream>,
    /// The process group of the check that is running, if any.
    running: Option<Pid>,
}

impl CheckGuardLink {
    fn start(settings: &CheckGuardSettings, line: &str) -> io::Result<Self> {
        let (ours, theirs) = UnixStream::pair()?;
        let mut command = settings.command(&child::shell(line));
        command.stdin(OwnedFd::from(theirs)).stdout(Stdio::null()).stderr(Stdio::null());
        Ok(Self { process: command.spawn()?, socket: BufReader::new(ours), running: None })
    }

    fn has_ended(&mut self) -> bool {
        !matches!(self.process.try_wait(), Ok(None))
    }

    /// Asks the guard process to run the health check once, and waits for the result. Returns
    /// `None` if the guard has died, or the pipe `stop` is closed.
    fn run(&mut self, stop: BorrowedFd<'_>) -> Option<Result<(), String>> {
        self.socket.get_mut().write_all(b"\n").ok()?;
        loop {
            match self.next_report(stop)? {
                GuardProcessReport::Started(pid) => self.running = Some(Pid::from_raw(pid)),
                GuardProcessReport::CommandEnded(_)
                | GuardProcessReport::Notice(..)
                | GuardProcessReport::JobSessions(_)
                | GuardProcessReport::Signalled
                | GuardProcessReport::Stays => {}
                GuardProcessReport::Ended { code, is_late } => {
                    self.running = None;
                    return Some(match code {
                        _ if is_late => Err("it timed out".to_owned()),
                        0 => Ok(()),
                        _ => Err(format!("exit code {code}")),
                    });
                }
            }
        }
    }

    fn next_report(&mut self, stop: BorrowedFd<'_>) -> Option<GuardProcessReport> {
        if self.socket.buffer().is_empty() {
            waiting::until_readable([self.socket.get_ref().as_fd(), stop]);
        }
        if waiting::has_ended(stop) {
            return None;
        }
        let mut line = String::new();
        self.socket.read_line(&mut line).ok()?;
        serde_json::from_str(&line).ok()
    }
}

impl Drop for CheckGuardLink {
    fn drop(&mut self) {
        // Kill the health check in progress, if any. Its guard process can't do so if it was killed
        // itself.
        if let Some(group) = self.running {
            let _ = killpg(group, Signal::SIGKILL);
        }
        if !self.has_ended() {
            let _ = self.socket.get_ref().shutdown(Shutdown::Both);
            // Resume the guard process in case it is suspended. Otherwise it could not exit, and
            // `wait` would hang.
            let _ = kill(pid_of(&self.process), Signal::SIGCONT);
            let _ = self.process.wait();
        }
    }
}
