//! Real daemons on btrfs, which copies on write, and whose snapshots keep inode numbers.
//!
//! These tests need root and btrfs-progs, and say so if they are skipped.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use distdb_protocol::modes::Mode;
use distdb_protocol::ops::failure::ErrorCode;
use tests::cluster::client::Client;
use tests::cluster::mount::Mount;
use tests::cluster::{LocalCluster, eventually};

const FLAGS: &[&str] = &["--segment-size", "256K"];

/// D4: with files that this version has created, in a directory that asks for compression.
#[test]
fn a_full_btrfs_disk_takes_deletions_and_a_restart() {
    let Some(disk) = Mount::btrfs() else { return };
    run(Command::new("chattr").arg("+c").arg(disk.path()));
    let mut cluster = start(&disk.path().join("data"));
    fill_and_delete(&disk, &mut cluster);
}

/// D4: version 0.2.0 created its files without NOCOW.
#[test]
fn files_of_an_earlier_version_are_prepared_for_a_full_btrfs_disk() {
    let Some(disk) = Mount::btrfs() else { return };
    let mut cluster = start(&disk.path().join("data"));
    cluster.kill(0);
    for entry in fs::read_dir(cluster.data_dir(0)).expect("it has run") {
        let path = entry.expect("it can be read").path();
        if !path.ends_with("LOCK") {
            let bytes = fs::read(&path).expect("a file");
            fs::remove_file(&path).and_then(|()| fs::write(&path, bytes)).expect("there is space");
        }
    }
    cluster.restart(0);
    cluster.leader();
    fill_and_delete(&disk, &mut cluster);
}

/// A rollback puts a snapshot in the place of the data directory. A new mount is no copy.
#[test]
fn a_btrfs_snapshot_is_a_copy() {
    let Some(disk) = Mount::btrfs() else { return };
    let [data, snapshot] = ["data", "snapshot"].map(|name| disk.path().join(name));
    run(Command::new("btrfs").args(["subvolume", "create"]).arg(&data));
    let mut cluster = start(&data);
    run(Command::new("btrfs").args(["subvolume", "snapshot"]).args([&data, &snapshot]));
    cluster.kill(0);
    disk.power_on();
    cluster.restart(0);
    cluster.kill(0);
    fs::rename(&data, disk.path().join("original")).expect("renamed");
    fs::rename(&snapshot, &data).expect("renamed");
    cluster.launch(0);
    assert_eq!(cluster.ended(0).code(), Some(78));
    assert!(cluster.logged(0).contains("is a copy"), "{}", cluster.logged(0));

    let mut moved = cluster.command(0).arg("--moved").spawn().expect("it starts");
    eventually("it answers", || Client::connect(&cluster.socket(0)).is_ok());
    moved.kill().and_then(|()| moved.wait()).expect("it is our child");
    cluster.restart(0);
    cluster.leader();
    // It shares no blocks of its log with the original.
    fill_and_delete(&disk, &mut cluster);
}

fn start(data_dir: &Path) -> LocalCluster {
    let mut cluster = LocalCluster::empty(Mode::Raft, FLAGS);
    cluster.add_at(data_dir.to_owned(), &[]);
    cluster.leader();
    for key in ["one", "two", "kept"] {
        cluster.client(0).put(key, "v").expect("there is space");
    }
    cluster
}

fn fill_and_delete(disk: &Mount, cluster: &mut LocalCluster) {
    // btrfs frees some of what it has reserved when it commits.
    for _ in 0..2 {
        disk.fill();
        run(Command::new("sync").arg("-f").arg(disk.path()));
    }
    disk.fill();
    let value = "v".repeat(4 * 1024);
    eventually("the disk is full", || {
        cluster.client(0).put("filler", &value).is_err_and(|it| it.code == ErrorCode::Quota)
    });
    for key in ["one", "two"] {
        assert_eq!(cluster.client(0).delete(key), Ok(1));
        cluster.kill(0);
        cluster.restart(0);
        cluster.leader();
        assert_eq!(cluster.client(0).get(key), Ok(None));
    }
    assert_eq!(cluster.client(0).get("kept"), Ok(Some("v".to_owned())));
}

fn run(command: &mut Command) {
    let status = command.stdout(Stdio::null()).status();
    assert!(status.is_ok_and(|it| it.success()), "{command:?}");
}
