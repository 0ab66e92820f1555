//! Converts Python's arguments to those of the client library.

use std::path::PathBuf;
use std::time::Duration;

use distdb_client::{LeaseId, Put};
use pyo3::exceptions::{PyTypeError, PyValueError};
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use pyo3::types::PyString;

/// A value: `str`, which is stored as UTF-8, `bytes` or `bytearray`.
pub(crate) struct Value(pub(crate) Vec<u8>);

impl FromPyObject<'_, '_> for Value {
    type Error = PyErr;

    fn extract(value: Borrowed<'_, '_, PyAny>) -> PyResult<Self> {
        if value.is_instance_of::<PyString>() {
            return Ok(Self(value.extract::<String>()?.into_bytes()));
        }
        let bytes = value.extract::<PyBackedBytes>();
        Ok(Self(bytes.map_err(|_| wrong_type("a value is str or bytes", &value))?.to_vec()))
    }
}

/// A time in seconds.
pub(crate) struct Seconds(pub(crate) Duration);

/// A century stands for every longer time, such as `math.inf`, which would overflow a clock.
const SECONDS_MAX: f64 = 100.0 * 365.0 * 86_400.0;

impl Seconds {
    pub(crate) fn is_endless(&self) -> bool {
        self.0.as_secs_f64() >= SECONDS_MAX
    }

    pub(crate) fn to_duration(seconds: f64) -> PyResult<Duration> {
        if seconds.is_nan() || seconds < 0.0 {
            let message = format!("a time is a number of seconds, at least 0, not {seconds}");
            return Err(PyValueError::new_err(message));
        }
        Ok(Duration::from_secs_f64(seconds.min(SECONDS_MAX)))
    }
}

impl FromPyObject<'_, '_> for Seconds {
    type Error = PyErr;

    fn extract(value: Borrowed<'_, '_, PyAny>) -> PyResult<Self> {
        Self::to_duration(value.extract()?).map(Self)
    }
}

/// A lease: its id as `distdbctl` prints it, or the Lease, Lock, Run or Item that renews it.
pub(crate) struct Lease(pub(crate) LeaseId);

impl FromPyObject<'_, '_> for Lease {
    type Error = PyErr;

    fn extract(value: Borrowed<'_, '_, PyAny>) -> PyResult<Self> {
        let of_guard = |_| value.getattr("_native")?.getattr("lease")?.extract::<String>();
        let id = value.extract::<String>().or_else(of_guard);
        let id = id.map_err(|_| {
            wrong_type("a lease is its id, a Lease, a Lock, a Run or an Item", &value)
        })?;
        let wrong = |_| PyValueError::new_err(format!("a lease's id is hexadecimal, not {id:?}"));
        Ok(Self(LeaseId(u64::from_str_radix(&id, 16).map_err(wrong)?)))
    }
}

/// The path of a socket, or a sequence of such paths.
pub(crate) struct Sockets(pub(crate) Vec<PathBuf>);

impl FromPyObject<'_, '_> for Sockets {
    type Error = PyErr;

    fn extract(value: Borrowed<'_, '_, PyAny>) -> PyResult<Self> {
        let paths = value.extract().map(|path| vec![path]).or_else(|_| value.extract());
        let paths = paths.map_err(|_| wrong_type("socket is a path or a list of paths", &value))?;
        if paths.is_empty() {
            return Err(PyValueError::new_err("the list of sockets is empty"));
        }
        Ok(Self(paths))
    }
}

/// The keys that a call has selected with its arguments `key`, `prefix` and `between`.
pub(crate) enum Keys {
    One(String),
    Prefix(String),
    Between(String, String),
}

impl Keys {
    pub(crate) fn of(
        key: Option<String>,
        prefix: Option<String>,
        between: Option<(String, String)>,
    ) -> PyResult<Self> {
        match (key, prefix, between) {
            (Some(key), None, None) => Ok(Self::One(key)),
            (None, Some(prefix), None) => Ok(Self::Prefix(prefix)),
            (None, None, Some((start, end))) => Ok(Self::Between(start, end)),
            _ => Err(PyTypeError::new_err("give exactly one of key, prefix and between")),
        }
    }
}

/// The keyword arguments of a write.
#[derive(Default)]
pub(crate) struct PutOptions {
    pub(crate) if_absent: bool,
    pub(crate) if_revision: Option<u64>,
    pub(crate) token: Option<u64>,
    pub(crate) lease: Option<Lease>,
    pub(crate) ttl: Option<Seconds>,
    pub(crate) once: Option<String>,
    pub(crate) previous: bool,
}

impl PutOptions {
    pub(crate) fn put(self, key: &str, value: Value) -> Put {
        Put::new(key, value.0)
            .with_flag(self.if_absent, Put::if_absent)
            .with(self.if_revision, Put::if_revision)
            .with(self.token, Put::fence)
            .with(self.lease, |put, lease| put.lease(lease.0))
            .with(self.ttl, |put, ttl| put.ttl(ttl.0))
            .with(self.once.as_deref(), Put::once)
            .with_flag(self.previous, Put::previous)
    }
}

/// Calls a method of one of the library's builders only if Python has given its argument.
pub(crate) trait Builder: Sized {
    fn with<T>(self, argument: Option<T>, set: impl FnOnce(Self, T) -> Self) -> Self {
        match argument {
            Some(argument) => set(self, argument),
            None => self,
        }
    }

    fn with_flag(self, flag: bool, set: impl FnOnce(Self) -> Self) -> Self {
        if flag { set(self) } else { self }
    }
}

impl<T> Builder for T {}

fn wrong_type(rule: &str, value: &Bound<'_, PyAny>) -> PyErr {
    match value.get_type().name() {
        Ok(name) => PyTypeError::new_err(format!("{rule}, not {name}")),
        Err(error) => error,
    }
}
