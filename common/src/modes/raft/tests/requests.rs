//! Requests of clients, at leaders, at followers, and when the leader is lost: §8.

use distdb_protocol::ops::failure::{Applied, ErrorCode};
use distdb_store::kv::outcome::Outcome;

use super::*;
use crate::modes::raft::message::Answered;

fn revision_put(cluster: &Cluster, id: RequestId) -> (u64, bool) {
    match cluster.answer(id) {
        Some(Answer::Reply(_, Ok(Reply::Put(put)))) => (put.revision, put.duplicate),
        other => panic!("{other:?}"),
    }
}

/// "If it receives a command whose serial number has already been executed, it responds
/// immediately without re-executing the request" (§8), through whichever leader it comes (R12).
#[test]
fn a_retry_through_another_leader_is_answered_as_a_duplicate() {
    let mut cluster = Cluster::led(3);
    let first = cluster.put(1, "v", Some(1));
    cluster.settle();
    assert_eq!(revision_put(&cluster, first), (2, false));
    cluster.elect(2);
    let again = cluster.put(3, "v", Some(1));
    cluster.settle();
    cluster.beat(2);
    assert_eq!(revision_put(&cluster, again), (2, true));
    assert_eq!(cluster.node(2).state().revision, 2);
}

/// A former leader does not know the outcome of its proposals until it hears what was committed
/// (R12). If another entry was committed in the place of a proposal, that was never executed, and
/// is tried again.
#[test]
fn a_proposal_that_was_cut_is_proposed_again() {
    let mut cluster = Cluster::led(3);
    let lost = cluster.put(1, "v", None);
    cluster.pool.clear();
    cluster.elect_among(2, &[2, 3]);
    cluster.beat(2);
    cluster.beat(2);
    cluster.now = cluster.now + HEARTBEAT;
    cluster.tick(1);
    cluster.settle();
    assert_eq!(revision_put(&cluster, lost), (2, false));
    cluster.beat(2);
    assert_eq!(cluster.node(3).state().revision, 2);
}

/// A peer's bytes never stop a node.
#[test]
fn an_answer_that_fits_no_write_leaves_the_outcome_unknown() {
    let mut cluster = Cluster::led(3);
    let put = cluster.put(2, "v", None);
    let Some(Message::Ask { ask, .. }) = cluster.take(2, 1).pop() else { panic!("not forwarded") };
    let outcome = Answered::Applied { outcome: Outcome::Ticked, duplicate: false, revision: 1 };
    cluster.receive(1, 2, Message::Answer { ask, outcome });
    let Some(Answer::Reply(_, Err(failure))) = cluster.answer(put) else { panic!("no failure") };
    assert_eq!(failure.applied, Some(Applied::Unknown));
}

/// A message that the network duplicates is not a second request (R26).
#[test]
fn a_question_that_comes_twice_is_executed_once() {
    let mut cluster = Cluster::led(3);
    let put = cluster.put(2, "v", None);
    let asked = cluster.take(2, 1);
    for message in asked.iter().chain(&asked) {
        cluster.receive(2, 1, message.clone());
    }
    cluster.settle();
    assert_eq!(revision_put(&cluster, put), (2, false));
    assert_eq!(cluster.node(1).state().revision, 2);
}

/// An answer for the previous process of a node is not taken for an answer to the current one,
/// though the leader sees the same node (R26, P13).
#[test]
fn an_answer_to_the_process_before_is_nobodys() {
    let mut cluster = Cluster::led(3);
    cluster.put(2, "of the process before", None);
    let asked = cluster.take(2, 1);
    for message in asked {
        cluster.receive(2, 1, message);
    }
    let appends = cluster.take(1, 3);
    cluster.restart(2);
    cluster.beat(1);
    let other = cluster.put(2, "of this one", None);
    cluster.pool.clear();
    for message in appends {
        cluster.receive(1, 3, message);
    }
    cluster.settle();
    assert!(cluster.answer(other).is_none(), "{:?}", cluster.answer(other));
}

/// If a write may have been proposed and there is no answer, its outcome is unknown. It must not be
/// reported as failed (Q2, R12).
#[test]
fn what_is_late_and_was_proposed_is_unknown() {
    let mut cluster = Cluster::led(3);
    let put = cluster.put(1, "v", None);
    cluster.pool.clear();
    cluster.now = cluster.now + Duration::from_secs(6);
    cluster.tick(1);
    let Some(Answer::Reply(_, Err(failure))) = cluster.answer(put) else {
        panic!("{:?}", cluster.answer(put));
    };
    assert_eq!((failure.code, failure.applied), (ErrorCode::Timeout, Some(Applied::Unknown)));
}

/// A refusal only concerns one attempt. If an earlier attempt may have been executed, the client
/// must not be told that nothing was done (R12).
#[test]
fn a_refused_retry_does_not_tell_of_the_first_try() {
    let mut cluster = Cluster::led(3);
    let put = cluster.put(3, "v", Some(1));
    let asked = cluster.take(3, 1);
    for message in asked {
        cluster.receive(3, 1, message);
    }
    cluster.pool.clear();
    cluster.elect_silently(2);
    cluster.step(2, Input::Disk(FreeSpace::Reserve(0)));
    cluster.settle_among(&[2, 3]);
    let Some(Answer::Reply(_, Err(failure))) = cluster.answer(put) else {
        panic!("{:?}", cluster.answer(put));
    };
    assert_eq!((failure.code, failure.applied), (ErrorCode::Overloaded, Some(Applied::Unknown)));
}

/// A follower answers a write as soon as the leader has told the outcome, maybe before it has
/// applied the write itself. The header's revision must still include the client's own write.
#[test]
fn the_header_of_a_write_is_not_behind_the_write() {
    let mut cluster = Cluster::led(3);
    let put = cluster.put(2, "v", None);
    cluster.settle();
    let Some(Answer::Reply(header, Ok(_))) = cluster.answer(put) else { panic!("no answer") };
    assert_eq!(header.revision, Some(2));
}
