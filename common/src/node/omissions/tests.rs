use distdb_protocol::access::Actor;
use distdb_protocol::modes::Mode;
use distdb_protocol::time::Time;
use serde_json::{Value as Json, json};

use super::*;
use crate::node::unsupported_in_mode::tests::{NullStorage, founder};
use crate::step::{Input, Protocol};

#[test]
fn forbidden_keys_are_reported_whether_or_not_they_exist() {
    let mut served = ServedNode::allowing(&["app/web/"]);
    for request in [
        json!({ "op": "list", "prefix": "app/" }),
        json!({ "op": "scan", "prefix": "app/" }),
        json!({ "op": "diff", "prefix": "app/", "from": 1 }),
        json!({ "op": "prefix_history", "prefix": "app/" }),
        json!({ "op": "watch", "prefix": "app/" }),
        json!({ "op": "watch_range", "prefix": "app/" }),
    ] {
        assert_eq!(served.omitted(&request), forbidden(), "{request}");
    }
    assert_eq!(served.omitted(&json!({ "op": "list", "prefix": "app/web/" })), json!({}));
    assert_eq!(served.omitted(&json!({ "op": "get", "key": "app/web/k" })), Json::Null);
}

#[test]
fn a_range_is_complete_if_the_rules_leave_no_gap_in_it() {
    let mut served = ServedNode::allowing(&["a/", "a/b/", "c.", "c/"]);
    for (start, end, expected) in [
        ("a/k", "a/m", json!({})),
        ("c.", "c0", json!({})),
        ("z", "b", json!({})),
        ("a", "a0", forbidden()),
        ("a/", "c0", forbidden()),
        ("c.", "c1", forbidden()),
    ] {
        let list = json!({ "op": "list", "start": start, "end": end });
        assert_eq!(served.omitted(&list), expected, "{start} to {end}");
    }
}

#[test]
fn only_readable_binary_keys_are_counted_and_at_the_revision_that_is_read() {
    let mut served = ServedNode::allowing(&["a/", "a/b/"]);
    // "a/\xff", "a/b/\xff" and "b/\xff", at the revisions 2 to 4.
    for key in ["YS//", "YS9iL/8=", "Yi//"] {
        served.administer(&json!({ "op": "put", "key": { "b64": key }, "value": "v" }));
    }
    served.administer(&json!({ "op": "delete", "prefix": "a/" }));
    for (revision, count) in [(1, None), (2, Some(1)), (4, Some(2)), (5, None)] {
        let omitted = served.omitted(&json!({ "op": "list", "revision": revision }));
        assert_eq!(omitted["binary"].as_u64(), count, "at {revision}");
    }
    let with_binary = json!({ "op": "scan", "prefix": { "b64": "YS8=" }, "revision": 4 });
    assert_eq!(served.omitted(&with_binary), json!({}));
}

#[test]
fn other_modes_are_reported_only_by_operations_that_skip_them() {
    let mut served = ServedNode::allowing(&[""]);
    served.administer(&json!({ "op": "mode_set", "prefix": "a/fast/", "mode": "broadcast" }));
    for (request, is_skipped) in [
        (json!({ "op": "scan", "prefix": "a/" }), true),
        (json!({ "op": "scan", "start": "a/", "end": "a/fast/" }), false),
        (json!({ "op": "scan", "start": "a/fast0" }), false),
        (json!({ "op": "list", "prefix": "a/", "revision": 1 }), true),
        (json!({ "op": "list", "prefix": "a/" }), false),
        (json!({ "op": "list", "prefix": "a/fast/" }), false),
    ] {
        let expected = if is_skipped { json!({ "other_modes": true }) } else { json!({}) };
        assert_eq!(served.omitted(&request), expected, "{request}");
    }
}

#[test]
fn a_watch_with_progress_is_notified_of_each_change_at_once() {
    let mut served = ServedNode::allowing(&["app/", "app/web/"]);
    served.omitted(&json!({ "op": "watch_range", "prefix": "app/", "progress_ms": 60_000 }));
    served.change_rule("access_allow", "other/");
    assert!(served.watch_lines.is_empty());
    served.change_rule("access_remove", "app/");
    served.change_rule("access_allow", "app/db/");
    served.change_rule("access_allow", "app/");
    served.administer(&json!({ "op": "mode_set", "prefix": "app/fast/", "mode": "broadcast" }));
    let notices = [forbidden(), forbidden(), json!({}), json!({ "other_modes": true })];
    let line =
        |(omitted, revision): (Json, u64)| json!({ "progress": revision, "omitted": omitted });
    // Of these changes, only that of a mode has a revision.
    let lines = Vec::from_iter(notices.into_iter().zip([1, 1, 1, 2]).map(line));
    assert_eq!(served.watch_lines, lines);
}

#[test]
fn a_watch_without_progress_learns_from_its_next_line_that_changes_were_hidden() {
    let mut served = ServedNode::allowing(&["app/", "app/web/"]);
    served.omitted(&json!({ "op": "watch", "prefix": "app/" }));
    served.change_rule("access_remove", "app/");
    served.change_rule("access_allow", "app/");
    for _ in 0..3 {
        served.administer(&json!({ "op": "put", "key": "app/k", "value": "v" }));
    }
    let notices = Vec::from_iter(served.watch_lines.iter().map(|line| line["omitted"].clone()));
    assert_eq!(notices, [forbidden(), json!({}), Json::Null]);
}

#[test]
fn requests_are_forgotten_when_they_end() {
    let mut served = ServedNode::allowing(&["app/"]);
    served.omitted(&json!({ "op": "list", "prefix": "app/" }));
    served.omitted(&json!({ "op": "watch", "prefix": "app/" }));
    assert_eq!(served.node.omissions.open.len(), 1);
    served.change_rule("access_remove", "app/");
    assert!(served.node.omissions.open.is_empty());
}

fn forbidden() -> Json {
    json!({ "forbidden": true, "who": "ann" })
}

/// A single node with an administrator and the user `ann`.
struct ServedNode {
    node: Node,
    requests: u64,
    watch_lines: Vec<Json>,
}

impl ServedNode {
    fn allowing(prefixes: &[&str]) -> Self {
        let mut served = Self { node: founder(Mode::Raft), requests: 0, watch_lines: Vec::new() };
        served.step(Input::Start);
        for prefix in prefixes {
            served.change_rule("access_allow", prefix);
        }
        served
    }

    fn change_rule(&mut self, op: &str, prefix: &str) {
        let rule =
            json!({ "op": op, "who": "ann", "rights": ["read"], "prefix": prefix, "yes": true });
        self.administer(&rule);
    }

    fn administer(&mut self, request: &Json) {
        self.send(request, None);
    }

    /// Sends `request` as `ann`, and returns the field `omitted` of the reply's header.
    fn omitted(&mut self, request: &Json) -> Json {
        let actor = Actor::new(7, "ann", &self.node.config.name);
        self.send(request, Some(User { actor, names: vec!["ann".into()], is_privileged: false }))
    }

    fn send(&mut self, request: &Json, user: Option<User>) -> Json {
        self.requests += 1;
        let mut call = Call::parse(request.to_string().as_bytes()).expect("a request");
        call.user = user.map(Arc::new);
        let id = RequestId { connection: 1, sequence: self.requests };
        self.step(Input::Request { id, call: call.into() }).expect("a reply")
    }

    /// Returns the field `omitted` of the reply that `input` causes, if it causes one.
    fn step(&mut self, input: crate::node::Input) -> Option<Json> {
        let mut effects = Effects::default();
        self.node.step(Time::default(), input, &mut effects);
        self.node.flush(Time::default(), &mut effects);
        let early = effects.take_early().answers;
        let late = effects.commit(&mut NullStorage).expect("nothing can fail").answers;
        let mut omitted = None;
        for (_, answer) in early.into_iter().chain(late) {
            match answer {
                Answer::Watch(line) => self.watch_lines.push(json!(line)),
                Answer::Reply(header, outcome) => {
                    outcome.expect("a success");
                    omitted = Some(json!(header.omitted));
                }
            }
        }
        omitted
    }
}
