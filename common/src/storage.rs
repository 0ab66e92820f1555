//! The write-ahead log and the snapshots of a node, independent of the kind of disk.
//!
//! [`Disk`] has a few operations on files of bytes. The daemon's data directory and the simulator's
//! disk implement it. All rules of crash recovery are built on top of that trait, so the simulator
//! tests them. [`crate::node::files`] describes the files of a node.

pub(crate) mod extent;
mod frame;
pub(crate) mod header;
#[cfg(test)]
pub(crate) mod memory;
mod needed_files;
pub mod snapshot;
pub(crate) mod wal;

pub use needed_files::Needed;

use std::io::{self, Read};

use distdb_protocol::identity::{ClusterId, NodeId, NodeName};
use distdb_protocol::sizes::SEGMENT_BYTES_MIN;
use serde::{Deserialize, Serialize};

/// The file operations on a node's data directory.
///
/// After an error, the contents of the files are unknown, and the node must stop. The exception is
/// an error of [`Disk::create`] or [`Disk::prepare`] for which [`is_full`] is true: it leaves
/// nothing behind.
///
/// An implementation may queue changes, if it performs them in order. A change is then durable only
/// when the driver reports so, and not when the call returns. See [`crate::node::Node::submit`].
#[expect(clippy::missing_errors_doc, reason = "all are those of the disk")]
pub trait Disk {
    /// The names of all files.
    fn files(&self) -> io::Result<Vec<String>>;

    /// Reads a file from its beginning.
    fn reader(&self, file: &str) -> io::Result<Box<dyn Read + '_>>;

    /// Replaces a file atomically and durably. After a crash, the file is either the complete old
    /// one or the complete new one; after `Ok`, it is the new one.
    fn replace(&mut self, file: &str, bytes: &[u8]) -> io::Result<()>;

    /// Durably creates a file of `bytes` zeros, and reserves disk space for all of them.
    fn create(&mut self, file: &str, bytes: u64) -> io::Result<()>;

    /// Like [`Disk::create`], but in the background. Returns whether the file is ready; if not,
    /// call this again later.
    fn prepare(&mut self, file: &str, bytes: u64) -> io::Result<bool>;

    /// Writes into a file. After a crash before [`Disk::sync`], any of the sectors may be missing.
    fn write(&mut self, file: &str, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Like [`Disk::write`], for bytes whose length is known but that take long to encode. A disk
    /// that writes in the background also calls `encode` there.
    fn write_encoded(
        &mut self,
        file: &str,
        offset: u64,
        _length: usize,
        encode: Box<dyn FnOnce() -> Vec<u8> + Send>,
    ) -> io::Result<()> {
        self.write(file, offset, &encode())
    }

    /// Makes everything written into a file durable.
    fn sync(&mut self, file: &str) -> io::Result<()>;

    /// The size of a file; 0 if it does not exist.
    fn length(&self, file: &str) -> io::Result<u64>;

    /// The free bytes on the disk.
    fn free_bytes(&self) -> io::Result<u64>;

    /// Removes a file, but not durably. After a crash, any of the removed files may reappear,
    /// regardless of the order of removal. So recovery must not infer from one missing file that
    /// others are gone.
    fn remove(&mut self, file: &str) -> io::Result<()>;

    /// Removes the snapshots of `kind` whose mark, the log position that they cover, is below
    /// `before`.
    fn remove_snapshots(&mut self, kind: snapshot::Kind, before: u64) -> io::Result<()> {
        let is_older = |file: &&String| kind.mark_of(file).is_some_and(|mark| mark < before);
        self.files()?.iter().filter(is_older).try_for_each(|file| self.remove(file))
    }
}

/// Durable storage for records of the type `R`.
pub trait Save<R> {
    /// Writes `records` to storage in order, and makes them durable.
    ///
    /// # Errors
    ///
    /// After an error, it is unknown which records were saved, and the node must stop.
    fn save(&mut self, records: &[R]) -> io::Result<()>;
}

/// The cluster and the node that a data directory belongs to. Each file's header records them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Owner {
    pub cluster: ClusterId,
    pub node: NodeId,
}

/// Why a node can't start from its files.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    /// A file could not be read, or not repaired after a crash.
    #[error("{file}: {source}")]
    Io { file: String, source: io::Error },
    /// The files belong to a node with another name. Nothing was changed.
    #[error("it belongs to {0}")]
    OtherName(NodeName),
    /// The files belong to another node, or were written by a later release. They were not
    /// modified.
    #[error("{file}: {what}")]
    Foreign { file: String, what: &'static str },
    /// Data that the node may have acknowledged is unreadable. Nothing was changed.
    #[error("{file}: damaged at byte {offset}: {what}")]
    Damaged { file: String, offset: u64, what: &'static str },
}

impl StorageError {
    pub(crate) fn of(file: &str) -> impl FnOnce(io::Error) -> Self {
        let file = file.to_owned();
        |source| Self::Io { file, source }
    }
}

/// The reason why data read from disk is unusable. [`Self::at`] adds the file name and the offset,
/// which makes it a full error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StorageCorruption {
    /// The bytes belong to another node, or were written by a later release.
    Foreign(&'static str),
    Damaged(&'static str),
}

impl StorageCorruption {
    pub(crate) fn at(self, file: &str, offset: u64) -> StorageError {
        let file = file.to_owned();
        match self {
            Self::Foreign(what) => StorageError::Foreign { file, what },
            Self::Damaged(what) => StorageError::Damaged { file, offset, what },
        }
    }
}

/// The state of a disk's free space, which decides what a node may write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum FreeSpace {
    /// There is enough space for any write.
    Free,
    /// The disk is full, and only an emergency reserve of preallocated log space remains. The
    /// number is the bytes left in it, for writes that must not be refused. Raft's votes have a
    /// separate reserve.
    Reserve(u64),
    /// Space is low, so only writes that add no data, such as deletes, are allowed. The remaining
    /// space is kept for the next snapshots, without which the log could never be truncated.
    Tight,
}

/// The bytes of a full disk's emergency reserve that are kept for maintenance, and that clients'
/// writes can't use.
///
/// Every write, even a failed one, may leave a stored outcome for retries, and expiring those
/// outcomes takes a log entry. If clients could use up the reserve, that entry would never fit, and
/// the cluster could stay blocked forever.
pub(crate) const MAINTENANCE_BYTES: u64 = 8 * 1_024;

// Check that clients get a share of a full disk's emergency reserve, even with the smallest WAL
// segments. The reserve is half a segment, less a header and the space for Raft's votes. Clients
// may use what is left of it after `MAINTENANCE_BYTES`.
const _: () = assert!(MAINTENANCE_BYTES * 3 < SEGMENT_BYTES_MIN / 2);

impl FreeSpace {
    /// Whether the disk is full.
    pub fn is_full(self) -> bool {
        matches!(self, Self::Reserve(_))
    }

    /// Whether there is space for a write of `bytes` bytes that stores no new data, such as a
    /// delete.
    pub fn takes(self, bytes: u64) -> bool {
        match self {
            Self::Free | Self::Tight => true,
            Self::Reserve(left) => bytes <= left,
        }
    }

    /// If the disk is full, deducts a write of `bytes` bytes from the reserved space that is left.
    pub fn take(&mut self, bytes: u64) {
        if let Self::Reserve(left) = self {
            *left = left.saturating_sub(bytes);
        }
    }
}

/// The disk space that is available to logs and snapshots.
#[derive(Debug, Clone, Copy)]
pub struct Capacity {
    /// The total space, in bytes.
    pub bytes: u64,
    /// The size of the newest snapshots, in bytes.
    pub newest: u64,
}

/// Whether `error` means that the disk is full, or that the user's disk quota is exceeded.
pub fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// The suffix of a file that is being written. It gets its real name when it is complete.
pub const TEMPORARY: &str = ".new";

/// Reads a whole file.
pub(crate) fn read(disk: &impl Disk, file: &str) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    disk.reader(file)?.read_to_end(&mut bytes)?;
    Ok(bytes)
}
