//! Writes a file atomically. By default, only its owner can read it.

pub(crate) mod destination;
pub(crate) mod permissions;

use std::ffi::{OsStr, OsString};
use std::fmt::Display;
use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, symlink};
use std::path::{Path, PathBuf};

use tempfile::{Builder, TempDir, TempPath};

use crate::error::{CliError, LocalErrorCode};
use crate::files::atomic_file::destination::{WriteDestinationKind, directory_of};
use crate::files::atomic_file::permissions::{FileOwner, FilePermissions, copy_attributes};

/// The suffix of the temporary file, while it is being written.
pub(crate) const UNFINISHED: &str = ".unfinished";

/// How many bytes are written between two syncs. One large sync at the end would delay the syncs of
/// a node on the same disk.
pub(crate) const SYNC_BYTES: usize = 4 * 1024 * 1024;

/// The file extensions of systemd units.
const UNIT_EXTENSIONS: &str = "automount device mount path service slice socket swap target timer";

/// A file that is written under a temporary name, and renamed by [`Self::finish`]. Dropping it
/// before that removes the temporary file.
#[derive(Debug)]
pub(crate) struct AtomicFile {
    pub(crate) path: PathBuf,
    /// The path of the temporary file; `None` for a pipe, a device or an open descriptor, which is
    /// written directly.
    pub(crate) unfinished: Option<TempPath>,
    file: File,
    unsynced_bytes: usize,
    /// If the file is a systemd unit: the hidden directory in which it is validated under its final
    /// name. [`Self::end_name_in`] creates it.
    folder: Option<TempDir>,
}

impl AtomicFile {
    pub(crate) fn begin(path: &Path) -> Result<Self, CliError> {
        Self::begin_as("", path)
    }

    /// Starts an atomic write of `path`, through a temporary file whose name begins with `prefix`.
    pub(crate) fn begin_as(prefix: &str, path: &Path) -> Result<Self, CliError> {
        let mut path = path.to_owned();
        let mut unfinished = None;
        let mut is_file = false;
        // Duplicate stdout and stderr instead of opening their paths: a duplicate shares the file
        // offset, and a socket can't be opened by name.
        let copy = |fd: BorrowedFd<'_>| fd.try_clone_to_owned().map(File::from);
        let file = WriteDestinationKind::of(&path).and_then(|destination| match destination {
            WriteDestinationKind::File(real) => {
                let mut name = OsString::from(prefix);
                name.push(real.file_name().unwrap_or_default());
                name.push(".");
                path = real;
                is_file = true;
                let create = |new: &Path| {
                    OpenOptions::new().write(true).create_new(true).mode(0o600).open(new)
                };
                let made = Builder::new()
                    .prefix(&name)
                    .suffix(UNFINISHED)
                    .make_in(directory_of(&path), create)?;
                let (file, new) = made.into_parts();
                unfinished = Some(new);
                Ok(file)
            }
            WriteDestinationKind::Stdout => copy(io::stdout().as_fd()),
            WriteDestinationKind::Stderr => copy(io::stderr().as_fd()),
            WriteDestinationKind::Descriptor => OpenOptions::new().append(true).open(&path),
            WriteDestinationKind::Special => OpenOptions::new().write(true).open(&path),
        });
        let file = file.map_err(|error| {
            if is_file { uncreatable(&path, &error) } else { unwritable(&path, &error) }
        })?;
        Ok(Self { path, unfinished, file, unsynced_bytes: 0, folder: None })
    }

    pub(crate) fn write(&mut self, bytes: &[u8]) -> Result<(), CliError> {
        self.unsynced_bytes += bytes.len();
        let mut written = self.file.write_all(bytes);
        if self.unfinished.is_some() && self.unsynced_bytes >= SYNC_BYTES {
            written = written.and_then(|()| self.file.sync_data());
            self.unsynced_bytes = 0;
        }
        written.map_err(|error| unwritable(&self.path, &error))
    }

    /// Sets the new file's permissions. The owner and mode in `wanted` have priority. The rest,
    /// including the ACL, is copied from the file that is being replaced. `mode` is the fallback if
    /// there is no such file.
    pub(crate) fn keep_rights(&self, wanted: FilePermissions, mode: u32) -> Result<(), CliError> {
        if self.unfinished.is_none() {
            return Ok(());
        }
        let failed = |what, error| unwritable(&self.path, &format!("its {what}: {error}"));
        let old = self.path.metadata().ok();
        let owner = FileOwner {
            uid: wanted.owner.uid.or(old.as_ref().map(MetadataExt::uid)),
            gid: wanted.owner.gid.or(old.as_ref().map(MetadataExt::gid)),
        };
        let what = if owner == wanted.owner { "owner can't be set" } else { "owner can't be kept" };
        owner.give(&self.file).map_err(|error| failed(what, error))?;
        if old.is_some() {
            copy_attributes(&self.path, &self.file)
                .map_err(|error| failed("ACL can't be kept", error))?;
        }
        let mode = wanted.mode.or(old.map(|old| old.mode())).or(Some(mode));
        let set = FilePermissions { mode, ..FilePermissions::default() }.give(&self.file);
        set.map_err(|error| failed("mode can't be set", error))
    }

    /// Renames the temporary file to a hidden name that ends in `name`, and returns the new path.
    /// The validator that `render --check` runs on the file may detect its format from the name.
    ///
    /// The file stays in its directory, so that relative includes work. The exception is a systemd
    /// unit: it needs its exact name, so it is moved into a hidden subdirectory.
    pub(crate) fn end_name_in(&mut self, name: &OsStr) -> Result<&Path, CliError> {
        let old = self.unfinished.as_mut();
        let old = old.ok_or_else(|| unwritable(&self.path, &"it is not a regular file"))?;
        let ending = Path::new(name).extension().unwrap_or_default();
        let directory = directory_of(old);
        let rename = |new: &Path| fs::rename(&*old, new);
        let moved = if UNIT_EXTENSIONS.split(' ').any(|extension| ending == extension) {
            let folder = folder_for_unit(directory, name);
            let folder =
                self.folder.insert(folder.map_err(|error| unwritable(&self.path, &error))?);
            Builder::new().prefix(name).rand_bytes(0).make_in(folder, rename)
        } else {
            let mut suffix = OsString::from(".");
            suffix.push(name);
            Builder::new().prefix(".").rand_bytes(16).suffix(&suffix).make_in(directory, rename)
        };
        *old = moved.map_err(|error| unwritable(&self.path, &error))?.into_temp_path();
        Ok(old)
    }

    /// Syncs the file to disk, and renames it to its final name.
    pub(crate) fn finish(self) -> Result<(), CliError> {
        self.rename().map_err(|error| unwritable(&self.path, &error))
    }

    /// Renames the file to its final name, like [`Self::finish`]. That fails if the target is a
    /// mount point, such as a file mounted into a container. The target is then overwritten in
    /// place, which is not atomic. So use this only for content that can be generated again.
    pub(crate) fn finish_or_overwrite(self, wanted: FilePermissions) -> Result<(), CliError> {
        let finished = match (self.rename(), &self.unfinished) {
            (Err(error), Some(unfinished)) if error.kind() == ErrorKind::ResourceBusy => {
                overwrite(unfinished, &self.path, wanted)
            }
            (renamed, _) => renamed,
        };
        finished.map_err(|error| unwritable(&self.path, &error))
    }

    fn rename(&self) -> io::Result<()> {
        let Some(unfinished) = &self.unfinished else { return Ok(()) };
        self.file.sync_all()?;
        fs::rename(unfinished, &self.path)?;
        sync_name(&self.path)
    }
}

/// Creates a hidden subdirectory of `directory`, in which the new systemd unit `name` can be
/// validated. It has symbolic links to the other units and their drop-ins, so that the validating
/// command finds them too.
fn folder_for_unit(directory: &Path, name: &OsStr) -> io::Result<TempDir> {
    let folder = Builder::new().prefix(".distdb-").tempdir_in(directory)?;
    // Fill the new `folder` with links to the other systemd units in `directory`. The user's
    // command that checks the new unit may need them. If `directory` can't be listed, go on without
    // links: that command could not have listed it either.
    for entry in fs::read_dir(directory).into_iter().flatten() {
        let other = entry?.file_name();
        let is_type = |part: &str| UNIT_EXTENSIONS.split(' ').any(|extension| extension == part);
        if other == name || !other.to_string_lossy().rsplit('.').take(2).any(is_type) {
            continue;
        }
        let Ok(drop_ins) = fs::read_dir(directory.join(&other)) else {
            symlink(Path::new("..").join(&other), folder.path().join(&other))?;
            continue;
        };
        // `other` is a directory of systemd override files (drop-ins), such as `app.service.d`.
        // systemd ignores a link to such a directory, so create a real one and link each file.
        fs::create_dir(folder.path().join(&other))?;
        for drop_in in drop_ins {
            let path = Path::new(&other).join(drop_in?.file_name());
            symlink(Path::new("../..").join(&path), folder.path().join(&path))?;
        }
    }
    Ok(folder)
}

/// Copies `from` over `to` in place. It truncates only at the end, so that a reader never finds the
/// file empty.
fn overwrite(from: &Path, to: &Path, wanted: FilePermissions) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).open(to)?;
    wanted.give(&file)?;
    let length = io::copy(&mut File::open(from)?, &mut file)?;
    file.set_len(length)?;
    file.sync_all()
}

/// Makes the directory entry of `path` durable, by syncing its directory.
pub(crate) fn sync_name(path: &Path) -> io::Result<()> {
    match File::open(directory_of(path)) {
        // A directory without read permission can't be opened, so sync the whole file system.
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            Ok(rustix::fs::syncfs(File::open(path)?)?)
        }
        directory => directory?.sync_all(),
    }
}

/// Builds the error for a temporary file that can't be created beside `path`. The message names the
/// directory, because `path` itself may well be writable, such as a file mounted into a read-only
/// container.
fn uncreatable(path: &Path, error: &io::Error) -> CliError {
    if !matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem) {
        return unwritable(path, error);
    }
    let directory = directory_of(path);
    let directory = fs::canonicalize(directory).unwrap_or_else(|_| directory.to_owned());
    let need =
        format!("the directory {} must be writable, for a temporary file", directory.display());
    unwritable(path, &format!("{error}; {need}"))
}

pub(crate) fn unwritable(path: &Path, why: &impl Display) -> CliError {
    CliError::new(LocalErrorCode::Output, format!("can't write {}: {why}", path.display()))
}
