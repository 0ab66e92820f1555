//! Keeps the log in memory for members that are catching up.
//!
//! A member that is sent a snapshot then needs all that was written meanwhile. If the next snapshot
//! cut those entries, it would need that one too, and so on for as long as the writes last.
//!
//! 1. The leader, and each feeder of observers, postpones a cut for the members that are connected
//!    and not stalled. It drops the entries as these members get them.
//! 2. A member that lacks more than [`Raft::retained_bytes_max`] holds nothing back. A snapshot is
//!    then shorter, or memory is scarce.
//! 3. The leader sends a recent snapshot, so that most of that limit is left for new writes.
//!
//! The log on the disk is cut as always. None of this affects safety.

use crate::identity::NodeId;
use crate::ops::status::MemberProgress;
use crate::raft::{Raft, RaftRole};
use crate::storage::FreeSpace;
use crate::term::Index;

/// A snapshot is old once one part in so many of the state's size was written after it.
const OLD_SNAPSHOT_PARTS: u64 = 8;

impl Raft {
    /// The position of the slowest member for which the log is kept.
    pub(super) fn retained_after(&self) -> Option<Index> {
        let advances = |member: NodeId| self.progress_of(member) < MemberProgress::Stalled;
        let mut positions: Vec<_> =
            self.feeding.positions().filter(|(it, _)| advances(*it)).map(|(_, at)| at).collect();
        if let RaftRole::Leader(leader) = &self.role {
            // While a member reads a large snapshot, nothing arrives, so it reports a stall.
            let members = leader.progress.iter().filter(|(id, it)| {
                advances(**id) || it.is_taking_snapshot() && self.is_connected(**id)
            });
            positions.extend(members.map(|(_, it)| it.needs_after()));
        }
        let base = self.log.base().index;
        let bytes_max = self.retained_bytes_max();
        positions
            .into_iter()
            .filter(|at| *at >= base && self.log.bytes_behind(*at) <= bytes_max)
            .min()
    }

    /// A member that is only just faster than the writes lacks a snapshot's size when that has
    /// arrived. The other half is for the time in which the snapshot is written and read.
    fn retained_bytes_max(&self) -> u64 {
        let spare = self.placement.policy.memory_bytes.saturating_sub(self.machine.bytes) / 2;
        let snapshot = self.machine.saved_bytes.max(self.snapshots.bytes);
        (snapshot / 2 * 3).saturating_add(self.config.log_kept_bytes as u64).min(spare)
    }

    /// Whether a member should rather wait for a new snapshot. The age counts from the time when
    /// the last one was complete, so a new one is never old.
    pub(super) fn is_snapshot_old(&self) -> bool {
        let since = self.log.bytes_behind(self.snapshots.finished_at);
        let applied = since.saturating_sub(self.unapplied_bytes());
        let small = self.config.keeping.log_memory_bytes as u64;
        self.free_space == FreeSpace::Free
            && applied > small.max(self.machine.saved_bytes / OLD_SNAPSHOT_PARTS)
    }
}
