//! The files from which a node restarts.
//!
//! - `node`: the node's identity and its peers. One small record, stored twice.
//! - `wal-*`: the write-ahead log of causal and raft mode, with a frame for each commit.
//! - `snapshot-*`, for raft mode: the state up to a log entry. The newest one is used.
//! - `causal-*`, for causal mode: the state up to one of its steps. The newest one is used.
//! - `*.new`: a file that is still being written; it is removed at the next start.
//!
//! # Why two snapshots
//!
//! With one snapshot of the node, a busy mode would write the state of a quiet one again and again.
//! Measured with 110,000 keys of 256 bytes in raft mode, then 420,000 puts to 1,000 causal keys:
//! six causal snapshots of 0.4 MB and one of Raft with 34 MB, 36 MB in all. Six of both would be
//! 206 MB; fewer would need a longer log.
//!
//! Nor do the two states become durable at the same position in the log. Raft's snapshot may come
//! from the leader, and causal mode takes none during a state transfer. Raft's state also lacks the
//! entries that are logged but not applied, so a position in the log could not replace its mark.
//!
//! # Full disks
//!
//! The space that a node cannot do without is reserved in advance: the record is written in place,
//! and the rest of the log file is kept for votes. Space for everything else is requested before
//! the core accepts it ([`Storage::reserve`]): either it is available, or the core learns that the
//! disk is full. What the core adds on its own never exceeds the reserved space
//! ([`Storage::reserved_bytes`]); see [`crate::protocol::allowance`].
//!
//! # The first start
//!
//! The record says whether there is a log. First it is written without one, then the log is
//! created, then the record is written again. So if the record expects a log that is missing, the
//! log was lost with its votes, and the node does not start.

mod commit;
mod identity_record;
mod opening;
mod saving;
#[cfg(test)]
mod tests;

pub use opening::{Scanned, name_in_record};

use std::io;

use serde::{Deserialize, Serialize};

use crate::node::Identity;
use crate::raft;
use crate::storage::snapshot::Kind;
use crate::storage::wal::{self, Wal};
use crate::storage::{Capacity, Disk, FreeSpace, Needed, Owner, TEMPORARY};

/// The name of the record's file.
pub const RECORD: &str = "node";

/// The content of the record's file.
#[derive(Debug, Serialize, Deserialize)]
struct NodeIdentityRecord {
    identity: Identity,
    has_log: bool,
}

/// All files of a node on one disk.
///
/// Invariants: there is a log if the identity says so; its newest frame has `vote`.
#[derive(Debug)]
pub struct Storage<D: Disk> {
    disk: D,
    segment_bytes: u64,
    owner: Option<Owner>,
    /// The slot size for a copy in the record's file, if that exists: updates that fit need no
    /// more.
    record_slot: Option<usize>,
    log: Option<Wal>,
    /// Term and vote; `None` before there are any.
    vote: Option<raft::record::Record>,
}

impl<D: Disk> Storage<D> {
    /// Reserves space for a commit of so many bytes, if the log may take `log_bytes_max` in all.
    /// Returns what may be written; see [`crate::node::Node::check_free_space`].
    ///
    /// # Errors
    ///
    /// The disk has failed. A full disk is no error.
    pub fn reserve(&mut self, bytes: u64, log_bytes_max: u64) -> io::Result<FreeSpace> {
        let Some(log) = &mut self.log else { return Ok(FreeSpace::Free) };
        log.reserve(&mut self.disk, bytes, log_bytes_max)
    }

    /// The most bytes that the log and all snapshots may take together, free space included, and
    /// the size of the newest snapshots.
    ///
    /// # Errors
    ///
    /// The disk has failed.
    pub fn capacity(&self) -> io::Result<Capacity> {
        let files = self.disk.files()?;
        let mut bytes = self.disk.free_bytes()?;
        let mut newest = 0;
        let is_newest = |file: &str| {
            [Kind::Raft, Kind::Causal].into_iter().any(|kind| {
                let mark = kind.mark_of(file);
                mark.is_some() && mark == files.iter().filter_map(|file| kind.mark_of(file)).max()
            })
        };
        for file in &files {
            let whole = file.strip_suffix(TEMPORARY).unwrap_or(file);
            let is_own = wal::number_of(whole).is_some()
                || whole.starts_with(Kind::Raft.prefix())
                || whole.starts_with(Kind::Causal.prefix());
            let length = if is_own { self.disk.length(file)? } else { 0 };
            bytes = bytes.saturating_add(length);
            newest += if is_newest(file) { length } else { 0 };
        }
        Ok(Capacity { bytes, newest })
    }

    /// The files that a restart would need: somebody may have deleted them.
    pub fn needed(&self) -> Needed {
        let mut needed = self.log.as_ref().map(Wal::needed).unwrap_or_default();
        needed.files.splice(..0, self.record_slot.map(|_| RECORD.to_owned()));
        needed
    }

    /// How many bytes a commit may add to the log even if the disk is full.
    pub fn reserved_bytes(&self) -> u64 {
        self.log.as_ref().map_or(u64::MAX, Wal::free_bytes)
    }

    /// The released name of [`Self::reserved_bytes`].
    #[doc(hidden)]
    pub fn room(&self) -> u64 {
        self.reserved_bytes()
    }

    /// A snapshot that covers at least `mark` is on the disk: removes the log and the snapshots
    /// that it replaces.
    ///
    /// # Errors
    ///
    /// The disk has failed.
    pub fn release(&mut self, kind: Kind, mark: u64) -> io::Result<()> {
        self.disk.remove_snapshots(kind, mark)?;
        self.log.as_mut().map_or(Ok(()), |log| log.release(&mut self.disk, kind, mark))
    }

    /// The size of the log on the disk, in bytes.
    pub fn wal_bytes(&self) -> u64 {
        self.log.as_ref().map_or(0, Wal::bytes)
    }

    /// The node that the files belong to; `None` before it has been part of a cluster.
    pub fn owner(&self) -> Option<Owner> {
        self.owner
    }

    /// Reopens the files through another view of their disk, with what else `convert` returns.
    ///
    /// # Errors
    ///
    /// The error of `convert`.
    pub fn through<E: Disk, T>(
        self,
        convert: impl FnOnce(D) -> io::Result<(E, T)>,
    ) -> io::Result<(Storage<E>, T)> {
        let Self { disk, segment_bytes, owner, record_slot, log, vote } = self;
        let (disk, rest) = convert(disk)?;
        Ok((Storage { disk, segment_bytes, owner, record_slot, log, vote }, rest))
    }

    /// Where the files are.
    pub fn disk(&self) -> &D {
        &self.disk
    }

    /// Where the files are, to do something to them.
    pub fn disk_mut(&mut self) -> &mut D {
        &mut self.disk
    }
}
