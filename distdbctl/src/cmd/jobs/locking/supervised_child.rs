//! Runs a command under a lease: renews the lease, and passes its deadlines to the command's guard.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::time::Duration;

use distdb_protocol::key::Key;
use nix::sys::memfd::{MFdFlags, memfd_create};

use crate::cmd::jobs::locking::held_lease::{self, HeldLease};
use crate::cmd::jobs::locking::stop_delay::StopDelay;
use crate::error::CliError;
use crate::error::exit::CliExitCode;
use crate::output::StderrMessageStyle;
use crate::process::boottime::{BootClockInstant, BootClockTimer};
use crate::process::guarded::{self, GUARD_LATE, GuardedCommand, RunEnd};
use crate::process::helper::{ChildSetup, not_run};
use crate::process::run::UserCommand;
use crate::process::signals::{self, UnixSignalReader};
use crate::process::stopping::KillDeadlines;
use crate::process::waiting;

const NOT_RENEWED: &str = "the lease could not be renewed in time";

/// A command that may run only while a lease lasts.
pub(crate) struct SupervisedChild {
    command: GuardedCommand,
    /// The cluster's error message, once it has reported that the command's lease has ended.
    lease_end_reason: Option<String>,
    stop_delay: StopDelay,
}

/// What a command under a lease gets beside its arguments.
#[derive(Default)]
pub(crate) struct ChildContext<'a> {
    pub(crate) variables: &'a [(&'a str, String)],
    /// The content of its stdin; `None` for the stdin of this process.
    pub(crate) input: Option<&'a [u8]>,
    /// The id under which the guard frees the job's leftovers of its lock or its item.
    pub(crate) job_id: Option<u128>,
    /// How long a signal that asks for a stop is held back.
    pub(crate) drain: Duration,
}

/// How a command under a lease has ended.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ChildOutcome {
    /// The command ended by itself with this exit code while its lease was still valid.
    Ended(CliExitCode),
    /// A terminating signal arrived before the command and its descendants had ended. The work is
    /// not done, even if this exit code is 0: a trap that cleans up often exits with 0.
    Interrupted(CliExitCode),
    /// The command was stopped because its lease ended or was not renewed in time. The string is
    /// the reason.
    Lost(String),
    /// The guard, a helper process that stops the command when its lease runs out, was killed. The
    /// command was killed with it, except for the processes that the string names.
    Unguarded(Option<String>),
}

impl ChildOutcome {
    /// Replaces the exit code 0 of an interrupted command, for callers whose success means that the
    /// work is recorded as done.
    pub(crate) fn failing_if_interrupted(self, signals: &UnixSignalReader) -> Self {
        match (self, signals.ending()) {
            (Self::Interrupted(CliExitCode::DONE), Some(signal)) => {
                Self::Interrupted(CliExitCode::of_signal(signal as i32))
            }
            (outcome, _) => outcome,
        }
    }

    /// Returns the command's exit code, or an error that says why the command was killed. `name` is
    /// the lock or queue item that was held.
    pub(crate) fn exit(self, name: &Key) -> Result<CliExitCode, CliError> {
        match self {
            Self::Ended(exit) | Self::Interrupted(exit) => Ok(exit),
            Self::Lost(why) => Err(held_lease::lost(name, &why)),
            Self::Unguarded(survivors) => Err(guarded::guard_was_killed(survivors.as_deref())),
        }
    }
}

impl SupervisedChild {
    pub(crate) fn begin(
        command: UserCommand<'_>,
        ChildContext { variables, input, job_id, drain }: ChildContext<'_>,
        deadlines: KillDeadlines,
        style: StderrMessageStyle,
    ) -> Result<Self, CliError> {
        let stdin = input.map(file_in_memory).transpose();
        let stdin = stdin.map_err(|error| not_run(&command.words[0], &error))?;
        signals::catch_for_command();
        // In our process group, a draining command would get the signal of a shell's `kill %1`, and
        // its trap could pass for finished work.
        let setup = if drain.is_zero() { ChildSetup::new(style) } else { ChildSetup::apart(style) };
        let mut command = GuardedCommand::start(command, deadlines, setup, |guard| {
            guard.envs(variables.iter().map(|(name, value)| (name, value)));
            if let Some(stdin) = stdin {
                guard.stdin(stdin);
            }
        })?;
        command.job_id = job_id;
        Ok(Self { command, lease_end_reason: None, stop_delay: StopDelay::new(drain, style) })
    }

    /// Renews the lease until the command's run has ended.
    pub(crate) fn supervise(
        mut self,
        held_lease: &mut HeldLease,
        signals: &UnixSignalReader,
    ) -> Result<ChildOutcome, CliError> {
        let alarm = BootClockTimer::new()?;
        loop {
            if let Some(end) = self.command.poll(|| self.stop_delay.next(signals)) {
                if self.command.survivors().is_some() {
                    held_lease.leave_to_expire();
                }
                return Ok(self.outcome(end));
            }
            // Before renewing the lease, kill the command if its deadline has passed: this process
            // may have been paused for a long time.
            self.command.kill_if_overdue();
            if self.lease_end_reason.is_none() {
                self.renew(held_lease);
            }
            self.command.confirm_command_end();
            self.sleep(&alarm, held_lease, signals);
        }
    }

    fn outcome(self, end: RunEnd) -> ChildOutcome {
        let survivors = self.command.survivors();
        let has_missed_drain =
            self.stop_delay.due_at().is_some() && self.command.is_guard_signalled();
        match end {
            RunEnd::Exited(exit) if self.command.is_interrupted() || has_missed_drain => {
                ChildOutcome::Interrupted(exit)
            }
            RunEnd::Exited(exit) => ChildOutcome::Ended(exit),
            RunEnd::Late => {
                let cause = self.lease_end_reason.as_deref().unwrap_or(NOT_RENEWED);
                let terminated = || "the command was terminated".to_owned();
                let effect = survivors.map_or_else(terminated, guarded::still_running);
                ChildOutcome::Lost(format!("{cause}; {effect}"))
            }
            RunEnd::Unguarded => ChildOutcome::Unguarded(survivors.map(str::to_owned)),
        }
    }

    fn renew(&mut self, held_lease: &mut HeldLease) {
        match held_lease.turn() {
            Ok(true) => self.command.set_deadlines(held_lease.deadlines()),
            Ok(false) => {}
            Err(error) => {
                // Another client may already hold the lock. The command still gets the time that a
                // failed renewal gives it, because its trap may have to give up an address.
                let now = BootClockInstant::now();
                let KillDeadlines { term_at, kill_at } = self.command.deadlines();
                let kill_at = kill_at.min(now + (kill_at - term_at));
                self.command.set_deadlines(KillDeadlines { term_at: now, kill_at });
                self.lease_end_reason = Some(error.message);
            }
        }
    }

    fn sleep(&self, alarm: &BootClockTimer, held_lease: &HeldLease, signals: &UnixSignalReader) {
        let held_lease = Some(held_lease).filter(|_| self.lease_end_reason.is_none());
        let mut next = self.command.deadlines().kill_at;
        if BootClockInstant::now() >= next {
            next = BootClockInstant::now().max(next + GUARD_LATE) + Duration::from_millis(10);
        }
        let others = held_lease.map(HeldLease::wake_at).into_iter().chain(self.stop_delay.due_at());
        let _ = alarm.set(others.fold(next, BootClockInstant::min));
        let ours = [alarm.as_fd(), signals.as_fd()].into_iter().chain(self.command.as_fd());
        waiting::until_readable(ours.chain(held_lease.and_then(HeldLease::as_fd)));
    }
}

/// Creates an in-memory file with `content`, to be a child command's stdin. Unlike with a pipe, the
/// command can still read all of its input if this process dies.
fn file_in_memory(content: &[u8]) -> io::Result<File> {
    let file = File::from(memfd_create("item", MFdFlags::MFD_CLOEXEC)?);
    file.write_all_at(content, 0)?;
    Ok(file)
}
