//! Fences a write in a cluster at version 6, which refuses `fences`.
//!
//! A `put`, a `delete` or a transaction carries the token in its own field `fence`. Other writes,
//! and the lease of an item, are checked by a read just before the write, so a lock or an item can
//! still pass on between the two.

use crate::client::Error;
use crate::client::fence::FenceDriver;
use crate::modes::{Mode, ModeTable};
use crate::ops::acks::Acks;
use crate::ops::failure::{Applied, ErrorCode, Failure};
use crate::ops::fenced::FencedTransaction;
use crate::ops::fences::Fences;
use crate::ops::keys::Selection;
use crate::ops::locks::LeaseShow;
use crate::ops::reply::{Count, Delete, Get, List, OpDone, Reply, ReplyLine, TxnDone, Written};
use crate::ops::request::{Call, Request};
use crate::ops::scan::Page;
use crate::ops::transaction::{Step, StepDone, Transacted, Transaction};
use crate::ops::txn::Txn;
use crate::ops::view::Keys;
use crate::sizes::LINE_BYTES_MAX;

/// The bytes to reserve in a request's line for its id, its timeout and its request id.
const ENVELOPE_BYTES: usize = 160;

/// The most keys that a list in a `txn` returns. The log's entries depend on it, so it is fixed.
const LIST_MAX: u64 = 1_000;

/// How to send a write under its fences.
#[derive(Default)]
pub(super) struct Plan {
    /// The fences that the write can't carry.
    pub(super) check_first: Fences,
    /// The request to send in place of the caller's, if there is one that carries the token.
    pub(super) with_token: Option<Request>,
}

pub(super) fn plan(call: &Call, fences: Fences, modes: &ModeTable) -> Plan {
    if !call.request.takes_consensus() && !names_only_raft_keys(&call.request, modes) {
        return Plan::default();
    }
    // The hash of a retry includes the field `fence`, so the cluster would refuse a repeat by the
    // lock's next holder.
    let may_be_repeated = call.once.is_some() || call.tag.is_some();
    // A request with a token can ask only for the usual acknowledgements.
    let has_own_acks = !matches!(call.request.acks(), Acks::Nodes(1) | Acks::Majority);
    let token = fences.token.filter(|_| !may_be_repeated && !has_own_acks);
    let with_token = token
        .and_then(|token| with_token(call.request.clone(), token))
        .filter(|request| names_only_raft_keys(request, modes) && fits_a_line(request));
    let token = fences.token.filter(|_| with_token.is_none());
    Plan { check_first: Fences { token, ..fences }, with_token }
}

/// Fails unless `fences` hold. These are linearizable reads, without a log entry.
pub(super) async fn check(driver: &mut impl FenceDriver, fences: Fences) -> Result<(), Error> {
    if fences.token.is_some() {
        let mut empty = FencedTransaction::new(Transaction::new());
        empty.fence = fences.token;
        driver.send(Call::new(Request::TransactFenced(empty))).await?;
    }
    let Some(lease) = fences.lease else { return Ok(()) };
    match driver.send(Call::new(Request::LeaseShow(LeaseShow::new(lease)))).await {
        Err(error) if error.is_lease_over() => Err(Failure::fenced_by_lease().into()),
        // The lease exists, but its owner is another user.
        Err(error) if error.code() == Some(ErrorCode::Denied) => Ok(()),
        outcome => outcome.map(drop),
    }
}

/// Whether all keys and whole prefixes in `request` are in raft mode, as a node requires of a
/// request with a token. Other ranges may span several modes.
fn names_only_raft_keys(request: &Request, modes: &ModeTable) -> bool {
    !request.view().any(|access| {
        let selection = access.keys.cover();
        let is_raft = match &selection {
            Selection::Key(key) => modes.mode_of(key.as_str()) == Mode::Raft,
            Selection::Prefix(prefix) => {
                modes.mode_of(prefix) == Mode::Raft && modes.is_uniform(prefix)
            }
        };
        let is_other_range = matches!(access.keys, Keys::Span(span) if *span != selection.into());
        !is_other_range && !is_raft
    })
}

fn fits_a_line(request: &Request) -> bool {
    // Only a transaction can come close to the limit.
    request.view().only().is_some()
        || Call::new(request.clone()).to_line().len() + ENVELOPE_BYTES <= LINE_BYTES_MAX
}

#[expect(clippy::wildcard_enum_match_arm, reason = "the others stay as they are")]
fn with_token(request: Request, token: u64) -> Option<Request> {
    let mut request = match request {
        Request::Txn(txn) => Request::TransactFenced(FencedTransaction::new(to_general(&txn)?)),
        Request::Transact(steps) => Request::TransactFenced(FencedTransaction::new(steps)),
        other => other,
    };
    *request.fence_mut()? = Some(token);
    Some(request)
}

/// Converts a `txn`. Each list reads one extra key, which the answer names as `next`.
fn to_general(txn: &Txn) -> Option<Transaction> {
    let mut general = txn.to_general().ok()?;
    for step in general.then.iter_mut().chain(&mut general.otherwise) {
        if let Step::Scan(scan) = step {
            scan.limit = list_limit(scan.limit) + 1;
        }
    }
    Some(general)
}

/// Returns how many keys a list in a `txn` returns at most. A `limit` of 0 means none was given.
fn list_limit(limit: u64) -> u64 {
    if limit == 0 { LIST_MAX } else { limit.min(LIST_MAX) }
}

/// Rewrites `line`, the answer to the general transaction that has replaced `txn`, as the node
/// would have answered `txn`. A failure and an unreadable line stay as they are.
pub(super) fn as_txn_answer(txn: &Txn, line: Vec<u8>) -> Vec<u8> {
    let Ok(ReplyLine { id, header, result: Some(done), .. }) = serde_json::from_slice(&line) else {
        return line;
    };
    let Transacted { succeeded, results, revision, duplicate } = done;
    let ops = if succeeded { &txn.then } else { &txn.otherwise };
    let results = ops.iter().zip(results).map(|(op, done)| to_op_done(op, done, revision));
    let reply = results
        .collect::<Option<_>>()
        .map(|results| Reply::Txn(TxnDone { succeeded, results, revision, duplicate }));
    // A `txn` whose answer is too long is refused, but a general transaction truncates its answer.
    let outcome = reply.ok_or_else(|| {
        let message = "the transaction was applied, but its reply would exceed 2.5 MiB";
        let failure = Failure::new(ErrorCode::TooLarge, message);
        Failure { applied: Some(Applied::Yes), ..failure.with_hint("read the keys separately") }
    });
    let mut restored = Vec::new();
    ReplyLine::new(id, header, outcome).append_to(&mut restored);
    restored.extend(line.last().filter(|last| **last == b'\n'));
    restored
}

/// Returns `None` if `done` is truncated.
fn to_op_done(op: &Request, done: StepDone, revision: u64) -> Option<OpDone> {
    Some(match done {
        StepDone::Put { previous } => OpDone::Put(written(previous, revision)?),
        StepDone::DeleteRange { deleted, previous } => {
            OpDone::Delete(Delete { deleted, written: written(previous, revision)? })
        }
        StepDone::Incr { value } => OpDone::Incr(Count { value, written: Written::at(revision) }),
        StepDone::Scan(Page { mut items, cut: false, .. }) => {
            let Request::List(range) = op else {
                return Some(OpDone::Get(Box::new(Get::of(items.pop()))));
            };
            let more = items.len() as u64 > list_limit(range.limit.unwrap_or(0));
            let next = items.pop_if(|_| more).map(|item| item.key);
            OpDone::List(List { count: items.len() as u64, items, more, next, context: None })
        }
        StepDone::Scan(_) | StepDone::Transact { .. } => return None,
    })
}

/// Returns the result of a write with the old value in `previous`, or `None` if that is truncated.
fn written(previous: Option<Page>, revision: u64) -> Option<Written> {
    let Page { mut items, cut: false, .. } = previous.unwrap_or_default() else { return None };
    let (previous, previous_b64) =
        items.pop().map_or((None, None), |item| (item.value, item.value_b64));
    Some(Written { previous, previous_b64, ..Written::at(revision) })
}
