//! The log and the snapshots of a node, on any disk.
//!
//! [`Disk`] has a few operations on bytes. It is implemented by the data directory, and by the
//! simulator's disk. All rules of recovery are above it, so the simulator tests them.
//! [`crate::node::files`] describes the files of a node.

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

use serde::{Deserialize, Serialize};

use crate::identity::{ClusterId, NodeId, NodeName};
use crate::sizes::SEGMENT_BYTES_MIN;

/// A node's data directory. After a failure it is unknown what the files contain, and the node
/// must not go on. The exception is an error of [`Disk::create`] or [`Disk::prepare`] that
/// [`is_full`]: these leave nothing behind.
///
/// A disk may queue its changes, if it makes them in their order. They are then durable when its
/// owner says so, and not when the call returns: see [`crate::node::Node::submit`].
#[expect(clippy::missing_errors_doc, reason = "all are those of the disk")]
pub trait Disk {
    /// The names of all files.
    fn files(&self) -> io::Result<Vec<String>>;

    /// Reads a file from its beginning.
    fn reader(&self, file: &str) -> io::Result<Box<dyn Read + '_>>;

    /// Replaces a file durably. After a crash, either the old or the new one is there, complete;
    /// after `Ok`, it is the new one.
    fn replace(&mut self, file: &str, bytes: &[u8]) -> io::Result<()>;

    /// Creates a file with so many zeros, durably, and reserves space on the disk for all of them.
    fn create(&mut self, file: &str, bytes: u64) -> io::Result<()>;

    /// Does the same in the background. Returns whether the file is there; if not, call it again
    /// later.
    fn prepare(&mut self, file: &str, bytes: u64) -> io::Result<bool>;

    /// Writes into a file. After a crash before [`Disk::sync`], any of the sectors may be missing.
    fn write(&mut self, file: &str, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Like [`Disk::write`], for bytes of a known length that take long to encode. A disk that
    /// works in the background encodes them there.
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

    /// Removes a file. After a crash it may be there again, and then so may files that were removed
    /// after it. So a missing file proves nothing.
    fn remove(&mut self, file: &str) -> io::Result<()>;

    /// Removes the snapshots of a kind that end before this mark.
    fn remove_snapshots(&mut self, kind: snapshot::Kind, before: u64) -> io::Result<()> {
        let is_older = |file: &&String| kind.mark_of(file).is_some_and(|mark| mark < before);
        self.files()?.iter().filter(is_older).try_for_each(|file| self.remove(file))
    }
}

/// Saves one kind of records.
pub trait Save<R> {
    /// Makes the records of a commit durable, in order.
    ///
    /// # Errors
    ///
    /// It is unknown what was saved. The node must not go on.
    fn save(&mut self, records: &[R]) -> io::Result<()>;
}

/// The node that files belong to; each file names it.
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
    /// The files belong to another node, or a later version. Nothing was changed.
    #[error("{file}: {what}")]
    Foreign { file: String, what: &'static str },
    /// Data that may have been promised can't be read. Nothing was changed.
    #[error("{file}: damaged at byte {offset}: {what}")]
    Damaged { file: String, offset: u64, what: &'static str },
}

impl StorageError {
    pub(crate) fn of(file: &str) -> impl FnOnce(io::Error) -> Self {
        let file = file.to_owned();
        |source| Self::Io { file, source }
    }
}

/// What is wrong with some bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StorageCorruption {
    /// The bytes belong to another node, or a later version.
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

#[doc(hidden)]
pub use FreeSpace as Room;

#[doc(hidden)]
pub use MAINTENANCE_BYTES as UPKEEP_BYTES;

/// What a node may write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum FreeSpace {
    /// Everything.
    Free,
    /// The disk is full. This many bytes of the reserve are left for what must be written anyway.
    /// Votes have an additional reserve.
    Reserve(u64),
    /// Everything that does not store new data: the rest is for the next snapshots, without which
    /// the log could never be cut.
    Tight,
}

/// The part of the reserve that clients can't use. It is for entries that expire remembered writes:
/// without them, useless attempts to free space could block the cluster for good.
pub const MAINTENANCE_BYTES: u64 = 8 * 1_024;

// Half of the smallest segment is reserved, minus a header and the votes.
const _: () = assert!(MAINTENANCE_BYTES * 3 < SEGMENT_BYTES_MIN / 2);

impl FreeSpace {
    /// Whether the disk is full.
    pub fn is_full(self) -> bool {
        matches!(self, Self::Reserve(_))
    }

    /// Whether there is space for so many bytes that do not store new data.
    pub fn takes(self, bytes: u64) -> bool {
        match self {
            Self::Free | Self::Tight => true,
            Self::Reserve(left) => bytes <= left,
        }
    }

    /// Counts bytes that were written.
    pub fn take(&mut self, bytes: u64) {
        if let Self::Reserve(left) = self {
            *left = left.saturating_sub(bytes);
        }
    }
}

/// The space for logs and snapshots, in bytes.
#[derive(Debug, Clone, Copy)]
pub struct Capacity {
    /// In total.
    pub bytes: u64,
    /// The size of the newest snapshots.
    pub newest: u64,
}

/// Whether it means that the disk is full, or the user's quota.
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
