//! A file that records the position up to which a watch has handled changes.
//!
//! The file is locked while the watch runs, and is synced before the watch continues.

use std::fs::File;
use std::io::ErrorKind;
use std::path::Path;
use std::time::{Duration, Instant};

use distdb_protocol::key::Key;
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::status::Hello;
use serde::{Deserialize, Serialize};

use crate::connect::client::CliNodeClient;
use crate::error::{CliError, CliErrorCode, LocalErrorCode};
use crate::files::state_file::StateFile;

/// How often a watch without changes saves the current revision in its `--cursor` file. An old
/// saved revision would eventually be compacted, and the watch could not resume from it.
const IDLE_SAVE_INTERVAL: Duration = Duration::from_secs(10);

/// An open, locked cursor file, with the position that it currently stores.
#[derive(Debug)]
pub(super) struct WatchCursorFile {
    state_file: StateFile,
    /// The cursor file, kept open to hold the lock on it.
    file: File,
    stored: StoredWatchCursor,
    is_new: bool,
    written_at: Instant,
}

/// The JSON content of a cursor file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct StoredWatchCursor {
    /// The id of the cluster to which `revision` belongs.
    cluster: String,
    /// All changes up to and including this revision have been handled.
    revision: u64,
    /// One revision can change many keys. If the watch stopped partway through the changes of
    /// `revision + 1`, this is the last key that it handled there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    last: Option<Key>,
}

impl WatchCursorFile {
    /// Opens or creates the cursor file. Fails if it belongs to another cluster than `client`'s.
    pub(super) fn open(path: &Path, client: &mut CliNodeClient) -> Result<Self, CliError> {
        let hello = client.call::<Hello>(&Request::Hello)?;
        let not_joined =
            || Failure::new(ErrorCode::NotReady, "the node has not joined a cluster yet");
        let cluster = hello.cluster.ok_or_else(not_joined)?;
        Self::open_for(path, &cluster.to_string())
    }

    fn open_for(path: &Path, cluster: &str) -> Result<Self, CliError> {
        let state_file =
            StateFile { path: path.into(), name: "cursor", purpose: "cursor file for this watch" };
        let file = state_file.lock(Duration::ZERO).map_err(|error| {
            if error.kind() == ErrorKind::TimedOut {
                let message = format!("{} is in use by another watch", path.display());
                let cli_error = CliError::from(Failure::new(ErrorCode::Busy, message));
                return cli_error.with_hint("stop that watch, or use another file");
            }
            let cli_error = state_file.unwritable(&error);
            let is_missing = error.kind() == ErrorKind::NotFound;
            CliError {
                code: if is_missing {
                    CliErrorCode::Own(LocalErrorCode::Input)
                } else {
                    cli_error.code
                },
                ..cli_error
            }
        })?;
        let stored: Option<StoredWatchCursor> = state_file.read(&file)?;
        if let Some(stored) = stored.as_ref().filter(|stored| stored.cluster != cluster) {
            let theirs = &stored.cluster;
            return Err(state_file
                .foreign(&format!("it belongs to cluster {theirs}, but this is {cluster}")));
        }
        let is_new = stored.is_none();
        let new = || StoredWatchCursor { cluster: cluster.to_owned(), revision: 0, last: None };
        let stored = stored.unwrap_or_else(new);
        Ok(Self { state_file, file, stored, is_new, written_at: Instant::now() })
    }

    /// Returns the last revision that was completely handled, or `None` for a new cursor.
    pub(super) fn position(&self) -> Option<u64> {
        (!self.is_new).then_some(self.stored.revision)
    }

    /// If the watch stopped in the middle of one revision's changes, returns the last key that it
    /// handled there. That revision is the one after [`Self::position`].
    pub(super) fn last(&self) -> Option<&Key> {
        self.stored.last.as_ref()
    }

    /// Saves the watch's position in the cursor file: all changes up to `revision` are handled. If
    /// `last` is given, so are the changes of `revision + 1` up to that key.
    pub(super) fn advance(&mut self, revision: u64, last: Option<Key>) -> Result<(), CliError> {
        let has_advanced = revision > self.stored.revision
            || revision == self.stored.revision && last.is_some() && last != self.stored.last;
        if !has_advanced && !self.is_new {
            return Ok(());
        }
        self.stored.revision = revision;
        self.stored.last = last;
        let replaced = self.state_file.replace(&self.file, &self.stored, true);
        self.file = replaced.map_err(|error| self.state_file.unwritable(&error))?;
        self.is_new = false;
        self.written_at = Instant::now();
        Ok(())
    }

    /// Saves `revision` in the cursor file, unless the file was written within the last
    /// [`IDLE_SAVE_INTERVAL`].
    pub(super) fn advance_if_due(&mut self, revision: u64) -> Result<(), CliError> {
        if self.written_at.elapsed() >= IDLE_SAVE_INTERVAL {
            self.advance(revision, None)
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::error::exit::CliExitCode;

    #[test]
    fn a_cursor_goes_on_where_it_was() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("cursor");
        let mut cursor = WatchCursorFile::open_for(&path, "c").unwrap();
        assert_eq!(cursor.position(), None);
        cursor.advance(0, None).unwrap();
        assert_eq!(cursor.position(), Some(0));
        cursor.advance(7, None).unwrap();
        cursor.advance(3, None).unwrap();
        drop(cursor);
        assert_eq!(WatchCursorFile::open_for(&path, "c").unwrap().position(), Some(7));
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
    }

    #[test]
    fn a_cursor_has_one_watch() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("cursor");
        let mut first = WatchCursorFile::open_for(&path, "c").unwrap();
        assert_eq!(WatchCursorFile::open_for(&path, "c").unwrap_err().exit(), CliExitCode::BUSY);
        first.advance(1, None).unwrap();
        assert_eq!(WatchCursorFile::open_for(&path, "c").unwrap_err().exit(), CliExitCode::BUSY);
    }

    #[test]
    fn another_clusters_cursor_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("cursor");
        WatchCursorFile::open_for(&path, "c").unwrap().advance(1, None).unwrap();
        let error = WatchCursorFile::open_for(&path, "d").unwrap_err();
        assert_eq!(error.exit(), CliExitCode::BAD_DATA);
        assert!(error.message.contains("cluster c"), "{error}");
        fs::write(&path, "neither").unwrap();
        assert_eq!(
            WatchCursorFile::open_for(&path, "c").unwrap_err().exit(),
            CliExitCode::BAD_DATA
        );
    }
}
