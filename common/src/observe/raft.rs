//! Events of raft mode that only a trace needs, because they are too frequent or too long for a
//! log. They are emitted only if [`crate::config::Config::is_traced`].

use serde::Serialize;

use crate::identity::NodeId;
use crate::observe::Event;
use crate::term::EntryId;

/// Something that a step did, or the state after it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "ev")]
pub enum RaftEvent {
    /// The node starts, with what its disk has kept or with nothing.
    Restart {
        term: u64,
        voted_for: Option<NodeId>,
        /// The last entry that the snapshot covers.
        base: EntryId,
        /// The commit index, as far as it is known.
        commit: u64,
        /// The entry before the first of `entries`. The log may begin before `base`.
        prev: EntryId,
        entries: Vec<Held>,
        voters: Vec<NodeId>,
        /// Voters and learners.
        members: Vec<NodeId>,
    },
    /// The node has heard of a later term.
    UpdateTerm { term: u64 },
    /// A granted vote has arrived, and counts.
    HandleVote { from: NodeId, term: u64 },
    /// The leader sends entries or a heartbeat.
    SendAppend {
        to: NodeId,
        term: u64,
        /// The entry before the first one.
        prev: EntryId,
        entries: Vec<Held>,
        /// The leader's commit index.
        commit: u64,
        /// Numbers the rounds of reads.
        round: u64,
    },
    /// The node answers a leader's entries.
    SendAppended {
        to: NodeId,
        term: u64,
        /// Numbers the rounds of reads.
        round: u64,
        /// Whether they are in the log.
        ok: bool,
        /// The last matching entry; if not `ok`, the entry after which they are missing.
        index: u64,
    },
    /// Term, vote and log are on the disk as they were when their sync began.
    Sync {
        term: u64,
        voted_for: Option<NodeId>,
        /// The last entry.
        last: EntryId,
    },
    /// A snapshot is on the disk.
    SaveSnapshot {
        /// The last entry that the snapshot covers.
        index: u64,
    },
    /// The state at the end of a step that did anything.
    RaftState {
        term: u64,
        voted_for: Option<NodeId>,
        role: &'static str,
        /// The last entry of its log.
        last: EntryId,
        /// The content of the last entry; `None` if only a snapshot covers it.
        holds: Option<Held>,
        /// The commit index, as far as it is known.
        commit: u64,
        /// The last applied entry.
        applied: u64,
        /// The last entry that the newest snapshot on its disk covers.
        base: u64,
        /// The last entry on the disk.
        durable: u64,
    },
    /// Term, vote and log are given to the log writer. [`Self::Sync`] follows when they are durable.
    BeginSync,
    /// An observer has taken committed entries from its feeder.
    HandleFed {
        from: NodeId,
        /// The feeder's.
        term: u64,
        /// The entry before the first one.
        prev: EntryId,
        entries: Vec<Held>,
        /// The index up to which its log is now committed; a full disk takes fewer than have come.
        last: u64,
    },
}

impl From<RaftEvent> for Event {
    fn from(event: RaftEvent) -> Self {
        Self::Raft(event)
    }
}

impl Event {
    /// Whether it holds only once the step's commit is durable.
    pub fn tells_of_disk(&self) -> bool {
        matches!(self, Self::Raft(RaftEvent::Sync { .. }))
    }
}

/// An entry in short form: different entries have different digests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Held {
    pub term: u64,
    /// Whether it is a command of a client.
    pub command: bool,
    /// A hash of its content.
    pub digest: u32,
}
