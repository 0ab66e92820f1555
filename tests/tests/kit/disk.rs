//! Crashes, failures and the capacity of the simulated disk.

use std::io::{self, Read};

use common::storage::Disk;
use tests::disk::{DiskFailure, SimulatedDisk};

fn read(disk: &SimulatedDisk) -> Vec<u8> {
    let mut bytes = Vec::new();
    disk.reader("f").expect("a file").read_to_end(&mut bytes).expect("in memory");
    bytes
}

/// A crash tears a write at sectors, and leaves what was synced.
#[test]
fn a_crash_loses_sectors_that_were_not_synced() {
    let mut disk = SimulatedDisk::default();
    disk.create("f", 2_000).expect("free space");
    disk.write("f", 100, &[1; 1_000]).expect("a file");
    disk.sync("f").expect("a file");
    disk.write("f", 500, &[2; 1_000]).expect("a file");
    let mut kept = [false, true, false].into_iter();
    disk.crash(|| kept.next().expect("three sectors"));
    let bytes = read(&disk);
    assert_eq!((bytes[510], bytes[512], bytes[1_023], bytes[1_024]), (1, 2, 2, 1));
    assert_eq!((bytes[1_099], bytes[1_100], bytes[1_499]), (1, 0, 0));
}

/// Of the files that were removed the last come back, and none once another was made.
#[test]
fn a_crash_may_bring_removed_files_back() {
    let mut disk = SimulatedDisk::default();
    for file in ["a", "b", "c", "d"] {
        disk.create(file, 1).expect("free space");
    }
    disk.remove("a").expect("a file");
    disk.create("e", 1).expect("free space");
    for file in ["b", "c", "d"] {
        disk.remove(file).expect("a file");
    }
    let mut kept = [false, false, true].into_iter();
    disk.crash(|| kept.next().expect("three removals"));
    assert_eq!(disk.files().expect("in memory"), ["c", "d", "e"]);
    disk.set_capacity(10);
    assert_eq!(disk.free_bytes().expect("in memory"), 7);
}

#[test]
fn a_failure_comes_before_or_after_the_change_and_once() {
    let mut disk = SimulatedDisk::default();
    for (failure, length) in [(DiskFailure::Before, 0), (DiskFailure::After, 3)] {
        disk.set_failure(Some(failure));
        assert!(disk.replace("f", b"one").is_err());
        assert_eq!(disk.length("f").expect("in memory"), length);
    }
    disk.replace("f", b"three").expect("it is well again");
    assert_eq!(read(&disk), b"three");
}

#[test]
fn a_full_disk_takes_nothing_and_loses_nothing() {
    let mut disk = SimulatedDisk::default();
    disk.create("f", 100).expect("free space");
    disk.set_capacity(150);
    assert_eq!(disk.create("g", 100).map_err(|e| e.kind()), Err(io::ErrorKind::StorageFull));
    disk.write("f", 0, &[1; 100]).expect("its space is reserved");
    disk.remove("f").expect("a file");
    disk.create("g", 100).expect("free space again");
}
