//! Why an operation has failed, and its conversion to one of the exceptions in `distdb._errors`.

use distdb_client::{Applied, Error, ErrorKind};
use pyo3::prelude::*;

/// An error of the client library, or one that only Python's objects can cause.
#[derive(Debug, Clone)]
pub(crate) enum Failure {
    Client(Error),
    /// The named object was used after it had been closed, released or completed.
    Closed(&'static str),
    /// A forked child has used an object of its parent.
    Inherited,
    /// A queue had no item within the time that `take` could wait.
    Empty,
    /// The job of `once` has already succeeded in this period.
    AlreadyDone,
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::Client(error)
    }
}

impl From<Failure> for PyErr {
    fn from(failure: Failure) -> Self {
        Python::attach(|py| failure.exception(py).map_or_else(|error| error, Self::from_value))
    }
}

impl Failure {
    fn exception<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        let create = py.import("distdb._errors")?.getattr("create")?;
        match self {
            Self::Client(error) => create.call1((
                error.to_string(),
                code(error.kind()),
                applied(error.applied()),
                error.is_fenced(),
                error.compact_revision(),
            )),
            Self::Closed(object) => create.call1((format!("{object} has already ended"), "closed")),
            Self::Inherited => create.call1((
                "this object belongs to the parent process; create another after the fork",
                "inherited",
            )),
            Self::Empty => create.call1(("the queue had no item to take in time", "empty")),
            Self::AlreadyDone => {
                create.call1(("the job has already succeeded in this period", "already_done"))
            }
        }
    }
}

fn code(kind: ErrorKind) -> &'static str {
    match kind {
        ErrorKind::Node(code) => code.as_str(),
        ErrorKind::NoDaemon | ErrorKind::UnknownNode | ErrorKind::Unreachable => "no_daemon",
        ErrorKind::Disconnected => "disconnected",
        ErrorKind::Protocol => "protocol",
        ErrorKind::Configuration => "configuration",
        ErrorKind::Interrupted | _ => "internal",
    }
}

fn applied(applied: Applied) -> &'static str {
    match applied {
        Applied::No => "no",
        Applied::Yes => "yes",
        Applied::Unknown => "unknown",
    }
}
