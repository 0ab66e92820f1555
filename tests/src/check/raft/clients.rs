//! Checks that the answers to clients in raft mode are correct, and that their order agrees with
//! real time. The ledger is the checkers' record of all committed entries.
//!
//! 1. An acknowledged write is in the ledger at the reported revision. A write that definitely
//!    failed is not (pitfalls R12, D1).
//! 2. Linearizable (Herlihy and Wing 1990; Raft §8; pitfalls R3, R9, R10, R11): a read shows what
//!    the ledger has at the reported revision, and an operation that begins after another one has
//!    returned never has an earlier revision. Each answer carries its position in the total order
//!    of writes, so no search is needed.
//! 3. A stale read shows what was committed at its revision, and a process never goes back.
//!
//! This checker uses the ledger. [`distdb_store::check::linearizability`] uses only the answers.

use std::collections::BTreeMap;
use std::time::Duration;

use distdb_protocol::key::Key;
use distdb_protocol::ops::bytes::join;
use distdb_protocol::ops::fences::Fences;
use distdb_protocol::ops::reply::{Get, Item, List, OpDone, Reply, TxnDone};
use distdb_protocol::ops::request::Request;
use distdb_protocol::value::Value;
use distdb_store::kv::command::Tag;

use super::historical_reads;
use super::ledger::CommittedLedger;

/// A client's request, and its outcome.
#[derive(Debug)]
pub struct RecordedCall {
    /// The index of the client that made the call.
    pub caller: usize,
    /// The operation that the client requested.
    pub operation: ClientOperation,
    /// The lock and the lease that the client has made a write depend on.
    pub fences: Fences,
    /// The request ids of the call's attempts, if it has any. A client takes a new id after an
    /// attempt that definitely failed.
    pub tags: Vec<Tag>,
    /// The time of the first attempt.
    pub invoked: Duration,
    /// The outcome, as the client saw it.
    pub outcome: CallOutcome,
}

/// The operation that a client requests.
#[derive(Debug)]
pub enum ClientOperation {
    /// Stores a value.
    Put {
        /// The key to write.
        key: Key,
        /// The value, which is unique among all writes of the run.
        value: Value,
    },
    /// Deletes a key.
    Delete { key: Key },
    /// Moves an amount from one counter to another, in a transaction.
    Transfer {
        /// The key that is debited.
        from: Key,
        /// The key that is credited.
        to: Key,
    },
    /// Stores a value if the key has the expected one, and reads the key otherwise
    /// (compare-and-swap).
    Swap {
        /// The key to compare and write.
        key: Key,
        /// The expected value, or `None` if the key is expected to be absent.
        before: Option<Value>,
        /// The new value, which is unique among all writes of the run.
        value: Value,
    },
    /// Increments a key with a `once` id that all clients share, so its value must end up as 1.
    Once { key: Key },
    /// Requests a lock.
    Claim,
    /// Reads history: a past revision, a key's versions, a diff or a scan.
    Past(Request),
    /// Reads one key.
    Get {
        key: Key,
        /// Whether the client accepts a stale answer, instead of a linearizable one.
        is_stale: bool,
    },
    /// Lists the keys with a prefix.
    List {
        /// The prefix of the keys.
        prefix: String,
        /// Whether the client accepts a stale answer, instead of a linearizable one.
        is_stale: bool,
    },
}

/// The outcome of a request, as its client saw it.
#[derive(Debug)]
pub enum CallOutcome {
    /// The outcome is unknown: the operation may take effect at any time, or never.
    Nothing,
    /// The operation succeeded.
    Reply {
        /// The time at which the client got the reply.
        returned: Duration,
        /// The index of the machine that answered, and how often its process had been started.
        server: (usize, u64),
        /// The revision in the reply's header.
        revision: Option<u64>,
        /// The content of the reply.
        reply: Box<Reply>,
    },
    /// The operation certainly had no effect.
    Failure,
}

/// An answer that has its place in the order of revisions.
#[derive(Debug, Clone, Copy)]
struct TimedRevision {
    invoked: Duration,
    returned: Duration,
    revision: u64,
    /// A write is behind all that had returned before, and a read not before it.
    is_write: bool,
}

/// Whether the call, or an attempt that its client has replaced, was applied after all.
fn has_effect_despite_failure(ledger: &CommittedLedger, call: &RecordedCall) -> bool {
    // A claim whose time is up is given back.
    if matches!(call.operation, ClientOperation::Claim) {
        return false;
    }
    let has_failed = matches!(call.outcome, CallOutcome::Failure);
    let has_put =
        matches!(&call.operation, ClientOperation::Put { value, .. } if ledger.has_put(value));
    let mut failed_tags = call.tags.iter().rev().skip(usize::from(!has_failed));
    has_failed && has_put || failed_tags.any(|tag| ledger.has_executed(*tag))
}

pub(super) fn judge(ledger: &CommittedLedger, recorded: &[RecordedCall]) -> Result<(), String> {
    let mut stamped = Vec::new();
    let mut stale: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for one in recorded {
        if has_effect_despite_failure(ledger, one) {
            return Err(format!("it failed surely, and took effect: {one:?}"));
        }
        match &one.outcome {
            CallOutcome::Nothing | CallOutcome::Failure => {}
            CallOutcome::Reply { returned, server, revision, reply } => {
                let told = position_of(ledger, &one.operation, *revision, reply);
                let (revision, is_write) = told.map_err(|what| format!("{what}: {one:?}"))?;
                let invoked = one.invoked;
                let returned = *returned;
                if matches!(one.operation, ClientOperation::Claim | ClientOperation::Once { .. }) {
                    continue; // It may tell what was done long before.
                }
                if is_write && ledger.holders.is_late(one.fences, revision) {
                    return Err(format!("it took effect after its lock had passed on: {one:?}"));
                }
                if is_stale(&one.operation) {
                    // A long list is read as a job, so later reads may be answered before it.
                    let invoked = if let ClientOperation::List { .. } = one.operation {
                        invoked
                    } else {
                        returned
                    };
                    let read = TimedRevision { invoked, returned, revision, is_write };
                    stale.entry(*server).or_default().push(read);
                } else {
                    stamped.push(TimedRevision { invoked, returned, revision, is_write });
                }
            }
        }
    }
    judge_order(stamped)?;
    stale.into_values().try_for_each(judge_order)
}

fn is_stale(operation: &ClientOperation) -> bool {
    matches!(
        operation,
        ClientOperation::Get { is_stale: true, .. } | ClientOperation::List { is_stale: true, .. }
    )
}

/// The revision of an answer, and whether it is that of a write of its own.
fn position_of(
    ledger: &CommittedLedger,
    operation: &ClientOperation,
    revision: Option<u64>,
    reply: &Reply,
) -> Result<(u64, bool), String> {
    let state = revision.ok_or("no revision is told")?;
    if state > ledger.revision() {
        return Err(format!("revision {state} of {} is told", ledger.revision()));
    }
    match (operation, reply) {
        (ClientOperation::Put { key, value }, Reply::Put(put)) => {
            if ledger.value_at(key, put.revision) != Some(value)
                || !ledger.is_written_at(key, put.revision)
            {
                return Err(format!("revision {} is no such write", put.revision));
            }
            Ok((put.revision, true))
        }
        (ClientOperation::Transfer { from, to }, Reply::Txn(done)) => {
            if ![from, to].iter().all(|key| ledger.is_written_at(key, done.revision)) {
                return Err(format!("revision {} is no such transfer", done.revision));
            }
            Ok((done.revision, true))
        }
        (ClientOperation::Swap { key, before, value }, Reply::Txn(done)) => {
            judge_swap(ledger, (key, before.as_ref(), value), done)
        }
        (ClientOperation::Past(asked), _) => {
            historical_reads::judge(ledger, asked, reply, state).map(|()| (state, false))
        }
        (ClientOperation::Once { key }, Reply::Count(count)) => {
            if count.value != 1 || !ledger.is_written_at(key, count.written.revision) {
                return Err(format!("revision {} did not count it to 1", count.written.revision));
            }
            Ok((count.written.revision, true))
        }
        (ClientOperation::Claim, Reply::Claimed(claimed)) => {
            if !ledger.holders.was_granted(claimed.token) {
                return Err("nobody ever held it under that token".to_owned());
            }
            Ok((state, false))
        }
        (ClientOperation::Delete { key }, Reply::Delete(delete)) => {
            let is_there = ledger.value_at(key, delete.written.revision).is_some();
            let is_write = delete.deleted > 0;
            if is_there || is_write && !ledger.is_written_at(key, delete.written.revision) {
                return Err(format!("revision {} is no such removal", delete.written.revision));
            }
            Ok((delete.written.revision, is_write))
        }
        (ClientOperation::Get { key, .. }, Reply::Get(get)) => {
            if value_of(get.as_ref())?.as_ref() != ledger.value_at(key, state) {
                return Err(format!("revision {state} has {:?}", ledger.value_at(key, state)));
            }
            Ok((state, false))
        }
        (ClientOperation::List { prefix, .. }, Reply::List(List { items, .. })) => {
            let shown: Result<Vec<_>, String> =
                items.iter().map(|item| Ok((item.key.clone(), value(item)?))).collect();
            let held = ledger.range_at(prefix, state);
            let held: Vec<_> = held.map(|(k, v)| (k.clone(), Some(v.clone()))).collect();
            if shown? != held {
                return Err(format!("revision {state} has {held:?}"));
            }
            Ok((state, false))
        }
        _ => Err("it answers another question".to_owned()),
    }
}

pub(super) fn value_of(get: &Get) -> Result<Option<Value>, String> {
    get.item.as_ref().map_or(Ok(None), value)
}

/// A swap must succeed if the key had the expected value, and otherwise return the actual value.
fn judge_swap(
    ledger: &CommittedLedger,
    (key, before, value): (&Key, Option<&Value>, &Value),
    done: &TxnDone,
) -> Result<(u64, bool), String> {
    let held = ledger.value_at(key, done.revision - u64::from(done.succeeded));
    let is_so = match &done.results[..] {
        [OpDone::Put(_)] => ledger.value_at(key, done.revision) == Some(value),
        [OpDone::Get(get)] => value_of(get)?.as_ref() == held,
        _ => false,
    };
    if !is_so || done.succeeded != (held == before) {
        return Err(format!("{held:?} was there"));
    }
    Ok((done.revision, done.succeeded))
}

fn value(item: &Item) -> Result<Option<Value>, String> {
    join(item.value.clone(), item.value_b64.clone()).map_err(|failure| failure.to_string())
}

fn judge_order(stamped: Vec<TimedRevision>) -> Result<(), String> {
    let mut returns = stamped.clone();
    returns.sort_by_key(|one| one.returned);
    let mut invocations = stamped;
    invocations.sort_by_key(|one| one.invoked);
    let mut returned = returns.into_iter().peekable();
    let mut floor: Option<TimedRevision> = None;
    for one in invocations {
        while let Some(earlier) = returned.next_if(|earlier| earlier.returned < one.invoked) {
            if floor.is_none_or(|floor| earlier.revision > floor.revision) {
                floor = Some(earlier);
            }
        }
        let Some(floor) = floor else { continue };
        let is_behind =
            one.revision < floor.revision || one.is_write && one.revision == floor.revision;
        if is_behind {
            return Err(format!("{one:?} begins after {floor:?} has returned"));
        }
    }
    Ok(())
}
