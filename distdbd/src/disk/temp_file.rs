//! A file that gets its final name when it is complete.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use common::storage::TEMPORARY;
use nix::fcntl::OFlag;

use crate::directories;
use crate::disk::integrity::truncation::FileLength;
use crate::disk::nocow;
use crate::disk::segments::rename_reserve::RenameSpaceReserve;

/// A large file is synced whenever it has grown by this many bytes, because a single sync at its
/// end would delay the syncs of the log.
const SYNC_BYTES: usize = 4 * 1024 * 1024;

/// A file that is being written under a temporary name. Dropping it before [`Self::rename`] removes
/// it.
#[derive(Debug)]
pub(super) struct TempFile {
    directory: PathBuf,
    path: PathBuf,
    file: File,
    sync: bool,
    bytes: u64,
    unsynced: usize,
    is_named: bool,
    pub(super) rename_reserve: RenameSpaceReserve,
}

impl TempFile {
    /// Creates the temporary file for `name` in `directory`.
    pub(super) fn create(directory: &Path, name: &str, sync: bool) -> io::Result<Self> {
        let path = directory.join(format!("{name}{TEMPORARY}"));
        let mut options = OpenOptions::new();
        options.create(true).read(true).write(true).truncate(true).mode(0o600);
        // Use `O_APPEND`, so that a truncation by another process is noticed. Without it, the next
        // write would go to the old offset, and restore the file's length. Log segments can't use
        // it, because they are preallocated.
        let mut flags = OFlag::O_NOFOLLOW;
        flags.set(OFlag::O_APPEND, !name.starts_with(nocow::SEGMENT_PREFIX));
        let file = options.custom_flags(flags.bits()).open(&path)?;
        directories::give_to_owner(&file, directory);
        nocow::prepare(&file, name);
        let directory = directory.to_owned();
        Ok(Self {
            directory,
            path,
            file,
            sync,
            bytes: 0,
            unsynced: 0,
            is_named: false,
            rename_reserve: RenameSpaceReserve::default(),
        })
    }

    pub(super) fn file(&self) -> &File {
        &self.file
    }

    /// Returns the file's inode, and the number of bytes written to it. That is the length that the
    /// file should have, even if another process has truncated it.
    pub(super) fn length(&self) -> io::Result<FileLength> {
        Ok(FileLength { bytes: self.bytes, ..FileLength::of(&self.file.metadata()?) })
    }

    /// Appends `bytes`, and syncs after every [`SYNC_BYTES`].
    pub(super) fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all(bytes)?;
        self.bytes += bytes.len() as u64;
        self.unsynced += bytes.len();
        if self.sync && self.unsynced >= SYNC_BYTES {
            self.file.sync_data()?;
            self.unsynced = 0;
        }
        Ok(())
    }

    /// Makes the file durable, and gives it its final name. Fails with `NotFound` if the file was
    /// deleted or truncated.
    pub(super) fn rename(mut self, name: &str) -> io::Result<()> {
        if self.sync {
            self.file.sync_all()?;
        }
        if self.file.metadata()?.len() < self.bytes {
            let message = format!("{} was truncated", self.path.display());
            return Err(io::Error::new(io::ErrorKind::NotFound, message));
        }
        self.rename_reserve.rename(&self.path, &self.directory.join(name))?;
        self.is_named = true;
        if self.sync { File::open(&self.directory)?.sync_all() } else { Ok(()) }
    }
}

impl Drop for TempFile {
    fn drop(&mut self) {
        if !self.is_named {
            // If this fails, the next start removes the file.
            let _ = fs::remove_file(&self.path);
        }
    }
}
