//! Minimal regression tests for bugs that random commands found, and for bugs of other systems.

use distdb_protocol::ops::compare::{Compare, Conditions, Relation, Target};
use distdb_protocol::ops::fences::Fences;
use distdb_protocol::ops::keys::{Delete, Incr, Put};
use distdb_protocol::ops::locks::{Claimant, LeaseGrant, Lock, Sharing};
use distdb_protocol::ops::txn::Txn;
use distdb_protocol::ops::watching::EventKind;
use distdb_protocol::sizes::VALUE_BYTES_MAX;

use super::*;
use crate::kv::lock::CLAIMS_MAX;

/// A state, with the position and the clock of its log.
struct KvStateFixture {
    state: State,
    index: u64,
    ms: u64,
}

impl KvStateFixture {
    fn new() -> Self {
        Self { state: State::new(Mode::Raft), index: 0, ms: 0 }
    }

    fn apply(&mut self, command: Command) -> Applied {
        self.index += 1;
        let stamp = Stamp { log_ms: self.ms, unix_ms: NOW.unix_ms + self.ms };
        self.state.apply(self.index, stamp, &command.encode(&Origin::default()))
    }

    fn run(&mut self, request: Request) -> Outcome {
        self.apply(Command::Asked(request)).outcome
    }

    /// Runs a request with a `once` id.
    fn run_once(&mut self, request: Request) -> Applied {
        self.run_once_fenced(request, Fences::default())
    }

    fn run_once_fenced(&mut self, request: Request, fences: Fences) -> Applied {
        let origin = Origin { once: OnceId::new("id".into()), ..Origin::default() };
        self.index += 1;
        let stamp = Stamp { log_ms: self.ms, ..NOW };
        self.state.apply(self.index, stamp, &Command::Asked(request).encode_fenced(&origin, fences))
    }

    /// Ends the claim of the lease before `lease`, and returns the token of the next holder.
    fn pass_lock_to(&mut self, lease: u64) -> u64 {
        self.run(Request::LeaseRevoke(NamedLease::new(LeaseId(lease - 1))));
        self.grant(lease, 9_000);
        self.claim(lease)
    }

    fn put(&mut self, put: Put) -> Outcome {
        self.run(Request::Put(put))
    }

    fn delete(&mut self, selection: Selection) -> Outcome {
        self.run(Request::delete(selection))
    }

    fn grant(&mut self, lease: u64, ttl_ms: u64) {
        let lease = Some(LeaseId(lease));
        self.run(Request::LeaseGrant(LeaseGrant { lease, ..LeaseGrant::new(ttl_ms) }));
    }

    /// Claims the lock `l`, and returns the token.
    fn claim(&mut self, lease: u64) -> u64 {
        let outcome = self.run(Request::Lock(Lock::new(key("l"), LeaseId(lease))));
        let Outcome::Claimed { token, .. } = outcome else { panic!("{outcome:?}") };
        token
    }

    fn fenced_put(&mut self, token: u64) -> Outcome {
        let conditions = Conditions { fence: Some(token), ..Conditions::default() };
        self.put(Put { conditions, ..put("k") })
    }

    fn holder(&self) -> Option<u64> {
        self.state.locks.held(&key("l")).first.map(|(token, _)| token)
    }

    /// The kinds and revisions of all changes, and whether they have the old value.
    fn events(&self) -> Vec<(EventKind, u64, bool)> {
        let history = &self.state.history;
        let all = history.since(history.floor());
        all.map(|event| (event.kind, event.revision, event.before.is_some())).collect()
    }
}

/// Stores an arbitrary value.
fn put(name: &str) -> Put {
    Put::new(key(name), value("v"))
}

fn key(text: &str) -> Key {
    Key::try_from(text).expect("a key")
}

fn value(text: &str) -> Value {
    Value::try_from(text.as_bytes().to_vec()).expect("short")
}

fn turn(token: u64, is_granted: bool) -> GrantEvent {
    GrantEvent { name: key("l"), token, is_granted }
}

/// X1: a retry must not repeat a transaction whose conditions did not hold, since it may have
/// written something as well.
#[test]
fn a_transaction_that_writes_otherwise_is_done_once() {
    let mut script = KvStateFixture::new();
    let absent = Compare { key: key("k"), relation: Relation::Greater, target: Target::Version(0) };
    let otherwise = vec![Request::Incr(Incr::new(key("n")))];
    let txn = Txn { compares: vec![absent], then: Vec::new(), otherwise };
    let first = script.run_once(Request::Txn(txn.clone()));
    let again = script.run_once(Request::Txn(txn));
    assert_eq!((again.outcome, again.duplicate), (first.outcome, true));
    assert_eq!(script.state.store.get(&key("n")).expect("it was made").bytes(), b"1");
}

/// A claim ends with its lease. If the lease were just dropped, no other client would ever get the
/// lock.
#[test]
fn a_lease_of_a_key_lasts_as_long_as_a_claim_with_it() {
    let mut script = KvStateFixture::new();
    let own = script.put(Put { ttl_ms: Some(60_000), ..put("k") });
    let Outcome::Put { lease: Some(lease), .. } = own else {
        panic!("it has a lease of its own");
    };
    script.claim(lease.0);
    script.delete(Selection::Key(key("k")));
    assert!(script.state.leases.get(lease).is_some());
    script.run(Request::Unlock(Unlock::new(key("l"), Claimant::Lease(lease))));
    assert!(script.state.leases.is_empty());
    assert_eq!(script.holder(), None);
}

/// T5: the leases of the holder and of the first waiting client end at the same time. The second
/// one gets the lock, and the first is not notified that it has it.
#[test]
fn a_lock_does_not_go_to_a_lease_that_ends_as_well() {
    let mut script = KvStateFixture::new();
    for lease in 1..=3 {
        script.grant(lease, if lease == 3 { 9_000 } else { 1_000 });
    }
    let [first, second, third] = [1, 2, 3].map(|lease| script.claim(lease));
    script.ms = 5_000;
    let turns = script.apply(Command::Tick).turns;
    assert_eq!(turns, [turn(first, false), turn(second, false), turn(third, true)]);
}

/// T5: a claim that was never granted takes nothing from the last holder.
#[test]
fn the_last_holder_is_not_fenced_off_by_a_claim_that_ended_with_its_own() {
    let mut script = KvStateFixture::new();
    for lease in 1..=2 {
        script.grant(lease, 1_000);
    }
    let [first, _] = [1, 2].map(|lease| script.claim(lease));
    script.ms = 5_000;
    script.apply(Command::Tick);
    assert!(matches!(script.fenced_put(first), Outcome::Put { .. }));
}

/// R21: the floor of history must not depend on what a node has already removed from memory. A
/// claim has a revision but no change, so there may be no change at the floor.
#[test]
fn history_is_forgotten_alike_by_who_has_swept_and_who_has_not() {
    let mut script = KvStateFixture::new();
    script.put(put("k"));
    script.grant(1, 60_000);
    let token = script.claim(1);
    script.run(Request::Compact(Compact::To(token)));
    script.ms = 1_000;
    script.put(put("k"));
    let mut floors = [false, true].map(|sweeps| {
        let mut state = script.state.clone();
        if sweeps {
            state.history.sweep(100);
        }
        let command = Command::Asked(Request::Compact(Compact::Older(u64::MAX)));
        state.apply(9, NOW, &command.encode(&Origin::default()));
        state.history.floor()
    });
    floors.sort_unstable();
    assert_eq!(floors, [token, token]);
}

/// W4: a deletion at the floor is still reported.
#[test]
fn a_deletion_at_the_floor_stays() {
    let mut script = KvStateFixture::new();
    script.put(put("k"));
    script.delete(Selection::Key(key("k")));
    script.run(Request::Compact(Compact::To(3)));
    script.state.history.sweep(100);
    assert_eq!(script.events(), [(EventKind::Delete, 3, true)]);
    assert_eq!(script.state.history.at(&script.state.store, &key("k"), 3), None);
}

/// W7, W11: keys that end together, for whatever reason, do so at one revision, and events have
/// their old values.
#[test]
fn all_ways_to_end_keys_report_what_they_held() {
    let mut script = KvStateFixture::new();
    script.grant(1, 1_000);
    for name in ["a", "b"] {
        script.put(Put { lease: Some(LeaseId(1)), ..put(name) });
    }
    script.ms = 1_000;
    script.apply(Command::Tick);
    assert_eq!(script.events()[2..], [(EventKind::Expire, 4, true); 2]);
    script.put(put("a"));
    script.put(put("b"));
    script.delete(Selection::Prefix(String::new()));
    assert_eq!(script.events()[6..], [(EventKind::Delete, 7, true); 2]);
    script.put(put("a"));
    let delete = Request::delete(Selection::Key(key("a")));
    script.run(Request::Txn(Txn { then: vec![delete], ..Txn::default() }));
    assert_eq!(script.events()[9..], [(EventKind::Delete, 9, true)]);
}

/// T6: a client that has lost its lock to another one can't write any more. Until then it can.
#[test]
fn a_later_holder_fences_off_the_one_before() {
    let mut script = KvStateFixture::new();
    for lease in 1..=2 {
        script.grant(lease, 9_000);
    }
    let first = script.claim(1);
    script.run(Request::LeaseRevoke(NamedLease::new(LeaseId(1))));
    assert!(matches!(script.fenced_put(first), Outcome::Put { .. }));
    let second = script.claim(2);
    assert_eq!(script.fenced_put(first), Outcome::Refused(Refused::Fenced));
    assert!(matches!(script.fenced_put(second), Outcome::Put { .. }));
}

#[test]
fn both_fences_must_hold_and_the_next_holder_can_repeat_the_write() {
    let mut script = KvStateFixture::new();
    let [first, second] = [2, 3].map(|lease| script.pass_lock_to(lease));
    let mut incr = |token, lease| {
        let fences = Fences { token: Some(token), lease: Some(LeaseId(lease)) };
        script.run_once_fenced(Request::Incr(Incr::new(key("n"))), fences)
    };
    assert_eq!(incr(first, 3).outcome, Outcome::Refused(Refused::Fenced));
    assert_eq!(incr(second, 2).outcome, Outcome::Refused(Refused::FencedByLease));
    let done = incr(second, 3);
    assert!(matches!(done.outcome, Outcome::Counted { value: 1, .. }));
    let third = Fences::of_token(script.pass_lock_to(4));
    let repeated = script.run_once_fenced(Request::Incr(Incr::new(key("n"))), third);
    assert_eq!((repeated.outcome, repeated.duplicate), (done.outcome, true));
}

#[test]
fn from_version_7_a_write_with_once_can_be_repeated_with_another_explicit_token() {
    let fenced = |token| {
        let conditions = Conditions { fence: Some(token), ..Conditions::default() };
        Request::Put(Put { conditions, ..put("k") })
    };
    for version_of_first_attempt in [6, 7] {
        let mut script = KvStateFixture::new();
        script.state.set_cluster_version(version_of_first_attempt);
        let first = script.pass_lock_to(2);
        script.run_once(fenced(first));
        script.state.set_cluster_version(7);
        let second = script.pass_lock_to(3);
        assert!(script.run_once(fenced(first)).duplicate);
        assert_eq!(script.run_once(fenced(second)).duplicate, version_of_first_attempt == 7);
    }
}

/// T8, T9: claims are granted in order, one for each release. A late release with an old token has
/// no effect.
#[test]
fn a_late_release_is_none() {
    let mut script = KvStateFixture::new();
    for lease in 1..=3 {
        script.grant(lease, 9_000);
    }
    let [first, second, _] = [1, 2, 3].map(|lease| script.claim(lease));
    let release = || Request::Unlock(Unlock::new(key("l"), Claimant::Token(first)));
    let turns = script.apply(Command::Asked(release())).turns;
    assert_eq!(turns, [turn(first, false), turn(second, true)]);
    assert_eq!(script.run(release()), Outcome::Unlocked { released: false });
    assert_eq!(script.holder(), Some(second));
}

/// Each claim and release once checked all other claims: ten thousand holders blocked their nodes
/// for minutes.
#[test]
fn a_lock_that_many_share_takes_and_ends_claims_at_once() {
    let mut script = KvStateFixture::new();
    let all = 1..=CLAIMS_MAX as u64;
    for lease in all.clone().map(LeaseId) {
        script.grant(lease.0, 9_000);
        let lock = Lock { sharing: Sharing::Shared, no_wait: true, ..Lock::new(key("l"), lease) };
        script.run(Request::Lock(lock));
    }
    assert_eq!(script.state.locks.held(&key("l")).holders, CLAIMS_MAX);
    for lease in all.map(LeaseId) {
        script.run(Request::Unlock(Unlock::new(key("l"), Claimant::Lease(lease))));
    }
    assert_eq!(script.holder(), None);
}

/// T10: a write without the lease detaches the key from it.
#[test]
fn a_key_that_is_written_without_its_lease_outlives_it() {
    let mut script = KvStateFixture::new();
    script.grant(1, 1_000);
    script.put(Put { lease: Some(LeaseId(1)), ..put("k") });
    script.put(put("k"));
    script.ms = 2_000;
    script.apply(Command::Tick);
    assert!(script.state.leases.is_empty() && script.state.store.get(&key("k")).is_some());
}

/// T4: a lease that is due ends before an entry of the same time can renew it.
#[test]
fn what_is_due_is_not_kept_alive() {
    let mut script = KvStateFixture::new();
    script.grant(1, 1_000);
    script.ms = 1_000;
    let keep_alive = script.run(Request::LeaseKeepAlive(NamedLease::new(LeaseId(1))));
    assert_eq!(keep_alive, Outcome::Refused(Refused::NoLease));
}

/// X2: a `once` id is forgotten after a day by the log's clock, so at the same entry on all nodes,
/// and not by the leaders' wall clocks.
#[test]
fn what_was_done_once_is_remembered_for_a_day_of_the_log() {
    let mut script = KvStateFixture::new();
    let count = || Request::Incr(Incr::new(key("n")));
    script.run_once(count());
    let stamp = Stamp { log_ms: 1_000, unix_ms: NOW.unix_ms + 30 * 24 * 3_600_000 };
    let origin = Origin { once: OnceId::new("id".into()), ..Origin::default() };
    let again = Command::Asked(count()).encode(&origin);
    assert!(script.state.apply(2, stamp, &again).duplicate);
    script.ms = 24 * 3_600_000;
    assert!(!script.run_once(count()).duplicate);
    assert_eq!(script.state.store.get(&key("n")).expect("it counts").bytes(), b"2");
}

/// The cluster names a lease after its entry. Clients had chosen all ids that it tried next, and
/// every node was stuck at that entry.
#[test]
fn a_lease_gets_a_name_whatever_names_were_chosen() {
    let mut script = KvStateFixture::new();
    let next = script.index + 1;
    for n in 0..1 << 16 {
        script.state.leases.grant(LeaseId(next + (n << 48)), 60_000, 0, false, None);
    }
    let put = Put { ttl_ms: Some(60_000), ..put("k") };
    assert!(matches!(script.put(put), Outcome::Put { lease: Some(_), .. }));
}

/// Sixty such transactions, each refused because of its last operation, once blocked a cluster for
/// a minute.
#[test]
fn a_transaction_that_would_remove_too_many_keys_is_refused_before_it_does() {
    let mut script = KvStateFixture::new();
    for n in 0..=10_000 {
        script.put(put(&format!("k{n}")));
    }
    let delete = |prefix: &str| {
        let selection = Selection::Prefix(prefix.to_owned());
        let then = vec![Request::delete(selection)];
        Request::Txn(Txn { then, ..Txn::default() })
    };
    assert_eq!(script.run(delete("k")), Outcome::Refused(Refused::TooManyKeys));
    assert_eq!(script.state.store.iter().count(), 10_001);
    assert!(matches!(script.run(delete("k1")), Outcome::Txn { succeeded: true, .. }));
}

/// The outcome is remembered for a day: 262 of the longest ones were more than a snapshot could
/// take.
#[test]
fn what_is_done_once_has_a_short_outcome_or_is_not_done() {
    let mut script = KvStateFixture::new();
    let long = Value::try_from(vec![1; VALUE_BYTES_MAX]).expect("just allowed");
    script.put(Put::new(key("k"), long));
    let get = Txn { then: vec![Request::get(key("k"), None)], ..Txn::default() };
    let all = [
        Request::Put(Put { previous: true, ..put("k") }),
        Request::Delete(Delete { previous: true, ..Delete::new(Selection::Key(key("k"))) }),
        Request::Txn(get),
    ];
    for request in all {
        let once = script.run_once(request);
        assert_eq!(once.outcome, Outcome::Refused(Refused::TooLarge));
    }
    assert_eq!((script.state.revision, script.state.once.len()), (2, 0));
}

/// Locks, leases and remembered writes may grow, but the items of a snapshot stay small.
#[test]
fn a_snapshot_has_the_state_in_short_pieces() {
    let mut script = KvStateFixture::new();
    let long = || Value::try_from(vec![1; VALUE_BYTES_MAX]).expect("just allowed");
    for n in 1..=5 {
        script.grant(n, 60_000);
        let lock = Lock { value: long(), ..Lock::new(key("l"), LeaseId(n)) };
        script.run(Request::Lock(lock));
        let put = Put { previous: true, lease: Some(LeaseId(1)), ..Put::new(key("k"), long()) };
        let origin = Origin { tag: Some(Tag { client: 7, seq: n }), ..Origin::default() };
        script.index += 1;
        let command = Command::Asked(Request::Put(put)).encode(&origin);
        script.state.apply(script.index, NOW, &command);
    }
    let lengths = script.state.parts().map(|part| postcard::to_stdvec(&part).expect("sized").len());
    let longest = lengths.max().expect("there are some");
    assert!(longest < VALUE_BYTES_MAX + 2_048, "{longest}");
    assert_eq!(restore(&script.state), script.state);
}

/// Each key was once searched among all changes of its revision: after the deletion of a large
/// prefix, one page of a list blocked its node for minutes.
#[test]
fn what_a_long_revision_changed_is_found_at_once() {
    let mut script = KvStateFixture::new();
    let keys: Vec<Key> = (0..50_000).map(|n| key(&format!("k{n:05}"))).collect();
    for (revision, key) in (1..).zip(&keys) {
        script.state.store_at(key.clone(), b"v", None, revision, &Author::default());
        script.state.revision = revision;
    }
    script.delete(Selection::Prefix("k".to_owned()));
    let State { store, history, .. } = &script.state;
    assert!(keys.iter().all(|key| history.at(store, key, 50_000).is_some()));
}

/// A repeated `once` command gets its answer for a day, even after the client's own table has
/// forgotten the values.
#[test]
fn what_was_done_once_is_reported_when_the_session_has_forgotten_it() {
    let mut state = State::new(Mode::Raft);
    let origin = Origin {
        tag: Some(Tag { client: 7, seq: 1 }),
        once: OnceId::new("id".into()),
        ..Origin::default()
    };
    let ops = (0..20).map(|_| Request::get(key("k"), None));
    let txn = Txn { then: ops.collect(), ..Txn::default() };
    let proposal = Command::Asked(Request::Txn(txn)).encode(&origin);
    let first = state.apply(1, NOW, &proposal);
    state.sessions.forget_values(0, 1);
    let again = state.apply(2, NOW, &proposal);
    assert_eq!((again.outcome, again.duplicate), (first.outcome, true));
}
