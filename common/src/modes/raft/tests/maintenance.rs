//! The leader's own proposals.

use distdb_protocol::access::{Actor, User};
use distdb_protocol::identity::LeaseId;
use distdb_protocol::ops::failure::ErrorCode;
use distdb_protocol::ops::keys::{Compact, Get, Moment, Selection};
use distdb_protocol::ops::locks::{Claimant, Lock, NamedLease, Unlock};
use distdb_protocol::ops::request::OnceId;
use distdb_protocol::ops::txn::Txn;
use distdb_store::kv::session::REMEMBERED;

use super::*;
use crate::modes::raft::tests::request_builders::grant_of;

fn cluster(keeping: Keeping) -> Cluster {
    let mut cluster = Cluster::of(1);
    cluster.keeping = keeping;
    cluster.restart(1);
    cluster.pass(HEARTBEAT);
    cluster
}

fn put(cluster: &mut Cluster) -> bool {
    let id = cluster.put(1, &"v".repeat(500), None);
    matches!(cluster.answer(id), Some(Answer::Reply(_, Ok(_))))
}

fn has_succeeded(cluster: &Cluster, id: RequestId) -> bool {
    matches!(cluster.answer(id), Some(Answer::Reply(_, Ok(_))))
}

/// Writes keys until one is refused. Returns how many there are.
fn fill(cluster: &mut Cluster) -> usize {
    let mut store = |number: u64| {
        let key = Key::try_from(format!("k{number}").as_str()).expect("a key");
        let value = Value::try_from(vec![1; 500]).expect("short");
        let id = cluster.request(1, Request::put(key, value), None);
        has_succeeded(cluster, id)
    };
    (0..1_000).take_while(|number| store(*number)).count()
}

#[test]
fn a_full_store_takes_what_frees_space_and_nothing_else() {
    let mut cluster = cluster(Keeping { quota_bytes: Some(10_000), ..Keeping::default() });
    let lease = LeaseId(7);
    cluster.request_kv(1, grant_of(Some(lease), ELECTION * 100), None);
    assert!(fill(&mut cluster) > 5);
    let refused = cluster.put(1, &"v".repeat(500), None);
    assert_eq!(cluster.failure(refused).code, ErrorCode::Quota);
    let revision = cluster.node(1).state().revision;
    let all = [
        Request::LeaseKeepAlive(NamedLease::new(lease)),
        Request::LeaseRevoke(NamedLease::new(lease)),
        Request::Compact(Compact::To(revision)),
    ];
    for kv in all {
        let id = cluster.request_kv(1, kv.clone(), None);
        assert!(has_succeeded(&cluster, id), "{kv:?}");
    }
    let delete = cluster.request(1, Request::delete(Selection::Key(key())), None);
    assert!(has_succeeded(&cluster, delete));
}

/// Not only keys take space, but everything that clients store in the state.
#[test]
fn claims_count_in_the_quota_and_can_be_given_back() {
    let mut cluster = cluster(Keeping { quota_bytes: Some(10_000), ..Keeping::default() });
    let name = |n: u64| Key::try_from(format!("l{n}").as_str()).expect("a key");
    let lease = LeaseId(7);
    let value = Value::try_from(vec![1; 900]).expect("short");
    cluster.request_kv(1, grant_of(Some(lease), ELECTION * 100), None);
    let claim = |n| {
        let value = value.clone();
        Request::Lock(Lock { value, no_wait: true, ..Lock::new(name(n), lease) })
    };
    let claims = (0..20).map(|n| cluster.request_kv(1, claim(n), None)).collect::<Vec<_>>();
    assert!(has_succeeded(&cluster, claims[0]));
    assert_eq!(cluster.failure(claims[19]).code, ErrorCode::Quota);
    for n in 0..5 {
        let id = cluster.request_kv(
            1,
            Request::Unlock(Unlock::new(name(n), Claimant::Lease(lease))),
            None,
        );
        assert!(has_succeeded(&cluster, id));
    }
    let id = cluster.request_kv(1, claim(20), None);
    assert!(has_succeeded(&cluster, id));
}

/// The leader accepts many writes before it has applied the first.
#[test]
fn many_new_clients_at_once_leave_the_reserve_to_leases() {
    let mut cluster = cluster(Keeping { quota_bytes: Some(100_000), ..Keeping::default() });
    let tagged = |client: u64, request| {
        let tag = Some(RequestTag { client: format!("{client:032x}"), seq: 1 });
        Call { tag, ..Call::new(request) }
    };
    let put = |client| Input::Request {
        id: RequestId { connection: 2, sequence: client },
        call: tagged(client, Request::put(key(), Value::default())).into(),
    };
    cluster.step_all(1, (1..=500).map(put).collect());
    cluster.pass(HEARTBEAT);
    assert_eq!(cluster.node(1).state().sessions.len(), 100_000 / 3 / 288);
    let grant = cluster.call(1, tagged(501, grant_of(None, ELECTION)));
    assert!(has_succeeded(&cluster, grant));
}

/// History is removed before keys run out of space.
#[test]
fn a_store_full_of_history_takes_writes() {
    let mut cluster = cluster(Keeping { quota_bytes: Some(10_000), ..Keeping::default() });
    for _ in 0..200 {
        assert!(put(&mut cluster));
        let taken = cluster.node(1).state().bytes();
        assert!(taken < 11_000, "{taken}");
    }
}

/// D5: history is also removed in time after a deletion, whose changes all have one revision.
#[test]
fn a_full_store_that_was_emptied_takes_writes_again() {
    let mut cluster = cluster(Keeping { quota_bytes: Some(100_000), ..Keeping::default() });
    for round in 0..3 {
        let stored = fill(&mut cluster);
        assert!((100..200).contains(&stored), "round {round}: {stored}");
        let all = Request::delete(Selection::Prefix(String::new()));
        let delete = cluster.request(1, all, None);
        assert!(has_succeeded(&cluster, delete));
        cluster.pass(Duration::from_secs(3));
        assert!(put(&mut cluster));
        cluster.pass(Duration::from_secs(3));
    }
}

#[test]
fn history_is_forgotten_by_count() {
    let mut cluster = cluster(Keeping { events: 100, ..Keeping::default() });
    for _ in 0..300 {
        assert!(put(&mut cluster));
    }
    cluster.pass(Duration::from_secs(3));
    let history = &cluster.node(1).state().history;
    assert_eq!((history.floor(), history.len()), (202, 100));
}

/// Old values that are current stay, but their earlier ones are removed.
#[test]
fn history_is_forgotten_by_age() {
    let age = Duration::from_secs(10);
    let mut cluster = cluster(Keeping { age, ..Keeping::default() });
    for _ in 0..3 {
        assert!(put(&mut cluster));
    }
    cluster.pass(Duration::from_secs(8));
    for _ in 0..3 {
        assert!(put(&mut cluster));
    }
    cluster.pass(Duration::from_secs(4));
    assert_eq!(cluster.node(1).state().history.floor(), 4, "the state before a recent put stays");
    cluster.pass(Duration::from_secs(8));
    assert_eq!(cluster.node(1).state().history.floor(), 7);
}

const MONTH_MS: u64 = 30 * 24 * 3_600 * 1_000;

/// After the wall clock had been ahead for a month, the times of changes stood still for a month,
/// and `compact` removed changes that were seconds old.
#[test]
fn history_goes_by_the_clock_as_soon_as_that_is_right() {
    let mut cluster = cluster(Keeping::default());
    for unix_ms in [MONTH_MS, 2 * MONTH_MS, MONTH_MS + 2_000] {
        cluster.step(1, Input::Wall(unix_ms));
        assert!(put(&mut cluster));
        cluster.pass(Duration::from_secs(1));
    }
    for (ms, revision) in [(1_000, 2), (2_500, 4)] {
        let at = Moment::UnixMs(MONTH_MS + ms);
        let get =
            cluster.request_kv(1, Request::Get(Get { at: Some(at), ..Get::new(key()) }), None);
        assert_eq!(cluster.revision_read(get), Some(revision));
    }
    cluster.request_kv(1, Request::Compact(Compact::Older(600_000)), None);
    assert_eq!(cluster.node(1).state().history.floor(), 1);
}

/// If the wall clock is wrong for a few seconds, no history is removed.
#[test]
fn a_clock_that_jumps_makes_nobody_forget_history() {
    let mut cluster = cluster(Keeping::default());
    for _ in 0..3 {
        assert!(put(&mut cluster));
    }
    for unix_ms in [2 * MONTH_MS, MONTH_MS] {
        cluster.step(1, Input::Wall(unix_ms));
        assert!(put(&mut cluster));
        cluster.pass(Duration::from_secs(3));
    }
    assert_eq!(cluster.node(1).state().history.floor(), 1);
}

/// With a long heartbeat interval, a tick is due at each heartbeat.
#[test]
fn history_is_forgotten_while_leases_run() {
    let mut cluster = cluster(Keeping { events: 100, ..Keeping::default() });
    cluster.request_kv(1, grant_of(None, ELECTION * 1_000), None);
    for _ in 0..300 {
        assert!(put(&mut cluster));
    }
    for _ in 0..10 {
        cluster.now = cluster.now + Duration::from_millis(300);
        cluster.live(1);
    }
    assert_eq!(cluster.node(1).state().history.floor(), 202);
}

/// The state at a time before the floor is unknown, whichever changes are still in memory. There
/// may be no change at the floor, for example if it is the revision of a claim.
#[test]
fn a_time_before_the_floor_is_not_told() {
    let mut cluster = cluster(Keeping::default());
    cluster.pass(Duration::from_secs(1));
    for _ in 0..2 {
        assert!(put(&mut cluster));
    }
    let lock = Request::Lock(Lock::new(key(), LeaseId(7)));
    let grant = grant_of(Some(LeaseId(7)), ELECTION * 100);
    for kv in [grant, lock, Request::Compact(Compact::To(4))] {
        cluster.request_kv(1, kv, None);
    }
    cluster.pass(Duration::from_secs(1));
    let get = |unix_ms| Request::Get(Get { at: Some(Moment::UnixMs(unix_ms)), ..Get::new(key()) });
    let [before, since] = [100, 5_000].map(|unix_ms| cluster.request_kv(1, get(unix_ms), None));
    assert_eq!(cluster.failure(before).code, ErrorCode::Compacted);
    assert_eq!(cluster.revision_read(since), Some(3));
}

/// A quarter of the quota is for remembered answers, which is enough for four of them here.
const VALUE_BYTES: usize = 10_000;
const QUOTA_BYTES: u64 = 16 * (VALUE_BYTES as u64 + 100);

fn read_in_a_txn() -> Call {
    let txn = Txn { then: vec![Request::get(key(), None)], ..Txn::default() };
    Call::new(Request::Txn(txn))
}

/// Answers that are remembered for a day are limited, even if many clients write at the same time.
#[test]
fn answers_count_before_they_are_given() {
    let mut cluster = Cluster::of(3);
    cluster.keeping = Keeping { quota_bytes: Some(QUOTA_BYTES), ..Keeping::default() };
    cluster.restart(1);
    cluster.elect(1);
    cluster.put(1, &"v".repeat(VALUE_BYTES), None);
    cluster.settle();
    let ask = |cluster: &mut Cluster, n: usize| {
        let once = OnceId::new(format!("id{n}").into());
        cluster.call(1, Call { once, ..read_in_a_txn() })
    };
    let asked: Vec<_> = (0..9).map(|n| ask(&mut cluster, n)).collect();
    let refused: Vec<_> = asked.iter().filter(|id| cluster.answer(**id).is_some()).collect();
    assert!(!refused.is_empty() && refused.len() < 9);
    assert_eq!(cluster.failure(*refused[0]).code, ErrorCode::Overloaded);
    cluster.settle();
    let later = ask(&mut cluster, 9);
    cluster.settle();
    assert!(has_succeeded(&cluster, asked[0]) && has_succeeded(&cluster, later));
}

/// Answers that are remembered for minutes are removed when other writes need space, and expire
/// even without any writes.
#[test]
fn answered_values_hold_up_nobody() {
    let mut cluster = cluster(Keeping { quota_bytes: Some(QUOTA_BYTES), ..Keeping::default() });
    for client in 1..=20 {
        cluster.put(1, &"v".repeat(VALUE_BYTES), None);
        let tag = Some(RequestTag { client: format!("{client:032x}"), seq: 1 });
        let asked = cluster.call(1, Call { tag, ..read_in_a_txn() });
        assert!(has_succeeded(&cluster, asked));
        assert!(put(&mut cluster));
    }
    let bytes = |cluster: &Cluster| cluster.node(1).state().sessions.bytes();
    assert!(bytes(&cluster) < QUOTA_BYTES / 4);
    cluster.pass(REMEMBERED);
    cluster.pass(Duration::from_secs(1));
    assert_eq!(bytes(&cluster), 0);
}

/// Sends a request 20 times in each of some batches. Returns the most changes in memory.
fn peak_of(mut cluster: Cluster, line: &str, batches: u64) -> usize {
    let call = Call::parse(line.as_bytes()).expect("it is valid");
    let all: Vec<_> =
        (0..20 * batches).map(|sequence| RequestId { connection: 2, sequence }).collect();
    let mut batches = all.chunks(20);
    let mut peak = 0;
    for _ in &all {
        let batch = batches.next().unwrap_or_default().iter();
        cluster.step_all(
            1,
            batch.map(|id| Input::Request { id: *id, call: call.clone().into() }).collect(),
        );
        peak = peak.max(cluster.node(1).state().history.len());
    }
    assert!(all.iter().all(|id| has_succeeded(&cluster, *id)));
    peak
}

#[test]
fn touches_of_a_long_value_do_not_outrun_the_compaction() {
    let mut cluster = cluster(Keeping { bytes: 1 << 20, ..Keeping::default() });
    cluster.put(1, &"v".repeat(1 << 20), None);
    let touch = r#"{"op":"transact","then":[{"op":"put","key":"k","keep_value":true}]}"#;
    let peak = peak_of(cluster, touch, 10);
    assert!(peak < 24, "{peak} versions of 1 MiB");
}

#[test]
fn touches_that_wait_hold_up_no_other_client() {
    let mut cluster = cluster(Keeping::default());
    cluster.put(1, &"v".repeat(1 << 20), None);
    let touch = r#"{"op":"transact","then":[{"op":"put","key":"k","keep_value":true}]}"#;
    let id = |connection, sequence| RequestId { connection, sequence };
    let input = |id, line: &str| Input::Request {
        id,
        call: Call::parse(line.as_bytes()).expect(line).into(),
    };
    let put = input(id(3, 0), r#"{"op":"put","key":"other","value":""}"#);
    cluster
        .step_all(1, (0..20).map(|sequence| input(id(2, sequence), touch)).chain([put]).collect());
    assert!(has_succeeded(&cluster, id(3, 0)) && !has_succeeded(&cluster, id(2, 19)));
}

#[test]
fn others_pass_a_flood_of_touches_at_the_leader_and_through_a_follower() {
    let touch = r#"{"op":"transact","then":[{"op":"put","key":"k","keep_value":true}]}"#;
    for (node, other) in [(1, touch), (2, r#"{"op":"put","key":"other","value":""}"#)] {
        let mut cluster = Cluster::led(3);
        cluster.put(1, &"v".repeat(1 << 20), None);
        cluster.settle();
        let id = |uid: u32, sequence| RequestId { connection: uid.into(), sequence };
        let input = |uid, sequence, line: &str| {
            let actor = Actor::new(uid, "app", &name(node));
            let user = Some(User { actor, names: Vec::new(), is_privileged: true }.into());
            let call = Call { user, ..Call::parse(line.as_bytes()).expect(line) };
            Input::Request { id: id(uid, sequence), call: call.into() }
        };
        let flood = (0..20).map(|sequence| input(2, sequence, touch));
        cluster.step_all(node, flood.chain([input(3, 0, other)]).collect());
        cluster.pass(HEARTBEAT * 10);
        assert!(has_succeeded(&cluster, id(3, 0)) && has_succeeded(&cluster, id(2, 19)));
        let position = |id| cluster.answers.iter().position(|answer| answer.0 == id);
        assert!(position(id(3, 0)) < position(id(2, 10)), "through node {node}");
    }
}

#[test]
fn many_puts_do_not_outrun_the_sweep() {
    let puts = [r#"{"key":"k","value":""}"#; 500].join(",");
    let cluster = cluster(Keeping { events: 100, ..Keeping::default() });
    let peak = peak_of(cluster, &format!(r#"{{"op":"put_many","puts":[{puts}]}}"#), 12);
    assert!(peak < 60_000, "{peak} changes");
}
