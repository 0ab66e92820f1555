//! Full disks: on one node, on a returning node, and on all nodes.

use std::time::Duration;

use distdb_protocol::ops::admin;
use distdb_protocol::ops::cluster::Explain;
use distdb_protocol::ops::failure::ErrorCode;
use distdb_protocol::ops::keys::Read;
use distdb_protocol::ops::reply::Get;
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::ops::status::Check;

use super::clients::{ask_all, value};
use super::harness::{NODES, StormHarness};
use crate::cluster::client::{Outcome, key};
use crate::soak::wait_until;

/// What is written while a disk is full: less than fits into that of the others.
const MEGABYTES: usize = 24;

/// Of a value.
const BYTES: usize = 256 * 1024;

fn write(harness: &StormHarness, node: usize, folder: &str, megabytes: usize) {
    let count = (megabytes << 20) / BYTES;
    let puts =
        (0..count).map(|it| Request::put(key(&format!("{folder}/{}", it % 16)), value(BYTES)));
    let timeout = Some(Duration::from_secs(10));
    ask_all(&harness.cluster.socket(node), puts.map(|put| Call { timeout, ..Call::new(put) }));
}

/// A follower has no space: the others go on, rest when they may, and say what is wrong.
pub(super) fn fill_a_follower(harness: &mut StormHarness) {
    let cluster = &harness.cluster;
    let leader = cluster.leader();
    let victim = cluster.followers()[0];
    harness.disks[victim].fill();
    write(harness, leader, "full", MEGABYTES);
    harness.look();
    harness.rest();
    let cluster = &harness.cluster;
    if cluster.client(victim).status().disk_full {
        let name = cluster.name(victim);
        for node in [leader, victim] {
            let health: Outcome<Check> = cluster.client(node).ask(Request::Health);
            let health = health.expect("it is always answered");
            assert!(!health.ok && health.reason.contains("disk"), "{name} is full: {health:?}");
        }
        let explain = Request::Explain(admin::Explain::new());
        let told: Outcome<Explain> = cluster.client(leader).ask(explain);
        let told = told.expect("it is always answered");
        let names_it = told.facts.iter().any(|fact| !fact.ok && fact.is.contains("disk"));
        assert!(names_it, "{name} is full: {told:?}");
    }
    harness.disks[victim].free_up();
}

/// A node comes back to a disk that has hardly any space for what it has missed. In the end there
/// is space for it three times: in the log, and in two snapshots.
pub(super) fn catch_up_without_space(harness: &mut StormHarness) {
    let victim = harness.cluster.followers()[0];
    harness.look();
    harness.cluster.kill(victim);
    write(harness, harness.cluster.leader(), "missed", MEGABYTES / 3);
    for kib in [0, 100, 1_500, 5_000] {
        harness.disks[victim].fill_but(kib);
        harness.cluster.restart(victim);
        harness.look();
        write(harness, harness.cluster.leader(), "more", 2);
        harness.look();
        harness.cluster.kill(victim);
        harness.disks[victim].free_up();
    }
    harness.cluster.restart(victim);
}

/// A node starts without a free byte.
pub(super) fn restart_without_space(harness: &mut StormHarness) {
    let victim = harness.cluster.followers()[0];
    harness.disks[victim].fill();
    harness.cluster.kill(victim);
    harness.disks[victim].fill();
    harness.cluster.restart(victim);
    harness.look();
    harness.disks[victim].free_up();
}

/// Nobody has space, and the leader starts anew: what there is can be read.
pub(super) fn fill_all(harness: &mut StormHarness) {
    let leader = harness.cluster.leader();
    write(harness, leader, "before", 1);
    for disk in &harness.disks {
        disk.fill();
    }
    write(harness, leader, "before", MEGABYTES);
    harness.look();
    let leader = harness.cluster.leader();
    harness.cluster.kill(leader);
    harness.disks[leader].fill();
    harness.cluster.restart(leader);
    let mut behind = 0;
    for node in 0..NODES {
        wait_until("what there is can be read", Duration::from_secs(20), || {
            harness.look();
            let get = Request::get(key("before/0"), Some(Read::Linearizable));
            let read: Outcome<Get> = harness.cluster.client(node).ask(get);
            // The last writes may have found space with a majority only.
            let is_behind = read.as_ref().is_err_and(|failure| failure.code == ErrorCode::Behind);
            behind += usize::from(is_behind);
            is_behind || read.is_ok_and(|get| get.found)
        });
    }
    assert!(behind <= NODES / 2, "a majority has what was committed");
    for disk in &harness.disks {
        disk.free_up();
    }
}
