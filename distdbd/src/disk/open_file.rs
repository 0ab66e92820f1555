//! The file that is being overwritten in place: a segment of the log, or the node's record.

use std::fs::{File, Metadata, OpenOptions};
use std::io::{self, Seek};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use crate::disk::integrity::truncation::FileLength;
use crate::disk::nocow::SEGMENT_PREFIX;
use crate::disk::segments::direct_io::DirectIoSegment;

#[derive(Debug)]
pub(super) struct InPlaceWriteFile {
    pub(super) name: String,
    file: File,
    inode: u64,
    /// A second handle for direct I/O, if the file is a log segment on a suitable file system.
    direct: Option<DirectIoSegment>,
}

impl InPlaceWriteFile {
    /// Opens an existing file for writing in place. `sync` says that each write will be synced.
    /// Only then is direct I/O used, and only for a log segment.
    pub(super) fn open(directory: &Path, name: &str, sync: bool) -> io::Result<Self> {
        let path = directory.join(name);
        let file = OpenOptions::new().write(true).open(&path)?;
        let direct =
            (sync && name.starts_with(SEGMENT_PREFIX)).then(|| DirectIoSegment::open(&path));
        let inode = file.metadata()?.ino();
        Ok(Self { name: name.to_owned(), file, inode, direct: direct.flatten() })
    }

    pub(super) fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all_at(bytes, offset)
    }

    /// Writes `bytes` at `offset`, with direct I/O where possible, which is faster. Direct I/O pads
    /// the write with zeros, so a log segment must hold only zeros after `offset`. That is the case
    /// once crash recovery has ended.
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

    /// Returns the file's length. It uses `seek` instead of `stat`, because a `stat` makes Linux
    /// update the file's timestamps at the next write, which is extra work for the disk.
    pub(super) fn length(&mut self) -> io::Result<FileLength> {
        Ok(FileLength { inode: self.inode, bytes: self.file.seek(io::SeekFrom::End(0))? })
    }

    pub(super) fn metadata(&self) -> io::Result<Metadata> {
        self.file.metadata()
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use nix::fcntl::posix_fallocate;
    use rustix::fs::{SeekFrom, seek};

    use super::*;

    const NAME: &str = "wal-1";

    /// The frames end before, at and after block boundaries, and need several direct writes. The
    /// last one is in a partial block at the end of the segment.
    #[test]
    fn frames_read_back_exactly_across_reopening() {
        let lengths =
            [64, 8, 4_016, 8, 4_096, 4_104, 40, 2_500_000, 5_000, 16, 0, 1 << 20, 8, 5_000];
        let total: usize = lengths.iter().sum();
        let directory = directory_on_disk();
        let path = directory.path().join(NAME);
        let open = || InPlaceWriteFile::open(directory.path(), NAME, true).expect("it exists");
        for (reopen_every, filled) in [(1, 0), (3, 8_192), (usize::MAX, 0), (usize::MAX, total)] {
            let mut expected = vec![0; total];
            let mut offset = 0;
            segment(&path, total, filled);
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

    #[test]
    fn a_segment_that_is_only_reserved_is_filled_in_large_steps() {
        let directory = directory_on_disk();
        let reserved = segment(&directory.path().join(NAME), 600 << 10, 0);
        let mut file = InPlaceWriteFile::open(directory.path(), NAME, true).expect("it exists");
        if file.direct.is_none() {
            return;
        }
        let mut filled_kib = Vec::new();
        for block in 0..150 {
            file.write_after_recovery(block * 4_096, &[1; 4_096]).expect("it is written");
            filled_kib.push(seek(&reserved, SeekFrom::Hole(0)).expect("it has an end") >> 10);
        }
        filled_kib.dedup();
        // ext4 may fill short extents by itself, so the steps are not exact.
        assert!(filled_kib[0] < 512 && filled_kib.len() <= 4, "{filled_kib:?}");
    }

    #[test]
    fn a_write_does_not_restore_the_length_of_a_truncated_segment() {
        let directory = directory_on_disk();
        // A filled segment gets no padding.
        for (filled, length_max) in [(0, 60 << 10), (64 << 10, 4 << 10)] {
            let truncated = segment(&directory.path().join(NAME), 64 << 10, filled);
            let mut file = InPlaceWriteFile::open(directory.path(), NAME, true).expect("it exists");
            truncated.set_len(0).expect("it is writable");
            file.write_after_recovery(0, &[1; 64]).expect("it is written");
            assert!(file.metadata().expect("it is open").len() <= length_max, "{filled}");
        }
    }

    /// Creates a directory beside the test program, because the usual temporary directory may be in
    /// memory.
    fn directory_on_disk() -> tempfile::TempDir {
        let program = std::env::current_exe().expect("it has a path");
        tempfile::tempdir_in(program.with_file_name("")).expect("a directory")
    }

    fn segment(path: &Path, bytes: usize, filled: usize) -> File {
        let file = File::create(path).expect("it can be created");
        let length = i64::try_from(bytes).expect("it is short");
        posix_fallocate(&file, 0, length).expect("there is space");
        file.write_all_at(&vec![0; filled], 0).expect("the space is reserved");
        file
    }
}
