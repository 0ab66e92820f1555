//! The guard: a separate process that is the parent of a user's command, and ends the command's
//! run by the rules of [`stopping`](crate::process::stopping).
//!
//! The *holder* is the `distdbctl` that the user has started, and that may hold a lock. It can be
//! paused, or be killed with a signal that it can't catch. So it sends the guard the deadline until
//! which the lock is safe, and unless a later deadline arrives, the guard ends the run by then. The
//! guard is a subreaper and has no other children, so its descendants are exactly the run.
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
//!    | ended                    | its last descendant ends  |
//!    |<-------------------------|<--------------------------|
//! ```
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
use std::time::Duration;

use common::ops::failure::{ErrorCode, Failure};
use nix::errno::Errno;
use nix::libc::O_NONBLOCK;
use nix::sys::prctl;
use nix::sys::signal::Signal;
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::{close, setsid};
use serde::{Deserialize, Serialize};

use crate::process::boottime::{BootClockInstant, BootClockTimer};
use crate::process::forward::{self, ForwardedSignal};
use crate::process::helper::{
    self, ChildLaunchSpec, ChildSetup, GUARD, LaunchedChild, descendants, take_over,
};
use crate::process::signal_number::SignalNumber;
use crate::process::signals::UnixSignalReader;
pub(crate) use crate::process::stopping::KillDeadlines;
use crate::process::stopping::{
    CommandKind, KillReason, StopNotice, StopPolicy, StopStep, UserStopRequest,
};
use crate::process::waiting;
use crate::term::exit::CliExitCode;
use crate::term::inherited;
use crate::term::output::{CliOutputStreams, StderrMessageStyle};

/// The pause before a command that has survived KILL is killed again, with its new descendants.
const KILL_PAUSE: Duration = Duration::from_millis(5);

/// The settings that the holder passes to the guard on its command line.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct GuardProcessSettings {
    /// The pipe from which the guard reads each [`GuardProcessInstruction`].
    pub(crate) instructions: RawFd,
    /// The pipe to which the guard writes each [`GuardProcessReport`].
    pub(crate) reports: RawFd,
    pub(crate) kind: CommandKind,
    pub(crate) stop_signal: Option<SignalNumber>,
    pub(crate) deadlines: KillDeadlines,
    pub(crate) setup: ChildSetup,
}

impl GuardProcessSettings {
    /// Builds the command line of a guard that runs `words`.
    pub(crate) fn command(&self, words: &[OsString]) -> Command {
        self.setup.command(GUARD, self, words)
    }
}

/// A message from the holder to the guard, on one line.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum GuardProcessInstruction {
    /// The lease has new deadlines.
    Until(KillDeadlines),
    /// Send the command a signal that does not ask it to stop.
    Signal(ForwardedSignal),
    /// Begin a stop, because the holder has got a signal that asks for one.
    UserStop(UserStopRequest),
    /// Begin a stop, and kill what is left of the run at this time.
    StopBy(BootClockInstant),
    /// The holder no longer waits for the leftovers of a command that may leave some.
    AllowLeftovers,
    /// The signals from before the report of the start are forwarded; the command may begin.
    Begin,
}

/// A message from the guard to the holder, on one line.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum GuardProcessReport {
    /// The process of the command exists, with this pid.
    Started(i32),
    /// The command has ended with this exit code, but some of its descendants still run.
    CommandEnded(u8),
    /// A notice for the user, with the names and pids of the processes that still run.
    Notice(StopNotice, String),
    /// The run is over.
    Ended {
        /// The command's exit code.
        code: u8,
        /// Whether the guard has stopped the run because its deadline had passed.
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

/// Starts the command `words`, and guards its run until that is over.
pub(crate) fn run(settings: &GuardProcessSettings, words: &[OsString]) -> CliExitCode {
    if BootClockInstant::now() >= settings.deadlines.kill_at {
        // The holder was paused before it started us: another may have the lock by now.
        return CliExitCode::LEASE_LOST;
    }
    match GuardProcess::begin(settings, words) {
        Ok(guard) => guard.watch(),
        Err(error) => {
            let program = words.first().cloned().unwrap_or_default();
            CliOutputStreams::with_style(settings.setup.style)
                .fail(&helper::not_run(&program, &error))
        }
    }
}

struct GuardProcess {
    /// `None` once the holder is gone.
    instructions: Option<File>,
    /// The beginning of an instruction whose end has not arrived.
    partial_line: Vec<u8>,
    reports: File,
    signals: &'static UnixSignalReader,
    alarm: BootClockTimer,
    kind: CommandKind,
    policy: StopPolicy,
    command: LaunchedChild,
    /// The command's exit code, once the command has been reaped.
    exit: Option<CliExitCode>,
    may_begin: bool,
    has_reported_kill: bool,
    style: StderrMessageStyle,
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
        prctl::set_child_subreaper(true)?;
        let signals = UnixSignalReader::catch().map_err(io::Error::other)?;
        let alarm = BootClockTimer::new().map_err(io::Error::other)?;
        let kind = settings.kind;
        let on_orphaned = if kind.dies_with_holder() { Signal::SIGKILL } else { Signal::SIGTERM };
        let command = ChildLaunchSpec::spawn(settings.setup.clone(), on_orphaned, words, |_| {})?;
        for fd in callers_descriptors {
            let _ = close(fd);
        }
        if settings.setup.shares_group {
            // Not just a new group: a parent in another group of the same session would keep the
            // job from ever being orphaned, and Ctrl-Z would stop it where no shell can resume it.
            setsid()?;
        }
        let mut guard = Self {
            instructions: Some(instructions),
            partial_line: Vec::new(),
            reports,
            signals,
            alarm,
            kind,
            policy: StopPolicy::new(kind, settings.stop_signal, settings.deadlines),
            command,
            exit: None,
            may_begin: false,
            has_reported_kill: false,
            style: settings.setup.style,
        };
        guard.report(&GuardProcessReport::Started(guard.command.pid.as_raw()));
        Ok(guard)
    }

    fn watch(mut self) -> CliExitCode {
        loop {
            if !self.read_instructions() {
                if self.kind.dies_with_holder() {
                    self.kill_command();
                    descendants::kill_except(&[]);
                    return CliExitCode::BROKEN;
                }
                self.go_on_without_holder();
            }
            let wake_at = self.take_steps();
            if self.may_begin && !self.policy.is_late() {
                self.command.gate = None;
            }
            let had_ended = self.exit.is_some();
            self.exit = self.exit.or_else(|| self.reap_command());
            match (self.exit, wake_at) {
                (Some(exit), _) if descendants::reap() || wake_at.is_none() => {
                    let is_late = self.policy.is_late();
                    self.report(&GuardProcessReport::Ended { code: exit.code(), is_late });
                    return exit;
                }
                (Some(exit), _) if !had_ended => {
                    self.policy.on_command_ended(BootClockInstant::now());
                    self.report(&GuardProcessReport::CommandEnded(exit.code()));
                }
                (_, wake_at) => self.wait(wake_at.expect("a running command is waited for")),
            }
        }
    }

    /// Takes the steps that are due. Returns when to decide again, or `None` to end the run
    /// although processes may be left.
    fn take_steps(&mut self) -> Option<BootClockInstant> {
        loop {
            let now = BootClockInstant::now();
            let leftovers = if self.exit.is_some() { descendants::leftovers() } else { Vec::new() };
            match self.policy.next_step(now, &leftovers) {
                StopStep::SignalCommand(signal) => {
                    let recipients = signal.send_to_stop(self.command.pid);
                    self.policy.on_signalled(signal, &recipients);
                }
                StopStep::Terminate(pids) => {
                    forward::signal_each(&pids, Signal::SIGTERM.into(), true);
                }
                StopStep::Notify(notice) => self.notify(notice),
                StopStep::Kill(reason) => return self.kill(reason),
                StopStep::Leave => return None,
                StopStep::Wait(until) => return Some(until),
            }
        }
    }

    /// Kills the run. Returns what [`Self::take_steps`] does: a command that survives, as under
    /// sudo, is waited for, but leftovers that survive are given up.
    fn kill(&mut self, reason: KillReason) -> Option<BootClockInstant> {
        // Listing the names takes time, which the lease's deadline does not allow.
        if reason != KillReason::LeaseDeadline && !self.has_reported_kill {
            self.has_reported_kill = true;
            self.notify(StopNotice::Killed(reason));
        }
        if self.exit.is_some() {
            descendants::kill_except(&[]);
            return None;
        }
        self.kill_command();
        descendants::signal(Signal::SIGKILL);
        Some(BootClockInstant::now() + KILL_PAUSE)
    }

    fn kill_command(&self) {
        if self.exit.is_none() {
            ForwardedSignal::to_group(Signal::SIGKILL).send(self.command.pid);
        }
    }

    /// The holder of a command without a lock has died. The command is stopped as it would be on
    /// TERM, and if it had ended before, its leftovers stay.
    fn go_on_without_holder(&mut self) {
        self.instructions = None;
        self.may_begin = true;
        self.policy.allow_leftovers();
        if self.exit.is_none() {
            self.policy.begin_stop(BootClockInstant::now(), None);
        }
    }

    /// Waits for an instruction, the end of a child, or `until`.
    fn wait(&self, until: BootClockInstant) {
        let _ = self.alarm.set(until);
        let instructions = self.instructions.as_ref().map(File::as_fd);
        let fds = [self.signals.as_fd(), self.alarm.as_fd()].into_iter().chain(instructions);
        waiting::until_readable(fds);
        while self.signals.next().is_some() {}
    }

    /// Handles the instructions that have arrived. Returns `false` when it finds the holder gone.
    fn read_instructions(&mut self) -> bool {
        let mut buffer = [0; 4096];
        while let Some(instructions) = &mut self.instructions {
            match instructions.read(&mut buffer) {
                Ok(0) => {
                    self.handle_complete_lines();
                    return false;
                }
                Ok(read) => self.partial_line.extend_from_slice(&buffer[..read]),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => {
                    return self.handle_complete_lines() && error.kind() == ErrorKind::WouldBlock;
                }
            }
        }
        true
    }

    /// Returns `false` if a line is no instruction.
    fn handle_complete_lines(&mut self) -> bool {
        while let Some(end) = memchr::memchr(b'\n', &self.partial_line) {
            let line: Vec<_> = self.partial_line.drain(..=end).collect();
            let Ok(instruction) = serde_json::from_slice(&line) else { return false };
            self.on_instruction(instruction);
        }
        true
    }

    fn on_instruction(&mut self, instruction: GuardProcessInstruction) {
        let now = BootClockInstant::now();
        match instruction {
            GuardProcessInstruction::Until(deadlines) => self.policy.on_lease_deadlines(deadlines),
            GuardProcessInstruction::Signal(signal) if self.exit.is_none() => {
                signal.send(self.command.pid);
            }
            GuardProcessInstruction::Signal(_) => {}
            GuardProcessInstruction::UserStop(request) => self.policy.on_user_stop(now, request),
            GuardProcessInstruction::StopBy(kill_at) => self.policy.begin_stop(now, Some(kill_at)),
            GuardProcessInstruction::AllowLeftovers => self.policy.allow_leftovers(),
            GuardProcessInstruction::Begin => self.may_begin = true,
        }
    }

    /// Reaps exited processes. Returns the command's exit code if the command is among them.
    fn reap_command(&mut self) -> Option<CliExitCode> {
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

    /// Reports `notice`, unless the last process has ended meanwhile.
    fn notify(&mut self, notice: StopNotice) {
        if let Some(names) = descendants::describe() {
            self.report(&GuardProcessReport::Notice(notice, names));
        }
    }

    fn report(&mut self, report: &GuardProcessReport) {
        // If nobody reads the report, the pipe of the instructions will end soon, too.
        let _ = self.reports.write_all(&report.to_line());
    }
}
