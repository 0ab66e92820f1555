//! The simple transactions of cluster version 1. They are converted to [general
//! transactions](super::transaction), but keep their own limits and their own form of answer.

use std::collections::BTreeSet;

use crate::ops::failure::{ErrorCode, Failure};
use crate::ops::keys::{Delete, Get, Incr, Put, Range, Selection};
use crate::ops::request::Request;
pub use crate::ops::request::txn::{TXN_OPS_MAX, Txn};
use crate::ops::scan::{DeleteRange, Scan};
use crate::ops::span::Span;
use crate::ops::transaction::{Assign, Comparison, Step, Transaction};

impl Txn {
    /// Iterates over the operations of both branches.
    pub fn ops(&self) -> impl Iterator<Item = &Request> {
        self.then.iter().chain(&self.otherwise)
    }

    /// Checks the transaction's length, that its operations are allowed in a `txn`, and that
    /// neither branch stores a key twice.
    ///
    /// # Errors
    ///
    /// `too_large`; or `bad_request`, naming the key or the operation.
    pub fn check(&self) -> Result<(), Failure> {
        self.to_general().map(drop)
    }

    /// Validates this simple `txn` request as [`Self::check`] does, and converts it to a
    /// [`Transaction`], the form that also supports key ranges and nesting.
    #[doc(hidden)]
    pub fn to_general(&self) -> Result<Transaction, Failure> {
        if self.compares.len().max(self.ops().count()) > TXN_OPS_MAX {
            let message =
                format!("a txn is limited to {TXN_OPS_MAX} conditions and as many operations");
            return Err(Failure::new(ErrorCode::TooLarge, message));
        }
        let general = self.convert()?;
        check_stored_once(&general.then)?;
        check_stored_once(&general.otherwise)?;
        Ok(general)
    }

    fn convert(&self) -> Result<Transaction, Failure> {
        let steps = |ops: &[Request]| ops.iter().map(step_of).collect::<Result<_, _>>();
        let compares = self.compares.iter().cloned().map(Comparison::from).collect();
        Ok(Transaction { compares, then: steps(&self.then)?, otherwise: steps(&self.otherwise)? })
    }
}

/// Converts a simple `txn` request to a [`Transaction`], in which each operation becomes a step.
/// `get` and `list` become `scan` steps. Fails for an operation that a `txn` does not allow.
impl TryFrom<Txn> for Transaction {
    type Error = Failure;

    fn try_from(txn: Txn) -> Result<Self, Failure> {
        txn.convert()
    }
}

/// Converts one operation of a simple [`Txn`] to the equivalent step of a [`Transaction`].
impl TryFrom<Request> for Step {
    type Error = Failure;

    fn try_from(op: Request) -> Result<Self, Failure> {
        step_of(&op)
    }
}

fn check_stored_once(branch: &[Step]) -> Result<(), Failure> {
    let mut stored = BTreeSet::new();
    for step in branch {
        if let Step::Put(Assign { key, .. }) | Step::Incr(Incr { key, .. }) = step
            && !stored.insert(key)
        {
            let message = format!("{key} is written twice; a txn may write each key only once");
            return Err(Failure::bad_request(message));
        }
    }
    Ok(())
}

/// Converts one operation of a `txn` request to a transaction step. Fails if the operation sets an
/// option that is only allowed outside a `txn`: conditions, `acks`, a causal context or a read
/// level.
#[expect(clippy::wildcard_enum_match_arm, reason = "a txn takes no others, and never will")]
fn step_of(op: &Request) -> Result<Step, Failure> {
    let (takes, plain, step) = match op.clone() {
        Request::Put(Put { key, value, lease, previous, .. }) => {
            let plain = Put { lease, previous, ..Put::new(key.clone(), value.clone()) };
            let step = Assign { value: Some(value), lease, previous, ..Assign::new(key) };
            ("`key`, `value`, `lease` and `previous`", Request::Put(plain), Step::Put(step))
        }
        Request::Delete(Delete { selection, previous, .. }) => {
            let previous = previous && matches!(selection, Selection::Key(_));
            let plain = Delete { previous, ..Delete::new(selection.clone()) };
            let step = Step::DeleteRange(DeleteRange { span: selection.into(), previous });
            ("`key` and `previous`, or `prefix`", Request::Delete(plain), step)
        }
        Request::Get(Get { key, .. }) => {
            ("`key`", Request::Get(Get::new(key.clone())), Step::Scan(Scan::new(key.into())))
        }
        Request::List(Range { prefix, limit, .. }) => {
            let step = Scan { limit: limit.unwrap_or(0), ..Scan::new(Span::prefix(&prefix)) };
            let plain = Range { prefix, limit, ..Range::new() };
            ("`prefix` and `limit`", Request::List(plain), Step::Scan(step))
        }
        Request::Incr(Incr { key, delta, .. }) => {
            let plain = Incr { delta, ..Incr::new(key) };
            ("`key` and `delta`", Request::Incr(plain.clone()), Step::Incr(plain))
        }
        other => {
            let message = format!(
                "{} is not allowed in a txn; expected put, delete, get, list or incr",
                other.name()
            );
            return Err(Failure::bad_request(message));
        }
    };
    if plain == *op {
        return Ok(step);
    }
    Err(Failure::bad_request(format!("in a txn, {} accepts only {takes}", op.name())))
}
