//! What a request needs: a proposal, a query of the state, or the leader itself.

use bytes::Bytes;

use crate::access::Rules;
use crate::key::Key;
use crate::kv::command::{Command, Origin, Tag};
use crate::ops::etcd_auth::EtcdUser;
use crate::ops::failure::{Applied, ErrorCode, Failure};
use crate::ops::keys::Read;
use crate::ops::request::{Call, Kind, Request};
use crate::raft::log::Entry;
use crate::raft_mode::message::LeaseRange;
use crate::raft_mode::query::StateQuery;
use crate::sizes::ENTRY_BYTES_MAX;

/// What has to be done for a request.
#[derive(Debug)]
pub(super) enum RequestDispatch {
    /// An encoded proposal.
    Write { command: Bytes, is_tagged: bool },
    /// A query of the state.
    Read(StateQuery),
    /// An operation that only the leader does.
    Lead(Request),
    /// A claim with this token that waits for the lock.
    Await(u64),
}

impl RequestDispatch {
    /// The action for a call, and how fresh the state must be.
    pub(super) fn of(
        call: Call,
        etcd_user: Option<&EtcdUser>,
        rules: &Rules,
    ) -> (Self, ReadFreshness) {
        let Call { tag, once, user, request, .. } = call;
        let read = |request, freshness| (Self::Read(StateQuery::Client(request)), freshness);
        match request.kind() {
            Kind::Write if request.is_write() => {
                let tag = tag.as_ref().and_then(Tag::of);
                let is_limited = user.as_ref().is_some_and(|user| rules.limit(user));
                let actor = user.map(|user| user.actor.clone());
                let command = match etcd_user {
                    Some(user) => Command::AskedBy(user.clone(), request),
                    None => Command::Asked(request),
                };
                let command = command.encode(&Origin { tag, actor, is_limited, once });
                (Self::Write { command, is_tagged: tag.is_some() }, ReadFreshness::Linearizable)
            }
            Kind::Lead => (Self::Lead(request), ReadFreshness::Linearizable),
            // This node's own knowledge is enough, and it can be asked without a majority.
            Kind::Own => read(request, ReadFreshness::Stale),
            Kind::Write | Kind::Read => {
                let freshness = ReadFreshness::of(request.read(), request.min_revision());
                read(request, freshness)
            }
        }
    }

    /// Checks that it fits into the log, and so into frames and snapshots.
    pub(super) fn check_size(&self) -> Result<(), Failure> {
        match self {
            Self::Write { command, .. } => check_size(command),
            Self::Read(_) | Self::Lead(_) | Self::Await(_) => Ok(()),
        }
    }

    /// Whether doing it twice is harmless.
    pub(super) fn is_repeatable(&self) -> bool {
        matches!(self, Self::Write { is_tagged: true, .. } | Self::Read(_) | Self::Await(_))
    }

    /// The lock for whose next holder it may wait.
    pub(super) fn observed_lock(&self) -> Option<&Key> {
        let Self::Read(StateQuery::Client(Request::Leader(it))) = self else { return None };
        Some(&it.name)
    }

    /// Whether it may change the state.
    pub(super) fn changes(&self) -> bool {
        match self {
            Self::Read(query) => {
                matches!(
                    query,
                    StateQuery::ModesSet(_) | StateQuery::ModeSetAt(_) | StateQuery::RulesSet
                )
            }
            Self::Write { .. } | Self::Lead(_) | Self::Await(_) => true,
        }
    }
}

/// How fresh the state must be for an answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReadFreshness {
    /// The state has every write that was acknowledged before the request came.
    Linearizable,
    /// The state has this revision.
    Session(u64),
    /// The state has this revision, and the client was told that the revision exists.
    Seen(u64),
    /// Any state.
    Stale,
}

impl ReadFreshness {
    pub(super) fn of(read: Option<Read>, min_revision: Option<u64>) -> Self {
        match read {
            None | Some(Read::Linearizable) => Self::Linearizable,
            Some(Read::Session) => Self::Session(min_revision.unwrap_or(0)),
            Some(Read::Seen) => Self::Seen(min_revision.unwrap_or(0)),
            Some(Read::Stale) => Self::Stale,
        }
    }
}

/// Checks that a proposal, of a client or of another node, fits into the log.
pub(super) fn check_size(command: &Bytes) -> Result<(), Failure> {
    if command.len() + Entry::OVERHEAD <= ENTRY_BYTES_MAX {
        return Ok(());
    }
    let message = format!(
        "the write is {} bytes; the limit for a log entry is {ENTRY_BYTES_MAX}",
        command.len()
    );
    let failure = Failure::new(ErrorCode::TooLarge, message);
    Err(Failure { applied: Some(Applied::No), ..failure })
}

/// What this node has to do for a request, as the leader.
#[expect(clippy::large_enum_variant, reason = "it is matched at once, and never stored")]
pub(super) enum LeaderRequestWork {
    Write(Bytes),
    Read(Option<LeaseRange>),
    Lead(Request),
}
