//! Membership: thesis §4.

use distdb_protocol::ops::admin::RemoveMember;
use distdb_protocol::ops::failure::ErrorCode;
use distdb_protocol::ops::trust::Invite;

use super::join_requests::{invited, join};
use super::*;
use crate::modes::raft::message::Ask;

fn remove(cluster: &mut Cluster, at: u64, member: &str) -> RequestId {
    let request = Request::MemberRemove(RemoveMember::new(member.to_owned()));
    cluster.request(at, request, None)
}

/// Delivers messages until node 1 has ended its trial, and has changed the number of voters.
fn pass_trial(cluster: &mut Cluster) {
    let before = cluster.raft(1).configuration().voters().count();
    while cluster.raft(1).configuration().voters().count() == before {
        let (from, to, message) = cluster.pool.remove(0);
        cluster.receive(from, to, message);
    }
}

/// "A server always uses the latest configuration in its log, regardless of whether the entry is
/// committed" (thesis §4.1; M1), and falls back when it is dropped.
#[test]
fn a_configuration_that_was_cut_counts_no_more() {
    let mut cluster = Cluster::led(4);
    let removal = remove(&mut cluster, 1, "n4");
    pass_trial(&mut cluster);
    let voters = |cluster: &Cluster, node| cluster.raft(node).configuration().voters().count();
    assert_eq!((voters(&cluster, 1), voters(&cluster, 2)), (3, 4));
    cluster.step(1, Input::Abandoned(removal)); // Or it is retried at the next leader.
    cluster.pool.clear();
    cluster.elect_among(2, &[2, 3, 4]);
    cluster.beat(2);
    assert_eq!(voters(&cluster, 1), 4, "the new leader's log has no such entry");
    assert_eq!(cluster.log(1), cluster.log(2));
}

/// One change at a time (M2), and none before the leader has committed an entry of its term
/// (Ongaro's erratum of 2015).
#[test]
fn a_second_change_waits_for_the_first() {
    let mut cluster = Cluster::led(5);
    remove(&mut cluster, 1, "n5");
    pass_trial(&mut cluster);
    let second = remove(&mut cluster, 1, "n4");
    assert!(matches!(cluster.answer(second), Some(Answer::Reply(_, Err(_)))));
    cluster.settle();
    assert_eq!(cluster.raft(1).configuration().voters().count(), 4);
    cluster.elect_silently(2);
    let early = remove(&mut cluster, 2, "n4");
    assert!(matches!(cluster.answer(early), Some(Answer::Reply(_, Err(_)))));
}

/// A removed node is told so, and does not disturb the others (R14).
#[test]
fn who_was_removed_is_told_and_ends() {
    let mut cluster = Cluster::led(3);
    let removed = remove(&mut cluster, 1, "n3");
    cluster.settle();
    let answer = cluster.answer(removed);
    assert!(matches!(answer, Some(Answer::Reply(_, Ok(Reply::MemberChanged(_))))), "{answer:?}");
    assert!(cluster.tasks.iter().any(|(node, task)| *node == 3 && matches!(task, Task::Retire)));
    let deadline = cluster.node(3).deadline().expect("heartbeats go on");
    cluster.now = deadline + ELECTION * 3;
    cluster.step(3, Input::Tick);
    assert!(cluster.take(3, 1).is_empty() && cluster.take(3, 2).is_empty());
}

/// The entry that adds a learner may be removed from the log, and then no leader would tell the
/// node. So it is told that it is a member only after the commit (M9).
#[test]
fn who_joins_is_a_member_once_that_is_committed() {
    let mut cluster = Cluster::led(3);
    let newcomer = invited(&mut cluster, 4, Invite::new());
    cluster.receive(2, 1, Message::Join(newcomer));
    let is_verified = |task: &(u64, Task<_>)| matches!(task, (1, Task::Verify(NodeId(4), ..)));
    assert!(cluster.tasks.iter().any(is_verified), "the leader looks at its address");
    cluster.step(1, Input::Verified { node: NodeId(4), outcome: Ok(()) });
    assert!(cluster.raft(1).configuration().get(NodeId(4)).is_some());
    assert!(!cluster.raft(1).has_taken_in(NodeId(4)));
    cluster.settle();
    assert!(cluster.raft(1).has_taken_in(NodeId(4)));
}

/// Nodes that asked to join again and again, each time as another, wrote more than a full disk had
/// space for, and the leader ended.
#[test]
fn nobody_joins_a_leader_without_space() {
    let mut cluster = Cluster::led(3);
    let newcomer = invited(&mut cluster, 4, Invite::new());
    cluster.step(1, Input::Disk(FreeSpace::Reserve(100_000)));
    join(&mut cluster, &newcomer);
    let refused = |message: &Message| matches!(message, Message::JoinRefused(_, why) if why.reason.contains("full"));
    assert!(cluster.take(1, 2).iter().any(refused));
    assert!(cluster.raft(1).configuration().get(NodeId(4)).is_none());
}

/// Before a node was a member, it was not asked for its consent to a change of modes. So it must
/// not use the mode table of that time.
#[test]
fn who_joins_knows_the_modes_once_it_has_seen_that_it_is_a_member() {
    let mut cluster = Cluster::of(3);
    cluster.disks.insert(4, MemoryDisk::default());
    cluster.start(4);
    cluster.connect(4, 1);
    for (index, voters) in [(1, 3), (2, 4)] {
        let payload = Payload::Configuration(Box::new(voters_up_to(voters)));
        let Consensus::Append(noops) = append(1, (index - 1, index - 1), &[], index) else {
            unreachable!("it is one")
        };
        let entries = vec![Entry { term: Term(1), payload }];
        cluster.receive(1, 4, Consensus::Append(Append { entries, ..noops }));
        assert_eq!(cluster.raft(4).applied_index(), index);
        assert_eq!(cluster.node(4).knows_modes(), voters == 4);
    }
}

/// A removed node stops for good when it is told. If the leader alone is then the majority, it must
/// save the removal before it tells (M5; a cluster with two voters lost both).
#[test]
fn a_removal_is_durable_before_it_is_told() {
    let mut cluster = Cluster::led(2);
    remove(&mut cluster, 1, "n2");
    // That has stored the trial entry.
    let [early, late] = cluster.run_batch(1, vec![Input::Tick]);
    let has_message = |outbox: &Outbox<RaftMode>| {
        outbox.messages.iter().any(|envelope| envelope.message == Message::Raft(Consensus::Removed))
    };
    assert!(!has_message(&early) && has_message(&late));
}

/// A cluster with one voter and one learner.
fn of_a_voter_and_a_learner() -> Cluster {
    let mut cluster = Cluster::of(1);
    let newcomer = invited(&mut cluster, 2, Invite::new());
    cluster.connect(1, 2);
    join(&mut cluster, &newcomer);
    assert_eq!(cluster.raft(1).configuration().voters().count(), 1);
    cluster
}

/// A lost term would be used again, with different entries. So a single voter, which needs no
/// votes, must save its term before it sends it (R5).
#[test]
fn the_only_voter_leads_no_term_that_it_may_forget() {
    let mut cluster = of_a_voter_and_a_learner();
    let term = cluster.raft(1).term();
    cluster.receive(2, 1, appended(term + 1, Match::Up(Index(1)), 0));
    assert!(!cluster.raft(1).leads());
    cluster.now = cluster.now + ELECTION * 3;
    let [early, late] = cluster.run_batch(1, vec![Input::Tick]);
    assert!(cluster.raft(1).leads());
    let has_message = |outbox: &Outbox<RaftMode>| {
        outbox
            .messages
            .iter()
            .any(|envelope| matches!(envelope.message, Message::Raft(Consensus::Append(_))))
    };
    assert!(!has_message(&early) && has_message(&late));
}

/// What others have of the log proves nothing about the disk of the only voter (R23).
#[test]
fn the_only_voter_answers_nothing_that_it_has_not_synced() {
    let mut cluster = of_a_voter_and_a_learner();
    cluster.put(1, "a", None);
    let log = cluster.raft(1).log();
    let term = log.last().term;
    let last = log.last().index;
    let Payload::Written { command, .. } = log.slice(last, 1)[0].payload.clone() else {
        panic!("it is what was put");
    };
    let ask = Message::Ask { ask: 1, term, what: Ask::Propose(command) };
    let Consensus::Appended(appended) = appended(term.0, Match::Up(last), 0) else {
        unreachable!("it is one")
    };
    // So it stays a learner.
    let appended =
        Consensus::Appended(Appended { free_space: FreeSpace::Tight, ..appended }).into();
    let inputs = [ask, appended].map(|message| Input::Message { from: NodeId(2), message });
    let [early, late] = cluster.run_batch(1, inputs.into());
    let has_message = |outbox: &Outbox<RaftMode>| {
        outbox.messages.iter().any(|envelope| matches!(envelope.message, Message::Answer { .. }))
    };
    assert!(!has_message(&early) && has_message(&late));
}

/// A new leader knows which nodes are alive only by what it has heard since. A node that it has not
/// heard yet is no reason to refuse a removal, or a transfer.
#[test]
fn a_new_leader_refuses_nothing_before_it_can_have_heard_of_all() {
    let code = |cluster: &Cluster, id| match cluster.answer(id) {
        Some(Answer::Reply(_, Err(failure))) => Some(failure.code),
        _ => None,
    };
    let transfer = Request::TransferLeader(TransferLeader { member: Some("n1".to_owned()) });
    let mut cluster = Cluster::led(3);
    cluster.elect_among(3, &[2, 3]);
    let early = [remove(&mut cluster, 3, "n2"), cluster.request(3, transfer.clone(), None)];
    assert!(early.into_iter().all(|id| code(&cluster, id) == Some(ErrorCode::NotReady)));
    // After an election timeout it knows which nodes can't be reached.
    for _ in 0..=ELECTION.as_millis() / HEARTBEAT.as_millis() {
        cluster.beat_among(3, &[2, 3]);
    }
    let late = [remove(&mut cluster, 3, "n2"), cluster.request(3, transfer, None)];
    assert!(late.into_iter().all(|id| code(&cluster, id) == Some(ErrorCode::NoQuorum)));
    cluster.pool.clear();
    cluster.beat(3);
    let heard = remove(&mut cluster, 3, "n2");
    cluster.settle();
    assert!(matches!(cluster.answer(heard), Some(Answer::Reply(_, Ok(_)))));
}

/// "The prior leader ... brings the target up to date" before it asks (thesis §3.10; R27): a node
/// that lags does not begin an election.
#[test]
fn leadership_is_handed_to_who_has_all() {
    let mut cluster = Cluster::led(3);
    cluster.put(1, "v", None);
    cluster.settle_among(&[1, 3]);
    let request = Request::TransferLeader(TransferLeader { member: Some("n2".to_owned()) });
    let transfer = cluster.request(1, request, None);
    let asked = |message: &Message| matches!(message, Message::Raft(Consensus::TimeoutNow { .. }));
    assert!(!cluster.take(1, 2).iter().any(asked));
    cluster.now = cluster.now + HEARTBEAT;
    cluster.tick(1);
    cluster.settle();
    assert!(cluster.raft(2).leads() && !cluster.raft(1).leads());
    let answer = cluster.answer(transfer);
    assert!(matches!(answer, Some(Answer::Reply(_, Ok(Reply::Transferred(_))))), "{answer:?}");
}
