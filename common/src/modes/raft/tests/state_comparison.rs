//! Comparison of states: members must never differ, and if one does, it is found (R20, R21, R22).

use distdb_protocol::modes::{Resolver, Rule};
use distdb_protocol::ops::failure::ErrorCode;

use super::*;

/// Changes a node's state, as a bug or a memory error might.
fn differ(cluster: &mut Cluster, node: u64) {
    let raft_mode = cluster.nodes.get_mut(&node).expect("it is up");
    raft_mode.replica.state_mut().revision += 1;
    raft_mode.replica.describe_state();
    for _ in 0..2 {
        cluster.beat(1);
    }
}

fn refused_as(cluster: &mut Cluster, node: u64) -> Option<ErrorCode> {
    let read = cluster.get(node);
    cluster.settle();
    match cluster.answer(read) {
        Some(Answer::Reply(_, Err(failure))) => Some(failure.code),
        Some(_) | None => None,
    }
}

/// "a node that differs stops serving and says so": the other two agree, so it is the third.
#[test]
fn a_follower_whose_state_differs_serves_no_more() {
    let mut cluster = Cluster::led(3);
    cluster.put(1, "a", None);
    cluster.settle();
    differ(&mut cluster, 3);
    assert_eq!(refused_as(&mut cluster, 3), Some(ErrorCode::Corrupt));
    assert_eq!(refused_as(&mut cluster, 2), None);
    assert!(cluster.raft(1).leads());
}

/// The leader's state may be the wrong one: both others differ from it. Then another one leads.
#[test]
fn a_leader_whose_state_differs_leads_no_more() {
    let mut cluster = Cluster::led(3);
    cluster.put(1, "a", None);
    cluster.settle();
    differ(&mut cluster, 1);
    assert!(!cluster.raft(1).leads());
    assert_eq!(refused_as(&mut cluster, 1), Some(ErrorCode::Corrupt));
    cluster.elect(2);
    cluster.beat(2);
    assert_eq!(refused_as(&mut cluster, 2), None);
}

/// Sets a mode at the leader; the other nodes do not know it yet.
fn set_mode(cluster: &mut Cluster, prefix: &str) {
    let prefix = prefix.to_owned();
    let rule = Rule::Causal(Resolver::Siblings);
    cluster.request(1, Request::ModeSet(ModeSet::new(prefix.clone(), rule)), None);
    while cluster.node(1).mode_of(&prefix) != Mode::Causal {
        let (from, to, message) = cluster.pool.remove(0);
        cluster.receive(from, to, message);
    }
}

/// A key that has changed its mode would seem to be missing.
#[test]
fn a_read_by_an_older_table_is_to_be_asked_again() {
    let mut cluster = Cluster::led(3);
    set_mode(&mut cluster, key().as_str());
    let get = cluster.get(2);
    cluster.settle();
    assert_eq!(cluster.failure(get).code, ErrorCode::NotReady);
}

/// Keys in causal mode that are taken for raft keys would be refused without a majority.
#[test]
fn a_node_that_restarts_alone_knows_the_modes_that_it_knew() {
    let mut cluster = Cluster::led(3);
    set_mode(&mut cluster, "c/");
    cluster.start(1);
    assert_eq!(cluster.node(1).mode_of("c/a"), Mode::Causal);
}
