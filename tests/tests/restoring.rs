//! Restores whose revision can't follow from the clock. `restores.bats` has the others.

use std::fs::File;
use std::process::Command;

use distdb_protocol::identity::ClusterId;
use distdb_protocol::modes::Mode;
use distdb_store::backup::builder::{Builder, Source};
use distdb_store::kv::revision_jump::{revision_after, wait_for_gap};
use tests::cluster::daemon::program;

const GAP: u64 = 1 << 32;
const IN_2027_US: u64 = 1_800_000_000_000_000;
const SHORT_IN_2027: u64 = 13_277_440_000_000;

#[test]
fn only_a_plausible_time_above_the_data_becomes_the_revision() {
    assert_eq!(revision_after(7, GAP, IN_2027_US), SHORT_IN_2027);
    assert_eq!(revision_after(SHORT_IN_2027 - 1_000_000, GAP, IN_2027_US), SHORT_IN_2027);
    assert_eq!(revision_after(100_000_000_000_000, GAP, IN_2027_US), IN_2027_US);
    assert_eq!(revision_after(IN_2027_US - 2_000_000, GAP, IN_2027_US), IN_2027_US);
    assert_eq!(revision_after(IN_2027_US + 1, GAP, IN_2027_US), IN_2027_US + 1 + GAP);
    // In 1970, in 2025, and when 14 digits are used up.
    for wrong_us in [0, 1_767_225_599_000_000, 2_700_000_000_000_000, 1 << 52] {
        assert_eq!(revision_after(7, GAP, wrong_us), 7 + GAP, "{wrong_us}");
    }
}

#[test]
fn a_restore_waits_for_a_gap_only_after_a_recent_jump() {
    let seconds = |reached| wait_for_gap(reached, IN_2027_US).as_secs();
    assert_eq!([7, SHORT_IN_2027 - 200_000, SHORT_IN_2027, IN_2027_US].map(seconds), [0, 8, 10, 1]);
    assert_eq!(seconds(SHORT_IN_2027 + GAP), 0, "the clock is behind the data");
}

#[test]
fn a_restore_warns_if_the_revision_is_ahead_of_the_clock() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut source = Source::new(ClusterId(1), "old".parse().expect("a name"), Mode::Raft, 0);
    source.revision = 2 * IN_2027_US;
    let contents = Builder::new(source).finish().expect("it is consistent");
    let mut file = File::create(dir.path().join("backup")).expect("a file");
    contents.write(false, &mut file).expect("free space");

    let flags =
        "--node new --listen 127.0.0.1:0 --data-dir data --runtime-dir run --restore backup";
    let mut command = Command::new(program("distdbd"));
    command.current_dir(&dir).env_clear().args(flags.split(' ')).arg("--restore-only");
    let output = command.output().expect("it starts");

    let log = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && log.contains("clock is wrong"), "{log}");
}
