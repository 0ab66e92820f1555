//! Reads and updates a session file. It is read without a lock, and replaced atomically under its
//! file lock.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use distdb_protocol::client::session::Seen;
use distdb_protocol::clock::context::Context;
use distdb_protocol::identity::ClusterId;
use nix::unistd::{AccessFlags, access};
use serde::{Deserialize, Serialize};

use crate::error::CliError;
use crate::files::state_file::StateFile;

/// How long to wait for the lock on the `--session` file. An update is quick, so a process that
/// holds the lock for longer must be suspended, or stuck on its disk.
const LOCK_WAIT_MAX: Duration = Duration::from_secs(5);

/// The file that `--session` names.
#[derive(Debug, Clone)]
pub(crate) struct SessionFile(StateFile);

/// The JSON content of a session file.
#[derive(Serialize, Deserialize)]
struct StoredSession {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    cluster: Option<ClusterId>,
    context: String,
    revision: u64,
}

impl SessionFile {
    pub(crate) fn new(path: PathBuf) -> Self {
        Self(StateFile { path, name: "session", purpose: "session file" })
    }

    /// Loads the session. Also fails if the file is not writable, so that this shows before any
    /// request is sent.
    pub(crate) fn load(&self) -> Result<Seen, CliError> {
        let seen = match self.0.open(false) {
            Ok(file) => self.read(&file)?,
            Err(error) if error.kind() == ErrorKind::NotFound => Seen::default(),
            Err(error) => return Err(self.0.unreadable(&error)),
        };
        self.check_writable()?;
        Ok(seen)
    }

    /// Checks that the session state `seen` belongs to `cluster`, and fails if it is from another
    /// one. Returns `seen` with the cluster's id filled in.
    pub(crate) fn check(&self, seen: Seen, cluster: Option<ClusterId>) -> Result<Seen, CliError> {
        match (seen.cluster, cluster) {
            (Some(theirs), Some(cluster)) if theirs != cluster => Err(self
                .0
                .foreign(&format!("it belongs to cluster {theirs}, but this is {cluster}"))),
            (before, cluster) => Ok(Seen::new(cluster.or(before), seen.context, seen.revision)),
        }
    }

    /// Merges the revision and causal context in `seen` into the session file.
    pub(crate) fn add(&self, seen: &Seen) -> Result<(), CliError> {
        if seen.is_empty() {
            return Ok(());
        }
        let file = self.0.lock(LOCK_WAIT_MAX).map_err(|error| self.0.unwritable(&error))?;
        let mut all = self.read(&file)?;
        if all.merge(seen) {
            let cluster = all.cluster;
            let context = all.context.to_string();
            let revision = all.revision;
            let replaced =
                self.0.replace(&file, &StoredSession { cluster, context, revision }, false);
            replaced.map_err(|error| self.0.unwritable(&error))?;
        }
        Ok(())
    }

    fn read(&self, file: &fs::File) -> Result<Seen, CliError> {
        let Some(StoredSession { cluster, context, revision }) = self.0.read(file)? else {
            return Ok(Seen::default());
        };
        let context: Result<Context, _> = context.parse();
        let context = context.map_err(|_| self.0.foreign("its context is invalid"))?;
        Ok(Seen::new(cluster, context, revision))
    }

    fn check_writable(&self) -> Result<(), CliError> {
        let path = fs::canonicalize(&self.0.path).unwrap_or_else(|_| self.0.path.clone());
        let directory = match path.parent() {
            Some(parent) if parent != Path::new("") => parent,
            Some(_) | None => Path::new("."),
        };
        let may_replace = access(directory, AccessFlags::W_OK | AccessFlags::X_OK);
        let may_write = if path.exists() { access(&path, AccessFlags::W_OK) } else { Ok(()) };
        may_replace.and(may_write).map_err(|errno| self.0.unwritable(&errno.into()))
    }
}
