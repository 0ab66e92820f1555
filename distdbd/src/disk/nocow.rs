//! Turns off copy-on-write on btrfs for the files that are overwritten in place: the `node` file
//! and the segments of the log.
//!
//! Their space is allocated in advance, so that votes and deletions work on a full disk. But btrfs
//! writes every change to new blocks, unless the file has the attribute NOCOW (`chattr +C`), which
//! can be set only while the file is empty. Snapshot files don't get it, and so keep the checksums
//! and the compression of btrfs. Writes to the lock file are rare, and may fail.
//!
//! *Not done:* blocks that a file shares with a later snapshot of the file system, or with a
//! reflink copy, are still copied at their first change. ZFS has no such attribute.

use std::fs::File;
use std::io;

use common::node::files::RECORD;
use nix::sys::statfs::{BTRFS_SUPER_MAGIC, fstatfs};
use rustix::fs::{IFlags, ioctl_getflags, ioctl_setflags};

pub(super) const SEGMENT_PREFIX: &str = "wal-";

/// Whether the file is on btrfs and lacks the attribute NOCOW.
pub(super) fn lacks_nocow(file: &File) -> bool {
    is_on_btrfs(file) && ioctl_getflags(file).is_ok_and(|flags| !flags.contains(IFlags::NOCOW))
}

pub(super) fn is_on_btrfs(file: &File) -> bool {
    fstatfs(file).is_ok_and(|disk| disk.filesystem_type() == BTRFS_SUPER_MAGIC)
}

/// Turns off copy-on-write for a new, empty file on btrfs, if it is the `node` file or a log
/// segment.
pub(super) fn prepare(file: &File, name: &str) {
    if (name == RECORD || name.starts_with(SEGMENT_PREFIX)) && is_on_btrfs(file) {
        // A failure is only logged. With copy-on-write still on, the node works normally as long as
        // the disk is not full.
        let _ = set_nocow(file).inspect_err(|error| warn(name, error));
    }
}

fn set_nocow(file: &File) -> io::Result<()> {
    /// `FS_NOCOMP_FL`, which rustix does not name.
    const UNCOMPRESSED: IFlags = IFlags::from_bits_retain(0x400);
    // btrfs refuses NOCOW while the file has a compression attribute, which it may have inherited.
    let flags = ioctl_getflags(file)? - IFlags::COMPRESSED - UNCOMPRESSED;
    ioctl_setflags(file, flags)?;
    Ok(ioctl_setflags(file, flags | IFlags::NOCOW)?)
}

pub(super) fn warn(name: &str, error: &io::Error) {
    tracing::warn!(
        "can't turn off copy-on-write for {name}: {error}; this node may stop if its disk is full"
    );
}
