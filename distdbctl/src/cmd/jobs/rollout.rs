//! `rollout` and `wait rollout`: show the progress of a rollout, or wait for its completion.

mod report;

use std::collections::BTreeSet;
use std::thread;
use std::time::{Duration, Instant};

use clap::Args as ClapArgs;

use crate::cmd::jobs::rollout::report::RolloutReader;
use crate::connect::change_watcher::{ChangeWaitOutcome, KeyChangeWatcher};
use crate::connect::client::CliNodeClient;
use crate::connect::outage::OutageReporter;
use crate::error::exit::CliExitCode;
use crate::error::{CliError, LocalErrorCode};
use crate::flags::GlobalFlags;
use crate::flags::job_flags::name;
use crate::output::CliOutputStreams;
use crate::output::answer::{CommandOutput, TextOutput};
use crate::process::signals::{self, UnixSignalReader};
use crate::rollout::progress::{FINAL_POLL, RolloutProgress};
use crate::rollout::{LOCK_POLL, QUEUE_TIME};

/// The interval at which `wait rollout` polls for a rollout that has no process yet.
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
    let mut report = reader.read(true)?;
    // If only unhealthy processes still have the old configuration, the outcome is about to be
    // decided. Either one of them begins a restart within `QUEUE_TIME`, or the rollout counts as
    // complete without them. Poll until then.
    let give_up_at = Instant::now() + QUEUE_TIME + FINAL_POLL;
    while report.is_excusing && Instant::now() < give_up_at {
        thread::sleep(FINAL_POLL);
        report = reader.read(true)?;
    }
    if !output.is_json() {
        output.cells(&[report.summary()])?;
    }
    let table = report.process_table(output.is_for_people());
    output.answer(&CommandOutput::new(table, report))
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
        let report = reader.read(true)?;
        return Err(report.halt_error().unwrap_or_else(|| report.no_process_error()));
    }
    let mut changes = KeyChangeWatcher::new(globals, reader.to_watch()?)?;
    let signals = UnixSignalReader::catch()?;
    let mut printed = BTreeSet::new();
    // When a process was last seen, or else when the wait began.
    let mut process_seen_at = began;
    loop {
        let now = Instant::now();
        let is_late = give_up_at.is_some_and(|at| at <= now);
        let pause = match reader.read(is_late) {
            Ok(report) => {
                changes.outage.end();
                if let Some(error) = report.halt_error() {
                    return Err(error);
                }
                for warning in &report.warnings {
                    if printed.insert(warning.clone()) {
                        output.note(warning);
                    }
                }
                if report.state == RolloutProgress::Complete {
                    let text = TextOutput::plain(report.summary());
                    return output.answer(&CommandOutput::new(text, report));
                }
                if report.state != RolloutProgress::Unknown {
                    process_seen_at = now;
                } else if is_late || now >= process_seen_at + globals.timeout {
                    return Err(report.no_process_error());
                }
                if is_late {
                    let message = format!("timed out: {}", report.summary());
                    return Err(CliError::new(LocalErrorCode::WaitedInVain, message));
                }
                report.pause
            }
            Err(error) if is_late => return Err(error),
            Err(error) => {
                changes.tolerate(error, output)?;
                // After an outage, the processes need time to list themselves again.
                process_seen_at = Instant::now();
                LOCK_POLL
            }
        };
        let look_at = give_up_at.into_iter().fold(Instant::now() + pause, Instant::min);
        let outcome = changes.wait(Some(look_at), signals, output)?;
        if let ChangeWaitOutcome::Interrupted(signal) = outcome {
            return Ok(signals::die_of(signal));
        }
    }
}

/// Waits until the rollout `name` has a process, which names the key prefix that it rolls out, or
/// a failure. Gives up at `until`, so that a mistyped name does not wait for ever.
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
        let is_absent = match &outcome {
            Ok(reader) => !reader.has_process_or_failure(),
            Err(error) => error.exit() == CliExitCode::NO,
        };
        match outcome {
            _ if is_absent && is_in_time => {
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
