//! Simulates floods of each kind in a cluster with one small member, which may be absent.
//!
//! - A flood is refused in the end, and other kinds of writes go on.
//! - Raft mode has half of the quota, whatever the other modes hold.
//! - New clients can still lock, register, and empty a queue.
//! - If a small write is refused, `health` and `explain` fail, and name the small member.
//!
//! `TEST_SEEDS=200 cargo test -p tests --test all budgets::` plays more seeds.

mod cluster;

use distdb_protocol::ops::REMEMBERED;
use distdb_protocol::ops::failure::{Applied, ErrorCode};
use distdb_protocol::ops::reply::Reply;
use serde_json::{Value as Json, json};

use cluster::{Cluster, FLOODS, Flood, QUOTA, Sender, put};

#[test]
fn no_flood_stops_coordination_or_hides_from_health() {
    for seed in tests::seeds(20) {
        let mut cluster = Cluster::new(seed);
        if cluster.fleet.dice.chance(0.6) {
            cluster.stop_small();
        }
        let mut floods = Vec::new();
        for _ in 0..4 {
            let flood = cluster.fleet.dice.pick(&FLOODS);
            floods.push(flood);
            cluster.flood(flood);
            check_health(&mut cluster);
            check_other_writes(&mut cluster, &floods);
            check_coordination(&mut cluster);
        }
    }
}

#[test]
fn tombstones_refuse_only_new_broadcast_keys() {
    let mut cluster = Cluster::new(1);
    cluster.stop_small();
    let refusal = cluster.flood(Flood::Tombstones).expect("they pile up");
    assert!(refusal.message.contains("tombstones"), "{refusal:?}");
    assert!(refusal.hint.is_some_and(|hint| hint.contains("start n3")));
    assert!(cluster.usage().tombstones_bytes > QUOTA && cluster.usage().broadcast_bytes < 2_000);
    check_other_writes(&mut cluster, &[Flood::Tombstones]);
    check_coordination(&mut cluster);
    cluster.fleet.start(3);
    cluster.await_health();
}

#[test]
fn one_off_clients_shrink_so_that_a_loop_of_them_is_not_refused() {
    for key in ["r/k", "c/k"] {
        let mut cluster = Cluster::new(1);
        let mut first = put(key, 1);
        first["request"] = json!({ "client": format!("d157db0705{:022x}", 0), "seq": 1 });
        cluster.must(Sender::Anonymous, first.clone());
        for number in 0..2 * QUOTA / 3 / 288 {
            cluster.must(Sender::OneOff, put(key, 1));
            cluster.fleet.run(usize::from(number % 3 == 0));
        }
        cluster.fleet.run(70);
        assert!(cluster.usage().clients_bytes < QUOTA / 4, "{:?}", cluster.usage());
        let late = cluster.send(Sender::Anonymous, first).expect_err("it is not executed again");
        assert_eq!((late.code, late.applied), (ErrorCode::Timeout, Some(Applied::Unknown)));
    }
}

#[test]
fn clients_fill_only_their_share_and_expire_without_any_write() {
    let mut cluster = Cluster::new(1);
    for flood in [Flood::Clients("r/k"), Flood::Clients("c/k")] {
        assert_eq!(cluster.flood(flood).expect("it is full").code, ErrorCode::Overloaded);
    }
    check_health(&mut cluster);
    check_coordination(&mut cluster);
    // Unlike the log's clock, that of causal mode also runs while all nodes are paused.
    cluster.fleet.now = cluster.fleet.now + REMEMBERED;
    cluster.fleet.run(20);
    cluster.must(Sender::New, put("c/k", 1));
}

#[test]
fn causal_writers_beyond_the_quota_stop_neither_locks_nor_raft_mode() {
    let mut cluster = Cluster::new(1);
    cluster.flood(Flood::SeparateWriters);
    assert!(cluster.usage().causal_bytes > QUOTA / 2 * 3, "{:?}", cluster.usage());
    check_health(&mut cluster);
    cluster.flood(Flood::Keys("r/"));
    assert!((QUOTA / 2..QUOTA / 8 * 5).contains(&cluster.usage().raft_bytes));
    check_coordination(&mut cluster);
}

#[test]
fn a_small_observer_is_named_even_while_it_is_down() {
    let mut cluster = Cluster::new(1);
    cluster.stop_small();
    assert_eq!(cluster.usage().quota_set_by.expect("there is a quota").as_str(), "n3");
    let refusal = cluster.flood(Flood::Keys("r/")).expect("the quota fills");
    assert!(refusal.message.contains("keys in raft mode"), "{refusal:?}");
    assert!(refusal.message.contains("memory of n3"), "{refusal:?}");
    assert_eq!(refusal.hint.as_deref(), Some("delete keys, or give n3 more memory"));
}

/// Tries a small write of each kind. `health` and `explain` must have foretold each refusal.
fn check_health(cluster: &mut Cluster) {
    let (health, explain) = cluster.diagnose();
    let mut trials = vec![(Sender::Once, put("r/k", 1))];
    for key in ["r/k", "c/k", "b/new"] {
        trials.extend([Sender::Anonymous, Sender::New].map(|sender| (sender, put(key, 1))));
    }
    for (sender, request) in trials {
        if let Err(failure) = cluster.send(sender, request) {
            assert!(!health.ok && health.reason.contains("memory of n3"), "{failure}: {health:?}");
            assert!(!explain.ok && explain.next.is_some(), "{failure}: {explain:?}");
        }
    }
    cluster.must(Sender::Anonymous, json!({ "op": "delete", "key": "b/new" }));
}

/// Checks that the writes go on which add to nothing that the `floods` have filled.
fn check_other_writes(cluster: &mut Cluster, floods: &[Flood]) {
    let has_space = !floods.iter().any(|flood| flood.stores_data());
    let mut keys = Vec::new();
    if has_space || cluster.usage().raft_bytes < QUOTA / 2 {
        keys.push("r/k");
    }
    if has_space {
        keys.extend(["c/k", "b/k"]);
    }
    for key in keys {
        let has_clients = floods.contains(&Flood::Clients(key));
        cluster.must(if has_clients { Sender::Anonymous } else { Sender::New }, put(key, 100));
    }
}

/// Runs a job, a registration and a queue's worker, as new clients.
fn check_coordination(cluster: &mut Cluster) {
    let granted = cluster.must(Sender::New, json!({ "op": "lease_grant", "ttl_ms": 60_000 }));
    let Reply::Lease(granted) = granted else { panic!("{granted:?}") };
    let lease = granted.lease;
    cluster.must(Sender::New, json!({ "op": "lock", "name": "job", "lease": lease }));
    for key in ["services/web/1", "once/job", "rollout/web/good"] {
        let mut leased = put(key, 1_024);
        leased["lease"] = json!(lease);
        cluster.must(Sender::New, leased);
    }
    cluster.must(Sender::New, json!({ "op": "lease_revoke", "lease": lease }));

    let take = json!({ "op": "queue_take", "queue": "q", "ttl_ms": 60_000 });
    let Reply::Taken(taken) = cluster.must(Sender::New, take) else { panic!("it is no take") };
    let item = taken.item.expect("the queue has items");
    let finish: Json = json!({
        "op": "queue_finish", "queue": "q", "item": item.id, "lease": item.lease,
        "revision": item.revision,
    });
    cluster.must(Sender::New, finish);
}
