//! `watch`: prints changes as they happen, or passes them to a command.
//!
//! A watch outlives the node it started on. It tracks the last revision delivered, so the next node
//! resumes without a gap. A cursor file keeps that position across restarts. Delivery is at least
//! once: a change is marked as handled afterwards, so a crash in between repeats it.

mod cursor;
mod delivery;
pub(crate) mod flags;
mod initial_state;
mod stream;

use common::client::session;
use common::client::watch::{PROGRESS, has_reached};
use common::ops::admin;
use common::ops::failure::ErrorCode;
use common::ops::keys::Selection;
use common::ops::range_watch::WatchRange;
use common::ops::request::Request;
use common::ops::span::Span;
use common::ops::watching::EventKind;
use nix::sys::signal::Signal;
use serde::de::IgnoredAny;

use crate::cmd::data::watch::cursor::WatchCursorFile;
use crate::cmd::data::watch::delivery::{WatchChangeBatch, WatchChangeConsumer};
use crate::cmd::data::watch::flags::{WatchArgs, WatchExecGranularity};
use crate::cmd::data::watch::initial_state::InitialWatchKeysPager;
use crate::cmd::data::watch::stream::{ResumingWatch, WatchStreamItem};
use crate::process::signals::ProcessTermination;
use crate::process::waiting;
use crate::support::binary_keys;
use crate::term::arguments;
use crate::term::client::{CliNodeClient, Deadline};
use crate::term::error::{CliError, CliErrorCode};
use crate::term::exit::CliExitCode;
use crate::term::flags::GlobalFlags;
use crate::term::inherited;
use crate::term::output::CliOutputStreams;

pub(crate) fn watch(
    globals: &GlobalFlags,
    watch: &WatchArgs,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    if !watch.command.is_empty() {
        inherited::close_all();
    }
    let (selection, span) = watched(watch)?;
    let mut client = CliNodeClient::lasting(globals)?;
    let mut cursor = match &watch.cursor {
        Some(path) => Some(WatchCursorFile::open(path, &mut client)?),
        None => None,
    };
    let mut consumer = WatchChangeConsumer::new(watch, output)?;
    let mut from = match cursor.as_ref().and_then(WatchCursorFile::position) {
        Some(handled) => Some(handled + 1),
        None => watch.from,
    };
    let range = span.clone().unwrap_or_else(|| selection.clone().into());
    let spec = WatchRequestSpec::new(selection, span, watch);
    if let Some(handled) = cursor.as_ref().and_then(WatchCursorFile::position) {
        let deadline = client.deadline();
        check_reached(&mut client, &spec, handled, deadline)?;
    }
    let is_initial = watch.initial && from.is_none();
    if is_initial {
        // A cursor has no place amid what is there: that is delivered as a whole.
        consumer.is_whole = cursor.is_some();
        match take_initial(&mut client, &spec, &mut consumer, output)? {
            InitialWatchKeysOutcome::At(revision) => from = Some(revision + 1),
            InitialWatchKeysOutcome::Over(end) => return Ok(end.reach()),
        }
        consumer.is_whole = false;
    }
    // With --host, another connection would be another login.
    let other = globals.host.is_none().then(|| client.another());
    let (mut stream, begun) = ResumingWatch::begin(client, spec, from)
        .map_err(|it| if is_initial { after_initial(it) } else { it })?;
    if let Some(cursor) = &mut cursor {
        let last = cursor.last().cloned();
        stream.pass_over(last.clone());
        // Whatever comes next must be delivered after a restart, even if nothing was before.
        cursor.advance(stream.delivered_revision(), last)?;
    }
    if let Some(mut other) = other.filter(|_| begun.mode.is_none()) {
        binary_keys::note_omitted(&mut other, &range, &[None], output);
    }
    if let Some(how) = stream::as_it_is(&begun.state).filter(|_| !watch.initial) {
        output.note(&format!("starting {how}"));
    } else if output.is_verbose() {
        output.note(&format!("watching from revision {}", begun.from));
    }
    RunningWatch { watch, stream, consumer, cursor }.follow(output).map(ProcessTermination::reach)
}

/// Corrects the hint of a watch that can't begin after the initial keys. Only version 0.1 refuses
/// it without a compaction revision, in the modes that have no history.
fn after_initial(error: CliError) -> CliError {
    if error.code != CliErrorCode::Node(ErrorCode::Compacted) || error.floor.is_some() {
        return error;
    }
    error.with_hint(
        "version 0.1 supports --initial only in raft mode; omit it, and list the keys once the \
         watch has started",
    )
}

/// Fails if the cluster is behind the revision already handled. It was then restored from an older
/// copy, and its next revisions don't continue ours.
fn check_reached(
    client: &mut CliNodeClient,
    spec: &WatchRequestSpec,
    handled: u64,
    deadline: Deadline,
) -> Result<(), CliError> {
    match client.call_until::<IgnoredAny>(&has_reached(&spec.selection, handled), deadline) {
        Err(error) if error.code == CliErrorCode::Node(ErrorCode::BadRequest) => {
            // A node that does not know this read can't tell.
            let hello = client.call_until(&Request::Hello, deadline).ok().and_then(|it| it.result);
            let is_known = hello.is_none_or(|hello| !session::lacks_seen(&hello));
            if is_known { Err(error.with_hint(spec.anew.clone())) } else { Ok(()) }
        }
        Ok(_) | Err(_) => Ok(()), // A node that is behind, or cut off, is waited for by the watch.
    }
}

/// The keys, and their span if it takes a `watch_range`.
fn watched(watch: &WatchArgs) -> Result<(Selection, Option<Span>), CliError> {
    let WatchArgs { key, bounds, binary, .. } = watch;
    let span = match key.as_deref() {
        Some(key) if !watch.prefix => Span::Key(binary.key(key)?),
        prefix if binary.is_on || bounds.are_given() => bounds.span(prefix, *binary)?,
        prefix => {
            return Ok((Selection::Prefix(arguments::prefix(prefix.unwrap_or_default())?), None));
        }
    };
    Ok((span.cover(), (binary.is_on || bounds.are_given()).then_some(span)))
}

/// The watch to request, from any node.
struct WatchRequestSpec {
    selection: Selection,
    /// A range within the selection.
    span: Option<Span>,
    previous: bool,
    only: Option<Vec<EventKind>>,
    requires_quorum: bool,
    /// The hint for starting over if the history has been compacted.
    anew: String,
}

impl WatchRequestSpec {
    fn new(selection: Selection, span: Option<Span>, watch: &WatchArgs) -> Self {
        let only: Vec<_> = watch.only.iter().copied().map(EventKind::from).collect();
        let anew = watch.cursor.as_ref().map_or_else(
            || "start again with --initial".to_owned(),
            |path| format!("remove {} and start again with --initial", path.display()),
        );
        Self {
            selection,
            span,
            previous: watch.previous,
            only: (!only.is_empty()).then_some(only),
            requires_quorum: watch.require_quorum,
            anew,
        }
    }

    /// Requests all kinds of changes: to detect missed deletions we must know which keys existed.
    fn request(&self, from: Option<u64>) -> Request {
        if let Some(span) = self.span.clone() {
            let mut watch = WatchRange::new(span);
            watch.from = from;
            watch.previous = self.previous;
            watch.progress = Some(PROGRESS);
            return Request::WatchRange(watch);
        }
        let selection = self.selection.clone();
        let progress = Some(PROGRESS);
        Request::Watch(admin::Watch { selection, from, previous: self.previous, progress })
    }

    fn has(&self, kind: EventKind) -> bool {
        self.only.as_ref().is_none_or(|only| only.contains(&kind))
    }
}

/// The outcome of delivering the initial keys.
enum InitialWatchKeysOutcome {
    /// All up to this revision was delivered.
    At(u64),
    /// More is not wanted, or was not handled.
    Over(ProcessTermination),
}

/// Delivers the existing keys of raft mode, page by page, all as of one revision. The other modes'
/// keys come with the watch.
fn take_initial(
    client: &mut CliNodeClient,
    spec: &WatchRequestSpec,
    consumer: &mut WatchChangeConsumer<'_>,
    output: &mut CliOutputStreams,
) -> Result<InitialWatchKeysOutcome, CliError> {
    let mut initial = InitialWatchKeysPager::new(&spec.selection, spec.span.clone());
    while let Some(mut events) = initial.page(client)? {
        if !spec.has(EventKind::Put) {
            events.clear();
        }
        if let Some(end) =
            consumer.take(WatchChangeBatch::new(events, initial.revision()), output)?.end
        {
            return Ok(InitialWatchKeysOutcome::Over(end));
        }
    }
    Ok(InitialWatchKeysOutcome::At(initial.revision()))
}

/// A running watch.
struct RunningWatch<'a> {
    watch: &'a WatchArgs,
    stream: ResumingWatch,
    consumer: WatchChangeConsumer<'a>,
    cursor: Option<WatchCursorFile>,
}

/// Waiting changes that are delivered at once; more are left to the node, and to the socket.
const EVENTS_MAX: usize = 10_000;

/// The most bytes of waiting changes, as received, that are delivered at once.
const BYTES_MAX: usize = 64 * 1024 * 1024;

impl RunningWatch<'_> {
    fn follow(mut self, output: &mut CliOutputStreams) -> Result<ProcessTermination, CliError> {
        while !self.consumer.is_done() {
            match self.stream.ready(output)? {
                Some(WatchStreamItem::Events { events, revision, bytes }) => {
                    let batch =
                        self.gather(WatchChangeBatch::new(events, revision), bytes, output)?;
                    if let Some(end) = self.deliver(batch, output)? {
                        return Ok(end);
                    }
                }
                Some(WatchStreamItem::Progress(revision)) => self.on_progress(revision, output)?,
                None => {
                    if let Some(signal) = self.wait()? {
                        return Ok(ProcessTermination::By(signal));
                    }
                }
            }
        }
        Ok(ProcessTermination::With(CliExitCode::DONE))
    }

    /// Collects further pending changes, if the command takes them in batches.
    fn gather(
        &mut self,
        mut batch: WatchChangeBatch,
        mut bytes: usize,
        output: &CliOutputStreams,
    ) -> Result<WatchChangeBatch, CliError> {
        let is_gathered = self.watch.deliver != WatchExecGranularity::Each;
        while is_gathered && batch.events.len() < EVENTS_MAX && bytes < BYTES_MAX {
            match self.stream.ready(output)? {
                Some(WatchStreamItem::Events { events, revision, bytes: more }) => {
                    bytes += more;
                    batch.append(events, revision);
                }
                Some(WatchStreamItem::Progress(_)) => {
                    batch.append(Vec::new(), self.stream.delivered_revision());
                }
                None => break,
            }
        }
        Ok(batch)
    }

    fn deliver(
        &mut self,
        batch: WatchChangeBatch,
        output: &mut CliOutputStreams,
    ) -> Result<Option<ProcessTermination>, CliError> {
        let taken = self.consumer.take(batch, output)?;
        if let (Some(cursor), Some((revision, last))) = (&mut self.cursor, taken.handled) {
            cursor.advance(revision, last)?;
        }
        Ok(taken.end)
    }

    fn on_progress(
        &mut self,
        revision: u64,
        output: &mut CliOutputStreams,
    ) -> Result<(), CliError> {
        if self.watch.progress {
            delivery::print_progress(revision, output)?;
        }
        let delivered_revision = self.stream.delivered_revision();
        self.cursor
            .as_mut()
            .map_or(Ok(()), |cursor| cursor.advance_now_and_then(delivered_revision))
    }

    /// Waits for input. Returns a terminating signal if one came.
    fn wait(&mut self) -> Result<Option<Signal>, CliError> {
        let Some(signals) = self.consumer.signals() else {
            waiting::for_reader(self.stream.as_fd().as_slice(), self.stream.wake_at())?;
            return Ok(None);
        };
        let fds: Vec<_> = [signals.as_fd()].into_iter().chain(self.stream.as_fd()).collect();
        waiting::for_reader(&fds, self.stream.wake_at())?;
        Ok(signals.ending())
    }
}
