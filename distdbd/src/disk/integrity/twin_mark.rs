//! Marks a data directory whose node has a twin: another process that has run as the same member
//! (see `peers::twin_detection`).
//!
//! The mark has two parts, and either counts, because a full disk may refuse one of them:
//!
//! - The empty file `TWIN` needs no data block, and survives the deletion of the lock file.
//! - A line in the lock file is written in place.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use anyhow::Context;

use crate::directories::LOCK;
use crate::disk::integrity::copy_detection;
use crate::process::DaemonError;

const FILE: &str = "TWIN";

/// The lock file starts with this text if the node has a twin: another process that has run as the
/// same member, from a copy of the data directory.
pub(super) const LINE: &str = "0 twin";

/// The text with which logs and errors report that two processes have run as the same member.
pub(crate) const CAUSE: &str = "this node has a twin: another process has run as the same member, from a copy or clone of \
     the same data directory";
/// The advice for the operator of a node that has a twin: another process that has run as the same
/// member.
pub(crate) const ADVICE: &str = "stop both, and replace the node: distdbctl member invite --name NAME, then join with an empty \
     directory. To override, start it once with --moved; see distdbctl help restore";

/// Whether the data directory records that its node has a twin: another process that has run as the
/// same member.
pub(crate) fn exists(directory: &Path) -> bool {
    directory.join(FILE).exists()
        || fs::read(directory.join(LOCK)).is_ok_and(|line| line.starts_with(LINE.as_bytes()))
}

/// Records in the data directory that another process has run as the same member. This is written
/// both to the lock file and as a `TWIN` file. A full disk may refuse either, so one is enough for
/// success.
pub(crate) fn write(directory: &Path) -> io::Result<()> {
    let line = copy_detection::padded(LINE);
    let lock =
        open_lock(directory).and_then(|lock| lock.write_all_at(line.as_bytes(), 0).map(|()| lock));
    let file = File::options().create(true).append(true).mode(0o600).open(directory.join(FILE));
    let file = file.and_then(|file| file.sync_all()).and_then(|()| sync(directory));
    lock.and_then(|lock| lock.sync_all()).or(file)
}

/// Removes the twin mark from a data directory. The mark says that another process has run as the
/// same member. The caller must have locked the directory.
pub(crate) fn clear(directory: &Path) -> Result<(), DaemonError> {
    let remove = || -> io::Result<File> {
        match fs::remove_file(directory.join(FILE)) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            removed => removed.and_then(|()| sync(directory))?,
        }
        let lock = open_lock(directory)?;
        lock.set_len(0)?;
        lock.sync_all()?;
        Ok(lock)
    };
    let lock = remove().with_context(|| format!("can't unmark {}", directory.display()));
    copy_detection::check(directory, &mut lock.map_err(DaemonError::at_start)?, true)
}

fn open_lock(directory: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).write(true).open(directory.join(LOCK))
}

fn sync(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}
