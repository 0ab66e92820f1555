//! Which requests a fenced write takes, before and after `upgrade finalize`.

use serde_json::json;

use super::*;
use crate::client::driver::run_blocking;
use crate::identity::LeaseId;
use crate::modes::{Mode, Rule};

const LOCK: Fences = Fences { token: Some(7), lease: None };
const BOTH: Fences = Fences { token: Some(7), lease: Some(LeaseId(9)) };

#[test]
fn a_write_is_sent_unchanged_beside_its_fences_and_only_the_first_asks_the_node() {
    let mut node = FakeNode::new(true, BOTH);
    let incr = call(r#""op":"incr","key":"n","once":"a""#);
    for _ in 0..2 {
        run_blocking(write(&mut node, &incr)).unwrap();
    }
    assert_eq!(node.names(), "hello incr incr");
    assert_eq!(node.sent[2], Call { fences: BOTH, ..incr });
}

#[test]
fn an_explicit_token_replaces_the_lock_and_not_the_item() {
    let mut node = FakeNode::new(true, BOTH);
    run_blocking(write(&mut node, &call(r#""op":"delete","key":"k","fence":3"#))).unwrap();
    assert_eq!(node.sent[1].fences, Fences::of_lease(LeaseId(9)));
}

#[test]
fn before_finalize_each_write_in_raft_mode_carries_the_token_or_is_checked_first() {
    for (fields, requests, token) in [
        (r#""op":"put","key":"k","value":"v""#, "put", Some(7)),
        (r#""op":"put","key":"k","value":"v","fence":1"#, "put", Some(1)),
        (r#""op":"put","key":"k","value":"v","once":"a""#, "transact_fenced put", None),
        (r#""op":"put","key":"k","value":"v","acks":2"#, "transact_fenced put", None),
        (r#""op":"put","key":"app/c/k","value":"v""#, "put", None),
        (r#""op":"delete","prefix":"b/""#, "delete", Some(7)),
        (r#""op":"incr","key":"k""#, "transact_fenced incr", None),
        (r#""op":"delete_range","prefix":"app/""#, "transact_fenced delete_range", None),
        (r#""op":"txn","else":[{"op":"delete","key":"k"}]"#, "transact_fenced", Some(7)),
        (r#""op":"transact","then":[{"op":"incr","key":"k"}]"#, "transact_fenced", Some(7)),
        (
            r#""op":"transact","then":[{"op":"delete_range","prefix":"app/"}]"#,
            "transact_fenced transact",
            None,
        ),
    ] {
        let mut node = FakeNode::new(false, LOCK);
        run_blocking(write(&mut node, &call(fields))).unwrap();
        assert_eq!(node.names(), format!("hello modes hello {requests}"), "{fields}");
        let mut sent = node.sent.pop().unwrap();
        assert!(sent.fences.is_empty(), "{fields}");
        assert_eq!(sent.request.fence_mut().and_then(|token| *token), token, "{fields}");
    }
}

#[test]
fn a_client_uses_fences_from_its_first_write_after_finalize() {
    let mut node = FakeNode::new(false, BOTH);
    let put = call(r#""op":"put","key":"k","value":"v""#);
    run_blocking(write(&mut node, &put)).unwrap();
    node.is_finalized = true;
    run_blocking(write(&mut node, &put)).unwrap();
    assert_eq!(node.names(), "hello modes hello lease_show put hello put");
    assert_eq!(node.sent[6].fences, BOTH);
}

#[test]
fn a_refused_write_is_repeated_only_if_its_process_has_been_freed() {
    let incr = call(r#""op":"incr","key":"n""#);
    for is_finalized in [false, true] {
        for after_refusal in [LOCK, Fences::default()] {
            let mut node = FakeNode::new(is_finalized, LOCK);
            node.after_refusal = Some(after_refusal);
            let outcome = run_blocking(write(&mut node, &incr));
            assert_eq!(outcome.is_ok(), after_refusal.is_empty(), "{}", node.names());
        }
    }
}

fn call(fields: &str) -> Call {
    Call::parse(format!("{{{fields}}}").as_bytes()).unwrap()
}

/// A client, and its node, which has `app/c/` in causal mode.
struct FakeNode {
    is_finalized: bool,
    fences: Fences,
    /// If set, the node refuses each request with a token, and the client then has these fences.
    after_refusal: Option<Fences>,
    sent: Vec<Call>,
    cluster: OnceLock<ClusterId>,
}

impl FakeNode {
    fn new(is_finalized: bool, fences: Fences) -> Self {
        let cluster = OnceLock::new();
        Self { is_finalized, fences, after_refusal: None, sent: Vec::new(), cluster }
    }

    fn names(&self) -> String {
        Vec::from_iter(self.sent.iter().map(|call| call.request.name())).join(" ")
    }
}

impl FenceDriver for FakeNode {
    async fn send(&mut self, mut call: Call) -> Result<Vec<u8>, Error> {
        self.sent.push(call.clone());
        let token = call.request.fence_mut().and_then(|token| *token).or(call.fences.token);
        if let Some(fences) = self.after_refusal.filter(|_| token.is_some()) {
            self.fences = fences;
            return Err(Failure::fenced().into());
        }
        let mut modes = ModeTable::new(Mode::Raft);
        modes.set("app/c/".to_owned(), Rule::new(Mode::Causal, None).unwrap());
        // It has the fields of the answers to both `hello` and `modes`.
        let result = json!({
            "protocol": 1, "version": "1", "node": "n", "cluster": ClusterId(1),
            "features": Vec::from_iter(self.is_finalized.then_some(FEATURE)),
            "limits": {
                "line_bytes": 1, "nesting": 1, "outstanding": 1, "key_bytes": 1, "value_bytes": 1,
            },
            "modes": modes.to_rows(),
        });
        Ok(json!({ "ok": true, "header": { "node": "n" }, "result": result }).to_string().into())
    }

    fn fences(&self, _: ClusterId) -> Fences {
        self.fences
    }

    fn finalized_cluster(&self) -> &OnceLock<ClusterId> {
        &self.cluster
    }
}
