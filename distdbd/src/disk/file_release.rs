//! Frees the space of removed files gradually.
//!
//! A file system frees a file when its last handle is closed. On a mount with `discard`, the log's
//! next write then waits until the disk has trimmed the whole file. So a thread keeps the removed
//! files open, and truncates them in steps, one file at a time. A removed file has no name, so a
//! crash leaves nothing behind.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, SyncSender};
use std::thread;
use std::time::Duration;

use nix::sys::resource::{Resource, getrlimit};
use nix::sys::statvfs::fstatvfs;

/// A deleted file's space is freed by truncating it in steps of this size, with `PAUSE` between
/// them. That frees up to 800 MB a second, which is faster than the log grows.
const STEP_BYTES: u64 = 4 * 1024 * 1024;
const PAUSE: Duration = Duration::from_millis(5);

/// The maximum number of deleted files that are queued, still open, for the thread that frees their
/// disk space gradually.
const WAITING_MAX: u64 = 128;
/// Deleted files stay open in a queue until their disk space is freed. That queue may use at most
/// `1 / DESCRIPTOR_PARTS` of the process's limit of file descriptors.
const DESCRIPTOR_PARTS: u64 = 64;

/// Deleted files are truncated gradually only while the free disk space is more than this multiple
/// of their total size. With less free space, they are freed at once.
const FREE_FACTOR: u64 = 4;

/// Passes removed files to the thread that frees them. Dropping it ends the thread.
#[derive(Debug)]
pub(super) struct FileReleaser {
    files: SyncSender<(File, u64)>,
    waiting_bytes: Arc<AtomicU64>,
}

impl FileReleaser {
    pub(super) fn start(directory: &Path, sync: bool) -> Self {
        let descriptors = getrlimit(Resource::RLIMIT_NOFILE).map_or(0, |(soft, _)| soft);
        let capacity = usize::try_from(WAITING_MAX.min(descriptors / DESCRIPTOR_PARTS));
        let (files, removed) = mpsc::sync_channel::<(File, u64)>(capacity.unwrap_or(0));
        let waiting_bytes = Arc::new(AtomicU64::new(0));
        let directory = directory.to_owned();
        let waiting = Arc::clone(&waiting_bytes);
        spawn(move || {
            for (file, bytes) in removed {
                // Free the deleted file's space in steps. An error can be ignored, because closing
                // the file frees the rest.
                let _ = sync.then(|| truncate_gradually(&directory, &file, &waiting));
                waiting.fetch_sub(bytes, Ordering::Relaxed);
            }
        });
        Self { files, waiting_bytes }
    }

    /// Unlinks the file at once, but keeps it open so that a background thread can free its disk
    /// space.
    pub(super) fn remove(&self, path: &Path) -> io::Result<()> {
        let held = match File::options().write(true).open(path).or_else(|_| File::open(path)) {
            // The file is already gone, for example a temporary file that has been renamed
            // meanwhile.
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            opened => opened?,
        };
        fs::remove_file(path)?;
        let bytes = held.metadata()?.len();
        self.waiting_bytes.fetch_add(bytes, Ordering::Relaxed);
        if let Err(refused) = self.files.try_send((held, bytes)) {
            self.waiting_bytes.fetch_sub(bytes, Ordering::Relaxed);
            // The queue for gradual freeing is full, so just close the file. Do that on another
            // thread: even dropping the file's page cache could stall the log for too long.
            spawn(move || drop(refused));
        }
        Ok(())
    }
}

/// Runs `work` on a new thread. If the thread can't start, `work` is dropped without running. The
/// files that it owns are then closed on the caller's thread, which may block.
fn spawn(work: impl FnOnce() + Send + 'static) {
    let _ = thread::Builder::new().name("release".to_owned()).spawn(work);
}

fn truncate_gradually(directory: &Path, file: &File, waiting_bytes: &AtomicU64) -> io::Result<()> {
    let has_ample_space = || {
        let free = fstatvfs(file).map_or(0, |disk| disk.blocks_available() * disk.fragment_size());
        free / FREE_FACTOR > waiting_bytes.load(Ordering::Relaxed)
    };
    let found = file.metadata()?;
    // Skip the gradual truncation if the file is small, or if the disk needs the space now. Also
    // skip it if the content is still needed: the file has another hard link, or a snapshot
    // transfer has locked it.
    if found.len() < STEP_BYTES
        || !has_ample_space()
        || found.nlink() > 0
        || file.try_lock().is_err()
    {
        return Ok(());
    }
    // Sync the removal first, or a crash could bring back the file with part of its content.
    File::open(directory)?.sync_all()?;
    let mut bytes = found.len();
    while bytes > 0 && has_ample_space() {
        bytes = bytes.saturating_sub(STEP_BYTES);
        file.set_len(bytes)?;
        // Sync after each truncation, or the file system would batch several seconds of them into
        // one journal commit. On a mount with `discard`, the log's next write would then wait until
        // all that space is trimmed.
        file.sync_all()?;
        thread::sleep(PAUSE);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_file_that_nobody_needs_is_shortened() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("file");
        let link = dir.path().join("link");
        let left = |prepare: &dyn Fn(&File), waiting| {
            let file = File::create(&path).expect("it can be created");
            file.set_len(STEP_BYTES * 2 + 1).expect("it is sparse");
            let reader = File::open(&path).expect("it exists");
            prepare(&reader);
            fs::remove_file(&path).expect("it exists");
            truncate_gradually(dir.path(), &file, &AtomicU64::new(waiting))
                .expect("the disk works");
            reader.metadata().expect("it is open").len()
        };
        assert_eq!(left(&|_| (), 0), 0);
        assert!(left(&|_| (), u64::MAX) > 0, "a full disk gets the space at once");
        assert!(left(&|reader| reader.lock_shared().expect("it is free"), 0) > 0);
        assert!(left(&|_| fs::hard_link(&path, &link).expect("a new name"), 0) > 0);
    }
}
