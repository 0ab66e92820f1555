//! Unlogged leases, whose renewals the voters keep in memory.

mod random;

use std::sync::Arc;

use distdb_protocol::access::{Actor, User};
use distdb_protocol::identity::LeaseId;
use distdb_protocol::ops::admin::RemoveMember;
use distdb_protocol::ops::failure::ErrorCode;
use distdb_protocol::ops::locks::{LeaseGrant, LeaseList, LeaseShow, NamedLease};
use distdb_protocol::ops::request::OnceId;
use distdb_protocol::time::millis;

use super::*;
use crate::modes::raft::message::POLLED_LEASES_MAX;
use crate::modes::raft::tests::request_builders::grant_of;

const LEASE: LeaseId = LeaseId(7);
const TTL: Duration = Duration::from_secs(10);
const SECOND: Duration = Duration::from_secs(1);

#[test]
fn renewals_through_any_node_write_nothing() {
    let mut cluster = granted(3);
    cluster.pass(SECOND);
    let saved = |cluster: &Cluster| cluster.disks.values().map(|disk| disk.0.len()).sum::<usize>();
    let before = saved(&cluster);
    for seq in 0..9 {
        cluster.pass(TTL / 3);
        let id = cluster.request(1 + seq % 3, renewal(LEASE), Some(seq));
        cluster.settle();
        assert_eq!(remaining(&cluster, id), TTL, "no time passes before the answer");
    }
    assert_eq!(saved(&cluster), before);
    assert_lasts(&mut cluster, &[1, 2, 3], TTL);
}

#[test]
fn a_new_leader_learns_of_a_renewal_that_it_has_missed() {
    let mut cluster = renewed_without_3();
    cluster.elect_among(3, &[2, 3]);
    assert_lasts(&mut cluster, &[3, 2], TTL);
}

#[test]
fn a_voter_that_restarts_counts_all_as_renewed() {
    let mut cluster = renewed_without_3();
    cluster.restart(2);
    assert_eq!(cluster.node(2).replica.age_of(LEASE), Duration::ZERO);
    cluster.elect_among(3, &[2, 3]);
    assert_lasts(&mut cluster, &[3, 2], TTL);
}

#[test]
fn a_voter_that_installs_a_snapshot_counts_all_as_renewed() {
    let mut cluster = Cluster::led(3);
    cluster.pass(TTL);
    cluster.request_kv(1, grant(LEASE, TTL), None);
    cluster.settle_among(&[1, 2]);
    let last = cluster.raft(1).log().last();
    let state = cluster.node(1).state().clone();
    let snapshot = Snapshot { last, configuration: voters_up_to(3), state };
    cluster.step(3, Input::SnapshotReceived(Box::new(snapshot)));
    assert_eq!(cluster.node(3).replica.age_of(LEASE), Duration::ZERO);
}

#[test]
fn a_renewal_outlasts_the_voters_that_remember_it() {
    let mut cluster = granted(5);
    cluster.pass(TTL / 2);
    renew_among(&mut cluster, &[1, 2, 3]);
    for member in ["n2", "n3"] {
        cluster.request_kv(1, Request::MemberRemove(RemoveMember::new(member.to_owned())), None);
        cluster.pass(HEARTBEAT);
    }
    cluster.elect_among(4, &[4, 5]);
    assert_lasts(&mut cluster, &[4, 5], TTL - HEARTBEAT * 2);
}

/// T1: a new leader does not restart the TTLs.
#[test]
fn elections_keep_no_lease_alive() {
    let mut cluster = granted(3);
    let end = cluster.now + TTL + SECOND;
    while has_lease(&cluster, 1) {
        assert!(cluster.now < end, "it lasts too long");
        cluster.request_kv(1, Request::TransferLeader(TransferLeader::new()), None);
        cluster.pass(HEARTBEAT * 3);
    }
    assert!(cluster.raft(1).term() > 30);
}

#[test]
fn the_time_without_a_leader_does_not_count() {
    let mut cluster = granted(3);
    cluster.pass(TTL / 2);
    cluster.now = cluster.now + TTL * 3;
    cluster.elect_among(2, &[2, 3]);
    cluster.pass_among(&[2, 3], SECOND);
    cluster.request_kv(2, Request::TransferLeader(TransferLeader::new()), None);
    assert_lasts(&mut cluster, &[3, 2], TTL / 2 - SECOND);
    assert!(cluster.raft(3).leads());
}

#[test]
fn old_heartbeats_after_a_freeze_do_not_make_it_count() {
    let mut cluster = granted(3);
    cluster.pass(TTL / 2);
    cluster.now = cluster.now + HEARTBEAT;
    cluster.live(1);
    cluster.now = cluster.now + TTL * 3;
    for node in [2, 3] {
        for message in cluster.take(1, node) {
            cluster.receive(1, node, message);
        }
    }
    cluster.elect_among(2, &[2, 3]);
    assert_lasts(&mut cluster, &[2, 3], TTL / 2);
}

#[test]
fn leases_end_although_a_full_disk_has_no_space_to_name_them() {
    let mut cluster = Cluster::of(1);
    cluster.pass(HEARTBEAT);
    for lease in 0..1_000 {
        cluster.request_kv(1, grant(LeaseId(u64::MAX - lease), SECOND), None);
    }
    cluster.step(1, Input::Disk(FreeSpace::Reserve(2_000)));
    cluster.pass(TTL);
    assert_eq!(cluster.node(1).state().leases.len(), 0);
}

#[test]
fn dead_leases_on_a_full_disk_leave_a_live_one_unlogged() {
    let mut cluster = Cluster::of(1);
    cluster.pass(HEARTBEAT);
    cluster.request_kv(1, grant(LEASE, TTL * 2), None);
    for lease in 0..1_000 {
        cluster.request_kv(1, grant(LeaseId(u64::MAX - lease), SECOND), None);
    }
    cluster.step(1, Input::Disk(FreeSpace::Reserve(2_000)));
    cluster.pass(TTL);
    assert!(cluster.node(1).state().leases.unlogged(LEASE).is_some());
}

#[test]
fn a_lease_lasts_while_its_renewal_waits_for_a_long_entry() {
    let mut cluster = granted(3);
    let jobs = |cluster: &mut Cluster, cost_max| {
        cluster.nodes.get_mut(&1).expect("it is up").take_jobs(cost_max)
    };
    jobs(&mut cluster, 0);
    cluster.put(1, "long", None);
    let id = cluster.call(1, Call { timeout: Some(TTL * 3), ..Call::new(renewal(LEASE)) });
    cluster.pass(TTL * 2);
    assert!(cluster.answer(id).is_none());
    for job in jobs(&mut cluster, u64::MAX) {
        job.run();
    }
    cluster.pass(TTL / 2);
    assert!(remaining(&cluster, id) == TTL && has_lease(&cluster, 1));
}

#[test]
fn a_renewal_of_a_lease_that_has_become_logged_may_be_repeated() {
    let mut cluster = granted(3);
    let all =
        [Request::LeaseRevoke(NamedLease::new(LEASE)), grant_of(Some(LEASE), TTL), renewal(LEASE)];
    let [.., id] = all.map(|request| cluster.request(1, request, None));
    cluster.settle();
    assert_eq!(cluster.failure(id).code, ErrorCode::Overloaded);
}

/// T4: a former leader can't renew a lease that its successor may expire.
#[test]
fn a_deposed_leader_confirms_no_renewal() {
    let mut cluster = granted(3);
    cluster.elect_among(2, &[2, 3]);
    let id = cluster.request_kv(1, renewal(LEASE), None);
    let leases = vec![LEASE];
    let poll = LeasePoll { term: Term(2), number: 1, question: LeaseQuestion::Remember, leases };
    cluster.pool = vec![(1, 3, Message::LeasePoll(poll))];
    cluster.settle();
    assert!(cluster.raft(1).leads() && cluster.answer(id).is_none());
    cluster.pass(SECOND);
    assert_eq!(remaining(&cluster, id), TTL, "its successor does");
}

#[test]
fn no_renewal_is_confirmed_once_the_expiry_is_proposed() {
    let mut cluster = granted(3);
    cluster.pass(TTL - HEARTBEAT);
    await_proposal(&mut cluster);
    let id = cluster.request_kv(1, renewal(LEASE), None);
    cluster.settle();
    assert_eq!(cluster.failure(id).code, ErrorCode::LeaseLost);
}

#[test]
fn a_renewal_in_the_log_voids_the_expiry_behind_it() {
    let mut cluster = granted(3);
    cluster.pass(TTL - HEARTBEAT);
    let call = Call::new(Request::LeaseKeepAliveUnlogged(NamedLease::new(LEASE)));
    let id = cluster.call(1, Call { once: OnceId::new("id".into()), ..call });
    await_proposal(&mut cluster);
    cluster.settle();
    assert_eq!(remaining(&cluster, id), TTL);
    assert_lasts(&mut cluster, &[1, 2, 3], TTL);
}

#[test]
fn renewals_keep_their_place_among_the_writes_of_a_connection() {
    let mut cluster = granted(3);
    let revoke = Request::LeaseRevoke(NamedLease::new(LEASE));
    let all = [renewal(LEASE), revoke, renewal(LEASE), grant(LEASE, SECOND), renewal(LEASE)];
    let [before, _, between, _, after] = all.map(|request| cluster.request(2, request, None));
    cluster.settle();
    assert_eq!([before, after].map(|id| remaining(&cluster, id)), [TTL, SECOND]);
    assert_eq!(cluster.failure(between).code, ErrorCode::LeaseLost);
}

#[test]
fn a_lost_poll_is_repeated() {
    let mut cluster = granted(3);
    let id = cluster.request_kv(1, renewal(LEASE), None);
    cluster.pool.clear();
    cluster.pass(HEARTBEAT * 3);
    assert_eq!(remaining(&cluster, id), TTL);
}

#[test]
fn every_node_shows_the_remaining_time() {
    let mut cluster = renewed_without_3();
    cluster.pass(SECOND * 2);
    for node in 1..=3 {
        let show = cluster.request_kv(node, Request::LeaseShow(LeaseShow::new(LEASE)), None);
        let list = cluster.request_kv(node, Request::LeaseList(LeaseList::new()), None);
        cluster.settle();
        assert_eq!(remaining(&cluster, show), TTL - SECOND * 2);
        let Reply::Leases(page) = cluster.kv_reply(list) else { panic!("it is no list") };
        assert_eq!(page.leases[0].remaining_ms, 8_000);
    }
}

#[test]
fn another_user_renews_nothing() {
    let mut cluster = granted(3);
    let allow = br#"{"op":"access_allow","who":"bob","rights":["write"],"yes":true}"#;
    cluster.call(1, Call::parse(allow).expect("a call"));
    cluster.pass(TTL / 2);
    let actor = Actor::new(9, "bob", &name(2));
    let names = vec!["bob".to_owned()];
    let user = Some(Arc::new(User { actor, names, is_privileged: false }));
    let id = cluster.call(2, Call { user, ..Call::new(renewal(LEASE)) });
    cluster.settle();
    assert_eq!(cluster.failure(id).code, ErrorCode::Denied);
    assert_lasts(&mut cluster, &[1, 2, 3], TTL / 2);
}

#[test]
fn a_logged_lease_becomes_unlogged_with_one_entry() {
    let mut cluster = Cluster::led(3);
    cluster.request_kv(1, grant_of(Some(LEASE), TTL), None);
    let before = cluster.log(1).len();
    for _ in 0..3 {
        cluster.request_kv(2, Request::LeaseKeepAliveUnlogged(NamedLease::new(LEASE)), None);
        cluster.pass(TTL / 2);
    }
    assert_eq!(cluster.log(1).len(), before + 1);
    assert_lasts(&mut cluster, &[1, 2, 3], TTL / 2);
}

#[test]
fn more_leases_than_a_poll_holds_end_in_time_after_a_restart() {
    let mut cluster = Cluster::of(1);
    cluster.pass(HEARTBEAT);
    let count = POLLED_LEASES_MAX + 1;
    for lease in 1..=count {
        cluster.request_kv(1, grant(LeaseId(lease as u64), TTL), None);
    }
    cluster.restart(1);
    cluster.pass(TTL - HEARTBEAT);
    assert_eq!(cluster.node(1).state().leases.len(), count);
    cluster.pass(HEARTBEAT * 5);
    assert_eq!(cluster.node(1).state().leases.len(), 0);
}

fn grant(lease: LeaseId, ttl: Duration) -> Request {
    Request::LeaseGrantUnlogged(LeaseGrant { lease: Some(lease), ttl_ms: millis(ttl) })
}

fn renewal(lease: LeaseId) -> Request {
    Request::LeaseKeepAlive(NamedLease::new(lease))
}

fn granted(voters: usize) -> Cluster {
    let mut cluster = Cluster::led(voters);
    cluster.request_kv(1, grant(LEASE, TTL), None);
    cluster.settle();
    cluster
}

fn renewed_without_3() -> Cluster {
    let mut cluster = granted(3);
    cluster.pass(TTL / 2);
    renew_among(&mut cluster, &[1, 2]);
    cluster
}

fn renew_among(cluster: &mut Cluster, nodes: &[u64]) {
    let id = cluster.request_kv(1, renewal(LEASE), None);
    cluster.settle_among(nodes);
    assert_eq!(remaining(cluster, id), TTL);
}

/// Lets time pass for node 1 alone, until it has proposed an entry.
fn await_proposal(cluster: &mut Cluster) {
    let before = cluster.log(1).len();
    while cluster.log(1).len() == before {
        assert!(cluster.raft(1).leads(), "it has proposed nothing");
        cluster.tick(1);
    }
}

fn remaining(cluster: &Cluster, id: RequestId) -> Duration {
    let Reply::Lease(lease) = cluster.kv_reply(id) else { panic!("it is no lease") };
    Duration::from_millis(lease.remaining_ms)
}

fn has_lease(cluster: &Cluster, node: u64) -> bool {
    cluster.node(node).state().leases.get(LEASE).is_some()
}

/// The lease ends after this time, and within half a second more. The first node leads.
fn assert_lasts(cluster: &mut Cluster, nodes: &[u64], time: Duration) {
    cluster.pass_among(nodes, time - HEARTBEAT / 4);
    assert!(has_lease(cluster, nodes[0]), "it ends too early");
    cluster.pass_among(nodes, HEARTBEAT * 5);
    assert!(!has_lease(cluster, nodes[0]), "it lasts too long");
}
