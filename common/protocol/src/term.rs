//! Raft's terms, log positions and clocks.

use serde::{Deserialize, Serialize};

/// A term: Raft's logical clock (§5.1). 0 is before the first election.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Term(pub u64);

/// A position in the log. The first entry has 1; 0 is before it.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Index(pub u64);

impl Index {
    /// The following position.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }

    /// The preceding position, or 0.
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

/// The leader's clocks when it proposed an entry.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stamp {
    /// The log's clock.
    pub log_ms: u64,
    /// Milliseconds since 1970.
    pub unix_ms: u64,
}

/// The purpose of a request for votes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Ballot {
    /// To learn whether an election could be won, without starting one (thesis §9.6).
    Pre,
    /// To win an election.
    Real,
    /// To win an election that the leader asked for; voters must not refuse because it is alive.
    Transfer,
}

/// A follower's answer to a leader's entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Match {
    /// The follower's log equals the leader's up to here.
    Up(Index),
    /// The entry before the new ones was missing or different.
    Conflict {
        /// The entry that was refused.
        prev: Index,
        /// The last entry that both may have. It lets the leader skip a whole conflicting term at
        /// once (§5.3).
        hint: EntryId,
    },
}

/// The largest credible difference between two terms. Elections never get this far apart; a faulty
/// peer could use up all terms (R25).
const TERM_JUMP_MAX: u64 = 1 << 32;

impl Term {
    /// Whether a peer may be in this term, if this node is in `known`.
    pub fn is_believable(self, known: Self) -> bool {
        self.0 <= known.0 + TERM_JUMP_MAX
    }
}
