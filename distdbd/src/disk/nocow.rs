//! No copy-on-write for the files that are overwritten: the record and the segments of the log.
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

/// Whether the file could have the attribute, and does not.
pub(super) fn is_lacking(file: &File) -> bool {
    is_on_btrfs(file) && ioctl_getflags(file).is_ok_and(|flags| !flags.contains(IFlags::NOCOW))
}

pub(super) fn is_on_btrfs(file: &File) -> bool {
    fstatfs(file).is_ok_and(|it| it.filesystem_type() == BTRFS_SUPER_MAGIC)
}

/// Turns off copy-on-write for an empty file, if its `name` is one of those that are overwritten.
pub(super) fn prepare(file: &File, name: &str) {
    if (name == RECORD || name.starts_with(SEGMENT_PREFIX)) && is_on_btrfs(file) {
        // Without the attribute everything works until the disk is full.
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
