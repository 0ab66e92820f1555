//! Reads of the past through the index, against clones of the store. Revisions are large and out of
//! order, and may change a key several times.

use distdb_protocol::ops::span::Span;
use distdb_protocol::ops::watching::EventKind;

use super::*;

/// A step: its first key, how many follow, and whether it stores or deletes them.
type PutOrDeleteStep = (usize, usize, bool);

fn any_revision() -> impl Strategy<Value = Vec<PutOrDeleteStep>> {
    let count = prop_oneof![4 => 1..12_usize, 1 => 100..200_usize];
    prop::collection::vec((0..20_usize, count, prop::bool::weighted(0.85)), 1..4)
}

/// Some are binary: single ones, and enough in a row to fill nodes of the tree.
fn key(number: usize) -> Key {
    let tail = (number.is_multiple_of(7) || (40..120).contains(&number)).then_some(0xff);
    Key::from_bytes(&Vec::from_iter(format!("{number:03}").bytes().chain(tail))).expect("a key")
}

fn write(state: &mut State, runs: &[PutOrDeleteStep]) {
    let revision = state.revision + 1;
    let author = Author::default();
    for &(first, count, stores) in runs {
        for key in (first..first + count).map(key) {
            if stores {
                state.store_at(key, b"v", None, revision, &author)
            } else {
                state.remove_at(key, EventKind::Delete, revision, &author)
            };
        }
    }
    state.revision = revision;
}

fn assert_finds(state: &State, revision: u64, then: &Store) {
    let span = Span::bounded("", Some("005"), Some("170"));
    let at = Some(revision);
    let span = if revision.is_multiple_of(2) { span.with_binary() } else { span };
    let expected: Vec<_> = then.iter().filter(|(key, _)| span.has(key)).collect();
    assert!(state.walk(&span, at, None, true, 0).eq(expected.iter().rev().copied()));
    assert_eq!(state.count(&span, at), expected.len() as u64);
    let changed: Vec<_> = state.changed_after(&span, revision).collect();
    for key in [7, 19, 150].map(key) {
        let its = || state.history.since(revision + 1).filter(|event| event.key == key);
        assert!(state.history.of_since(&state.store, &key, revision + 1).eq(its()));
        assert_eq!(changed.contains(&&key), span.has(&key) && its().next().is_some());
    }
}

proptest! {
    #![proptest_config(crate::test_sampling::cases(60))]

    #[test]
    fn every_kept_revision_is_found(revisions in prop::collection::vec(any_revision(), 10..40), floor in 1..10_u64) {
        let (mut state, mut stores) = (State::new(Mode::Raft), Vec::new());
        for runs in revisions {
            stores.push((state.revision, state.store.clone()));
            write(&mut state, &runs);
        }
        state.history.compact(floor);
        state.history.sweep(100);
        state.check_invariants();
        for state in [restore(&state), state] {
            for store in stores.iter().filter(|store| store.0 >= floor) {
                assert_finds(&state, store.0, &store.1);
            }
        }
    }
}
