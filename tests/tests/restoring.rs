//! Restores whose revision can't follow from the clock. `restores.bats` has the others.

use std::fs::File;
use std::process::Command;

use common::backup::builder::{Builder, Source};
use common::identity::ClusterId;
use common::kv::revision_jump::revision_after;
use common::modes::Mode;
use tests::cluster::daemon::program;

const GAP: u64 = 1 << 32;
const IN_2027_US: u64 = 1_800_000_000_000_000;

#[test]
fn only_a_plausible_time_above_the_data_becomes_the_revision() {
    assert_eq!(revision_after(7, GAP, IN_2027_US), IN_2027_US);
    assert_eq!(revision_after(IN_2027_US - 2_000_000, GAP, IN_2027_US), IN_2027_US);
    assert_eq!(revision_after(IN_2027_US + 1, GAP, IN_2027_US), IN_2027_US + 1 + GAP);
    // The second would be read as a time, and the third makes backups unreadable.
    for wrong_us in [0, IN_2027_US / 1_000, 1 << 52] {
        assert_eq!(revision_after(7, GAP, wrong_us), 7 + GAP, "{wrong_us}");
    }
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
