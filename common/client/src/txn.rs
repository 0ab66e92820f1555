//! The builders and results of transactions.

use std::fmt::Display;

use distdb_protocol::client::{Error, txn};
use distdb_protocol::identity::LeaseId;
use distdb_protocol::ops::compare::{Relation, Target};
use distdb_protocol::ops::failure::{Applied, ErrorCode};
use distdb_protocol::ops::keys::Incr;
use distdb_protocol::ops::number::NumberError;
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::ops::scan::{DeleteRange, Page, Scan};
use distdb_protocol::ops::span::Span;
use distdb_protocol::ops::transaction::{Assign, Comparison, Step, StepDone, Transaction};

use crate::key_value::{
    Entry, Put, Written, invalid, to_deleted_prefix, to_idempotency_key, to_key, to_prefix,
    to_value,
};

/// A transaction: conditions, and two branches of operations of which one is applied atomically.
///
/// If all conditions hold, the operations of [`Txn::then`] are applied; if not, those of
/// [`Txn::otherwise`]. All writes of a transaction get the same revision.
///
/// A `Txn` converts into an [`Op`], so transactions can be nested. All conditions see the state
/// before the outermost transaction.
///
/// # Examples
///
/// ```no_run
/// use distdb_client::{Client, Compare, Op, Relation, Txn};
///
/// # fn main() -> Result<(), distdb_client::Error> {
/// # let client = Client::connect("control.sock")?;
/// let txn = Txn::new()
///     .when(Compare::value("active", Relation::Equal, "blue"))
///     .then(Op::put("active", "green"))
///     .then(Op::incr("switches", 1))
///     .otherwise(Op::get("active"));
/// if !client.txn(txn)?.succeeded {
///     println!("somebody else has switched");
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone, Default)]
#[must_use]
pub struct Txn {
    compares: Vec<Compare>,
    then: Vec<Op>,
    otherwise: Vec<Op>,
    requirements: TxnRequirements,
    once: Option<String>,
}

impl Txn {
    /// Creates an empty transaction.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a condition, which must hold for the operations of [`Txn::then`] to be applied.
    pub fn when(mut self, compare: Compare) -> Self {
        self.compares.push(compare);
        self
    }

    /// Adds an operation that is applied if all conditions hold.
    pub fn then(mut self, op: impl Into<Op>) -> Self {
        self.then.push(op.into());
        self
    }

    /// Adds an operation that is applied if any condition does not hold.
    pub fn otherwise(mut self, op: impl Into<Op>) -> Self {
        self.otherwise.push(op.into());
        self
    }

    /// Protects the transaction with `token`, the fencing token of a lock.
    ///
    /// If the lock has since passed to a later holder, neither branch is applied. The transaction
    /// then fails with the same error as a write with [`Put::fence`].
    ///
    /// A token on any `Put` or nested `Txn` inside the transaction also protects all of it,
    /// whichever branch runs. If these tokens are not all equal, the transaction is refused.
    pub fn fence(mut self, token: u64) -> Self {
        self.requirements.fences.push(token);
        self
    }

    /// Sets an idempotency key, as [`Put::once`] does. A repeat returns the first result.
    ///
    /// Only the outermost transaction can have one.
    pub fn once(self, id: &str) -> Self {
        Self { once: Some(id.to_owned()), ..self }
    }

    /// Returns the call to send, and the [`Transaction`] that is needed to interpret its answer.
    /// Also returns the prefixes that it deletes.
    pub(crate) fn into_call(self) -> Result<(Transaction, Call, Vec<String>), Error> {
        let once = self.once.as_deref().map(to_idempotency_key).transpose()?;
        let (transaction, requirements) = self.build()?;
        let TxnRequirements { has_bounds, mut fences, deleted_prefixes } = requirements;
        fences.dedup();
        if let [one, other, ..] = *fences {
            let why = format!("a transaction takes one fencing token, but has {one} and {other}");
            return Err(invalid(ErrorCode::BadRequest, why));
        }
        let request = txn::request(&transaction, has_bounds, fences.pop())?;
        Ok((transaction, Call { once, ..Call::new(request) }, deleted_prefixes))
    }

    fn build(self) -> Result<(Transaction, TxnRequirements), Error> {
        let mut transaction = Transaction::new();
        let mut all = self.requirements;
        transaction.compares =
            self.compares.into_iter().map(|compare| compare.0).collect::<Result<_, _>>()?;
        for (ops, steps) in
            [(self.then, &mut transaction.then), (self.otherwise, &mut transaction.otherwise)]
        {
            for op in ops {
                let (step, TxnRequirements { has_bounds, fences, deleted_prefixes }) = op.0?;
                all.has_bounds |= has_bounds;
                all.fences.extend(fences);
                all.deleted_prefixes.extend(deleted_prefixes);
                steps.push(step);
            }
        }
        Ok((transaction, all))
    }
}

/// The features that a transaction uses anywhere inside it: key ranges and fencing tokens. They
/// decide whether it is sent as a `txn`, `transact` or `transact_fenced` request.
#[derive(Debug, Clone, Default)]
struct TxnRequirements {
    /// Whether any operation gives a key range by its start and end. The protocol's simple `txn`
    /// request has only keys and prefixes. So a `transact` request is used instead, even if the
    /// range happens to equal a prefix.
    has_bounds: bool,
    fences: Vec<u64>,
    /// The prefixes of [`Op::delete_prefix`], which are checked before the transaction is sent.
    deleted_prefixes: Vec<String>,
}

/// A condition of a [`Txn`].
///
/// For a key that does not exist, the version and both revisions count as 0, and every comparison
/// of its value is false.
#[derive(Debug, Clone)]
pub struct Compare(Result<Comparison, Error>);

impl Compare {
    /// Creates a condition that compares the key's value with `value`, byte by byte.
    ///
    /// By their bytes, 10 is less than 9. So the transaction is refused if `relation` is an order
    /// and `value` is a number: use [`Compare::number`] or [`Compare::bytes`].
    pub fn value(key: &str, relation: Relation, value: impl AsRef<[u8]>) -> Self {
        let target = to_value(value.as_ref()).and_then(|value| {
            if txn::orders_number_as_bytes(relation, &value) {
                let why = format!("the condition on {key:?} compares bytes, so 10 is less than 9");
                let hint = "use the method number of Compare, or bytes if you mean that order";
                return Err(invalid(ErrorCode::BadRequest, why).with_hint(hint));
            }
            Ok(Target::Value(value))
        });
        Self::new(key, relation, target)
    }

    /// Like [`Compare::value`], but also orders a number by its bytes.
    pub fn bytes(key: &str, relation: Relation, value: impl AsRef<[u8]>) -> Self {
        Self::new(key, relation, to_value(value.as_ref()).map(Target::Value))
    }

    /// Creates a condition that compares the key's value with a decimal `number`, without rounding.
    ///
    /// A key that does not exist counts as 0. If the key's value is not a number, the transaction
    /// fails, and neither branch is applied.
    pub fn number(key: &str, relation: Relation, number: impl Display) -> Self {
        let number = number.to_string().parse();
        let number = number.map_err(|error: NumberError| invalid(ErrorCode::BadRequest, error));
        Self::new(key, relation, number.map(Target::Number))
    }

    /// Creates a condition on the key's version: the number of writes since it was created.
    pub fn version(key: &str, relation: Relation, version: u64) -> Self {
        Self::new(key, relation, Ok(Target::Version(version)))
    }

    /// Creates a condition on the revision at which the key was created.
    pub fn create_revision(key: &str, relation: Relation, revision: u64) -> Self {
        Self::new(key, relation, Ok(Target::Create(revision)))
    }

    /// Creates a condition on the revision at which the key was last written.
    pub fn mod_revision(key: &str, relation: Relation, revision: u64) -> Self {
        Self::new(key, relation, Ok(Target::Mod(revision)))
    }

    /// Creates a condition that holds if the key exists.
    pub fn exists(key: &str) -> Self {
        Self::version(key, Relation::Greater, 0)
    }

    /// Creates a condition that holds if the key does not exist.
    pub fn absent(key: &str) -> Self {
        Self::version(key, Relation::Equal, 0)
    }

    /// Extends the condition to every key from its own key up to, but not including, `end`.
    ///
    /// If that range has no keys, the condition is evaluated as for one key that does not exist.
    #[must_use]
    pub fn up_to(self, end: &str) -> Self {
        self.widened(|start| between(start, end))
    }

    /// Extends the condition to every key that begins with the condition's own key.
    #[must_use]
    pub fn as_prefix(self) -> Self {
        self.widened(Span::prefix)
    }

    fn widened(mut self, span: impl FnOnce(&str) -> Span) -> Self {
        if let Ok(comparison) = &mut self.0
            && let Some(key) = comparison.span.key()
        {
            comparison.span = span(key.as_str());
        }
        self
    }

    fn new(key: &str, relation: Relation, target: Result<Target, Error>) -> Self {
        Self(to_key(key).and_then(|key| Ok(Comparison::new(key.into(), relation, target?))))
    }
}

/// An operation in a branch of a [`Txn`].
///
/// A [`Put`] converts into an `Op`, but may use only the options `lease`, `previous` and `fence`;
/// with any other, the transaction is refused. Use [`Txn::when`] for conditions.
#[derive(Debug, Clone)]
pub struct Op(Result<(Step, TxnRequirements), Error>);

pub(crate) fn between(start: &str, end: &str) -> Span {
    Span::bounded("", Some(start), Some(end))
}

pub(crate) fn to_deleted_range(start: &str, end: &str) -> Result<Span, Error> {
    if start.is_empty() || end.is_empty() {
        let why = "the start and the end of a range to delete must not be empty";
        let hint = r#"to delete from the first key on, start at "\0""#;
        return Err(invalid(ErrorCode::BadRequest, why).with_hint(hint));
    }
    Ok(between(start, end))
}

impl Op {
    /// Creates an operation that stores `value` under `key`.
    pub fn put(key: &str, value: impl AsRef<[u8]>) -> Self {
        Put::new(key, value).into()
    }

    /// Creates an operation that reads `key`.
    pub fn get(key: &str) -> Self {
        Self::new(to_key(key).map(|key| Step::Scan(Scan::new(key.into()))))
    }

    /// Creates an operation that reads the keys that begin with `prefix`.
    ///
    /// [`OpResult::List`] says whether the list was truncated.
    pub fn list(prefix: &str) -> Self {
        Self::new(to_prefix(prefix).map(|prefix| Step::Scan(Scan::new(Span::prefix(&prefix)))))
    }

    /// Creates an operation that removes `key`.
    pub fn delete(key: &str) -> Self {
        Self::new(to_key(key).map(|key| Step::DeleteRange(DeleteRange::new(key.into()))))
    }

    /// Creates an operation that removes all keys that begin with `prefix`.
    ///
    /// The transaction is refused if `prefix` is `""` or `"/"`, which usually come from an empty
    /// variable. Use [`Op::delete_all`] or [`Op::delete_range`] for those keys.
    /// So it is if the prefix is ambiguous, as for
    /// [`Client::delete_prefix`](crate::Client::delete_prefix).
    pub fn delete_prefix(prefix: &str) -> Self {
        Self(to_deleted_prefix(prefix).map(|prefix| {
            let step = Step::DeleteRange(DeleteRange::new(Span::prefix(&prefix)));
            (step, TxnRequirements { deleted_prefixes: vec![prefix], ..TxnRequirements::default() })
        }))
    }

    /// Creates an operation that removes all keys in raft mode.
    pub fn delete_all() -> Self {
        Self::new(Ok(Step::DeleteRange(DeleteRange::new(Span::prefix("")))))
    }

    /// Creates an operation that adds `delta` to the integer stored under `key`.
    pub fn incr(key: &str, delta: i64) -> Self {
        Self::new(to_key(key).map(|key| Step::Incr(Incr { delta, ..Incr::new(key) })))
    }

    /// Creates an operation that reads the keys from `start` up to, but not including, `end`.
    pub fn list_range(start: &str, end: &str) -> Self {
        Self::bounded(Ok(Step::Scan(Scan::new(between(start, end)))))
    }

    /// Creates an operation that removes the keys from `start` up to, but not including, `end`.
    ///
    /// The transaction is refused if `start` or `end` is empty, or if the range has a key in
    /// causal or broadcast mode.
    pub fn delete_range(start: &str, end: &str) -> Self {
        Self::bounded(to_deleted_range(start, end).map(DeleteRange::new).map(Step::DeleteRange))
    }

    /// Creates an operation that replaces the value of an existing key, and keeps its lease.
    pub fn put_keeping_lease(key: &str, value: impl AsRef<[u8]>) -> Self {
        Self::new(to_key(key).map(Assign::new).and_then(|mut put| {
            put.value = Some(to_value(value.as_ref())?);
            put.keep_lease = true;
            Ok(Step::Put(put))
        }))
    }

    /// Creates an operation that attaches an existing key to `lease`, and keeps its value.
    ///
    /// `None` detaches the key from its lease.
    pub fn set_lease(key: &str, lease: Option<LeaseId>) -> Self {
        Self::new(to_key(key).map(Assign::new).map(|mut put| {
            put.keep_value = true;
            put.lease = lease;
            Step::Put(put)
        }))
    }

    fn new(step: Result<Step, Error>) -> Self {
        Self(step.map(|step| (step, TxnRequirements::default())))
    }

    fn bounded(step: Result<Step, Error>) -> Self {
        let requirements = TxnRequirements { has_bounds: true, ..TxnRequirements::default() };
        Self(step.map(|step| (step, requirements)))
    }
}

impl From<Txn> for Op {
    fn from(txn: Txn) -> Self {
        if txn.once.is_some() {
            return Self(Err(invalid(
                ErrorCode::BadRequest,
                "a nested txn does not accept `once`",
            )));
        }
        Self(txn.build().and_then(|(inner, requirements)| {
            inner.check()?;
            Ok((Step::Transact(inner), requirements))
        }))
    }
}

impl From<Put> for Op {
    fn from(put: Put) -> Self {
        Self(put.0.and_then(|(mut put, once)| {
            if once.is_some() {
                return Err(invalid(ErrorCode::BadRequest, "in a txn, put does not accept `once`"));
            }
            let fences = put.conditions.fence.take().into_iter().collect();
            Ok((
                Request::Put(put).try_into()?,
                TxnRequirements { fences, ..TxnRequirements::default() },
            ))
        }))
    }
}

/// The result of a [`Txn`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
#[must_use = "a transaction whose conditions do not hold is no error: check `succeeded`"]
pub struct TxnResult {
    /// Whether all conditions held, so that the operations of [`Txn::then`] were applied.
    pub succeeded: bool,
    /// The revision of the transaction's writes, or the latest revision if it wrote nothing.
    pub revision: u64,
    /// The result of each operation of the branch that was applied, in order.
    pub results: Vec<OpResult>,
}

/// The result of an [`Op`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum OpResult {
    /// The result of a put.
    Put(Written),
    /// The entry that [`Op::get`] has read, or `None` if the key does not exist.
    Get(Option<Entry>),
    /// The entries that a list operation has read. `more` is true if the result was cut short, and
    /// the range has further keys.
    List { entries: Vec<Entry>, more: bool },
    /// The number of keys that were removed.
    Delete(u64),
    /// The value of the key after [`Op::incr`].
    Incr(i64),
    /// The result of a nested transaction.
    Txn(TxnResult),
    /// The operation was applied, but the value that it read did not fit into the answer. To get
    /// the value, read the key at `revision`.
    TooLong { revision: u64 },
}

impl TxnResult {
    /// Parses `line`, the node's answer to a transaction. `sent` and `request` must come from
    /// [`Txn::into_call`].
    pub(crate) fn of(sent: &Transaction, request: &Request, line: &[u8]) -> Result<Self, Error> {
        let done = txn::result(request, line).map_err(|error| {
            error.with_applied(if request.may_change() { Applied::Unknown } else { Applied::No })
        })?;
        Ok(Self::of_steps(sent, (done.succeeded, done.results), done.revision))
    }

    fn of_steps(
        sent: &Transaction,
        (succeeded, done): (bool, Vec<StepDone>),
        revision: u64,
    ) -> Self {
        let first = |page: Page| page.items.into_iter().next().map(Entry::of);
        let result = |(step, done): (&Step, StepDone)| match (step, done) {
            (Step::Scan(Scan { span: Span::Range { .. }, .. }), StepDone::Scan(page)) => {
                let entries = page.items.into_iter().map(Entry::of).collect();
                OpResult::List { entries, more: page.more }
            }
            (_, StepDone::Scan(page) | StepDone::Put { previous: Some(page) }) if page.cut => {
                OpResult::TooLong { revision: page.revision.unwrap_or(revision) }
            }
            (_, StepDone::Scan(page)) => OpResult::Get(first(page)),
            (_, StepDone::Put { previous }) => {
                let previous = previous.and_then(first).map(|entry| entry.value);
                OpResult::Put(Written { revision, previous })
            }
            (_, StepDone::DeleteRange { deleted, .. }) => OpResult::Delete(deleted),
            (_, StepDone::Incr { value }) => OpResult::Incr(value),
            (_, StepDone::Transact { succeeded, results }) => {
                let inner = if let Step::Transact(inner) = step { inner } else { sent };
                OpResult::Txn(Self::of_steps(inner, (succeeded, results), revision))
            }
        };
        let results = sent.branch(succeeded).iter().zip(done).map(result).collect();
        Self { succeeded, revision, results }
    }
}
