//! Why an operation has failed, and its conversion to one of the exceptions in `distdb._errors`.

use distdb_client::{Applied, Error, ErrorKind};
use pyo3::intern;
use pyo3::prelude::*;

use crate::classes::{ERRORS, blank};

/// An error of the client library, or one that only Python's objects can cause.
#[derive(Debug, Clone)]
pub(crate) enum Failure {
    Client(Error),
    /// The named object was used after it had been closed, released or completed.
    Closed(&'static str),
    /// A `with` block has entered the named object after its end. The second text is the call that
    /// gets a new one.
    EnteredAfterEnd(&'static str, &'static str),
    /// Like `EnteredAfterEnd`, but another block is still in the object.
    EnteredTwice(&'static str, &'static str),
    /// The caller would wait for the named lock inside its own block for that lock.
    Deadlock(String),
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
        let (message, code) = self.message_and_code();
        let cause = if let Self::Client(error) = self { Some(error) } else { None };
        let class = if cause.is_some_and(Error::is_fenced) {
            ERRORS.get(intern!(py, "Fenced"))?
        } else {
            let other = ERRORS.get(intern!(py, "Error"))?;
            ERRORS.get(intern!(py, "CLASSES"))?.call_method1("get", (code, other))?
        };
        let exception = blank(&class)?;
        exception.setattr("args", (message,))?;
        exception.setattr("code", code)?;
        exception.setattr("applied", applied(cause.map_or(Applied::No, Error::applied)))?;
        if let Some(revision) = cause.and_then(Error::compact_revision) {
            exception.setattr("compact_revision", revision)?;
        }
        Ok(exception)
    }

    fn message_and_code(&self) -> (String, &'static str) {
        match self {
            Self::Client(error) => (error.to_string(), code(error.kind())),
            Self::Closed(object) => (format!("{object} has already ended"), "closed"),
            Self::EnteredAfterEnd(object, call) => (
                format!("{object} has already ended; write `with {call}(...)` for each block"),
                "closed",
            ),
            Self::EnteredTwice(object, call) => (
                format!("another block is in {object}; write `with {call}(...)` for each block"),
                "entered",
            ),
            Self::Deadlock(name) => (
                format!(
                    "this code is inside its own block for the lock {name:?}, so it would wait for \
                     ever; take the lock only once, as it is not reentrant"
                ),
                "deadlock",
            ),
            Self::Inherited => (
                "this object belongs to the parent process; create another after the fork".into(),
                "inherited",
            ),
            Self::Empty => ("the queue had no item to take in time".into(), "empty"),
            Self::AlreadyDone => {
                ("the job has already succeeded in this period".into(), "already_done")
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
