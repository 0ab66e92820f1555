//! Tracks which parts of the Raft log and the causal log are covered by WAL frames and by
//! snapshots.

use crate::storage::snapshot::Kind;

/// Which parts of the Raft log and the causal log a set of WAL frames holds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct WalIndexCoverage {
    /// The log positions that snapshots must reach before these frames can be removed.
    pub(crate) marks: SnapshotCoverage,
    /// The lowest index after which one of these frames holds the entire Raft log. With a snapshot
    /// up to that index, Raft needs nothing from earlier frames, whatever their `marks` are.
    pub(crate) raft_behind: Option<u64>,
}

impl WalIndexCoverage {
    /// Extends the coverage by that of a later frame.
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
    /// A position in the causal log.
    pub(crate) causal: u64,
}

impl SnapshotCoverage {
    /// Returns the coverage of one snapshot of `kind` that ends at the position `mark`.
    pub(crate) fn of(kind: Kind, mark: u64) -> Self {
        match kind {
            Kind::Raft => Self { raft: mark, causal: 0 },
            Kind::Causal => Self { raft: 0, causal: mark },
        }
    }

    /// Raises each position to that of `other`, if that is higher.
    pub(crate) fn raise(&mut self, other: Self) {
        self.raft = self.raft.max(other.raft);
        self.causal = self.causal.max(other.causal);
    }
}
