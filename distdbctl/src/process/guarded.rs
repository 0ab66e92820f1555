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

/// How long after the lease's deadline the guard may take to report the run's end. A guard that
/// takes longer is paused or hung, and is killed.
pub(crate) const GUARD_LATE: Duration = Duration::from_millis(200);

/// How a run, which is a command with all its descendants, has ended.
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
    /// Returns the command's exit code, or an error if its guard was killed. This is for commands
    /// without a lease, whose deadlines never pass.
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

/// One run of a user's command, as the child of a guard process that this process controls.
pub(crate) struct GuardedCommand {
    guard: Child,
    instructions: PipeWriter,
    reports: PipeReader,
    /// The bytes of a report that has only partly arrived from the guard.
    partial_line: Vec<u8>,
    kind: CommandKind,
    /// The command's pid, once the guard has reported it.
    command: Option<Pid>,
    /// The deadlines that the guard was last sent.
    deadlines: KillDeadlines,
    /// The descendants of this process that don't belong to the command, and must not be killed. An
    /// example is the logger of `2> >(logger)`: a process keeps its children when it executes this
    /// program.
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
        // If the guard is killed, this process adopts its children, and can then kill them.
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
            // Resume a guard that has not reported yet. It may have been stopped along with this
            // process group just as it left the group, and then nobody else resumes it.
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

    /// Returns the command's exit code once the command has ended, even if its descendants still
    /// run.
    pub(crate) fn command_exit(&self) -> Option<CliExitCode> {
        let of_run = |end: RunEnd| end.exit_without_lease().unwrap_or(CliExitCode::BROKEN);
        self.early_exit.or(self.end.map(of_run))
    }

    /// A descriptor that is readable when the guard has reported something. `None` after the run.
    pub(crate) fn as_fd(&self) -> Option<BorrowedFd<'_>> {
        self.end.is_none().then(|| self.reports.as_fd())
    }

    /// Once the command has ended, lets the guard deal with the processes that it left behind. Call
    /// this after each [`Self::poll`] that has passed on all signals: one of them may have ended
    /// the command, and a stop treats leftover processes differently.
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

    /// Kills the run if its lease's deadline has passed. The guard does so too, but may be paused.
    pub(crate) fn kill_if_overdue(&mut self) {
        let now = BootClockInstant::now();
        if now < self.deadlines.kill_at {
            return;
        }
        for pid in descendants::of(pid_of(&self.guard)) {
            let _ = kill(pid, Signal::SIGKILL);
        }
        if now >= self.deadlines.kill_at + GUARD_LATE {
            // This process then adopts the guard's children, and `on_guard_died` kills them.
            let _ = self.guard.kill();
        }
    }

    /// Handles a signal that this process has received. `running` is the command's pid, if that was
    /// known before the signal arrived.
    fn on_signal(&mut self, received: ReceivedSignal, running: Option<Pid>) {
        if received.signal == Signal::SIGCHLD {
            // Collect the guard's exit code first, because reaping the orphans would discard it.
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

    /// Sends an instruction to the guard. Errors are ignored: a guard that gets no instructions
    /// still kills the run at its deadline.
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

    /// Cleans up after a guard that has ended without its last report, because it was killed or
    /// could not start the command.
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
