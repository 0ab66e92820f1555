//! A sample of simulations; `make sim SEEDS=1000` runs more.

#![expect(clippy::print_stderr, reason = "a failing seed is told where tests are told")]

use tests::sim::lab::Lab;
use tests::sim::recorder::Recording;
use tests::sim::statistics::Statistics;
use tests::sim::{self, report};

/// Of each mode. Together they take a minute in a debug build.
const SEEDS: u64 = 50;

/// Seeds with rare faults, such as a wiped disk or a removed member. They only shorten the search.
const EVENTFUL: [u64; 6] = [111, 106, 46, 38, 14, 18];

/// The search gives up after this seed. The rarest fault is in about one seed of fifty.
const SEED_MAX: u64 = 500;

/// Tells the seed of a core that panics: an assertion of its own is a finding as well.
struct Running(Lab, u64);

impl Drop for Running {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}, seed {}; {}", self.0, self.1, report::replay(self.0, self.1));
        }
    }
}

/// Plays the sample, and further seeds until it has had every kind of fault: a simulator that brings
/// no faults would find nothing. Checks that all properties were kept.
fn try_all(lab: Lab) {
    let mut all = Statistics::default();
    let sample = tests::seeds(SEEDS);
    let others = (1..=SEED_MAX).filter(|seed| !EVENTFUL.contains(seed));
    let further = EVENTFUL.into_iter().chain(others).filter(|seed| !sample.contains(seed));
    for seed in sample.clone().chain(further) {
        if !sample.contains(&seed) && has_every_kind_of_fault(lab, &all) {
            break;
        }
        let _running = Running(lab, seed);
        all += report::examine(lab, seed).unwrap_or_else(|told| panic!("{told}"));
    }
    assert!(has_every_kind_of_fault(lab, &all), "{lab}: {all:?}");
}

/// Q3: whatever the faults, every commit of every node keeps what `tests::check` lists, and
/// a healed cluster becomes whole and equal.
#[test]
fn a_sample_of_seeds_keeps_all_properties_of_broadcast() {
    try_all(Lab::Broadcast);
}

/// The properties are those of `tests::check::causal`.
#[test]
fn a_sample_of_seeds_keeps_all_properties_of_causal_mode() {
    try_all(Lab::Causal);
}

/// The properties are those of `tests::check::raft`.
#[test]
fn a_sample_of_seeds_keeps_all_properties_of_raft() {
    try_all(Lab::Raft);
}

/// Seeds from 2,000 to 3,999 have thin links, and the second half also has observers.
#[test]
fn seeds_with_long_messages_keep_all_properties() {
    for lab in [Lab::Broadcast, Lab::Causal, Lab::Raft] {
        let mut all = Statistics::default();
        for seed in (2_001..=2_004).chain(3_001..=3_004) {
            let _running = Running(lab, seed);
            all += report::examine(lab, seed).unwrap_or_else(|told| panic!("{told}"));
        }
        assert!(all.long_messages > 0, "{lab}: {all:?}");
    }
}

/// In this seed, the list of a causal prefix shows a key in broadcast mode.
#[test]
fn a_list_that_spans_modes_is_no_violation() {
    let lab = Lab::Causal;
    let seed = 84_190;
    let _running = Running(lab, seed);
    report::examine(lab, seed).unwrap_or_else(|told| panic!("{told}"));
}

/// Q4: the seed decides all, to the byte.
#[test]
fn a_seed_is_a_run() {
    for lab in Lab::ALL {
        let runs = [7, 7, 8].map(|seed| sim::run(lab, seed, Recording::Everything));
        assert_eq!(runs[0].hash, runs[1].hash);
        assert_eq!(runs[0].lines, runs[1].lines);
        assert_ne!(runs[0].hash, runs[2].hash);
    }
}

fn has_every_kind_of_fault(lab: Lab, all: &Statistics) -> bool {
    let counts = [
        all.events,
        all.operations,
        all.lossless,
        all.lost,
        all.duplicated,
        all.reordered,
        all.blocked,
        all.partitions,
        all.breaks,
        all.crashes,
        all.wipes,
        all.disk_failures,
        all.pauses,
    ];
    let of_raft = [all.snapshots_sent, all.retired, all.full_disks, all.retirements];
    let of_causal = [
        all.writes,
        all.held,
        all.relayed,
        all.overflows,
        all.transfers,
        all.abandoned,
        all.suspicions,
        all.parked,
        all.siblings,
    ];
    let of_watches = [all.range_puts, all.watches_behind, all.watches_compacted];
    let happened = |counts: &[u64]| counts.iter().all(|count| *count > 0);
    happened(&counts)
        && happened(&of_raft) == (lab != Lab::Broadcast)
        && happened(&[all.locks_held, all.leases_lost]) == (lab == Lab::Raft)
        && happened(&[all.tombstone_drops]) == (lab == Lab::Broadcast)
        && happened(&of_watches) == (lab == Lab::Raft)
        && happened(&of_causal) == (lab == Lab::Causal)
}
