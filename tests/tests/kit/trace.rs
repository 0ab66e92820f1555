//! The conversion of traces into steps for TLC.

use serde_json::{Value, json};

use tests::sim::lab::Lab;
use tests::trace::{Line, behaviour, tla};

/// A line of `node`, whose id is its name.
fn line(node: &str, lc: u64, ev: &str, fields: Value) -> Line {
    let mut line = json!({"lab": 2, "lc": lc, "seq": lc, "node": node, "node_id": node, "ev": ev});
    for (name, value) in fields.as_object().expect("members") {
        line[name] = value.clone();
    }
    serde_json::from_value(line).expect("it has all members")
}

fn recover(position: u64, ready: bool, clock: &Value) -> Value {
    json!({"position": position, "clock": clock, "lamport": 1, "ready": ready, "behind": [],
           "held": [["k", clock]]})
}

fn state(position: u64, clock: &Value) -> Value {
    json!({"position": position, "clock": clock, "lamport": 1, "ready": true, "behind": [],
           "waiting": [], "keys": 1, "held": [["k", clock]]})
}

/// n1 founds a cluster and writes; the write is answered.
fn written() -> Vec<Line> {
    let dot = json!({"node": "n1", "counter": 1});
    let made = json!({"past": [], "lamport": 1, "deleted": false, "basis": "all",
                      "context": null, "tag": null});
    let own = json!({"dot": dot, "key": "k", "deleted": false, "way": "own"});
    vec![
        line("n1", 1, "Recover", recover(0, true, &json!([]))),
        line("n1", 2, "Originate", json!({"dot": dot, "key": "k", "replaces": [], "made": made})),
        line("n1", 2, "ApplyWrite", own),
        line("n1", 2, "Answer", json!({"dot": dot, "needed": 1, "holders": ["n1"]})),
        line("n1", 3, "SaveRecord", json!({"position": 1})),
        line("n1", 3, "Sync", json!({"position": 1})),
        line("n1", 3, "CausalState", state(1, &json!([dot]))),
    ]
}

fn names(lines: &[Line]) -> Vec<String> {
    let steps = behaviour(Lab::Causal, lines).expect("it makes sense").steps;
    steps.iter().map(|step| step["ev"].as_str().unwrap_or_default().to_owned()).collect()
}

#[test]
fn an_answer_is_given_after_the_sync() {
    let steps = ["Write", "HoldAnswer", "SaveRecord", "Sync", "Answer", "State"];
    assert_eq!(names(&written()), steps);
}

#[test]
fn a_restart_tells_whether_the_running_record_is_durable_and_nobody_is_answered() {
    let after_crash = |position, clock| {
        let mut lines = written();
        lines.truncate(5);
        lines.push(line("n1", 4, "Recover", recover(position, true, &clock)));
        names(&lines).split_off(3)
    };
    assert_eq!(after_crash(0, json!([])), ["Crash", "SaveRecord", "Sync"]);
    let clock = json!([{"node": "n1", "counter": 1}]);
    assert_eq!(after_crash(1, clock), ["Sync", "Crash", "SaveRecord", "Sync"]);
}

#[test]
fn a_machine_under_another_id_has_lost_its_disk() {
    let mut lines = written();
    lines.push(line("n2", 4, "Recover", recover(0, false, &json!([]))));
    let mut again = line("n2", 5, "Recover", recover(0, false, &json!([])));
    again.id = "another".into();
    lines.push(again);
    assert_eq!(names(&lines)[6..], ["Join", "Wipe"]);
}

#[test]
fn a_line_becomes_a_record() {
    let line = json!({"ev": "Start", "n": ["n1", 2], "ok": true, "of": {"x": null}});
    let record = "[ev |-> \"Start\", n |-> <<\"n1\", 2>>, of |-> [x |-> \"nil\"], ok |-> TRUE]";
    assert_eq!(tla::value(&line), Ok(record.to_owned()));
    assert!(tla::value(&json!(u64::MAX)).is_err());
    assert!(tla::value(&json!({})).is_err());
}

#[test]
fn a_proposal_without_a_command_keeps_its_name() {
    let recorded = include_str!("../../../spec/traces/raft-good.ndjson");
    let steps = |text: &str| {
        let lines: Vec<Line> =
            text.lines().map(|line| serde_json::from_str(line).expect("a line")).collect();
        behaviour(Lab::Raft, &lines).expect("it makes sense").steps
    };
    let emptied = recorded.replace(r#""command":true"#, r#""command":false"#);
    assert_ne!(emptied, recorded);
    assert_eq!(steps(&emptied), steps(recorded));
}
