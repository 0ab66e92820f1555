//! Events of raft mode that only a trace needs, because they are too frequent or too long for a
//! log. They are emitted only if [`crate::config::Config::is_traced`].

use distdb_protocol::identity::NodeId;
use distdb_protocol::term::EntryId;
use serde::Serialize;

use crate::observe::Event;

/// A trace event of raft mode. It reports an action that the node took while handling an input, or
/// the node's state afterwards.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "ev")]
pub enum RaftEvent {
    /// The node starts with the state that it has recovered from its disk, which may be empty.
    Restart {
        term: u64,
        voted_for: Option<NodeId>,
        /// The last entry that the snapshot covers.
        base: EntryId,
        /// The commit index, as far as this node knows it.
        commit: u64,
        /// The log entry that directly precedes `entries`. It may be older than `base`, the
        /// snapshot's last entry.
        prev: EntryId,
        entries: Vec<Held>,
        voters: Vec<NodeId>,
        /// All members, voting or not.
        members: Vec<NodeId>,
    },
    /// The node has learned of a later term, and adopted it.
    UpdateTerm { term: u64 },
    /// A candidate has received and counted a vote in its favour.
    HandleVote { from: NodeId, term: u64 },
    /// The leader sends entries or a heartbeat.
    SendAppend {
        to: NodeId,
        term: u64,
        /// The entry that precedes `entries`.
        prev: EntryId,
        entries: Vec<Held>,
        /// The leader's commit index.
        commit: u64,
        /// The number of the leader's latest round of heartbeats. Followers echo it, so that the
        /// leader can confirm its leadership before it serves a read (ReadIndex).
        round: u64,
    },
    /// This node sends the leader its response to an AppendEntries message.
    SendAppended {
        to: NodeId,
        term: u64,
        /// The number of the heartbeat round that this answer acknowledges. The leader needs these
        /// acknowledgements to confirm its leadership before it serves reads.
        round: u64,
        /// Whether this node accepted the leader's entries.
        ok: bool,
        /// If `ok`, the last index at which this node's log matches the leader's. Otherwise, the
        /// index after which the rejected entries were to be appended.
        index: u64,
    },
    /// A disk sync has completed. The fields show the term, vote and log as of the sync's start.
    Sync {
        term: u64,
        voted_for: Option<NodeId>,
        /// The last log entry that the sync made durable.
        last: EntryId,
    },
    /// The node has finished writing a snapshot to its disk.
    SaveSnapshot {
        /// The last entry that the snapshot covers.
        index: u64,
    },
    /// The node's Raft state after it has handled an input. It is reported only if that input
    /// caused other events.
    RaftState {
        term: u64,
        voted_for: Option<NodeId>,
        role: &'static str,
        /// The last entry of the node's log.
        last: EntryId,
        /// A summary of the last entry in the node's Raft log; `None` if that entry has been
        /// compacted into a snapshot.
        holds: Option<Held>,
        /// The commit index, as far as this node knows it.
        commit: u64,
        /// The index of the last applied entry.
        applied: u64,
        /// The index of the last entry that the newest snapshot on the disk covers.
        base: u64,
        /// The index of the last entry that is durable on the disk.
        durable: u64,
    },
    /// The term, vote and log are handed to the log writer. [`Self::Sync`] follows when they are
    /// durable.
    BeginSync,
    /// An observer has received committed entries from its feeder, the member that relays the log
    /// to it.
    HandleFed {
        from: NodeId,
        /// The Raft term of `from`, the member that relayed the entries.
        term: u64,
        /// The entry that precedes `entries`.
        prev: EntryId,
        entries: Vec<Held>,
        /// The index of the last relayed entry that this node has accepted and committed. If the
        /// disk is too full for all of `entries`, only the first ones are accepted.
        last: u64,
    },
}

impl From<RaftEvent> for Event {
    fn from(event: RaftEvent) -> Self {
        Self::Raft(event)
    }
}

impl Event {
    /// Whether the event reports a completed disk sync, and so must not be emitted before that
    /// sync.
    pub(crate) fn tells_of_disk(&self) -> bool {
        matches!(self, Self::Raft(RaftEvent::Sync { .. }))
    }
}

/// A log entry's summary for a trace. Different entries are told apart by their digests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Held {
    pub term: u64,
    /// Whether the entry holds a command, unlike a configuration or an empty entry.
    pub command: bool,
    /// A hash of the entry's content.
    pub digest: u32,
}
