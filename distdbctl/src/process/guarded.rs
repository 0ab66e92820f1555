//! A user's command that runs below a [guard](super::helper::guard), seen from the `distdbctl` that
//! has started it. This side sends the guard deadlines and signals, and prints the guard's notices.

use std::io::{self, PipeReader, PipeWriter, Read, Write};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command};
use std::time::Duration;

use common::ops::failure::{ErrorCode, Failure};
use nix::fcntl::{FcntlArg, FdFlag, OFlag, fcntl};
use nix::sys::prctl;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::process::boottime::BootClockInstant;
use crate::process::helper::guard::{GuardProcessReport, GuardProcessSettings};
use crate::process::helper::{ChildSetup, descendants, not_run};
use crate::process::run::{RunInstruction, RunSettings, UserCommand};
use crate::process::signals::{ReceivedSignal, UnixSignalReader};
use crate::process::stopping::{CommandKind, KillDeadlines, notices};
use crate::process::{terminal, waiting};
use crate::term::error::CliError;
use crate::term::exit::CliExitCode;
use crate::term::helper_processes::pid_of;
use crate::term::output::StderrMessageStyle;

/// A guard that has not reported the run's end this long after the lease's deadline is paused or
/// hung, and is killed.
pub(crate) const GUARD_LATE: Duration = Duration::from_millis(200);

/// How a run has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RunEnd {
    /// The command has ended with this exit code.
    Exited(CliExitCode),
    /// The run was stopped because its lease's deadline had passed.
    Late,
    /// The guard process was killed, and the run with it.
    Unguarded,
}

impl RunEnd {
    /// The command's exit code, for a command whose deadlines never pass.
    pub(crate) fn exit_without_lease(self) -> Result<CliExitCode, CliError> {
        match self {
            Self::Exited(exit) => Ok(exit),
            Self::Late | Self::Unguarded => Err(guard_was_killed()),
        }
    }
}

/// The error for [`RunEnd::Unguarded`].
pub(crate) fn guard_was_killed() -> CliError {
    let message = "the command was killed because its guard process was killed";
    Failure::new(ErrorCode::Internal, message).into()
}

/// One run of a user's command.
pub(crate) struct GuardedCommand {
    guard: Child,
    instructions: PipeWriter,
    reports: PipeReader,
    /// The beginning of a report whose end has not arrived.
    partial_line: Vec<u8>,
    kind: CommandKind,
    /// The command's pid, once the guard has reported it.
    command: Option<Pid>,
    /// The deadlines that the guard was last sent.
    deadlines: KillDeadlines,
    /// Our descendants that are not the command's, such as the logger of `2> >(logger)`: a process
    /// keeps its children when it executes this program.
    bystanders: Vec<Pid>,
    /// The exit code of a command whose descendants have outlived it.
    early_exit: Option<CliExitCode>,
    has_confirmed_end: bool,
    end: Option<RunEnd>,
    style: StderrMessageStyle,
}

impl GuardedCommand {
    /// Starts the command. `configure` sets the variables and the stdin that it gets.
    pub(crate) fn start(
        command: UserCommand<'_>,
        deadlines: KillDeadlines,
        style: StderrMessageStyle,
        configure: impl FnOnce(&mut Command),
    ) -> Result<Self, CliError> {
        Self::spawn(command, deadlines, style, configure)
            .map_err(|error| not_run(&command.words[0], &error))
    }

    fn spawn(
        UserCommand { words, kind, stop_signal }: UserCommand<'_>,
        deadlines: KillDeadlines,
        style: StderrMessageStyle,
        configure: impl FnOnce(&mut Command),
    ) -> io::Result<Self> {
        let setup = ChildSetup::new(style).with_callers_descriptors();
        // Should the guard be killed, its children become ours, and we can kill them.
        prctl::set_child_subreaper(true)?;
        let (their_instructions, instructions) = io::pipe()?;
        let (reports, their_reports) = io::pipe()?;
        for fd in [their_instructions.as_fd(), their_reports.as_fd()] {
            fcntl(fd, FcntlArg::F_SETFD(FdFlag::empty()))?;
        }
        for fd in [instructions.as_fd(), reports.as_fd()] {
            fcntl(fd, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
        }
        let settings = GuardProcessSettings {
            instructions: their_instructions.as_raw_fd(),
            reports: their_reports.as_raw_fd(),
            run: RunSettings { kind, stop_signal, deadlines, setup },
        };
        let mut guard = settings.command(words);
        configure(&mut guard);
        let bystanders = descendants::present();
        Ok(Self {
            guard: guard.spawn()?,
            instructions,
            reports,
            partial_line: Vec::new(),
            kind,
            command: None,
            deadlines,
            bystanders,
            early_exit: None,
            has_confirmed_end: false,
            end: None,
            style,
        })
    }

    /// Reads the guard's reports, and forwards the signals that `next_signal` gives. Returns how
    /// the run has ended, once it has.
    pub(crate) fn poll(
        &mut self,
        mut next_signal: impl FnMut() -> Option<ReceivedSignal>,
    ) -> Option<RunEnd> {
        let running = self.command;
        let had_ended = self.end.is_some();
        self.end = self.end.or_else(|| self.read_reports());
        while let Some(received) = next_signal() {
            self.on_signal(received, running);
        }
        match (self.end, running, self.command) {
            (Some(_), ..) if had_ended => {}
            (Some(end), ..) => self.on_ended(end),
            (None, None, Some(_)) => self.instruct(&RunInstruction::Begin),
            // If the guard was stopped with our group just as it left, nobody else resumes it.
            (None, None, None) => _ = kill(pid_of(&self.guard), Signal::SIGCONT),
            (None, Some(_), _) => {}
        }
        self.end
    }

    /// Forwards signals until the run has ended.
    pub(crate) fn wait_for_end(&mut self, signals: &UnixSignalReader) -> RunEnd {
        loop {
            if let Some(end) = self.poll(|| signals.next()) {
                return end;
            }
            self.confirm_command_end();
            waiting::until_readable([self.reports.as_fd(), signals.as_fd()]);
        }
    }

    /// The command's exit code, as soon as the command itself has ended.
    pub(crate) fn command_exit(&self) -> Option<CliExitCode> {
        let of_run = |end: RunEnd| end.exit_without_lease().unwrap_or(CliExitCode::BROKEN);
        self.early_exit.or(self.end.map(of_run))
    }

    /// A descriptor that is readable when the guard has reported something. `None` after the run.
    pub(crate) fn as_fd(&self) -> Option<BorrowedFd<'_>> {
        self.end.is_none().then(|| self.reports.as_fd())
    }

    /// Once the command has ended, lets the guard deal with the leftovers. Call it after each
    /// [`Self::poll`] that has passed on all signals, because one of them may have ended the
    /// command, and a stop treats the leftovers differently.
    pub(crate) fn confirm_command_end(&mut self) {
        if self.early_exit.is_some() && !self.has_confirmed_end {
            self.has_confirmed_end = true;
            self.instruct(&RunInstruction::CommandEndSeen);
        }
    }

    pub(crate) fn deadlines(&self) -> KillDeadlines {
        self.deadlines
    }

    pub(crate) fn set_deadlines(&mut self, deadlines: KillDeadlines) {
        self.deadlines = deadlines;
        self.instruct(&RunInstruction::Until(deadlines));
    }

    /// Kills the run if its lease's deadline has passed, in case the guard is paused.
    pub(crate) fn kill_if_overdue(&mut self) {
        let now = BootClockInstant::now();
        if now < self.deadlines.kill_at {
            return;
        }
        for pid in descendants::of(pid_of(&self.guard)) {
            let _ = kill(pid, Signal::SIGKILL);
        }
        if now >= self.deadlines.kill_at + GUARD_LATE {
            // Its children then become ours, and `on_guard_died` kills them.
            let _ = self.guard.kill();
        }
    }

    /// `running` is the command's pid, if that was known before the signal arrived.
    fn on_signal(&mut self, received: ReceivedSignal, running: Option<Pid>) {
        if received.signal == Signal::SIGCHLD {
            // This keeps the guard's exit code, which the reaping of our orphans would discard.
            let _ = self.guard.try_wait();
            descendants::reap_children_of_this_thread();
        }
        if let Some(instruction) = RunInstruction::for_signal(received, running, self.kind) {
            self.instruct(&instruction);
        }
    }

    fn on_ended(&mut self, end: RunEnd) {
        let _ = self.guard.wait();
        match end {
            RunEnd::Exited(_) => {}
            RunEnd::Late | RunEnd::Unguarded => terminal::reclaim(),
        }
    }

    /// Errors are ignored: a guard that gets no instructions still kills at its deadline.
    fn instruct(&mut self, instruction: &RunInstruction) {
        let mut line = serde_json::to_vec(instruction).expect("numbers serialize");
        line.push(b'\n');
        let _ = self.instructions.write_all(&line);
    }

    /// Handles the reports that have arrived. Returns how the run has ended, if it has.
    fn read_reports(&mut self) -> Option<RunEnd> {
        let mut buffer = [0; 1024];
        let is_pipe_closed = loop {
            match self.reports.read(&mut buffer) {
                Ok(0) => break true,
                Ok(read) => self.partial_line.extend_from_slice(&buffer[..read]),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => break false,
            }
        };
        let exit_of = |code: u8| CliExitCode::of_code(Some(code.into()));
        while let Some(end) = memchr::memchr(b'\n', &self.partial_line) {
            let line: Vec<_> = self.partial_line.drain(..=end).collect();
            match serde_json::from_slice(&line) {
                Ok(GuardProcessReport::Started(pid)) => self.command = Some(Pid::from_raw(pid)),
                Ok(GuardProcessReport::CommandEnded(code)) => self.early_exit = Some(exit_of(code)),
                Ok(GuardProcessReport::Notice(notice, names)) => {
                    notices::print(notice, self.kind, &names, self.style);
                }
                Ok(GuardProcessReport::Ended { is_late: true, .. }) => return Some(RunEnd::Late),
                Ok(GuardProcessReport::Ended { code, .. }) => {
                    return Some(RunEnd::Exited(exit_of(code)));
                }
                Err(_) => {}
            }
        }
        is_pipe_closed.then(|| self.on_guard_died())
    }

    /// The guard has ended without its last report: it was killed, or could not start the command.
    fn on_guard_died(&mut self) -> RunEnd {
        let status = self.guard.wait();
        descendants::kill_except(&self.bystanders);
        if BootClockInstant::now() >= self.deadlines.kill_at {
            return RunEnd::Late;
        }
        match (self.command, status) {
            // A guard that was killed may have started the command without reporting it.
            (None, Ok(status)) if status.signal() != Some(Signal::SIGKILL as i32) => {
                RunEnd::Exited(CliExitCode::of_child(status))
            }
            _ => RunEnd::Unguarded,
        }
    }
}
