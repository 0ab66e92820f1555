//! Real daemons in raft mode whose disks fill up, are corrupted, and lose power.
//!
//! Private file systems need root. Without it, or without kernel support, these tests report that
//! they were skipped.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::thread;
use std::time::Duration;

use distdb_protocol::modes::Mode;
use distdb_protocol::ops::acks::Acks;
use distdb_protocol::ops::admin::{self, TransferLeader};
use distdb_protocol::ops::cluster::{Explain, Transferred};
use distdb_protocol::ops::failure::{Applied, ErrorCode};
use distdb_protocol::ops::fault::FaultKind;
use distdb_protocol::ops::keys::{Compact, Put, Read};
use distdb_protocol::ops::reply::{Compacted, Get, Written};
use distdb_protocol::ops::request::Request;
use tests::cluster::client::{Outcome, key, text};
use tests::cluster::load::Load;
use tests::cluster::mount::Mount;
use tests::cluster::slowness::{quick_elections, scaled};
use tests::cluster::{LocalCluster, eventually};

/// Small files, so that a full disk is soon noticed.
fn flags() -> Vec<&'static str> {
    [quick_elections(), ["--segment-size", "64K", "--snapshot-every", "500"]].concat()
}

/// Writes that show that a cluster serves.
const A_FEW: u64 = 20;

/// What a disk writes as a whole, or not at all.
const SECTOR_BYTES: usize = 512;

/// D4: a full disk is no reason to die, nor for anybody else to wait.
#[test]
fn a_leader_whose_disk_is_full_hands_over() {
    let Some(disk) = Mount::small(2 * 1024) else { return };
    let mut cluster = LocalCluster::empty(Mode::Raft, &flags());
    let full = cluster.add_at(disk.path().join("data"), &[]);
    cluster.add();
    cluster.add();
    cluster.wait_voters(3);
    let load = Load::run_during(&mut cluster, 1, |cluster, progress| {
        progress.wait_for(A_FEW);
        let leader = cluster.leader();
        let member = Some(cluster.name(full).to_owned());
        if leader != full {
            let moved =
                cluster.client(leader).ask(Request::TransferLeader(TransferLeader { member }));
            let _: Transferred = moved.expect("all are there");
        }
        assert_eq!(cluster.leader(), full);
        disk.fill();
        eventually("it has noticed", || cluster.client(full).status().disk_full);
        progress.wait_for(A_FEW);
        assert_ne!(cluster.leader(), full, "another one leads");
        let stale = Request::get(key("nope"), Some(Read::Stale));
        let read: Outcome<Get> = cluster.client(full).ask(stale);
        assert!(read.is_ok_and(|get| !get.found), "what it has, it tells");
        // It can't take the entries that a linearizable read is to see.
        let behind = cluster.client(full).get("nope").expect_err("writes went on without it");
        assert_eq!(behind.code, ErrorCode::Behind, "{behind:?}");
        disk.free_up();
        eventually("it has space", || !cluster.client(full).status().disk_full);
    });
    load.judge(&cluster);
}

/// D4: where nobody has space, writes are refused and reads are served, until there is space again.
#[test]
fn a_single_node_waits_for_space() {
    if let Some(disk) = Mount::small(2 * 1024) {
        waits_for_space(&disk);
    }
}

/// There, the log is written with direct I/O.
#[test]
fn a_full_ext4_refuses_writes_until_there_is_space() {
    if let Some(disk) = Mount::disk(16) {
        waits_for_space(&disk);
    }
}

fn waits_for_space(disk: &Mount) {
    let mut cluster = LocalCluster::empty(Mode::Raft, &flags());
    cluster.add_at(disk.path().join("data"), &[]);
    cluster.leader();
    let mut client = cluster.client(0);
    client.put("before", "v").expect("there is space");
    disk.fill();
    let value = "v".repeat(4 * 1024);
    eventually("the disk is full", || {
        let refused = client.put("filler", &value).err();
        refused.is_some_and(|it| (it.code, it.applied) == (ErrorCode::Quota, Some(Applied::No)))
    });
    assert_eq!(client.get("before"), Ok(Some("v".to_owned())));
    let explain = Request::Explain(admin::Explain::new());
    let explained: Explain = client.ask(explain).expect("it is always answered");
    assert!(!explained.ok && explained.verdict.contains("disk"), "{explained:?}");
    disk.free_up();
    eventually("it goes on by itself", || client.put("after", "v").is_ok());
    cluster.kill(0);
    cluster.restart(0);
    cluster.leader();
    for name in ["before", "after"] {
        assert_eq!(cluster.client(0).get(name), Ok(Some("v".to_owned())), "{name}");
    }
}

/// D4: nodes without a free byte start again, elect a leader, and serve reads; and all goes on by
/// itself when there is space.
#[test]
fn a_cluster_without_a_free_byte_restarts_and_serves_reads() {
    let disks: Option<Vec<_>> = (0..3).map(|_| Mount::small(2 * 1024)).collect();
    let Some(disks) = disks else { return };
    let mut cluster = LocalCluster::empty(Mode::Raft, &flags());
    for disk in &disks {
        cluster.add_at(disk.path().join("data"), &[]);
    }
    cluster.wait_voters(3);
    cluster.client(cluster.leader()).put("before", "v").expect("there is space");
    for disk in &disks {
        disk.fill();
    }
    let value = "v".repeat(4 * 1024);
    let is_refused = |cluster: &LocalCluster| {
        let refused = cluster.client(cluster.leader()).put("filler", &value).err();
        refused.is_some_and(|failure| failure.code == ErrorCode::Quota)
    };
    eventually("the disks are full", || is_refused(&cluster));
    for _ in 0..3 {
        cluster.kill_all();
        cluster.restart_all();
        eventually("reads are served", || {
            cluster.client(cluster.leader()).get("before") == Ok(Some("v".to_owned()))
        });
        eventually("writes are refused", || is_refused(&cluster));
    }
    for disk in &disks {
        disk.free_up();
    }
    eventually("it goes on by itself", || {
        cluster.client(cluster.leader()).put("after", "v").is_ok()
    });
    cluster.kill_all();
}

/// D4: what a node lacks may be more than its disk takes: it takes what fits, and the rest when
/// there is space.
#[test]
fn a_node_that_catches_up_on_a_nearly_full_disk_waits_for_space() {
    let Some(disk) = Mount::small(32 * 1024) else { return };
    let mut cluster = LocalCluster::empty(Mode::Raft, &flags());
    cluster.add();
    cluster.add();
    let small = cluster.add_at(disk.path().join("data"), &[]);
    cluster.wait_voters(3);
    cluster.kill(small);
    disk.fill();
    let ballast = disk.path().join("ballast");
    let length = fs::metadata(&ballast).expect("it is full").len();
    let file = File::options().write(true).open(&ballast);
    file.and_then(|file| file.set_len(length - 400 * 1024)).expect("shorter");
    let value = "v".repeat(50 * 1024);
    for n in 0..64 {
        let key = format!("k{n}");
        eventually("it is written", || cluster.client(cluster.leader()).put(&key, &value).is_ok());
    }
    cluster.restart(small);
    eventually("it has noticed", || cluster.client(small).status().disk_full);
    disk.free_up();
    eventually("it has all", || cluster.client(small).get("k63") == Ok(Some(value.clone())));
    cluster.kill_all();
}

/// D4: a new node whose disk is too small for the state says so, and joins once there are fewer
/// keys.
#[test]
fn a_newcomer_with_too_small_a_disk_waits_for_space() {
    // The leader has all of the shorter log in memory, and sends a snapshot for the longer one.
    for value_kib in [800, 900] {
        join_with_small_disk(&"v".repeat(value_kib * 1024));
    }
}

fn join_with_small_disk(value: &str) {
    let Some(disk) = Mount::small(14 * 1024) else { return };
    let mut cluster = LocalCluster::empty(Mode::Raft, &flags());
    let leader = cluster.add();
    for n in 0..20 {
        cluster.client(leader).put(&format!("k{n}"), value).expect("the leader has space");
    }
    let small = cluster.add_at(disk.path().join("data"), &[]);
    eventually("it says what it lacks", || {
        let explain = Request::Explain(admin::Explain::new());
        let told: Outcome<Explain> = cluster.client(small).ask(explain);
        told.is_ok_and(|told| {
            told.next.is_some_and(|next| next.contains("disk space on this node"))
        })
    });
    for n in 0..20 {
        cluster.client(leader).delete(&format!("k{n}")).expect("it needs no space");
    }
    let compact = Request::Compact(Compact::Older(0));
    let compacted: Outcome<Compacted> = cluster.client(leader).ask(compact);
    compacted.expect("it is the leader");
    cluster.wait_voters(2);
    cluster.kill_all();
}

/// D1: power goes for all at once, and with it whatever was not synced, be it of the log or of a
/// snapshot.
#[test]
fn a_power_cut_takes_nothing_that_was_acknowledged() {
    let Some(disk) = Mount::disk(64) else { return };
    // So often that there is one among a few writes: what a snapshot stands for is removed.
    let mut flags = flags();
    *flags.last_mut().expect("it is the value of --snapshot-every") = "10";
    let mut cluster = LocalCluster::empty(Mode::Raft, &flags);
    for node in 0..3 {
        cluster.add_at(disk.path().join(format!("node{node}")), &[]);
    }
    cluster.wait_voters(3);
    let load = Load::run_during(&mut cluster, 2, |cluster, progress| {
        for _ in 0..3 {
            progress.wait_for(A_FEW);
            disk.cut_power();
            cluster.kill_all();
            disk.power_on();
            cluster.restart_all();
        }
        progress.wait_for(A_FEW);
    });
    load.judge(&cluster);
    cluster.kill_all();
}

/// D3: what was synced and can't be read stops the node, which touches nothing; the others go on,
/// and with an empty directory it is back.
#[test]
fn a_node_with_a_damaged_log_does_not_speak() {
    let mut cluster = LocalCluster::start_with(3, Mode::Raft, &flags());
    let load = Load::run_during(&mut cluster, 3, |cluster, progress| {
        progress.wait_for(A_FEW);
        let damaged = cluster.followers()[0];
        cluster.kill(damaged);
        let (file, written) = last_segment(cluster.data_dir(damaged));
        let mut bytes = fs::read(&file).expect("it is there");
        let offset = written.len() / 2;
        bytes[offset] ^= 0xff;
        fs::write(&file, bytes).expect("it is ours");
        let before = contents(cluster.data_dir(damaged));
        let said = refused(cluster, damaged);
        let name = file.file_name().and_then(|name| name.to_str()).expect("wal-*");
        assert!(said.contains(name) && said.contains("damaged at byte"), "{said}");
        assert!(before == contents(cluster.data_dir(damaged)), "files were touched");
        progress.wait_for(A_FEW);
        cluster.wipe(damaged);
        cluster.restart(damaged);
        cluster.wait_voters(3);
    });
    load.judge(&cluster);
}

/// D4: a peer's write that fitted into the log, but not into the next snapshot, filled it for good.
#[test]
fn a_large_causal_write_of_a_peer_leaves_space_for_deletions() {
    let Some(disk) = Mount::small(16 * 1024) else { return };
    let mut cluster = LocalCluster::start(1, Mode::Causal);
    let small = cluster.add_at(disk.path().join("data"), &[]);
    cluster.wait_formed();
    let mut client = cluster.client(0);
    for (n, bytes) in [50_000; 146].into_iter().chain([1_000_000]).enumerate() {
        let put = Put::new(key(&n.to_string()), text(&"x".repeat(bytes)));
        // The small disk may refuse the last one; then it times out.
        let _: Outcome<Written> = client.ask(Request::Put(Put { acks: Acks::All, ..put }));
    }
    eventually("the full node deletes a key", || cluster.client(small).delete("0").is_ok());
}

/// D3: a last frame of which sectors never reached the disk is cut, and the node says so.
#[test]
fn a_torn_tail_is_cut_with_a_warning() {
    let mut cluster = LocalCluster::start_with(1, Mode::Raft, &flags());
    cluster.client(0).put("whole", "v").expect("it leads");
    cluster.client(0).put("torn", &"v".repeat(4 * 1024)).expect("it leads");
    cluster.kill(0);
    let (file, written) = last_segment(cluster.data_dir(0));
    let mut bytes = fs::read(&file).expect("it is there");
    let torn = written.end / SECTOR_BYTES * SECTOR_BYTES - SECTOR_BYTES;
    bytes[torn..].fill(0);
    fs::write(&file, bytes).expect("it is ours");
    cluster.restart(0);
    assert!(cluster.logged(0).contains("truncated at byte"), "{}", cluster.logged(0));
    cluster.leader();
    assert_eq!(cluster.client(0).get("whole"), Ok(Some("v".to_owned())));
    assert_eq!(cluster.client(0).get("torn"), Ok(None));
    cluster.client(0).put("after", "v").expect("it leads");
    cluster.kill(0);
    cluster.restart(0);
    cluster.leader();
    assert_eq!(cluster.client(0).get("after"), Ok(Some("v".to_owned())));
}

/// What a daemon says that ends with 70 as soon as it is started.
fn refused(cluster: &LocalCluster, node: usize) -> String {
    let output = cluster.command(node).stderr(Stdio::piped()).output().expect("it starts");
    let said = String::from_utf8(output.stderr).expect("it is text");
    assert_eq!(output.status.code(), Some(70), "{said}");
    said
}

/// The last file of a log, and what of it is written.
fn last_segment(data_dir: &Path) -> (PathBuf, Range<usize>) {
    let written = |path: &Path| {
        let bytes = fs::read(path).expect("it is there");
        bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)
    };
    let files = fs::read_dir(data_dir).expect("it is there").map(|entry| entry.expect("so").path());
    let is_log =
        |path: &PathBuf| path.file_name().is_some_and(|n| n.to_string_lossy().starts_with("wal-"));
    let mut segments: Vec<_> = files.filter(is_log).collect();
    segments.sort();
    let mut segments = segments.into_iter().map(|path| (0..written(&path), path));
    let last = segments.rfind(|(written, _)| !written.is_empty());
    let (written, path) = last.expect("something was written");
    (path, written)
}

fn contents(data_dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(data_dir).expect("it is there").map(|entry| entry.expect("so").path());
    paths.map(|path| (path.clone(), fs::read(path).expect("it is there"))).collect()
}

/// The node has accepted a write for that segment, so its rename must not fail.
#[test]
fn a_reserved_segment_gets_its_name_on_a_full_disk() {
    for disk in [Mount::disk(32), Mount::xfs()].into_iter().flatten() {
        disk.fill_but(8 * 1024);
        let data = disk.path().join("data");
        let value = "x".repeat(100_000);
        let mut cluster = LocalCluster::empty(Mode::Raft, &["--segment-size", "64K"]);
        cluster.add_at(data.clone(), &[]);
        let mut client = cluster.client(cluster.leader());
        client.put("small", "1").expect("there is space");
        cluster.fault(0, FaultKind::Disk(scaled(Duration::from_millis(500))), &[]);
        let putting = thread::spawn(move || client.put("large", &value));
        let names = ["wal-0000000000000002.new", "wal-0000000000000002"];
        let is_reserved = |name| fs::metadata(data.join(name)).is_ok_and(|it| it.len() > 100_000);
        eventually("it is reserved", || names.into_iter().any(is_reserved));
        cluster.pause(0);
        disk.fill();
        // Links take the rest of the directory's blocks.
        let link = |n| fs::hard_link(data.join("LOCK"), data.join(format!("{n:020}")));
        assert!((0..50_000).try_for_each(link).is_err(), "the directory is full");
        cluster.resume(0);
        // The pause may outlast the timeout of the put.
        let _ = putting.join().expect("no panic");
        eventually("it has its name", || is_reserved(names[1]));
        eventually("it serves", || cluster.client(0).get("large").is_ok_and(|it| it.is_some()));
    }
}
