//! `exec --rollout NAME`: a change restarts one process at a time, and stops at the first failure.
//!
//! A *state* is the set of variables that the prefix gives at a revision. Two states are the same
//! if their variables are. Below `rollout/NAME/` lie a lock, which orders the turns, and three
//! [`records`], which name states by their revision: `good`, `trying` and `failed`. The records
//! have no lease, and change only by compare-and-swap of all three.
//!
//! # Rules
//!
//! 1. A first start takes no lock. It uses `good`; without a readable one, it warns and uses the
//!    current state. If the command fails, and a change is untried by then, it gets that change at
//!    once: otherwise, no process would ever live long enough to try the repair.
//! 2. A process queues for the lock if the current state is valid, is not its own, and is not
//!    `failed`. With the lock, it runs its check, reads everything again, and decides anew.
//! 3. Before it stops its command, it writes `trying`. If `good` is unreadable, or is the state on
//!    trial, it also sets `good` to the state that it leaves, in case the new one fails here; but
//!    not to a state that has failed elsewhere.
//! 4. The turn passes once the check has passed for a few seconds: `trying` becomes `good`. It
//!    fails if the command can't be started, exits, or misses the check's timeout: `trying` becomes
//!    `failed`, and the lock is kept until the previous state runs again. A signal that ends the
//!    process only removes `trying`.
//! 5. Whoever gets the lock and finds `trying` turns it into `failed`: its writer has died, or has
//!    lost the lock. That writer finishes its turn without the cluster, and retries until it has
//!    replaced its record with the result. So a pass that is reported late ends the halt.
//! 6. Anyone deletes `failed` once the current state is another. The same values are then tried
//!    again if they come back. A `trying` of another state is worth the lock, for rule 5.
//! 7. A process whose check fails before its turn writes neither `trying` nor `failed`. If the turn
//!    fails, it tries that state again only after its check has passed.
//! 8. Without `trying` and `failed`, a healthy process that runs the current state makes it `good`.
//!    This covers the first start, and a revert that needs no turn.
//! 9. If the state of `good` or `failed` is written again, the record moves to the new revision.
//!    Otherwise, it would be lost when its own is compacted.
//!
//! ```text
//!  main thread                coordinator                 cluster
//!    |                          | lock                      |
//!    |<------- Check -----------|-------------------------->|
//!    |------------------------->| read; put trying          |
//!    |<------- Try -------------|-------------------------->|
//!    | stop, start, check       | keep-alives               |
//!    |------------------------->| good or failed; unlock    |
//!    | after a failure, go back |-------------------------->|
//! ```
//!
//! # Invariants
//!
//! - After its start, the main thread never waits for the cluster. So neither an outage nor a lost
//!   lock stops the command, or delays its signals or its return to the previous state.
//! - While a state is `trying` or `failed`, no other process begins a turn for it.
//!
//! # Not done
//!
//! - Processes that passed a state keep it when it fails elsewhere.
//! - A process that has lost its lock looks dead, so a turn for a newer state may overlap its own.

mod coordinator;
mod health;
mod records;
mod thread_link;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::TryRecvError;
use std::thread;
use std::time::{Duration, Instant};

use crate::cmd::jobs::exec::ExecArgs;
use crate::cmd::jobs::exec::command::{KEPT, RESTARTING, RestartableCommand, usable};
use crate::cmd::jobs::exec::rollout::coordinator::{RolloutCoordinator, RolloutOrder};
use crate::cmd::jobs::exec::rollout::health::CommandHealth;
use crate::cmd::jobs::exec::rollout::records::{PrefixState, RolloutStore};
use crate::cmd::jobs::exec::rollout::thread_link::ThreadLink;
use crate::process::shutdown::LOOK_PAUSE;
use crate::process::signals::UnixSignalReader;
use crate::support::change_watcher::KeyChangeWatcher;
use crate::support::key_snapshot::LazyKeyValueSnapshot;
use crate::term::error::CliError;
use crate::term::exit::CliExitCode;
use crate::term::flags::GlobalFlags;
use crate::term::output::CliOutputStreams;

/// How long our exit waits for the end of a turn to be recorded. That outlasts an election.
const LEAVE_MAX: Duration = Duration::from_secs(5);

/// Whether the coordinator has a lease, and perhaps a record, to remove before we exit.
static HAS_LEASE: AtomicBool = AtomicBool::new(false);

pub(super) fn run(
    globals: &GlobalFlags,
    args: &ExecArgs,
    name: &str,
    prefix: &str,
    reader: LazyKeyValueSnapshot,
    output: &CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let mut store = RolloutStore::new(globals, name, prefix, args.naming.clone(), reader)?;
    let mut own = first_state(&mut store, output)?;
    store.check_permissions()?;
    let changes = KeyChangeWatcher::new(globals, store.selections())?;
    let (link, far_end) = ThreadLink::pair()?;
    let variables = store.variables(&own, output)?;
    let signals = UnixSignalReader::catch()?;
    let mut command = RestartableCommand::start(args, variables, signals, output)?;
    let mut health = CommandHealth::new(args, output.style());
    let mut verdict = health.verify(&mut command);
    let has_failed = command.exit().is_some_and(|it| it != CliExitCode::DONE);
    if has_failed
        && !command.is_ending()
        && let Ok(Some(untried)) = untried_state(&mut store, &own)
    {
        output.note(&format!("revision {} fails here; using the current keys", own.revision));
        command.stop();
        command.restart(store.variables(&untried, output)?)?;
        own = untried;
        verdict = health.verify(&mut command);
    }
    if let Some(verdict) = verdict.filter(|_| command.is_running()) {
        if let Err(why) = &verdict {
            output.note(&format!("warning: {why}"));
        }
        let store = store.into_linearizable();
        let style = output.style();
        thread::spawn(move || {
            let output = CliOutputStreams::with_style(style);
            RolloutCoordinator::new(store, far_end, own, verdict.is_ok(), output).follow(changes);
        });
    }
    let outcome = obey(&link, &mut command, health, output);
    // This interrupts a turn.
    drop(link);
    let exit = outcome.map(|()| command.finish());
    let began = Instant::now();
    while HAS_LEASE.load(Ordering::SeqCst) && began.elapsed() < LEAVE_MAX {
        thread::sleep(LOOK_PAUSE);
    }
    exit
}

/// The state to start with (rule 1).
fn first_state(
    store: &mut RolloutStore,
    output: &CliOutputStreams,
) -> Result<PrefixState, CliError> {
    let (records, current) = store.read()?;
    let name = store.name.clone();
    let good = store.state_of(records.good.as_ref(), &current)?;
    let is_halted = store.names(records.failed.as_ref(), &current)?;
    let cause = match records.failed.filter(|_| is_halted) {
        Some(failed) => store.describe_halt(&failed),
        None => format!("rollout {name} has not tried the current keys"),
    };
    match good.filter(|it| it.variables.is_ok()) {
        Some(good) if good.variables == current.variables => Ok(current),
        Some(good) => {
            output.note(&format!("starting with revision {}, as {cause}", good.revision));
            Ok(good)
        }
        None => {
            let why = if records.good.is_some() { "is compacted" } else { "is not recorded yet" };
            let halt = if is_halted { format!(", although {cause}") } else { String::new() };
            output.note(&format!(
                "warning: the last good revision of {name} {why}; using the current keys{halt}"
            ));
            Ok(current)
        }
    }
}

/// The current state, if it is another than ours, and no process has begun to try it (rule 1).
fn untried_state(
    store: &mut RolloutStore,
    own: &PrefixState,
) -> Result<Option<PrefixState>, CliError> {
    let (records, current) = store.read()?;
    let is_tried = store.names(records.trying.as_ref(), &current)?
        || store.names(records.failed.as_ref(), &current)?;
    let is_change = current.variables != own.variables && usable(current.variables.clone()).is_ok();
    Ok((is_change && !is_tried).then_some(current))
}

/// Does what the coordinator asks, until the command ends.
fn obey(
    link: &ThreadLink<Result<(), String>, RolloutOrder>,
    command: &mut RestartableCommand<'_>,
    mut health: CommandHealth<'_>,
    output: &CliOutputStreams,
) -> Result<(), CliError> {
    while command.is_running() {
        match link.receive() {
            Ok(RolloutOrder::Check) => {
                if let Some(it) = health.verify(command) {
                    link.send(it);
                }
            }
            Ok(RolloutOrder::Try(new)) => {
                if let Err(why) = command.check_start(&new) {
                    output.note(&format!("{why}; {KEPT}"));
                    link.send(Err(why));
                    continue;
                }
                output.note(RESTARTING);
                let previous = command.variables().clone();
                command.stop();
                let failure = command.restart(new).err().map(|error| Err(error.message));
                let Some(verdict) = failure.or_else(|| health.verify(command)) else { break };
                link.send(verdict.clone());
                if let Err(why) = verdict {
                    output.note(&format!("{why}; returning to the previous variables"));
                    command.stop();
                    command.restart(previous)?;
                }
            }
            Err(TryRecvError::Empty) => command.wait(Some(link.as_fd()), None),
            Err(TryRecvError::Disconnected) => command.wait(None, None),
        }
    }
    Ok(())
}
