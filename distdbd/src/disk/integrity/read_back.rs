//! Notices that an older copy has replaced a file that this process has written. A segment's length
//! never changes, and `cp` keeps the inode, so only the content shows that.
//!
//! Only samples of this process's own writes are read back. So other changes inside a file can go
//! unnoticed, as can a copy that lacks only the last second of writes.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::time::{Duration, Instant};

use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};

use crate::disk::segments::direct_io::BLOCK_BYTES;

/// How many bytes from the start of a write are remembered, to check later that the file still
/// contains them. This is enough to include the write's checksum.
const SAMPLE_BYTES: usize = 64;

/// The minimum time between checks that the data files still contain recent writes. Each check
/// reads from the disk, which delays writes to the log.
const INTERVAL: Duration = Duration::from_millis(750);

/// Keeps samples of recent writes to each file, and checks that the files still contain them.
#[derive(Debug, Default)]
pub(crate) struct DiskReadBackCheck {
    files: BTreeMap<String, FileReadBackSamples>,
    next_check: Option<Instant>,
}

#[derive(Debug)]
struct FileReadBackSamples {
    first: ReadBackSample,
    /// The first bytes of the last write that began in an earlier disk block than `latest`. They
    /// are read back to detect that an older copy has replaced the file.
    ///
    /// Bytes in the current block might not reveal the copy. With direct I/O, each append rewrites
    /// that whole block, and so would put them into the copy too.
    settled: ReadBackSample,
    latest: ReadBackSample,
    /// The samples `settled` and `latest` as they were at the previous check. The next check reads
    /// them back: if an older copy has replaced the file in between, it lacks these bytes.
    ///
    /// Newer writes may not reveal the replacement, because they may have happened after it.
    earlier: [ReadBackSample; 2],
    /// The file's inode and change time at the previous check. An unchanged file is not read again.
    version: Option<(u64, i64, i64)>,
}

#[derive(Debug, Clone)]
struct ReadBackSample {
    offset: u64,
    bytes: Vec<u8>,
}

impl DiskReadBackCheck {
    pub(crate) fn on_write(&mut self, name: &str, offset: u64, bytes: &[u8]) {
        let latest =
            ReadBackSample { offset, bytes: bytes[..bytes.len().min(SAMPLE_BYTES)].to_vec() };
        let is_untouched =
            |sample: &ReadBackSample| sample.offset + sample.bytes.len() as u64 <= offset;
        match self.files.get_mut(name).filter(|file| is_untouched(&file.latest)) {
            Some(file) => {
                let before = std::mem::replace(&mut file.latest, latest);
                if before.offset < offset - offset % BLOCK_BYTES as u64 {
                    file.settled = before;
                }
                file.version = None;
            }
            None => {
                let [first, settled, earlier @ ..] = [(); 4].map(|()| latest.clone());
                let file = FileReadBackSamples { first, settled, latest, earlier, version: None };
                self.files.insert(name.to_owned(), file);
            }
        }
    }

    /// Stops checking the file `name` for lost writes. Call this when the node itself replaces or
    /// removes the file.
    pub(crate) fn forget(&mut self, name: &str) {
        self.files.remove(name);
    }

    /// Returns the name of a file that no longer contains bytes that this process wrote to it, as
    /// when an older copy has replaced it. Checks at most once per [`INTERVAL`].
    pub(crate) fn find_reverted_file(&mut self, directory: &Path, now: Instant) -> Option<String> {
        if self.next_check.is_some_and(|next| now < next) {
            return None;
        }
        self.next_check = Some(now + INTERVAL);
        self.files.iter_mut().find_map(|(name, file)| {
            // Report a file only if its content has changed. Read errors are ignored, because their
            // causes are detected elsewhere: a missing or truncated file by the check of the
            // directory, and a failed disk by the next write.
            matches!(file.check(&directory.join(name)), Ok(false)).then(|| name.clone())
        })
    }
}

impl FileReadBackSamples {
    /// Reads back the sampled writes from the file at `path`. Returns false if the file no longer
    /// contains the bytes that this process wrote.
    fn check(&mut self, path: &Path) -> io::Result<bool> {
        let found = fs::metadata(path)?;
        let version = Some((found.ino(), found.ctime(), found.ctime_nsec()));
        if version == self.version {
            return Ok(true);
        }
        let file = File::open(path)?;
        // Turn off read-ahead. It would fill the page cache with pages that the log's direct I/O
        // writes must then evict.
        let _ = posix_fadvise(&file, 0, 0, PosixFadviseAdvice::POSIX_FADV_RANDOM);
        for ReadBackSample { offset, bytes } in
            self.earlier.iter().chain([&self.first, &self.latest])
        {
            let read = &mut [0; SAMPLE_BYTES][..bytes.len()];
            file.read_exact_at(read, *offset)?;
            if read != bytes.as_slice() {
                return Ok(false);
            }
        }
        self.earlier = [self.settled.clone(), self.latest.clone()];
        self.version = version;
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_older_copy_is_noticed_although_writes_go_on() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("file");
        let start = Instant::now();
        let file = File::create(&path).expect("space");
        let mut read_back = DiskReadBackCheck::default();
        let mut write = |offset, bytes: &[u8], intervals| {
            file.write_all_at(bytes, offset).expect("space");
            read_back.on_write("file", offset, bytes);
            read_back.find_reverted_file(directory.path(), start + INTERVAL * intervals)
        };
        assert_eq!(write(0, b"ab", 0), None);
        assert_eq!(write(1, b"c", 1), None, "the node may overwrite its own bytes");
        fs::write(&path, b"ac\0\0").expect("space");
        assert_eq!(write(2, b"d", 2), None, "that copy had everything");
        fs::write(&path, b"ac\0\0").expect("space");
        assert_eq!(write(3, b"e", 2), None, "no check is due");
        assert_eq!(write(4, b"f", 3).as_deref(), Some("file"));
        fs::write(&path, b"\0\0def").expect("space");
        assert_eq!(write(5, b"g", 4).as_deref(), Some("file"), "its start is gone");
        fs::write(&path, b"acdefg").expect("space");
        assert_eq!(write(5_000, b"h", 5), None);
        file.write_all_at(&[0; 4], 2).expect("space");
        assert_eq!(write(5_001, b"i", 6).as_deref(), Some("file"), "only its last block is new");
    }
}
