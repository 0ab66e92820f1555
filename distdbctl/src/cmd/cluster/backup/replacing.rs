//! Replaces an existing backup file without losing data that may still be needed.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};

use distdb_protocol::identity::ClusterId;
use distdb_store::backup::format::{MAGIC, Reader};

use crate::error::CliError;
use crate::files::atomic_file::destination::WriteDestinationKind;
use crate::files::atomic_file::{AtomicFile, unwritable};
use crate::files::privacy::make_private;
use crate::output::CliOutputStreams;

/// An old backup that must not be overwritten is kept under a new name, such as `FILE.unreadable`.
/// If that name is taken, a number up to this limit is appended.
const KEPT_MAX: usize = 1_000;

/// An unreadable old backup is preserved, rather than overwritten, only if it is larger than this.
/// A smaller file holds at most a header.
const CONTENTS_BYTES_MIN: u64 = 100;

/// Starts writing a backup to `path`. Refuses to overwrite a file that is not a backup. An old
/// backup stays in place until the new one is complete.
pub(super) fn begin(path: &Path) -> Result<AtomicFile, CliError> {
    if path.is_file() {
        let mut begin = Vec::new();
        let existing = File::open(path).map_err(|error| unwritable(path, &error))?;
        let read = (&existing).take(MAGIC.len() as u64).read_to_end(&mut begin);
        read.map_err(|error| unwritable(path, &error))?;
        if !MAGIC.starts_with(&begin) {
            return Err(unwritable(path, &"it exists, and is not a backup"));
        }
        // A path such as `/dev/stdout` is written in place, so it can't be replaced atomically.
        if !matches!(WriteDestinationKind::of(path), Ok(WriteDestinationKind::File(_))) {
            if !begin.is_empty() {
                return Err(unwritable(
                    path,
                    &"this file descriptor refers to a non-empty file; give its name instead",
                ));
            }
            make_private(existing)?;
        }
    }
    AtomicFile::begin(path)
}

/// Moves the new backup into place. If the file that it replaces is unreadable or from another
/// cluster, that file is kept under a new name. The cluster may have been recreated empty, which
/// makes the old backup the only copy of its data.
pub(super) fn finish(file: AtomicFile, output: &CliOutputStreams) -> Result<(), CliError> {
    let Some(unfinished) = &file.unfinished else { return file.finish() };
    let has_contents =
        file.path.metadata().is_ok_and(|metadata| metadata.len() > CONTENTS_BYTES_MIN);
    let (ending, what) = match cluster_of(&file.path) {
        Some(old) if cluster_of(unfinished) != Some(old) => {
            (old.to_string(), "a backup of another cluster")
        }
        None if has_contents => ("unreadable".to_owned(), "a backup that can't be read"),
        Some(_) | None => return file.finish(),
    };
    let kept = preserve(&file.path, &ending).map_err(|error| unwritable(&file.path, &error))?;
    output.note(&format!(
        "warning: {} was {what}, and is kept as {}; if this cluster was rebuilt without its data, \
         see distdbctl help restore",
        file.path.display(),
        kept.display()
    ));
    file.finish()
}

fn cluster_of(path: &Path) -> Option<ClusterId> {
    Some(Reader::new(File::open(path).ok()?).head().ok()??.cluster)
}

/// Preserves the file at `path` as PATH.ENDING, or as PATH.ENDING.N if that name is taken.
fn preserve(path: &Path, ending: &str) -> io::Result<PathBuf> {
    let name = |number: usize| {
        let mut name = path.as_os_str().to_owned();
        name.push(if number == 1 { format!(".{ending}") } else { format!(".{ending}.{number}") });
        PathBuf::from(name)
    };
    let kept = (1..=KEPT_MAX).map(name).find(|candidate| candidate.symlink_metadata().is_err());
    let kept = kept.ok_or(ErrorKind::AlreadyExists)?;
    // Prefer a hard link, so that `path` exists at all times. Not every file system supports links.
    fs::hard_link(path, &kept).or_else(|_| fs::rename(path, &kept))?;
    Ok(kept)
}
