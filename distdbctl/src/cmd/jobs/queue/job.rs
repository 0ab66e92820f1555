//! Runs the user's command for a claimed item, under the worker's lease, and stores the outcome.

use distdb_client::raw::WriteFences;
use distdb_protocol::client::driver::run_blocking;
use distdb_protocol::client::queue::{Job, Retry};
use distdb_protocol::identity::ClusterId;
use distdb_protocol::ops::fences::Fences;

use crate::cmd::jobs::locking;
use crate::cmd::jobs::locking::held_lease::HeldLease;
use crate::cmd::jobs::locking::supervised_child::{ChildContext, ChildOutcome, SupervisedChild};
use crate::cmd::jobs::queue::flags::QueueTakeArgs;
use crate::error::CliError;
use crate::error::exit::CliExitCode;
use crate::files::inherited;
use crate::output::CliOutputStreams;
use crate::process::run::UserCommand;
use crate::process::signals::UnixSignalReader;

pub(super) fn work(
    job: &mut Job,
    take: &QueueTakeArgs,
    held_lease: &mut HeldLease,
    cluster: ClusterId,
    signals: &UnixSignalReader,
    output: &CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let outcome = match signals.ending() {
        Some(signal) => ChildOutcome::Interrupted(CliExitCode::of_signal(signal as i32)),
        None => start(job, take, held_lease, cluster, output)?.supervise(held_lease, signals)?,
    };
    if outcome == ChildOutcome::Interrupted(CliExitCode::DONE) {
        output.note(&format!("item {} was interrupted, and stays in the queue", job.id));
    }
    let is_complete = outcome == ChildOutcome::Ended(CliExitCode::DONE);
    // Without --drain, a signal that arrives just after a failure has probably caused it.
    let is_interrupted = matches!(outcome, ChildOutcome::Interrupted(_))
        || take.drain.is_zero() && signals.ending().is_some();
    let exit = outcome.failing_if_interrupted(signals).exit(&job.item_key())?;
    let client = &mut held_lease.another_client();
    let stored = if is_complete {
        run_blocking(job.complete(client))
    } else if is_interrupted {
        run_blocking(job.release(client))
    } else {
        output.note(&failure_note(job, take, exit));
        let stored = run_blocking(job.fail(client));
        if stored.is_ok() && job.retry() == Retry::Never {
            output.note(&moved_note(&job.id, take));
        }
        stored
    };
    stored.map(|()| exit).map_err(|error| locking::unrecorded(&error.into()))
}

pub(super) fn moved_note(id: &str, take: &QueueTakeArgs) -> String {
    format!("item {id} was moved to the queue {}.failed", take.name)
}

fn start(
    job: &Job,
    take: &QueueTakeArgs,
    held_lease: &HeldLease,
    cluster: ClusterId,
    output: &CliOutputStreams,
) -> Result<SupervisedChild, CliError> {
    let job_id = rand::random();
    let variables = &[
        ("DISTDB_ITEM", job.id.clone()),
        ("DISTDB_TRY", job.attempt.to_string()),
        WriteFences::variable(cluster, Fences::of_lease(held_lease.id), job_id),
    ];
    let command = UserCommand::job(&take.command);
    let input = Some(job.value.as_bytes());
    let context = ChildContext { variables, input, job_id: Some(job_id), drain: take.drain };
    let child = SupervisedChild::begin(command, context, held_lease.deadlines(), output.style())?;
    if !take.repeats {
        inherited::close_kept();
    }
    Ok(child)
}

fn failure_note(job: &Job, take: &QueueTakeArgs, exit: CliExitCode) -> String {
    let Job { id, attempt, .. } = job;
    let tries = take.tries;
    let code = exit.code();
    let failed = format!("item {id} failed with exit code {code}, in attempt {attempt} of {tries}");
    match job.retry() {
        Retry::After(delay) => {
            format!("{failed}; retrying in {}", humantime::format_duration(delay))
        }
        Retry::AtOnce | Retry::Never => failed,
    }
}
