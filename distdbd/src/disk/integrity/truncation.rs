//! Detects truncated files, which keep their names and inodes. The node never shortens a file that
//! it needs, so the log writer records each file's length, and treats a shorter file as lost.

use std::collections::BTreeMap;
use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// The last known length of each file in the data directory, by name.
#[derive(Debug, Default)]
pub(crate) struct KnownFileLengths {
    seen: BTreeMap<String, FileLength>,
}

/// A file's length, with its inode, because another file may get the same name later.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FileLength {
    pub(crate) inode: u64,
    pub(crate) bytes: u64,
}

impl FileLength {
    pub(crate) fn of(file: &Metadata) -> Self {
        Self { inode: file.ino(), bytes: file.len() }
    }
}

impl KnownFileLengths {
    pub(crate) fn is_truncated(&self, name: &str, found: FileLength) -> bool {
        let was_longer = |seen: &FileLength| seen.inode == found.inode && seen.bytes > found.bytes;
        found.bytes == 0 || self.seen.get(name).is_some_and(was_longer)
    }

    /// Sets the expected length of the file `name` to `bytes`, even if a greater length was
    /// recorded before. A shorter file then counts as truncated.
    pub(crate) fn set(&mut self, directory: &Path, name: &str, bytes: u64) {
        if let Ok(found) = fs::metadata(directory.join(name)) {
            self.seen.insert(name.to_owned(), FileLength { inode: found.ino(), bytes });
        }
    }

    /// Records the length of a file that another thread has written.
    pub(crate) fn insert(&mut self, name: String, length: FileLength) {
        self.seen.insert(name, length);
    }

    /// Records the current length of the file `name`, to detect a later truncation. Returns false
    /// if the file is shorter than before. The old length is then kept, so that later checks report
    /// the truncation too.
    pub(crate) fn record(&mut self, directory: &Path, name: &str) -> bool {
        // A missing file does not count as truncated. The next listing of the data directory
        // detects it.
        let Ok(found) = fs::metadata(directory.join(name)) else { return true };
        let is_intact = !self.is_truncated(name, FileLength::of(&found));
        if is_intact {
            self.seen.insert(name.to_owned(), FileLength::of(&found));
        }
        is_intact
    }

    /// Returns the files in `names` that have not shrunk since their lengths were last recorded,
    /// and are not empty. Also records their current lengths. `names` must list all files of the
    /// directory.
    pub(crate) fn intact(&mut self, directory: &Path, names: &[String]) -> Vec<String> {
        let mut before = std::mem::take(&mut self.seen);
        self.seen.extend(names.iter().filter_map(|name| before.remove_entry(name)));
        names.iter().filter(|name| self.record(directory, name)).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_file_that_has_shrunk_in_place_is_truncated() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path();
        let write = |name: &str, text| fs::write(path.join(name), text).expect("there is space");
        let names = ["grown", "renewed", "allowed", "cut"].map(str::to_owned);
        for name in &names {
            write(name, "12");
        }
        let mut lengths = KnownFileLengths::default();
        assert_eq!(lengths.intact(path, &names), names);
        for (name, text) in [("grown", "123"), ("new", "1"), ("allowed", "1"), ("cut", "1")] {
            write(name, text);
        }
        fs::rename(path.join("new"), path.join("renewed")).expect("it exists");
        lengths.set(path, "allowed", 1);
        assert_eq!(lengths.intact(path, &names), names[..3]);
        assert_eq!(lengths.intact(path, &names), names[..3], "it stays truncated");
    }
}
