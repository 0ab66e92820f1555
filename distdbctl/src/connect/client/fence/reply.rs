//! Converts the answer to a fenced transaction into the answer to the request that it has replaced.

use distdb_protocol::ops::failure::{Applied, ErrorCode, Failure};
use distdb_protocol::ops::reply::{
    Count, Delete, Get, List, OpDone, Reply, ReplyLine, TxnDone, Written,
};
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::scan::{Page, RangeDeleted};
use distdb_protocol::ops::transaction::{StepDone, Transacted};

/// The most keys that a list in a `txn` returns. The log's entries depend on it, so it is fixed.
const LIST_MAX: u64 = 1_000;

/// Returns how many keys a list in a `txn` returns at most. A `limit` of 0 means none was given.
pub(super) fn list_limit(limit: u64) -> u64 {
    if limit == 0 { LIST_MAX } else { limit.min(LIST_MAX) }
}

/// Rewrites `line`, the answer to the fenced form of `original`, as the node would have answered
/// `original`. A failure and an unreadable line stay as they are.
pub(in crate::connect::client) fn in_original_form(original: &Request, line: Vec<u8>) -> Vec<u8> {
    if !matches!(original, Request::Incr(_) | Request::DeleteRange(_) | Request::Txn(_)) {
        return line;
    }
    let Ok(ReplyLine { id, header, result: Some(done), .. }) = serde_json::from_slice(&line) else {
        return line;
    };
    // A `txn` whose answer is too long is refused, but a general transaction truncates its answer.
    let outcome = to_reply(original, done).ok_or_else(|| {
        let message = "the transaction was applied, but its reply would exceed 2.5 MiB";
        let failure = Failure::new(ErrorCode::TooLarge, message);
        Failure { applied: Some(Applied::Yes), ..failure.with_hint("read the keys separately") }
    });
    let mut restored = Vec::new();
    ReplyLine::new(id, header, outcome).append_to(&mut restored);
    restored.extend(line.last().filter(|last| **last == b'\n'));
    restored
}

/// Returns `None` if `done` lacks a part of the answer to `original`.
fn to_reply(original: &Request, done: Transacted) -> Option<Reply> {
    let Transacted { succeeded, mut results, revision, duplicate, .. } = done;
    if let Request::Txn(txn) = original {
        let ops = if succeeded { &txn.then } else { &txn.otherwise };
        let results = ops.iter().zip(results).map(|(op, done)| to_op_done(op, done, revision));
        let results = results.collect::<Option<_>>()?;
        return Some(Reply::Txn(TxnDone { succeeded, results, revision, duplicate }));
    }
    match results.pop()? {
        StepDone::Incr { value } => {
            let written = Written { duplicate, ..Written::at(revision) };
            Some(Reply::Count(Count { value, written }))
        }
        StepDone::DeleteRange { deleted, previous } => {
            let done = RangeDeleted::from_fields(deleted, previous, revision, duplicate);
            Some(Reply::RangeDeleted(done))
        }
        StepDone::Put { .. } | StepDone::Scan(_) | StepDone::Transact { .. } => None,
    }
}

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
