//! Wraps the client library's watch, and reports outages and resumptions to the user.

use std::os::fd::BorrowedFd;
use std::time::Instant;

use distdb_client::raw::Clock;
use distdb_protocol::client::Machine;
use distdb_protocol::client::watch::{CONNECT_MAX, Changes, Event, SILENCE_MAX, Watches};
use distdb_protocol::key::Key;
use distdb_protocol::modes::Mode;
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::watching::{WatchBegun, WatchEvent};

use crate::cmd::data::watch::{WatchRequestSpec, check_reached};
use crate::connect::client::{CliNodeClient, Deadline, decode};
use crate::connect::omissions;
use crate::connect::outage::OutageReporter;
use crate::connect::refusal;
use crate::error::{CliError, CliErrorCode, LocalErrorCode};
use crate::output::CliOutputStreams;

/// What a watch yields: changes, or a progress notification.
#[derive(Debug)]
pub(super) enum WatchStreamItem {
    /// The changes of one revision, or a part of them if there are very many. `revision` is the
    /// last revision that has been yielded completely. A new watch can resume after it.
    Events { events: Vec<WatchEvent>, revision: u64, bytes: usize },
    /// A progress notification: the watch has yielded all changes up to this revision.
    Progress(u64),
}

/// A watch that reconnects after a lost connection, and resumes where it stopped.
pub(super) struct ResumingWatch {
    client: CliNodeClient,
    watches: Watches,
    outage: OutageReporter,
    spec: WatchRequestSpec,
}

impl ResumingWatch {
    /// Starts a watch, and returns the node's confirmation with it. Prints a note if the watch
    /// leaves out binary keys.
    pub(super) fn begin(
        mut client: CliNodeClient,
        spec: WatchRequestSpec,
        from: Option<u64>,
        output: &CliOutputStreams,
    ) -> Result<(Self, WatchBegun), CliError> {
        let request = spec.request(from);
        let line = client.call_raw(&request, None);
        let reply = decode::reply(&line.map_err(|error| with_resume_hint(error, from, &spec))?)?;
        omissions::note_binary(reply.header.omitted.as_deref(), output);
        let begun: WatchBegun = reply.result.expect("a success has a result");
        let watches = Watches::begun(Clock::Monotonic.now(), request, &begun, client.policy());
        Ok((Self { client, watches, outage: OutageReporter::default(), spec }, begun))
    }

    /// Returns the revision up to which all changes have been delivered. This covers only keys in
    /// raft mode; other replication modes count their revisions separately.
    pub(super) fn delivered_revision(&self) -> u64 {
        self.resume().saturating_sub(1)
    }

    fn resume(&self) -> u64 {
        self.watches.resume(0).expect("it has begun")
    }

    /// Skips the changes that an earlier run of `watch` has handled, if that run stopped partway
    /// through a revision. These are the changes of the starting revision, up to the key `last`.
    pub(super) fn pass_over(&mut self, last: Option<Key>) {
        if let Some(last) = last {
            self.watches.pass_over(0, last);
        }
    }

    pub(super) fn as_fd(&self) -> Option<BorrowedFd<'_>> {
        self.client.as_fd()
    }

    /// Returns when `ready` must be called again even if no input has arrived.
    pub(super) fn wake_at(&self) -> Option<Instant> {
        self.watches.wake_at().map(|at| Clock::Monotonic.instant(at))
    }

    /// Returns the next item without blocking, or `None` if none has arrived.
    pub(super) fn ready(
        &mut self,
        output: &CliOutputStreams,
    ) -> Result<Option<WatchStreamItem>, CliError> {
        loop {
            let event = self.client.turn(&mut self.watches, Clock::Monotonic);
            match event.map_err(|error| self.with_resume_hint(error))? {
                None => return Ok(None),
                Some(Event::Changes(_, Changes { mut events, revision, bytes, .. })) => {
                    events.retain(|event| self.spec.has(event.kind));
                    if self.spec.only.is_none() || !events.is_empty() {
                        return Ok(Some(WatchStreamItem::Events { events, revision, bytes }));
                    }
                }
                Some(Event::Progress(_, revision)) => {
                    return Ok(Some(WatchStreamItem::Progress(revision)));
                }
                Some(Event::Begun(_, begun)) => self.on_resumed(&begun, output),
                Some(Event::Omitted(..)) => {}
                Some(Event::Behind(_, seen)) => {
                    let deadline = Deadline::after(CONNECT_MAX);
                    check_reached(&mut self.client.another(), &self.spec, seen, deadline)?;
                }
                Some(Event::Interrupted(error)) => {
                    let then = format!("to resume from revision {}", self.resume());
                    let tolerated =
                        self.outage.tolerate(error.into(), &then, &self.client.globals, output);
                    tolerated.map_err(|error| self.with_resume_hint(error))?;
                }
                Some(Event::Silent) => self.on_silence(output)?,
                Some(Event::Responding) => {
                    output.note("the node is responding again");
                }
            }
        }
    }

    /// Tells the user that the watch has resumed, if an outage was reported or past changes can't
    /// be replayed.
    fn on_resumed(&mut self, begun: &WatchBegun, output: &CliOutputStreams) {
        if self.outage.end() || !begun.state.is_empty() {
            let from = format!("from revision {}", self.resume());
            output.note(&format!("resuming {}", current_values_note(&begun.state).unwrap_or(from)));
        }
    }

    fn on_silence(&self, output: &CliOutputStreams) -> Result<(), CliError> {
        let seconds = SILENCE_MAX.as_secs();
        let message = format!(
            "no sign of life from the node for {seconds} s; it may be partitioned from the cluster \
             and missing changes"
        );
        if self.spec.requires_quorum {
            return Err(self.with_resume_hint(Failure::new(ErrorCode::NoQuorum, message).into()));
        }
        output.note(&message);
        Ok(())
    }

    /// Adds a hint on how to resume, unless resuming can't work. For example, a revision of this
    /// cluster means nothing in a cluster that has replaced it.
    fn with_resume_hint(&self, error: CliError) -> CliError {
        let is_futile = matches!(
            error.code,
            CliErrorCode::Node(ErrorCode::BadRequest) | CliErrorCode::Own(LocalErrorCode::Protocol)
        );
        if is_futile { error } else { with_resume_hint(error, Some(self.resume()), &self.spec) }
    }
}

/// Builds part of a note that tells the user that the watch sends current values instead of past
/// changes. The caller puts "starting" or "resuming" in front.
///
/// `state` lists the watched replication modes that keep no history. Returns `None` if there are
/// none.
pub(super) fn current_values_note(state: &[Mode]) -> Option<String> {
    let modes: Vec<_> = state.iter().map(|mode| mode.as_str()).collect();
    let what = "with the current value of each key: no history is kept in";
    (!modes.is_empty()).then(|| format!("{what} {} mode", modes.join(" and ")))
}

/// Adds a hint on how to resume a watch that ended early.
fn with_resume_hint(error: CliError, resume: Option<u64>, spec: &WatchRequestSpec) -> CliError {
    let Some(resume) = resume else { return error };
    let go_on = if error.code == CliErrorCode::Node(ErrorCode::Compacted) {
        let floor = error.floor.map_or_else(String::new, |floor| format!(" to {floor}"));
        format!(
            "changes from revision {resume}{floor} are no longer kept; {}",
            spec.start_over_hint
        )
    } else {
        format!("resume with --from {resume}")
    };
    let hint = match &error.hint {
        // A command that grants a permission must end its line, so that it can be copied.
        Some(hint) if refusal::lacks_rule(&error) => format!("{go_on}; {hint}"),
        Some(hint) => format!("{hint}; {go_on}"),
        None => go_on,
    };
    error.with_hint(hint)
}

#[cfg(test)]
mod tests;
