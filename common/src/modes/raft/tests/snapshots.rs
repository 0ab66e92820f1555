//! Snapshots: §7.

use super::*;

/// A snapshot up to an entry, without keys.
fn snapshot(term: u64, index: u64) -> Snapshot {
    let last = EntryId { term: Term(term), index: Index(index) };
    Snapshot { last, configuration: voters_up_to(3), state: State::new(Mode::Raft) }
}

fn received(snapshot: Snapshot) -> Input<Message, Box<Snapshot>> {
    Input::SnapshotReceived(Box::new(snapshot))
}

/// "If existing log entry has same index and term as snapshot's last included entry, retain log
/// entries following it" (Figure 13), even if they arrived in the same batch.
#[test]
fn entries_behind_a_snapshot_stay() {
    let mut cluster = Cluster::of(3);
    let message = append(2, (1, 1), &[2, 2, 2, 2], 1).into();
    let inputs = vec![Input::Message { from: NodeId(1), message }, received(snapshot(2, 3))];
    cluster.step_all(2, inputs);
    assert_eq!((cluster.log(2), cluster.raft(2).applied_index()), (vec![2, 2], 3));
}

/// "Otherwise discard the entire log" (Figure 13).
#[test]
fn a_log_that_a_snapshot_contradicts_goes() {
    let mut cluster = Cluster::with_logs(&[&[1], &[1, 2, 2, 2, 2], &[1]]);
    cluster.step(2, received(snapshot(3, 3)));
    assert_eq!((cluster.log(2), cluster.raft(2).commit_index()), (vec![], 3));
    assert!(cluster.raft(2).term() >= 3, "it is in the term of its last entry, or a later one");
}

/// A snapshot of a later term deposes a leader that has just collected puts for one entry.
#[test]
fn the_puts_of_an_open_batch_are_answered_after_a_snapshot() {
    let mut cluster = Cluster::led(3);
    let ids = |sequence| [1, 2].map(|connection| RequestId { connection, sequence });
    let call = Call::new(Request::put(key(), Value::try_from(vec![b'v']).expect("short")));
    let puts = |sequence| ids(sequence).map(|id| Input::Request { id, call: call.clone().into() });
    let entries = cluster.log(1).len();
    cluster.step_all(1, puts(1).into());
    assert_eq!(cluster.log(1).len(), entries + 1, "two puts share an entry");
    cluster.step_all(1, puts(2).into_iter().chain([received(snapshot(9, 20))]).collect());
    assert!(!cluster.raft(1).leads());
    for id in ids(2) {
        let Some(Answer::Reply(_, Err(failure))) = cluster.answer(id) else { panic!("{id:?}") };
        assert_eq!(failure.applied, Some(distdb_protocol::ops::failure::Applied::Unknown));
    }
}

/// A snapshot that is older than the state changes nothing (R18).
#[test]
fn an_old_snapshot_is_ignored() {
    let mut cluster = Cluster::led(3);
    cluster.put(1, "v", None);
    cluster.settle();
    cluster.beat(1);
    let before = (cluster.log(2), cluster.node(2).state_hash());
    cluster.step(2, received(snapshot(2, 2)));
    assert_eq!((cluster.log(2), cluster.node(2).state_hash()), before);
}

/// A read that waits for an index is answered by a snapshot that has it (R11).
#[test]
fn a_read_is_served_from_a_snapshot() {
    let mut cluster = Cluster::led(3);
    for _ in 0..3 {
        cluster.put(1, "v", None);
        cluster.settle_among(&[1, 3]);
    }
    let read = cluster.get(2);
    let asked = cluster.take(2, 1);
    for message in asked {
        cluster.receive(2, 1, message);
    }
    cluster.settle_among(&[1, 3]);
    let sent = Message::Answer {
        ask: cluster.node(2).clients.last_forward_number(),
        outcome: message::Answered::ReadAt(Index(5)),
    };
    cluster.receive(1, 2, sent);
    assert_eq!(cluster.revision_read(read), None);
    let state = cluster.node(1).state().clone();
    cluster.step(2, received(Snapshot { state, ..snapshot(2, 5) }));
    assert_eq!(cluster.revision_read(read), Some(4));
}

/// A follower that needs entries which the leader has dropped is sent one snapshot, and then
/// continues after it (R19).
#[test]
fn who_is_too_far_behind_is_sent_a_snapshot() {
    let (mut cluster, snapshot) = sending();
    assert_eq!(snapshots_sent(&cluster), 1);
    transfer(&mut cluster, snapshot);
    cluster.beat(1);
    assert_eq!(cluster.node(2).state_hash(), cluster.node(1).state_hash());
    assert_eq!(cluster.raft(2).log().last(), cluster.raft(1).log().last());
}

/// The follower refuses each heartbeat until it has the snapshot. Its confirmation uses another
/// connection, and may overtake the last refusal.
#[test]
fn a_refusal_from_before_a_snapshot_does_not_cause_a_second_one() {
    let (mut cluster, snapshot) = sending();
    cluster.now = cluster.now + HEARTBEAT;
    cluster.tick(1);
    for message in cluster.take(1, 2) {
        cluster.receive(1, 2, message);
    }
    transfer(&mut cluster, snapshot);
    cluster.beat(1);
    assert_eq!(snapshots_sent(&cluster), 1);
    assert_eq!(cluster.raft(1).lag_of(NodeId(2)), Some(0));
}

#[test]
fn a_snapshot_that_was_confirmed_but_not_installed_is_sent_again() {
    let (mut cluster, snapshot) = sending();
    cluster.step(1, Input::SnapshotSent { to: NodeId(2), index: Some(snapshot.last.index.0) });
    for _ in 0..2 {
        cluster.beat(1);
    }
    assert_eq!(snapshots_sent(&cluster), 2);
}

#[test]
fn voters_reach_the_limit_in_bytes_at_different_entries() {
    let mut cluster = Cluster::of(3);
    cluster.keeping.log_bytes = 30_000;
    for node in 1..=3 {
        cluster.restart(node);
    }
    cluster.elect(1);
    for _ in 0..30 {
        cluster.put(1, &"v".repeat(1_000), None);
        cluster.pass(HEARTBEAT);
    }
    let taken = cluster.tasks.iter().filter_map(|(_, task)| {
        let Task::WriteSnapshot(snapshot) = task else { return None };
        Some(snapshot.last.index)
    });
    assert_eq!(taken.collect::<BTreeSet<_>>().len(), 3);
}

/// A cluster whose leader is sending this snapshot to node 2.
fn sending() -> (Cluster, Box<Snapshot>) {
    let mut cluster = Cluster::led(3);
    for _ in 0..3 {
        cluster.put(1, "v", None);
        cluster.settle_among(&[1, 3]);
    }
    cluster.beat(1);
    cluster.restart(2);
    cluster.put(1, "w", None);
    cluster.settle_among(&[1, 3]);
    cluster.nodes.get_mut(&1).expect("it is up").replica.raft_mut().take_snapshots_often();
    cluster.put(1, "x", None);
    cluster.settle_among(&[1, 3]);
    let is_it = |(node, task): &(u64, Task<Box<Snapshot>>)| {
        *node == 1 && matches!(task, Task::WriteSnapshot(_))
    };
    let written = cluster.tasks.iter().rposition(is_it).expect("one is taken");
    let (_, Task::WriteSnapshot(snapshot)) = cluster.tasks.remove(written) else { unreachable!() };
    cluster.step(1, Input::SnapshotWritten(snapshot.last.index.0));
    cluster.beat(1);
    cluster.beat(1);
    (cluster, snapshot)
}

fn transfer(cluster: &mut Cluster, snapshot: Box<Snapshot>) {
    let index = Some(snapshot.last.index.0);
    cluster.step(2, Input::SnapshotReceived(snapshot));
    cluster.step(1, Input::SnapshotSent { to: NodeId(2), index });
}

fn snapshots_sent(cluster: &Cluster) -> usize {
    cluster.tasks.iter().filter(|(_, task)| matches!(task, Task::SendSnapshot(NodeId(2)))).count()
}

/// The last change of its log that a node has saved: the entry before it, and the number of
/// entries.
fn last_saved(cluster: &Cluster, node: u64) -> Option<(u64, usize)> {
    let tail = cluster.disks[&node].0.iter().rev().find_map(|record| record.tail.as_ref());
    tail.map(|tail| (tail.prev.index.0, tail.entries.len()))
}

/// D7: a node that is cut off goes on in causal mode. It does not keep its whole log on the disk
/// for a few entries that can't be committed.
#[test]
fn d7_what_is_not_committed_is_saved_anew_behind_what_causal_mode_has_saved() {
    let mut cluster = Cluster::led(3);
    cluster.put(1, "v", None);
    let committed = cluster.raft(1).commit_index();
    let last = cluster.raft(1).log().last();
    let records = cluster.disks[&1].0.len();
    cluster.step(1, Input::CausalWritten(10));
    assert_eq!(cluster.disks[&1].0.len(), records, "it may go by itself yet");
    cluster.step(1, Input::CausalWritten(20));
    assert_eq!(last_saved(&cluster, 1), Some((0, 3)));
    assert!(committed < last.index.0 && cluster.raft(1).commit_index() == committed);
    cluster.restart(1);
    assert_eq!(cluster.raft(1).log().last(), last);
}

/// D7: entries are saved again in the same batch as a snapshot that covers those after the previous
/// snapshot.
#[test]
fn d7_what_is_saved_anew_is_behind_the_newest_snapshot() {
    let mut cluster = Cluster::of(1);
    cluster.put(1, "v", None);
    let applied = cluster.raft(1).applied_index();
    cluster.put(1, "w", None);
    let records = cluster.disks[&1].0.len();
    let passed = [Input::CausalWritten(10), Input::CausalWritten(20)];
    let inputs = [Input::SnapshotWritten(applied)].into_iter().chain(passed);
    cluster.step_all(1, inputs.collect());
    assert_eq!(cluster.disks[&1].0.len(), records + 1);
    assert_eq!(last_saved(&cluster, 1), Some((applied, 1)));
}

/// D7: if there are many such entries, a snapshot is taken instead, before it is due.
#[test]
fn d7_a_long_log_that_causal_mode_passes_is_put_into_a_snapshot() {
    let mut cluster = Cluster::of(1);
    let value = "v".repeat(400_000);
    for _ in 0..3 {
        cluster.put(1, &value, None);
    }
    let is_it = |(_, task): &(u64, Task<Box<Snapshot>>)| matches!(task, Task::WriteSnapshot(_));
    for position in [10, 20] {
        assert!(!cluster.tasks.iter().any(is_it), "none is due");
        cluster.step(1, Input::CausalWritten(position));
    }
    assert!(cluster.tasks.iter().any(is_it));
}
