//! A simulated disk that can lose unsynced data, fail, fill up and corrupt data.
//!
//! Written data is readable at once, and durable after the next sync of its file. A crash may lose
//! any of the sectors that were written since then, so a write can be torn anywhere. Replacing or
//! creating a file is durable on return, as [`Disk`] requires, and also makes all earlier removals
//! durable. Until then, a crash may bring back the most recently removed files.
//!
//! Like the daemon's log writer, the disk can queue writes and syncs, and perform them later.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, Read};

use common::storage::Disk;

/// What a disk writes as a whole, or not at all.
const SECTOR_BYTES: usize = 512;

/// The simulated disk of one host, held in memory.
///
/// Invariant: `used` is the total size of the files.
#[derive(Debug, Clone)]
pub struct SimulatedDisk {
    files: BTreeMap<String, SimulatedFile>,
    /// What was removed, and may be there again after a crash.
    removed: Vec<(String, SimulatedFile)>,
    used: u64,
    capacity: u64,
    /// After how many changes that succeed one fails, and how.
    failure: Option<(u32, DiskFailure)>,
    is_queueing: bool,
    queue: VecDeque<QueuedDiskWrite>,
}

/// A change that is not made yet.
#[derive(Debug, Clone)]
enum QueuedDiskWrite {
    Write(String, u64, Vec<u8>),
    Sync(String),
}

/// Whether a failing disk operation takes effect. The node gets the same error in both cases.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskFailure {
    /// The operation fails before it has changed anything.
    Before,
    /// The operation takes full effect, and then reports an error.
    After,
}

#[derive(Debug, Clone, Default)]
struct SimulatedFile {
    bytes: Vec<u8>,
    /// The sectors that were written since the last sync, as they were then.
    unsynced: BTreeMap<usize, Vec<u8>>,
}

impl Default for SimulatedDisk {
    fn default() -> Self {
        Self {
            files: BTreeMap::new(),
            removed: Vec::new(),
            used: 0,
            capacity: u64::MAX,
            failure: None,
            is_queueing: false,
            queue: VecDeque::new(),
        }
    }
}

impl SimulatedDisk {
    /// Returns whether the disk has no files.
    pub fn is_empty(&self) -> bool {
        self.files.is_empty()
    }

    /// Simulates a power failure. `keep` is called for each unsynced sector and file removal, and
    /// decides whether that change survives.
    pub fn crash(&mut self, mut keep: impl FnMut() -> bool) {
        while let Some((name, file)) = self.removed.pop()
            && !keep()
        {
            self.used += file.bytes.len() as u64;
            self.files.insert(name, file);
        }
        self.removed.clear();
        for file in self.files.values_mut() {
            for (sector, before) in std::mem::take(&mut file.unsynced) {
                if !keep() {
                    let at = sector * SECTOR_BYTES;
                    file.bytes[at..at + before.len()].copy_from_slice(&before);
                }
            }
        }
    }

    /// Sets whether writes and syncs are queued until [`Self::work`] is called. Discards the
    /// operations that are already queued.
    pub fn set_queueing(&mut self, is_queueing: bool) {
        self.is_queueing = is_queueing;
        self.queue.clear();
    }

    /// Performs up to `changes` of the queued writes and syncs.
    ///
    /// # Errors
    ///
    /// Fails if an operation fails. The rest of the queue is then discarded.
    pub fn work(&mut self, changes: usize) -> io::Result<()> {
        for _ in 0..changes {
            let Some(queued) = self.queue.pop_front() else { break };
            let outcome = self.change(|disk| match queued {
                QueuedDiskWrite::Write(file, offset, bytes) => {
                    disk.get_mut(&file)?.write(offset, &bytes)
                }
                QueuedDiskWrite::Sync(file) => {
                    disk.get_mut(&file).map(|file| file.unsynced.clear())
                }
            });
            outcome.inspect_err(|_| self.queue.clear())?;
        }
        Ok(())
    }

    fn enqueue(&mut self, queued: QueuedDiskWrite) -> io::Result<()> {
        self.queue.push_back(queued);
        if self.is_queueing { Ok(()) } else { self.work(1) }
    }

    /// Deletes all files, as if the disk had been replaced.
    pub fn wipe(&mut self) {
        self.files.clear();
        self.removed.clear();
        self.used = 0;
    }

    /// Makes only the next modifying operation fail. `None` cancels a pending failure.
    pub fn set_failure(&mut self, failure: Option<DiskFailure>) {
        self.failure = failure.map(|failure| (0, failure));
    }

    /// Makes one modifying operation fail, after `changes` others have succeeded.
    pub fn set_failure_after(&mut self, changes: u32, failure: DiskFailure) {
        self.failure = Some((changes, failure));
    }

    /// Limits the total size of the files to `bytes`. Existing files stay, even if they exceed the
    /// limit.
    pub fn set_capacity(&mut self, bytes: u64) {
        self.capacity = bytes;
    }

    /// Sets the capacity so that exactly `bytes` are free.
    pub fn leave_free(&mut self, bytes: u64) {
        self.capacity = self.used + bytes;
    }

    /// Corrupts `file` by flipping `bits` in the byte at `offset`. The change is durable, and the
    /// node is not notified.
    pub fn flip(&mut self, file: &str, offset: usize, bits: u8) {
        let file = self.files.get_mut(file).expect("the test names a file that there is");
        file.bytes[offset] ^= bits;
    }

    fn change(&mut self, change: impl FnOnce(&mut Self) -> io::Result<()>) -> io::Result<()> {
        let failure = match self.failure.take() {
            Some((0, failure)) => Some(failure),
            later => {
                self.failure = later.map(|(changes, failure)| (changes - 1, failure));
                None
            }
        };
        if failure != Some(DiskFailure::Before) {
            change(self)?;
        }
        match failure {
            Some(_) => Err(io::Error::other("the disk failed")),
            None => Ok(()),
        }
    }

    fn put(&mut self, name: &str, bytes: Vec<u8>) -> io::Result<()> {
        let before = self.files.get(name).map_or(0, |file| file.bytes.len() as u64);
        let used = self.used - before + bytes.len() as u64;
        if used > self.capacity && used > self.used {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.used = used;
        self.removed.clear();
        self.files.insert(name.to_owned(), SimulatedFile { bytes, ..SimulatedFile::default() });
        Ok(())
    }

    fn get_mut(&mut self, name: &str) -> io::Result<&mut SimulatedFile> {
        self.files.get_mut(name).ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

impl SimulatedFile {
    fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let from = usize::try_from(offset).map_err(|_| io::ErrorKind::InvalidInput)?;
        let to = from + bytes.len();
        if to > self.bytes.len() {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        for sector in from / SECTOR_BYTES..to.div_ceil(SECTOR_BYTES) {
            let at = sector * SECTOR_BYTES;
            let end = (at + SECTOR_BYTES).min(self.bytes.len());
            self.unsynced.entry(sector).or_insert_with(|| self.bytes[at..end].to_vec());
        }
        self.bytes[from..to].copy_from_slice(bytes);
        Ok(())
    }
}

impl Disk for SimulatedDisk {
    fn files(&self) -> io::Result<Vec<String>> {
        Ok(self.files.keys().cloned().collect())
    }

    fn reader(&self, file: &str) -> io::Result<Box<dyn Read + '_>> {
        let file = self.files.get(file).ok_or(io::ErrorKind::NotFound)?;
        Ok(Box::new(file.bytes.as_slice()))
    }

    fn replace(&mut self, file: &str, bytes: &[u8]) -> io::Result<()> {
        self.change(|disk| disk.put(file, bytes.to_vec()))
    }

    fn create(&mut self, file: &str, bytes: u64) -> io::Result<()> {
        let length = usize::try_from(bytes).map_err(|_| io::ErrorKind::StorageFull)?;
        self.work(usize::MAX)?;
        self.change(|disk| disk.put(file, vec![0; length]))
    }

    fn prepare(&mut self, file: &str, bytes: u64) -> io::Result<bool> {
        self.create(file, bytes).map(|()| true)
    }

    fn write(&mut self, file: &str, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.enqueue(QueuedDiskWrite::Write(file.to_owned(), offset, bytes.to_vec()))
    }

    fn sync(&mut self, file: &str) -> io::Result<()> {
        self.enqueue(QueuedDiskWrite::Sync(file.to_owned()))
    }

    fn length(&self, file: &str) -> io::Result<u64> {
        Ok(self.files.get(file).map_or(0, |file| file.bytes.len() as u64))
    }

    fn free_bytes(&self) -> io::Result<u64> {
        Ok(self.capacity.saturating_sub(self.used))
    }

    fn remove(&mut self, file: &str) -> io::Result<()> {
        self.work(usize::MAX)?;
        self.change(|disk| {
            let removed = disk.files.remove(file).ok_or(io::ErrorKind::NotFound)?;
            disk.used -= removed.bytes.len() as u64;
            disk.removed.push((file.to_owned(), removed));
            Ok(())
        })
    }
}
