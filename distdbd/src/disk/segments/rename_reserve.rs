//! Space for the rename of a new segment. The node counts on a segment once its space is reserved,
//! but the log writer names it later, and on ext4 and XFS a new name may need free blocks.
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

/// A file without a name that only holds space, where that is needed.
#[derive(Debug, Default)]
pub(crate) struct RenameSpaceReserve(Option<File>);

impl RenameSpaceReserve {
    /// Fails only if the disk is full.
    pub(crate) fn reserve(directory: &Path) -> io::Result<Self> {
        let bytes = match statfs(directory).map(|it| it.filesystem_type()) {
            Ok(EXT4_SUPER_MAGIC) => 16 * 1024,
            // XFS demands space for the worst case of splits in the directory's trees.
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

    /// Renames a file, and gives up the space if the disk is too full for that.
    pub(crate) fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let Some(file) = &self.0 else { return fs::rename(from, to) };
        let retry = |outcome: io::Result<()>, free: fn(&File) -> io::Result<()>| match outcome {
            Err(error) if is_full(&error) => free(file).and_then(|()| fs::rename(from, to)),
            outcome => outcome,
        };
        // At once, before another process takes the space; but ext4 reuses it only after a sync.
        let outcome = retry(fs::rename(from, to), |file| file.set_len(0));
        retry(outcome, File::sync_all)
    }
}
