//! The failure of a command: its message on stderr, and its exit code.

pub(crate) mod exit;

use std::fmt;
use std::num::NonZeroU64;

use distdb_input::variables::Variables;
use distdb_protocol::client::{Error, ErrorKind};
use distdb_protocol::identity::NodeName;
use distdb_protocol::ops::failure::{Applied, ErrorCode, Failure, Reason};
use serde::Serialize;

use crate::error::exit::CliExitCode;

/// The error of a failed command. As JSON, it has the same form as a node's error object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, thiserror::Error)]
#[error("{message}")]
pub(crate) struct CliError {
    pub(crate) code: CliErrorCode,
    /// For a write: whether it took effect.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) applied: Option<Applied>,
    /// For a write with too few acknowledgements: the nodes that have it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) acks: Option<Vec<NodeName>>,
    /// For a causal write that took effect despite the failure: the client's new context.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) context: Option<Box<str>>,
    /// In raft mode: the revision at which the node refused the request.
    #[serde(skip)]
    pub(crate) revision: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) floor: Option<NonZeroU64>,
    /// Whether a write was refused because its fencing token is not valid.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) fenced: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) reason: Option<Reason>,
    /// A one-line description for the user.
    pub(crate) message: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) retry_after_ms: Option<u64>,
    /// Advice on what the user can do about the error.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) hint: Option<Box<str>>,
}

/// The code of an error: either reported by a node, or detected by `distdbctl` itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub(crate) enum CliErrorCode {
    Node(ErrorCode),
    Own(LocalErrorCode),
}

impl fmt::Display for CliErrorCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(code) => f.write_str(code.as_str()),
            // Print the variant's serde name, the same as in JSON, instead of keeping a second list
            // of names for text output.
            Self::Own(code) => code.serialize(f),
        }
    }
}

/// Errors that the client detects itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum LocalErrorCode {
    /// The command line is invalid.
    Usage,
    /// No daemon answers at the socket yet; one may still start.
    NoDaemon,
    /// The node that `--node` names has no directory in the runtime directory, although other nodes
    /// have one.
    #[serde(rename = "no_daemon")]
    UnknownNode,
    /// It is unclear which daemon to use, or it can't be reached for a reason that waiting won't
    /// fix.
    #[serde(rename = "no_daemon")]
    Ambiguous,
    /// The connection ended before the answer came.
    Disconnected,
    /// The awaited condition was not met before the timeout.
    #[serde(rename = "timeout")]
    WaitedInVain,
    /// Standard input or a file can't be read.
    Input,
    /// Standard output or a file can't be written.
    Output,
    /// A backup is damaged or truncated.
    Damaged,
    /// The rollout that `wait` waited for is halted.
    Halted,
    /// Stdout was closed. No message is printed, unless a write may have been applied.
    ClosedPipe,
    /// The node sent a reply that this client does not understand.
    Protocol,
    /// The environment is unusable, for example because of a wrong path or a resource limit.
    Configuration,
    /// Ctrl-C interrupted the command.
    Interrupted,
    /// The user's program, such as that of `watch`, exists but can't be executed.
    CannotRun,
    /// The user's program, such as that of `watch`, was not found.
    CommandNotFound,
}

impl CliError {
    pub(crate) fn new(code: LocalErrorCode, message: impl Into<String>) -> Self {
        let message = message.into();
        let code = CliErrorCode::Own(code);
        Self {
            code,
            applied: None,
            acks: None,
            context: None,
            revision: 0,
            floor: None,
            fenced: false,
            reason: None,
            message,
            retry_after_ms: None,
            hint: None,
        }
    }

    pub(crate) fn usage(message: impl Into<String>) -> Self {
        Self::new(LocalErrorCode::Usage, message)
    }

    /// Builds the error for a failure to create a file descriptor for `what`, such as a pipe.
    pub(crate) fn broken(errno: nix::Error, what: &str) -> Self {
        let message = format!("can't set up {what}: {}", errno.desc());
        Self::new(LocalErrorCode::Configuration, message).with_hint("raise ulimit -n")
    }

    /// Whether this error, from a request on a lease, means that the lease has ended.
    pub(crate) fn is_lease_over(&self) -> bool {
        matches!(self.code, CliErrorCode::Node(ErrorCode::LeaseLost | ErrorCode::NotFound))
    }

    /// Whether a condition of the write was false. A lost fence has the same code, but says nothing
    /// about the key.
    pub(crate) fn is_false_condition(&self) -> bool {
        self.code == CliErrorCode::Node(ErrorCode::ConditionFailed) && !self.fenced
    }

    #[must_use]
    pub(crate) fn with_hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into().into_boxed_str());
        self
    }

    /// Tells the user where a bad setting came from. If this client-side error mentions a flag or
    /// path that was set through an environment variable, appends that variable's name to the
    /// message.
    #[must_use]
    pub(crate) fn naming(mut self, variables: &Variables) -> Self {
        use LocalErrorCode::{
            Ambiguous, Configuration, Input, NoDaemon, Output, UnknownNode, Usage,
        };
        if let CliErrorCode::Own(
            Usage | NoDaemon | UnknownNode | Ambiguous | Configuration | Input | Output,
        ) = self.code
            && let Some(sources) = variables.sources(&self.message)
        {
            self.message += &format!(" ({sources})");
        }
        self
    }

    #[must_use]
    pub(crate) fn applied(mut self, applied: Applied) -> Self {
        self.applied = Some(applied);
        self
    }

    /// Whether the request may have taken effect.
    pub(crate) fn may_be_applied(&self) -> bool {
        matches!(self.applied, Some(Applied::Yes | Applied::Unknown))
    }

    /// Returns the warning that a write may have been applied, if its outcome is unknown. The
    /// error's `message` does not say this, so it must be printed in addition.
    pub(crate) fn warning(&self) -> Option<&'static str> {
        (self.applied == Some(Applied::Unknown))
            .then_some("it may have been applied; check before repeating")
    }

    /// Returns the error as it is printed, with [`Self::warning`] at the start of its hint.
    pub(crate) fn with_warning(&self) -> Self {
        let parts: Vec<_> = self.warning().into_iter().chain(self.hint.as_deref()).collect();
        Self { hint: (!parts.is_empty()).then(|| parts.join("; ").into()), ..self.clone() }
    }

    pub(crate) fn exit(&self) -> CliExitCode {
        let code = match self.code {
            CliErrorCode::Node(_) if self.fenced => return CliExitCode::LEASE_LOST,
            CliErrorCode::Node(code) => return CliExitCode::of(code, self.applied),
            CliErrorCode::Own(code) => code,
        };
        match code {
            LocalErrorCode::Usage => CliExitCode::USAGE,
            LocalErrorCode::NoDaemon | LocalErrorCode::Disconnected if self.may_be_applied() => {
                CliExitCode::OUTCOME_UNKNOWN
            }
            LocalErrorCode::ClosedPipe if self.may_be_applied() => CliExitCode::OUTCOME_UNKNOWN,
            LocalErrorCode::NoDaemon | LocalErrorCode::UnknownNode | LocalErrorCode::Ambiguous => {
                CliExitCode::NO_DAEMON
            }
            LocalErrorCode::Disconnected => CliExitCode::UNAVAILABLE,
            LocalErrorCode::WaitedInVain => CliExitCode::TIMED_OUT,
            LocalErrorCode::Input => CliExitCode::NO_INPUT,
            LocalErrorCode::Damaged | LocalErrorCode::Halted => CliExitCode::FOUND_SOMETHING,
            LocalErrorCode::Output => CliExitCode::NO_OUTPUT,
            LocalErrorCode::ClosedPipe => CliExitCode::DONE,
            LocalErrorCode::Protocol => CliExitCode::PROTOCOL,
            LocalErrorCode::Configuration => CliExitCode::CONFIGURATION,
            LocalErrorCode::Interrupted => CliExitCode::INTERRUPTED,
            LocalErrorCode::CannotRun => CliExitCode::CANNOT_RUN,
            LocalErrorCode::CommandNotFound => CliExitCode::COMMAND_NOT_FOUND,
        }
    }
}

impl From<Failure> for CliError {
    fn from(failure: Failure) -> Self {
        let Failure {
            code,
            applied,
            acks,
            context,
            floor,
            fenced,
            reason,
            message,
            retry_after_ms,
            hint,
        } = failure;
        let code = CliErrorCode::Node(code);
        let context = context.map(Into::into);
        Self {
            code,
            applied,
            acks,
            context,
            revision: 0,
            floor,
            fenced,
            reason,
            message,
            retry_after_ms,
            hint,
        }
    }
}

/// Maps the error kinds of the client library to local error codes, and back.
const KINDS: [(ErrorKind, LocalErrorCode); 7] = [
    (ErrorKind::NoDaemon, LocalErrorCode::NoDaemon),
    (ErrorKind::UnknownNode, LocalErrorCode::UnknownNode),
    (ErrorKind::Unreachable, LocalErrorCode::Ambiguous),
    (ErrorKind::Disconnected, LocalErrorCode::Disconnected),
    (ErrorKind::Protocol, LocalErrorCode::Protocol),
    (ErrorKind::Configuration, LocalErrorCode::Configuration),
    (ErrorKind::Interrupted, LocalErrorCode::Interrupted),
];

impl From<Error> for CliError {
    fn from(error: Error) -> Self {
        let (kind, revision, details) = error.into_parts();
        let own = KINDS.iter().find(|(known, _)| *known == kind);
        let code =
            own.map_or(CliErrorCode::Node(details.code), |(_, code)| CliErrorCode::Own(*code));
        Self { code, revision, ..details.into() }
    }
}

/// Converts an error of `distdbctl` into one of the client library. A local error code that the
/// library lacks becomes `ErrorKind::Configuration`, so that the request is not retried.
impl From<CliError> for Error {
    fn from(error: CliError) -> Self {
        let CliError {
            code,
            applied,
            acks,
            context,
            revision,
            floor,
            fenced,
            reason,
            message,
            retry_after_ms,
            hint,
        } = error;
        let (kind, code) = match code {
            CliErrorCode::Node(code) => (ErrorKind::Node(code), code),
            CliErrorCode::Own(code) => {
                let known = KINDS.iter().find(|(_, known)| *known == code);
                (known.map_or(ErrorKind::Configuration, |(kind, _)| *kind), ErrorCode::Internal)
            }
        };
        let context = context.map(Into::into);
        let details = Failure {
            code,
            applied,
            acks,
            context,
            floor,
            fenced,
            reason,
            message,
            retry_after_ms,
            hint,
        };
        Self::from_parts(kind, revision, details)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_object_of_a_node_comes_out_as_it_came() {
        let failure = Failure::new(ErrorCode::NotReady, "it syncs").with_hint("wait synced");
        let failure = Failure { acks: Some(vec!["node1".parse().unwrap()]), ..failure };
        let json = serde_json::to_string(&failure).unwrap();
        assert_eq!(serde_json::to_string(&CliError::from(failure)).unwrap(), json);
    }

    #[test]
    fn only_an_unknown_outcome_gets_the_warning() {
        let late = CliError::from(Failure::new(ErrorCode::Timeout, "late").with_hint("see why"));
        let hint = |applied| late.clone().applied(applied).with_warning().hint.unwrap();
        let warned = "it may have been applied; check before repeating; see why";
        assert_eq!(&*hint(Applied::Unknown), warned);
        assert_eq!(&*hint(Applied::Yes), "see why");
        assert_eq!(&*hint(Applied::No), "see why");
    }

    #[test]
    fn a_connection_lost_after_a_write_leaves_its_outcome_unknown() {
        for (code, exit) in [
            (LocalErrorCode::Disconnected, CliExitCode::UNAVAILABLE),
            (LocalErrorCode::NoDaemon, CliExitCode::NO_DAEMON),
        ] {
            let lost = CliError::new(code, "gone");
            assert_eq!(lost.exit(), exit);
            assert_eq!(lost.applied(Applied::Unknown).exit(), CliExitCode::OUTCOME_UNKNOWN);
        }
    }
}
