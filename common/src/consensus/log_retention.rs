//! Keeps the log in memory for members that are catching up.
//!
//! After receiving a snapshot, a member needs all entries that were written during the transfer. If
//! the next snapshot dropped those entries, the member would need that snapshot too, and so on for
//! as long as the writes last.
//!
//! 1. The leader, and each feeder of observers, keeps the entries that connected members still
//!    need, unless those members are stalled. It drops the entries as the members get them.
//! 2. No entries are kept for a member that lacks more than [`Raft::retained_bytes_max`]. A
//!    snapshot is then smaller than the entries, or memory is scarce.
//! 3. The leader sends a recent snapshot, so that most of that limit is left for new writes.
//!
//! The log on the disk is truncated as usual. None of this affects safety.
//!
//! # Invariants
//!
//! - A member that receives faster than the cluster writes catches up. `tests/tests/under_load.rs`
//!   checks this.

use distdb_protocol::identity::NodeId;
use distdb_protocol::ops::status::MemberProgress;
use distdb_protocol::term::Index;

use crate::consensus::{Raft, RaftRole};
use crate::storage::FreeSpace;

/// Limits how outdated a snapshot may be when it is sent to a lagging member. The leader takes a
/// fresh one instead only if the entries applied since exceed `snapshot size / OLD_SNAPSHOT_PARTS`
/// bytes.
const OLD_SNAPSHOT_PARTS: u64 = 8;

impl Raft {
    /// The log entries after the returned index must stay in memory, because a member that is
    /// catching up still needs them. `None` if no entries need to be kept for that.
    pub(super) fn retained_after(&self) -> Option<Index> {
        let advances = |member: NodeId| self.progress_of(member) < MemberProgress::Stalled;
        let mut positions: Vec<_> = self
            .feeding
            .positions()
            .filter(|(observer, _)| advances(*observer))
            .map(|(_, at)| at)
            .collect();
        if let RaftRole::Leader(leader) = &self.role {
            // Keep entries in the leader's memory for each member that is not stalled. A member
            // that is loading a snapshot may call itself stalled, only because no entries reach it
            // meanwhile. It will need them next, so keep its entries too.
            let members = leader.progress.iter().filter(|(id, progress)| {
                advances(**id) || progress.is_taking_snapshot() && self.is_connected(**id)
            });
            positions.extend(members.map(|(_, progress)| progress.needs_after()));
        }
        let base = self.log.base().index;
        let bytes_max = self.retained_bytes_max();
        positions
            .into_iter()
            .filter(|at| *at >= base && self.log.bytes_behind(*at) <= bytes_max)
            .min()
    }

    /// The most bytes of log entries that are kept in memory for a member that is catching up:
    /// about 1.5 times the size of a snapshot, if memory allows.
    ///
    /// After a snapshot, the member needs all entries that were written in the meantime. The limit
    /// allows for:
    ///
    /// - one snapshot's size, for entries written during the transfer over a slow link;
    /// - half a snapshot's size, for entries written while the snapshot is saved and loaded.
    fn retained_bytes_max(&self) -> u64 {
        let spare = self.config.policy.memory_bytes.saturating_sub(self.machine.bytes) / 2;
        let snapshot = self.machine.saved_bytes.max(self.snapshots.bytes);
        (snapshot / 2 * 3).saturating_add(self.config.log_kept_bytes as u64).min(spare)
    }

    /// Whether the last snapshot is so outdated that a lagging member should get a fresh one
    /// instead. Its age is measured in bytes of entries applied since it was finished, so a
    /// snapshot that took long to write is not outdated at once.
    pub(super) fn is_snapshot_old(&self) -> bool {
        let since = self.log.bytes_behind(self.snapshots.finished_at);
        let applied = since.saturating_sub(self.unapplied_bytes());
        let small = self.config.keeping.log_memory_bytes as u64;
        self.free_space == FreeSpace::Free
            && applied > small.max(self.machine.saved_bytes / OLD_SNAPSHOT_PARTS)
    }
}
