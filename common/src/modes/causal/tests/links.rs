//! Every write arrives exactly once despite message loss, and acknowledgements are accurate.

use super::requests::*;
use super::*;

/// L2: "retry not idempotent (counter +2)": every acknowledgement is lost once, and every message
/// comes twice.
#[test]
fn counters_are_exact_though_acknowledgements_are_lost_and_messages_come_twice() {
    let mut cluster = CausalTestCluster::of(2);
    for _ in 0..10 {
        cluster.request(1, incr(Acks::default()));
        cluster.request(2, incr(Acks::default()));
        for (from, to) in [(1, 2), (2, 1)] {
            for message in cluster.take(from, to) {
                cluster.receive(from, to, message.clone());
                cluster.receive(from, to, message);
            }
        }
        // The answers to these are lost.
        cluster.pool.clear();
        cluster.pass(HEARTBEAT);
    }
    cluster.live(20);
    assert_eq!(cluster.shown(1, "n/k").as_deref(), Some("20"));
    cluster.assert_equal();
    assert_eq!(cluster.node(1).status().log_writes, 0, "nothing is owed to anybody");
}

/// A retry is recognised by its tag, even if the first answer was lost with the process.
#[test]
fn a_request_that_comes_twice_is_executed_once() {
    let mut cluster = CausalTestCluster::of(1);
    let first = cluster.request_tagged(1, incr(Acks::default()), 1);
    cluster.restart(1);
    let second = cluster.request_tagged(1, incr(Acks::default()), 1);
    // Repeating the answer needs no free space.
    cluster.step(1, Input::Disk(FreeSpace::Reserve(0)));
    let third = cluster.request_tagged(1, incr(Acks::default()), 1);
    let reply = [first, second, third].map(|id| match cluster.reply(id) {
        Some(Ok(Reply::Count(count))) => (count.value, count.written.duplicate),
        other => panic!("it is no count: {other:?}"),
    });
    assert_eq!(reply, [(1, false), (1, true), (1, true)]);
}

#[test]
fn what_was_lost_is_sent_again_until_it_is_acknowledged() {
    let mut cluster = CausalTestCluster::of(2);
    let id = cluster.request(1, put("k", "v", Acks::All, None));
    for _ in 0..20 {
        cluster.lose(1, 2);
        cluster.pass(HEARTBEAT);
    }
    assert_eq!((cluster.values(2, "k"), cluster.reply(id)), (vec![], None));
    cluster.live(20);
    assert_eq!(
        (cluster.values(2, "k"), cluster.acks_of(id)),
        (vec!["v".into()], vec!["n1".into(), "n2".into()])
    );
}

/// On a thin link, the writer's heartbeats wait behind its write, whose bytes keep arriving.
#[test]
fn a_write_that_is_under_way_is_neither_sent_again_nor_relayed() {
    let mut cluster = CausalTestCluster::of(3);
    cluster.live(2);
    let value = "v".repeat(100_000);
    cluster.request(1, put("k", &value, Acks::default(), None));
    let mut under_way = Vec::new();
    for _ in 0..20 {
        under_way.extend(cluster.take(1, 3));
        cluster.step(3, Input::Receiving(NodeId(1)));
        for (from, to) in [(1, 2), (2, 1), (3, 1), (3, 2), (2, 3)] {
            cluster.deliver(from, to);
        }
        cluster.pass(HEARTBEAT);
    }
    assert_eq!((cluster.values(2, "k"), cluster.values(3, "k")), (vec![value], vec![]));
    let writes = under_way.iter().filter(|message| matches!(message, Message::Writes { .. }));
    assert_eq!(writes.count(), 1);
}

/// D4: a member with a full disk is not sent writes again and again, but gets them when it has
/// free space.
#[test]
fn a_member_without_space_is_sent_no_writes() {
    let mut cluster = CausalTestCluster::of(2);
    cluster.step(2, Input::Disk(FreeSpace::Reserve(0)));
    cluster.live(2);
    cluster.request(1, put("k", "v", Acks::default(), None));
    for _ in 0..20 {
        cluster.pass(HEARTBEAT);
        let sent = cluster.take(1, 2);
        assert!(!sent.iter().any(|message| matches!(message, Message::Writes { .. })));
        for message in sent {
            cluster.receive(1, 2, message);
        }
        cluster.settle();
    }
    cluster.step(2, Input::Disk(FreeSpace::Free));
    cluster.live(20);
    assert_eq!(cluster.values(2, "k"), ["v"]);
}

/// A trace names all that the log drops, or the specification has no step for the next state.
#[test]
fn a_trace_says_what_a_disk_without_space_drops_from_the_log() {
    let mut cluster = CausalTestCluster::with_logs(2, 1_000);
    cluster.isolate(2);
    cluster.put(1, "k", &"x".repeat(500));
    let trims = |cluster: &CausalTestCluster| {
        cluster.count(1, |event| {
            matches!(event, CausalEvent::Detail(CausalDetail::Trim { behind }) if behind.len() == 1)
        })
    };
    assert_eq!(trims(&cluster), 0);
    cluster.step(1, Input::Disk(FreeSpace::Reserve(0)));
    assert_eq!(trims(&cluster), 1);
}

/// The last writes are lost, earlier ones are acknowledged, and there are no new ones that would
/// trigger a repetition.
#[test]
fn the_lost_end_of_a_row_is_sent_again_by_itself() {
    let mut cluster = CausalTestCluster::of(2);
    cluster.put(1, "a", "v");
    cluster.live(1);
    cluster.put(1, "b", "v");
    cluster.lose(1, 2);
    cluster.live(20);
    cluster.assert_equal();
}

/// L1: "'ack' sent before fsync". Acknowledgements are sent after the commit, not before.
#[test]
fn a_crash_between_append_and_acknowledgement_tells_nobody_of_the_write() {
    let mut cluster = CausalTestCluster::of(2);
    let id = cluster.request(1, put("k", "v", Acks::All, None));
    let writes = cluster.take(1, 2);
    for message in writes {
        // It is applied in memory, but the process ends before the disk has it.
        drop(cluster.run(2, Input::Message { from: NodeId(1), message }));
    }
    cluster.restart(2);
    assert_eq!((cluster.values(2, "k"), cluster.reply(id)), (vec![], None));
    cluster.connect(1, 2);
    cluster.live(10);
    assert_eq!(cluster.acks_of(id), ["n1", "n2"]);
}

/// L16: "`acks` counts the same node twice or a removed node".
#[test]
fn acknowledgements_are_a_set_of_members() {
    let mut cluster = CausalTestCluster::of(3);
    cluster.isolate(3);
    let id = cluster.request(1, put("k", "v", Acks::Nodes(3), None));
    cluster.deliver(1, 2);
    let acks = cluster.take(2, 1);
    for message in acks.iter().chain(&acks) {
        cluster.receive(2, 1, message.clone());
    }
    assert_eq!(cluster.reply(id), None, "one of them has said so twice");
    // A node that has it is removed from the cluster.
    let members = [(NodeId(1), name(1)), (NodeId(3), name(3))];
    let node = cluster.nodes.get_mut(&1).expect("it is there");
    node.set_members(members.iter().map(|(id, name)| (*id, name)));
    let id = cluster.request(1, put("k", "w", Acks::Nodes(2), None));
    cluster.settle();
    assert_eq!(cluster.reply(id), None);
    cluster.connect(1, 3);
    cluster.live(10);
    assert_eq!(cluster.acks_of(id), ["n1", "n3"]);
}

/// Acknowledgements of former members are not waited for. Found by the simulator.
#[test]
fn who_has_left_is_not_waited_for() {
    let mut cluster = CausalTestCluster::of(2);
    cluster.isolate(2);
    let id = cluster.request(1, put("k", "v", Acks::All, None));
    assert_eq!(cluster.reply(id), None);
    let node = cluster.nodes.get_mut(&1).expect("it is there");
    node.set_members([(NodeId(1), &name(1))].into_iter());
    cluster.pass(HEARTBEAT);
    assert_eq!(cluster.acks_of(id), ["n1"]);
}

/// An acknowledgement counts even if it arrives at the same moment as the deadline. Found by the
/// simulator.
#[test]
fn an_acknowledgement_at_the_deadline_is_in_time() {
    let mut cluster = CausalTestCluster::of(2);
    let timeout = Some(Duration::from_millis(10));
    let call = Call { timeout, ..Call::new(put("k", "v", Acks::All, None)) };
    let id = cluster.call(1, call);
    cluster.deliver(1, 2);
    cluster.now = cluster.now + Duration::from_millis(10);
    let node = cluster.nodes.get_mut(&1).expect("it is there");
    let mut effects = Effects::default();
    let is_match = |(from, _, _): &mut (u64, u64, Message)| *from == 2;
    for (_, _, message) in cluster.pool.extract_if(.., is_match) {
        node.step(cluster.now, Input::Message { from: NodeId(2), message }, &mut effects);
    }
    node.step(cluster.now, Input::Tick, &mut effects);
    node.flush(cluster.now, &mut effects);
    let outbox = effects.commit(&mut SavedCausalRecords::default()).expect("in memory");
    cluster.answers.extend(outbox.answers);
    assert_eq!(cluster.acks_of(id), ["n1", "n2"]);
}

/// A connected member that accepts nothing does not delay others.
#[test]
fn who_does_not_answer_holds_up_nobody_else() {
    let mut cluster = CausalTestCluster::of(3);
    for round in 0..40 {
        let id = cluster.request(1, put("k", &format!("v{round}"), Acks::Nodes(2), None));
        cluster.settle_without(3);
        for _ in 0..4 {
            cluster.pass(HEARTBEAT / 4);
            cluster.settle_without(3);
        }
        assert_eq!(cluster.acks_of(id), ["n1", "n2"], "round {round}");
    }
}

/// L3: "retry queue in memory only". Unacknowledged writes survive a restart of their writer.
#[test]
fn what_is_owed_is_sent_after_a_restart() {
    let mut cluster = CausalTestCluster::of(2);
    cluster.isolate(2);
    cluster.put(1, "k", "v");
    cluster.restart(1);
    cluster.connect(1, 2);
    cluster.live(4);
    assert_eq!(cluster.values(2, "k"), ["v"]);
}

/// Completeness, for a node that was not heard since the start. Found by the simulator.
#[test]
fn who_was_never_heard_is_suspected() {
    let mut cluster = CausalTestCluster::of(2);
    cluster.restart(1);
    cluster.live(20);
    assert!(cluster.node(1).is_suspected(NodeId(2)));
    cluster.connect(1, 2);
    cluster.live(20);
    assert!(!cluster.node(1).is_suspected(NodeId(2)));
}

/// On a full disk, all keys of a prefix could not be deleted, though each alone could.
#[test]
fn a_full_disk_has_space_to_delete_a_prefix() {
    let mut cluster = CausalTestCluster::of(1);
    for n in 0..20 {
        cluster.request(1, put(&format!("k{n}"), "v", Acks::default(), None));
    }
    cluster.step(1, Input::Disk(FreeSpace::Reserve(MAINTENANCE_BYTES + 2_000)));
    let all = Request::delete(Selection::Prefix("k".to_owned()));
    let deletion = cluster.request(1, all);
    cluster.live(1);
    assert!(cluster.node(1).store().keys() < 20, "as many as the reserve takes");
    cluster.step(1, Input::Disk(FreeSpace::Reserve(MAINTENANCE_BYTES + 10_000)));
    cluster.live(1);
    assert!(matches!(cluster.reply(deletion), Some(Ok(Reply::Delete(_)))));
    assert_eq!(cluster.node(1).store().keys(), 0);
}
