//! Claims to locks, which wait at the node that was asked.

use distdb_protocol::identity::LeaseId;
use distdb_protocol::ops::failure::{Applied, ErrorCode};
use distdb_protocol::ops::locks::{Claimant, Leader, Lock, Unlock};
use distdb_store::kv::command::{Command, Origin};

use super::*;
use crate::modes::raft::tests::request_builders::grant_of;

const HOUR: Duration = Duration::from_secs(3_600);

/// A cluster with the leases 1, 2 and 3. The first one holds the lock.
fn cluster() -> Cluster {
    let mut cluster = Cluster::led(3);
    for lease in 1..=3 {
        grant(&mut cluster, lease, HOUR);
    }
    let first = claim(&mut cluster, 1, 1, None);
    cluster.pass(HEARTBEAT);
    assert!(matches!(cluster.kv_reply(first), Reply::Claimed(_)));
    cluster
}

fn grant(cluster: &mut Cluster, lease: u64, ttl: Duration) {
    cluster.request_kv(1, grant_of(Some(LeaseId(lease)), ttl), None);
    cluster.settle();
}

fn claim(cluster: &mut Cluster, node: u64, lease: u64, timeout: Option<Duration>) -> RequestId {
    let lock = Lock::new(key(), LeaseId(lease));
    let id = cluster.request_kv(node, Request::Lock(lock), timeout);
    cluster.settle();
    id
}

fn unlock(cluster: &mut Cluster, lease: u64) {
    let by = Claimant::Lease(LeaseId(lease));
    cluster.request_kv(1, Request::Unlock(Unlock::new(key(), by)), None);
}

/// T8: claims are granted in order, and a release wakes one waiting client.
#[test]
fn a_release_grants_one_claim_at_a_follower() {
    let mut cluster = cluster();
    let second = claim(&mut cluster, 2, 2, None);
    let third = claim(&mut cluster, 3, 3, None);
    unlock(&mut cluster, 1);
    cluster.pass(HEARTBEAT);
    assert!(matches!(cluster.kv_reply(second), Reply::Claimed(_)));
    assert!(cluster.answer(third).is_none());
}

#[test]
fn a_claim_is_given_back_before_its_client_hears_that_the_lock_is_busy() {
    let mut cluster = cluster();
    let late = claim(&mut cluster, 3, 3, Some(Duration::from_secs(1)));
    cluster.pass(Duration::from_millis(900));
    assert!(cluster.answer(late).is_none());
    cluster.pass(Duration::from_millis(300));
    let failure = cluster.failure(late);
    assert_eq!((failure.code, failure.applied), (ErrorCode::Busy, Some(Applied::No)));
    assert_eq!(cluster.node(1).state().locks.held(&key()).waiting, 0);
}

/// T5: a claim does not outlive its lease.
#[test]
fn a_claim_that_waits_ends_with_its_lease() {
    let mut cluster = cluster();
    grant(&mut cluster, 4, Duration::from_secs(1));
    let waits = claim(&mut cluster, 2, 4, None);
    cluster.pass(Duration::from_millis(1_500));
    assert_eq!(cluster.failure(waits).code, ErrorCode::LeaseLost);
}

/// A client that lost its connection repeats its claim before its node notices that the old
/// connection is closed. The new request gets the answer.
#[test]
fn a_claim_that_is_asked_after_twice_is_granted_to_who_is_still_there() {
    let mut cluster = cluster();
    let [old, new] = [2, 2].map(|lease| claim(&mut cluster, 2, lease, None));
    cluster.step(2, Input::Abandoned(old));
    unlock(&mut cluster, 1);
    cluster.pass(HEARTBEAT);
    assert!(matches!(cluster.kv_reply(new), Reply::Claimed(_)));
    assert!(cluster.answer(old).is_none());
}

/// Otherwise `observe` would report an outage every few seconds while the same leader stays.
#[test]
fn to_wait_in_vain_for_the_next_holder_is_no_outage() {
    let mut cluster = cluster();
    for node in [1, 3] {
        let next = Request::Leader(Leader { after: Some(2), ..Leader::new(key()) });
        let waits = cluster.request_kv(node, next, Some(Duration::from_secs(1)));
        cluster.pass(Duration::from_millis(1_500));
        assert_eq!(cluster.failure(waits).code, ErrorCode::Timeout);
    }
}

/// A follower may get the entry that grants a claim within a snapshot, which does not tell whose
/// turn it is.
#[test]
fn a_snapshot_grants_what_waits_for_its_turn() {
    let mut cluster = cluster();
    let waits = claim(&mut cluster, 3, 3, None);
    let next = Request::Leader(Leader { after: Some(2), ..Leader::new(key()) });
    let other_holder = cluster.request_kv(3, next, None);
    cluster.pass(HEARTBEAT);
    assert!(cluster.answer(other_holder).is_none());
    unlock(&mut cluster, 1);
    cluster.settle_among(&[1, 2]);
    cluster.beat_among(1, &[1, 2]);
    let leader = cluster.node(1);
    let last = EntryId { term: Term(2), index: Index(leader.raft().applied_index()) };
    let configuration = voters_up_to(3);
    let state = leader.state().clone();
    let snapshot = Snapshot { last, configuration, state };
    cluster.step(3, Input::SnapshotReceived(Box::new(snapshot)));
    assert!(matches!(cluster.kv_reply(waits), Reply::Claimed(_)));
    assert!(matches!(cluster.kv_reply(other_holder), Reply::Holder(_)));
}

/// The claim exists, so the client must not be told that nothing was done: neither when its node
/// stops, nor when the claim can't be withdrawn.
#[test]
fn a_claim_that_stands_is_no_failure_without_effect() {
    let mut cluster = cluster();
    let stopped = claim(&mut cluster, 2, 2, None);
    let late = claim(&mut cluster, 3, 3, Some(Duration::from_secs(1)));
    cluster.step(2, Input::Stop);
    assert_eq!(cluster.failure(stopped).applied, Some(Applied::Unknown));
    cluster.pass_among(&[3], Duration::from_secs(10));
    assert_eq!(cluster.failure(late).applied, Some(Applied::Unknown));
}

/// A claim that was granted through another node is not withdrawn at the deadline of a request.
/// Found with six clients on three nodes that were stopped and killed: 5 of 48 holders had the lock
/// at the same time as another.
#[test]
fn a_claim_that_was_granted_meanwhile_is_not_given_up() {
    let mut cluster = cluster();
    let waiting = claim(&mut cluster, 2, 2, None);
    cluster.pass(HEARTBEAT);
    unlock(&mut cluster, 1);
    cluster.pass(HEARTBEAT);
    let Reply::Claimed(claimed) = cluster.kv_reply(waiting) else { panic!("its turn came") };
    let token = claimed.token;
    let withdraw = Command::Withdraw { name: key(), token }.encode(&Origin::default());
    let mut state = cluster.node(1).state().clone();
    state.apply(1_000, Default::default(), &withdraw);
    assert_eq!(state.locks.is_held(&key(), token), Some(true));
}
