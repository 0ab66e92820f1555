//! Recognises a copy of a data directory.
//!
//! Two nodes with the same state would both act as the same member: votes would count twice, and
//! acknowledged writes would be lost. So the lock file records its own inode and creation time.
//! These differ in a copy, whether it is in another directory or was restored from a backup to the
//! same one. A btrfs snapshot keeps both, so the lock file also records its subvolume. Device
//! numbers are not compared, because they may change with each boot. A copy of a whole disk or
//! machine is not recognised here, but by the other members (`peers::twin_detection`).
//!
//! The record, called the mark, is one line: `INODE [CREATED_NS] [subvol=HEX | fsid=HEX]`. Version
//! 0.2.0 ignores the last field.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::time::UNIX_EPOCH;

use anyhow::anyhow;
use common::storage::is_full;
use rustix::fs::{AtFlags, StatxFlags, fstatvfs, statx};

use crate::disk::integrity::twin_mark;
use crate::disk::nocow::is_on_btrfs;
use crate::process::DaemonError;

/// The attributes that distinguish a file from its copies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct FileIdentity {
    inode: u64,
    /// The creation time since the Unix epoch; `None` if the file system does not record it.
    created_ns: Option<u128>,
    /// The subvolume that holds the file; `None` if the file system has no subvolumes. It tells a
    /// btrfs snapshot from the original, which has the same inode and creation time.
    subvolume: Option<SubvolumeId>,
}

/// Identifies a subvolume of a file system such as btrfs. If a data directory's subvolume has
/// changed, the directory is taken for a copy, and the node starts only with `--moved`.
///
/// The kernel version decides which variant is available. Ids of different variants are never
/// compared, so a kernel upgrade does not count as a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SubvolumeId {
    /// The subvolume's number, which `statx` reports since Linux 6.10.
    Number(u64),
    /// The `f_fsid` from `statvfs`, which on btrfs combines the subvolume's number and the file
    /// system's UUID. It is used only on btrfs. Others, such as XFS, derive it from the device
    /// number, which may change at each boot.
    Fsid(u64),
}

impl FileIdentity {
    fn of(file: &File) -> io::Result<Self> {
        let metadata = file.metadata()?;
        let made = metadata.created().ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok());
        let created_ns = made.map(|since| since.as_nanos());
        Ok(Self { inode: metadata.ino(), created_ns, subvolume: SubvolumeId::of(file) })
    }

    fn read(text: &str) -> Option<Self> {
        let mut words = text.split_whitespace();
        let inode = words.next()?.parse().ok()?;
        let created_ns = words.clone().next().and_then(|word| word.parse().ok());
        Some(Self { inode, created_ns, subvolume: words.find_map(SubvolumeId::read) })
    }

    fn line(self) -> String {
        let made = self.created_ns.map_or_else(String::new, |made| format!(" {made}"));
        let subvolume = match self.subvolume {
            Some(SubvolumeId::Number(number)) => format!(" subvol={number:x}"),
            Some(SubvolumeId::Fsid(fsid)) => format!(" fsid={fsid:x}"),
            None => String::new(),
        };
        padded(&format!("{}{made}{subvolume}", self.inode))
    }

    fn is_same_file(self, other: Self) -> bool {
        let is_other_time =
            self.created_ns.zip(other.created_ns).is_some_and(|(one, two)| one != two);
        let is_other_subvolume = matches!(
            self.subvolume.zip(other.subvolume),
            Some((SubvolumeId::Number(one), SubvolumeId::Number(two))
                | (SubvolumeId::Fsid(one), SubvolumeId::Fsid(two))) if one != two
        );
        self.inode == other.inode && !is_other_time && !is_other_subvolume
    }
}

impl SubvolumeId {
    fn of(file: &File) -> Option<Self> {
        /// `STATX_SUBVOL`, which rustix does not name.
        const SUBVOLUME: StatxFlags = StatxFlags::from_bits_retain(0x8000);
        let found = statx(file, "", AtFlags::EMPTY_PATH, SUBVOLUME).ok()?;
        if found.stx_mask & SUBVOLUME.bits() != 0 {
            return Some(Self::Number(found.stx_subvol));
        }
        fstatvfs(file).ok().filter(|_| is_on_btrfs(file)).map(|volume| Self::Fsid(volume.f_fsid))
    }

    fn read(word: &str) -> Option<Self> {
        let (kind, number) = word.split_once('=')?;
        let number = u64::from_str_radix(number, 16).ok()?;
        match kind {
            "subvol" => Some(Self::Number(number)),
            "fsid" => Some(Self::Fsid(number)),
            _ => None,
        }
    }
}

/// Pads `mark`, a line for the data directory's lock file, to a fixed length. The line is
/// overwritten in place, so without padding, the end of a longer old line would remain.
pub(crate) fn padded(mark: &str) -> String {
    format!("{mark:<63}\n")
}

/// Checks whether the data directory is a copy, by comparing the lock file's inode and creation
/// time with those recorded in it. Fails for a copy, unless `is_moved` (`--moved`) is set.
///
/// Returns the line to record in the lock file, or `None` if the file needs no change.
pub(crate) fn needed_mark(
    directory: &Path,
    lock: &mut File,
    is_moved: bool,
) -> Result<Option<String>, DaemonError> {
    let failed = |error| failure(directory, error);
    let present = FileIdentity::of(lock).map_err(failed)?;
    let mut noted = String::new();
    lock.read_to_string(&mut noted).map_err(failed)?;
    if noted.starts_with(twin_mark::LINE) {
        return Ok(None);
    }
    // The lock file stores its own inode and creation time. A mismatch shows that the data
    // directory was copied, because a copied file gets new ones. Earlier versions stored the
    // directory's inode and creation time instead, so accept those too.
    let is_of_directory = |noted: FileIdentity| {
        File::open(directory)
            .and_then(|opened| FileIdentity::of(&opened))
            .is_ok_and(|identity| noted.is_same_file(identity))
    };
    match FileIdentity::read(&noted) {
        Some(noted) if noted.is_same_file(present) && noted.subvolume == present.subvolume => {
            return Ok(None);
        }
        Some(noted) if noted.is_same_file(present) || is_of_directory(noted) => {}
        Some(_) if !is_moved => return Err(refusal(directory)),
        Some(_) | None => {}
    }
    Ok(Some(present.line()))
}

/// Fails if the data directory is a copy of another one, unless `is_moved` (`--moved`) is set.
/// Otherwise records the lock file's inode and creation time in that file, to detect later copies.
pub(crate) fn check(directory: &Path, lock: &mut File, is_moved: bool) -> Result<(), DaemonError> {
    let Some(mark) = needed_mark(directory, lock, is_moved)? else { return Ok(()) };
    match lock.write_all_at(mark.as_bytes(), 0).and_then(|()| lock.sync_all()) {
        // Start even if the disk is too full to update the lock file. The next start tries again.
        Err(error) if is_full(&error) => Ok(()),
        outcome => outcome.map_err(|error| failure(directory, error)),
    }
}

fn failure(directory: &Path, error: io::Error) -> DaemonError {
    DaemonError::at_start(anyhow!(error).context(directory.display().to_string()))
}

fn refusal(directory: &Path) -> DaemonError {
    let shown = directory.display();
    DaemonError::Configuration(anyhow!(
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
        assert!(matches!(check("two", false), Err(DaemonError::Configuration(_))));
        check("two", true).expect("moved");
        check("two", false).expect("the same");
        fs::rename(parent.path().join("one"), parent.path().join("other")).expect("renamed");
        check("other", false).expect("another name is no copy");
        let [lock, backup] = ["other/LOCK", "backup"].map(|name| parent.path().join(name));
        fs::copy(&lock, &backup).expect("copied");
        fs::remove_file(&lock).expect("removed");
        fs::copy(&backup, &lock).expect("restored");
        assert!(matches!(check("other", false), Err(DaemonError::Configuration(_))), "a backup");
    }

    /// An upgrade of distdbd or of the kernel changes what is known of the subvolume.
    #[test]
    fn only_subvolumes_of_the_same_kind_are_compared() {
        let mark = |word: &str| FileIdentity::read(&format!("257 1000 {word}")).expect("a mark");
        for (one, other, is_same) in [
            ("subvol=100", "subvol=100", true),
            ("subvol=100", "subvol=101", false),
            ("fsid=d9964e727942e7b2", "fsid=d9964e727942e7b3", false),
            ("fsid=d9964e727942e7b2", "subvol=100", true),
            ("", "subvol=100", true),
        ] {
            let one = mark(one);
            let other = mark(other);
            assert_eq!([one.is_same_file(other), other.is_same_file(one)], [is_same; 2], "{one:?}");
            assert_eq!(FileIdentity::read(&one.line()), Some(one));
        }
    }
}
