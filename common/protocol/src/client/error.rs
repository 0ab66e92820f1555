//! Why a request failed, and whether it took effect.

use std::fmt;
use std::time::Duration;

use crate::ops::failure::{Applied, ErrorCode, Failure, Reason};

/// The error of a failed request. [`Error::applied`] says whether a write took effect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Error {
    kind: ErrorKind,
    /// The Raft revision of the data that the node had when it refused the request; 0 if unknown.
    revision: u64,
    /// The error's message, hint and other details. Ignore `details.code` unless `kind` is
    /// [`ErrorKind::Node`]: other kinds of error have no protocol error code.
    details: Box<Failure>,
}

/// The cause of an [`Error`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ErrorKind {
    /// An error code of the protocol, usually reported by a node. The client uses the same codes
    /// for errors that it detects itself, such as a timeout or a key that is too long.
    Node(ErrorCode),
    /// No daemon is listening on the socket. A later attempt may succeed.
    NoDaemon,
    /// The named node does not exist on this machine, although other nodes do.
    UnknownNode,
    /// No daemon can be reached, and waiting would not help.
    Unreachable,
    /// The connection was closed before the answer arrived.
    Disconnected,
    /// The node sent something that this client does not understand.
    Protocol,
    /// The request can't be made because of an unusable path or an operating system limit.
    Configuration,
    /// The caller interrupted the wait for the answer.
    Interrupted,
}

impl Error {
    /// Creates an error for a request that had no effect.
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        if let ErrorKind::Node(code) = kind {
            return Failure::new(code, message).into();
        }
        let details = Failure::new(ErrorCode::Internal, message);
        Self::from_parts(kind, 0, Failure { applied: None, ..details })
    }

    /// Returns the cause of the error.
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// Returns the protocol's error code. Returns `None` for an error that has no such code, such
    /// as a lost connection; only [`ErrorKind::Node`] has one.
    pub fn code(&self) -> Option<ErrorCode> {
        if let ErrorKind::Node(code) = self.kind { Some(code) } else { None }
    }

    /// Returns whether any attempt of the write took effect. For a read, this is `No`.
    pub fn applied(&self) -> Applied {
        self.details.applied.unwrap_or(Applied::No)
    }

    /// Returns a one-line, human-readable description of the error.
    pub fn message(&self) -> &str {
        &self.details.message
    }

    /// Returns advice on how the user can fix the error, if there is any.
    pub fn hint(&self) -> Option<&str> {
        self.details.hint.as_deref()
    }

    /// Returns the oldest revision that the node still keeps, if the error is `compacted`.
    pub fn compact_revision(&self) -> Option<u64> {
        self.details.floor.map(Into::into)
    }

    /// Returns whether the write was refused because its lock has passed to a later holder, or its
    /// queue item is lost. The code is `condition_failed`, as for a false condition, but a retry
    /// fails too.
    pub fn is_fenced(&self) -> bool {
        self.details.fenced
    }

    /// Returns the cause of the error, if its code has several and the node has named one.
    pub fn reason(&self) -> Option<Reason> {
        self.details.reason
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

    /// Builds an error from the values that [`Error::into_parts`] returns. Programs use the two to
    /// convert to and from their own error type.
    #[doc(hidden)]
    pub fn from_parts(kind: ErrorKind, revision: u64, details: Failure) -> Self {
        Self { kind, revision, details: Box::new(details) }
    }

    /// Splits the error into its kind, the revision at which the node refused, and its details.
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

    /// Returns whether the error means that the request's lease has ended.
    pub fn is_lease_over(&self) -> bool {
        matches!(self.code(), Some(ErrorCode::LeaseLost | ErrorCode::NotFound))
    }

    /// Marks the write's outcome as unknown, because an earlier attempt may have been applied.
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
