//! A file that appears whole or not at all, and that by default only its owner can read.

use std::ffi::OsString;
use std::fmt::Display;
use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use crate::term::problem::{OwnCode, Problem};

/// The ending of a file that is being written.
pub(crate) const UNFINISHED: &str = ".unfinished";

/// How many bytes are written between two syncs. One long sync would delay those of a node on the
/// same disk.
pub(crate) const SYNC_BYTES: usize = 4 * 1024 * 1024;

/// A file that is being written. It is removed if this is dropped before [`Self::finish`].
#[derive(Debug)]
pub(crate) struct Replacement {
    pub(crate) path: PathBuf,
    /// `None` for a pipe or a device, which is written directly.
    pub(crate) unfinished: Option<PathBuf>,
    file: File,
    unsynced: usize,
}

impl Replacement {
    pub(crate) fn begin(path: &Path) -> Result<Self, Problem> {
        Self::begin_as("", path)
    }

    /// The same, with a `prefix` for the name that it has until it is whole.
    pub(crate) fn begin_as(prefix: &str, path: &Path) -> Result<Self, Problem> {
        let is_special = path.metadata().is_ok_and(|it| !it.is_file());
        // A link stays one.
        let real = fs::canonicalize(path).ok().filter(|_| !is_special);
        let path = real.unwrap_or_else(|| path.to_owned());
        let unfinished = (!is_special).then(|| {
            let mut name = OsString::from(prefix);
            name.push(path.file_name().unwrap_or_default());
            name.push(format!(".{:08x}{UNFINISHED}", rand::random::<u32>()));
            path.with_file_name(name)
        });
        let mut options = OpenOptions::new();
        options.write(true).create_new(!is_special).mode(0o600);
        let file = options.open(unfinished.as_ref().unwrap_or(&path));
        let file = file.map_err(|error| unwritable(&path, &error))?;
        Ok(Self { path, unfinished, file, unsynced: 0 })
    }

    pub(crate) fn write(&mut self, bytes: &[u8]) -> Result<(), Problem> {
        self.unsynced += bytes.len();
        let mut written = self.file.write_all(bytes);
        if self.unfinished.is_some() && self.unsynced >= SYNC_BYTES {
            (written, self.unsynced) = (written.and_then(|()| self.file.sync_data()), 0);
        }
        written.map_err(|error| unwritable(&self.path, &error))
    }

    /// Gives it the owner and the mode of the file that it replaces; if there is none, `mode`.
    pub(crate) fn keep_rights(&self, mode: u32) -> Result<(), Problem> {
        let kept = self.path.metadata().map_or(Ok(mode), |old| {
            fchown(&self.file, Some(old.uid()), Some(old.gid())).map(|()| old.mode())
        });
        let set = kept.and_then(|mode| self.file.set_permissions(Permissions::from_mode(mode)));
        set.map_err(|error| unwritable(&self.path, &format!("its owner can't be kept: {error}")))
    }

    /// Makes it durable, and gives it its name.
    pub(crate) fn finish(self) -> Result<(), Problem> {
        let Some(unfinished) = &self.unfinished else { return Ok(()) };
        let renamed = self.file.sync_all().and_then(|()| fs::rename(unfinished, &self.path));
        renamed.and_then(|()| sync_name(&self.path)).map_err(|error| unwritable(&self.path, &error))
    }
}

impl Drop for Replacement {
    fn drop(&mut self) {
        // It is not there any more if it was finished.
        let _ = self.unfinished.as_ref().map(fs::remove_file);
    }
}

/// Makes the name of a file durable.
pub(crate) fn sync_name(path: &Path) -> io::Result<()> {
    let parent = path.parent().filter(|parent| *parent != Path::new(""));
    File::open(parent.unwrap_or(Path::new(".")))?.sync_all()
}

pub(crate) fn unwritable(path: &Path, why: &impl Display) -> Problem {
    Problem::new(OwnCode::Output, format!("can't write {}: {why}", path.display()))
}
