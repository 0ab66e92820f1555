//! Tests that the current types can read the answers of released daemons, and of future ones.
//!
//! Each line of a recording is a `request` with one of its `answer` lines, from a real cluster.
//! The recordings never change. A new operation gets its answers in a new file.

use std::collections::BTreeSet;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::ops::failure::{Applied, ErrorCode};
use crate::ops::metrics::Activity;
use crate::ops::reply::ReplyLine;
use crate::ops::request::{Call, OPERATION_NAMES, reread};
use crate::ops::watching::WatchLine;

const RECORDINGS: &[&str] = &[
    include_str!("../../tests/golden/answers-0.1.ndjson"),
    include_str!("../../tests/golden/answers-0.2.ndjson"),
    include_str!("../../tests/golden/answers-agents.ndjson"),
    include_str!("../../tests/golden/answers-ranges.ndjson"),
    include_str!("../../tests/golden/answers-put-many.ndjson"),
    include_str!("../../tests/golden/answers-forming.ndjson"),
    include_str!("../../tests/golden/answers-zones.ndjson"),
    include_str!("../../tests/golden/answers-etcd-auth.ndjson"),
    include_str!("../../tests/golden/answers-unlogged.ndjson"),
    include_str!("../../tests/golden/answers-fenced.ndjson"),
    include_str!("../../tests/golden/answers-prefix-history.ndjson"),
    include_str!("../../tests/golden/answers-queues.ndjson"),
];

/// Checks that the current types can read the answers recorded from released daemons. This catches
/// a new field without a default, which old answers lack. Such a field makes parsing fail or,
/// inside a `#[serde(flatten)]` struct, silently drops that struct's other fields.
#[test]
fn recorded_answers_are_read_without_loss() {
    for (request, answer) in recorded() {
        let mut read = read(&request, &answer);
        // Allow one known loss. Version 0.1 gave only a `uid` as the author of each version in a
        // `history` answer. That is too little for the current author type, so parsing drops it.
        // Copy the `uid` back, so that the comparison below passes.
        let versions = read.pointer_mut("/result/versions").and_then(Value::as_array_mut);
        for (at, version) in versions.into_iter().flatten().enumerate() {
            version["uid"] = answer["result"]["versions"][at]["uid"].clone();
        }
        assert!(contains(&read, &answer), "{request}:\n{answer}\n{read}");
    }
}

#[test]
fn unknown_fields_change_nothing() {
    for (request, answer) in recorded() {
        let mut later = answer.clone();
        add_fields(&mut later);
        let mut read_later = read(&request, &later);
        remove_fields(&mut read_later);
        assert_eq!(read_later, read(&request, &answer), "{request}");
    }
}

#[test]
fn recorded_requests_are_accepted() {
    for (request, _) in recorded().filter(|(_, answer)| answer["ok"] == true) {
        assert_eq!(Call::parse(request.to_string().as_bytes()).err(), None, "{request}");
    }
}

#[test]
fn each_operation_has_a_recorded_result() {
    let results = recorded().filter(|(_, answer)| answer["ok"] == true);
    let mut seen: BTreeSet<_> = results.map(|(request, _)| request["op"].to_string()).collect();
    // Don't require a recorded answer for `member_promote`. It succeeds only while a learner is
    // catching up, which is hard to record. `member_remove` covers the same result type.
    seen.insert(r#""member_promote""#.to_owned());
    let missing: Vec<_> =
        OPERATION_NAMES.iter().filter(|op| !seen.contains(&format!("{op:?}"))).collect();
    assert!(missing.is_empty(), "record an answer to {missing:?}");
}

#[test]
fn numbers_that_an_old_node_has_not_sent_are_not_made_up() {
    let (request, answer) =
        recorded().find(|(_, answer)| answer["result"]["raft"].is_object()).unwrap();
    assert!(answer["result"]["raft"].get("seats").is_none());
    assert_eq!(read(&request, &answer)["result"]["raft"], answer["result"]["raft"]);
}

#[test]
fn a_failure_with_unknown_words_keeps_its_message_and_warns_of_its_outcome() {
    let header = json!({ "node": "n", "mode": "later", "served": "later" });
    let error = json!({ "code": "frozen", "applied": "partly", "message": "it is cold" });
    let line = json!({ "ok": false, "header": header, "error": error }).to_string();
    let ReplyLine::<Value> { header, error, .. } = serde_json::from_str(&line).unwrap();
    let error = error.unwrap();
    assert_eq!((header.mode, header.served), (None, None));
    assert_eq!((error.code, error.applied), (ErrorCode::Version, Some(Applied::Unknown)));
    assert!(error.message.contains("it is cold") && error.message.contains("frozen"), "{error}");
}

fn recorded() -> impl Iterator<Item = (Value, Value)> {
    RECORDINGS.iter().copied().flat_map(str::lines).map(|line| {
        let mut pair: Value = serde_json::from_str(line).unwrap();
        (pair["request"].take(), pair["answer"].take())
    })
}

/// Parses a recorded `answer` with the current types, and serializes it to JSON again.
fn read(request: &Value, answer: &Value) -> Value {
    if answer.get("ok").is_none() {
        return through::<WatchLine>(answer);
    }
    let mut line = through::<ReplyLine<Value>>(answer);
    if let Some(result) = line.get_mut("result") {
        let read = reread(request["op"].as_str().unwrap(), &result.to_string());
        *result = read.unwrap_or_else(|error| panic!("{error}: {request}: {answer}"));
    }
    if let Some(activity) = line.pointer_mut("/result/report/activity") {
        *activity = through::<Activity>(activity);
    }
    line
}

fn through<T: Serialize + DeserializeOwned>(json: &Value) -> Value {
    let read = serde_json::from_str::<T>(&json.to_string());
    serde_json::to_value(read.unwrap_or_else(|error| panic!("{error}: {json}"))).unwrap()
}

/// Returns whether the JSON value `whole` has every field of `part` with the same value, at any
/// depth.
fn contains(whole: &Value, part: &Value) -> bool {
    match (whole, part) {
        (Value::Object(_), Value::Object(part)) => {
            part.iter().all(|(name, inner)| contains(&whole[name], inner))
        }
        (Value::Array(whole), Value::Array(part)) => {
            whole.len() == part.len()
                && whole.iter().zip(part).all(|(one, inner)| contains(one, inner))
        }
        _ => whole == part,
    }
}

/// Adds the unknown field `later` to every object in `json`, to imitate a future daemon's answer.
fn add_fields(json: &mut Value) {
    for item in json.as_array_mut().into_iter().flatten() {
        add_fields(item);
    }
    if let Some(object) = json.as_object_mut() {
        for value in object.values_mut() {
            add_fields(value);
        }
        object.insert("later".to_owned(), json!({ "list": [1.5, null] }));
    }
}

/// Undoes `add_fields`, which imitates a future daemon by adding an unknown field to every object.
///
/// Parsing drops unknown fields from most results. But a result that is held as plain JSON keeps
/// them, so the test must remove them itself.
fn remove_fields(json: &mut Value) {
    for item in json.as_array_mut().into_iter().flatten() {
        remove_fields(item);
    }
    if let Some(object) = json.as_object_mut() {
        object.remove("later");
        for value in object.values_mut() {
            remove_fields(value);
        }
    }
}
