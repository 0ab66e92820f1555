//! Session reads: on any node, they are not older than what the session has seen.

use distdb_protocol::ops::compare::Conditions;
use distdb_protocol::ops::failure::{Applied, ErrorCode};
use distdb_protocol::ops::keys::{Get, Put};
use distdb_protocol::ops::reply::Served;

use super::*;

fn read(cluster: &mut Cluster, node: u64, min_revision: Option<u64>) -> RequestId {
    read_as(cluster, node, Read::Session, min_revision)
}

fn read_as(cluster: &mut Cluster, node: u64, read: Read, min_revision: Option<u64>) -> RequestId {
    let read = Some(read);
    cluster.request(node, Request::Get(Get { read, min_revision, ..Get::new(key()) }), None)
}

fn served(cluster: &Cluster, id: RequestId) -> Option<Served> {
    let Some(Answer::Reply(header, Ok(_))) = cluster.answer(id) else { return None };
    header.served
}

/// X5: the node has everything that the session has seen, so it asks no other node.
#[test]
fn a_session_is_answered_from_a_state_that_has_what_it_has_seen() {
    let mut cluster = Cluster::led(3);
    cluster.put(1, "v", None);
    cluster.settle();
    cluster.beat(1);
    for min_revision in [None, Some(2)] {
        let id = read(&mut cluster, 3, min_revision);
        assert_eq!(cluster.revision_read(id), Some(2));
        assert_eq!(served(&cluster, id), Some(Served::Session));
    }
}

/// X6: the node waits for a revision that it does not have yet.
#[test]
fn a_session_waits_until_the_node_has_what_it_has_seen() {
    let mut cluster = Cluster::led(3);
    let first = read(&mut cluster, 3, Some(3));
    cluster.put(1, "v", None);
    cluster.settle();
    cluster.beat(1);
    assert!(cluster.answer(first).is_none());
    cluster.put(1, "w", None);
    cluster.settle();
    cluster.beat(1);
    assert_eq!(cluster.revision_read(first), Some(3));
    assert_eq!(served(&cluster, first), Some(Served::Session));
    assert_eq!(cluster.node(3).clients.waiting_sessions(), 0);
}

/// If a client was told a revision that the whole cluster lacks, it came from another cluster, or
/// from before an older copy of the data was restored.
#[test]
fn who_has_seen_more_than_the_cluster_has_is_refused_at_once() {
    let mut cluster = Cluster::led(3);
    cluster.put(1, "v", None);
    cluster.beat(1);
    for node in [1, 3] {
        let id = read_as(&mut cluster, node, Read::Seen, Some(3));
        cluster.settle();
        let Some(Answer::Reply(_, Err(failure))) = cluster.answer(id) else { panic!("it waits") };
        assert_eq!(failure.code, ErrorCode::BadRequest);
        assert_eq!(cluster.node(node).clients.waiting_sessions(), 0);
    }
}

/// A follower that is behind passes on the leader's reason to refuse a write. With the revision in
/// the header, the client must then find the key that the reason names.
#[test]
fn a_session_sees_the_key_for_whose_sake_its_write_was_refused() {
    let mut cluster = Cluster::led(3);
    cluster.put(1, "v", None);
    cluster.settle_among(&[1, 3]);
    let conditions = Conditions { if_absent: true, ..Conditions::default() };
    let put = Put { conditions, ..Put::new(key(), Value::default()) };
    let refused = cluster.request(2, Request::Put(put), None);
    cluster.settle_between(&[1, 3]);
    for message in cluster.take(2, 1) {
        cluster.receive(2, 1, message);
    }
    cluster.settle_between(&[1, 3]);
    let answers = cluster.take(1, 2).into_iter();
    for message in answers.filter(|message| matches!(message, Message::Answer { .. })) {
        cluster.receive(1, 2, message);
    }
    let Some(Answer::Reply(header, Err(failure))) = cluster.answer(refused) else {
        panic!("{:?}", cluster.answer(refused));
    };
    assert_eq!(failure.code, ErrorCode::ConditionFailed);
    assert_eq!((cluster.node(2).state().revision, header.revision), (1, Some(2)));
}

/// X5: never an old answer. At the deadline, the read has certainly failed, and another node may
/// answer it.
#[test]
fn a_node_that_stays_behind_says_so_at_the_deadline() {
    let mut cluster = Cluster::led(3);
    let id = read(&mut cluster, 3, Some(7));
    let late = cluster.now + std::time::Duration::from_secs(6);
    while cluster.now < late {
        cluster.beat(1);
        cluster.tick(3);
    }
    let Some(Answer::Reply(_, Err(failure))) = cluster.answer(id) else { panic!("no failure") };
    assert_eq!((failure.code, failure.applied), (ErrorCode::Behind, Some(Applied::No)));
    assert_eq!(cluster.node(3).clients.waiting_sessions(), 0);
}

/// When a client has disconnected, its waiting requests are removed.
#[test]
fn a_session_that_is_gone_leaves_nothing_behind() {
    let mut cluster = Cluster::led(3);
    let first = read(&mut cluster, 3, Some(7));
    let second = read(&mut cluster, 3, Some(8));
    cluster.step(3, Input::Abandoned(first));
    assert_eq!(cluster.node(3).clients.waiting_sessions(), 1);
    cluster.step(3, Input::Abandoned(second));
    assert_eq!(cluster.node(3).clients.waiting_sessions(), 0);
}
