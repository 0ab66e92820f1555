//! Runs the simulator: `sim --seed N` prints one run, and `sim --seeds COUNT` tries many.
//! `--lab broadcast|causal|raft|all` selects the modes.
//!
//! `sim --members N` measures failure detection in a cluster of that size instead.

#![expect(clippy::print_stdout, clippy::print_stderr, reason = "a program for a terminal")]

use std::cell::Cell;
use std::panic;
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Instant;

use tests::sim::lab::Lab;
use tests::sim::recorder::Recording;
use tests::sim::statistics::Statistics;
use tests::sim::{self, report};

/// How many seeds are tried where nothing is said.
const SEEDS: u64 = 200;

thread_local! {
    /// The seed that runs, for a core that panics: an assertion of its own is a finding as well.
    static RUNNING: Cell<u64> = const { Cell::new(0) };
}

/// What the command line says.
struct SimArgs {
    labs: Vec<Lab>,
    seed: Option<u64>,
    seeds: Option<u64>,
    members: Option<usize>,
}

fn main() -> ExitCode {
    let Some(SimArgs { labs, seed, seeds, members }) = arguments() else {
        eprintln!("usage: sim [--lab broadcast|causal|raft|all] [--seed N] [--seeds COUNT]");
        eprintln!("       sim [--lab broadcast|causal|raft|all] [--seed N] --members 4..256");
        return ExitCode::from(2);
    };
    print_seed_on_panic();
    let run = |lab: &Lab| match (seed, seeds, members) {
        (seed, _, Some(members)) => measure(*lab, members, seed.unwrap_or(1)),
        (Some(seed), None, None) => show(*lab, seed),
        (seed, seeds, None) => try_many(*lab, seed.unwrap_or(1), seeds.unwrap_or(SEEDS)),
    };
    let is_well = labs.iter().all(run);
    if is_well { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// None if the command line says anything else.
fn arguments() -> Option<SimArgs> {
    let mut labs = Lab::ALL.to_vec();
    let mut seed = None;
    let mut seeds = None;
    let mut members = None;
    let mut arguments = std::env::args().skip(1);
    while let Some(name) = arguments.next() {
        let value = arguments.next()?;
        match name.as_str() {
            "--lab" if value == "all" => labs = Lab::ALL.to_vec(),
            "--lab" => labs = vec![value.parse().ok()?],
            "--seed" => seed = Some(value.parse().ok()?),
            "--seeds" => seeds = Some(value.parse().ok()?),
            "--members" => members = Some(value.parse().ok().filter(|it| (4..=256).contains(it))?),
            _ => return None,
        }
    }
    Some(SimArgs { labs, seed, seeds, members })
}

/// Prints the figures of a large cluster. Returns whether all failures were detected.
fn measure(lab: Lab, members: usize, seed: u64) -> bool {
    RUNNING.set(seed);
    println!("{lab}, {members} members, seed {seed}");
    let outcome = sim::large_cluster::run(lab, members, seed);
    match &outcome {
        Ok(figures) => println!("{figures}"),
        Err(violation) => println!("{}: {}", violation.property, violation.what),
    }
    outcome.is_ok()
}

fn print_seed_on_panic() {
    let usual = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        usual(info);
        let seed = RUNNING.get();
        eprintln!("seed {seed} panicked; see it again with --seed {seed}");
    }));
}

/// One run, told. Whether all was well.
fn show(lab: Lab, seed: u64) -> bool {
    RUNNING.set(seed);
    let outcome = sim::run(lab, seed, Recording::Everything);
    println!("{}", report::tell(lab, seed, &outcome, usize::MAX));
    outcome.violation.is_none()
}

/// Many runs, one on each processor at a time, until one fails.
fn try_many(lab: Lab, first: u64, seeds: u64) -> bool {
    let end = first.saturating_add(seeds);
    println!("{lab}, seeds {first} to {}", end - 1);
    let begun = Instant::now();
    let next = AtomicU64::new(first);
    let work = || {
        let mut statistics = Statistics::default();
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= end {
                return Ok(statistics);
            }
            RUNNING.set(seed);
            let outcome = panic::catch_unwind(|| report::examine(lab, seed));
            let outcome = outcome.unwrap_or_else(|_| Err(report::replay(lab, seed)));
            statistics += outcome.map_err(|told| {
                next.store(end, Ordering::Relaxed);
                (seed, told)
            })?;
        }
    };
    let outcomes: Vec<Result<Statistics, (u64, String)>> = thread::scope(|scope| {
        let processors = thread::available_parallelism().map_or(1, usize::from);
        let workers: Vec<_> = (0..processors).map(|_| scope.spawn(work)).collect();
        let end = |worker: thread::ScopedJoinHandle<'_, _>| {
            worker.join().unwrap_or_else(|panic| panic::resume_unwind(panic))
        };
        workers.into_iter().map(end).collect()
    });
    // The lowest seed, so that it does not matter which processor was faster.
    if let Some((_, told)) = outcomes.iter().filter_map(|it| it.as_ref().err()).min() {
        println!("{told}");
        return false;
    }
    let mut statistics = Statistics::default();
    for some in outcomes.into_iter().flatten() {
        statistics += some;
    }
    let seconds = begun.elapsed().as_secs_f64();
    println!("{seeds} seeds, {statistics}, {seconds:.1} s");
    true
}
