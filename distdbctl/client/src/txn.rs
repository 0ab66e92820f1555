//! Transactions.

use common::client::Error;
use common::ops::compare::{self, Relation, Target};
use common::ops::failure::ErrorCode;
use common::ops::keys::{self, Selection};
use common::ops::reply::{OpDone, TxnDone};
use common::ops::request::Request;
use common::ops::txn;

use crate::data::{Entry, Put, Written, invalid, to_key, to_prefix, to_value};

/// Operations that are applied together, at one revision, if all conditions hold. If one does not,
/// the other branch is applied.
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

    pub(crate) fn into_request(self) -> Result<Request, Error> {
        let branch = |ops: Vec<Op>| ops.into_iter().map(|op| op.0).collect::<Result<_, _>>();
        let compares = self.compares.into_iter().map(|it| it.0).collect::<Result<_, _>>()?;
        let txn =
            txn::Txn { compares, then: branch(self.then)?, otherwise: branch(self.otherwise)? };
        txn.check()?;
        Ok(Request::Txn(txn))
    }
}

/// A condition of a [`Txn`]. For a key that does not exist the numbers are 0, and no comparison of
/// values holds.
#[derive(Debug, Clone)]
pub struct Compare(Result<compare::Compare, Error>);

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

    fn new(key: &str, relation: Relation, target: Result<Target, Error>) -> Self {
        Self(to_key(key).and_then(|key| Ok(compare::Compare { key, relation, target: target? })))
    }
}

/// An operation of a [`Txn`]. A [`Put`] with `lease` or `previous` converts into one.
#[derive(Debug, Clone)]
pub struct Op(Result<Request, Error>);

impl Op {
    /// Stores a value.
    pub fn put(key: &str, value: impl AsRef<[u8]>) -> Self {
        Put::new(key, value).into()
    }

    /// Reads a key.
    pub fn get(key: &str) -> Self {
        Self(to_key(key).map(|key| Request::get(key, None)))
    }

    /// Reads the keys with a prefix.
    pub fn list(prefix: &str) -> Self {
        Self(
            to_prefix(prefix)
                .map(|prefix| Request::List(keys::Range { prefix, ..keys::Range::new() })),
        )
    }

    /// Removes a key.
    pub fn delete(key: &str) -> Self {
        Self(to_key(key).map(|key| Request::delete(Selection::Key(key))))
    }

    /// Removes all keys with a prefix.
    pub fn delete_prefix(prefix: &str) -> Self {
        Self(to_prefix(prefix).map(|prefix| Request::delete(Selection::Prefix(prefix))))
    }

    /// Adds to a number.
    pub fn incr(key: &str, delta: i64) -> Self {
        Self(to_key(key).map(|key| Request::Incr(keys::Incr { delta, ..keys::Incr::new(key) })))
    }

    pub(crate) fn into_request(self) -> Result<Request, Error> {
        self.0
    }
}

impl From<Put> for Op {
    fn from(put: Put) -> Self {
        Self(put.into_call().and_then(|call| match call.once {
            Some(_) => Err(invalid(ErrorCode::BadRequest, "in a txn, put does not accept `once`")),
            None => Ok(call.request),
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
}

impl TxnResult {
    pub(crate) fn of(done: TxnDone) -> Self {
        let result = |op| match op {
            OpDone::Put(written) => OpResult::Put(Written::of(written)),
            OpDone::Get(get) => OpResult::Get(get.item.map(Entry::of)),
            OpDone::List(list) => {
                let entries = list.items.into_iter().map(Entry::of).collect();
                OpResult::List { entries, more: list.more }
            }
            OpDone::Delete(delete) => OpResult::Delete(delete.deleted),
            OpDone::Incr(count) => OpResult::Incr(count.value),
        };
        let results = done.results.into_iter().map(result).collect();
        Self { succeeded: done.succeeded, revision: done.revision, results }
    }
}
