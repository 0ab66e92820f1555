//! Recognises a copy of a data directory.
//!
//! Two nodes with the same state would both act as the same member: votes would count twice, and
//! acknowledged writes would be lost. So the lock file contains its own inode and time of creation.
//! A copy has different ones, whether it is in another directory or was restored from a backup to
//! the same one. Device numbers are not compared, because they may change with each boot. A copy of
//! a whole machine is not recognised.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::time::UNIX_EPOCH;

use anyhow::anyhow;
use common::storage::is_full;

use crate::process::Failure;

/// Identifies a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Mark {
    inode: u64,
    /// `None` if the file system does not know it.
    made_ns: Option<u128>,
}

impl Mark {
    fn of(file: &File) -> io::Result<Self> {
        let metadata = file.metadata()?;
        let made = metadata.created().ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok());
        Ok(Self { inode: metadata.ino(), made_ns: made.map(|since| since.as_nanos()) })
    }

    fn read(text: &str) -> Option<Self> {
        let mut words = text.split_whitespace();
        let inode = words.next()?.parse().ok()?;
        Some(Self { inode, made_ns: words.next().and_then(|word| word.parse().ok()) })
    }

    fn is_of_same(self, other: Self) -> bool {
        let is_other_time = self.made_ns.zip(other.made_ns).is_some_and(|(one, two)| one != two);
        self.inode == other.inode && !is_other_time
    }
}

/// Refuses a directory that is a copy, unless `is_moved` says that it has replaced the original.
pub(super) fn check(directory: &Path, lock: &mut File, is_moved: bool) -> Result<(), Failure> {
    let shown = || directory.display().to_string();
    let failed = |error: io::Error| Failure::at_start(anyhow!(error).context(shown()));
    let present = Mark::of(lock).map_err(failed)?;
    let mut noted = String::new();
    lock.read_to_string(&mut noted).map_err(failed)?;
    // Earlier versions wrote the directory instead.
    let is_of_directory = |noted: Mark| {
        File::open(directory).and_then(|it| Mark::of(&it)).is_ok_and(|it| noted.is_of_same(it))
    };
    match Mark::read(&noted) {
        Some(noted) if noted.is_of_same(present) => return Ok(()),
        Some(noted) if is_of_directory(noted) => {}
        Some(_) if !is_moved => return Err(refusal(directory)),
        Some(_) | None => {}
    }
    let made = present.made_ns.map_or_else(String::new, |made| format!(" {made}"));
    // The length is fixed, so that nothing is left of an earlier mark.
    let line = format!("{:<63}\n", format!("{}{made}", present.inode));
    match lock.write_all_at(line.as_bytes(), 0).and_then(|()| lock.sync_all()) {
        // The next start can write it: a full disk is no reason not to start.
        Err(error) if is_full(&error) => Ok(()),
        outcome => outcome.map_err(failed),
    }
}

fn refusal(directory: &Path) -> Failure {
    let shown = directory.display();
    Failure::Configuration(anyhow!(
        "{shown} is a copy of another data directory, and only one of the two may be used:\n  \
         if the original has not run since it was copied, and never will, start once with \
         --moved\n  otherwise use an empty directory, and join as a new member with --join"
    ))
}

#[cfg(test)]
mod tests {
    use std::fs::{self, OpenOptions};

    use super::*;

    #[test]
    fn a_copied_directory_is_refused_until_it_is_said_to_have_moved() {
        let parent = tempfile::tempdir().expect("a directory");
        let check = |name: &str, is_moved| {
            let path = parent.path().join(name);
            let mut options = OpenOptions::new();
            let lock = options.create(true).truncate(false).read(true).write(true);
            check(&path, &mut lock.open(path.join("LOCK")).expect("a file"), is_moved)
        };
        for name in ["one", "two"] {
            fs::create_dir(parent.path().join(name)).expect("made");
        }
        check("one", false).expect("new");
        check("one", false).expect("the same");
        let copied = fs::copy(parent.path().join("one/LOCK"), parent.path().join("two/LOCK"));
        copied.expect("copied");
        assert!(matches!(check("two", false), Err(Failure::Configuration(_))));
        check("two", true).expect("moved");
        check("two", false).expect("the same");
        fs::rename(parent.path().join("one"), parent.path().join("other")).expect("renamed");
        check("other", false).expect("another name is no copy");
        let [lock, backup] = ["other/LOCK", "backup"].map(|name| parent.path().join(name));
        fs::copy(&lock, &backup).expect("copied");
        fs::remove_file(&lock).expect("removed");
        fs::copy(&backup, &lock).expect("restored");
        assert!(matches!(check("other", false), Err(Failure::Configuration(_))), "a backup");
    }
}
