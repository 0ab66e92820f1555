//! Tracks which parts of the Raft log and the causal log are in frames and in snapshots.

use crate::storage::snapshot::Kind;

/// The parts of the two logs in some frames.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct WalIndexCoverage {
    /// How far snapshots must go to replace the frames.
    pub(crate) marks: SnapshotCoverage,
    /// The lowest index after which one of the frames has Raft's whole log. With a snapshot up to
    /// there, Raft needs nothing from earlier frames, whatever their marks are.
    pub(crate) raft_behind: Option<u64>,
}

impl WalIndexCoverage {
    /// Adds the extent of a later frame.
    pub(crate) fn add(&mut self, frame: Self) {
        self.marks.raise(frame.marks);
        let both = [self.raft_behind, frame.raft_behind];
        self.raft_behind = both.into_iter().flatten().min();
    }
}

/// How far snapshots go, or must go.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct SnapshotCoverage {
    /// An index of Raft's log.
    pub(crate) raft: u64,
    /// A position of causal mode.
    pub(crate) causal: u64,
}

impl SnapshotCoverage {
    /// The mark of a snapshot.
    pub(crate) fn of(kind: Kind, mark: u64) -> Self {
        match kind {
            Kind::Raft => Self { raft: mark, causal: 0 },
            Kind::Causal => Self { raft: 0, causal: mark },
        }
    }

    /// Takes the higher mark of each kind.
    pub(crate) fn raise(&mut self, other: Self) {
        self.raft = self.raft.max(other.raft);
        self.causal = self.causal.max(other.causal);
    }
}
