//! The files from which a node restarts.
//!
//! - `node`: the identity record, with the node's identity and its peers. It is stored twice.
//! - `wal-*`: the write-ahead log of causal and raft mode, with a frame for each commit.
//! - `snapshot-*`, for raft mode: the state up to a log entry. The newest one is used.
//! - `causal-*`, for causal mode: the state up to one of its steps. The newest one is used.
//! - `*.new`: a file that is still being written; it is removed at the next start.
//!
//! # Why two snapshots
//!
//! With a single snapshot for both modes, a busy mode would rewrite the state of an idle mode again
//! and again. In a measurement with 110,000 keys of 256 bytes in raft mode, then 420,000 puts to
//! 1,000 causal keys, the node wrote six causal snapshots of 0.4 MB and one Raft snapshot of 34 MB,
//! 36 MB in all. Six combined snapshots would take 206 MB, and fewer would need a longer log.
//!
//! The states of raft and causal mode also become durable at different positions in the log. Raft's
//! snapshot may come from the leader, and causal mode takes no snapshot during a state transfer.
//! Raft's state omits the entries that are logged but not applied, so its snapshot must be
//! identified by a Raft index, not by a position in the shared log.
//!
//! # Full disks
//!
//! The disk space that a node can't do without is reserved in advance: the identity record is
//! overwritten in place, and the end of the log file is kept for votes. For everything else, the
//! node requests space before it accepts the input ([`Storage::reserve`]), and so learns in time
//! that the disk is full. Records that the node adds on its own never exceed the reserved space
//! ([`Storage::reserved_bytes`]); see [`crate::step::allowance`].
//!
//! # The first start
//!
//! The identity record says whether the node has a log. At the first start, the node writes the
//! record without a log, creates the log, and then updates the record. So if the record expects a
//! log that is missing, the log was lost together with the node's votes, and the node refuses to
//! start.

mod commit;
mod identity_record;
mod opening;
mod saving;
#[cfg(test)]
mod tests;

pub use opening::{Scanned, name_in_record};

use std::io;

use serde::{Deserialize, Serialize};

use crate::consensus;
use crate::node::Identity;
use crate::storage::snapshot::Kind;
use crate::storage::wal::{self, Wal};
use crate::storage::{Capacity, Disk, FreeSpace, Needed, Owner, TEMPORARY};

/// The name of the file that holds the node's identity record.
pub const RECORD: &str = "node";

/// The content of the `node` file. `has_log` becomes true once the log has been created.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct NodeIdentityRecord {
    identity: Identity,
    has_log: bool,
}

/// All files of a node on one disk.
///
/// Invariants: the log exists if the identity's mode needs one, and the log's newest frame contains
/// the current term and vote.
#[derive(Debug)]
pub struct Storage<D: Disk> {
    disk: D,
    segment_bytes: u64,
    owner: Option<Owner>,
    /// The bytes available to each copy in the identity file, or `None` if that file does not
    /// exist. An update that fits needs no free disk space.
    record_slot: Option<usize>,
    /// What the identity file holds.
    record: Option<NodeIdentityRecord>,
    /// The cluster version with which the identity file is marked; see [`Self::mark_version`].
    log_version: u32,
    log: Option<Wal>,
    /// Raft's last saved term and vote, which every log frame repeats. `None` until Raft saves one.
    vote: Option<consensus::record::Record>,
}

impl<D: Disk> Storage<D> {
    /// Reserves log space for a commit of `bytes` bytes, without growing the log beyond
    /// `log_bytes_max`. Returns which writes the remaining space allows; see
    /// [`crate::node::Node::check_free_space`].
    ///
    /// # Errors
    ///
    /// Fails on an I/O error. A full disk is not an error.
    pub fn reserve(&mut self, bytes: u64, log_bytes_max: u64) -> io::Result<FreeSpace> {
        let Some(log) = &mut self.log else { return Ok(FreeSpace::Free) };
        log.reserve(&mut self.disk, bytes, log_bytes_max)
    }

    /// Measures the space available to the log and the snapshots (their current size plus the free
    /// disk space), and the size of the newest snapshots.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error.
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

    /// Lists the files that a restart would need, so that the caller can check that nobody has
    /// deleted them.
    pub fn needed(&self) -> Needed {
        let mut needed = self.log.as_ref().map(Wal::needed).unwrap_or_default();
        needed.files.splice(..0, self.record_slot.map(|_| RECORD.to_owned()));
        needed
    }

    /// Returns how many bytes a commit may add to the log even if the disk is full.
    pub fn reserved_bytes(&self) -> u64 {
        self.log.as_ref().map_or(u64::MAX, Wal::free_bytes)
    }

    /// Removes the log segments and older snapshots that a snapshot of `kind` has made obsolete.
    /// That snapshot must be on the disk, and cover at least the position `mark`.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error.
    pub fn release(&mut self, kind: Kind, mark: u64) -> io::Result<()> {
        self.disk.remove_snapshots(kind, mark)?;
        self.log.as_mut().map_or(Ok(()), |log| log.release(&mut self.disk, kind, mark))
    }

    /// Returns the size of the log on the disk, in bytes.
    pub fn wal_bytes(&self) -> u64 {
        self.log.as_ref().map_or(0, Wal::bytes)
    }

    /// Returns the cluster and node that the files belong to, or `None` if the node has never been
    /// part of a cluster.
    pub fn owner(&self) -> Option<Owner> {
        self.owner
    }

    /// Moves the storage to the disk that `convert` builds from the current one, such as a wrapper
    /// that writes in the background. The extra value `T` from `convert` is passed through.
    ///
    /// # Errors
    ///
    /// Returns the error of `convert`.
    pub fn through<E: Disk, T>(
        self,
        convert: impl FnOnce(D) -> io::Result<(E, T)>,
    ) -> io::Result<(Storage<E>, T)> {
        let Self { disk, segment_bytes, owner, record_slot, log, vote, record, log_version } = self;
        let (disk, rest) = convert(disk)?;
        Ok((
            Storage { disk, segment_bytes, owner, record_slot, log, vote, record, log_version },
            rest,
        ))
    }

    /// Returns the disk that holds the files.
    pub fn disk(&self) -> &D {
        &self.disk
    }

    /// Returns the disk that holds the files, for modification.
    pub fn disk_mut(&mut self) -> &mut D {
        &mut self.disk
    }
}
