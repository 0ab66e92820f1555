//! The guard: a separate process that is the parent of a user's command, and ends the command's
//! [run](crate::process::run) in time.
//!
//! The *holder* is the `distdbctl` that the user has started, and that may hold a lock. The holder
//! can be paused, or be killed with a signal that it can't catch. So it sends the guard the
//! deadline until which the lock is safe, and unless a later deadline arrives, the guard ends the
//! run by then.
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
//!    | command ended, notices   | the command ends          |
//!    |<-------------------------|<--------------------------|
//!    | end seen                 |                           |
//!    |------------------------->|                           |
//!    | ended                    | the run is over           |
//!    |<-------------------------|<--------------------------|
//! ```
//!
//! If the holder or the guard dies, the run is killed at once.
//!
//! The guard is never in the process group of a running command, or of the holder: a signal that
//! stops or kills a whole job does not reach it. While a run lasts, it writes nothing to stderr,
//! which could block; the holder prints its notices.

use std::ffi::OsString;
use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::{AsFd, RawFd};
use std::os::unix::fs::OpenOptionsExt;
use std::process::Command;

use nix::libc::O_NONBLOCK;
use nix::sys::signal::Signal;
use nix::unistd::{close, setsid};
use serde::{Deserialize, Serialize};

use crate::error::exit::CliExitCode;
use crate::files::inherited;
use crate::output::CliOutputStreams;
use crate::process::boottime::{BootClockInstant, BootClockTimer};
use crate::process::helper::{self, GUARD, ended_guard, take_over};
use crate::process::run::{CommandRun, RunInstruction, RunProgress, RunSettings};
use crate::process::signals::UnixSignalReader;
use crate::process::stopping::StopNotice;
use crate::process::waiting;

/// The settings of the guard process that supervises a user's command. `distdbctl` passes them on
/// the guard's command line.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct GuardProcessSettings {
    /// The pipe from which the guard process reads each [`RunInstruction`] that `distdbctl` sends.
    pub(crate) instructions: RawFd,
    /// The pipe on which the guard process sends each [`GuardProcessReport`] to `distdbctl`.
    pub(crate) reports: RawFd,
    pub(crate) run: RunSettings,
}

impl GuardProcessSettings {
    /// Builds the command line of a guard process, which starts and supervises the user's command
    /// `words`.
    pub(crate) fn command(&self, words: &[OsString]) -> Command {
        self.run.setup.command(GUARD, self, words)
    }
}

/// A message from the guard process, which supervises a user's command, to the `distdbctl` that
/// started the guard. It is sent as one line of JSON.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum GuardProcessReport {
    /// The process for the user's command was created, and has this pid.
    Started(i32),
    /// The command has ended with this exit code, but some of its descendants still run.
    CommandEnded(u8),
    /// A notice for the user that the command is slow to end or is being killed. The string has the
    /// names and pids of the processes that still run.
    Notice(StopNotice, String),
    /// These sessions belong to the job, so their orphans are no daemons.
    JobSessions(Vec<i32>),
    /// The guard itself has got a signal that asks for a stop, so the command probably has, too.
    Signalled,
    /// The guard will not exit after its last message, but become an [`ended_guard`].
    Stays,
    /// The command has ended, and its descendants are gone or are allowed to keep running. This is
    /// the guard process's last message.
    Ended {
        /// The exit code of the user's command.
        code: u8,
        /// Whether the guard process stopped the command because its deadline had passed.
        is_late: bool,
    },
}

impl GuardProcessReport {
    pub(super) fn to_line(&self) -> Vec<u8> {
        let mut line = serde_json::to_vec(self).expect("numbers serialize");
        line.push(b'\n');
        line
    }
}

/// The main function of the guard process: starts the user's command `words`, and supervises it.
/// Returns once the command has ended and its leftover processes have been dealt with, by the rules
/// in the module `stopping`.
pub(crate) fn run(settings: &GuardProcessSettings, words: &[OsString]) -> CliExitCode {
    if BootClockInstant::now() >= settings.run.deadlines.kill_at {
        // The lease's deadline has already passed, because the parent `distdbctl` was paused. Don't
        // start the command: another client may have the lock by now.
        return CliExitCode::LEASE_LOST;
    }
    match GuardProcess::begin(settings, words) {
        Ok(guard) => guard.watch(),
        Err(error) => {
            let program = words.first().cloned().unwrap_or_default();
            CliOutputStreams::with_style(settings.run.setup.style)
                .fail(&helper::not_run(&program, &error))
        }
    }
}

struct GuardProcess {
    instructions: File,
    /// The start of an instruction from the parent `distdbctl`, buffered until the rest of its line
    /// arrives.
    partial_line: Vec<u8>,
    reports: File,
    signals: &'static UnixSignalReader,
    alarm: BootClockTimer,
    run: CommandRun,
}

impl GuardProcess {
    fn begin(settings: &GuardProcessSettings, words: &[OsString]) -> io::Result<Self> {
        let mut callers_descriptors = inherited::open_descriptors();
        callers_descriptors.retain(|fd| ![settings.instructions, settings.reports].contains(fd));
        let mut reading = OpenOptions::new();
        let mut writing = OpenOptions::new();
        let instructions =
            take_over(settings.instructions, reading.read(true).custom_flags(O_NONBLOCK))?;
        let reports = take_over(settings.reports, writing.write(true).custom_flags(O_NONBLOCK))?;
        let signals = UnixSignalReader::catch().map_err(io::Error::other)?;
        let alarm = BootClockTimer::new().map_err(io::Error::other)?;
        let run = CommandRun::start(settings.run.clone(), words, |_| {})?;
        for fd in callers_descriptors {
            let _ = close(fd);
        }
        if settings.run.setup.shares_group {
            // Move this guard process out of the process group that it shares with distdbctl and
            // the command. Start a new session, because a new group alone would break Ctrl-Z.
            //
            // Suppose distdbctl runs without a shell that could resume it. The kernel then
            // considers its group orphaned, and ignores Ctrl-Z. But a group is not orphaned if a
            // member has a parent elsewhere in the same session. The guard would be such a parent,
            // so Ctrl-Z could suspend the command for good.
            setsid()?;
        }
        report(&reports, &GuardProcessReport::Started(run.command_pid().as_raw()));
        Ok(Self { instructions, partial_line: Vec::new(), reports, signals, alarm, run })
    }

    fn watch(mut self) -> CliExitCode {
        while self.read_instructions() {
            let had_ended = self.run.command_exit().is_some();
            let notify = |notice, names| {
                report(&self.reports, &GuardProcessReport::Notice(notice, names));
            };
            let session_count = self.run.policy.job_sessions.len();
            let progress = self.run.advance(notify);
            if self.run.policy.job_sessions.len() > session_count {
                let sessions = self.run.policy.job_sessions.iter().map(|session| session.as_raw());
                report(&self.reports, &GuardProcessReport::JobSessions(sessions.collect()));
            }
            let wake_at = match progress {
                RunProgress::RunsUntil(wake_at) => wake_at,
                RunProgress::Over(exit) => return self.finish(exit),
            };
            if let Some(exit) = self.run.command_exit().filter(|_| !had_ended) {
                report(&self.reports, &GuardProcessReport::CommandEnded(exit.code()));
            }
            let _ = self.alarm.set(wake_at);
            let instructions = self.instructions.as_fd();
            waiting::until_readable([instructions, self.signals.as_fd(), self.alarm.as_fd()]);
            self.read_signals();
        }
        self.run.kill();
        CliExitCode::BROKEN
    }

    fn read_signals(&self) {
        while let Some(received) = self.signals.next() {
            // `asks_to_stop` is always false here, because this process starts with these blocked.
            if received.signal.is_among(&[Signal::SIGTERM, Signal::SIGINT, Signal::SIGQUIT]) {
                report(&self.reports, &GuardProcessReport::Signalled);
            }
        }
    }

    fn finish(&self, exit: CliExitCode) -> CliExitCode {
        self.read_signals();
        // The leftovers must be free before the holder releases the lock.
        let socket = self.run.job_to_free().and_then(ended_guard::free);
        if socket.is_some() {
            report(&self.reports, &GuardProcessReport::Stays);
        }
        let is_late = self.run.is_late();
        report(&self.reports, &GuardProcessReport::Ended { code: exit.code(), is_late });
        if let Some(socket) = socket {
            ended_guard::become_ended_guard(socket);
        }
        exit
    }

    /// Reads and applies the instructions that the parent `distdbctl` has sent, without blocking.
    /// Returns `false` if the parent is gone.
    fn read_instructions(&mut self) -> bool {
        let mut buffer = [0; 4096];
        loop {
            match self.instructions.read(&mut buffer) {
                Ok(0) => return false,
                Ok(read) => self.partial_line.extend_from_slice(&buffer[..read]),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => {
                    return self.handle_complete_lines() && error.kind() == ErrorKind::WouldBlock;
                }
            }
        }
    }

    /// Parses and applies each complete line that the parent `distdbctl` has sent. Returns `false`
    /// if a line is not a valid instruction.
    fn handle_complete_lines(&mut self) -> bool {
        while let Some(end) = memchr::memchr(b'\n', &self.partial_line) {
            let line: Vec<_> = self.partial_line.drain(..=end).collect();
            let Ok(instruction) = serde_json::from_slice::<RunInstruction>(&line) else {
                return false;
            };
            self.run.instruct(instruction);
        }
        true
    }
}

fn report(mut reports: &File, report: &GuardProcessReport) {
    // Ignore errors. If the parent `distdbctl` is gone, this process soon notices, because the pipe
    // that brings its instructions is closed.
    let _ = reports.write_all(&report.to_line());
}
