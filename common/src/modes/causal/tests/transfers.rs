//! State transfers: for nodes that lack more than the logs have.

use super::requests::*;
use super::*;

/// Space for a few writes.
const SMALL: usize = 1_000;

fn fill(cluster: &mut CausalTestCluster, node: u64, writes: usize) {
    for n in 0..writes {
        cluster.put(node, &format!("fill/{n:04}"), "some text that takes space in the log");
    }
}

/// L3: "bounded disk, overflow switches to full repair".
#[test]
fn who_was_away_for_longer_than_the_log_takes_the_state_over() {
    let mut cluster = CausalTestCluster::with_logs(2, SMALL);
    cluster.isolate(2);
    cluster.put(2, "k", "of its own");
    fill(&mut cluster, 1, 50);
    let status = cluster.node(1).status();
    assert!(status.log_bytes <= SMALL as u64, "{status:?}");
    cluster.connect(1, 2);
    cluster.live(20);
    assert!(cluster.count(2, is_transfer) > 0);
    assert_eq!(cluster.values(1, "k"), ["of its own"]);
    cluster.assert_equal();
}

/// L3: a node that was away briefly gets only what it lacks.
#[test]
fn who_was_away_for_a_moment_gets_what_it_lacks() {
    let mut cluster = CausalTestCluster::of(3);
    cluster.isolate(3);
    fill(&mut cluster, 1, 10);
    cluster.live(10);
    cluster.connect_all();
    cluster.live(10);
    cluster.assert_equal();
    assert_eq!(cluster.count(3, is_transfer), 0);
    assert_eq!(cluster.node(1).status().log_writes, 0, "nothing is kept for nobody");
}

/// L11: "tombstone GC while a node is away → resurrection". By then, only the clock remembers the
/// deletion.
#[test]
fn what_was_deleted_long_ago_does_not_come_back_with_who_was_away() {
    let mut cluster = CausalTestCluster::with_logs(3, SMALL);
    cluster.put(1, "k", "v");
    cluster.live(4);
    cluster.isolate(3);
    cluster.delete(1, "k");
    fill(&mut cluster, 1, 50);
    cluster.live(4);
    cluster.put(3, "beside", "v");
    cluster.connect_all();
    cluster.live(30);
    cluster.assert_equal();
    assert_eq!((cluster.values(1, "k"), cluster.values(1, "beside")), (vec![], vec!["v".into()]));
}

/// L6: "node wiped and rejoins with the same id reuses dots → silent data loss → new incarnation".
#[test]
fn a_node_whose_disk_is_lost_comes_back_as_another() {
    let mut cluster = CausalTestCluster::of(3);
    cluster.put(3, "k", "acknowledged by all");
    cluster.live(4);
    cluster.isolate(3);
    cluster.put(3, "lost", "seen by nobody");
    cluster.nodes.remove(&3);
    cluster.start(4, false);
    let id = cluster.put(4, "k", "too early");
    let reply = cluster.reply(id).and_then(|reply| reply.as_ref().err());
    assert_eq!(
        reply.map(|failure| failure.code),
        Some(distdb_protocol::ops::failure::ErrorCode::NotReady)
    );
    cluster.connect_all();
    cluster.live(10);
    cluster.put(4, "new", "v");
    cluster.live(10);
    cluster.assert_equal();
    assert_eq!((cluster.values(1, "k").len(), cluster.values(1, "new").len()), (1, 1));
    assert_eq!(cluster.node(1).clock().get(NodeId(4)), 1);
}

/// A node with an old copy of the disk uses dots that others know from later writes of the
/// original.
#[test]
fn a_node_that_goes_on_from_an_older_copy_of_its_disk_ends_up_equal() {
    let mut cluster = CausalTestCluster::of(3);
    let copy = cluster.disks[&3].clone();
    let write = |cluster: &mut CausalTestCluster, value| {
        for key in ["k", value] {
            cluster.put(3, key, value);
        }
    };
    write(&mut cluster, "original");
    cluster.live(4);
    cluster.disks.insert(3, copy);
    cluster.restart(3);
    write(&mut cluster, "copy");
    cluster.connect_all();
    cluster.live(20);
    cluster.assert_equal();
    assert_eq!(cluster.values(1, "k").len(), 1);
}

/// A key with more versions than fit into a chunk arrives in parts, but complete.
#[test]
fn a_key_comes_whole_though_its_versions_fill_several_chunks() {
    let mut cluster = CausalTestCluster::with_logs(2, SMALL);
    cluster.isolate(2);
    let large = "x".repeat(200_000);
    for n in 0..9 {
        let beside = Some(Context::default());
        cluster.request(1, put("k", &format!("{n}{large}"), Acks::default(), beside));
    }
    cluster.put(1, "l", "behind it");
    cluster.connect(1, 2);
    cluster.live(20);
    assert_eq!((cluster.values(2, "k").len(), cluster.values(2, "l").len()), (9, 1));
    cluster.assert_equal();
}

/// Writes during a transfer are in neither of the two states, but must be in the result.
#[test]
fn what_is_written_meanwhile_stays() {
    let mut cluster = CausalTestCluster::with_logs(2, SMALL);
    cluster.isolate(2);
    fill(&mut cluster, 1, 50);
    cluster.connect(1, 2);
    while cluster.node(2).status().syncing.is_none() {
        cluster.live(1);
        if cluster.count(2, is_transfer) > 0 {
            break;
        }
    }
    cluster.isolate(2);
    cluster.connect(1, 2);
    cluster.pool.clear();
    cluster.put(1, "fill/0003", "newer");
    cluster.step(2, Input::Message { from: NodeId(1), message: Message::Behind });
    cluster.deliver(2, 1);
    cluster.deliver(1, 2); // The tree has come: from here on it is meanwhile.
    cluster.put(2, "k", "meanwhile");
    cluster.put(2, "fill/0001", "meanwhile, too");
    assert!(cluster.node(2).status().syncing.is_some());
    cluster.live(20);
    assert_eq!(
        (cluster.values(2, "k"), cluster.values(2, "fill/0001")),
        (vec!["meanwhile".into()], vec!["meanwhile, too".into()])
    );
    cluster.assert_equal();
}

/// Delivers the messages of a transfer one after another, and all others at once.
fn transfer(
    cluster: &mut CausalTestCluster,
    mut upon: impl FnMut(&mut CausalTestCluster, &Message) -> bool,
) {
    for _ in 0..200 {
        while !cluster.pool.is_empty() {
            let (from, to, message) = cluster.pool.remove(0);
            if !upon(cluster, &message) {
                return;
            }
            cluster.receive(from, to, message);
        }
        cluster.pass(HEARTBEAT / 4);
    }
}

/// Two nodes that have just met, each with its own writes. Those of the first take several chunks.
fn with_a_large_state_to_take_over() -> CausalTestCluster {
    let mut cluster = CausalTestCluster::with_logs(2, SMALL);
    cluster.isolate(2);
    cluster.put(2, "k", "of its own");
    let large = "x".repeat(200_000);
    for n in 0..9 {
        cluster.put(1, &format!("fill/{n}"), &large);
    }
    cluster.connect(1, 2);
    cluster
}

/// A crash during a transfer leaves the state unchanged; the next transfer is complete.
#[test]
fn a_transfer_that_a_crash_cuts_short_has_no_effect() {
    let mut cluster = with_a_large_state_to_take_over();
    let mut chunks = 0;
    transfer(&mut cluster, |_, message| {
        chunks += usize::from(matches!(message, Message::SyncChunk(_)));
        chunks < 3
    });
    assert!(cluster.disks[&2].0.iter().flat_map(|r| &r.steps).any(|s| matches!(s, Step::Stage(_))));
    cluster.restart(2);
    assert_eq!((cluster.node(2).store().keys(), cluster.values(2, "k").len()), (1, 1));
    cluster.connect(1, 2);
    cluster.live(20);
    assert_eq!(cluster.node(2).store().keys(), 10);
    cluster.assert_equal();
    cluster.restart(2);
    cluster.assert_equal();
}

/// A node buffers the writes that it applies during a transfer, up to 128 MiB. A prefix deletion
/// that fills this buffer can't go on, and its error must not blame the disk.
#[test]
fn a_deletion_that_a_transfer_holds_up_names_the_transfer() {
    const MIB: usize = 1024 * 1024;
    let mut cluster = with_a_large_state_to_take_over();
    transfer(&mut cluster, |_, message| !matches!(message, Message::SyncChunk(_)));
    cluster.put(2, "large", &"x".repeat(MIB / 2));
    for _ in 0..126 {
        cluster.put(2, "large", &"x".repeat(MIB));
    }
    // These puts leave room for only a part of their deletions.
    for n in 0..2_500 {
        cluster.put(2, &format!("old/{n:0200}"), "v");
    }

    let all = Request::delete(Selection::Prefix("old/".to_owned()));
    let deletion = cluster.call(2, Call { timeout: Some(HEARTBEAT), ..Call::new(all) });
    cluster.pass(2 * HEARTBEAT);

    let Some(Err(failure)) = cluster.reply(deletion) else { panic!("the deletion must time out") };
    assert!(failure.message.starts_with("had to wait for this node's sync"), "{failure:?}");
}

/// "Deliver every message twice", including those of transfers.
#[test]
fn a_transfer_bears_that_every_message_comes_twice() {
    let mut cluster = with_a_large_state_to_take_over();
    for _ in 0..80 {
        while !cluster.pool.is_empty() {
            let (from, to, message) = cluster.pool.remove(0);
            cluster.receive(from, to, message.clone());
            cluster.receive(from, to, message);
            // The donor goes on writing: a state pinned later would be different.
            if cluster.node(1).clock().get(NodeId(1)) < 60 {
                cluster.put(1, "goes on", "v");
            }
        }
        cluster.pass(HEARTBEAT / 4);
    }
    cluster.live(20);
    cluster.assert_equal();
    assert!(cluster.count(2, is_transfer) > 0);
}

/// A lost question or answer is repeated. The time waited for a lost answer is not taken for the
/// time that answers need.
#[test]
fn a_transfer_bears_that_a_quarter_of_the_messages_is_lost() {
    let mut took: Vec<Duration> = (1..=99).map(converge_with_losses).collect();
    took.sort_unstable();
    let median = took[49];
    let worst = took[98];
    assert!(median < Duration::from_secs(8), "{median:?}");
    assert!(worst < Duration::from_secs(100), "{worst:?}");
}

/// How long two nodes need to become equal while a quarter of the messages is lost.
fn converge_with_losses(mut dice: u32) -> Duration {
    let mut cluster = with_a_large_state_to_take_over();
    let begin = cluster.now;
    while cluster.node(1).clock() != cluster.node(2).clock() {
        while !cluster.pool.is_empty() {
            let (from, to, message) = cluster.pool.remove(0);
            // Acknowledgements share the fate of the message before them, so that their number does
            // not decide which questions and answers are lost.
            if !matches!(message, Message::Ack(_)) {
                dice = dice.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            }
            if dice >> 16 & 3 > 0 {
                cluster.receive(from, to, message);
            }
        }
        cluster.pass(HEARTBEAT / 4);
        assert!(cluster.now.since(begin) < Duration::from_secs(300), "no end");
    }
    cluster.assert_equal();
    assert!(cluster.count(2, is_transfer) > 0);
    cluster.now.since(begin)
}

/// A question of an earlier transfer arrives late, and one of the current transfer arrives twice:
/// the pinned state must stay the same, or be dropped.
#[test]
fn no_late_question_pins_another_state_for_a_transfer_that_is_under_way() {
    let mut cluster = CausalTestCluster::of(2);
    let mut questions = Vec::new();
    for text in ["first", "second"] {
        cluster.put(1, "k", text);
        cluster.pool.clear();
        cluster.step(2, Input::Message { from: NodeId(1), message: Message::Behind });
        questions.push(cluster.take(2, 1).pop().expect("a question"));
        if text == "first" {
            while cluster.node(2).status().syncing.is_some() {
                cluster.pass(HEARTBEAT);
                cluster.pool.clear();
            }
        }
    }
    cluster.receive(2, 1, questions[1].clone());
    cluster.deliver(1, 2); // The state that has the second.
    let next = cluster.take(2, 1);
    cluster.put(1, "k", "third");
    cluster.pool.clear();
    for question in questions {
        cluster.receive(2, 1, question);
    }
    cluster.pool.clear();
    for message in next {
        cluster.receive(2, 1, message);
    }
    while let Some(position) = cluster.pool.iter().position(|(_, _, sent)| is_of_transfer(sent)) {
        let (from, to, message) = cluster.pool.remove(position);
        cluster.receive(from, to, message);
    }
    let writes = cluster.node(2).clock().get(NodeId(1));
    assert!(writes == 2 && cluster.values(2, "k") == ["second"] || writes == 0, "{writes}");
    cluster.live(20);
    cluster.assert_equal();
}

fn is_of_transfer(message: &Message) -> bool {
    !matches!(message, Message::Writes { .. } | Message::Ack(_) | Message::Beat(_))
}

/// L15: nodes do not compare states because of writes that are still under way.
#[test]
fn nobody_takes_a_state_over_while_messages_do() {
    let mut cluster = CausalTestCluster::of(3);
    for round in 0..30 {
        for node in 1..=3 {
            cluster.put(node, "k", &format!("{node}, {round}"));
        }
        cluster.live(1);
    }
    cluster.live(4);
    cluster.assert_equal();
    let transfers: usize = (1..=3).map(|node| cluster.count(node, is_transfer)).sum();
    assert_eq!(transfers, 0);
}
