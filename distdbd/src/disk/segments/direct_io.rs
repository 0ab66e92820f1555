//! Appends to a segment of the log with direct I/O (`O_DIRECT`).
//!
//! Every frame is synced at once, and is read only at the next start, so the page cache only adds
//! the cost of its writeback. A sync still follows each frame. Together with
//! [`super::zero_fill_pacing`], direct I/O lowers the 99th percentile of puts by a seventh at 64
//! clients; the rate hardly changes.
//!
//! Direct I/O is used only on ext4 and XFS. Other file systems emulate it, or allocate space
//! differently for it, and the log relies on its preallocated space when the disk is full.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use common::storage::is_full;
use nix::fcntl::{OFlag, PosixFadviseAdvice, posix_fadvise};
use nix::sys::statfs::{EXT4_SUPER_MAGIC, FsType, fstatfs};
use rustix::fs::{SeekFrom, seek};

/// The alignment of offsets, lengths and buffers for direct I/O. It suits sectors of up to 4 KiB.
pub(crate) const BLOCK_BYTES: usize = 4096;

/// The maximum size of one direct write; larger writes are split. That costs little, because at
/// this size the disk's bandwidth matters more than its latency.
const WRITE_BYTES_MAX: usize = 1024 * 1024;

/// A small direct write into never-written blocks of a log segment is padded with zeros to this
/// length. Small means at most half of this length.
///
/// The first write to a block also changes the file's metadata, which slows the sync. With padding,
/// one write pays that cost for the following ones. This matters if there was no time to fill the
/// segment with zeros in advance, as for a node's first segment.
///
/// Buffered writes are not padded: on btrfs, that does not speed up the sync.
const FILL_BYTES: usize = 256 * 1024;

/// The file system type of XFS, which nix does not define for musl.
pub(super) const XFS_SUPER_MAGIC: FsType = FsType(0x5846_5342);

/// A log segment that is open for direct I/O.
///
/// Direct I/O writes whole blocks, so each append must rewrite the partly filled last block.
/// Invariant: if `end` is set, the aligned part of `buffer` begins with that block's bytes up to
/// `end`.
#[derive(Debug)]
pub(crate) struct DirectIoSegment {
    file: File,
    file_bytes: u64,
    /// The offset from which the file's blocks are allocated, but have never been written.
    ///
    /// The first write to such a block also changes the file's metadata, which slows the sync. So a
    /// small write beyond this offset is padded with zeros, to pay that cost once for many blocks.
    filled: u64,
    buffer: Vec<u8>,
    /// The file offset at which the last write ended; `None` before the first write, or after an
    /// error.
    end: Option<u64>,
}

impl DirectIoSegment {
    /// Opens a segment for direct I/O; `None` if it has to be written through the page cache.
    pub(crate) fn open(path: &Path) -> Option<Self> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).custom_flags(OFlag::O_DIRECT.bits());
        let file = options.open(path).ok().filter(supports_direct_io)?;
        // Filling the segment with zeros may have left pages in the page cache. Drop them now, or
        // each direct write would have to evict some first.
        let _ = posix_fadvise(&file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED);
        let file_bytes = file.metadata().ok()?.len();
        // Find the first block that was never written. `SEEK_HOLE` reports allocated but unwritten
        // blocks as a hole, provided that they are not in the page cache.
        let filled = seek(&file, SeekFrom::Hole(0)).unwrap_or(file_bytes);
        let buffer = vec![0; BLOCK_BYTES + WRITE_BYTES_MAX];
        Some(Self { file, file_bytes, filled, buffer, end: None })
    }

    /// Appends `bytes` to the log segment at `offset`, with direct I/O. The file must hold only
    /// zeros from `offset` on.
    ///
    /// Returns false if direct I/O is not possible. The caller must then use buffered I/O, for this
    /// write and all later ones.
    pub(crate) fn append(&mut self, mut offset: u64, mut bytes: &[u8]) -> io::Result<bool> {
        if (offset + bytes.len() as u64).next_multiple_of(BLOCK_BYTES as u64) > self.file_bytes {
            return Ok(false);
        }
        while !bytes.is_empty() {
            // Split a large write only at block boundaries, so that no sector is written in two
            // steps. A power failure between the steps would leave the sector with only some of its
            // new bytes. Recovery would take that for corruption, not for a torn write.
            let (piece, rest) =
                bytes.split_at(bytes.len().min(WRITE_BYTES_MAX - offset_in_block(offset)));
            match self.write_blocks(offset, piece) {
                // Fall back to buffered I/O. Either the device needs a larger alignment (`EINVAL`),
                // or the file system has no space for the metadata of a direct write.
                Err(error) if error.kind() == io::ErrorKind::InvalidInput || is_full(&error) => {
                    return Ok(false);
                }
                outcome => outcome?,
            }
            offset += piece.len() as u64;
            bytes = rest;
        }
        Ok(true)
    }

    fn write_blocks(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let head = offset_in_block(offset);
        let has_head = self.end.take() == Some(offset);
        let start = offset - head as u64;
        let used = head + bytes.len();
        let padded = self.padded_length(start, used);
        let aligned = self.buffer.as_ptr().addr().wrapping_neg() % BLOCK_BYTES;
        let blocks = &mut self.buffer[aligned..aligned + padded];
        if head > 0 && !has_head {
            self.file.read_exact_at(&mut blocks[..BLOCK_BYTES], start)?;
        }
        blocks[head..used].copy_from_slice(bytes);
        blocks[used..].fill(0);
        self.file.write_all_at(blocks, start)?;
        blocks.copy_within(used - used % BLOCK_BYTES..used, 0);
        self.end = Some(offset + bytes.len() as u64);
        self.filled = self.filled.max(start + padded as u64);
        Ok(())
    }

    fn padded_length(&self, start: u64, used: usize) -> usize {
        let needed = used.next_multiple_of(BLOCK_BYTES);
        if start + needed as u64 <= self.filled || needed > FILL_BYTES / 2 {
            return needed;
        }
        // Never pad into the file's last block. If another process has truncated the file, writing
        // that block would restore the full length, and so hide the truncation.
        let left = usize::try_from(self.file_bytes - start - 1).unwrap_or(usize::MAX);
        needed.max(FILL_BYTES.min(left - left % BLOCK_BYTES))
    }
}

/// Whether the log uses direct I/O on this file's file system.
pub(super) fn supports_direct_io(file: &File) -> bool {
    fstatfs(file)
        .is_ok_and(|disk| [EXT4_SUPER_MAGIC, XFS_SUPER_MAGIC].contains(&disk.filesystem_type()))
}

/// The number of bytes between the last block boundary and `offset`.
fn offset_in_block(offset: u64) -> usize {
    usize::try_from(offset % BLOCK_BYTES as u64).expect("it is less than a block")
}
