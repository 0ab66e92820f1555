//! Converts the results of the client library to the classes of `distdb._results`.

use distdb_client::{Changes, Entry, Event, Leader, Omitted, OpResult, TxnResult};
use pyo3::exceptions::PyNotImplementedError;
use pyo3::prelude::*;
use pyo3::types::PyTuple;
use pyo3::{IntoPyObjectExt, intern};

use crate::classes::{RESULTS, blank};
use crate::failure::Failure;

/// A result that the runtime's thread makes without the GIL, and Python's thread converts.
pub(crate) trait ToPython: 'static {
    fn to_python(self, py: Python<'_>) -> PyResult<Bound<'_, PyAny>>;
}

/// Makes an instance of a class of `distdb._results` from the values of all its fields.
macro_rules! construct {
    ($py:ident, $class:ident $(, $field:ident = $value:expr)*) => {{
        let instance = blank(&RESULTS.get(intern!($py, stringify!($class)))?)?;
        // The classes are frozen, and refuse `setattr`.
        let fields = instance.getattr(intern!($py, "__dict__"))?;
        $(fields.set_item(intern!($py, stringify!($field)), $value.to_python($py)?)?;)*
        Ok::<_, PyErr>(instance)
    }};
}

macro_rules! converted_by_pyo3 {
    ($($kind:ty),*) => {$(
        impl ToPython for $kind {
            fn to_python(self, py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
                self.into_bound_py_any(py)
            }
        }
    )*};
}

converted_by_pyo3!(bool, u32, u64, i64, String, &'static str, Vec<u8>);
converted_by_pyo3!(crate::follower::Follower, crate::stream::Stream);

impl ToPython for () {
    fn to_python(self, py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
        Ok(py.None().into_bound(py))
    }
}

impl<T: ToPython> ToPython for Option<T> {
    fn to_python(self, py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
        self.map_or_else(|| ().to_python(py), |value| value.to_python(py))
    }
}

impl<A: ToPython, B: ToPython> ToPython for (A, B) {
    fn to_python(self, py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
        (self.0.to_python(py)?, self.1.to_python(py)?).into_bound_py_any(py)
    }
}

/// Items that become a tuple.
struct Tuple<T>(Vec<T>);

impl<T: ToPython> ToPython for Tuple<T> {
    fn to_python(self, py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
        let items = self.0.into_iter().map(|item| item.to_python(py));
        Ok(PyTuple::new(py, items.collect::<PyResult<Vec<_>>>()?)?.into_any())
    }
}

/// An error that is returned, not raised.
impl ToPython for Failure {
    fn to_python(self, py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
        PyErr::from(self).into_bound_py_any(py)
    }
}

impl ToPython for Entry {
    fn to_python(self, py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
        construct!(
            py,
            Entry,
            key = self.key,
            value = self.value,
            create_revision = self.create_revision,
            mod_revision = self.mod_revision,
            version = self.version,
            lease = self.lease.map(|lease| lease.to_string()),
            conflict = self.conflict,
            siblings = Tuple(self.siblings)
        )
    }
}

/// The entries of a range of keys at one revision.
pub(crate) struct Entries {
    pub(crate) entries: Vec<Entry>,
    pub(crate) revision: u64,
    /// Whether a transaction has left out further keys of the range.
    pub(crate) more: bool,
    pub(crate) omitted: Option<Omitted>,
}

impl ToPython for Omitted {
    fn to_python(self, py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
        construct!(
            py,
            Omitted,
            forbidden = self.forbidden,
            binary = self.binary,
            other_modes = self.other_modes
        )
    }
}

impl ToPython for Entries {
    fn to_python(self, py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
        let list = construct!(
            py,
            Entries,
            revision = self.revision,
            more = self.more,
            omitted = self.omitted
        )?;
        list.call_method1(intern!(py, "extend"), (Tuple(self.entries).to_python(py)?,))?;
        Ok(list)
    }
}

impl ToPython for Event {
    fn to_python(self, py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
        construct!(
            py,
            Event,
            kind = self.kind.as_str(),
            key = self.key,
            value = self.value,
            revision = self.revision,
            previous = self.previous
        )
    }
}

impl ToPython for Changes {
    fn to_python(self, py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
        construct!(py, Changes, events = Tuple(self.events), revision = self.revision)
    }
}

impl ToPython for Leader {
    fn to_python(self, py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
        construct!(py, Leader, value = self.value, token = self.token)
    }
}

impl ToPython for TxnResult {
    fn to_python(self, py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
        let revision = self.revision;
        let results = self.results.into_iter().map(|result| Step { result, revision }).collect();
        construct!(
            py,
            TxnResult,
            succeeded = self.succeeded,
            revision = revision,
            results = Tuple(results)
        )
    }
}

/// The result of one operation of a transaction, with the revision of that transaction.
struct Step {
    result: OpResult,
    revision: u64,
}

impl ToPython for Step {
    fn to_python(self, py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
        match self.result {
            OpResult::Put(written) => written.previous.to_python(py),
            OpResult::Get(entry) => entry.to_python(py),
            OpResult::List { entries, more } => {
                Entries { entries, revision: self.revision, more, omitted: None }.to_python(py)
            }
            OpResult::Delete(count) => count.to_python(py),
            OpResult::Incr(value) => value.to_python(py),
            OpResult::Txn(result) => result.to_python(py),
            OpResult::TooLong { revision } => construct!(py, TooLong, revision = revision),
            other => Err(PyNotImplementedError::new_err(format!("unknown result: {other:?}"))),
        }
    }
}
