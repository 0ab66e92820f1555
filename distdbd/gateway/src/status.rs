//! The errors that the gateway returns to etcd's clients. Clients match the text of etcd's error
//! messages exactly, so those texts must not change.

use std::borrow::Cow;
use std::fmt;

use distdb_protocol::client::{Error, ErrorKind};
use distdb_protocol::ops::etcd_auth::AuthRefusal;
use distdb_protocol::ops::failure::{Applied, ErrorCode, Reason};
use hyper::StatusCode;

use crate::log_throttle::ThrottledWarning;

/// The status codes of gRPC that the gateway uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Code {
    Ok = 0,
    Canceled = 1,
    Unknown = 2,
    InvalidArgument = 3,
    DeadlineExceeded = 4,
    NotFound = 5,
    PermissionDenied = 7,
    ResourceExhausted = 8,
    FailedPrecondition = 9,
    OutOfRange = 11,
    Unimplemented = 12,
    Internal = 13,
    Unavailable = 14,
    DataLoss = 15,
    Unauthenticated = 16,
}

impl Code {
    /// Returns the HTTP status that etcd's JSON gateway uses for this code.
    pub fn http(self) -> StatusCode {
        match self {
            Self::Ok => StatusCode::OK,
            Self::Canceled => StatusCode::REQUEST_TIMEOUT,
            Self::Unknown | Self::Internal | Self::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
            Self::InvalidArgument | Self::FailedPrecondition | Self::OutOfRange => {
                StatusCode::BAD_REQUEST
            }
            Self::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
            Self::Unauthenticated => StatusCode::UNAUTHORIZED,
            Self::NotFound => StatusCode::NOT_FOUND,
            Self::PermissionDenied => StatusCode::FORBIDDEN,
            Self::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
            Self::Unimplemented => StatusCode::NOT_IMPLEMENTED,
            Self::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        }
    }
}

/// The error of a failed call: a gRPC status code and a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Status {
    pub code: Code,
    pub message: Cow<'static, str>,
}

macro_rules! errors_of_etcd {
    ($($(#[$about:meta])* $name:ident: $code:ident $text:literal,)*) => {
        impl Status {$(
            $(#[$about])*
            pub const $name: Self =
                Self { code: Code::$code, message: Cow::Borrowed(concat!("etcdserver: ", $text)) };
        )*}
    };
}

errors_of_etcd! {
    EMPTY_KEY: InvalidArgument "key is not provided",
    KEY_NOT_FOUND: InvalidArgument "key not found",
    VALUE_PROVIDED: InvalidArgument "value is provided",
    LEASE_PROVIDED: InvalidArgument "lease is provided",
    INVALID_SORT: InvalidArgument "invalid sort option",
    TOO_MANY_OPS: InvalidArgument "too many operations in txn request",
    DUPLICATE_KEY: InvalidArgument "duplicate key given in txn request",
    TOO_LARGE: InvalidArgument "request is too large",
    COMPACTED: OutOfRange "mvcc: required revision has been compacted",
    FUTURE_REVISION: OutOfRange "mvcc: required revision is a future revision",
    TTL_TOO_LARGE: OutOfRange "too large lease TTL",
    LEASE_NOT_FOUND: NotFound "requested lease not found",
    LEASE_EXISTS: FailedPrecondition "lease already exists",
    AUTH_NOT_ENABLED: FailedPrecondition "authentication is not enabled",
    NOT_LEADER: FailedPrecondition "not leader",
    BAD_TRANSFEREE: FailedPrecondition "bad leader transferee",
    NO_SPACE: ResourceExhausted "mvcc: database space exceeded",
    TOO_MANY_REQUESTS: ResourceExhausted "too many requests",
    DENIED: PermissionDenied "permission denied",
    CORRUPT: DataLoss "corrupt cluster",
    /// The cluster has no leader. The request was not applied.
    NO_LEADER: Unavailable "no leader",
    /// The gateway or its daemon is stopping or not ready. The request was not applied.
    STOPPED: Unavailable "server stopped",
    /// The outcome is unknown: a write may have taken effect.
    TIMED_OUT: Unavailable "request timed out",
}

static DENIED: ThrottledWarning = ThrottledWarning::new("the access rules deny a call");
static ADMIN_DENIED: ThrottledWarning = ThrottledWarning::new(
    "the access rules deny a Compact, a Snapshot or another administrative call",
);

impl Status {
    /// The client's deadline has passed. The text is that of Go's `context` package, which etcd
    /// passes on.
    pub(crate) const DEADLINE_EXCEEDED: Self =
        Self { code: Code::DeadlineExceeded, message: Cow::Borrowed("context deadline exceeded") };

    /// Makes an error whose message is exactly `message`, without a prefix.
    pub fn new(code: Code, message: impl Into<Cow<'static, str>>) -> Self {
        Self { code, message: message.into() }
    }

    /// Makes an error that has no equivalent in etcd. Its message gets the prefix `distdb: `.
    pub(crate) fn own(code: Code, message: impl fmt::Display) -> Self {
        Self::new(code, format!("distdb: {message}"))
    }
}

impl From<Error> for Status {
    fn from(error: Error) -> Self {
        if error.applied() != Applied::No {
            return Self::TIMED_OUT;
        }
        if let Some(Reason::EtcdAuth(refusal)) = error.reason() {
            return refusal.into();
        }
        let code = match error.kind() {
            ErrorKind::Node(code) => code,
            ErrorKind::NoDaemon | ErrorKind::Disconnected => return Self::STOPPED,
            ErrorKind::Protocol => return Self::own(Code::Internal, error),
            ErrorKind::UnknownNode
            | ErrorKind::Unreachable
            | ErrorKind::Configuration
            | ErrorKind::Interrupted
            | _ => return Self::own(Code::Unavailable, error),
        };
        match code {
            ErrorCode::NotFound => Self::KEY_NOT_FOUND,
            ErrorCode::LeaseLost => Self::LEASE_NOT_FOUND,
            // Of the gateway's requests, only `lease_grant` fails with this code, if its id is
            // taken.
            ErrorCode::ConditionFailed => Self::LEASE_EXISTS,
            ErrorCode::Compacted => Self::COMPACTED,
            ErrorCode::Future => Self::FUTURE_REVISION,
            ErrorCode::TooLarge => Self::TOO_LARGE,
            ErrorCode::NoLeader | ErrorCode::NoQuorum | ErrorCode::LeaderLost => Self::NO_LEADER,
            ErrorCode::NotReady | ErrorCode::Removed | ErrorCode::ShuttingDown => Self::STOPPED,
            ErrorCode::Timeout | ErrorCode::Behind => Self::TIMED_OUT,
            ErrorCode::Overloaded | ErrorCode::SlowConsumer => Self::TOO_MANY_REQUESTS,
            ErrorCode::Quota => Self::NO_SPACE,
            ErrorCode::Corrupt => Self::CORRUPT,
            ErrorCode::Denied => {
                // Log the denial. Administrative calls have their own log rate limit, so that a
                // flood of denied ordinary calls can't hide their warnings.
                let needs_admin = error.reason() == Some(Reason::NeedsAdmin);
                let warning = if needs_admin { &ADMIN_DENIED } else { &DENIED };
                warning.log_without_client(&error);
                Self::DENIED
            }
            ErrorCode::BadRequest => Self::own(Code::InvalidArgument, error),
            ErrorCode::Internal => Self::own(Code::Internal, error),
            ErrorCode::UnknownOp => Self::own(
                Code::FailedPrecondition,
                "this distdbd is too old; upgrade all members, then run distdbctl upgrade finalize",
            ),
            ErrorCode::ModeMismatch
            | ErrorCode::Version
            | ErrorCode::Busy
            | ErrorCode::Conflict => Self::own(Code::FailedPrecondition, error),
        }
    }
}

impl From<AuthRefusal> for Status {
    fn from(refusal: AuthRefusal) -> Self {
        use AuthRefusal as R;
        let code = match refusal {
            R::InvalidToken => Code::Unauthenticated,
            R::Denied => Code::PermissionDenied,
            R::Anonymous | R::WrongPassword | R::EmptyRole | R::Invalid => Code::InvalidArgument,
            R::UserExists | R::RoleExists | R::NoUser | R::NoRole => Code::FailedPrecondition,
            R::RoleNotGranted | R::PermissionNotGranted => Code::FailedPrecondition,
            R::NotEnabled | R::NoRootUser | R::NoRootRole => Code::FailedPrecondition,
            R::Passwordless => return Self::new(Code::Unknown, format!("auth: {refusal}")),
            R::BadName | R::TooMany => return Self::own(Code::InvalidArgument, refusal),
        };
        Self::new(code, format!("etcdserver: {refusal}"))
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Status {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_outcome_is_a_timeout_whatever_failed_last() {
        for (code, if_not_applied) in [
            (ErrorCode::NoLeader, Status::NO_LEADER),
            (ErrorCode::ShuttingDown, Status::STOPPED),
            (ErrorCode::Overloaded, Status::TOO_MANY_REQUESTS),
            (ErrorCode::LeaseLost, Status::LEASE_NOT_FOUND),
        ] {
            let error = Error::new(ErrorKind::Node(code), "");
            assert_eq!(Status::from(error.clone()), if_not_applied);
            assert_eq!(Status::from(error.with_applied(Applied::Unknown)), Status::TIMED_OUT);
        }
    }
}
