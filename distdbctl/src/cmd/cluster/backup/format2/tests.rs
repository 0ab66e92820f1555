use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::{fs, thread};

use serde_json::{Value, json};

use super::*;

/// Answers a request as a fake daemon would while a client writes during the backup. `a` changes at
/// revision 3, and `gone` is deleted at 4. A lock is claimed at 5, the revision of the backup. The
/// write at revision 6 must not be included.
fn cluster(op: &str, request: &Value) -> Value {
    let item = |key, value, create, modified, version| {
        json!({
            "found": true, "key": key, "value": value, "create_revision": create,
            "mod_revision": modified, "version": version,
        })
    };
    let put = |revision, value, version| {
        json!({
            "type": "put", "revision": revision, "value": value, "version": version, "uid": 7,
            "unix_ms": 1_000,
        })
    };
    let page = |items: Vec<Value>, next: Option<&str>| {
        let more = next.is_some();
        json!({ "items": items, "count": 1, "more": more, "next": next })
    };
    match (op, request["key"].as_str(), request["revision"].as_u64()) {
        ("status", ..) => status(),
        ("list", ..) if request["start"].is_null() => {
            page(vec![item("a", "old", 1, 1, 1)], Some("gone"))
        }
        ("list", ..) => page(vec![item("gone", "x", 2, 2, 1), item("set/s", "x", 8, 9, 2)], None),
        ("get", Some("set/s"), _) => {
            let mut set = item("set/s", "x", 8, 9, 2);
            set["siblings"] = json!([
                { "value": "x", "node": "a", "counter": 1, "time_ms": 5 },
                { "node": "a", "counter": 2, "time_ms": 5 },
            ]);
            set
        }
        ("get", Some("a"), Some(1 | 2)) => item("a", "old", 1, 1, 1),
        ("get", Some("a"), Some(3..=5)) => item("a", "new", 1, 3, 2),
        ("get", Some("gone"), Some(2 | 3)) => item("gone", "x", 2, 2, 1),
        ("get", ..) => json!({ "found": false }),
        ("history", key, _) => {
            let mut versions = match key {
                Some("a") => vec![put(1, "old", 1), put(3, "new", 2), put(6, "late", 3)],
                _ => vec![put(2, "x", 1), json!({ "type": "delete", "revision": 4 })],
            };
            versions.retain(|version| version["revision"].as_u64() >= request["from"].as_u64());
            let next = versions.get(1).map(|version| version["revision"].clone());
            json!({ "versions": versions[..1], "next": next })
        }
        ("lease_list", ..) => {
            json!({ "leases": [
                { "lease": "1a", "ttl_ms": 9_000, "remaining_ms": 4_000, "keys_count": 0 },
            ] })
        }
        ("leader", ..) => {
            json!({ "found": true, "token": 5, "lease": "1a", "holders": 1, "waiting": 1 })
        }
        ("watch", ..) => json!({ "from": request["from"] }),
        ("cancel", ..) => json!({ "cancelled": true }),
        _ => panic!("the migration must not ask {request}"),
    }
}

#[test]
fn keys_that_change_during_the_copy_are_as_of_one_revision() {
    for has_history in [true, false] {
        let state = migrated(1, has_history, &[]).contents.state;
        let keys: Vec<_> = state
            .store
            .iter()
            .map(|(key, item)| (key.as_str(), item.bytes(), item.mod_revision, item.version))
            .collect();
        assert_eq!((state.revision, keys), (5, vec![("a", b"new".as_slice(), 3, 2)]));
        assert_eq!(state.history.since(1).count(), if has_history { 4 } else { 0 });
    }
}

#[test]
fn history_keeps_values_and_authors() {
    let state = migrated(1, true, &[]).contents.state;
    let at = |name, revision| {
        state.history.at(&state.store, &key(name), revision).map(|item| item.bytes().to_vec())
    };
    assert_eq!(
        [at("a", 2), at("gone", 3), at("gone", 4)],
        [Some(b"old".into()), Some(b"x".into()), None]
    );
    let author = &state.history.since(1).next().unwrap().author;
    assert_eq!(
        (author.actor.as_ref().unwrap().parts(), author.unix_ms),
        (Some((7, "7", "unknown")), 1_000)
    );
}

#[test]
fn a_compaction_during_the_copy_shortens_history_and_is_named() {
    let MigratedBackup { contents: Contents { state, .. }, notes } = migrated(3, true, &[]);
    let revisions: Vec<_> = state.history.since(1).map(|change| change.revision).collect();
    assert_eq!((state.history.floor(), revisions, state.store.keys()), (3, vec![3, 4], 1));
    assert!(notes.iter().any(|note| note.contains("history before revision 3")), "{notes:?}");
}

#[test]
fn a_named_lock_is_kept_and_all_that_is_not_kept_is_named() {
    let MigratedBackup { contents, notes } = migrated(1, true, &[key("l")]);
    assert_eq!(contents.state.locks.is_held(&key("l"), 5), Some(true));
    assert_eq!(contents.causal.store.get(&key("set/s")).len(), 1);
    let expected = [
        "2 MiB of \"set/s\"",
        "of the locks \"l\"",
        "exclusive",
        "1 holders or waiters",
        "4 idempotency keys of --once",
    ];
    assert_eq!(notes.len(), expected.len(), "{notes:?}");
    assert!(notes.iter().zip(expected).all(|(note, part)| note.contains(part)), "{notes:?}");
}

#[test]
fn names_of_locks_are_found_in_the_log_and_in_a_snapshot() {
    let directory = tempfile::tempdir().unwrap();
    // In the log, lease 300 claims `ab` with three slots. Lease 7, which claims `cd`, has ended.
    let log = b"\0\x05\x09\x02ab\xac\x02\x02\x03\0\0\x05\x09\x02cd\x07\0\0\0\x05\x09\xff";
    let head = b"\x01\x02ef\x01\x09\xac\x02\x01\0\x01\x09";
    let snapshot = [&[0; 64][..], &[12, 0, 0, 0, 0, 0, 0, 0], head].concat();
    fs::write(directory.path().join("wal-1"), log).unwrap();
    fs::write(directory.path().join("snapshot-1"), snapshot).unwrap();
    let found = lock_names(directory.path(), &[LeaseId(300)].into());
    let claim = |name, sharing| (key(name), [(LeaseId(300), Some(sharing))].into());
    assert_eq!(found, [claim("ab", Sharing::Slots(3)), claim("ef", Sharing::Shared)].into());
}

/// Backs up the fake daemon [`cluster`], which refuses reads, but not watches, below the compaction
/// revision `floor`.
fn migrated(floor: u64, has_history: bool, locks: &[Key]) -> MigratedBackup {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("control.sock");
    let listener = UnixListener::bind(&path).unwrap();
    thread::spawn(move || {
        for stream in listener.incoming().take(2) {
            thread::spawn(move || serve(&stream.unwrap(), floor));
        }
    });
    let spec = Backup { no_history: !has_history, ..Backup::new() };
    migrate(
        &CliNodeClient::at(&crate::flags::GlobalFlags::default(), &path, Duration::from_secs(30)),
        &spec,
        locks,
    )
    .unwrap()
}

fn serve(mut stream: &UnixStream, floor: u64) {
    for line in BufReader::new(stream).lines().map_while(Result::ok) {
        let request: Value = serde_json::from_str(&line).unwrap();
        let op = request["op"].as_str().unwrap();
        let id = &request["id"];
        let from = request["revision"].as_u64().or(request["from"].as_u64());
        let mut reply = json!({ "id": id, "ok": true, "header": { "node": "n", "revision": 5 } });
        if op != "watch" && from.is_some_and(|from| from < floor) {
            reply["ok"] = json!(false);
            reply["error"] = json!({ "code": "compacted", "floor": floor, "message": "gone" });
        } else {
            reply["result"] = cluster(op, &request);
        }
        let changes = [
            (1, "put", "a"),
            (2, "put", "gone"),
            (3, "put", "a"),
            (4, "delete", "gone"),
            (6, "put", "a"),
        ];
        let watched = changes.iter().filter(|change| op == "watch" && Some(change.0) >= from);
        let events = watched.map(|(revision, kind, key)| {
            let event = json!({ "type": kind, "key": key, "revision": revision });
            json!({ "id": id, "events": [event], "revision": revision })
        });
        let end = json!({ "id": request["target"], "end": true, "resume": 7 });
        let events = events.chain((op == "cancel").then_some(end));
        // Ignore write errors: the client may have disconnected.
        let _ = [reply].into_iter().chain(events).try_for_each(|line| writeln!(stream, "{line}"));
    }
}

fn status() -> Value {
    let status = r#"{"node":"n","id":"1","cluster":"2","address":"a","incarnation":1,
        "role":"leader","leader":"n","term":1,"commit_index":9,"applied_index":9,"revision":2,
        "state_hash":"0","ready":true,"reason":"r","peers":[],"keys":3,"tombstones":0,
        "stored_bytes":0,"modes":[{"prefix":"","mode":"raft"},
        {"prefix":"set/","mode":"causal","resolver":"set"}],"raft":{"floor":1,"history_events":2,
        "history_bytes":0,"leases":1,"claims":3,"once_ids":4,"log_ms":0}}"#;
    serde_json::from_str(status).unwrap()
}

fn key(text: &str) -> Key {
    Key::try_from(text).unwrap()
}
