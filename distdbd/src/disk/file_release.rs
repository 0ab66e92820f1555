//! Frees the space of removed files gradually.
//!
//! A file system frees a file when its last handle is closed. With `discard`, the log's next write
//! then waits until the disk has trimmed all of it. So a thread holds the removed files, and
//! shortens one at a time. A removed file has no name, so a crash leaves nothing behind.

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

/// So much is freed between two pauses: up to 800 MB in a second, which is more than a log writes.
const STEP_BYTES: u64 = 4 * 1024 * 1024;
const PAUSE: Duration = Duration::from_millis(5);

/// The most files that wait, and their largest share of the process's descriptors.
const WAITING_MAX: u64 = 128;
const DESCRIPTOR_PARTS: u64 = 64;

/// Files are freed at once unless the disk has so many times their size free.
const FREE_FACTOR: u64 = 4;

/// The queue of a thread that ends when this is dropped.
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
                // After an error, closing the file frees the rest.
                let _ = sync.then(|| shorten(&directory, &file, &waiting));
                waiting.fetch_sub(bytes, Ordering::Relaxed);
            }
        });
        Self { files, waiting_bytes }
    }

    /// Removes a file's name at once, and its content later.
    pub(super) fn remove(&self, path: &Path) -> io::Result<()> {
        let held = match File::options().write(true).open(path).or_else(|_| File::open(path)) {
            // The file was being written, and has its final name now.
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            opened => opened?,
        };
        fs::remove_file(path)?;
        let bytes = held.metadata()?.len();
        self.waiting_bytes.fetch_add(bytes, Ordering::Relaxed);
        if let Err(refused) = self.files.try_send((held, bytes)) {
            self.waiting_bytes.fetch_sub(bytes, Ordering::Relaxed);
            // Even freeing its page cache can take longer than the log should wait.
            spawn(move || drop(refused));
        }
        Ok(())
    }
}

/// If there is no thread, the caller drops the files of `work`, and so has to wait.
fn spawn(work: impl FnOnce() + Send + 'static) {
    let _ = thread::Builder::new().name("release".to_owned()).spawn(work);
}

fn shorten(directory: &Path, file: &File, waiting_bytes: &AtomicU64) -> io::Result<()> {
    let has_time = || {
        let free = fstatvfs(file).map_or(0, |it| it.blocks_available() * it.fragment_size());
        free / FREE_FACTOR > waiting_bytes.load(Ordering::Relaxed)
    };
    let found = file.metadata()?;
    // Another name, or the transfer of a snapshot, still needs the content.
    if found.len() < STEP_BYTES || !has_time() || found.nlink() > 0 || file.try_lock().is_err() {
        return Ok(());
    }
    // A crash must not bring back the name of a shortened file.
    File::open(directory)?.sync_all()?;
    let mut bytes = found.len();
    while bytes > 0 && has_time() {
        bytes = bytes.saturating_sub(STEP_BYTES);
        file.set_len(bytes)?;
        // Otherwise the steps of several seconds would share one commit of the journal.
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
            shorten(dir.path(), &file, &AtomicU64::new(waiting)).expect("the disk works");
            reader.metadata().expect("it is open").len()
        };
        assert_eq!(left(&|_| (), 0), 0);
        assert!(left(&|_| (), u64::MAX) > 0, "a full disk gets the space at once");
        assert!(left(&|reader| reader.lock_shared().expect("it is free"), 0) > 0);
        assert!(left(&|_| fs::hard_link(&path, &link).expect("a new name"), 0) > 0);
    }
}
