//! Rewrites files at startup, so that they can be overwritten in place; see [`nocow`].

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::Path;

use common::node::files::RECORD;
use common::storage::{TEMPORARY, is_full};

use crate::disk::nocow::{self, SEGMENT_PREFIX};
use crate::disk::temp_file::TempFile;

/// How many of the newest log segments need copy-on-write turned off: the current one and the next.
/// Older segments are never written again.
const OPEN_SEGMENTS: usize = 2;

const READ_BYTES: usize = 256 * 1024;

/// Turns off btrfs's copy-on-write for the files that are overwritten in place: the `node` file and
/// the newest log segments. Each is replaced by a copy with the attribute NOCOW.
///
/// With `is_moved` (`--moved`), the files are always copied, because they may still share blocks
/// with the directory that they came from.
///
/// The directory must be locked, and none of its files open. A lack of space is only logged.
pub(crate) fn convert(directory: &Path, sync: bool, is_moved: bool) -> io::Result<()> {
    let names = fs::read_dir(directory)?.flatten();
    let mut names: Vec<_> =
        names.filter_map(|entry| entry.file_name().into_string().ok()).collect();
    names.sort_unstable();
    let is_segment =
        |name: &&String| name.starts_with(SEGMENT_PREFIX) && !name.ends_with(TEMPORARY);
    let segments = names.iter().rev().filter(is_segment).take(OPEN_SEGMENTS);
    for name in names.iter().filter(|name| *name == RECORD).chain(segments) {
        // Skip a file that can't be opened. The error is reported later, when the node loads its
        // log.
        let Ok(file) = File::open(directory.join(name)) else { continue };
        if is_moved || nocow::lacks_nocow(&file) {
            match copy(file, directory, name, sync) {
                Ok(copy) => copy.rename(name)?,
                Err(error) if is_full(&error) => nocow::warn(name, &error),
                Err(error) => return Err(error),
            }
        }
    }
    Ok(())
}

/// Copies `file` to a temporary file that has its own disk blocks. It avoids `io::copy`, which may
/// make a reflink that shares the original's blocks.
fn copy(file: File, directory: &Path, name: &str, sync: bool) -> io::Result<TempFile> {
    let mut temporary = TempFile::create(directory, name, sync)?;
    // Give the copy the original's owner, in case root has started the node on the files of the
    // service's user. Ignore errors, since only root may change an owner.
    let owner = file.metadata()?;
    let _ = fchown(temporary.file(), Some(owner.uid()), Some(owner.gid()));
    let mut input = BufReader::with_capacity(READ_BYTES, file);
    while !input.fill_buf()?.is_empty() {
        temporary.write(input.buffer())?;
        input.consume(input.buffer().len());
    }
    if sync {
        temporary.file().sync_data()?; // A full disk may show only now.
    }
    Ok(temporary)
}
