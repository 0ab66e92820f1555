//! The soak test: it runs real daemons with all kinds of clients and faults, for any length of
//! time.
//!
//! It runs in rounds of half a minute, and every third round has five nodes. In a round, clients of
//! all modes work while [`faults`] injects faults that are drawn from the seed. When the round is
//! over and the cluster is quiet, their history is checked and then discarded:
//!
//! | subject | requirement | checked by |
//! |---|---|---|
//! | keys in raft mode | linearizable, revisions in order | `distdbctl check linearizable` |
//! | the same through `distdb-etcd` | the same | [`gateways`] |
//! | watches | each write once and in order, from node to node | `distdbctl check watch` |
//! | retried writes | all present, each applied once | [`Writer`] |
//! | transfers | compare and swap loses nothing, the sum is constant | [`Transfers`] |
//! | causal keys | an acknowledged write is present, or was replaced | [`causal`] |
//! | keys in broadcast mode | equal everywhere after a sync | [`broadcast_keys`] |
//! | a lock | no fenced write by a former holder | [`locks`] |
//! | the state | the same hash on every node | at rest |
//! | service | no long gap while a majority is up | [`availability`] |
//! | recovery | service resumes soon after a fault has ended | [`faults`] |
//! | terms | few for each fault | [`final_checks`] |
//! | memory, descriptors, threads, logs | bounded | [`resource_usage`] |
//!
//! Any violation is a panic in the thread that detects it, so the soak test can share its checks
//! with the other tests. After a failure, the directory of the run is kept.
//!
//! # Not done
//!
//! - The times of faults depend on the machine: a seed repeats their kinds, their order and their
//!   targets as long as the same node leads, but not the interleaving with the clients.
//! - Corrupt bytes on a connection between two members. Only non-members send malformed input.

pub mod availability;
pub mod broadcast_keys;
pub mod checks;
pub mod faults;
pub mod final_checks;
pub mod gateways;
pub mod locks;
pub mod log_corruption;
pub mod machines;
pub mod malformed_input;
pub mod report;
pub mod resource_usage;
pub mod storm;

use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::thread;
use std::time::{Duration, Instant};

use crate::cluster::transfers::{TransferResults, Transfers};
use crate::cluster::writer::{Progress, Writer, Written};
use crate::cluster::{SetOnDrop, causal};
use crate::sim::dice::Dice;
use crate::soak::availability::AvailabilityProbe;
use crate::soak::checks::Checks;
use crate::soak::faults::FaultInjector;
use crate::soak::final_checks::FinalChecks;
use crate::soak::gateways::Gateways;
use crate::soak::locks::Locks;
use crate::soak::machines::Machines;
use crate::soak::report::Report;
use crate::soak::resource_usage::ResourceUsage;

/// How long a round lasts, its judgement aside.
const ROUND: Duration = Duration::from_secs(30);

/// Clients of each kind.
const TELLERS: usize = 3;
const CAUSAL: usize = 3;

/// What is asked for.
#[derive(Debug, Clone)]
pub struct Options {
    /// For how long.
    pub time: Duration,
    /// Decides the faults.
    pub seed: u64,
    /// Where everything is, which must not have a long name: sockets are in it.
    pub dir: PathBuf,
}

/// What a round's clients saw.
#[derive(Debug)]
pub struct RoundResults {
    /// The number of the round.
    pub number: u64,
    pub checks: Checks,
    pub gateways: Gateways,
    /// Of the client that repeats its writes.
    pub written: Written,
    /// The accounts, and what was told of them.
    pub transfers: (Transfers, TransferResults),
    /// In causal mode.
    pub causal: causal::Written,
    /// Fenced writes.
    pub locks: Locks,
}

/// Runs a soak to its end.
///
/// # Panics
///
/// If a promise is broken.
pub fn run(options: &Options) -> Report {
    report::print_begin(options);
    let mut machines = Machines::start(&options.dir);
    let mut report = Report::begin();
    let mut judge = FinalChecks::new(machines.cluster.term_of(&[0]));
    let mut dice = Dice::new(options.seed);
    let mut usage = ResourceUsage::default();
    let mut number = 0;
    while number == 0 || report.began.elapsed() < options.time {
        number += 1;
        if number % 3 == 0 {
            machines.grow();
        }
        let left = options.time.saturating_sub(report.began.elapsed());
        let time = ROUND.min(left.max(Duration::from_secs(5)));
        let mut injector = FaultInjector::new(&mut dice, &mut report, &mut usage, time);
        let seen = round(&mut machines, &mut injector, number);
        let faults = injector.count();
        judge.judge(&machines, seen, faults, &mut report);
        usage.look(&mut machines.cluster, true);
        usage.judge();
        report.print_round(number, &usage);
        machines.forget(number);
        if number % 3 == 2 {
            let seed = options.seed.wrapping_add(number);
            let one = Options { time: Duration::ZERO, seed, dir: options.dir.clone() };
            storm::run(&one, &storm::scenes("storm"));
        }
        if number % 3 == 0 {
            machines.shrink();
        }
    }
    report.close(&usage);
    machines.stop();
    report
}

/// Clients at work, and harm done to those who serve them.
fn round(machines: &mut Machines, injector: &mut FaultInjector<'_>, number: u64) -> RoundResults {
    let sockets = machines.sockets();
    let writer = Writer::new(&machines.cluster, u128::from(number));
    let transfers = Transfers::open(&machines.cluster);
    let gateways = machines.gateways(number);
    let checks = machines.check(injector.time());
    let is_over = AtomicBool::new(false);
    let progress = Progress::default();
    let availability = AvailabilityProbe::new();
    let mut causal = None;
    let (written, told, locks) = thread::scope(|scope| {
        let end = SetOnDrop(&is_over);
        let written = scope.spawn(|| writer.run(&is_over, &progress));
        let locks = scope.spawn(|| locks::contend(&sockets, number, &is_over));
        for node in 0..sockets.len() {
            let availability = &availability;
            let sockets = &sockets;
            let is_over = &is_over;
            scope.spawn(move || availability.beat(&sockets[node], node, is_over));
            scope.spawn(move || broadcast_keys::write(&sockets[node], node, number, is_over));
        }
        for client in 0..gateways::CLIENTS {
            let gateways = &gateways;
            let is_over = &is_over;
            scope.spawn(move || gateways.run(client, is_over));
        }
        let told = transfers.run_during(TELLERS, || {
            causal = Some(causal::write_during(&sockets, CAUSAL, number, |doors| {
                injector.go_on(machines, doors, &availability);
            }));
        });
        injector.note_gap(availability.longest());
        drop(end);
        let all = "all clients come to their end";
        (written.join().expect(all), told, locks.join().expect(all))
    });
    let transfers = (transfers, told);
    let causal = causal.expect("it has ended");
    RoundResults { number, checks, gateways, written, transfers, causal, locks }
}

/// Waits until something is so, up to `most`, and tells how long it took.
fn wait_until(what: &str, most: Duration, mut is_so: impl FnMut() -> bool) -> Duration {
    let began = Instant::now();
    while !is_so() {
        assert!(began.elapsed() < most, "{what}: not within {most:?}");
        thread::sleep(Duration::from_millis(20));
    }
    began.elapsed()
}
