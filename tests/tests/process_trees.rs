//! Random trees of real processes run under each wrapper, and are stopped in each way.
//!
//! A seed selects a wrapper and a stop ([`case`]), and draws a tree of scripts, launchers and
//! servers ([`tree`]). The servers are the program `stand_in`, which logs each signal with its
//! sender ([`record`]). After the run ([`run`]), that log must obey the manual's rules ([`rules`]).
//!
//! The rules only say how early something may happen. The test notes each time when it sees the
//! event, so a busy machine can hide a fault, but does not invent one. Only the cases with a short
//! TTL need distdb to keep up with that TTL, which grows with `TEST_SLOWNESS`.
//!
//! `SEED=N` runs one seed. `TEST_PART=all` adds the cases that wait for a minute.

mod case;
mod procfs;
mod record;
mod rules;
mod run;
mod tree;

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::{env, thread};

use distdb_protocol::modes::Mode;
use tests::cluster::LocalCluster;

use crate::process_trees::case::Case;
use crate::process_trees::run::TreeRun;

/// A case waits for seconds and computes little, so this many run at a time.
const PARALLEL_CASES: usize = 32;

#[test]
#[expect(clippy::print_stderr, reason = "it explains a failure")]
fn a_stop_signals_once_kills_no_process_early_and_leaves_none() {
    let cluster = LocalCluster::start(1, Mode::Raft);
    cluster.client(0).put("k", "v").expect("the node is ready");
    let socket = cluster.socket(0);
    let cases = Mutex::new(selected_cases().into_iter());
    let next_case = || cases.lock().expect("no thread panics with it").next();
    let failures = Mutex::new(BTreeMap::<_, Vec<String>>::new());
    thread::scope(|scope| {
        for _ in 0..PARALLEL_CASES {
            scope.spawn(|| {
                while let Some(case) = next_case() {
                    let mut run = TreeRun::prepare(&case, &socket);
                    let violations = run.play();
                    if !violations.is_empty() {
                        eprintln!("{}", run.describe(&violations));
                    }
                    let mut failures = failures.lock().expect("no thread panics with it");
                    for property in violations.into_keys() {
                        failures.entry(property).or_default().push(case.label.clone());
                    }
                }
            });
        }
    });
    let failures = failures.into_inner().expect("no thread panics with it");
    assert!(
        failures.is_empty(),
        "these seeds violate these properties: {failures:?}\n\
         to rerun one: SEED=N cargo test --workspace --test all process_trees::"
    );
}

/// Each part of the seeds has every combination of a wrapper and a stop once.
fn selected_cases() -> Vec<Case> {
    if let Ok(seed) = env::var("SEED") {
        return vec![Case::draw(seed.parse().expect("SEED is a number"))];
    }
    let mut cases = Vec::new();
    if env::var("TEST_PART").is_ok_and(|part| part == "all") {
        cases.extend(Case::waiting_for_the_limit());
    }
    cases.extend(tests::seeds(10 * Case::combination_count()).map(Case::draw));
    cases
}
