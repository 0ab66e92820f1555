//! The conditions and operations of transactions.

use distdb_client::{self as library, Relation, Txn};
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;

use crate::arguments::{Lease, PutOptions, Value};

pub(crate) fn build(when: Vec<Compare>, then: Vec<Op>, otherwise: Vec<Op>) -> Txn {
    let txn = when.into_iter().map(|compare| compare.compare).fold(Txn::new(), Txn::when);
    let txn = then.into_iter().map(|op| op.op).fold(txn, Txn::then);
    otherwise.into_iter().map(|op| op.op).fold(txn, Txn::otherwise)
}

/// A condition of a transaction.
///
/// A relation is one of "==", "!=", "<", "<=", ">" and ">=". For a key that does not exist, the
/// version and both revisions count as 0, and every comparison of its value is false.
#[pyclass(frozen, from_py_object, module = "distdb")]
#[derive(Clone)]
pub(crate) struct Compare {
    compare: library::Compare,
    /// The method that has created the condition, and its arguments, for `repr`.
    description: String,
}

#[pymethods]
impl Compare {
    fn __repr__(&self) -> String {
        format!("<distdb.Compare {}>", self.description)
    }

    /// Compares the key's value with `value`, byte by byte.
    ///
    /// By their bytes, 10 is less than 9. So the transaction raises Invalid if the relation is an
    /// order and `value` is a number: use `number` or `bytes`.
    #[staticmethod]
    fn value(key: String, relation: String, value: Value) -> PyResult<Self> {
        let description = format!("value {key:?} {relation} {}", abbreviated(&value));
        let compare = library::Compare::value(&key, to_relation(&relation)?, value.0);
        Ok(Self { compare, description })
    }

    /// Like `value`, but also orders a number by its bytes.
    #[staticmethod]
    fn bytes(key: String, relation: String, value: Value) -> PyResult<Self> {
        let description = format!("bytes {key:?} {relation} {}", abbreviated(&value));
        let compare = library::Compare::bytes(&key, to_relation(&relation)?, value.0);
        Ok(Self { compare, description })
    }

    /// Compares the key's value with an int, float or Decimal, or with a str that spells a number.
    ///
    /// A key that does not exist counts as 0. If the key's value is not a number, the transaction
    /// raises Invalid.
    #[staticmethod]
    fn number(key: String, relation: String, number: &Bound<'_, PyAny>) -> PyResult<Self> {
        let number = number.str()?.to_string();
        let description = format!("number {key:?} {relation} {number}");
        let compare = library::Compare::number(&key, to_relation(&relation)?, number);
        Ok(Self { compare, description })
    }

    /// Compares the number of writes to the key since it was created.
    #[staticmethod]
    fn version(key: String, relation: String, version: u64) -> PyResult<Self> {
        let description = format!("version {key:?} {relation} {version}");
        let compare = library::Compare::version(&key, to_relation(&relation)?, version);
        Ok(Self { compare, description })
    }

    /// Compares the revision at which the key was created.
    #[staticmethod]
    fn create_revision(key: String, relation: String, revision: u64) -> PyResult<Self> {
        let description = format!("create_revision {key:?} {relation} {revision}");
        let compare = library::Compare::create_revision(&key, to_relation(&relation)?, revision);
        Ok(Self { compare, description })
    }

    /// Compares the revision at which the key was last written.
    #[staticmethod]
    fn mod_revision(key: String, relation: String, revision: u64) -> PyResult<Self> {
        let description = format!("mod_revision {key:?} {relation} {revision}");
        let compare = library::Compare::mod_revision(&key, to_relation(&relation)?, revision);
        Ok(Self { compare, description })
    }

    /// Holds if the key exists.
    #[staticmethod]
    fn exists(key: String) -> Self {
        Self { compare: library::Compare::exists(&key), description: format!("exists {key:?}") }
    }

    /// Holds if the key does not exist.
    #[staticmethod]
    fn absent(key: String) -> Self {
        Self { compare: library::Compare::absent(&key), description: format!("absent {key:?}") }
    }

    /// Returns this condition for every key from its own key up to, but not including, `end`.
    fn up_to(&self, end: String) -> Self {
        let description = format!("{} up_to {end:?}", self.description);
        Self { compare: self.compare.clone().up_to(&end), description }
    }

    /// Returns this condition for every key that begins with its own key.
    fn as_prefix(&self) -> Self {
        let description = format!("{} as_prefix", self.description);
        Self { compare: self.compare.clone().as_prefix(), description }
    }
}

fn to_relation(symbol: &str) -> PyResult<Relation> {
    Ok(match symbol {
        "==" => Relation::Equal,
        "!=" => Relation::NotEqual,
        "<" => Relation::Less,
        "<=" => Relation::AtMost,
        ">" => Relation::Greater,
        ">=" => Relation::AtLeast,
        _ => {
            let message = format!("a relation is ==, !=, <, <=, > or >=, not {symbol:?}");
            return Err(PyValueError::new_err(message));
        }
    })
}

/// An operation of a transaction. Each adds one result to `TxnResult.results`.
#[pyclass(frozen, from_py_object, module = "distdb")]
#[derive(Clone)]
pub(crate) struct Op {
    op: library::Op,
    /// The method that has created the operation, and its main arguments, for `repr`.
    description: String,
}

#[pymethods]
impl Op {
    fn __repr__(&self) -> String {
        format!("<distdb.Op {}>", self.description)
    }

    /// Stores a value. The result is None, or with `previous` the bytes that it has replaced.
    #[staticmethod]
    #[pyo3(signature = (key, value, *, lease=None, previous=false))]
    fn put(key: String, value: Value, lease: Option<Lease>, previous: bool) -> Self {
        let description = format!("put {key:?} {}", abbreviated(&value));
        let options = PutOptions { lease, previous, ..PutOptions::default() };
        Self { op: options.put(&key, value).into(), description }
    }

    /// Replaces the value of an existing key, and keeps its lease. The result is None.
    #[staticmethod]
    fn put_keeping_lease(key: String, value: Value) -> Self {
        let description = format!("put_keeping_lease {key:?} {}", abbreviated(&value));
        Self { op: library::Op::put_keeping_lease(&key, value.0), description }
    }

    /// Attaches an existing key to a lease, or with None detaches it. The result is None.
    #[staticmethod]
    fn set_lease(key: String, lease: Option<Lease>) -> Self {
        let description = format!("set_lease {key:?}");
        Self { op: library::Op::set_lease(&key, lease.map(|lease| lease.0)), description }
    }

    /// Reads a key. The result is an Entry, or None.
    #[staticmethod]
    fn get(key: String) -> Self {
        Self { op: library::Op::get(&key), description: format!("get {key:?}") }
    }

    /// Reads the keys that begin with `prefix`. The result is Entries, which may be cut short.
    #[staticmethod]
    fn list(prefix: String) -> Self {
        Self { op: library::Op::list(&prefix), description: format!("list {prefix:?}") }
    }

    /// Reads the keys from `start` up to, but not including, `end`. The result is as for `list`.
    #[staticmethod]
    fn list_range(start: String, end: String) -> Self {
        let description = format!("list_range {start:?} {end:?}");
        Self { op: library::Op::list_range(&start, &end), description }
    }

    /// Removes a key. The result is the number of removed keys.
    #[staticmethod]
    fn delete(key: String) -> Self {
        Self { op: library::Op::delete(&key), description: format!("delete {key:?}") }
    }

    /// Removes the keys that begin with `prefix`, which must not be "" or "/". The result is their
    /// number.
    #[staticmethod]
    fn delete_prefix(prefix: String) -> Self {
        Self {
            op: library::Op::delete_prefix(&prefix),
            description: format!("delete_prefix {prefix:?}"),
        }
    }

    /// Removes the keys from `start` up to, but not including, `end`. The result is their number.
    #[staticmethod]
    fn delete_range(start: String, end: String) -> Self {
        let description = format!("delete_range {start:?} {end:?}");
        Self { op: library::Op::delete_range(&start, &end), description }
    }

    /// Removes all keys in raft mode. The result is their number.
    #[staticmethod]
    fn delete_all() -> Self {
        Self { op: library::Op::delete_all(), description: "delete_all".to_owned() }
    }

    /// Adds `delta` to the integer under a key. The result is the new value.
    #[staticmethod]
    #[pyo3(signature = (key, delta=1))]
    fn incr(key: String, delta: i64) -> Self {
        let description = format!("incr {key:?} {delta}");
        Self { op: library::Op::incr(&key, delta), description }
    }

    /// Nests a transaction, whose conditions see the state before the outermost one. The result is
    /// a TxnResult.
    #[staticmethod]
    #[pyo3(signature = (*, when=Vec::new(), then=Vec::new(), otherwise=Vec::new()))]
    fn txn(when: Vec<Compare>, then: Vec<Self>, otherwise: Vec<Self>) -> Self {
        let description =
            format!("txn when={} then={} otherwise={}", when.len(), then.len(), otherwise.len());
        Self { op: build(when, then, otherwise).into(), description }
    }
}

/// The most bytes of a value that `repr` shows, so that it fits a line of a log.
const SHOWN_BYTES_MAX: usize = 40;

/// Returns the start of `value`, written as Python's bytes.
fn abbreviated(value: &Value) -> String {
    let shown = &value.0[..value.0.len().min(SHOWN_BYTES_MAX)];
    let ellipsis = if shown.len() < value.0.len() { "..." } else { "" };
    format!("b\"{}\"{ellipsis}", shown.escape_ascii())
}
