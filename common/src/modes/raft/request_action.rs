//! Classifies a request by how it is executed: as a log entry, as a read, or by the leader itself.

use bytes::Bytes;
use distdb_protocol::access::Rules;
use distdb_protocol::key::Key;
use distdb_protocol::ops::etcd_auth::EtcdUser;
use distdb_protocol::ops::failure::{Applied, ErrorCode, Failure};
use distdb_protocol::ops::keys::Read;
use distdb_protocol::ops::request::{Call, Kind, Request};
use distdb_protocol::sizes::ENTRY_BYTES_MAX;
use distdb_store::kv::command::{Command, Origin, Tag};

use crate::consensus::log::Entry;
use crate::modes::raft::message::LeaseRange;
use crate::modes::raft::query::StateQuery;

/// How a client's request is executed. The large variants are boxed, so that the many writes which
/// wait for their commit stay small.
#[derive(Debug)]
pub(super) enum RequestDispatch {
    /// A write, encoded as a command for the Raft log. `is_tagged` is true if the write is safe to
    /// retry, usually because it has a request id by which duplicates are detected.
    Write { command: Bytes, is_tagged: bool },
    /// A read of this node's state.
    Read(Box<StateQuery>),
    /// An administrative request that the leader executes, such as a membership change.
    Lead(Box<Request>),
    /// A lock request that has entered the lock's queue, and waits to be granted. The number is its
    /// fencing token.
    Await(u64),
}

impl RequestDispatch {
    /// Decides how to execute a call, and how fresh the state must be if it is a read.
    pub(super) fn of(
        call: Call,
        etcd_user: Option<&EtcdUser>,
        rules: &Rules,
    ) -> (Self, ReadFreshness) {
        let Call { tag, once, fences, user, request, .. } = call;
        let read = |request, freshness| (Self::Read(StateQuery::Client(request).into()), freshness);
        match request.kind() {
            Kind::Write if request.is_write() => {
                let tag = tag.as_ref().and_then(Tag::of);
                let is_limited = user.as_ref().is_some_and(|user| rules.limit(user));
                let actor = user.map(|user| user.actor.clone());
                let command = match etcd_user {
                    Some(user) => Command::AskedBy(user.clone(), request),
                    None => Command::Asked(request),
                };
                let command =
                    command.encode_fenced(&Origin { tag, actor, is_limited, once }, fences);
                (Self::Write { command, is_tagged: tag.is_some() }, ReadFreshness::Linearizable)
            }
            Kind::Lead => (Self::Lead(request.into()), ReadFreshness::Linearizable),
            // These reads use only this node's own state, so that they work without a majority.
            Kind::Own => read(request, ReadFreshness::Stale),
            Kind::Write | Kind::Read => {
                let freshness = ReadFreshness::of(request.read(), request.min_revision());
                read(request, freshness)
            }
        }
    }

    /// Checks that a write fits into one Raft log entry. That limit also ensures that it fits into
    /// network messages and snapshots.
    pub(super) fn check_size(&self) -> Result<(), Failure> {
        match self {
            Self::Write { command, .. } => check_size(command),
            Self::Read(_) | Self::Lead(_) | Self::Await(_) => Ok(()),
        }
    }

    /// Whether executing the request twice is harmless, so that it can be retried at a new leader.
    pub(super) fn is_repeatable(&self) -> bool {
        matches!(self, Self::Write { is_tagged: true, .. } | Self::Read(_) | Self::Await(_))
    }

    /// If this request asks who holds a lock (the `leader` operation), returns the lock's name.
    /// Such a request may wait for the lock's next holder.
    pub(super) fn observed_lock(&self) -> Option<&Key> {
        let Self::Read(query) = self else { return None };
        let StateQuery::Client(Request::Leader(leader)) = &**query else { return None };
        Some(&leader.name)
    }

    /// Whether the client's request may modify the replicated state. This is also true for the
    /// internal read that builds the reply to a write of replication modes or access rules.
    pub(super) fn changes(&self) -> bool {
        match self {
            Self::Read(query) => {
                matches!(
                    **query,
                    StateQuery::ModesSet(_) | StateQuery::ModeSetAt(_) | StateQuery::RulesSet
                )
            }
            Self::Write { .. } | Self::Lead(_) | Self::Await(_) => true,
        }
    }
}

/// How fresh this node's state must be before it serves a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReadFreshness {
    /// The state must have every write that was acknowledged before the read arrived.
    Linearizable,
    /// The read waits until this node has applied this revision, which the client has already seen.
    Session(u64),
    /// The state must have reached this revision, which some node has reported to the client.
    /// Unlike a session read, the read fails instead of waiting if even the leader is behind that
    /// revision.
    Seen(u64),
    /// Any state will do, however old.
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

/// Checks that an encoded proposal fits into one log entry.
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

/// The work that this node, as the leader, does for a request from one of its own clients.
pub(super) enum LeaderRequestWork {
    Write(Bytes),
    Read(Option<LeaseRange>),
    Lead(Box<Request>),
}
