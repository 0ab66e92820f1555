use std::io;

use distdb_protocol::modes::Resolver;
use distdb_protocol::ops::locks::Sharing;
use distdb_protocol::ops::request::Call;
use distdb_protocol::term::Stamp;

use super::*;
use crate::backup::restore;
use crate::kv::command::{Command, Origin};

const NOW_MS: u64 = 1_800_000_000_000;

/// The items of a real state, in reverse order of revisions, give the same keys and history.
#[test]
fn versions_in_any_order_give_the_keys_and_the_history_of_their_source() {
    let original = state_after(&[
        r#"{"op":"put","key":"a","value":"1"}"#,
        r#"{"op":"lease_grant","ttl_ms":600000,"lease":"1a"}"#,
        r#"{"op":"put","key":"b","value":"2","lease":"1a"}"#,
        r#"{"op":"put","key":"short","value":"3","ttl_ms":1500}"#,
        r#"{"op":"txn","then":[{"op":"incr","key":"n"},{"op":"put","key":"a","value":"4"}]}"#,
        r#"{"op":"delete","key":"a"}"#,
        r#"{"op":"put","key":"a","value_b64":"/w=="}"#,
    ]);
    let mut events: Vec<_> = original.history.since(1).collect();
    events.sort_by_key(|event| std::cmp::Reverse(event.revision));
    let items = events.iter().map(|event| match &event.after {
        Some(item) => Item::Value(Entry {
            create_revision: item.create_revision,
            version: item.version,
            lease: item.lease,
            author: event.author.clone(),
            ..Entry::new(event.key.clone(), item.value(), event.revision)
        }),
        None => Item::Removal {
            key: event.key.clone(),
            revision: event.revision,
            is_expired: event.kind == EventKind::Expire,
            author: event.author.clone(),
        },
    });
    for floor in 1..=original.revision {
        let source = Source { revision: original.revision, floor: Some(floor), ..source() };
        let built = restored(source, items.clone().chain([lease(0x1a)])).state;
        assert_eq!((&built.store, built.history.floor()), (&original.store, floor));
        let changes = |state: &State| -> Vec<_> {
            let all = state.history.since(floor).cloned();
            all.map(|event| (event.revision, event.key, event.kind, event.author, event.after))
                .collect()
        };
        assert_eq!(changes(&built), changes(&original));
        for (revision, key) in
            (floor..=original.revision).flat_map(|at| ["a", "short"].map(|name| (at, key(name))))
        {
            let at = |state: &State| state.history.at(&state.store, &key, revision).cloned();
            assert_eq!(at(&built), at(&original), "{key} at {revision}");
        }
    }
}

#[test]
fn changes_keep_their_age() {
    let written = |name, revision, age_ms| {
        let author = Author { actor: None, unix_ms: NOW_MS - age_ms };
        Item::Value(Entry { author, ..entry(name, revision) })
    };
    let source = Source { floor: Some(1), ..source() };
    let state = restored(source, [written("a", 2, 9_000), written("b", 3, 1_000)]).state;
    assert_eq!(
        [10_000, 5_000, 500].map(|age_ms| state.first_within(state.log_ms, age_ms)),
        [1, 3, 4]
    );
}

#[test]
fn leases_keep_their_time_and_locks_their_tokens() {
    let leased = Item::Value(Entry { lease: Some(LeaseId(1)), ..entry("a", 2) });
    let state = restored(source(), [claim(7, 2), claim(5, 1), leased, lease(1), lease(2)]).state;
    let kept = state.leases.get(LeaseId(1)).unwrap();
    assert_eq!((kept.ttl_ms, kept.ends_ms - state.log_ms, kept.keys.len()), (600_000, 5_000, 1));
    assert_eq!(
        [5, 7].map(|token| state.locks.is_held(&key("l"), token)),
        [Some(true), Some(false)]
    );
    assert!(state.locks.is_valid(5));
    assert_eq!(state.history.since(1).count(), 0, "there is no floor");
}

#[test]
fn causal_and_broadcast_keys_look_as_they_did() {
    let sibling = |text, node| Sibling {
        value: value(text),
        dot: Dot { node: NodeId(node), counter: 3 },
        unix_ms: NOW_MS,
    };
    let numbered = |name| Entry { create_revision: 4, version: 2, ..entry(name, 70) };
    let siblings = Item::Siblings(numbered("c/two"), vec![sibling("won", 1), sibling("lost", 2)]);
    let values = ["c/one", "b/one"].map(|name| Item::Value(numbered(name)));
    let Contents { causal, broadcast, .. } =
        restored(source(), values.into_iter().chain([siblings]).chain(modes()));
    let view = |name| {
        let view = Resolver::Siblings.view(causal.store.get(&key(name)));
        (view.value, view.conflict, view.created, view.modified, view.writes)
    };
    assert_eq!(view("c/one"), ("v".into(), false, 4, 70, 2));
    assert_eq!(view("c/two"), ("won".into(), true, 4, 70, 2));
    let mut versions = causal.store.iter().flat_map(|(_, versions)| versions);
    assert!(
        versions
            .all(|version| causal.clock.contains(version.dot) && version.lamport <= causal.lamport)
    );
    let (entry, _) = broadcast.live(&key("b/one")).unwrap();
    assert_eq!((entry.created, entry.version.clock, entry.writes), (4, 70, 2));
}

#[test]
fn items_that_do_not_fit_are_refused() {
    let put = |name, revision| Item::Value(entry(name, revision));
    let leased = |name| Item::Value(Entry { lease: Some(LeaseId(1)), ..entry(name, 2) });
    for (items, error) in [
        (vec![put("a", 2), put("b", 2), put("a", 2)], BuildError::Duplicate(key("a"))),
        (vec![put("c/a", 2), put("c/a", 3)], BuildError::Duplicate(key("c/a"))),
        (vec![put("b/a", 2), put("b/a", 3)], BuildError::Duplicate(key("b/a"))),
        (vec![put("a", 0)], BuildError::Revision(key("a"))),
        (vec![put("a", 10)], BuildError::Revision(key("a"))),
        (vec![leased("a")], BuildError::MissingLease(key("a"), LeaseId(1))),
        (vec![leased("c/a"), lease(1)], BuildError::WrongMode(key("c/a"))),
        (vec![Item::Siblings(entry("a", 2), Vec::new())], BuildError::WrongMode(key("a"))),
        (vec![lease(1), lease(1)], BuildError::DuplicateLease(LeaseId(1))),
        (vec![claim(5, 1)], BuildError::MissingLease(key("l"), LeaseId(1))),
        (vec![claim(10, 1), lease(1)], BuildError::Revision(key("l"))),
        (vec![claim(5, 1), claim(6, 1), lease(1)], BuildError::Duplicate(key("l"))),
        (vec![Item::Mode { prefix: String::new(), rule: Rule::Broadcast }], BuildError::Modes),
    ] {
        let mut builder = Builder::new(source());
        builder.extend(items.into_iter().chain(modes()));
        assert_eq!(builder.finish().err(), Some(error));
    }
}

/// Builds a backup, writes it, and reads it back.
fn restored(source: Source, items: impl IntoIterator<Item = Item>) -> Contents {
    let mut builder = Builder::new(source);
    let mut file = Vec::new();
    builder.extend(items);
    builder.finish().unwrap().write(true, &mut file).unwrap();
    restore(&*file, io::empty(), None).unwrap().contents
}

/// The state after these requests, one a second.
fn state_after(lines: &[&str]) -> State {
    let mut state = State::new(Mode::Raft);
    for (index, line) in (1..).zip(lines) {
        let command = Command::Asked(Call::parse(line.as_bytes()).unwrap().request);
        let stamp = Stamp { log_ms: 1_000 * index, unix_ms: 1_000 * index };
        state.apply(index, stamp, &command.encode(&Origin::default()));
    }
    state
}

fn source() -> Source {
    Source { revision: 9, ..Source::new(ClusterId(7), "n1".parse().unwrap(), Mode::Raft, NOW_MS) }
}

fn modes() -> [Item; 2] {
    [("c/", Mode::Causal), ("b/", Mode::Broadcast)]
        .map(|(prefix, mode)| Item::Mode { prefix: prefix.to_owned(), rule: mode.into() })
}

fn lease(id: u64) -> Item {
    Item::Lease { id: LeaseId(id), ttl_ms: 600_000, remaining_ms: 5_000 }
}

fn claim(token: u64, lease: u64) -> Item {
    let claim = Claim { lease: LeaseId(lease), sharing: Sharing::Exclusive, value: value("v") };
    Item::Claim { name: key("l"), token, claim }
}

fn entry(name: &str, revision: u64) -> Entry {
    Entry::new(key(name), value("v"), revision)
}

fn key(text: &str) -> Key {
    Key::try_from(text).unwrap()
}

fn value(text: &str) -> Value {
    Value::try_from(text.as_bytes().to_vec()).unwrap()
}
