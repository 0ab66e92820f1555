//! Extreme loads on the Raft log, and on the tables of the replicated state.

use std::thread;
use std::time::Duration;

use distdb_protocol::identity::LeaseId;
use distdb_protocol::key::Key;
use distdb_protocol::ops::Id;
use distdb_protocol::ops::admin::TransferLeader;
use distdb_protocol::ops::cluster::Transferred;
use distdb_protocol::ops::compare::Conditions;
use distdb_protocol::ops::fault::FaultKind;
use distdb_protocol::ops::keys::{Put, Selection};
use distdb_protocol::ops::locks::{LeaseGrant, LeaseShow, Lock};
use distdb_protocol::ops::reply::Lease;
use distdb_protocol::ops::request::{Call, OnceId, Request};
use distdb_protocol::ops::txn::Txn;
use distdb_protocol::sizes::{KEY_BYTES_MAX, VALUE_BYTES_MAX};

use super::clients::{ask_all, follow, value};
use super::harness::StormHarness;
use crate::cluster::client::{Outcome, key, text};
use crate::soak::wait_until;

/// Of values that don't fit into what a snapshot had for all of them.
const LARGE: usize = 300;

/// As much as a transaction reads.
const READ_BYTES: usize = VALUE_BYTES_MAX - KEY_BYTES_MAX;

/// Of a deletion: its keys would make a line of 16 MiB.
const LONG_NAMED: usize = 20_000;

/// Puts that a leader is asked for while nobody follows it: short ones, and more than it takes.
const SHORT: usize = 300;
const PROPOSED: usize = SHORT + 90;

/// Names of leases that end with the same 48 bits.
const NAMES: u64 = 1 << 16;

/// Entries until the one whose names are taken, beyond those that take them.
const SOON: u64 = 3_000;

/// Each node is asked for an entry of three large values, and one of two.
pub(super) fn write_long_entries(harness: &StormHarness) {
    let puts = ["a", "b", "c"].map(|name| Request::put(key(name), value(900_000)));
    let txn = Request::Txn(Txn { then: puts.to_vec(), ..Txn::new() });
    let if_value = Some(value(VALUE_BYTES_MAX));
    let conditions = Conditions { if_value, ..Conditions::default() };
    let put = Put { conditions, ..Put::new(key("a"), value(VALUE_BYTES_MAX)) };
    let both = [txn, Request::Put(put)];
    for socket in harness.cluster.sockets() {
        ask_all(&socket, both.iter().cloned().map(Call::new));
    }
}

/// The answers of writes that happen once have a large value each.
pub(super) fn remember_outcomes(harness: &StormHarness) {
    let socket = harness.cluster.socket(harness.cluster.leader());
    ask_all(&socket, [Call::new(Request::put(key("blob"), value(READ_BYTES)))].into_iter());
    let jobs = (0..LARGE).map(|job| {
        let read = Txn { then: vec![Request::get(key("blob"), None)], ..Txn::new() };
        Call { once: OnceId::new(format!("job{job}").into()), ..Call::new(Request::Txn(read)) }
    });
    ask_all(&socket, jobs);
}

/// Locks tell a large value of who holds them.
pub(super) fn claim(harness: &StormHarness) {
    let socket = harness.cluster.socket(harness.cluster.leader());
    let lease = grant(harness, 600_000);
    let locks = (0..LARGE).map(|lock| {
        let lock = Lock::new(key(&format!("lock{lock}")), lease);
        let lock = Lock { value: value(VALUE_BYTES_MAX), no_wait: true, ..lock };
        Call::new(Request::Lock(lock))
    });
    ask_all(&socket, locks);
}

fn grant(harness: &StormHarness, ttl_ms: u64) -> LeaseId {
    let grant = Request::LeaseGrant(LeaseGrant::new(ttl_ms));
    let leader = harness.cluster.leader();
    let lease: Outcome<Lease> = harness.cluster.client(leader).ask(grant);
    lease.expect("the quota allows one").lease
}

/// One revision removes what makes a line of any length, with what was there before.
pub(super) fn delete_large_values(harness: &StormHarness) {
    let names = (0..17).map(|name| key(&format!("w/{name}")));
    delete_all(harness, names, VALUE_BYTES_MAX);
}

/// One revision removes many keys with long names, which a lease holds as well.
pub(super) fn delete_long_names(harness: &StormHarness) {
    let lease = grant(harness, 600_000);
    let names = || (0..LONG_NAMED).map(|name| long_name("w/", name));
    let put = |key| Put { lease: Some(lease), ..Put::new(key, text("v")) };
    let puts = names().map(|key| Call::new(Request::Put(put(key))));
    let socket = harness.cluster.socket(harness.cluster.leader());
    ask_all(&socket, puts);
    ask_all(&socket, [Call::new(Request::LeaseShow(LeaseShow::new(lease)))].into_iter());
    delete_all(harness, names(), 1);
}

fn delete_all(harness: &StormHarness, names: impl Iterator<Item = Key> + Send, bytes: usize) {
    let leader = harness.cluster.leader();
    let socket = harness.cluster.socket(leader);
    let from = harness.cluster.client(leader).status().revision + 1;
    ask_all(&socket, names.map(|name| Call::new(Request::put(name, value(bytes)))));
    let delete = Request::delete(Selection::Prefix("w/".to_owned()));
    let last = Request::put(key("w/last"), text("v"));
    ask_all(&socket, [delete, last].into_iter().map(Call::new));
    follow(&socket, "w/", from, "w/last");
}

/// A leader that nobody hears is asked for more than it takes, and leads again later.
pub(super) fn propose_while_cut_off(harness: &StormHarness) {
    let cluster = &harness.cluster;
    let leader = cluster.leader();
    let member = cluster.name(leader).to_owned();
    // The first are short: other entries in their places must not free the budget for the next.
    let puts = (0..PROPOSED).map(|number| {
        let bytes = if number < SHORT { 1 } else { VALUE_BYTES_MAX };
        let put = Request::put(key(&format!("lost{number}")), value(bytes));
        Call { id: Some(Id::Unsigned(number as u64)), ..Call::new(put) }.to_line()
    });
    // It gives up within a second: all is ready before.
    let lines = puts.collect::<Vec<_>>().concat();
    let mut client = cluster.client(leader);
    cluster.fault(leader, FaultKind::Isolate, &[]);
    let _ = client.try_send(&lines);
    thread::sleep(Duration::from_secs(2));
    cluster.heal();
    wait_until("it leads again", Duration::from_secs(30), || {
        let request = Request::TransferLeader(TransferLeader { member: Some(member.clone()) });
        let moved: Outcome<Transferred> = cluster.client(cluster.leader()).ask(request);
        drop(moved);
        cluster.leader() == leader
    });
}

/// All names that a lease could get at some entry are taken by then.
pub(super) fn take_all_names(harness: &StormHarness) {
    let leader = harness.cluster.leader();
    let socket = harness.cluster.socket(leader);
    let ttl_ms = 600_000;
    // Lease ids rise with the log's index, from a random number.
    let entry = grant(harness, ttl_ms).0 + NAMES + SOON;
    let grants = (0..NAMES)
        .map(|name| Some(LeaseId(entry.wrapping_add(name << 48))))
        .map(|lease| Call::new(Request::LeaseGrant(LeaseGrant { ttl_ms, lease })));
    ask_all(&socket, grants);
    let put = Put { ttl_ms: Some(ttl_ms), ..Put::new(key("short-lived"), text("v")) };
    let put = Call::new(Request::Put(put));
    ask_all(&socket, (0..SOON * 2).map(|_| put.clone()));
}

/// As long as a key can be.
fn long_name(prefix: &str, number: usize) -> Key {
    let padded = format!("{prefix}{number:0width$}", width = KEY_BYTES_MAX - prefix.len());
    Key::try_from(padded.as_str()).expect("at most the longest")
}
