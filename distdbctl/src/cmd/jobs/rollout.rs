//! `rollout` and `wait rollout`: how far a rollout is.

mod report;

use std::thread;
use std::time::{Duration, Instant};

use clap::Args as ClapArgs;

use crate::cmd::jobs::rollout::report::{RolloutProgress, RolloutReader, RolloutReport};
use crate::process::signals::{self, UnixSignalReader};
use crate::support::change_watcher::{ChangeWaitOutcome, KeyChangeWatcher};
use crate::support::job_flags::name;
use crate::term::answer::{CommandOutput, TextOutput};
use crate::term::client::CliNodeClient;
use crate::term::error::{CliError, LocalErrorCode};
use crate::term::exit::CliExitCode;
use crate::term::flags::GlobalFlags;
use crate::term::outage::OutageReporter;
use crate::term::output::CliOutputStreams;

/// A lock that ends changes no key, so `wait` also looks after this long without a change.
const LOCK_POLL: Duration = Duration::from_secs(5);

/// How often `wait` looks for a rollout whose first process may be starting.
const APPEARANCE_POLL: Duration = Duration::from_millis(200);

#[derive(Debug, ClapArgs)]
pub(crate) struct RolloutArgs {
    /// The name that exec --rollout was given
    #[arg(value_parser = name)]
    name: String,
}

pub(crate) fn show(
    globals: &GlobalFlags,
    args: &RolloutArgs,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let mut reader = RolloutReader::open(&mut CliNodeClient::lasting(globals)?, &args.name)?;
    reader.warn_of_prefixes(output);
    let mut report = reader.read()?;
    reader.add_processes(&mut report)?;
    if !output.is_json() {
        output.cells(&[report.summary()])?;
    }
    output.answer(&CommandOutput::new(TextOutput::Cells(report.process_rows()), report))
}

pub(crate) fn wait(
    globals: &GlobalFlags,
    name: &str,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let began = Instant::now();
    let give_up_at = globals.is_timeout_given.then(|| began + globals.timeout);
    let name = self::name(name).map_err(|why| CliError::usage(format!("{name:?}: {why}")))?;
    let mut reader = await_appearance(globals, &name, began + globals.timeout, output)?;
    reader.warn_of_prefixes(output);
    if !reader.has_prefix() {
        let report = reader.read()?;
        return Err(report.halt_error().unwrap_or_else(|| report.unknown_prefix_error()));
    }
    let mut changes = KeyChangeWatcher::new(globals, reader.to_watch()?)?;
    let signals = UnixSignalReader::catch()?;
    let mut is_stalled = false;
    let mut named = Vec::new();
    loop {
        let is_late = give_up_at.is_some_and(|at| at <= Instant::now());
        match look(&mut reader, is_stalled || is_late) {
            Ok(report) => {
                changes.outage.end();
                if let Some(error) = report.halt_error() {
                    return Err(error);
                }
                for warning in report.warnings() {
                    if !named.contains(&warning) {
                        output.note(&warning);
                        named.push(warning);
                    }
                }
                if report.state == RolloutProgress::Complete {
                    let text = TextOutput::plain(report.summary());
                    return output.answer(&CommandOutput::new(text, report));
                }
                if is_late {
                    let message = format!("timed out: {}", report.summary());
                    return Err(CliError::new(LocalErrorCode::WaitedInVain, message));
                }
            }
            Err(error) if is_late => return Err(error),
            Err(error) => changes.tolerate(error, output)?,
        }
        let look_at = give_up_at.into_iter().fold(Instant::now() + LOCK_POLL, Instant::min);
        match changes.wait(Some(look_at), signals, output)? {
            ChangeWaitOutcome::Interrupted(signal) => return Ok(signals::die_of(signal)),
            ChangeWaitOutcome::Due => is_stalled = true,
            ChangeWaitOutcome::Changed => is_stalled = false,
        }
    }
}

/// Reads the processes only if there is something to say about them: there may be many.
fn look(reader: &mut RolloutReader, is_stalled: bool) -> Result<RolloutReport, CliError> {
    let mut report = reader.read()?;
    if is_stalled || report.state == RolloutProgress::Complete {
        reader.add_processes(&mut report)?;
    }
    Ok(report)
}

/// Gives a rollout until then to appear with its prefix. A mistyped name must not wait for ever.
fn await_appearance(
    globals: &GlobalFlags,
    name: &str,
    until: Instant,
    output: &CliOutputStreams,
) -> Result<RolloutReader, CliError> {
    let mut client = CliNodeClient::lasting(globals)?;
    let mut is_announced = false;
    let mut outage = OutageReporter::default();
    loop {
        let outcome = RolloutReader::open(&mut client, name);
        let is_in_time = Instant::now() + APPEARANCE_POLL < until;
        match outcome {
            Ok(reader) if !reader.has_prefix() && is_in_time => {}
            Err(error) if error.exit() == CliExitCode::NO && is_in_time => {
                if !std::mem::replace(&mut is_announced, true) {
                    output.note(&format!("waiting for the first exec --rollout {name}"));
                }
            }
            Err(error) if error.exit() == CliExitCode::UNAVAILABLE && !globals.is_timeout_given => {
                outage.tolerate(error, "for the cluster", globals, output)?;
            }
            outcome => return outcome,
        }
        thread::sleep(APPEARANCE_POLL);
    }
}
