//! Acquires a lock under a lease, and runs a command while the lock is held. `lock`, `elect` and
//! `once` use all of this module; `queue` and `register` use only the lease and the supervision.

pub(crate) mod claim;
mod driver;
pub(crate) mod flags;
pub(crate) mod held_lease;
mod holder;
mod stdin_hold;
mod stop_delay;
pub(crate) mod supervised_child;

pub(crate) use distdb_client::raw::host_and_pid;

use std::time::Duration;

use distdb_client::raw::{Clock, WriteFences};
use distdb_protocol::client::acquire::{Acquire, Event};
use distdb_protocol::client::lock::LockSpec;
use distdb_protocol::identity::ClusterId;
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::fences::Fences;
use distdb_protocol::ops::reply::Claimed;
use nix::sys::signal::Signal;

use crate::cmd::jobs::locking::claim::PendingLock;
use crate::cmd::jobs::locking::held_lease::HeldLease;
use crate::cmd::jobs::locking::stdin_hold::HoldingStdin;
use crate::cmd::jobs::locking::supervised_child::{ChildContext, ChildOutcome, SupervisedChild};
use crate::connect::client::CliNodeClient;
use crate::error::exit::CliExitCode;
use crate::error::{CliError, CliErrorCode, LocalErrorCode};
use crate::files::inherited;
use crate::flags::GlobalFlags;
use crate::output::answer::{CommandOutput, TextOutput};
use crate::output::{CliOutputStreams, StderrMessageStyle};
use crate::process::boottime::{BootClockInstant, BootClockTimer};
use crate::process::run::UserCommand;
use crate::process::signals::{self, UnixSignalReader};
use crate::process::waiting;

/// A lock that this process holds, with its lease and its fencing token.
pub(crate) struct AcquiredLock {
    pub(crate) held_lease: HeldLease,
    pub(crate) token: u64,
    cluster: ClusterId,
    pub(crate) signals: &'static UnixSignalReader,
}

impl AcquiredLock {
    /// Runs the command while the lock is held.
    pub(crate) fn run(
        &mut self,
        command: UserCommand<'_>,
        style: StderrMessageStyle,
    ) -> Result<ChildOutcome, CliError> {
        let Self { held_lease, token, cluster, signals } = self;
        let job_id = rand::random();
        let variables = &[
            ("DISTDB_TOKEN", token.to_string()),
            ("DISTDB_LEASE", held_lease.id.to_string()),
            WriteFences::variable(*cluster, Fences::of_token(*token), job_id),
        ];
        let context = ChildContext { variables, job_id: Some(job_id), ..ChildContext::default() };
        let child = SupervisedChild::begin(command, context, held_lease.deadlines(), style)?;
        inherited::close_kept();
        child.supervise(held_lease, signals)
    }

    /// Releases the lock. If `is_lost`, the lease has probably expired already, so this makes only
    /// one brief attempt to revoke it.
    pub(crate) fn release(self, is_lost: bool, output: &CliOutputStreams) {
        if is_lost {
            self.held_lease.abandon();
        } else {
            release_lease(self.held_lease, output);
        }
    }
}

/// Acquires the lock, and holds it while `command` runs. If `command` is empty, holds the lock
/// until stdin ends or a signal arrives.
pub(crate) fn hold(
    globals: &GlobalFlags,
    spec: LockSpec,
    claim: &flags::LockClaimFlags,
    command: UserCommand<'_>,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    inherited::keep_for_command();
    let mut stdin = None;
    if command.words.is_empty() {
        refuse_dashes_without_command()?;
        stdin = Some(HoldingStdin::new()?);
        inherited::close_kept();
    }
    let mut held = match get(LockRequest::new(globals, &spec, claim, None)?, output)? {
        Ok(held) => held,
        Err(exit) => return Ok(exit),
    };
    if let Some(stdin) = stdin {
        return hold_without_command(held, &stdin, output)?.exit(&spec.name);
    }
    let ending = held.run(command, output.style());
    held.release(matches!(ending, Ok(ChildOutcome::Lost(_))), output);
    ending?.exit(&spec.name)
}

/// Fails if the command line ends in `--`, as `lock NAME -- $CMD` does if the variable is empty.
/// The parser drops that word, so this looks at the process's arguments.
pub(crate) fn refuse_dashes_without_command() -> Result<(), CliError> {
    if std::env::args_os().next_back().is_some_and(|word| word == "--") {
        return Err(CliError::usage("no command follows --")
            .with_hint("if a variable should give the command, check that it is set"));
    }
    Ok(())
}

/// A request for a lock that is not sent yet. The limit on its wait is already running.
pub(crate) struct LockRequest<'a> {
    pub(crate) client: CliNodeClient,
    pub(crate) acquire: Acquire,
    spec: &'a LockSpec,
    claim: &'a flags::LockClaimFlags,
    hung_after: Option<Duration>,
}

impl<'a> LockRequest<'a> {
    /// Prepares to wait for the lock as the flags in `claim` allow.
    ///
    /// `hung_after` limits a wait for which `claim` has no limit. A holder that outlasts it counts
    /// as hung, which is a failure, whatever exit code the user has chosen for a busy lock.
    pub(crate) fn new(
        globals: &GlobalFlags,
        spec: &'a LockSpec,
        claim: &'a flags::LockClaimFlags,
        hung_after: Option<Duration>,
    ) -> Result<Self, CliError> {
        let wait = claim.wait_max();
        let hung_after = hung_after.filter(|_| wait.is_none());
        let client = CliNodeClient::lasting(globals)?;
        let limit = wait.or(hung_after);
        let now = Clock::Boot.now();
        let acquire = Acquire::lock(now, spec.clone(), claim.ttl, limit, client.policy());
        Ok(Self { client, acquire: acquire.failing_early_without(wait), spec, claim, hung_after })
    }
}

/// Acquires the lock. Returns `Ok(Err(exit_code))` if another client still holds it at the end of
/// the wait, or a signal has interrupted the wait.
pub(crate) fn get(
    request: LockRequest<'_>,
    output: &mut CliOutputStreams,
) -> Result<Result<AcquiredLock, CliExitCode>, CliError> {
    let LockRequest { client, acquire, spec, claim, hung_after } = request;
    let is_watched = claim.wait_max() != Some(Duration::ZERO) && output.has_spectator();
    let mut pending = PendingLock::new(client, acquire, is_watched.then(|| spec.name.clone()));
    let mut signals = None;
    let outcome = wait_for_lock(&mut pending, &mut signals, output);
    let held_lease = pending.into_lease();
    if let Ok(Some((token, cluster))) = outcome {
        let (held_lease, signals) = held_lease.zip(signals).expect("a lock has a lease");
        return Ok(Ok(AcquiredLock { held_lease, token, cluster, signals }));
    }
    let released = held_lease.map(|held_lease| {
        let client_and_id = (held_lease.another_client(), held_lease.id);
        release_lease(held_lease, output);
        client_and_id
    });
    if let Some(signal) = signals.and_then(UnixSignalReader::ending) {
        return Ok(Err(signals::die_of(signal)));
    }
    let error = outcome.expect_err("only a signal interrupts the wait");
    if error.code != CliErrorCode::Node(ErrorCode::Busy) {
        return Err(error);
    }
    let holder = released.and_then(|(client, lease)| holder::describe(client, &spec.name, lease));
    let hint =
        holder.unwrap_or_else(|| format!("distdbctl leader {} shows who holds it", spec.name));
    if let Some(waited) = hung_after.map(humantime::format_duration) {
        let message = format!("gave up after {waited}, because another run may be hung: {hint}");
        let hint = "end that run, or revoke its lease; to allow a longer run, give -w";
        output.fail(&CliError { message, ..error }.with_hint(hint));
        return Ok(Err(CliExitCode::FOUND_SOMETHING));
    }
    output.fail(&error.with_hint(hint));
    Ok(Err(CliExitCode::of_code(Some(claim.conflict_exit_code.into()))))
}

/// Returns the lock's fencing token and its cluster, or `None` after a terminating signal. Sets
/// `signals` once it catches them.
fn wait_for_lock(
    pending: &mut PendingLock,
    signals: &mut Option<&'static UnixSignalReader>,
    output: &CliOutputStreams,
) -> Result<Option<(u64, ClusterId)>, CliError> {
    let mut cluster = None;
    loop {
        let caught = *signals;
        let is_interrupted = || caught.and_then(UnixSignalReader::ending).is_some();
        match pending.wait(caught.map(UnixSignalReader::as_fd), is_interrupted, output)? {
            Some(Event::Leased(_)) => {
                // Catch signals from here on. After a Ctrl-C, this process can then leave the
                // lock's queue before it exits.
                *signals = Some(caught.map_or_else(UnixSignalReader::catch, Ok)?);
                cluster = Some(pending.cluster()?);
            }
            Some(Event::Lapsed) => {
                output.note("the lease ended while waiting; rejoining the queue");
            }
            Some(Event::Held(token)) => {
                return Ok(Some(token.zip(cluster).expect("a lock was claimed under a lease")));
            }
            None => return Ok(None),
        }
    }
}

/// Prints the token, holds the lock until stdin ends or a signal arrives, and then releases it.
fn hold_without_command(
    mut held: AcquiredLock,
    stdin: &HoldingStdin,
    output: &mut CliOutputStreams,
) -> Result<ChildOutcome, CliError> {
    let AcquiredLock { held_lease, token, signals, .. } = &mut held;
    // Stdin may have ended during the wait for the lock.
    let outcome = stdin
        .check_open()
        .and_then(|()| print_token(*token, held_lease, output))
        .and_then(|()| wait_until_hold_ends(held_lease, stdin, signals));
    held.release(matches!(outcome, Ok(LockHoldEndReason::Lost(_))), output);
    Ok(match outcome? {
        LockHoldEndReason::Over => ChildOutcome::Ended(CliExitCode::DONE),
        LockHoldEndReason::Interrupted(signal) => ChildOutcome::Ended(signals::die_of(signal)),
        LockHoldEndReason::Lost(why) => ChildOutcome::Lost(why),
    })
}

/// Prints the fencing token, in JSON with its lease. It flushes, because a script may be waiting
/// for that line.
fn print_token(
    token: u64,
    held_lease: &HeldLease,
    output: &mut CliOutputStreams,
) -> Result<(), CliError> {
    let claimed = Claimed { token, lease: held_lease.id };
    let printed = output.answer(&CommandOutput::new(TextOutput::plain(token), claimed));
    // A closed pipe usually ends a command with exit code 0, which would say that the lock was
    // held.
    printed.and_then(|_| output.flush()).map_err(|error| {
        let message = format!("the lock is released, because its token can't be printed: {error}");
        CliError::new(LocalErrorCode::Output, message)
    })
}

/// Why `distdbctl` stops holding a lock in the case where the user gave no command to run.
enum LockHoldEndReason {
    Over,
    Interrupted(Signal),
    Lost(String),
}

fn wait_until_hold_ends(
    held_lease: &mut HeldLease,
    stdin: &HoldingStdin,
    signals: &UnixSignalReader,
) -> Result<LockHoldEndReason, CliError> {
    let alarm = BootClockTimer::new()?;
    loop {
        if let Err(error) = held_lease.turn() {
            return Ok(LockHoldEndReason::Lost(error.message));
        }
        let kill_at = held_lease.deadlines().kill_at;
        if BootClockInstant::now() >= kill_at {
            return Ok(LockHoldEndReason::Lost(
                "the lease could not be renewed in time".to_owned(),
            ));
        }
        if let Some(signal) = signals.ending() {
            return Ok(LockHoldEndReason::Interrupted(signal));
        }
        if stdin.has_ended() {
            return Ok(LockHoldEndReason::Over);
        }
        let _ = alarm.set(kill_at.min(held_lease.wake_at()));
        let ours = [alarm.as_fd(), signals.as_fd()].into_iter().chain(stdin.as_fd());
        waiting::until_readable(ours.chain(held_lease.as_fd()));
    }
}

/// Revokes a lease, which releases its lock. A failure is only reported, because both end anyway
/// when the lease expires.
pub(crate) fn release_lease(held_lease: HeldLease, output: &CliOutputStreams) {
    let Err(error) = held_lease.end() else { return };
    if !error.is_lease_over() {
        output.note(&format!(
            "could not release the lock ({error}); it is released when its lease expires"
        ));
    }
}

/// The error for a command that has run but whose result could not be stored, so it may be run
/// again.
pub(crate) fn unrecorded(why: &CliError) -> CliError {
    let message = format!("the command has ended, but its result could not be stored: {why}");
    CliError::from(Failure::new(ErrorCode::LeaseLost, message)).with_hint("it may be run again")
}
