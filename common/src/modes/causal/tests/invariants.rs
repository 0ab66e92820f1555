//! A node notices when its own state is corrupted, and raises no false alarm.

use std::sync::Arc;

use distdb_protocol::clock::Dot;

use super::*;
use crate::modes::causal::tests::write;

/// A write that no node of these tests has made.
const UNKNOWN: Dot = Dot { node: NodeId(9), counter: 1 };

/// A node with one write in its store and its log.
fn node_with_a_write() -> Causal {
    let mut cluster = CausalTestCluster::of(2);
    cluster.isolate(2);
    cluster.put(1, "k", "v");
    cluster.nodes.remove(&1).expect("a member")
}

#[test]
fn a_corrupted_state_is_caught() {
    assert_caught("but the log ends at", |node| node.clock.advance(UNKNOWN));
    assert_caught("counts as durable", |node| node.durable.clock.advance(UNKNOWN));
    assert_caught("counts as durable", |node| node.lamport += 1);
    assert_caught("counts as sent", |node| node.heartbeats.note_sent_up_to(u64::MAX));
    assert_caught("not in the clock", |node| node.log.push(Arc::new(write(UNKNOWN))));
    assert_caught("which the clock lacks", |node| drop(node.store.apply(&write(UNKNOWN))));
    assert_caught("repeated", |node| {
        let key = requests::of("k");
        let version = node.store.get(&key)[0].clone();
        node.store.load(key, vec![version.clone(), version]);
    });
    assert_caught("which its writer had seen", |node| {
        let mut early = write(Dot { node: NodeId(2), counter: 1 });
        early.past.push(UNKNOWN);
        node.clock.advance(early.dot);
        node.durable.clock.advance(early.dot);
        node.log.push(Arc::new(early));
    });
}

#[test]
#[cfg(debug_assertions)]
#[should_panic(expected = "but the log ends at")]
fn a_flush_of_a_debug_build_checks_the_cheap_invariants() {
    let mut node = node_with_a_write();
    node.clock.advance(UNKNOWN);
    node.flush(Time::default(), &mut Effects::default());
}

/// A node that was recovered from a disk with one write, and has not handled `Input::Start`.
fn recovered_node() -> Causal {
    let mut cluster = CausalTestCluster::of(1);
    cluster.put(1, "k", "v");
    let config = cluster.node(1).config.clone();
    let records = cluster.disks[&1].0.clone();
    Causal::recover(config, true, None, records).expect("records of one node")
}

#[test]
fn a_recovered_node_may_be_flushed_before_its_start() {
    let mut node = recovered_node();
    node.flush(Time::default(), &mut Effects::default());
    assert_eq!(node.check_invariants(), Ok(()));
    assert_eq!(node.durable.clock.get(NodeId(1)), 1);
}

#[test]
fn the_start_does_not_make_an_unsynced_write_durable() {
    let mut node = recovered_node();
    let now = Time::default();
    let mut effects = Effects::default();
    let id = RequestId { connection: 1, sequence: 1 };
    let call = Call::new(requests::put("k", "w", Acks::default(), None));
    node.step(now, Input::Request { id, call: call.into() }, &mut effects);
    node.step(now, Input::Start, &mut effects);
    assert_eq!(node.clock.get(NodeId(1)), 2);
    assert_eq!(node.durable.clock.get(NodeId(1)), 1);
    node.flush(now, &mut effects);
    assert_eq!(node.durable.clock.get(NodeId(1)), 2);
}

#[track_caller]
fn assert_caught(expected: &str, corrupt: impl FnOnce(&mut Causal)) {
    let mut node = node_with_a_write();
    assert_eq!(node.check_invariants(), Ok(()));
    corrupt(&mut node);
    let violation = node.check_invariants().expect_err("the state is corrupted");
    assert!(violation.what.contains(expected), "{violation}");
}
