//! The directory that `backup --follow` writes to.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, BufReader, Read};
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_store::backup::directory::Chain;
use distdb_store::backup::follow::Folder;

use crate::error::CliError;
use crate::files::atomic_file::{SYNC_BYTES, UNFINISHED, sync_name, unwritable};

/// The directory that `backup --follow` writes to. It is locked, so that no second process writes
/// to it.
#[derive(Debug)]
pub(super) struct BackupDirectory {
    path: PathBuf,
    _lock: File,
    written: Option<OpenBackupFile>,
}

/// The file in the backup directory that `backup --follow` is currently appending to.
#[derive(Debug)]
struct OpenBackupFile {
    file: File,
    path: PathBuf,
    is_new: bool,
    length: u64,
    unsynced_bytes: usize,
}

impl BackupDirectory {
    /// Creates and locks the directory, and removes unfinished full backups that a crash has left.
    pub(super) fn take(path: &Path) -> Result<Self, CliError> {
        let failed = |error: io::Error| unwritable(path, &error);
        create(path).map_err(failed)?;
        let lock = File::open(path).map_err(failed)?;
        // Other errors are ignored, because some network file systems don't support locks.
        if let Err(fs::TryLockError::WouldBlock) = lock.try_lock() {
            let message = format!("another distdbctl is already writing to {}", path.display());
            return Err(Failure::new(ErrorCode::Busy, message).into());
        }
        let mut directory = Self { path: path.to_owned(), _lock: lock, written: None };
        for name in directory.names().map_err(failed)? {
            if name.starts_with("full.") && name.ends_with(UNFINISHED) {
                directory.remove(&name).map_err(failed)?;
            }
        }
        Ok(directory)
    }
}

impl Folder for BackupDirectory {
    fn names(&self) -> io::Result<Vec<String>> {
        names(&self.path)
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn Read>> {
        Ok(Box::new(BufReader::new(File::open(self.path.join(name))?)))
    }

    fn write(&mut self, name: &str, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let path = self.path.join(name);
        let open = self.written.take().filter(|file| (&file.path, file.length) == (&path, offset));
        let mut written = open.map_or_else(|| OpenBackupFile::open(path, offset), Ok)?;
        written.file.write_all_at(bytes, offset)?;
        written.length += bytes.len() as u64;
        written.unsynced_bytes += bytes.len();
        if written.unsynced_bytes >= SYNC_BYTES {
            written.file.sync_data()?;
            written.unsynced_bytes = 0;
        }
        self.written = Some(written);
        Ok(())
    }

    fn sync(&mut self) -> io::Result<()> {
        let Some(OpenBackupFile { file, path, is_new, .. }) = self.written.take() else {
            return Ok(());
        };
        file.sync_data()?;
        if is_new { sync_name(&path) } else { Ok(()) }
    }

    fn rename(&mut self, from: &str, to: &str) -> io::Result<()> {
        let from = self.path.join(from);
        let to = self.path.join(to);
        let other = to.parent().filter(|parent| Some(*parent) != from.parent());
        other.map_or(Ok(()), create)?;
        fs::rename(&from, &to)?;
        sync_name(&to)?;
        other.map_or(Ok(()), sync_name)
    }

    fn remove(&mut self, name: &str) -> io::Result<()> {
        self.written = None;
        fs::remove_file(self.path.join(name))
    }
}

impl OpenBackupFile {
    fn open(path: PathBuf, length: u64) -> io::Result<Self> {
        let is_new = length == 0;
        let file = OpenOptions::new().create(is_new).write(true).mode(0o600).open(&path)?;
        if file.metadata()?.len() < length {
            return Err(io::Error::other(
                "another process has truncated an incremental backup file",
            ));
        }
        file.set_len(length)?;
        Ok(Self { file, path, is_new, length, unsynced_bytes: 0 })
    }
}

pub(super) fn names(directory: &Path) -> io::Result<Vec<String>> {
    Chain::list(|subdirectory| {
        let entries = fs::read_dir(directory.join(subdirectory))?;
        Ok(entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok()).collect())
    })
}

fn create(directory: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(directory)
}
