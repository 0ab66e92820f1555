//! Converts transactions between their general form, which clients build and read, and the
//! operation that is sent. The older operation `txn` is sent where possible, because scripts
//! rely on its JSON and its limits.

use crate::client::{Error, decode};
use crate::ops::compare::{Compare, Relation};
use crate::ops::failure::Failure;
use crate::ops::fenced::FencedTransaction;
use crate::ops::keys::{Delete, Put, Range, Selection};
use crate::ops::number::Number;
use crate::ops::reply::{Item, OpDone, TxnDone, Written};
use crate::ops::request::Request;
use crate::ops::scan::{DeleteRange, Page, Scan};
use crate::ops::span::Span;
use crate::ops::transaction::{Assign, Comparison, Step, StepDone, Transacted, Transaction};
use crate::ops::txn::Txn;
use crate::value::Value;

/// Builds the request for `transaction`, choosing one of three operations:
/// - `txn` where possible. It is the most limited, but all daemons support it.
/// - `transact_fenced` if there is a fencing token (`fence`).
/// - `transact` otherwise.
///
/// Set `has_bounds` if the user gave a key range by its start and end. Then `txn` is never chosen,
/// even if the range happens to equal a prefix, so its size limits don't apply.
///
/// # Errors
///
/// If the transaction is invalid, or exceeds the limits of the chosen operation.
pub fn request(
    transaction: &Transaction,
    has_bounds: bool,
    fence: Option<u64>,
) -> Result<Request, Failure> {
    if !has_bounds
        && fence.is_none()
        && let Some(txn) = to_txn(transaction)
    {
        return txn.check().map(|()| Request::Txn(txn));
    }
    transaction.check()?;
    Ok(match fence {
        None => Request::Transact(transaction.clone()),
        Some(_) => Request::TransactFenced(FencedTransaction {
            fence,
            ..FencedTransaction::new(transaction.clone())
        }),
    })
}

/// Whether a condition compares a key's bytes with a number by `<`, `>`, `<=` or `>=`. By their
/// bytes, 10 is less than 9, so the user probably meant a numeric comparison.
pub fn orders_number_as_bytes(relation: Relation, value: &Value) -> bool {
    !matches!(relation, Relation::Equal | Relation::NotEqual) && Number::is_valid(value.as_bytes())
}

/// Returns the ranges that `request` may delete, for which the node skips keys outside raft mode. The
/// range of all keys is left out, because it means all those in raft mode.
pub fn deleted_ranges(request: &Request) -> Vec<Span> {
    fn add(transaction: &Transaction, spans: &mut Vec<Span>) {
        for step in transaction.then.iter().chain(&transaction.otherwise) {
            if let Step::Transact(inner) = step {
                add(inner, spans);
            } else if let Step::DeleteRange(DeleteRange { span, .. }) = step
                && span.bounds().is_ok_and(|(start, end)| !start.is_empty() || end.is_some())
            {
                spans.push(span.clone());
            }
        }
    }
    let mut spans = Vec::new();
    // The node refuses a `txn` that concerns another mode.
    if !matches!(request, Request::Txn(_))
        && let Some(transaction) = general(request)
    {
        add(&transaction, &mut spans);
    }
    spans
}

/// Extracts the [`Transaction`] from a `txn`, `transact` or `transact_fenced` request. Returns
/// `None` if `request` is not a valid transaction.
#[expect(clippy::wildcard_enum_match_arm, reason = "the others are no transactions")]
pub fn general(request: &Request) -> Option<Transaction> {
    match request {
        Request::Txn(txn) => txn.clone().try_into().ok(),
        Request::Transact(transaction) => Some(transaction.clone()),
        Request::TransactFenced(fenced) => Some(fenced.transaction.clone()),
        _ => None,
    }
}

/// Parses `line`, the answer to the transaction `request`.
///
/// An answer to the older, simpler operation `txn` is converted to the format of `transact`, so
/// callers handle only one format.
///
/// # Errors
///
/// If the line reports a failure, or can't be parsed.
pub fn result(request: &Request, line: &[u8]) -> Result<Transacted, Error> {
    let Request::Txn(txn) = request else { return decode::result(line) };
    let TxnDone { succeeded, results, revision, duplicate } = decode::result(line)?;
    let ops = if succeeded { &txn.then } else { &txn.otherwise };
    let results = ops.iter().zip(results).map(|(op, done)| to_step_done(op, done)).collect();
    Ok(Transacted { succeeded, results, revision, duplicate })
}

/// Converts a transaction to the older, more limited operation `txn`.
/// Returns `None` if `txn` can't express the transaction.
fn to_txn(Transaction { compares, then, otherwise }: &Transaction) -> Option<Txn> {
    let compare = |Comparison { span, relation, target }: &Comparison| {
        Some(Compare { key: span.key()?.clone(), relation: *relation, target: target.clone() })
    };
    let ops = |steps: &[Step]| steps.iter().map(op_of).collect::<Option<_>>();
    let compares = compares.iter().map(compare).collect::<Option<_>>()?;
    Some(Txn { compares, then: ops(then)?, otherwise: ops(otherwise)? })
}

fn op_of(step: &Step) -> Option<Request> {
    let selection = |span| match span {
        Span::Key(key) => Some(Selection::Key(key)),
        Span::Range { start, .. } => Some(Selection::Prefix(start)),
        Span::Bytes { .. } => None,
    };
    let op = match step.clone() {
        Step::Put(Assign { key, value, lease, previous, .. }) => {
            Request::Put(Put { lease, previous, ..Put::new(key, value?) })
        }
        Step::DeleteRange(DeleteRange { span, previous }) => {
            Request::Delete(Delete { previous, ..Delete::new(selection(span)?) })
        }
        Step::Scan(Scan { span, .. }) => match selection(span)? {
            Selection::Key(key) => Request::get(key, None),
            Selection::Prefix(prefix) => Request::List(Range { prefix, ..Range::new() }),
        },
        Step::Incr(incr) => Request::Incr(incr),
        Step::Transact(_) => return None,
    };
    // Use the converted operation only if converting it back gives the original step. Otherwise the
    // step has an option that the older `txn` format can't express.
    (Step::try_from(op.clone()).as_ref() == Ok(step)).then_some(op)
}

/// Converts the result of one step of a `txn` request to the richer result type of `transact`.
///
/// `txn` reports less, so some fields stay unset. A key's previous value has no revisions, and a
/// truncated list has no `revision` at which to read the rest.
fn to_step_done(op: &Request, done: OpDone) -> StepDone {
    let page = |item: Option<Item>| Page { items: item.into_iter().collect(), ..Page::default() };
    let previous = |Written { previous: value, previous_b64: value_b64, .. }| {
        let key = op.key().filter(|_| value.is_some() || value_b64.is_some())?;
        Some(page(Some(Item { value, value_b64, ..Item::new(key.clone(), None, 0, 0, 0) })))
    };
    match done {
        OpDone::Put(written) => StepDone::Put { previous: previous(written) },
        OpDone::Delete(delete) => {
            StepDone::DeleteRange { deleted: delete.deleted, previous: previous(delete.written) }
        }
        OpDone::Get(get) => StepDone::Scan(page(get.item)),
        OpDone::List(list) => {
            let count = Some(list.items.len() as u64);
            let cut = list.more && !matches!(op, Request::List(range) if range.limit == count);
            StepDone::Scan(Page { items: list.items, more: list.more, cut, ..Page::default() })
        }
        OpDone::Incr(count) => StepDone::Incr { value: count.value },
    }
}
