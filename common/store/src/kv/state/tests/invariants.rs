//! Random commands keep the invariants of the state's tables, and a corrupted table is caught.

use distdb_protocol::ops::locks::{LeaseGrant, Lock};
use distdb_protocol::ops::watching::EventKind;

use super::*;
use crate::kv::journal::Journal;
use crate::kv::lease;
use crate::kv::store::Writing;

fn any_request() -> impl Strategy<Value = Request> {
    let key = || "[a-c]".prop_map(|name| Key::try_from(name.as_str()).expect("a key"));
    let lease = || (1..4_u64).prop_map(LeaseId);
    prop_oneof![
        key().prop_map(|key| Request::Incr(Incr::new(key))),
        key().prop_map(|key| Request::delete(Selection::Key(key))),
        (1..20_u64).prop_map(|floor| Request::Compact(Compact::To(floor))),
        lease().prop_map(|lease| {
            Request::LeaseGrant(LeaseGrant { lease: Some(lease), ..LeaseGrant::new(10_000) })
        }),
        lease().prop_map(|lease| Request::LeaseRevoke(NamedLease { lease })),
        (key(), lease()).prop_map(|(name, lease)| Request::Lock(Lock::new(name, lease))),
    ]
}

proptest! {
    #![proptest_config(crate::test_sampling::cases(100))]

    #[test]
    fn random_commands_keep_the_invariants(
        requests in prop::collection::vec((any_request(), 0..3_u128), 1..60),
    ) {
        let mut state = State::new(Mode::Raft);
        let mut journal = Journal::new(0, &state);
        for (index, (request, client)) in (1_u64..).zip(requests) {
            let stamp = Stamp { log_ms: index * 1_000, ..NOW };
            let origin = Origin { tag: Some(Tag { client, seq: index }), ..Origin::default() };
            state.apply(index, stamp, &Command::Asked(request).encode(&origin));
            journal.record(index, stamp.unix_ms, &state);
            state.history.sweep(1);
            state.check_invariants();
            journal.check_invariants();
        }
        prop_assert_eq!(restore(&state), state);
    }
}

#[test]
#[should_panic(expected = "`by_end` has each lease once")]
fn a_lease_with_two_ends_is_caught_without_a_pass() {
    let mut state = State::new(Mode::Raft);
    for ends_ms in [1, 2] {
        state.leases.load(lease::Row::ending(LeaseId(1), 1_000, ends_ms));
    }
    state.check_cheap_invariants();
}

#[test]
#[should_panic(expected = "revisions never fall")]
fn a_history_out_of_order_is_caught() {
    let mut state = State::new(Mode::Raft);
    for (name, revision) in [("a", 3), ("b", 2)] {
        let key = Key::try_from(name).expect("a key");
        let (before, after) = state.store.put(&key, Writing { value: b"", lease: None, revision });
        let change = (before, Some(after));
        state.history.push(key, EventKind::Put, revision, (Author::default(), 0), change);
    }
    state.check_invariants();
}
