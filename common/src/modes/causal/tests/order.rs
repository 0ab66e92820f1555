//! The order of writes, and the result of concurrent ones.

use super::requests::*;
use super::*;
use crate::step::allowance::BatchLogSpaceBudget;

/// L18: "write a then b on node1, node2 must not show b without a", with three nodes, two of which
/// have a slow link.
#[test]
fn no_effect_is_seen_before_its_cause() {
    let mut cluster = CausalTestCluster::of(3);
    cluster.put(1, "a", "cause");
    let slow = cluster.take(1, 3);
    cluster.deliver(1, 2);
    cluster.put(2, "b", "effect");
    cluster.deliver(2, 3);
    cluster.put(3, "c", "of its own");
    assert_eq!((cluster.values(3, "a"), cluster.values(3, "b")), (vec![], vec![]));
    assert_eq!(cluster.node(3).status().waiting, 1, "the effect waits");
    for message in slow {
        cluster.receive(1, 3, message);
    }
    assert_eq!(
        (cluster.values(3, "a"), cluster.values(3, "b")),
        (vec!["cause".into()], vec!["effect".into()])
    );
    assert_eq!(cluster.node(3).status().waiting, 0);
}

/// L4: "reordering between retry and newer write resurrects the old value".
#[test]
fn a_retry_that_comes_late_does_not_bring_back_what_was_deleted() {
    let mut cluster = CausalTestCluster::of(2);
    cluster.put(1, "k", "old");
    let retry = cluster.take(1, 2);
    for message in &retry {
        cluster.receive(1, 2, message.clone());
    }
    cluster.settle();
    cluster.delete(1, "k");
    cluster.settle();
    cluster.live(2);
    for message in retry {
        cluster.receive(1, 2, message);
    }
    assert_eq!(cluster.values(2, "k"), Vec::<String>::new());
    cluster.assert_equal();
}

/// The newer of two writes arrives first. It waits for the older one, and wins.
#[test]
fn what_overtakes_waits() {
    let mut cluster = CausalTestCluster::of(2);
    cluster.put(1, "k", "old");
    let old = cluster.take(1, 2);
    // The link has no capacity for the next one before the loss of the first is reported.
    cluster.live(4);
    cluster.delete(1, "k");
    let new = cluster.take(1, 2);
    for message in new.into_iter().chain(old) {
        cluster.receive(1, 2, message);
    }
    cluster.live(4);
    assert_eq!(cluster.values(2, "k"), Vec::<String>::new());
    cluster.assert_equal();
}

/// A waiting write becomes due when it cannot be stored, and then arrives again. Found by the
/// trace check: its first copy waited for ever.
#[test]
fn a_write_that_arrives_again_no_longer_waits() {
    let mut cluster = CausalTestCluster::of(2);
    cluster.put(1, "k", "old");
    cluster.put(1, "k", "new");
    let writes: Vec<_> = cluster.node(1).log.iter().cloned().collect();
    let node = cluster.nodes.get_mut(&2).expect("a member");
    let mut effects = Effects::default();
    effects.allowance = BatchLogSpaceBudget::of(0);
    let waiting = [1, 0, 1].map(|nth| {
        let message = Message::Writes { writes: vec![writes[nth].clone()], is_urgent: false };
        node.step(cluster.now, Input::Message { from: NodeId(1), message }, &mut effects);
        node.status().waiting
    });
    assert_eq!(waiting, [1, 1, 0]);
}

#[test]
fn what_was_put_beside_a_deletion_stays() {
    let mut cluster = CausalTestCluster::of(2);
    cluster.put(1, "k", "seen by both");
    cluster.live(1);
    cluster.delete(1, "k");
    cluster.put(2, "k", "new");
    cluster.live(4);
    assert_eq!(cluster.values(1, "k"), ["new"]);
    cluster.assert_equal();
}

/// L17: "conflict resolved on two nodes concurrently → resolves again, does not multiply".
#[test]
fn a_conflict_that_is_resolved_twice_is_one_conflict_of_two() {
    let mut cluster = CausalTestCluster::of(3);
    for node in 1..=3 {
        cluster.put(node, "k", &format!("by {node}"));
    }
    cluster.live(4);
    assert_eq!(cluster.values(1, "k").len(), 3);
    for node in [1, 2] {
        let resolve = Resolve::new(of("k"), value(&format!("resolved by {node}")));
        cluster.request(node, Request::Resolve(resolve));
    }
    cluster.live(4);
    assert_eq!(cluster.values(3, "k"), ["resolved by 1", "resolved by 2"]);
    cluster.put(3, "k", "at last");
    cluster.live(4);
    assert_eq!(cluster.values(1, "k"), ["at last"]);
    cluster.assert_equal();
}

/// L9: the winner is the same on all nodes, in whatever order writes arrive.
#[test]
fn the_winner_does_not_depend_on_the_order_of_arrival() {
    let mut cluster = CausalTestCluster::of(3);
    for node in 1..=3 {
        cluster.put(node, "l/k", &format!("by {node}"));
    }
    // At the same time, so that the writer's id decides.
    cluster.live(4);
    let shown = [1, 2, 3].map(|node| cluster.shown(node, "l/k").expect("it is there"));
    assert_eq!(shown, ["by 3", "by 3", "by 3"]);
}

/// L10: "`fault clock +1h` on one node then off: later write wins".
#[test]
fn a_clock_from_the_future_hides_nothing_that_is_written_later() {
    let mut cluster = CausalTestCluster::of(3);
    cluster.live(2);
    cluster.skews.insert(1, 3_600_000);
    cluster.live(2);
    cluster.put(1, "l/k", "an hour ahead");
    cluster.live(2);
    cluster.skews.clear();
    cluster.pass(Duration::from_secs(2));
    // A client that does not know the first value writes a sibling.
    let beside = Some(Context::default());
    cluster.request(2, put("l/k", "later", Acks::default(), beside));
    cluster.live(2);
    assert_eq!(cluster.values(2, "l/k").len(), 2);
    for node in 1..=3 {
        assert_eq!(cluster.shown(node, "l/k").as_deref(), Some("later"), "at {node}");
    }
}

/// The later write is shown even if it has not seen a write whose clock was ahead.
#[test]
fn a_clock_from_the_future_hides_no_concurrent_write() {
    let mut cluster = CausalTestCluster::of(3);
    cluster.skews.insert(1, 3_600_000);
    cluster.live(2);
    cluster.put(1, "l/k", "an hour ahead");
    cluster.isolate(1);
    cluster.pass(Duration::from_secs(2));
    cluster.put(2, "l/k", "later");
    cluster.connect_all();
    cluster.live(4);
    for node in 1..=3 {
        assert_eq!(cluster.shown(node, "l/k").as_deref(), Some("later"), "at {node}");
    }
}

/// If the writer can't reach a node, others relay its writes.
#[test]
fn the_writes_of_one_who_is_cut_off_are_relayed() {
    let mut cluster = CausalTestCluster::of(3);
    cluster.cut(1, 3);
    cluster.put(1, "k", "v");
    cluster.live(4);
    assert_eq!(cluster.values(3, "k"), ["v"]);
}

/// Writes are relayed even if no node notices the fault: one link loses everything in one
/// direction, as with `fault drop`.
#[test]
fn what_gets_lost_on_one_link_comes_over_another() {
    let mut cluster = CausalTestCluster::of(3);
    cluster.put(1, "k", "v");
    for _ in 0..12 {
        cluster.pass(HEARTBEAT / 2);
        while !cluster.pool.is_empty() {
            cluster.lose(1, 3);
            if !cluster.pool.is_empty() {
                let (from, to, message) = cluster.pool.remove(0);
                cluster.receive(from, to, message);
            }
        }
    }
    assert_eq!(cluster.values(3, "k"), ["v"]);
}

/// L5: "restart gives clock > any clock seen", and dots continue where they were.
#[test]
fn a_restart_gives_out_no_dot_twice() {
    let mut cluster = CausalTestCluster::of(2);
    cluster.put(1, "k", "one");
    cluster.live(1);
    cluster.put(2, "k", "two");
    cluster.live(1);
    let before = cluster.node(1).revision();
    cluster.restart(1);
    cluster.connect(1, 2);
    cluster.put(1, "k", "three");
    cluster.live(2);
    assert!(cluster.node(1).revision() > before);
    assert_eq!(cluster.values(2, "k"), ["three"]);
    assert_eq!(cluster.node(2).clock().get(NodeId(1)), 2);
    cluster.assert_equal();
}
