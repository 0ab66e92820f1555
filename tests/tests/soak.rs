//! A short soak test. It checks that the soak program works, and runs its checks of all modes
//! together.

use std::path::PathBuf;
use std::time::Duration;

use tests::soak::{self, Options, storm};

/// One round, a few faults.
const TIME: Duration = Duration::from_secs(12);

/// Its first faults need no other disks than the usual one.
const SEED: u64 = 3;

#[test]
fn a_short_soak_is_in_order() {
    in_a_directory(|dir| drop(soak::run(&Options { time: TIME, seed: SEED, dir })));
}

/// Nodes that are told of two clusters join one each; both stay whole where all addresses change,
/// and nothing crosses.
#[test]
fn two_clusters_that_meet_stay_two() {
    let time = Duration::from_secs(5);
    in_a_directory(|dir| {
        storm::run(&Options { time, seed: SEED, dir }, &storm::scenes("meetings"));
    });
}

fn in_a_directory(run: impl FnOnce(PathBuf)) {
    let dir = tempfile::Builder::new().prefix("distdb-soak-").tempdir_in("/tmp");
    let dir = dir.expect("/tmp takes a directory").keep();
    run(dir.clone());
    std::fs::remove_dir_all(dir).expect("it is ours");
}
