//! Random requests, in distdb's protocol.
//!
//! Revisions are relative to the latest one: `{"now":-3}` is three before it. So a request keeps
//! roughly its meaning when earlier ones are removed to shrink a failure.

use serde_json::{Value, json};

use crate::etcd::translation::text;
use crate::sim::dice::Dice;

/// Few, so that requests have to do with each other; some begin as others do.
const KEYS: [&str; 8] = ["a", "a/1", "a/2", "a/3", "a0", "b", "b/1", "ä"];
const PREFIXES: [&str; 5] = ["", "a", "a/", "b", "ä"];
const VALUES: [&str; 5] = ["", "1", "10", "2", "ß"];
const LEASES: [&str; 3] = ["1", "2", "3"];

/// How far back requests look: some find that it was compacted.
const REVISIONS_BACK: usize = 30;

pub(super) fn draw(seed: u64, count: usize) -> Vec<Value> {
    let mut dice = Dice::new(seed);
    (0..count).map(|_| request(&mut dice)).collect()
}

fn request(dice: &mut Dice) -> Value {
    let lease = dice.pick(&LEASES);
    let prefix = dice.pick(&PREFIXES);
    match dice.below(100) {
        0..30 => put(dice),
        30..40 => json!({"op": "get", "key": dice.pick(&KEYS), "revision": maybe(dice, revision)}),
        40..55 => list(dice),
        55..62 => delete(dice),
        62..87 => txn(dice),
        87..89 => json!({"op": "compact", "revision": revision(dice)}),
        89..92 => json!({"op": "watch", "prefix": prefix, "previous": true, "from": past(dice)}),
        92..96 => json!({"op": "lease_grant", "lease": lease, "ttl_ms": 3_600_000}),
        96..98 => json!({"op": "lease_revoke", "lease": lease}),
        _ => json!({"op": "lease_keep_alive", "lease": lease}),
    }
}

fn put(dice: &mut Dice) -> Value {
    let key = dice.pick(&KEYS);
    let value = dice.pick(&VALUES);
    let lease = maybe(dice, |dice| dice.pick(&LEASES).into());
    json!({"op": "put", "key": key, "value": value, "lease": lease, "previous": dice.chance(0.5)})
}

fn delete(dice: &mut Dice) -> Value {
    if dice.chance(0.3) {
        return json!({"op": "delete", "prefix": dice.pick(&PREFIXES)});
    }
    json!({"op": "delete", "key": dice.pick(&KEYS), "previous": dice.chance(0.5)})
}

fn list(dice: &mut Dice) -> Value {
    let key = |dice: &mut Dice| dice.pick(&KEYS).into();
    json!({"op": "list", "prefix": dice.pick(&PREFIXES), "start": maybe(dice, key),
        "end": maybe(dice, key), "limit": dice.below(5), "keys_only": dice.chance(0.2),
        "count_only": dice.chance(0.2), "revision": maybe(dice, revision)})
}

fn txn(dice: &mut Dice) -> Value {
    let compares: Vec<_> = (0..dice.below(3)).map(|_| compare(dice)).collect();
    json!({"op": "txn", "if": compares, "then": branch(dice), "else": branch(dice)})
}

fn compare(dice: &mut Dice) -> Value {
    let (target, to) = match dice.below(5) {
        0 => ("value", dice.pick(&VALUES).into()),
        1 => ("version", dice.below(4).into()),
        2 => ("create", past(dice)),
        3 => ("mod", past(dice)),
        _ => ("lease", dice.pick(&LEASES).into()),
    };
    let relation = dice.pick(&["=", "!=", "<", ">"]);
    json!({"key": dice.pick(&KEYS), "target": target, "is": relation, "to": to})
}

/// What a transaction does. None both stores and removes a key: etcd would refuse it.
fn branch(dice: &mut Dice) -> Vec<Value> {
    let op = |dice: &mut Dice| match dice.below(5) {
        0..2 => put(dice),
        2 => delete(dice),
        3 => json!({"op": "get", "key": dice.pick(&KEYS)}),
        _ => json!({"op": "list", "prefix": dice.pick(&PREFIXES), "limit": dice.below(3)}),
    };
    let mut ops: Vec<_> = (0..dice.below(4)).map(|_| op(dice)).collect();
    let puts: Vec<_> = ops.iter().filter(|op| op["op"] == "put").cloned().collect();
    let removes = |op: &Value, key: &Value| {
        op["key"] == *key || op["prefix"].as_str().is_some_and(|it| text(key).starts_with(it))
    };
    ops.retain(|op| op["op"] != "delete" || !puts.iter().any(|put| removes(op, &put["key"])));
    ops
}

/// One that may be yet to come.
fn revision(dice: &mut Dice) -> Value {
    if dice.chance(0.05) { json!({"now": 1}) } else { past(dice) }
}

fn past(dice: &mut Dice) -> Value {
    json!({"now": -(dice.below(REVISIONS_BACK) as i64)})
}

fn maybe(dice: &mut Dice, draw: fn(&mut Dice) -> Value) -> Option<Value> {
    dice.chance(0.3).then(|| draw(dice))
}
