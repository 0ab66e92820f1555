//! The file that is being overwritten in place: a segment of the log, or the node's record.

use std::fs::{File, Metadata, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use crate::disk::direct::Direct;
use crate::disk::nocow::SEGMENT_PREFIX;

#[derive(Debug)]
pub(super) struct OpenFile {
    pub(super) name: String,
    file: File,
    /// The same file, if it is a segment that takes direct I/O.
    direct: Option<Direct>,
}

impl OpenFile {
    /// `sync` says whether each write will be synced.
    pub(super) fn open(directory: &Path, name: &str, sync: bool) -> io::Result<Self> {
        let path = directory.join(name);
        let file = OpenOptions::new().write(true).open(&path)?;
        let direct = (sync && name.starts_with(SEGMENT_PREFIX)).then(|| Direct::open(&path));
        Ok(Self { name: name.to_owned(), file, direct: direct.flatten() })
    }

    pub(super) fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all_at(bytes, offset)
    }

    /// The same, but faster. A segment must have only zeros after `offset`, as it does once recovery
    /// has ended.
    pub(super) fn write_after_recovery(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        if let Some(direct) = &mut self.direct
            && direct.append(offset, bytes)?
        {
            return Ok(());
        }
        self.direct = None;
        self.write(offset, bytes)
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    pub(super) fn metadata(&self) -> io::Result<Metadata> {
        self.file.metadata()
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// The frames end before, at and after block boundaries, and need several direct writes. The
    /// last one is in a partial block at the end of the segment.
    #[test]
    fn frames_read_back_exactly_across_reopening() {
        const NAME: &str = "wal-1";
        let lengths = [64, 8, 4_016, 8, 4_096, 4_104, 40, 2_500_000, 16, 0, 1 << 20, 8, 5_000];
        let total: usize = lengths.iter().sum();
        // Beside the test program: the usual temporary directory may be in memory.
        let program = std::env::current_exe().expect("it has a path");
        let directory = tempfile::tempdir_in(program.with_file_name("")).expect("a directory");
        let path = directory.path().join(NAME);
        let open = || OpenFile::open(directory.path(), NAME, true).expect("it exists");
        for reopen_every in [1, 3, usize::MAX] {
            let (mut expected, mut offset) = (vec![0; total], 0);
            fs::write(&path, &expected).expect("there is space");
            let mut file = open();
            let is_supported = file.direct.is_some();
            for (n, length) in lengths.into_iter().enumerate() {
                if n % reopen_every == 0 {
                    file = open();
                }
                let frame: Vec<u8> = (1..=251).cycle().skip(n).take(length).collect();
                file.write_after_recovery(offset as u64, &frame).expect("it is written");
                expected[offset..offset + length].copy_from_slice(&frame);
                offset += length;
                assert!(fs::read(&path).expect("it exists") == expected, "frame {n}");
                assert_eq!(file.direct.is_some(), is_supported && offset < total, "frame {n}");
            }
        }
    }
}
