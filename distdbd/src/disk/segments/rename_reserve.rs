//! Reserves space for the rename of a new segment. The node relies on a segment once it is
//! allocated, but the log writer renames it only later. On ext4 and XFS, that rename may need free
//! blocks.
//!
//! The node still exits with 71 if another program takes the last free blocks just before the
//! rename.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use common::storage::is_full;
use nix::fcntl::{OFlag, posix_fallocate};
use nix::sys::statfs::{EXT4_SUPER_MAGIC, statfs};

use crate::disk::segments::direct_io::XFS_SUPER_MAGIC;

/// An unnamed file that holds a little disk space, so that a new log segment can be renamed even on
/// a full disk. `None` if no space is held, as on file systems that need none for a rename.
#[derive(Debug, Default)]
pub(crate) struct RenameSpaceReserve(Option<File>);

impl RenameSpaceReserve {
    /// Reserves space for one rename in `directory`, if its file system needs that. Fails only if
    /// the disk is full.
    pub(crate) fn reserve(directory: &Path) -> io::Result<Self> {
        let bytes = match statfs(directory).map(|disk| disk.filesystem_type()) {
            Ok(EXT4_SUPER_MAGIC) => 16 * 1024,
            // XFS refuses a rename unless there is enough free space for the worst case, in which
            // the directory's B-trees must split.
            Ok(XFS_SUPER_MAGIC) => 512 * 1024,
            _ => return Ok(Self(None)),
        };
        let file =
            File::options().write(true).custom_flags(OFlag::O_TMPFILE.bits()).open(directory);
        match file.and_then(|file| Ok(posix_fallocate(&file, 0, bytes).map(|()| file)?)) {
            Err(error) if is_full(&error) => Err(error),
            file => Ok(Self(file.ok())),
        }
    }

    /// Renames a file. If that fails because the disk is full, frees the space that this value
    /// holds in reserve, and tries again.
    pub(crate) fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let Some(file) = &self.0 else { return fs::rename(from, to) };
        let retry = |outcome: io::Result<()>, free: fn(&File) -> io::Result<()>| match outcome {
            Err(error) if is_full(&error) => free(file).and_then(|()| fs::rename(from, to)),
            outcome => outcome,
        };
        // If the disk is full, truncate the reserve file and retry at once, before another process
        // takes the space. If that fails too, sync and retry again: ext4 reuses freed space only
        // after a sync.
        let outcome = retry(fs::rename(from, to), |file| file.set_len(0));
        retry(outcome, File::sync_all)
    }
}
