//! Transactions.

use distdb_protocol::client::{Error, txn};
use distdb_protocol::identity::LeaseId;
use distdb_protocol::ops::compare::{Relation, Target};
use distdb_protocol::ops::failure::{Applied, ErrorCode};
use distdb_protocol::ops::keys::Incr;
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::scan::{DeleteRange, Page, Scan};
use distdb_protocol::ops::span::Span;
use distdb_protocol::ops::transaction::{Assign, Comparison, Step, StepDone, Transaction};

use crate::key_value::{Entry, Put, Written, invalid, to_key, to_prefix, to_value};

/// Operations that are applied together, at one revision, if all conditions hold. If one does not,
/// the other branch is applied. A `Txn` converts into an [`Op`], so transactions can be nested; all
/// conditions see the state before the outermost. Nesting, ranges and puts that keep a value or a
/// lease need cluster version 2.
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
}

impl Txn {
    /// An empty transaction.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a condition.
    pub fn when(mut self, compare: Compare) -> Self {
        self.compares.push(compare);
        self
    }

    /// Adds an operation for the case that all conditions hold.
    pub fn then(mut self, op: impl Into<Op>) -> Self {
        self.then.push(op.into());
        self
    }

    /// Adds an operation for the case that a condition does not hold.
    pub fn otherwise(mut self, op: impl Into<Op>) -> Self {
        self.otherwise.push(op.into());
        self
    }

    /// Applies neither branch, and fails as a fenced [`Put`] does, if somebody has got the lock after
    /// the holder of this token. It needs cluster version 3.
    ///
    /// The fence of a `Put` or a nested `Txn`, in either branch, does the same to the whole
    /// transaction. Different tokens in one transaction are refused.
    pub fn fence(mut self, token: u64) -> Self {
        self.requirements.fences.push(token);
        self
    }

    /// The transaction's general form, and the request for that.
    pub(crate) fn into_request(self) -> Result<(Transaction, Request), Error> {
        let (transaction, TxnRequirements { has_bounds, mut fences }) = self.build()?;
        fences.dedup();
        if let [one, other, ..] = *fences {
            let why = format!("a transaction takes one fencing token, but has {one} and {other}");
            return Err(invalid(ErrorCode::BadRequest, why));
        }
        let request = txn::request(&transaction, has_bounds, fences.pop())?;
        Ok((transaction, request))
    }

    fn build(self) -> Result<(Transaction, TxnRequirements), Error> {
        let mut it = Transaction::new();
        let mut all = self.requirements;
        it.compares = self.compares.into_iter().map(|it| it.0).collect::<Result<_, _>>()?;
        for (ops, steps) in [(self.then, &mut it.then), (self.otherwise, &mut it.otherwise)] {
            for op in ops {
                let (step, TxnRequirements { has_bounds, fences }) = op.0?;
                all.has_bounds |= has_bounds;
                all.fences.extend(fences);
                steps.push(step);
            }
        }
        Ok((it, all))
    }
}

/// What a part of a transaction requires of the whole request.
#[derive(Debug, Clone, Default)]
struct TxnRequirements {
    /// Whether it names a range by its bounds.
    has_bounds: bool,
    fences: Vec<u64>,
}

/// A condition of a [`Txn`]. For a key that does not exist the numbers are 0, and no comparison of
/// values holds.
#[derive(Debug, Clone)]
pub struct Compare(Result<Comparison, Error>);

impl Compare {
    /// Compares the key's value, byte by byte.
    pub fn value(key: &str, relation: Relation, value: impl AsRef<[u8]>) -> Self {
        Self::new(key, relation, to_value(value.as_ref()).map(Target::Value))
    }

    /// Compares the number of writes since the key was created.
    pub fn version(key: &str, relation: Relation, version: u64) -> Self {
        Self::new(key, relation, Ok(Target::Version(version)))
    }

    /// Compares the revision that created the key.
    pub fn create_revision(key: &str, relation: Relation, revision: u64) -> Self {
        Self::new(key, relation, Ok(Target::Create(revision)))
    }

    /// Compares the revision of the key's last write.
    pub fn mod_revision(key: &str, relation: Relation, revision: u64) -> Self {
        Self::new(key, relation, Ok(Target::Mod(revision)))
    }

    /// The key exists.
    pub fn exists(key: &str) -> Self {
        Self::version(key, Relation::Greater, 0)
    }

    /// The key does not exist.
    pub fn absent(key: &str) -> Self {
        Self::version(key, Relation::Equal, 0)
    }

    /// Makes it a condition for each key from its key up to, but not including, `end`. An empty
    /// range counts as one missing key.
    #[must_use]
    pub fn up_to(self, end: &str) -> Self {
        self.widened(|start| between(start, end))
    }

    /// Makes it a condition for each key that begins with its key.
    #[must_use]
    pub fn as_prefix(self) -> Self {
        self.widened(Span::prefix)
    }

    fn widened(mut self, span: impl FnOnce(&str) -> Span) -> Self {
        if let Ok(it) = &mut self.0
            && let Some(key) = it.span.key()
        {
            it.span = span(key.as_str());
        }
        self
    }

    fn new(key: &str, relation: Relation, target: Result<Target, Error>) -> Self {
        Self(to_key(key).and_then(|key| Ok(Comparison::new(key.into(), relation, target?))))
    }
}

/// An operation of a [`Txn`]. A [`Put`] with `lease`, `previous` or `fence` converts into one; with
/// any other option, the transaction is refused. Use [`Txn::when`] for conditions.
#[derive(Debug, Clone)]
pub struct Op(Result<(Step, TxnRequirements), Error>);

pub(crate) fn between(start: &str, end: &str) -> Span {
    Span::bounded("", Some(start), Some(end))
}

impl Op {
    /// Stores a value.
    pub fn put(key: &str, value: impl AsRef<[u8]>) -> Self {
        Put::new(key, value).into()
    }

    /// Reads a key.
    pub fn get(key: &str) -> Self {
        Self::new(to_key(key).map(|key| Step::Scan(Scan::new(key.into()))))
    }

    /// Reads the keys with a prefix. [`OpResult::List`] says whether the list was cut.
    pub fn list(prefix: &str) -> Self {
        Self::new(to_prefix(prefix).map(|it| Step::Scan(Scan::new(Span::prefix(&it)))))
    }

    /// Removes a key.
    pub fn delete(key: &str) -> Self {
        Self::new(to_key(key).map(|key| Step::DeleteRange(DeleteRange::new(key.into()))))
    }

    /// Removes all keys with a prefix. **An empty prefix removes all keys** in raft mode.
    pub fn delete_prefix(prefix: &str) -> Self {
        let span = to_prefix(prefix).map(|prefix| Span::prefix(&prefix));
        Self::new(span.map(DeleteRange::new).map(Step::DeleteRange))
    }

    /// Adds to a number.
    pub fn incr(key: &str, delta: i64) -> Self {
        Self::new(to_key(key).map(|key| Step::Incr(Incr { delta, ..Incr::new(key) })))
    }

    /// Reads the keys from `start` up to, but not including, `end`.
    pub fn list_range(start: &str, end: &str) -> Self {
        Self::bounded(Step::Scan(Scan::new(between(start, end))))
    }

    /// Removes the keys from `start` up to, but not including, `end`.
    pub fn delete_range(start: &str, end: &str) -> Self {
        Self::bounded(Step::DeleteRange(DeleteRange::new(between(start, end))))
    }

    /// Stores a value under a key that exists, and keeps its lease.
    pub fn put_keeping_lease(key: &str, value: impl AsRef<[u8]>) -> Self {
        Self::new(to_key(key).map(Assign::new).and_then(|mut put| {
            put.value = Some(to_value(value.as_ref())?);
            put.keep_lease = true;
            Ok(Step::Put(put))
        }))
    }

    /// Gives a key that exists another lease, or none, and keeps its value.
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

    fn bounded(step: Step) -> Self {
        Self(Ok((step, TxnRequirements { has_bounds: true, ..TxnRequirements::default() })))
    }
}

impl From<Txn> for Op {
    fn from(txn: Txn) -> Self {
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
pub struct TxnResult {
    /// Whether all conditions held.
    pub succeeded: bool,
    /// The revision of its writes; if it wrote nothing, the latest.
    pub revision: u64,
    /// One for each operation of the branch that was applied.
    pub results: Vec<OpResult>,
}

/// The result of an [`Op`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum OpResult {
    Put(Written),
    Get(Option<Entry>),
    /// The keys, and whether there are more than a transaction returns.
    List {
        entries: Vec<Entry>,
        more: bool,
    },
    /// The number of keys that were removed.
    Delete(u64),
    /// The new number.
    Incr(i64),
    /// A nested transaction.
    Txn(TxnResult),
    /// The operation was applied, but the answer could not hold the value that it has read. That
    /// is the value at this revision.
    TooLong {
        revision: u64,
    },
}

impl TxnResult {
    /// Reads the answer to a request of [`Txn::into_request`].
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
