mod access;
mod adapter;
mod invariants;
mod oracle;
mod past_reads;
mod queues;
mod ranges;
mod scenarios;

use bytes::Bytes;
use distdb_protocol::identity::LeaseId;
use distdb_protocol::key::Key;
use distdb_protocol::modes::Rule;
use distdb_protocol::ops::keys::{Incr, Selection};
use distdb_protocol::value::Value;
use proptest::prelude::*;

use super::part::Assembly;
use super::*;
use crate::kv::command::{Command, Origin, Tag};

const NOW: Stamp = Stamp { log_ms: 1_000, unix_ms: 1_700_000_000_000 };

/// The state restored from a snapshot of this one.
fn restore(state: &State) -> State {
    let mut assembly = Assembly::default();
    for part in state.parts() {
        let bytes = postcard::to_stdvec(&part).expect("bytes");
        assembly.add(postcard::from_bytes(&bytes).expect("the same"));
    }
    let restored = assembly.finish(&state.head()).expect("whole");
    restored.check_invariants();
    restored
}

fn put(seq: Option<u64>, value: &str) -> Bytes {
    let key = Key::try_from("k").expect("a key");
    let value = Value::try_from(value.as_bytes().to_vec()).expect("short");
    let tag = seq.map(|seq| Tag { client: 7, seq });
    Command::Asked(Request::put(key, value)).encode(&Origin { tag, ..Origin::default() })
}

/// Raft §8: "if it receives a command whose serial number has already been executed, it
/// responds immediately without re-executing the request." X1, X3.
#[test]
fn a_retry_is_answered_and_not_executed() {
    let mut state = State::new(Mode::Raft);
    let first = state.apply(1, NOW, &put(Some(1), "a"));
    assert_eq!(first.outcome, Outcome::Put { revision: 2, previous: None, lease: None });
    state.apply(2, NOW, &put(None, "b"));
    let again = state.apply(3, NOW, &put(Some(1), "a"));
    assert_eq!((again.outcome, again.duplicate), (first.outcome, true));
    assert_eq!(state.revision, 3);
    let other = state.apply(4, NOW, &put(Some(1), "c")).outcome;
    assert_eq!(other, Outcome::Refused(Refused::OtherCommand));
    let key = Key::try_from("k").expect("a key");
    assert_eq!(state.store.get(&key).expect("there").value().as_bytes(), b"b");
}

/// X1: each `distdbctl` is a client, and a shell script starts many of them in five minutes.
#[test]
fn a_count_that_is_sent_again_counts_once_though_many_others_have_written() {
    let mut state = State::new(Mode::Raft);
    let count = |client| {
        let origin = Origin { tag: Some(Tag { client, seq: 1 }), ..Origin::default() };
        Command::Asked(Request::Incr(Incr::new(Key::try_from("k").expect("a key")))).encode(&origin)
    };
    for client in 1..=20_000 {
        state.apply(client, NOW, &count(client.into()));
    }
    let again = state.apply(20_001, NOW, &count(1));
    assert_eq!(again.outcome, Outcome::Counted { value: 1, revision: 2 });
    assert!(again.duplicate);
}

#[test]
fn a_deletion_of_nothing_has_no_revision() {
    let mut state = State::new(Mode::Raft);
    let delete = Request::delete(Selection::Key(Key::try_from("k").expect("a key")));
    let none = state.apply(1, NOW, &Command::Asked(delete).encode(&Origin::default()));
    assert_eq!(none.outcome, Outcome::Deleted { deleted: 0, revision: 1, previous: None });
}

#[test]
fn a_prefix_with_keys_keeps_its_mode() {
    let mut state = State::new(Mode::Raft);
    state.apply(1, NOW, &put(None, "a"));
    let set = |prefix: &str| Request::ModeSet(ModeSet::new(prefix.into(), Rule::Broadcast));
    let mut apply =
        |request| state.apply(2, NOW, &Command::Asked(request).encode(&Origin::default())).outcome;
    assert_eq!(apply(set("k")), Outcome::Refused(Refused::HasKeys));
    assert_eq!(apply(set("j")), Outcome::ModeSet);
}

proptest! {
    /// R21: the same log makes the same state, and a snapshot in between changes nothing.
    #[test]
    fn a_snapshot_is_the_state(values in prop::collection::vec((0_u64..4, "[a-c]"), 1..40), at: prop::sample::Index) {
        let mut state = State::new(Mode::Raft);
        let mut restored = None;
        let at = at.index(values.len());
        for (n, (seq, value)) in values.into_iter().enumerate() {
            if n == at {
                restored = Some(restore(&state));
            }
            let proposal = put((seq > 0).then_some(seq), &value);
            let applied = state.apply(n as u64 + 1, NOW, &proposal);
            if let Some(restored) = &mut restored {
                prop_assert_eq!(&applied, &restored.apply(n as u64 + 1, NOW, &proposal));
            }
        }
        prop_assert_eq!(Some(state), restored);
    }
}
