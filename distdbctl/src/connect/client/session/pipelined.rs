//! The session of a pipelined command: one thread adds it to requests, another updates it from
//! replies.

use std::sync::{Mutex, MutexGuard};

use distdb_protocol::client::session::Seen;
use distdb_protocol::ops::request::Request;

use crate::connect::client::session::file::SessionFile;
use crate::error::CliError;

/// The in-memory copy of a `--session` file, shared by the sending and receiving threads of a
/// pipeline. Replies update this copy, and the file catches up when it is saved.
#[derive(Debug)]
pub(crate) struct PipelinedSession {
    file: SessionFile,
    state: Mutex<PipelinedSessionState>,
}

#[derive(Debug)]
struct PipelinedSessionState {
    seen: Seen,
    /// Whether the session file is up to date with `seen`.
    is_saved: bool,
}

impl PipelinedSession {
    /// Continues the session that was loaded from `file`.
    pub(crate) fn begin((file, seen): (SessionFile, Seen)) -> Self {
        let state = Mutex::new(PipelinedSessionState { seen, is_saved: true });
        Self { file, state }
    }

    /// Adds the session's revision and causal context to `request`, so that the node does not
    /// answer with older data than the session has already seen.
    pub(crate) fn attach_to(&self, request: &mut Request) {
        self.state().seen.tell(request);
    }

    /// Merges the revision and causal context of the reply `line` into the session, in memory only.
    pub(crate) fn note(&self, line: &[u8]) -> Result<(), CliError> {
        let seen = Seen::of(line)?;
        let mut state = self.state();
        if state.seen.merge(&seen) {
            state.is_saved = false;
        }
        Ok(())
    }

    /// Writes unsaved updates to the file.
    pub(crate) fn save(&self) -> Result<(), CliError> {
        let mut state = self.state();
        if !state.is_saved {
            self.file.add(&state.seen)?;
            state.is_saved = true;
        }
        Ok(())
    }

    fn state(&self) -> MutexGuard<'_, PipelinedSessionState> {
        self.state.lock().expect("no holder of a session panics")
    }
}
