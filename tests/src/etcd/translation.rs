//! Translates distdb's requests for etcd, and etcd's answers into distdb's form.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use distdb_protocol::identity::LeaseId;
use serde_json::{Value, json};

/// Where a request goes, and what it is there.
pub(super) fn request(request: &Value) -> (String, Value) {
    let lease = &request["lease"];
    let (path, body) = match text(&request["op"]) {
        "txn" => {
            let op = |op: &Value| {
                let (name, body) = operation(op);
                json!({ (format!("request_{name}")): body })
            };
            let compares: Value = list(&request["if"]).iter().map(compare).collect();
            let [then, otherwise]: [Value; 2] =
                ["then", "else"].map(|name| list(&request[name]).iter().map(op).collect());
            ("kv/txn", json!({"compare": compares, "success": then, "failure": otherwise}))
        }
        "compact" => ("kv/compaction", json!({"revision": request["revision"]})),
        "watch" => {
            let (key, end) = bounds(request);
            let watch = json!({"key": key, "range_end": end, "start_revision": request["from"],
                "prev_kv": request["previous"]});
            ("watch", json!({"create_request": watch}))
        }
        "lease_grant" => {
            ("lease/grant", json!({"ID": lease, "TTL": number(&request["ttl_ms"]) / 1_000}))
        }
        "lease_revoke" => ("lease/revoke", json!({"ID": lease})),
        "lease_keep_alive" => ("lease/keepalive", json!({"ID": lease})),
        _ => {
            let (name, body) = operation(request);
            return (format!("kv/{}", name.replace('_', "")), body);
        }
    };
    (path.to_owned(), body)
}

/// What may also stand in a transaction.
fn operation(op: &Value) -> (&'static str, Value) {
    let (key, end) = bounds(op);
    match text(&op["op"]) {
        "put" => {
            let value = STANDARD.encode(text(&op["value"]));
            let lease = &op["lease"];
            let previous = &op["previous"];
            ("put", json!({"key": key, "value": value, "lease": lease, "prev_kv": previous}))
        }
        "delete" => {
            ("delete_range", json!({"key": key, "range_end": end, "prev_kv": op["previous"]}))
        }
        _ => {
            let range = json!({"key": key, "range_end": end, "revision": op["revision"],
                "limit": op["limit"], "keys_only": op["keys_only"], "count_only": op["count_only"]});
            ("range", range)
        }
    }
}

fn compare(compare: &Value) -> Value {
    let target = text(&compare["target"]);
    let to = compare["to"].clone();
    let (member, to) = match target {
        "value" => (target, STANDARD.encode(text(&to)).into()),
        "create" => ("create_revision", to),
        "mod" => ("mod_revision", to),
        _ => (target, to),
    };
    let result = match text(&compare["is"]) {
        "=" => "EQUAL",
        "!=" => "NOT_EQUAL",
        "<" => "LESS",
        _ => "GREATER",
    };
    let key = STANDARD.encode(text(&compare["key"]));
    json!({"key": key, "target": target.to_uppercase(), "result": result, (member): to})
}

/// The first key that is meant, and the first behind them. The latter is empty where it is just one
/// key, and a zero where it is all from the first on.
fn bounds(op: &Value) -> (String, String) {
    if let Some(key) = op["key"].as_str() {
        return (STANDARD.encode(key), String::new());
    }
    let prefix = text(&op["prefix"]).as_bytes();
    let first = text(&op["start"]).as_bytes().max(prefix);
    let behind = prefix.split_last().map(|(last, rest)| [rest, &[last + 1]].concat());
    let end = op["end"].as_str().map(|end| end.as_bytes().to_vec());
    let end = behind.into_iter().chain(end).min().unwrap_or(vec![0]);
    (STANDARD.encode(if first.is_empty() { &[0] } else { first }), STANDARD.encode(end))
}

/// What etcd has answered, or one of the things that it tells of a watch.
pub(super) fn answer(request: &Value, answer: &Value) -> Value {
    // Debian's build of etcd does not repeat the message as "error".
    if let Some(error) = answer["message"].as_str() {
        return json!({"error": code(error)});
    }
    // A stream's answers are wrapped.
    let answer = answer.get("result").unwrap_or(answer);
    let revision = number(&answer["header"]["revision"]);
    match text(&request["op"]) {
        "txn" => {
            let succeeded = answer["succeeded"] == true;
            let ops = list(&request[if succeeded { "then" } else { "else" }]);
            let done = ops.iter().zip(list(&answer["responses"])).map(|(op, response)| {
                let response = response.as_object().and_then(|members| members.values().next());
                // etcd gives each a revision, and a removal of nothing the one before.
                let mut done = done(op, response.expect("it has one member"), revision);
                done["op"] = op["op"].clone();
                done
            });
            let results: Vec<_> = done.collect();
            json!({"succeeded": succeeded, "results": results, "revision": revision})
        }
        "compact" => json!({"floor": request["revision"]}),
        "watch" if answer["canceled"] == true => json!({"error": "compacted"}),
        "watch" => json!({"events": list(&answer["events"]).iter().map(event).collect::<Vec<_>>()}),
        "lease_revoke" => json!({"revision": revision}),
        "lease_grant" | "lease_keep_alive" => match number(&answer["TTL"]) {
            0 => json!({"error": "lease_lost"}),
            seconds => json!({"lease": lease(&answer["ID"]), "ttl_ms": seconds * 1_000}),
        },
        _ => done(request, answer, revision),
    }
}

/// What an operation has done that may also stand in a transaction.
fn done(op: &Value, answer: &Value, revision: u64) -> Value {
    let items = list(&answer["kvs"]).iter().map(|held| item(held, op["keys_only"] != true));
    match text(&op["op"]) {
        "put" => json!({"revision": revision, "previous": value(&answer["prev_kv"])}),
        "delete" => json!({"revision": revision, "deleted": number(&answer["deleted"]),
            "previous": value(&answer["prev_kvs"][0])}),
        "get" => items.collect::<Vec<_>>().pop().unwrap_or(json!({})),
        _ => {
            // etcd counts the whole range also where a limit cuts it.
            let is_all = op["count_only"] == true;
            let count = if is_all { number(&answer["count"]) } else { items.len() as u64 };
            json!({"items": items.collect::<Vec<_>>(), "count": count, "more": answer["more"]})
        }
    }
}

fn item(held: &Value, with_value: bool) -> Value {
    json!({"key": decode(&held["key"]), "value": value(held).filter(|_| with_value),
        "version": number(&held["version"]), "create_revision": number(&held["create_revision"]),
        "mod_revision": number(&held["mod_revision"]), "lease": lease(&held["lease"])})
}

fn event(event: &Value) -> Value {
    let held = &event["kv"];
    let is_put = event["type"] != "DELETE";
    json!({"type": if is_put { "put" } else { "delete" }, "key": decode(&held["key"]),
        "value": value(held).filter(|_| is_put), "previous": value(&event["prev_kv"]),
        "revision": number(&held["mod_revision"])})
}

/// distdb's name of a refusal.
fn code(error: &str) -> &str {
    match error.rsplit(": ").next().unwrap_or(error) {
        "required revision has been compacted" => "compacted",
        "required revision is a future revision" | "duplicate key given in txn request" => {
            "bad_request"
        }
        "requested lease not found" => "lease_lost",
        "lease already exists" => "condition_failed",
        _ => error,
    }
}

/// What a key holds, where there is one.
fn value(held: &Value) -> Option<String> {
    held.is_object().then(|| decode(&held["value"]))
}

fn lease(id: &Value) -> Option<String> {
    LeaseId(number(id)).or_none().map(|lease| lease.to_string())
}

fn decode(bytes: &Value) -> String {
    let bytes = STANDARD.decode(text(bytes)).expect("etcd tells bytes in base64");
    String::from_utf8(bytes).expect("all keys and values are text")
}

/// etcd writes numbers as text. Like empty text, it leaves out 0.
fn number(value: &Value) -> u64 {
    value.as_u64().or_else(|| value.as_str()?.parse().ok()).unwrap_or(0)
}

pub(super) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}
