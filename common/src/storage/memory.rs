//! A disk in memory, for unit tests.

use std::collections::BTreeMap;
use std::io::{self, Read};

use crate::storage::frame::SECTOR_BYTES;
use crate::storage::{Disk, TEMPORARY};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MemoryDisk {
    files: BTreeMap<String, MemoryFile>,
    free_bytes: u64,
    syncs: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct MemoryFile {
    bytes: Vec<u8>,
    /// The old contents of the sectors written since the last sync. A crash may revert to them.
    before: BTreeMap<usize, Vec<u8>>,
    /// The previous contents of the sectors for which a simulated sync has failed. A simulated
    /// crash always restores these contents, unless the sector was written again.
    dropped: BTreeMap<usize, Vec<u8>>,
}

impl Default for MemoryDisk {
    fn default() -> Self {
        Self { files: BTreeMap::new(), free_bytes: u64::MAX, syncs: true }
    }
}

impl MemoryDisk {
    pub(crate) fn bytes(&self, file: &str) -> &[u8] {
        &self.files[file].bytes
    }

    pub(crate) fn has(&self, file: &str) -> bool {
        self.files.contains_key(file)
    }

    pub(crate) fn set_free_bytes(&mut self, free_bytes: u64) {
        self.free_bytes = free_bytes;
    }

    /// Enables or disables syncs. Disabling them simulates a process that dies just before each
    /// sync.
    pub(crate) fn set_syncs(&mut self, syncs: bool) {
        self.syncs = syncs;
    }

    pub(crate) fn flip(&mut self, file: &str, byte: usize, bit: usize) {
        self.files.get_mut(file).expect("a file").bytes[byte] ^= 1 << bit;
    }

    /// Simulates a failed sync as in Linux: the unsynced data can still be read, but never reaches
    /// the disk, and the next sync reports success.
    pub(crate) fn fail_sync(&mut self) {
        for file in self.files.values_mut() {
            file.dropped.append(&mut file.before);
        }
    }

    /// Simulates a power failure: each unsynced sector is lost, unless `keep` returns true for it.
    pub(crate) fn crash(&mut self, mut keep: impl FnMut() -> bool) {
        for file in self.files.values_mut() {
            let mut lost = std::mem::take(&mut file.before);
            lost.retain(|_, _| !keep());
            lost.append(&mut file.dropped);
            for (sector, before) in lost {
                let at = sector * SECTOR_BYTES;
                file.bytes[at..at + before.len()].copy_from_slice(&before);
            }
        }
    }
}

impl Disk for MemoryDisk {
    fn files(&self) -> io::Result<Vec<String>> {
        Ok(self.files.keys().cloned().collect())
    }

    fn reader(&self, file: &str) -> io::Result<Box<dyn Read + '_>> {
        let file = self.files.get(file).ok_or(io::ErrorKind::NotFound)?;
        Ok(Box::new(file.bytes.as_slice()))
    }

    fn replace(&mut self, file: &str, bytes: &[u8]) -> io::Result<()> {
        let before = self.files.get(file).map_or(0, |file| file.bytes.len() as u64);
        let left = self.free_bytes.saturating_add(before).checked_sub(bytes.len() as u64);
        self.free_bytes = left.ok_or(io::ErrorKind::StorageFull)?;
        // A real disk writes a temporary file and renames it, so no such file remains afterwards.
        self.files.remove(&format!("{file}{TEMPORARY}"));
        let content = MemoryFile { bytes: bytes.to_vec(), ..MemoryFile::default() };
        self.files.insert(file.to_owned(), content);
        Ok(())
    }

    fn create(&mut self, file: &str, bytes: u64) -> io::Result<()> {
        self.replace(file, &vec![0; usize::try_from(bytes).expect("small")])
    }

    fn prepare(&mut self, file: &str, bytes: u64) -> io::Result<bool> {
        self.create(file, bytes).map(|()| true)
    }

    fn write(&mut self, file: &str, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let file = self.files.get_mut(file).ok_or(io::ErrorKind::NotFound)?;
        let from = usize::try_from(offset).expect("small");
        let to = from + bytes.len();
        for sector in from / SECTOR_BYTES..to.div_ceil(SECTOR_BYTES) {
            let at = sector * SECTOR_BYTES;
            let end = (at + SECTOR_BYTES).min(file.bytes.len());
            let dropped = file.dropped.remove(&sector);
            let before = || dropped.unwrap_or_else(|| file.bytes[at..end].to_vec());
            file.before.entry(sector).or_insert_with(before);
        }
        file.bytes[from..to].copy_from_slice(bytes);
        Ok(())
    }

    fn sync(&mut self, file: &str) -> io::Result<()> {
        let file = self.files.get_mut(file).ok_or(io::ErrorKind::NotFound)?;
        if self.syncs {
            file.before.clear();
        }
        Ok(())
    }

    fn length(&self, file: &str) -> io::Result<u64> {
        Ok(self.files.get(file).map_or(0, |file| file.bytes.len() as u64))
    }

    fn free_bytes(&self) -> io::Result<u64> {
        Ok(self.free_bytes)
    }

    fn remove(&mut self, file: &str) -> io::Result<()> {
        let removed = self.files.remove(file).ok_or(io::ErrorKind::NotFound)?;
        self.free_bytes = self.free_bytes.saturating_add(removed.bytes.len() as u64);
        Ok(())
    }
}
