//! Raft's terms, log positions and clocks.

use serde::{Deserialize, Serialize};

/// The limit for terms and indexes in messages. No cluster gets this far, so higher numbers come
/// only from faulty peers (R25).
pub const NUMBER_MAX: u64 = 1 << 53;

/// A Raft term, which acts as a logical clock (Raft §5.1). Term 0 precedes the first election.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Term(pub u64);

/// A position in the Raft log. The first entry has index 1, and 0 is the position before it.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Index(pub u64);

impl Index {
    /// Returns the following index.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }

    /// Returns the preceding index, saturating at 0.
    #[must_use]
    pub fn previous(self) -> Self {
        Self(self.0.saturating_sub(1))
    }
}

/// An entry's term and index, ordered as Raft §5.4.1 compares logs.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct EntryId {
    pub term: Term,
    pub index: Index,
}

/// When the leader proposed a Raft log entry, both as wall-clock time and as the cluster's running
/// time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stamp {
    /// The time in milliseconds on the Raft log's own clock, which advances only while the cluster
    /// is running.
    pub log_ms: u64,
    /// The wall clock, in milliseconds since the Unix epoch.
    pub unix_ms: u64,
}

/// The purpose of a request for votes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Ballot {
    /// A pre-vote, which finds out whether an election could be won without starting one (Raft
    /// thesis §9.6).
    Pre,
    /// A vote in a regular election.
    Real,
    /// A vote in an election that the leader itself requested, to hand over leadership. Voters
    /// normally refuse to vote while they hear from a leader, but that rule does not apply here.
    Transfer,
}

/// A follower's answer to `AppendEntries`: how far its log matches the leader's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Match {
    /// The follower's log equals the leader's up to this index.
    Up(Index),
    /// The entry before the new entries was missing or different in the follower's log.
    Conflict {
        /// The `prevLogIndex` of the refused `AppendEntries`: the index just before the new
        /// entries.
        prev: Index,
        /// The last entry that both logs may have in common. It lets the leader skip a whole
        /// conflicting term at once (Raft §5.3).
        hint: EntryId,
    },
}

/// How far a peer's term may be ahead of this node's. Real elections never get this far apart.
/// Without a limit, a faulty peer could send the highest term, and the next one would overflow
/// (pitfall R25 in `spec/PROPERTIES.md`).
const TERM_JUMP_MAX: u64 = 1 << 32;

impl Term {
    /// Returns whether a peer's term `self` is plausible, given that this node is in the term
    /// `known`.
    pub fn is_believable(self, known: Self) -> bool {
        self.0 <= known.0 + TERM_JUMP_MAX
    }
}
