//! `once`: all machines start a job, and only one runs it.
//!
//! `once/NAME` is a lock. Its holder reads and writes two keys, whose values begin with the start
//! time of a [`period`]. The key `once/NAME` names the last period with a successful run, and
//! `once/NAME/tried` the last period with any run.

mod period;

use std::ffi::{OsStr, OsString};
use std::time::{Duration, SystemTime};

use clap::Args as ClapArgs;
use distdb_protocol::client::lock::LockSpec;
use distdb_protocol::key::Key;
use distdb_protocol::ops::compare::Conditions;
use distdb_protocol::ops::keys::Put;
use distdb_protocol::ops::locks::Sharing;
use distdb_protocol::ops::reply::{Get, Written};
use distdb_protocol::ops::request::Request;
use humantime::{format_rfc3339_millis, parse_rfc3339};

use crate::cmd::jobs::once::period::LastRunPeriods;
use crate::process::run::UserCommand;
use crate::support::job_flags::name;
use crate::support::locking::flags::LockClaimFlags;
use crate::support::locking::supervised_child::ChildOutcome;
use crate::support::locking::{self, AcquiredLock};
use crate::support::operands;
use crate::term::answer;
use crate::term::arguments::{self, duration};
use crate::term::client::CliNodeClient;
use crate::term::error::CliError;
use crate::term::exit::CliExitCode;
use crate::term::flags::GlobalFlags;
use crate::term::inherited;
use crate::term::output::CliOutputStreams;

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

pub(crate) fn once(
    globals: &GlobalFlags,
    once: &OnceArgs,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    inherited::keep_for_command();
    let name = arguments::key(OsStr::new(&format!("once/{}", once.name)))?;
    let called = SystemTime::now();
    let value = locking::host_and_pid();
    let spec =
        LockSpec { name: name.clone(), sharing: Sharing::Exclusive, value, is_election: false };
    let mut held = match locking::get(globals, &spec, &once.claim, output)? {
        Ok(held) => held,
        Err(exit) => return Ok(exit),
    };
    let ending = match once.per.filter(|_| !once.force) {
        Some(per) => run_if_due(&mut held, &name, once, (per, called), output),
        None => held.run(UserCommand::job(&once.command), output.style()),
    };
    held.release(&name, matches!(ending, Ok(ChildOutcome::Lost(_))), output);
    ending?.exit(&name)
}

fn run_if_due(
    held: &mut AcquiredLock,
    name: &Key,
    once: &OnceArgs,
    (per, called): (Duration, SystemTime),
    output: &CliOutputStreams,
) -> Result<ChildOutcome, CliError> {
    let tried_key = arguments::key(OsStr::new(&format!("once/{}/tried", once.name)))?;
    let mut client = held.held_lease.another_client();
    let done = read(&mut client, name)?;
    let tried = read(&mut client, &tried_key)?;
    let record = LastRunPeriods { done: period_start_in(&done), tried: period_start_in(&tried) };
    let Some(period) = record.due(per, called, SystemTime::now()) else {
        // Stay silent in scripts: cron would mail this note from every machine that skips the job.
        if output.has_spectator() || output.is_verbose() {
            output.note(&format!("{} has already run in this period: {done}", once.name));
        }
        return Ok(ChildOutcome::Ended(CliExitCode::of_code(Some(
            once.claim.conflict_exit_code.into(),
        ))));
    };
    let period = format!("{} ", format_rfc3339_millis(period));
    let period = [period.as_bytes(), locking::host_and_pid().as_bytes()].concat();
    // Test that the job's success can be recorded, by rewriting the key with its old value. Suppose
    // permissions or the quota forbid that write. Without this test, the job would run, go
    // unrecorded, and run again at every call.
    write_fenced(held, name, done.into_bytes())?;
    write_fenced(held, &tried_key, period.clone())?;
    held.held_lease.freshen()?;
    if let Some(signal) = held.signals.ending() {
        return Ok(ChildOutcome::Ended(CliExitCode::of_signal(signal as i32)));
    }
    let ending = held.run(UserCommand::job(&once.command), output.style())?;
    if ending == ChildOutcome::Ended(CliExitCode::DONE) {
        write_fenced(held, name, period).map_err(|error| locking::unrecorded(&error))?;
    } else if ending == ChildOutcome::Interrupted(CliExitCode::DONE) {
        output.note(&format!("{} was interrupted, so this period is not done", once.name));
    }
    Ok(ending)
}

/// Returns the value of `key` as text, or "" if the key is missing.
fn read(client: &mut CliNodeClient, key: &Key) -> Result<String, CliError> {
    let read: Get = client.call(&Request::get(key.clone(), None))?;
    let value = read.item.as_ref().map(answer::of).transpose()?.unwrap_or_default();
    Ok(String::from_utf8_lossy(&value).into_owned())
}

fn period_start_in(value: &str) -> Option<SystemTime> {
    parse_rfc3339(value.split(' ').next()?).ok()
}

/// Writes `key` with the lock's fencing token, so the write fails if another process has acquired
/// the lock since.
fn write_fenced(held: &AcquiredLock, key: &Key, value: Vec<u8>) -> Result<(), CliError> {
    let conditions = Conditions { fence: Some(held.token), ..Conditions::default() };
    let put = Put { conditions, ..Put::new(key.clone(), operands::checked_value(value)?) };
    held.held_lease.conclude::<Written>(&Request::Put(put)).map(drop)
}
