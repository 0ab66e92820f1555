//! The content that `render` is to write: its template, filled with the newest keys.

use std::time::Instant;

use distdb_protocol::ops::keys::Selection;
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::status::Hello;

use crate::cmd::jobs::key_follower::KeyFollower;
use crate::cmd::jobs::render::RETRY_PAUSES;
use crate::cmd::jobs::render::flags::RenderArgs;
use crate::cmd::jobs::render::template_file::TemplateFile;
use crate::connect::change_watcher::ChangeWaitOutcome;
use crate::connect::refusal;
use crate::error::CliError;
use crate::flags::GlobalFlags;
use crate::output::CliOutputStreams;
use crate::process::signals::UnixSignalReader;
use crate::template::render_error::RenderError;

/// Follows the two inputs of `render`: the keys, and the template, which SIGHUP reloads.
pub(super) struct RenderContent<'a> {
    globals: &'a GlobalFlags,
    args: &'a RenderArgs,
    template: TemplateFile,
    keys: KeyFollower,
    signals: &'static UnixSignalReader,
    /// The `hello` of the first node that answered. It is kept so that the template's `node`
    /// variable stays the same after a failover.
    hello: Option<Hello>,
    /// Whether the template was ever filled. Only the first time, omitted keys are reported.
    was_filled: bool,
    /// Whether a change was seen while a hook ran, which [`Self::wait`] must still report.
    has_unreported_change: bool,
}

impl<'a> RenderContent<'a> {
    pub(super) fn new(
        globals: &'a GlobalFlags,
        args: &'a RenderArgs,
        template: TemplateFile,
        keys: KeyFollower,
        signals: &'static UnixSignalReader,
    ) -> Self {
        Self {
            globals,
            args,
            template,
            keys,
            signals,
            hello: None,
            was_filled: false,
            has_unreported_change: false,
        }
    }

    /// Waits for a change of the keys, for a signal, or for the deadline `until`.
    pub(super) fn wait(
        &mut self,
        until: Instant,
        output: &CliOutputStreams,
    ) -> Result<ChangeWaitOutcome, CliError> {
        if self.signals.ending().is_none() && std::mem::take(&mut self.has_unreported_change) {
            return Ok(ChangeWaitOutcome::Changed);
        }
        self.keys.wait(until, self.signals, output).map_err(|error| self.explain(error, None))
    }

    /// Loads the template again if SIGHUP has arrived. Returns whether it has arrived.
    pub(super) fn take_hangup(&mut self, output: &CliOutputStreams) -> bool {
        let has_hung_up = self.signals.take_hangup();
        if has_hung_up {
            self.keys.read_again();
            if let Err(error) = self.template.load_again(self.args, output) {
                output.note(&format!("{error}; the previous template stays in use"));
            }
        }
        has_hung_up
    }

    /// Reads the keys and renders the template. The keys that the template used are then watched
    /// for changes.
    pub(super) fn fill(&mut self, output: &CliOutputStreams) -> Result<Vec<u8>, RenderError> {
        let mut client = self.keys.client();
        let hello = match self.hello.take() {
            Some(hello) => hello,
            None => client.call(&Request::Hello).map_err(RenderError::Read)?,
        };
        let hello = self.hello.insert(hello);
        let snapshot = self.keys.snapshot(client, hello);
        let (filled, snapshot) = self.template.fill(snapshot, &hello.node);
        if !self.was_filled && filled.is_ok() {
            snapshot.note_omitted(output);
        }
        if let Err(RenderError::Read(error)) = filled {
            return Err(RenderError::Read(self.explain(error, snapshot.unread())));
        }
        self.was_filled = true;
        self.keys.keep(snapshot);
        filled
    }

    /// If a read was denied, makes its hint name all the template's keys. They are not checked in
    /// advance, because a machine may never take the branch that reads a forbidden key.
    fn explain(&self, error: CliError, unread: Option<&Selection>) -> CliError {
        refusal::with_whole_hint(self.globals, error, || self.template.needs(unread))
    }

    /// Whether [`Self::wait`] has a change to report.
    ///
    /// This is called while a hook runs, so it leaves unread the signals that the hook must get. It
    /// reports no errors: the next pass meets them again.
    pub(super) fn has_change(&mut self, output: &CliOutputStreams) -> bool {
        self.take_change(output) || self.has_unreported_change
    }

    fn take_change(&mut self, output: &CliOutputStreams) -> bool {
        let has_changed = self.take_hangup(output) || self.keys.take_change().unwrap_or(false);
        self.has_unreported_change |= has_changed;
        has_changed
    }

    /// Like [`Self::has_change`], but whether a change since the last rendering yields valid
    /// content other than `text`.
    pub(super) fn has_changed_from(&mut self, text: &[u8], output: &CliOutputStreams) -> bool {
        if !self.take_change(output) {
            return false;
        }
        match self.fill(output) {
            Ok(newest) => newest != text,
            Err(RenderError::Read(_)) => {
                // The restart of the watches counts as a change, so the read is repeated.
                self.keys.rest(RETRY_PAUSES.0);
                false
            }
            Err(RenderError::Template(_) | RenderError::Data(_)) => false,
        }
    }

    /// Handles an error from reading the keys, and returns it unless it is transient.
    pub(super) fn tolerate(
        &mut self,
        error: CliError,
        output: &CliOutputStreams,
    ) -> Result<(), CliError> {
        self.keys.tolerate(error, output)
    }
}
