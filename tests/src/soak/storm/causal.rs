//! Causal writes that wait for a context that the node has not seen.

use std::thread;
use std::time::Duration;

use distdb_protocol::clock::context::Context;
use distdb_protocol::ops::fault::FaultKind;
use distdb_protocol::ops::keys::Put;
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::sizes::VALUE_BYTES_MAX;

use super::clients::{ask_all, value};
use super::harness::StormHarness;
use crate::cluster::client::key;

/// Puts that wait: more than fits into a record.
const WAITING: usize = 280;

/// Large puts name a write that comes only when the partition is over: all are done at once then.
pub(super) fn wait_for_the_future(harness: &StormHarness) {
    let cluster = &harness.cluster;
    cluster.fault(0, FaultKind::Isolate, &[]);
    let seen = cluster.client(1).put("c/seen", "v").expect("it serves").context;
    let seen: Context = seen.expect("it is causal").parse().expect("a context");
    let puts = (0..WAITING).map(|number| {
        let put = Put::new(key(&format!("c/{number}")), value(VALUE_BYTES_MAX));
        let put = Put { context: Some(seen.clone()), ..put };
        Call { timeout: Some(Duration::from_secs(20)), ..Call::new(Request::Put(put)) }
    });
    thread::scope(|scope| {
        scope.spawn(|| ask_all(&cluster.socket(0), puts));
        // A daemon at its memory budget reads on only when some are done.
        thread::sleep(Duration::from_secs(3));
        cluster.heal();
    });
}
