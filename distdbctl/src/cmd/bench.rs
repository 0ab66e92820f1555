//! `bench`: a closed-loop load generator, in which each client sends its next request when the last
//! is answered. One thread runs all clients, because the benchmark shares the processors with the
//! daemons that it measures.

mod engine;
mod fanout;
pub(crate) mod flags;
mod report;
mod stats;
mod workload;

use std::fmt;
use std::time::{Duration, Instant};

use distdb_protocol::ops::failure::Applied;
use distdb_protocol::ops::keys::Selection;
use distdb_protocol::ops::reply;
use distdb_protocol::ops::request::Request;
use distdb_protocol::time::millis;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use serde::Serialize;

use crate::cmd::bench::engine::{BenchEngine, BenchLimits};
use crate::cmd::bench::flags::{BenchArgs, BenchOperation};
use crate::cmd::bench::report::BenchReport;
use crate::cmd::bench::stats::BenchStats;
use crate::cmd::bench::workload::BenchWorkload;
use crate::connect::client::{CliNodeClient, sockets};
use crate::error::CliError;
use crate::error::exit::CliExitCode;
use crate::flags::GlobalFlags;
use crate::output::CliOutputStreams;
use crate::output::answer::{CommandOutput, TextOutput};

/// The minimum number of clients for the unmeasured phases of a benchmark: writing the keys
/// beforehand, and deleting them afterwards. It keeps these phases fast even with `--clients 1`.
const SETUP_CLIENTS_MIN: usize = 64;

pub(crate) fn bench(
    globals: &GlobalFlags,
    bench: &BenchArgs,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let sockets = sockets::several(globals)?;
    let nodes = sockets.len();
    if bench.op == BenchOperation::Watch {
        let report = fanout::run(bench, &sockets, globals)?;
        if !bench.keep {
            let mut client = CliNodeClient::at(globals, &sockets[0], globals.timeout);
            let selection = Selection::Key(fanout::watched(bench));
            let _: reply::Delete = client.call(&Request::delete(selection))?;
        }
        return print(&report, output).map(|()| CliExitCode::DONE);
    }
    let clients = usize::from(bench.clients);
    let mut engine = BenchEngine::connect(sockets, clients, globals)?;
    let mut limits = BenchLimits { end: None, timeout: globals.timeout, applied: Applied::Unknown };
    let setup_engine = || {
        BenchEngine::connect(sockets::several(globals)?, clients.max(SETUP_CLIENTS_MIN), globals)
    };
    if bench.op != BenchOperation::Put {
        let stats = setup_engine().as_mut().unwrap_or(&mut engine).run(
            &mut BenchWorkload::fill(bench),
            &limits,
            |_, _| (),
        )?;
        if let Some(error) = failure_summary(&stats) {
            return Err(error);
        }
        limits.applied = Applied::No;
    }
    let started = Instant::now();
    limits.end = Some(started + bench.duration);
    let progress = progress(bench.duration, output);
    let stats = engine.run(&mut BenchWorkload::random(bench), &limits, |now, answers| {
        show(&progress, now.duration_since(started), answers);
    });
    progress.finish_and_clear();
    let stats = stats?;
    let report = BenchReport::new(bench, nodes, &stats);
    print(&report, output)?;
    if !bench.keep {
        limits.end = None;
        let mut engine = setup_engine().unwrap_or(engine); // Connecting fails if a node has died.
        let cleared = engine.run(&mut BenchWorkload::clear(bench), &limits, |_, _| ())?;
        if let Some(error) = failure_summary(&cleared) {
            output.note(&format!("could not delete all benchmark keys: {}", error.message));
        }
    }
    match failure_summary(&stats) {
        Some(error) if stats.successes == 0 => return Err(error),
        Some(error) => output.note(&error.message),
        None => {}
    }
    Ok(CliExitCode::DONE)
}

fn print(
    report: &(impl Serialize + fmt::Display),
    output: &mut CliOutputStreams,
) -> Result<(), CliError> {
    output.answer(&CommandOutput::new(TextOutput::plain(report), report)).map(drop)
}

/// Returns an error that summarizes a run's failed requests, or `None` if none failed. It has the
/// code of the first failure.
fn failure_summary(stats: &BenchStats) -> Option<CliError> {
    let error = stats.first_failure.clone()?;
    let message = format!("{} requests failed; first error: {error}", stats.failed());
    Some(CliError { message, ..error })
}

fn progress(duration: Duration, output: &CliOutputStreams) -> ProgressBar {
    if !output.has_spectator() {
        return ProgressBar::hidden();
    }
    let bar = ProgressBar::with_draw_target(Some(millis(duration)), ProgressDrawTarget::stderr());
    let style = ProgressStyle::with_template("{bar:40} {msg}");
    bar.with_style(style.expect("the template is well-formed"))
}

fn show(progress: &ProgressBar, elapsed: Duration, answers: u64) {
    if !progress.is_hidden() {
        progress.set_position(millis(elapsed));
        progress.set_message(format!("{:.0}/s", report::per_second(answers, elapsed)));
    }
}
