//! `once`: all machines start a job, and only one runs it.

use std::ffi::OsString;
use std::time::{Duration, SystemTime};

use clap::Args as ClapArgs;
use distdb_client::raw::Clock;
use distdb_protocol::client::driver::run_blocking;
use distdb_protocol::client::lock::{self, LockSpec};
use distdb_protocol::client::once::{self, Decision, Holder, Once};
use distdb_protocol::ops::locks::Sharing;
use distdb_protocol::ops::permission::Permission;

use crate::cmd::jobs::locking::flags::LockClaimFlags;
use crate::cmd::jobs::locking::supervised_child::ChildOutcome;
use crate::cmd::jobs::locking::{self, AcquiredLock, LockRequest};
use crate::connect::client::Deadline;
use crate::error::CliError;
use crate::error::exit::CliExitCode;
use crate::files::inherited;
use crate::flags::GlobalFlags;
use crate::flags::arguments::duration;
use crate::flags::job_flags::name;
use crate::output::CliOutputStreams;
use crate::process::run::UserCommand;

/// A caller waits for another machine's run for one period, but at least this long. With a short
/// period, an ordinary run may take several.
const WAIT_MIN: Duration = Duration::from_secs(60);

#[derive(Debug, ClapArgs)]
pub(crate) struct OnceArgs {
    /// The name of the job
    #[arg(value_parser = name)]
    pub(crate) name: String,
    /// The period, such as 1d; required without --force
    #[arg(long, value_name = "DURATION", value_parser = duration, required_unless_present = "force")]
    pub(crate) per: Option<Duration>,
    /// Run even if the job is done, and don't count it for any period
    #[arg(long)]
    pub(crate) force: bool,
    #[command(flatten)]
    pub(crate) claim: LockClaimFlags,
    /// The command to run
    #[arg(last = true, required = true, value_name = "CMD")]
    pub(crate) command: Vec<OsString>,
}

impl OnceArgs {
    pub(crate) fn needs(&self) -> Option<Vec<Permission>> {
        let name = once::lock_name(&self.name).ok()?;
        Some(if self.force { lock::needs(&name) } else { once::needs(&name) })
    }
}

pub(crate) fn once(
    globals: &GlobalFlags,
    once: &OnceArgs,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    inherited::keep_for_command();
    let name = once::lock_name(&once.name)?;
    let per = once.per.filter(|_| !once.force);
    let call = per.map(|per| Once::new(&once.name, per, SystemTime::now())).transpose()?;
    let value = locking::host_and_pid();
    let spec =
        LockSpec { name: name.clone(), sharing: Sharing::Exclusive, value, is_election: false };
    let hung_after = per.map(|per| per.max(WAIT_MIN));
    let mut request = LockRequest::new(globals, &spec, &once.claim, hung_after)?;
    if let Some(call) = &call
        && let Some(record) = done_before_lock(call, &mut request)?
    {
        return Ok(skip(once, &record, output));
    }
    let mut held = match locking::get(request, output)? {
        Ok(held) => held,
        Err(exit) => return Ok(exit),
    };
    let ending = match call {
        Some(call) => run_if_due(&mut held, call, once, output),
        None => held.run(UserCommand::job(&once.command), output.style()),
    };
    let ending = ending.map(|ending| ending.failing_if_interrupted(held.signals));
    held.release(matches!(ending, Ok(ChildOutcome::Lost(_))), output);
    ending?.exit(&name)
}

fn done_before_lock(call: &Once, lock: &mut LockRequest<'_>) -> Result<Option<String>, CliError> {
    let deadline = Deadline::after(lock.acquire.request_timeout(Clock::Boot.now()));
    let read = lock.client.send_until(call.record_request(), deadline).map_err(Into::into);
    Ok(call.done_before_lock(read, &mut lock.acquire, Clock::Boot.now())?)
}

/// Reports a job that is done, as `record` says, and returns the exit code for that.
fn skip(once: &OnceArgs, record: &str, output: &CliOutputStreams) -> CliExitCode {
    // Stay silent in scripts: cron would mail this from every machine that skips the job.
    if output.has_spectator() || output.is_verbose() {
        output.note(&format!("{} has already run in this period: {record}", once.name));
    }
    CliExitCode::of_code(Some(once.claim.conflict_exit_code.into()))
}

fn run_if_due(
    held: &mut AcquiredLock,
    call: Once,
    once: &OnceArgs,
    output: &CliOutputStreams,
) -> Result<ChildOutcome, CliError> {
    let holder = Holder { name: locking::host_and_pid(), token: held.token, ttl: once.claim.ttl };
    let decision = run_blocking(call.decide(
        &mut held.held_lease.another_client(),
        holder,
        SystemTime::now(),
    ))?;
    let run = match decision {
        Decision::Due(run) => run,
        Decision::Done(record) => return Ok(ChildOutcome::Ended(skip(once, &record, output))),
    };
    held.held_lease.freshen()?;
    if let Some(signal) = held.signals.ending() {
        return Ok(ChildOutcome::Ended(CliExitCode::of_signal(signal as i32)));
    }
    let ending = held.run(UserCommand::job(&once.command), output.style())?;
    if ending == ChildOutcome::Ended(CliExitCode::DONE) {
        run_blocking(run.complete(&mut held.held_lease.another_client()))
            .map_err(|error| locking::unrecorded(&error.into()))?;
    } else if ending == ChildOutcome::Interrupted(CliExitCode::DONE) {
        output.note(&format!("{} was interrupted, so this period is not done", once.name));
    }
    Ok(ending)
}
