//! A user's command that runs below a [guard](super::helper::guard), seen from the `distdbctl` that
//! has started it. This side sends the guard deadlines and signals, and prints the guard's notices.

use std::collections::BTreeSet;
use std::io::{self, PipeReader, PipeWriter, Read, Write};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command};
use std::time::Duration;

use distdb_protocol::ops::failure::{ErrorCode, Failure};
use nix::fcntl::{FcntlArg, FdFlag, OFlag, fcntl};
use nix::sys::prctl;
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, getsid};

use crate::error::CliError;
use crate::error::exit::CliExitCode;
use crate::helper_processes::pid_of;
use crate::output::StderrMessageStyle;
use crate::process::boottime::BootClockInstant;
use crate::process::helper::guard::{GuardProcessReport, GuardProcessSettings};
use crate::process::helper::{ChildSetup, descendants, not_run};
use crate::process::run::{RunInstruction, RunSettings, UserCommand};
use crate::process::signal_number::SignalNumber;
use crate::process::signals::{ReceivedSignal, UnixSignalReader};
use crate::process::stopping::{CommandKind, KillDeadlines, job, notices};
use crate::process::tree::ProcessTree;
use crate::process::{terminal, waiting};

/// How long after the lease's deadline the guard (the process that supervises the command) may take
/// to report that the command is gone. A guard that takes longer is paused or hung, and is killed.
pub(crate) const GUARD_LATE: Duration = Duration::from_millis(200);

/// How a run, which is a command with all its descendants, has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RunEnd {
    /// The user's command has ended with this exit code.
    Exited(CliExitCode),
    /// The command and its descendants were stopped because the lease was not renewed in time.
    Late,
    /// The guard process that supervised the command was killed, so the command and its descendants
    /// were killed too.
    Unguarded,
}

/// The error for a command that was killed because the guard process that supervised it was killed.
/// `survivors` names its processes that still run.
pub(crate) fn guard_was_killed(survivors: Option<&str>) -> CliError {
    let message = match survivors {
        None => "the command was killed because its guard process was killed".to_owned(),
        Some(names) => format!("the command has lost its guard process; {}", still_running(names)),
    };
    Failure::new(ErrorCode::Internal, message).into()
}

/// The part of an error that names the processes that have survived SIGKILL.
pub(crate) fn still_running(survivors: &str) -> String {
    format!("SIGKILL has no effect, and the command still runs: {survivors}")
}

/// One execution of a user's command under a guard: a helper process that is the command's parent.
/// The guard ends the command if distdbctl dies. If the command runs under a lease, the guard also
/// ends it when the lease is not renewed in time.
pub(crate) struct GuardedCommand {
    guard: Child,
    instructions: PipeWriter,
    reports: PipeReader,
    /// The start of a line from the guard process, buffered until the rest of the line arrives.
    partial_line: Vec<u8>,
    kind: CommandKind,
    /// The pid of the user's command; `None` until the guard process, which starts it, has reported
    /// it.
    command: Option<Pid>,
    /// The two deadlines last sent to the guard process: when to ask the command to stop, and when
    /// to kill it. Renewing the command's lease postpones both.
    deadlines: KillDeadlines,
    /// The descendants that distdbctl already had before it started the user's command. They must
    /// not be killed with the command. For example, `distdbctl ... 2> >(logger)` makes `logger` a
    /// child of distdbctl. The sessions of the daemons that a stop spares are added.
    bystanders: BTreeSet<Pid>,
    /// The sessions whose processes are no daemons.
    job_sessions: BTreeSet<Pid>,
    /// The id under which the guard may free the job's leftovers of its lock.
    pub(crate) job_id: Option<u128>,
    /// The command's exit code, if the command has ended while some of its descendants were still
    /// running.
    early_exit: Option<CliExitCode>,
    has_confirmed_end: bool,
    is_interrupted: bool,
    is_guard_signalled: bool,
    does_guard_stay: bool,
    /// The signal that has begun a stop after a job's command had ended by itself.
    leftovers_stopped_by: Option<SignalNumber>,
    /// The names of the processes that still ran when the guard was gone, despite SIGKILL.
    survivors: Option<String>,
    end: Option<RunEnd>,
    style: StderrMessageStyle,
}

impl GuardedCommand {
    /// Starts the command. `configure` sets the variables and the stdin that it gets.
    pub(crate) fn start(
        command: UserCommand<'_>,
        deadlines: KillDeadlines,
        setup: ChildSetup,
        configure: impl FnOnce(&mut Command),
    ) -> Result<Self, CliError> {
        Self::spawn(command, deadlines, setup.with_callers_descriptors(), configure)
            .map_err(|error| not_run(&command.words[0], &error))
    }

    fn spawn(
        UserCommand { words, kind, stop_signal }: UserCommand<'_>,
        deadlines: KillDeadlines,
        setup: ChildSetup,
        configure: impl FnOnce(&mut Command),
    ) -> io::Result<Self> {
        let style = setup.style();
        // Become a subreaper. If the guard process that supervises the command is killed, this
        // process then adopts the command and its descendants, and can kill them.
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
        let session = getsid(None)?;
        let guard = guard.spawn()?;
        Ok(Self {
            job_sessions: [session, pid_of(&guard)].into(),
            guard,
            instructions,
            reports,
            partial_line: Vec::new(),
            kind,
            command: None,
            deadlines,
            bystanders,
            job_id: None,
            early_exit: None,
            has_confirmed_end: false,
            is_interrupted: false,
            is_guard_signalled: false,
            does_guard_stay: false,
            leftovers_stopped_by: None,
            survivors: None,
            end: None,
            style,
        })
    }

    /// Reads the messages from the guard process that supervises the command, and forwards the
    /// signals that `next_signal` yields. Returns the outcome once the guard has finished.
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
            // The guard process has not yet reported the command's pid. Send SIGCONT in case the
            // guard is suspended. Suppose Ctrl-Z arrives just before the guard leaves our process
            // group. The shell's `fg` then resumes our group, but not the guard.
            (None, None, None) => _ = kill(pid_of(&self.guard), Signal::SIGCONT),
            (None, Some(_), _) => {}
        }
        self.end
    }

    /// Waits until the guard process has finished supervising the command. Meanwhile, forwards the
    /// signals that this process receives to the command. This is for a command without a lease:
    /// it returns the exit code, and fails if the guard was killed.
    pub(crate) fn wait_for_end(
        &mut self,
        signals: &UnixSignalReader,
    ) -> Result<CliExitCode, CliError> {
        loop {
            match self.poll(|| signals.next()) {
                Some(RunEnd::Exited(exit)) => return Ok(exit),
                Some(RunEnd::Late | RunEnd::Unguarded) => {
                    return Err(guard_was_killed(self.survivors()));
                }
                None => {}
            }
            self.confirm_command_end();
            waiting::until_readable([self.reports.as_fd(), signals.as_fd()]);
        }
    }

    /// Returns the command's exit code once the command has ended, even if its descendants still
    /// run.
    pub(crate) fn command_exit(&self) -> Option<CliExitCode> {
        let of_run = |end| match end {
            RunEnd::Exited(exit) => exit,
            RunEnd::Late | RunEnd::Unguarded => CliExitCode::BROKEN,
        };
        self.early_exit.or(self.end.map(of_run))
    }

    /// Whether a terminating signal has arrived before the run's end was seen. That includes a
    /// SIGHUP that begins no stop, because a script's trap for it usually exits.
    pub(crate) fn is_interrupted(&self) -> bool {
        self.is_interrupted
    }

    /// Whether the guard has got a signal that asks for a stop, as when systemd signals a whole
    /// unit.
    pub(crate) fn is_guard_signalled(&self) -> bool {
        self.is_guard_signalled
    }

    /// Returns the names of the processes that SIGKILL has not ended, once the guard has finished.
    /// A guard itself waits for those, so there are some only if the guard was killed, or was given
    /// up at the lease's deadline.
    pub(crate) fn survivors(&self) -> Option<&str> {
        self.survivors.as_deref()
    }

    /// Returns the pipe that becomes readable when the guard process sends a message about the
    /// command. Returns `None` once the guard has finished.
    pub(crate) fn as_fd(&self) -> Option<BorrowedFd<'_>> {
        self.end.is_none().then(|| self.reports.as_fd())
    }

    /// Tells the guard process, which supervises the user's command, that it may clean up leftover
    /// processes. Does nothing until the command has ended.
    ///
    /// Forward all pending signals with [`Self::poll`] before each call. The guard needs to know
    /// whether the user requested a stop, because the cleanup differs in that case.
    pub(crate) fn confirm_command_end(&mut self) {
        if self.early_exit.is_some() && !self.has_confirmed_end {
            self.has_confirmed_end = true;
            let job_id = self.job_id.filter(|_| !self.is_interrupted && !self.is_guard_signalled);
            self.instruct(&RunInstruction::CommandEndSeen { job_id });
        }
    }

    pub(crate) fn deadlines(&self) -> KillDeadlines {
        self.deadlines
    }

    pub(crate) fn set_deadlines(&mut self, deadlines: KillDeadlines) {
        self.deadlines = deadlines;
        self.instruct(&RunInstruction::Until(deadlines));
    }

    /// Kills the command and its descendants if the lease's deadline has passed. This is a fallback
    /// for when the guard process, which normally kills them, is late. It spares the same daemons.
    pub(crate) fn kill_if_overdue(&mut self) {
        let now = BootClockInstant::now();
        if now < self.deadlines.kill_at {
            return;
        }
        let mut tree = ProcessTree::read(&self.bystanders);
        self.job_sessions.extend(self.command);
        if self.kind == CommandKind::Job
            && job::may_have_daemons(tree.processes(), &self.job_sessions)
        {
            let run = tree.with_roles().into_view_of(pid_of(&self.guard));
            let [daemons, _] = job::sort_sessions(&run, &self.job_sessions);
            self.bystanders.extend(daemons);
            tree = ProcessTree::read(&self.bystanders);
        }
        let run = tree.below(pid_of(&self.guard), |_, _| true);
        descendants::pause(run.iter().copied());
        for pid in run {
            let _ = kill(pid, Signal::SIGKILL);
        }
        if now >= self.deadlines.kill_at + GUARD_LATE {
            // The guard process is paused or hung, or waits for a process that survives SIGKILL.
            // This process adopts its children, and `on_guard_died` kills or names them.
            let _ = self.guard.kill();
        }
    }

    /// Handles one received signal: forwards it to the guard process, or reaps children if it is
    /// SIGCHLD.
    ///
    /// `running` is the pid of the user's command. Pass `None` if the command may have started
    /// after the signal arrived, and so may have missed a Ctrl-C.
    fn on_signal(&mut self, received: ReceivedSignal, running: Option<Pid>) {
        if received.signal == Signal::SIGCHLD {
            // Reap the guard process through `Child` first, which saves its exit status.
            // `reap_children_of_this_thread` is meant for adopted orphans, but would also reap the
            // guard and lose that status.
            let _ = self.guard.try_wait();
            descendants::reap_children_of_this_thread();
        }
        let reaches_command = received.may_end_command && !self.has_confirmed_end;
        self.is_interrupted |= reaches_command || received.asks_to_stop();
        if received.asks_to_stop() && self.kind == CommandKind::Job && self.has_confirmed_end {
            self.leftovers_stopped_by.get_or_insert(received.signal);
        }
        if let Some(instruction) = RunInstruction::for_signal(received, running, self.kind) {
            self.instruct(&instruction);
        }
    }

    fn on_ended(&mut self, end: RunEnd) {
        if !self.does_guard_stay {
            let _ = self.guard.wait();
        }
        match end {
            RunEnd::Exited(_) => {}
            RunEnd::Late | RunEnd::Unguarded => terminal::reclaim(),
        }
    }

    /// Sends an instruction to the guard process that supervises the command. Errors are ignored:
    /// even without instructions, the guard kills the command at the lease's deadline.
    fn instruct(&mut self, instruction: &RunInstruction) {
        let mut line = serde_json::to_vec(instruction).expect("numbers serialize");
        line.push(b'\n');
        let _ = self.instructions.write_all(&line);
    }

    /// Handles the messages that have arrived from the guard process. Returns the command's outcome
    /// if the guard has finished or died.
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
                Ok(GuardProcessReport::JobSessions(sessions)) => {
                    self.job_sessions.extend(sessions.into_iter().map(Pid::from_raw));
                }
                Ok(GuardProcessReport::Signalled) => self.is_guard_signalled = true,
                Ok(GuardProcessReport::Stays) => self.does_guard_stay = true,
                Ok(GuardProcessReport::Ended { is_late: true, .. }) => return Some(RunEnd::Late),
                Ok(GuardProcessReport::Ended { code, .. }) => {
                    // A success from before the stop says nothing about the work that was cut off.
                    let signal = self.leftovers_stopped_by.filter(|_| code == 0);
                    let of_signal = |signal: SignalNumber| CliExitCode::of_signal(signal.as_raw());
                    return Some(RunEnd::Exited(signal.map_or(exit_of(code), of_signal)));
                }
                Err(_) => {}
            }
        }
        is_pipe_closed.then(|| self.on_guard_died())
    }

    /// Kills any remaining processes of the command after its guard process has exited without
    /// reporting an outcome. That happens if the guard was killed, or could not start the command.
    fn on_guard_died(&mut self) -> RunEnd {
        let status = self.guard.wait();
        self.survivors = descendants::kill_except(&self.bystanders);
        if BootClockInstant::now() >= self.deadlines.kill_at {
            return RunEnd::Late;
        }
        match (self.command, status) {
            // The guard process exited without reporting the command's pid, so it failed to start
            // the command. Pass on its exit code. A guard killed by SIGKILL is excluded, because it
            // may have started the command just before it died.
            (None, Ok(status)) if status.signal() != Some(Signal::SIGKILL as i32) => {
                RunEnd::Exited(CliExitCode::of_child(status))
            }
            _ => RunEnd::Unguarded,
        }
    }
}
