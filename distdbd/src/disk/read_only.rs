//! A read-only data directory.

use std::io::{self, Read};

use common::storage::Disk;

use crate::disk::DataDir;

/// A wrapper for the data directory that silently discards all writes. It lets the log be opened
/// without changing it. Opening normally repairs the damage from a crash; here, that is left to the
/// node's next start.
#[derive(Debug)]
pub(crate) struct ReadOnlyDisk(pub(crate) DataDir);

impl Disk for ReadOnlyDisk {
    fn files(&self) -> io::Result<Vec<String>> {
        self.0.files()
    }

    fn reader(&self, file: &str) -> io::Result<Box<dyn Read + '_>> {
        self.0.reader(file)
    }

    fn length(&self, file: &str) -> io::Result<u64> {
        self.0.length(file)
    }

    fn free_bytes(&self) -> io::Result<u64> {
        self.0.free_bytes()
    }

    fn replace(&mut self, _: &str, _: &[u8]) -> io::Result<()> {
        Ok(())
    }

    fn create(&mut self, _: &str, _: u64) -> io::Result<()> {
        Ok(())
    }

    fn prepare(&mut self, _: &str, _: u64) -> io::Result<bool> {
        Ok(true)
    }

    fn write(&mut self, _: &str, _: u64, _: &[u8]) -> io::Result<()> {
        Ok(())
    }

    fn sync(&mut self, _: &str) -> io::Result<()> {
        Ok(())
    }

    fn remove(&mut self, _: &str) -> io::Result<()> {
        Ok(())
    }
}
