//! A command that runs under a lock, or until this process dies. Its guard is sent the lock's
//! deadlines, and the signals to forward.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, PipeReader, PipeWriter, Read, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::FileExt;
use std::os::unix::process::ExitStatusExt;
use std::process::Child;
use std::time::Duration;

use common::key::Key;
use common::ops::failure::{ErrorCode, Failure};
use nix::fcntl::{FcntlArg, FdFlag, OFlag, fcntl};
use nix::sys::memfd::{MFdFlags, memfd_create};
use nix::sys::prctl;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::process::boottime::{BootClockInstant, BootClockTimer};
use crate::process::forward::ForwardedSignal;
use crate::process::helper::guard::{
    GuardProcessInstruction, GuardProcessReport, GuardProcessSettings, KillDeadlines,
};
use crate::process::helper::{ChildSetup, descendants, not_run, pid_of};
use crate::process::signals::{ReceivedSignal, UnixSignalReader};
use crate::process::{terminal, waiting};
use crate::support::locking::held_lease::{self, HeldLease};
use crate::term::error::CliError;
use crate::term::exit::CliExitCode;
use crate::term::output::{CliOutputStreams, StderrMessageStyle};

/// A guard that has not reported the command's end by then is stopped or hung.
const GUARD_LATE: Duration = Duration::from_millis(200);

/// The command, seen from the holder.
pub(crate) struct SupervisedChild {
    guard: Child,
    orders: PipeWriter,
    reports: PipeReader,
    /// The beginning of a report whose end has not come.
    line: Vec<u8>,
    /// The command's process, once it is known.
    command: Option<Pid>,
    /// The deadlines that the guard was sent.
    deadlines: KillDeadlines,
    /// Why the lease has ended, if it has.
    lost: Option<String>,
    /// Our descendants that are not the command's, such as the logger of `2> >(logger)`: a process
    /// keeps its children when it executes this program.
    bystanders: Vec<Pid>,
    /// Whether the command was asked to stop. Then it is no surprise that its children end, too.
    is_stopping: bool,
    /// The processes that the guard has ended after the command.
    leftovers: Option<String>,
    style: StderrMessageStyle,
}

/// How it went.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ChildOutcome {
    /// The command ended by itself.
    Ended(CliExitCode),
    /// The command was stopped because the lock was no longer safe, for this reason.
    Lost(String),
    /// The guard process was killed, and the command with it.
    Unguarded,
}

impl ChildOutcome {
    /// The command's exit code, or why it was ended. `name` is what was held.
    pub(crate) fn exit(self, name: &Key) -> Result<CliExitCode, CliError> {
        match self {
            Self::Ended(exit) => Ok(exit),
            Self::Lost(why) => Err(held_lease::lost(name, &why)),
            Self::Unguarded => {
                let message = "the command was killed because its guard process was killed";
                Err(Failure::new(ErrorCode::Internal, message).into())
            }
        }
    }
}

impl SupervisedChild {
    /// Starts the command, with `variables` in its environment. Without `input` it gets our stdin.
    pub(crate) fn begin(
        words: &[OsString],
        variables: &[(&str, String)],
        input: Option<&[u8]>,
        deadlines: KillDeadlines,
        style: StderrMessageStyle,
    ) -> Result<Self, CliError> {
        Self::spawn(words, variables, input, deadlines, style)
            .map_err(|error| not_run(&words[0], &error))
    }

    fn spawn(
        words: &[OsString],
        variables: &[(&str, String)],
        input: Option<&[u8]>,
        deadlines: KillDeadlines,
        style: StderrMessageStyle,
    ) -> io::Result<Self> {
        // Should the guard be killed, its children become ours.
        prctl::set_child_subreaper(true)?;
        let (theirs, orders) = io::pipe()?;
        let (reports, their_reports) = io::pipe()?;
        for fd in [theirs.as_fd(), their_reports.as_fd()] {
            fcntl(fd, FcntlArg::F_SETFD(FdFlag::empty()))?;
        }
        for fd in [orders.as_fd(), reports.as_fd()] {
            fcntl(fd, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
        }
        let pipes = (theirs.as_fd(), their_reports.as_fd());
        let mut command =
            GuardProcessSettings::new(pipes, deadlines, ChildSetup::new(style)).command(words);
        command.envs(variables.iter().map(|(name, value)| (name, value)));
        if let Some(input) = input {
            // Unlike a pipe, it is whole even if we die.
            let file = File::from(memfd_create("item", MFdFlags::MFD_CLOEXEC)?);
            file.write_all_at(input, 0)?;
            command.stdin(file);
        }
        let bystanders = descendants::present();
        let guard = command.spawn()?;
        Ok(Self {
            guard,
            orders,
            reports,
            line: Vec::new(),
            command: None,
            deadlines,
            lost: None,
            bystanders,
            is_stopping: false,
            leftovers: None,
            style,
        })
    }

    /// Keeps the lease until the command has ended, one way or the other.
    pub(crate) fn supervise(
        mut self,
        held_lease: &mut HeldLease,
        signals: &UnixSignalReader,
    ) -> Result<ChildOutcome, CliError> {
        let alarm = BootClockTimer::new()?;
        loop {
            // Before anything else: we may have been stopped for long.
            self.check_deadlines();
            if self.lost.is_none() {
                match held_lease.turn() {
                    Ok(true) => self.extend(held_lease.deadlines()),
                    Ok(false) => {}
                    Err(error) => {
                        let term_at = BootClockInstant::now();
                        let kill_at = BootClockInstant::now();
                        self.extend(KillDeadlines { term_at, kill_at });
                        self.lost = Some(error.message);
                    }
                }
            }
            if let Some(ending) = self.turn(|| signals.next()) {
                return Ok(ending);
            }
            self.sleep(&alarm, self.lost.is_none().then_some(&*held_lease), signals);
        }
    }

    /// Reads the guard's reports, and forwards the signals that `next` gives.
    pub(crate) fn turn(
        &mut self,
        mut next: impl FnMut() -> Option<ReceivedSignal>,
    ) -> Option<ChildOutcome> {
        let running = self.command;
        let ending = self.read_reports();
        while let Some(received) = next() {
            self.is_stopping |= received.asks_to_stop();
            if let Some(forward) = ForwardedSignal::of(received, running) {
                self.order(&GuardProcessInstruction::Signal(forward));
            }
        }
        if let Some(names) = self.leftovers.take().filter(|_| !self.is_stopping) {
            CliOutputStreams::with_style(self.style).note(&format!(
                "warning: killed what the command left running: {names}; to keep a server \
                 running, start it through a service manager"
            ));
        }
        match (running, self.command, &ending) {
            (_, _, Some(ChildOutcome::Ended(_))) => _ = self.guard.wait(),
            (_, _, Some(ChildOutcome::Lost(_) | ChildOutcome::Unguarded)) => {
                let _ = self.guard.wait();
                terminal::reclaim();
            }
            (None, Some(_), None) => self.order(&GuardProcessInstruction::Begin),
            // If it was stopped with our group just as it left, nobody else resumes it.
            (None, None, None) => _ = kill(pid_of(&self.guard), Signal::SIGCONT),
            (Some(_), _, None) => {}
        }
        ending
    }

    /// Readable once the guard has something to report.
    pub(crate) fn as_fd(&self) -> BorrowedFd<'_> {
        self.reports.as_fd()
    }

    fn sleep(
        &self,
        alarm: &BootClockTimer,
        held_lease: Option<&HeldLease>,
        signals: &UnixSignalReader,
    ) {
        let mut next = self.deadlines.kill_at;
        if BootClockInstant::now() >= next {
            next = BootClockInstant::now().max(next + GUARD_LATE) + Duration::from_millis(10);
        }
        let _ = alarm.set(held_lease.map_or(next, |held_lease| next.min(held_lease.wake_at())));
        let ours = [alarm.as_fd(), signals.as_fd(), self.reports.as_fd()];
        waiting::until_readable(ours.into_iter().chain(held_lease.and_then(HeldLease::as_fd)));
    }

    /// Kills what the guard should have killed. The deadlines passed in between may have been
    /// confirmed anew while nobody looked; then this comes too early for none.
    fn check_deadlines(&mut self) {
        let now = BootClockInstant::now();
        if now < self.deadlines.kill_at {
            return;
        }
        for pid in descendants::of(pid_of(&self.guard)) {
            let _ = kill(pid, Signal::SIGKILL);
        }
        if now >= self.deadlines.kill_at + GUARD_LATE {
            // Then what it guards is ours to end.
            let _ = self.guard.kill();
        }
    }

    fn extend(&mut self, deadlines: KillDeadlines) {
        self.deadlines = deadlines;
        self.order(&GuardProcessInstruction::Until(deadlines));
    }

    /// Errors are ignored: a guard that gets no orders still kills at its deadline.
    fn order(&mut self, order: &GuardProcessInstruction) {
        let mut line = serde_json::to_vec(order).expect("numbers serialize");
        line.push(b'\n');
        let _ = self.orders.write_all(&line);
    }

    /// Takes note of what the guard says.
    fn read_reports(&mut self) -> Option<ChildOutcome> {
        let mut buffer = [0; 1024];
        let is_over = loop {
            match self.reports.read(&mut buffer) {
                Ok(0) => break true,
                Ok(read) => self.line.extend_from_slice(&buffer[..read]),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => break false,
            }
        };
        while let Some(end) = memchr::memchr(b'\n', &self.line) {
            let line: Vec<_> = self.line.drain(..=end).collect();
            match serde_json::from_slice(&line) {
                Ok(GuardProcessReport::Started(pid)) => self.command = Some(Pid::from_raw(pid)),
                Ok(GuardProcessReport::Ended { is_late: true, .. }) => {
                    let why = "the lease could not be renewed in time; the command was terminated";
                    return Some(ChildOutcome::Lost(
                        self.lost.take().unwrap_or_else(|| why.to_owned()),
                    ));
                }
                Ok(GuardProcessReport::Ended { code, leftovers, .. }) => {
                    self.leftovers = leftovers;
                    return Some(ChildOutcome::Ended(CliExitCode::of_code(Some(code.into()))));
                }
                Err(_) => {}
            }
        }
        is_over.then(|| self.bury_guard())
    }

    /// The guard has ended without a report: it was killed, or could not begin.
    fn bury_guard(&mut self) -> ChildOutcome {
        let status = self.guard.wait();
        descendants::kill_except(&self.bystanders);
        let is_late = BootClockInstant::now() >= self.deadlines.kill_at;
        match (self.command, status, self.lost.take()) {
            // A guard that was killed may have started the command without reporting it.
            (None, Ok(status), None)
                if !is_late && status.signal() != Some(Signal::SIGKILL as i32) =>
            {
                ChildOutcome::Ended(CliExitCode::of_child(status))
            }
            (_, _, Some(why)) => ChildOutcome::Lost(why),
            (_, _, None) if is_late => ChildOutcome::Lost("its lease expired".to_owned()),
            (_, _, None) => ChildOutcome::Unguarded,
        }
    }
}
