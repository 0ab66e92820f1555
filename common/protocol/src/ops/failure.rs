//! Failures: a code from a closed list, and whether the request took effect.

mod auth_refusal;
mod reason;

#[doc(hidden)]
pub use auth_refusal::AuthRefusal;
pub use reason::Reason;

use std::fmt;
use std::num::NonZeroU64;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::identity::NodeName;
use crate::ops::open_enum::KnownOrUnknown;
use crate::sizes::MESSAGE_BYTES_MAX;
use crate::time::Time;

/// How long a full disk counts as a temporary condition. Writing a snapshot can fill the disk
/// briefly.
#[doc(hidden)]
pub const SNAPSHOT_TIME: Duration = Duration::from_secs(1);

/// Returns the failure for a write that found the disk full; `lacking` is how long it has been
/// full. A snapshot can fill the disk briefly, so the code is `overloaded` (retry soon) at first.
/// It becomes `quota` once `lacking` reaches [`SNAPSHOT_TIME`].
#[doc(hidden)]
pub fn disk_full(message: String, lacking: Duration) -> Failure {
    if lacking < SNAPSHOT_TIME {
        return Failure::new(ErrorCode::Overloaded, message).retry_after_ms(20);
    }
    Failure::new(ErrorCode::Quota, message)
        .with_hint("delete keys or free disk space; writes resume automatically")
        .retry_after_ms(1_000)
}

/// Tracks how long writes have been refused because the disk is full. It holds the times of the
/// first and the latest refusal since a write was last accepted.
///
/// This is tracked separately from the disk's own "full" status. That status stays clear while
/// small writes fit, even if a large write is refused again and again.
#[derive(Debug, Default)]
#[doc(hidden)]
pub struct DiskFullPeriod(Option<(Time, Time)>);

impl DiskFullPeriod {
    /// Records that a write was refused because the disk is full. Returns how long the refusals
    /// have lasted. A gap of more than [`SNAPSHOT_TIME`] between two refusals restarts that period.
    #[doc(hidden)]
    pub fn add(&mut self, now: Time) -> Duration {
        let recent = self.0.filter(|(_, last)| now.since(*last) <= SNAPSHOT_TIME);
        let first = recent.map_or(now, |(first, _)| first);
        self.0 = Some((first, now));
        now.since(first)
    }
}

/// The reason why a request failed. The list of codes is fixed, and each code maps to one exit code
/// of `distdbctl`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ErrorCode {
    /// The key, lease or other object that the request names does not exist.
    NotFound,
    /// A condition of the request, such as `if_absent`, was false; nothing changed.
    ConditionFailed,
    /// The resource, such as a lock, is held by another client.
    Busy,
    /// The key has concurrent values in causal mode, which a client has to resolve.
    Conflict,
    /// A lease that the request needs has expired or was revoked, for example while waiting for a
    /// lock.
    LeaseLost,
    /// The requested history is no longer kept.
    Compacted,
    /// The request is malformed.
    BadRequest,
    /// A key, value or line is longer than its limit.
    TooLarge,
    /// The operation is not possible in the key's replication mode.
    ModeMismatch,
    /// No leader is known.
    NoLeader,
    /// A majority of the voters can't be reached.
    NoQuorum,
    /// The node can't serve the request yet, for example because it is still recovering or catching
    /// up.
    NotReady,
    /// The node is no longer a member of its cluster, for example because it was removed. A node
    /// also leaves by itself if some of its files are lost, or if another process uses its
    /// identity.
    Removed,
    /// The node is behind: for example, it lacks writes that the client has already seen.
    Behind,
    /// The node is about to stop.
    ShuttingDown,
    /// Leadership was lost while the write was in flight.
    LeaderLost,
    /// The deadline passed.
    Timeout,
    /// A bug in the node.
    Internal,
    /// Stored bytes are damaged.
    Corrupt,
    /// Too many requests are outstanding.
    Overloaded,
    /// The quota or the disk is full.
    Quota,
    /// The watcher did not read fast enough.
    SlowConsumer,
    /// This node does not know the operation.
    UnknownOp,
    /// The request needs another version of the client protocol, of the cluster, or of a member's
    /// daemon.
    Version,
    /// Permission denied.
    Denied,
    /// The revision does not exist yet. Only `scan` and `transact` return this code.
    Future,
}

impl ErrorCode {
    /// Returns the code's name in the protocol.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::NotFound => "not_found",
            Self::ConditionFailed => "condition_failed",
            Self::Busy => "busy",
            Self::Conflict => "conflict",
            Self::LeaseLost => "lease_lost",
            Self::Compacted => "compacted",
            Self::BadRequest => "bad_request",
            Self::TooLarge => "too_large",
            Self::ModeMismatch => "mode_mismatch",
            Self::NoLeader => "no_leader",
            Self::NoQuorum => "no_quorum",
            Self::NotReady => "not_ready",
            Self::Removed => "removed",
            Self::Behind => "behind",
            Self::ShuttingDown => "shutting_down",
            Self::LeaderLost => "leader_lost",
            Self::Timeout => "timeout",
            Self::Internal => "internal",
            Self::Corrupt => "corrupt",
            Self::Overloaded => "overloaded",
            Self::Quota => "quota",
            Self::SlowConsumer => "slow_consumer",
            Self::UnknownOp => "unknown_op",
            Self::Version => "version",
            Self::Denied => "denied",
            Self::Future => "future",
        }
    }
}

impl fmt::Display for ErrorCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// Whether a failed write took effect. Callers must know this before they retry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Applied {
    /// The request certainly had no effect.
    No,
    /// The write took effect despite the error: it only failed to reach as many nodes as the client
    /// asked for with `acks`.
    Yes,
    /// The request may have taken effect, or may still do so.
    Unknown,
}

/// The description of a failed request: the `error` field of a reply.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(from = "ReceivedFailure")]
#[error("{message}")]
pub struct Failure {
    pub code: ErrorCode,
    /// Whether the write took effect; present for every failed write.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub applied: Option<Applied>,
    /// If a write in causal mode got too few acknowledgements: the nodes that have stored it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub acks: Option<Vec<NodeName>>,
    /// Set if a write in causal mode took effect despite the error. Send it as `context` in the
    /// next request, so that the request sees this write.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub context: Option<String>,
    /// With the error code `compacted`: the oldest revision that the history still has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub floor: Option<NonZeroU64>,
    /// With the error code `condition_failed`: true if the write's fencing token is not valid, or
    /// the lease in its `fences` has ended. A retry with the same token or lease fails too.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub fenced: bool,
    /// The cause, if the error code has several: a member to promote is a voter, the cluster was
    /// created in broadcast mode, or the user lacks `admin`. The gateway gets further values.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<Reason>,
    /// A one-line, human-readable description of the error.
    pub message: String,
    /// How long to wait before a retry, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_after_ms: Option<u64>,
    /// The suggested next step.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint: Option<Box<str>>,
}

/// A lenient form of [`Failure`], used for deserializing. A newer node may send a `code` or
/// `applied` value that this version does not know. Accepting it keeps the rest of the failure
/// readable, such as its message.
#[derive(Deserialize)]
struct ReceivedFailure {
    code: KnownOrUnknown<ErrorCode>,
    applied: Option<KnownOrUnknown<Applied>>,
    acks: Option<Vec<NodeName>>,
    context: Option<String>,
    floor: Option<NonZeroU64>,
    fenced: Option<bool>,
    reason: Option<KnownOrUnknown<Reason>>,
    message: String,
    retry_after_ms: Option<u64>,
    hint: Option<Box<str>>,
}

impl From<ReceivedFailure> for Failure {
    fn from(received: ReceivedFailure) -> Self {
        let ReceivedFailure {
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
        } = received;
        // During a rolling upgrade, a daemon of 0.7.0 marks a lost fence only by its message.
        let fenced = fenced.unwrap_or(message == FENCED_MESSAGE);
        let reason = match reason {
            Some(reason) => reason.known(),
            None => Reason::of_released_words(&message, hint.as_deref()),
        };
        let (code, message) = match code {
            KnownOrUnknown::Known(code) => (code, message),
            KnownOrUnknown::Unknown(code) => (
                ErrorCode::Version,
                format!("{message} (this client does not know the error code {code:?})"),
            ),
        };
        let applied = applied.map(|word| word.known().unwrap_or(Applied::Unknown));
        Self { code, applied, acks, context, floor, fenced, reason, message, retry_after_ms, hint }
    }
}

const FENCED_MESSAGE: &str = "the lock has passed to another client, or the token is invalid";

impl Failure {
    /// Creates the failure of a request that had no effect.
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        let mut message = message.into();
        if message.len() > MESSAGE_BYTES_MAX {
            // Truncate, because an error message may quote the client's input, which can be as long
            // as a whole request.
            message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
            message.push('…');
        }
        Self {
            code,
            applied: Some(Applied::No),
            acks: None,
            context: None,
            floor: None,
            fenced: false,
            reason: None,
            message,
            retry_after_ms: None,
            hint: None,
        }
    }

    /// Creates a `bad_request` failure, for a malformed request.
    pub fn bad_request(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::BadRequest, message)
    }

    /// Creates the failure of a write whose fencing token is not valid.
    pub fn fenced() -> Self {
        Self { fenced: true, ..Self::new(ErrorCode::ConditionFailed, FENCED_MESSAGE) }
    }

    /// Adds the cause, for programs.
    #[must_use]
    pub fn because(self, reason: Reason) -> Self {
        Self { reason: Some(reason), ..self }
    }

    /// Creates the failure of a write whose `fences` name a lease that has ended.
    pub fn fenced_by_lease() -> Self {
        let message = "the lease that fences this write has ended, so its item may have passed to \
                       another worker";
        Self { fenced: true, ..Self::new(ErrorCode::ConditionFailed, message) }
    }

    /// Adds advice on how the user can fix the failure.
    #[must_use]
    pub fn with_hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into().into_boxed_str());
        self
    }

    /// Adds the time after which a retry may succeed.
    #[must_use]
    pub fn retry_after_ms(mut self, retry_after_ms: u64) -> Self {
        self.retry_after_ms = Some(retry_after_ms);
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_fence_is_told_from_a_false_condition_even_without_the_field() {
        let is_fenced = |message: &str| {
            let json = serde_json::json!({ "code": "condition_failed", "message": message });
            serde_json::from_value::<Failure>(json).unwrap().fenced
        };
        assert!(is_fenced("the lock has passed to another client, or the token is invalid"));
        assert!(!is_fenced("the condition is false: the key does not exist"));
    }

    #[test]
    fn a_code_is_spelled_alike_in_text_and_in_json() {
        for code in [ErrorCode::NotFound, ErrorCode::TooLarge, ErrorCode::UnknownOp] {
            let json = serde_json::to_string(&code).expect("a string");
            assert_eq!(json, format!("\"{code}\""));
        }
    }
}
