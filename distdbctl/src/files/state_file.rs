//! Small files that outlive a command. Each is one line of JSON, and is replaced atomically under
//! its own file lock.
//!
//! A lock belongs to the opened file, which may have been replaced by the time the lock is granted;
//! locking then starts over. A replacement is locked before it is renamed into place, so no other
//! process can get in between.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use distdb_input::text::Decoder;
use distdb_protocol::ops::failure::Failure;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::error::{CliError, LocalErrorCode};
use crate::files::atomic_file::permissions::copy_attributes;

/// The size limit for reading a state file; far more than a valid one needs.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// The version of the files' format.
const VERSION: u32 = 1;

/// The pause between two attempts to lock a state file. Another process usually holds the lock for
/// less than this.
const LOCK_PAUSE: Duration = Duration::from_millis(1);

/// The path of a small file that keeps state between commands, such as a `--session` file or a
/// watch's cursor, with the names that error messages use for it.
#[derive(Debug, Clone)]
pub(crate) struct StateFile {
    pub(crate) path: PathBuf,
    /// The word for this kind of file in error messages: `session` gives "can't read session file".
    pub(crate) name: &'static str,
    /// The description of this kind of file in the error for invalid content. For example,
    /// `session file` gives "... is not a usable session file".
    pub(crate) purpose: &'static str,
}

/// The JSON line in a state file: the format's version, and the state's own fields.
#[derive(Serialize, Deserialize)]
#[serde(expecting = "struct Line")] // Keeps the released message for a foreign file.
struct StateFileLine<T> {
    version: u32,
    #[serde(flatten)]
    state: T,
}

impl StateFile {
    /// Opens the path without blocking, even if it is a named pipe.
    pub(crate) fn open(&self, create: bool) -> io::Result<File> {
        let mut options = OpenOptions::new();
        options.read(true).write(create).create(create).truncate(false);
        options.mode(0o600).custom_flags(nix::libc::O_NONBLOCK).open(&self.path)
    }

    /// Opens or creates the file, and locks it until it is closed. Waits up to `timeout`.
    pub(crate) fn lock(&self, timeout: Duration) -> io::Result<File> {
        let until = Instant::now() + timeout;
        loop {
            let file = self.open(true)?;
            match file.try_lock() {
                Ok(()) if self.is_still(&file) => return Ok(file),
                Ok(()) => {}
                Err(TryLockError::Error(error)) => return Err(error),
                Err(TryLockError::WouldBlock) if Instant::now() >= until => {
                    let message = "another process has locked it";
                    return Err(io::Error::new(ErrorKind::TimedOut, message));
                }
                Err(TryLockError::WouldBlock) => thread::sleep(LOCK_PAUSE),
            }
        }
    }

    /// Whether the path still refers to the open `file`, which another process may have replaced.
    fn is_still(&self, file: &File) -> bool {
        let identity = |metadata: fs::Metadata| (metadata.dev(), metadata.ino());
        let ours = file.metadata();
        let named = fs::metadata(&self.path);
        ours.is_ok_and(|ours| named.is_ok_and(|named| identity(ours) == identity(named)))
    }

    /// Parses the content of `file`; `None` if it is empty.
    pub(crate) fn read<T: DeserializeOwned>(&self, file: &File) -> Result<Option<T>, CliError> {
        let is_file = file.metadata().map_err(|error| self.unreadable(&error))?.is_file();
        if !is_file {
            return Err(self.foreign("it is not a regular file"));
        }
        let mut bytes = Vec::new();
        let read = Decoder::new(file).take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes);
        read.map_err(|error| {
            let is_foreign = error.kind() == ErrorKind::InvalidData;
            if is_foreign { self.foreign(&error.to_string()) } else { self.unreadable(&error) }
        })?;
        if bytes.is_empty() {
            return Ok(None);
        }
        if bytes.len() as u64 > FILE_BYTES_MAX {
            return Err(self.foreign("it is larger than 1 MiB"));
        }
        let line: StateFileLine<T> =
            serde_json::from_slice(&bytes).map_err(|error| self.foreign(&error.to_string()))?;
        if line.version != VERSION {
            return Err(self.foreign("it was written by a newer version of distdbctl"));
        }
        Ok(Some(line.state))
    }

    /// Replaces the locked file `old` with one that holds `state`, and returns the new file, also
    /// locked. Follows symbolic links. With `is_synced`, the change is made durable.
    pub(crate) fn replace(
        &self,
        old: &File,
        state: &impl Serialize,
        is_synced: bool,
    ) -> io::Result<File> {
        let path = fs::canonicalize(&self.path)?;
        let mut name = path.file_name().unwrap_or_default().to_owned();
        // Choose the temporary file's name:
        // - A watch's cursor file (the only caller with `is_synced`) has a single writer. It uses a
        //   fixed name, so that crashes leave at most one stale temporary file.
        // - A session file uses a random name. It may be in /tmp, where another user could create a
        //   predictable name first.
        let suffix =
            if is_synced { "new".into() } else { format!("{:016x}", rand::random::<u64>()) };
        name.push(format!(".{suffix}"));
        let new = path.with_file_name(name);
        if is_synced {
            let _ = fs::remove_file(&new);
        }
        let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&new)?;
        let mut fill = || {
            file.try_lock()?;
            let mut line = serde_json::to_vec(&StateFileLine { version: VERSION, state })?;
            line.push(b'\n');
            file.write_all(&line)?;
            let before = old.metadata()?;
            copy_attributes(&path, &file)?;
            file.set_permissions(before.permissions())?;
            // Try to keep the old file's owner. That matters when root replaces another user's
            // file. Ignore a failure: only root may change an owner, and other users normally
            // replace their own files.
            let _ = fchown(&file, Some(before.uid()), Some(before.gid()));
            if is_synced {
                file.sync_all()?;
            }
            fs::rename(&new, &path)
        };
        if let Err(error) = fill() {
            let _ = fs::remove_file(&new);
            return Err(error);
        }
        if is_synced {
            File::open(path.parent().unwrap_or(Path::new("/")))?.sync_all()?;
        }
        Ok(file)
    }

    pub(crate) fn unreadable(&self, error: &io::Error) -> CliError {
        let message = format!("can't read {} file {}: {error}", self.name, self.path.display());
        CliError::new(LocalErrorCode::Input, message)
    }

    pub(crate) fn unwritable(&self, error: &io::Error) -> CliError {
        let message = format!("can't write {} file {}: {error}", self.name, self.path.display());
        CliError::new(LocalErrorCode::Output, message)
            .with_hint("its directory must be writable: the file is replaced atomically")
    }

    pub(crate) fn foreign(&self, why: &str) -> CliError {
        let message = format!("{} is not a usable {}: {why}", self.path.display(), self.purpose);
        CliError::from(Failure::bad_request(message))
            .with_hint("use another file, or remove it to start over")
    }
}
