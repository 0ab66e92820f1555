//! The guard of a command that runs under a lock. It is a separate process that survives the lock
//! holder, and terminates the command before another client can acquire the lock.
//!
//! The holder may be stopped, or be killed with a signal that it can't catch; so the command is the
//! guard's child, not the holder's. The holder sends the guard the deadline until which the lock is
//! safe. Unless a later deadline arrives, the guard terminates the command by then.
//!
//! ```text
//!  holder                     guard                      command
//!    | starts, with deadlines   |                           |
//!    |------------------------->| starts                    |
//!    | started                  |-------------------------->|
//!    |<-------------------------|                           |
//!    | begin                    | lets it begin             |
//!    |------------------------->|-------------------------->|
//!    | later deadlines, signals | signals                   |
//!    |------------------------->|-------------------------->|
//!    |                          | a deadline passes: TERM, then KILL to all descendants
//!    |                          |-------------------------->|
//!    | ended                    | it and its children end   |
//!    |<-------------------------|<--------------------------|
//! ```
//!
//! If the holder or the guard dies, the command is terminated at once.
//!
//! The guard is never in the process group of a running command, or of the holder: a signal that
//! stops or kills a whole job does not reach it.

use std::ffi::OsString;
use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::process::Command;
use std::time::Duration;

use common::ops::failure::{ErrorCode, Failure};
use nix::errno::Errno;
use nix::libc::O_NONBLOCK;
use nix::sys::prctl;
use nix::sys::signal::Signal;
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::setsid;
use serde::{Deserialize, Serialize};

use crate::process::boottime::{BootClockInstant, BootClockTimer};
use crate::process::forward::ForwardedSignal;
use crate::process::helper::{
    self, ChildLaunchSpec, ChildSetup, GUARD, LaunchedChild, descendants, take_over,
};
use crate::process::signals::UnixSignalReader;
use crate::process::waiting;
use crate::term::exit::CliExitCode;
use crate::term::output::{CliOutputStreams, StderrMessageStyle};

/// How long the command's leftover processes get to exit.
pub(super) const GRACE: Duration = Duration::from_secs(1);

/// Until when a command may run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KillDeadlines {
    /// When the command gets SIGTERM.
    pub(crate) term_at: BootClockInstant,
    /// When the command gets SIGKILL.
    pub(crate) kill_at: BootClockInstant,
}

/// What the guard must know.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct GuardProcessSettings {
    /// The descriptor that orders come from.
    orders: i32,
    /// The descriptor that reports go to.
    reports: i32,
    deadlines: KillDeadlines,
    setup: ChildSetup,
}

impl GuardProcessSettings {
    pub(crate) fn new(
        (orders, reports): (BorrowedFd<'_>, BorrowedFd<'_>),
        deadlines: KillDeadlines,
        setup: ChildSetup,
    ) -> Self {
        let orders = orders.as_raw_fd();
        let reports = reports.as_raw_fd();
        Self { orders, reports, deadlines, setup }
    }

    /// The guard of a command, to be spawned.
    pub(crate) fn command(&self, words: &[OsString]) -> Command {
        self.setup.command(GUARD, self, words)
    }
}

/// A message from the holder to the guard, on one line.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum GuardProcessInstruction {
    /// The lock is safe for longer.
    Until(KillDeadlines),
    Signal(ForwardedSignal),
    /// The signals from before the report of the start are forwarded; the command may begin.
    Begin,
}

/// A message from the guard to the holder, on one line.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum GuardProcessReport {
    /// The process of the command exists, with this pid.
    Started(i32),
    /// The command and all its descendants have ended.
    Ended {
        /// The command's exit code.
        code: u8,
        /// Whether the guard has ended it.
        is_late: bool,
        /// The processes that the command left behind, and the guard has ended.
        leftovers: Option<String>,
    },
}

impl GuardProcessReport {
    pub(super) fn to_line(&self) -> Vec<u8> {
        let mut line = serde_json::to_vec(self).expect("numbers serialize");
        line.push(b'\n');
        line
    }
}

/// Guards a command until it has ended.
pub(crate) fn run(settings: &GuardProcessSettings, words: &[OsString]) -> CliExitCode {
    if BootClockInstant::now() >= settings.deadlines.kill_at {
        // The holder was paused before it started us: another may have the lock by now.
        return CliExitCode::LEASE_LOST;
    }
    match LockGuardProcess::begin(settings, words) {
        Ok(guard) => guard.watch(),
        Err(error) => {
            let program = words.first().cloned().unwrap_or_default();
            CliOutputStreams::with_style(settings.setup.style)
                .fail(&helper::not_run(&program, &error))
        }
    }
}

struct LockGuardProcess {
    orders: File,
    /// The beginning of an order whose end has not come.
    line: Vec<u8>,
    reports: File,
    signals: &'static UnixSignalReader,
    alarm: BootClockTimer,
    deadlines: KillDeadlines,
    command: LaunchedChild,
    may_begin: bool,
    style: StderrMessageStyle,
    /// Whether the command was terminated because its time was over.
    is_late: bool,
}

impl LockGuardProcess {
    fn begin(settings: &GuardProcessSettings, words: &[OsString]) -> io::Result<Self> {
        let mut reading = OpenOptions::new();
        let mut writing = OpenOptions::new();
        let orders = take_over(settings.orders, reading.read(true).custom_flags(O_NONBLOCK))?;
        let reports = take_over(settings.reports, writing.write(true).custom_flags(O_NONBLOCK))?;
        prctl::set_child_subreaper(true)?;
        let signals = UnixSignalReader::catch();
        let alarm = BootClockTimer::new();
        let signals = signals.map_err(io::Error::other)?;
        let alarm = alarm.map_err(io::Error::other)?;
        let command =
            ChildLaunchSpec::spawn(settings.setup.clone(), Signal::SIGKILL, words, |_| {})?;
        if settings.setup.shares_group {
            // Not just a new group: a parent in another group of the same session would keep the
            // job from ever being orphaned, and Ctrl-Z would stop it where no shell can resume it.
            setsid()?;
        }
        let mut guard = Self {
            orders,
            line: Vec::new(),
            reports,
            signals,
            alarm,
            deadlines: settings.deadlines,
            command,
            may_begin: false,
            style: settings.setup.style,
            is_late: false,
        };
        guard.report(&GuardProcessReport::Started(guard.command.pid.as_raw()));
        Ok(guard)
    }

    fn watch(mut self) -> CliExitCode {
        let exit = loop {
            if !self.take_orders() {
                self.kill();
                return CliExitCode::BROKEN;
            }
            self.enforce_deadlines();
            if self.may_begin && !self.is_late {
                self.command.gate = None;
            }
            if let Some(exit) = self.reap() {
                break exit;
            }
            self.wait();
        };
        let grace = if self.is_late { Duration::ZERO } else { GRACE };
        let leftovers = if self.is_late { None } else { descendants::describe() };
        descendants::end((BootClockInstant::now() + grace).min(self.deadlines.kill_at));
        self.report(&GuardProcessReport::Ended {
            code: exit.code(),
            is_late: self.is_late,
            leftovers,
        });
        exit
    }

    /// Waits until there is something to do.
    fn wait(&self) {
        let KillDeadlines { term_at, kill_at } = self.deadlines;
        let now = BootClockInstant::now();
        let next = if self.is_late { kill_at } else { term_at };
        // What was killed and lives on is killed again and again.
        let _ = self.alarm.set(next.max(now + Duration::from_millis(5)));
        waiting::until_readable([self.orders.as_fd(), self.signals.as_fd(), self.alarm.as_fd()]);
        while self.signals.next().is_some() {}
    }

    /// Does what the holder says; `false` if it is gone.
    fn take_orders(&mut self) -> bool {
        let mut buffer = [0; 4096];
        loop {
            match self.orders.read(&mut buffer) {
                Ok(0) => return false,
                Ok(read) => self.line.extend_from_slice(&buffer[..read]),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return self.obey() && error.kind() == ErrorKind::WouldBlock,
            }
        }
    }

    /// Does what whole lines say; `false` if one can't be understood.
    fn obey(&mut self) -> bool {
        while let Some(end) = memchr::memchr(b'\n', &self.line) {
            let line: Vec<_> = self.line.drain(..=end).collect();
            match serde_json::from_slice(&line) {
                Ok(GuardProcessInstruction::Until(deadlines)) if !self.is_late => {
                    self.deadlines = deadlines;
                }
                // There is no way back from there, only a shorter one ahead.
                Ok(GuardProcessInstruction::Until(KillDeadlines { kill_at, .. })) => {
                    self.deadlines.kill_at = self.deadlines.kill_at.min(kill_at);
                }
                Ok(GuardProcessInstruction::Signal(forward)) => forward.send(self.command.pid),
                Ok(GuardProcessInstruction::Begin) => self.may_begin = true,
                Err(_) => return false,
            }
        }
        true
    }

    fn enforce_deadlines(&mut self) {
        let now = BootClockInstant::now();
        if now >= self.deadlines.kill_at {
            self.is_late = true;
            self.signal(Signal::SIGKILL);
            descendants::signal(Signal::SIGKILL);
        } else if now >= self.deadlines.term_at && !self.is_late {
            self.is_late = true;
            self.signal(Signal::SIGTERM);
        }
    }

    fn signal(&self, signal: Signal) {
        ForwardedSignal::to_group(signal).send(self.command.pid);
    }

    /// Kills the command and all its descendants.
    fn kill(&self) {
        self.signal(Signal::SIGKILL);
        descendants::end(BootClockInstant::now());
    }

    /// Reaps exited processes. Returns the command's exit code if it is among them.
    fn reap(&mut self) -> Option<CliExitCode> {
        loop {
            // nix can't say who has died of a real-time signal: it reaps it, and reports EINVAL.
            match self.command.process.try_wait() {
                Ok(Some(status)) => return Some(CliExitCode::of_child(status)),
                Ok(None) => {}
                Err(error) => return Some(self.unknown_exit(&error)),
            }
            match waitpid(None, Some(WaitPidFlag::WNOHANG)) {
                Ok(WaitStatus::Exited(pid, code)) if pid == self.command.pid => {
                    return Some(CliExitCode::of_code(Some(code)));
                }
                Ok(WaitStatus::Signaled(pid, signal, _)) if pid == self.command.pid => {
                    return Some(CliExitCode::of_signal(signal as i32));
                }
                Ok(WaitStatus::StillAlive) => return None,
                Err(Errno::EINTR | Errno::EINVAL) | Ok(_) => {}
                Err(errno) => return Some(self.unknown_exit(&errno.into())),
            }
        }
    }

    fn unknown_exit(&self, error: &io::Error) -> CliExitCode {
        let message = format!("can't learn the command's exit code: {error}");
        CliOutputStreams::with_style(self.style)
            .fail(&Failure::new(ErrorCode::Internal, message).into())
    }

    fn report(&mut self, report: &GuardProcessReport) {
        // If nobody reads it, the pipe of the orders will end soon, too.
        let _ = self.reports.write_all(&report.to_line());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn orders_and_reports_are_read_as_they_were_written() {
        let now = BootClockInstant::now();
        let until = GuardProcessInstruction::Until(KillDeadlines { term_at: now, kill_at: now });
        for order in [
            until,
            GuardProcessInstruction::Signal(ForwardedSignal::to_group(Signal::SIGTERM)),
            GuardProcessInstruction::Begin,
        ] {
            let line = serde_json::to_vec(&order).unwrap();
            assert_eq!(serde_json::from_slice::<GuardProcessInstruction>(&line).unwrap(), order);
        }
        let ended = GuardProcessReport::Ended { code: 3, is_late: true, leftovers: None };
        for report in [GuardProcessReport::Started(7), ended] {
            let line = serde_json::to_vec(&report).unwrap();
            assert_eq!(serde_json::from_slice::<GuardProcessReport>(&line).unwrap(), report);
        }
    }
}
