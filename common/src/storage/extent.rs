//! Tracks which parts of the Raft log and the causal log are covered by WAL frames and by
//! snapshots.

use crate::storage::snapshot::Kind;

/// Summarizes which log positions a part of the write-ahead log (WAL) holds, in order to decide
/// when snapshots have made that part obsolete. Raft and causal replication share the WAL, and each
/// has its own positions.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct WalIndexCoverage {
    /// The log positions that snapshots must reach before this part of the write-ahead log can be
    /// removed.
    pub(crate) marks: SnapshotCoverage,
    /// `Some(index)` if this part of the write-ahead log has a complete copy of the Raft log after
    /// `index`. Once a snapshot covers `index`, Raft needs nothing that was written before that
    /// copy. With several copies, this is the lowest such index.
    pub(crate) raft_behind: Option<u64>,
}

impl WalIndexCoverage {
    /// Updates this summary after a frame was appended to the write-ahead log. `frame` describes
    /// the log positions in that frame.
    pub(crate) fn add(&mut self, frame: Self) {
        self.marks.raise(frame.marks);
        let both = [self.raft_behind, frame.raft_behind];
        self.raft_behind = both.into_iter().flatten().min();
    }
}

/// The positions in the Raft log and the causal log that snapshots cover, or must cover.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct SnapshotCoverage {
    /// An index in the Raft log.
    pub(crate) raft: u64,
    /// The position up to which snapshots cover, or must cover, causal mode's log.
    pub(crate) causal: u64,
}

impl SnapshotCoverage {
    /// Describes one snapshot, which covers the log of `kind` (Raft or causal mode) up to the
    /// position `mark`. The position for the other log is 0.
    pub(crate) fn of(kind: Kind, mark: u64) -> Self {
        match kind {
            Kind::Raft => Self { raft: mark, causal: 0 },
            Kind::Causal => Self { raft: 0, causal: mark },
        }
    }

    /// Sets the Raft position and the causal position each to the maximum of `self` and `other`.
    pub(crate) fn raise(&mut self, other: Self) {
        self.raft = self.raft.max(other.raft);
        self.causal = self.causal.max(other.causal);
    }
}
