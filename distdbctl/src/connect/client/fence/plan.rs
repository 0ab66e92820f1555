//! Decides how a write carries a fencing token, without changing what the write does.

use distdb_protocol::modes::{Mode, ModeTable, end_of};
use distdb_protocol::ops::acks::Acks;
use distdb_protocol::ops::failure::ErrorCode;
use distdb_protocol::ops::fenced::FencedTransaction;
use distdb_protocol::ops::keys::{Incr, Selection};
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::ops::span::Span;
use distdb_protocol::ops::transaction::{Step, Transaction};
use distdb_protocol::ops::txn::Txn;
use distdb_protocol::ops::view::Keys;
use distdb_protocol::sizes::{KEY_BYTES_MAX, LINE_BYTES_MAX};

use crate::connect::client::fence::reply;
use crate::error::{CliError, CliErrorCode};

/// The bytes to reserve in a request's line for its id, its timeout and its request id.
const ENVELOPE_BYTES: usize = 160;

/// How to send a request under a lock.
#[derive(Debug, PartialEq)]
pub(crate) enum FencePlan {
    /// Send the request as it is: it writes no key in raft mode, or has a token of its own.
    Unfenced,
    /// Send this call instead, which has the lock's token.
    Fenced(Box<Call>),
    /// Check the token with a read, and then send the request as it is, because it can't carry the
    /// token. The lock can still pass on between the two.
    CheckFirst,
}

/// The properties of a cluster that decide whether a write can carry a token.
#[derive(Debug, Clone)]
pub(super) struct ClusterFacts {
    pub(super) modes: ModeTable,
    /// How many voters form a majority; `None` if unknown.
    pub(super) majority: Option<usize>,
}

impl ClusterFacts {
    /// Returns the facts to assume before asking a node. If they are wrong, the node refuses the
    /// fenced request; so they never let a write pass without its token.
    pub(super) fn assumed() -> Self {
        Self { modes: ModeTable::new(Mode::Raft), majority: None }
    }

    fn is_raft(&self, selection: &Selection) -> bool {
        match selection {
            Selection::Key(key) => self.modes.mode_of(key.as_str()) == Mode::Raft,
            Selection::Prefix(prefix) => {
                self.modes.mode_of(prefix) == Mode::Raft && self.modes.is_uniform(prefix)
            }
        }
    }

    /// Whether all keys and whole prefixes in `request` are in raft mode, as a node requires of a
    /// request with a token. Other ranges may span several modes.
    fn names_only_raft_keys(&self, request: &Request) -> bool {
        !request.view().any(|access| {
            let selection = access.keys.cover();
            let is_other_range =
                matches!(access.keys, Keys::Span(span) if *span != selection.clone().into());
            !is_other_range && !self.is_raft(&selection)
        })
    }
}

/// Whether `request` may write keys in raft mode, and has no fencing token.
#[expect(clippy::wildcard_enum_match_arm, reason = "the others write no key in raft mode")]
pub(super) fn lacks_fence(request: &Request) -> bool {
    match request {
        Request::Put(put) => put.conditions.fence.is_none(),
        Request::Delete(delete) => delete.conditions.fence.is_none(),
        Request::Incr(_) | Request::DeleteRange(_) | Request::PutMany(_) => true,
        Request::Txn(_) => request.view().any(|access| access.writes()),
        Request::Transact(transaction) => transaction.writes(),
        Request::TransactFenced(fenced) => fenced.fence.is_none() && fenced.transaction.writes(),
        _ => false,
    }
}

/// Whether [`ClusterFacts::assumed`] could lead to a worse plan for `call` than the real modes.
pub(super) fn needs_modes(call: &Call) -> bool {
    let is_range = |keys| matches!(keys, Keys::Span(Span::Range { .. }));
    let has_range = call.request.view().any(|access| is_range(access.keys));
    has_range || call.tag.is_some() || has_own_acks(&call.request)
}

/// Whether the plan for `request` depends on [`ClusterFacts::majority`].
pub(super) fn needs_majority(request: &Request, facts: &ClusterFacts) -> bool {
    has_own_acks(request) && facts.names_only_raft_keys(request)
}

/// Whether `request` asks for acknowledgements that a request with a token can't ask for.
fn has_own_acks(request: &Request) -> bool {
    !matches!(request.acks(), Acks::Nodes(1) | Acks::Majority)
}

fn works_in_other_modes(request: &Request) -> bool {
    matches!(request, Request::Put(_) | Request::Delete(_) | Request::Incr(_))
}

/// Plans `call`, a write for which [`lacks_fence`] holds.
pub(super) fn of(call: &Call, token: u64, facts: &ClusterFacts) -> FencePlan {
    if works_in_other_modes(&call.request) && !facts.names_only_raft_keys(&call.request) {
        return FencePlan::Unfenced;
    }
    // The cluster recognizes a repeated write by a hash that includes the token. It would refuse
    // the retry of a fenced write by the lock's next holder, or outside the lock.
    if call.once.is_some() || call.tag.is_some() {
        return FencePlan::CheckFirst;
    }
    let Some(request) = with_token(&call.request, token, facts) else {
        return FencePlan::CheckFirst;
    };
    let fenced = Call { id: call.id.clone(), timeout: call.timeout, ..Call::new(request) };
    // Only a transaction can come close to the limit of a line.
    let is_too_long = call.request.view().only().is_none()
        && fenced.to_line().len() + ENVELOPE_BYTES > LINE_BYTES_MAX;
    if !is_too_long && facts.names_only_raft_keys(&fenced.request) {
        FencePlan::Fenced(Box::new(fenced))
    } else {
        FencePlan::CheckFirst
    }
}

/// Returns how to send `original` after the node has refused its fenced form with `error`. Returns
/// `None` if the error is final.
pub(in crate::connect::client) fn after_refusal(
    original: &Request,
    error: &CliError,
) -> Option<FencePlan> {
    let CliErrorCode::Node(code) = error.code else { return None };
    if code == ErrorCode::ModeMismatch && works_in_other_modes(original) {
        return Some(FencePlan::Unfenced);
    }
    let is_about_form = matches!(code, ErrorCode::ModeMismatch | ErrorCode::TooLarge);
    (is_about_form && !error.may_be_applied()).then_some(FencePlan::CheckFirst)
}

/// Returns a request that does the same as `request` if `token` is valid, or `None` if the protocol
/// has no such request.
#[expect(clippy::wildcard_enum_match_arm, reason = "the others have no fenced form")]
fn with_token(request: &Request, token: u64, facts: &ClusterFacts) -> Option<Request> {
    // Raft mode always waits for a majority, so it accepts any number of `acks` up to that.
    let is_within_majority =
        matches!(request.acks(), Acks::Nodes(nodes) if Some(nodes as usize) <= facts.majority);
    if has_own_acks(request) && !is_within_majority {
        return None;
    }
    let of_step = |step| FencedTransaction::new(Transaction::of([step]));
    let mut fenced = match request.clone() {
        Request::Put(mut put) => {
            put.conditions.fence = Some(token);
            put.acks = Acks::default();
            return Some(Request::Put(put));
        }
        Request::Delete(mut delete) => {
            delete.conditions.fence = Some(token);
            delete.acks = Acks::default();
            return Some(Request::Delete(delete));
        }
        Request::Incr(Incr { key, delta, .. }) => {
            of_step(Step::Incr(Incr { delta, ..Incr::new(key) }))
        }
        Request::DeleteRange(delete) => of_step(Step::DeleteRange(delete)),
        Request::Txn(txn) => FencedTransaction::new(to_general(&txn)?),
        Request::Transact(transaction) => FencedTransaction::new(transaction),
        Request::TransactFenced(fenced) => fenced,
        _ => return None,
    };
    fenced.fence = Some(token);
    // A `txn` is refused if one of its prefixes spans several modes, with or without a token.
    if !matches!(request, Request::Txn(_)) {
        skip_other_modes(&mut fenced.transaction, facts);
        for count in &mut fenced.counts {
            respell_for_reading(&mut count.span, facts);
        }
    }
    Some(Request::TransactFenced(fenced))
}

/// Converts a `txn`. Each list reads one extra key, which the answer names as `next`.
fn to_general(txn: &Txn) -> Option<Transaction> {
    let mut general = txn.to_general().ok()?;
    for step in general.then.iter_mut().chain(&mut general.otherwise) {
        if let Step::Scan(scan) = step {
            scan.limit = reply::list_limit(scan.limit) + 1;
        }
    }
    Some(general)
}

/// Lets the prefixes in `transaction` skip keys in other modes, as they do without a token. With a
/// token, a node refuses such a prefix, but accepts any other range that has the same keys.
fn skip_other_modes(transaction: &mut Transaction, facts: &ClusterFacts) {
    for comparison in &mut transaction.compares {
        respell_for_reading(&mut comparison.span, facts);
    }
    for step in transaction.then.iter_mut().chain(&mut transaction.otherwise) {
        match step {
            Step::Scan(scan) => respell_for_reading(&mut scan.span, facts),
            // A deletion always includes the binary keys, but its `previous` must not list them.
            Step::DeleteRange(delete) if !delete.previous => {
                if mixed_prefix(&delete.span, facts).is_some() {
                    delete.span = delete.span.with_binary();
                }
            }
            Step::Transact(inner) => skip_other_modes(inner, facts),
            Step::DeleteRange(_) | Step::Put(_) | Step::Incr(_) => {}
        }
    }
}

/// If `span` is a prefix with keys in other modes, ends it just above the highest possible text key
/// with that prefix.
fn respell_for_reading(span: &mut Span, facts: &ClusterFacts) {
    let Some(prefix) = mixed_prefix(span, facts) else { return };
    let highest = char::MAX.to_string().repeat(KEY_BYTES_MAX / char::MAX.len_utf8() + 1);
    *span = Span::Range { start: prefix.to_owned(), end: Some(format!("{prefix}{highest}")) };
}

/// Returns the prefix that `span` stands for, if some keys with it may be in another mode.
fn mixed_prefix<'a>(span: &'a Span, facts: &ClusterFacts) -> Option<&'a str> {
    let Span::Range { start, end } = span else { return None };
    let is_mixed = *end == end_of(start) && !facts.is_raft(&Selection::Prefix(start.clone()));
    is_mixed.then_some(start)
}

#[cfg(test)]
mod tests {
    use distdb_protocol::key::Key;
    use distdb_protocol::modes::Rule;
    use proptest::prelude::*;

    use super::*;

    /// A cluster of three voters, with `app/c/` in causal mode.
    fn facts() -> ClusterFacts {
        let mut modes = ModeTable::new(Mode::Raft);
        modes.set("app/c/".to_owned(), Rule::new(Mode::Causal, None).unwrap());
        ClusterFacts { modes, majority: Some(2) }
    }

    fn kind(fields: &str) -> &'static str {
        let call = Call::parse(format!("{{{fields}}}").as_bytes()).unwrap();
        if !lacks_fence(&call.request) {
            return "unfenced";
        }
        match of(&call, 7, &facts()) {
            FencePlan::Unfenced => "unfenced",
            FencePlan::CheckFirst => "checked",
            FencePlan::Fenced(fenced) => {
                let sent = Call::parse(&fenced.to_line()).unwrap();
                assert!(sent.request.is_write() && !lacks_fence(&sent.request), "{fields}");
                "fenced"
            }
        }
    }

    #[test]
    fn each_write_in_raft_mode_is_fenced_or_checked() {
        for (fields, expected) in [
            (r#""op":"put","key":"k","value":"v","acks":2"#, "fenced"),
            (r#""op":"put","key":"k","value":"v","acks":3"#, "checked"),
            (r#""op":"put","key":"k","value":"v","once":"a""#, "checked"),
            (r#""op":"put","key":"k","value":"v","fence":1"#, "unfenced"),
            (r#""op":"put","key":"app/c/k","value":"v","acks":3"#, "unfenced"),
            (r#""op":"incr","key":"k""#, "fenced"),
            (r#""op":"delete_range","prefix":"app/""#, "fenced"),
            (r#""op":"delete_range","prefix":"app/","previous":true"#, "checked"),
            (r#""op":"put_many","puts":[{"key":"k","value":"v"}]"#, "checked"),
            (r#""op":"txn","then":[{"op":"get","key":"k"}]"#, "unfenced"),
            (r#""op":"txn","else":[{"op":"delete","key":"k"}]"#, "fenced"),
            (
                r#""op":"transact","then":[{"op":"scan","prefix":""},{"op":"incr","key":"k"}]"#,
                "fenced",
            ),
        ] {
            assert_eq!(kind(fields), expected, "{fields}");
        }
    }

    proptest! {
        #[test]
        fn a_respelled_prefix_has_the_same_keys_and_needs_the_same_permission(
            prefix in "(|app/|app/c/é)",
            key in "(app/|app0|app/c/é|\u{10ffff})(\u{10ffff}{253}|[a\u{10ffff}]{0,3})",
        ) {
            let key = Key::try_from(key.as_str()).unwrap();
            let original = Span::prefix(&prefix);
            let mut respelled = original.clone();
            respell_for_reading(&mut respelled, &facts());
            prop_assert_ne!(&respelled, &original);
            prop_assert_eq!(respelled.has(&key), original.has(&key));
            prop_assert_eq!(respelled.cover(), original.cover());
        }
    }
}
