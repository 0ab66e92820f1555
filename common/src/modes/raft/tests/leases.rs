//! Leases, which expire by the log's clock.

use distdb_protocol::identity::LeaseId;
use distdb_protocol::ops::failure::ErrorCode;
use distdb_protocol::ops::locks::{LeaseShow, NamedLease};

use super::*;
use crate::modes::raft::tests::request_builders::grant_of;

/// A lease ends late by at most this much.
const TICK: Duration = Duration::from_millis(250);

const LEASE: LeaseId = LeaseId(7);

fn grant(cluster: &mut Cluster, ttl: Duration) {
    cluster.request_kv(1, grant_of(Some(LEASE), ttl), None);
    cluster.settle();
}

fn has_lease(cluster: &Cluster, node: u64) -> bool {
    cluster.node(node).state().leases.get(LEASE).is_some()
}

#[test]
fn the_time_is_told_only_while_leases_run() {
    let mut cluster = Cluster::led(3);
    let length = |cluster: &Cluster| cluster.log(1).len();
    let before = length(&cluster);
    cluster.pass(Duration::from_secs(3));
    assert_eq!(length(&cluster), before);
    grant(&mut cluster, Duration::from_secs(1));
    cluster.pass(Duration::from_secs(3));
    let after = length(&cluster);
    assert!((before + 2..=before + 3).contains(&after), "{before} entries, then {after}");
    cluster.pass(Duration::from_secs(3));
    assert_eq!(length(&cluster), after);
}

#[test]
fn a_distant_end_needs_few_ticks() {
    let mut cluster = Cluster::led(3);
    grant(&mut cluster, Duration::from_hours(24));
    let before = cluster.log(1).len();
    cluster.pass(Duration::from_secs(35));
    assert_eq!(cluster.log(1).len(), before + 4);
}

/// The lease is renewed as often as `lock` does. At 8 KB per synced entry, that is 420 MB a day.
#[test]
fn a_lease_that_is_renewed_needs_one_tick_for_each_renewal() {
    let mut cluster = Cluster::led(3);
    grant(&mut cluster, Duration::from_secs(10));
    cluster.pass(Duration::from_secs(1));
    let before = cluster.log(1).len();
    for _ in 0..30 {
        cluster.request_kv(1, Request::LeaseKeepAlive(NamedLease::new(LEASE)), None);
        cluster.pass(Duration::from_millis(3_300));
    }
    assert_eq!(cluster.log(1).len() - before, 60);
}

#[test]
fn a_lease_ends_on_time_whenever_its_leader_fails() {
    let ttl = Duration::from_secs(10);
    for tenths in (5..95).step_by(6) {
        let mut cluster = Cluster::led(3);
        grant(&mut cluster, ttl);
        let granted = cluster.now;
        cluster.pass(Duration::from_millis(100 * tenths));
        let failed = cluster.now;
        cluster.elect_among(2, &[2, 3]);
        let outage = cluster.now.since(failed);
        while has_lease(&cluster, 2) {
            cluster.pass_among(&[2, 3], HEARTBEAT);
        }
        let lasted = cluster.now.since(granted);
        assert!((ttl..=ttl + outage + TICK + HEARTBEAT).contains(&lasted), "{tenths}: {lasted:?}");
    }
}

/// The time since the last tick is neither hidden from clients, nor lost with the leader.
#[test]
fn the_clock_runs_between_ticks() {
    let mut cluster = Cluster::led(3);
    grant(&mut cluster, Duration::from_hours(1));
    cluster.pass(Duration::from_secs(8));
    cluster.elect_among(2, &[2, 3]);
    cluster.pass(Duration::from_secs(8));
    let id = cluster.request_kv(3, Request::LeaseShow(LeaseShow::new(LEASE)), None);
    cluster.settle();
    let Reply::Lease(lease) = cluster.kv_reply(id) else { panic!("it is no lease") };
    assert!((15_700..=16_000).contains(&(lease.ttl_ms - lease.remaining_ms)), "{lease:?}");
}

/// T1: a change of leaders neither renews a lease nor ends it. The lease lasts longer by the time
/// without a leader, and by the time since each leader's last tick.
#[test]
fn a_lease_ends_in_time_through_five_leaders() {
    let mut cluster = Cluster::led(3);
    let ttl = Duration::from_secs(20);
    grant(&mut cluster, ttl);
    let granted = cluster.now;
    let mut allowance = TICK + HEARTBEAT;
    for leader in [2, 3, 1, 2, 3] {
        cluster.pass(Duration::from_secs(2));
        let before = cluster.now;
        cluster.elect(leader);
        allowance += cluster.now.since(before) + TICK + HEARTBEAT;
    }
    while has_lease(&cluster, 3) {
        cluster.pass(HEARTBEAT);
        assert!(cluster.now.since(granted) <= ttl + allowance, "it lasts too long");
    }
    assert!(cluster.now.since(granted) >= ttl, "it ends too early");
    cluster.pass(HEARTBEAT);
    assert!((1..=3).all(|node| !has_lease(&cluster, node)));
}

#[test]
fn the_clock_stops_during_a_long_entry() {
    let mut cluster = Cluster::led(3);
    let jobs = |cluster: &mut Cluster, cost_max| {
        cluster.nodes.get_mut(&1).expect("it is up").take_jobs(cost_max)
    };
    grant(&mut cluster, Duration::from_secs(3));
    jobs(&mut cluster, 0);
    cluster.put(1, "long", None);
    cluster.pass(Duration::from_secs(10));
    for job in jobs(&mut cluster, u64::MAX) {
        job.run();
    }
    cluster.pass(Duration::from_millis(800));
    assert!(has_lease(&cluster, 1));
    cluster.pass(Duration::from_millis(800));
    assert!((1..=3).all(|node| !has_lease(&cluster, node)));
}

#[test]
fn the_clock_stops_while_the_only_member_is_frozen() {
    let mut cluster = Cluster::of(1);
    cluster.pass(HEARTBEAT);
    grant(&mut cluster, Duration::from_secs(3));
    cluster.now = cluster.now + Duration::from_secs(60);
    cluster.pass(Duration::from_millis(800));
    assert!(has_lease(&cluster, 1));
    cluster.pass(Duration::from_millis(800));
    assert!(!has_lease(&cluster, 1));
}

/// T4: a former leader that is cut off can't renew a lease that the next leader ends.
#[test]
fn a_keep_alive_at_a_deposed_leader_does_not_count() {
    let mut cluster = Cluster::led(3);
    grant(&mut cluster, Duration::from_secs(3));
    cluster.pass(Duration::from_secs(1));
    let kept = cluster.request_kv(1, Request::LeaseKeepAlive(NamedLease::new(LEASE)), None);
    cluster.pool.clear();
    cluster.elect_among(2, &[2, 3]);
    cluster.pass_among(&[2, 3], Duration::from_secs(3));
    assert!(!has_lease(&cluster, 2));
    assert!(cluster.answer(kept).is_none());
    cluster.pass(Duration::from_secs(1));
    assert_eq!(cluster.failure(kept).code, ErrorCode::LeaseLost);
}
