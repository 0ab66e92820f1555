//! The node's data directory. A new file is either complete or missing, and the log is synced.
//!
//! A failed sync is never retried: the kernel may have dropped the data, and would report success
//! the next time. The process exits, and its next start reads what is really there.

pub(crate) mod agent_dir;
pub(crate) mod backup_identity;
mod file_release;
pub(crate) mod integrity;
pub(crate) mod keyring;
pub(crate) mod log_writer;
pub(crate) mod member_limits;
mod nocow;
pub(crate) mod nocow_conversion;
mod open_file;
pub(crate) mod other_data;
pub(crate) mod read_only;
mod segments;
pub(crate) mod settings_record;
pub(crate) mod snapshot_file;
pub(crate) mod snapshot_writer;
mod temp_file;
#[cfg(test)]
mod tests;
pub(crate) mod write_queue;

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow};
use common::node::files::{RECORD, name_in_record};
use common::storage::{Disk, StorageError, is_full};
use distdb_protocol::identity::NodeName;
use nix::errno::Errno;
use nix::sys::statvfs::statvfs;

use crate::directories;
use crate::disk::file_release::FileReleaser;
use crate::disk::integrity::read_back::DiskReadBackCheck;
use crate::disk::integrity::truncation::{FileLength, KnownFileLengths};
use crate::disk::integrity::{copy_detection, old_format};
use crate::disk::open_file::InPlaceWriteFile;
use crate::disk::segments::preallocation;
use crate::disk::temp_file::TempFile;
use crate::process::{DaemonError, system_facts};

/// A node's data directory, which stays locked for as long as this value exists.
#[derive(Debug)]
pub(crate) struct DataDir {
    path: PathBuf,
    /// Whether writes are synced; false with `--fsync never`.
    sync: bool,
    /// The file that was last written in place. It stays open for the next write.
    open: Option<InPlaceWriteFile>,
    lengths: KnownFileLengths,
    read_back: DiskReadBackCheck,
    releaser: FileReleaser,
    /// The open lock file. The kernel releases its lock when the process ends, for whatever reason.
    lock: File,
}

impl DataDir {
    /// Opens and locks the directory. Fails without changing it if it is in use, or is a copy. With
    /// `is_moved`, a copy is accepted as the replacement of the original.
    pub(crate) fn open(path: PathBuf, sync: bool, is_moved: bool) -> Result<Self, DaemonError> {
        old_format::check(&path)?;
        let mut lock = directories::take(&path, 0o700).map_err(DaemonError::at_start)?;
        copy_detection::check(&path, &mut lock, is_moved)?;
        if sync {
            // A process that died may have left directory entries that are not synced.
            let synced = File::open(&path).and_then(|directory| directory.sync_all());
            let synced = synced.with_context(|| format!("can't sync {}", path.display()));
            synced.map_err(DaemonError::Broken)?;
        }
        let releaser = FileReleaser::start(&path, sync);
        Ok(Self {
            path,
            sync,
            open: None,
            lengths: KnownFileLengths::default(),
            read_back: DiskReadBackCheck::default(),
            releaser,
            lock,
        })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the name of a file that was lost while the node ran, if any. It checks that the lock
    /// file and the open file were not replaced, and that the open file was not truncated. With
    /// `needs_key`, it also checks that the key file was not deleted or truncated.
    pub(crate) fn lost_file(&self, needs_key: bool) -> Option<&'static str> {
        // A btrfs snapshot has the same inode numbers, but another device number.
        let id = |file: &fs::Metadata| (file.dev(), file.ino());
        let find = |file: &str| fs::metadata(self.path.join(file));
        let is_gone = |error| is_missing(&error);
        let held = self.lock.metadata().ok()?;
        if find(directories::LOCK).map_or_else(is_gone, |found| id(&found) != id(&held)) {
            return Some(directories::LOCK);
        }
        if let Some(open) = &self.open
            && let (Ok(found), Ok(held)) = (find(&open.name), open.metadata())
            && (id(&found) != id(&held)
                || self.lengths.is_truncated(&open.name, FileLength::of(&found)))
        {
            return Some(if open.name == RECORD { RECORD } else { "wal-*" });
        }
        let is_truncated =
            |found| self.lengths.is_truncated(keyring::CURRENT, FileLength::of(&found));
        (needs_key && find(keyring::CURRENT).map_or_else(is_gone, is_truncated))
            .then_some(keyring::CURRENT)
    }

    /// The total size of the directory's file system, which others may use too; `u64::MAX` if that
    /// is unknown or unlimited.
    pub(crate) fn total_bytes(&self) -> u64 {
        known_space(&self.path).map_or(u64::MAX, |(_, total)| total)
    }

    /// Records the length of a new key file, so that its truncation is noticed.
    pub(crate) fn on_new_key(&mut self) {
        self.lengths.record(&self.path, keyring::CURRENT);
    }

    /// Writes to a file of the running node. Fails with `NotFound` if the file was truncated,
    /// because the write could restore its length and hide the loss.
    fn write_after_recovery(&mut self, file: &str, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let length = self.handle(file)?.length()?;
        if self.lengths.is_truncated(file, length) {
            return Err(io::ErrorKind::NotFound.into());
        }
        self.read_back.on_write(file, offset, bytes);
        self.handle(file)?.write_after_recovery(offset, bytes)
    }

    /// Returns a handle for writing to `file`, which is reused if `file` was also the last one
    /// written.
    fn handle(&mut self, file: &str) -> io::Result<&mut InPlaceWriteFile> {
        if self.open.as_ref().is_none_or(|open| open.name != file) {
            self.open = Some(InPlaceWriteFile::open(&self.path, file, self.sync)?);
        }
        Ok(self.open.as_mut().expect("just opened"))
    }

    fn forget(&mut self, file: &str) {
        self.open.take_if(|open| open.name == file);
        self.read_back.forget(file);
    }
}

impl Disk for DataDir {
    fn files(&self) -> io::Result<Vec<String>> {
        let mut files = Vec::new();
        for entry in fs::read_dir(&self.path)? {
            // Skip names that are not UTF-8: the node creates no such files.
            files.extend(entry?.file_name().into_string());
        }
        Ok(files)
    }

    fn reader(&self, file: &str) -> io::Result<Box<dyn Read + '_>> {
        Ok(Box::new(File::open(self.path.join(file))?))
    }

    fn replace(&mut self, file: &str, bytes: &[u8]) -> io::Result<()> {
        self.forget(file);
        let mut temporary = TempFile::create(&self.path, file, self.sync)?;
        temporary.write(bytes)?;
        temporary.rename(file)?;
        self.lengths.set(&self.path, file, bytes.len() as u64);
        Ok(())
    }

    fn create(&mut self, file: &str, bytes: u64) -> io::Result<()> {
        self.forget(file);
        preallocation::create(&self.path, file, bytes, self.sync)
    }

    fn prepare(&mut self, file: &str, bytes: u64) -> io::Result<bool> {
        self.create(file, bytes).map(|()| true)
    }

    fn write(&mut self, file: &str, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.handle(file)?.write(offset, bytes)
    }

    fn sync(&mut self, file: &str) -> io::Result<()> {
        if !self.sync {
            return Ok(());
        }
        self.handle(file)?.sync()
    }

    fn length(&self, file: &str) -> io::Result<u64> {
        match fs::metadata(self.path.join(file)) {
            Ok(file) => Ok(file.blocks() * 512),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
            Err(error) => Err(error),
        }
    }

    fn free_bytes(&self) -> io::Result<u64> {
        space(&self.path).map(|(free, _)| free)
    }

    fn remove(&mut self, file: &str) -> io::Result<()> {
        self.forget(file);
        self.releaser.remove(&self.path.join(file))
    }
}

/// Whether `error` means that a file, or a directory on its path, is gone.
pub(crate) fn is_missing(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
        || error.raw_os_error() == Some(Errno::ELOOP as i32)
}

/// The free fraction of the file system at `path`, from 0 to 1; `None` if it can't be queried.
pub(crate) fn free_ratio(path: &Path) -> Option<f64> {
    known_space(path).map(|(free, total)| free as f64 / total as f64)
}

fn known_space(path: &Path) -> Option<(u64, u64)> {
    system_facts::or_log("the size of the disk", space(path))
}

/// Returns the free and the total bytes of a file system. A size of 0, which an in-memory file
/// system without a limit reports, counts as unlimited.
fn space(path: &Path) -> io::Result<(u64, u64)> {
    let disk = statvfs(path)?;
    let bytes = |blocks| if disk.blocks() == 0 { u64::MAX } else { blocks * disk.fragment_size() };
    Ok((bytes(disk.blocks_available()), bytes(disk.blocks())))
}

/// Checks that the node could open this data directory, without locking or changing it.
pub(crate) fn check(path: &Path, name: &NodeName, is_moved: bool) -> Result<(), DaemonError> {
    old_format::check(path)?;
    directories::check_takeable(path).map_err(DaemonError::Configuration)?;
    let lock = path.join(directories::LOCK);
    if lock.exists() {
        let opened = OpenOptions::new().read(true).write(true).open(&lock);
        let opened = opened.with_context(|| format!("can't open {}", lock.display()));
        copy_detection::needed_mark(
            path,
            &mut opened.map_err(DaemonError::Configuration)?,
            is_moved,
        )?;
    }
    let record = match fs::read(path.join(RECORD)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        read => read.with_context(|| format!("can't read {}", path.join(RECORD).display())),
    };
    match name_in_record(&record.map_err(DaemonError::Configuration)?) {
        Some(owner) if owner != *name => Err(failure(path, name, StorageError::OtherName(owner))),
        Some(_) | None => Ok(()),
    }
}

/// Converts an error from opening the data directory at `path` into the daemon's error, which
/// decides the exit code.
pub(crate) fn failure(path: &Path, name: &NodeName, error: StorageError) -> DaemonError {
    let shown = path.display();
    match error {
        StorageError::OtherName(owner) => DaemonError::Configuration(anyhow!(
            "{shown} belongs to {owner}, not to {name}; give {name} a directory of its own"
        )),
        StorageError::Foreign { .. } => {
            DaemonError::Configuration(anyhow!(error).context(format!("can't use {shown}")))
        }
        StorageError::Io { ref source, .. } if is_full(source) => {
            DaemonError::at_start(anyhow!(error).context(format!("no space left for {shown}")))
        }
        StorageError::Io { .. } | StorageError::Damaged { .. } => {
            DaemonError::Broken(anyhow!(error).context(format!("can't use {shown}")))
        }
    }
}
