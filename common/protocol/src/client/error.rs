//! Why a request failed, and whether it took effect.

use std::fmt;
use std::time::Duration;

use crate::ops::failure::{Applied, ErrorCode, Failure};

/// A request that failed. [`Error::applied`] says whether a write took effect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Error {
    kind: ErrorKind,
    /// The revision at which a node refused the request; 0 if unknown.
    revision: u64,
    /// The `code` in here counts only for [`ErrorKind::Node`].
    details: Box<Failure>,
}

/// The cause of an [`Error`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ErrorKind {
    /// An error of the protocol, as a node reports it. The client uses the same codes for what it
    /// finds itself, such as a timeout or a key that is too long.
    Node(ErrorCode),
    /// No daemon answers at the socket; one may later.
    NoDaemon,
    /// There are other nodes, but no trace of the named one.
    UnknownNode,
    /// No daemon can be reached, and waiting would not help.
    Unreachable,
    /// The connection ended before the answer came.
    Disconnected,
    /// The node sent something that this client does not understand.
    Protocol,
    /// A path or a limit of the system is in the way.
    Configuration,
    /// The caller has stopped the wait.
    Interrupted,
}

impl Error {
    /// An error of a request that had no effect.
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        if let ErrorKind::Node(code) = kind {
            return Failure::new(code, message).into();
        }
        let details = Failure::new(ErrorCode::Internal, message);
        Self::from_parts(kind, 0, Failure { applied: None, ..details })
    }

    /// The cause.
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// The protocol's error code, unless the error is one of the connection.
    pub fn code(&self) -> Option<ErrorCode> {
        if let ErrorKind::Node(code) = self.kind { Some(code) } else { None }
    }

    /// Whether the write took effect, counting all attempts. It is `No` for a read.
    pub fn applied(&self) -> Applied {
        self.details.applied.unwrap_or(Applied::No)
    }

    /// One line for people.
    pub fn message(&self) -> &str {
        &self.details.message
    }

    /// What a person can do about it.
    pub fn hint(&self) -> Option<&str> {
        self.details.hint.as_deref()
    }

    /// For `compacted`: the oldest revision that is kept.
    pub fn compact_revision(&self) -> Option<u64> {
        self.details.floor.map(Into::into)
    }

    /// Replaces the hint.
    #[must_use]
    pub fn with_hint(mut self, hint: impl Into<String>) -> Self {
        self.details.hint = Some(hint.into().into());
        self
    }

    /// Sets whether the write took effect.
    #[must_use]
    pub fn with_applied(mut self, applied: Applied) -> Self {
        self.details.applied = Some(applied);
        self
    }

    /// For a program with an error type of its own: the reverse of [`Error::into_parts`].
    #[doc(hidden)]
    pub fn from_parts(kind: ErrorKind, revision: u64, details: Failure) -> Self {
        Self { kind, revision, details: Box::new(details) }
    }

    /// The kind, the revision of the refusal, and all other fields.
    #[doc(hidden)]
    pub fn into_parts(self) -> (ErrorKind, u64, Failure) {
        (self.kind, self.revision, *self.details)
    }

    pub(super) fn revision(&self) -> u64 {
        self.revision
    }

    pub(super) fn context(&self) -> Option<&str> {
        self.details.context.as_deref()
    }

    pub(super) fn retry_after(&self) -> Option<Duration> {
        self.details.retry_after_ms.map(Duration::from_millis)
    }

    pub(super) fn may_be_applied(&self) -> bool {
        self.applied() != Applied::No
    }

    /// Whether it says that the lease of the request has ended.
    pub fn is_lease_over(&self) -> bool {
        matches!(self.code(), Some(ErrorCode::LeaseLost | ErrorCode::NotFound))
    }

    /// Notes that the outcome of an earlier attempt is unknown.
    pub(super) fn after_unconfirmed(mut self) -> Self {
        self.details.message += "; an earlier attempt was not confirmed";
        self.details.hint = None;
        self.with_applied(Applied::Unknown)
    }
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        Self::from_parts(ErrorKind::Node(failure.code), 0, failure)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.message())?;
        if self.applied() == Applied::Unknown {
            f.write_str("; it may have been applied")?;
        }
        self.hint().map_or(Ok(()), |hint| write!(f, "; {hint}"))
    }
}

impl std::error::Error for Error {}
