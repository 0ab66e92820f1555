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

use distdb_protocol::client::watch::{PROGRESS, has_reached};
use distdb_protocol::ops::admin;
use distdb_protocol::ops::failure::ErrorCode;
use distdb_protocol::ops::keys::Selection;
use distdb_protocol::ops::range_watch::WatchRange;
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::span::Span;
use distdb_protocol::ops::watching::EventKind;
use nix::sys::signal::Signal;
use serde::de::IgnoredAny;

use crate::cmd::data::watch::cursor::WatchCursorFile;
use crate::cmd::data::watch::delivery::{WatchChangeBatch, WatchChangeConsumer};
use crate::cmd::data::watch::flags::{WatchArgs, WatchExecGranularity};
use crate::cmd::data::watch::initial_state::InitialWatchKeysPager;
use crate::cmd::data::watch::stream::{ResumingWatch, WatchStreamItem};
use crate::connect::client::{CliNodeClient, Deadline};
use crate::error::exit::CliExitCode;
use crate::error::{CliError, CliErrorCode};
use crate::files::inherited;
use crate::flags::GlobalFlags;
use crate::flags::arguments;
use crate::output::CliOutputStreams;
use crate::process::signals::ProcessTermination;
use crate::process::waiting;

pub(crate) fn watch(
    globals: &GlobalFlags,
    watch: &WatchArgs,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    if !watch.command.is_empty() {
        inherited::close_all();
    }
    let (selection, span) = watched_keys(watch)?;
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
    let spec = WatchRequestSpec::new(selection, span, watch);
    if let Some(handled) = cursor.as_ref().and_then(WatchCursorFile::position) {
        let deadline = client.deadline();
        check_reached(&mut client, &spec, handled, deadline)?;
    }
    let is_initial = watch.initial && from.is_none();
    if is_initial {
        // The `--cursor` file can't record that only some of the existing keys were delivered. So
        // with a cursor, `--initial` delivers all of them, even if that exceeds `--count`.
        consumer.is_indivisible = cursor.is_some();
        match take_initial(&mut client, &spec, &mut consumer, output)? {
            InitialWatchKeysOutcome::DeliveredAt(revision) => from = Some(revision + 1),
            InitialWatchKeysOutcome::Over(end) => return Ok(end.reach()),
        }
        consumer.is_indivisible = false;
    }
    let (mut stream, begun) = ResumingWatch::begin(client, spec, from, output)?;
    if let Some(cursor) = &mut cursor {
        let last = cursor.last().cloned();
        stream.pass_over(last.clone());
        // Write the starting revision to the cursor file now. If the process is restarted before it
        // has handled any change, it then resumes from here and misses nothing.
        cursor.advance(stream.delivered_revision(), last)?;
    }
    if let Some(how) = stream::current_values_note(&begun.state).filter(|_| !watch.initial) {
        output.note(&format!("starting {how}"));
    } else if output.is_verbose() {
        output.note(&format!("watching from revision {}", begun.from));
    }
    RunningWatch { watch, stream, consumer, cursor }.follow(output).map(ProcessTermination::reach)
}

/// Checks that the watch can resume after `handled`, the revision saved in its `--cursor` file.
/// Fails if the cluster never had that revision, as after a restore from an older backup.
fn check_reached(
    client: &mut CliNodeClient,
    spec: &WatchRequestSpec,
    handled: u64,
    deadline: Deadline,
) -> Result<(), CliError> {
    match client.call_until::<IgnoredAny>(&has_reached(&spec.selection, handled), deadline) {
        Err(error) if error.code == CliErrorCode::Node(ErrorCode::BadRequest) => {
            Err(error.with_hint(spec.start_over_hint.clone()))
        }
        Ok(_) | Err(_) => Ok(()), // A node that is behind, or cut off, is waited for by the watch.
    }
}

/// Returns the key or prefix that covers the keys to watch. With `--start`, `--end` or `--binary`,
/// it also returns the exact range, for a `watch_range` request.
fn watched_keys(watch: &WatchArgs) -> Result<(Selection, Option<Span>), CliError> {
    let WatchArgs { key, bounds, binary, .. } = watch;
    let span = match key.as_deref() {
        Some(key) if !watch.is_of_prefix() => Span::Key(binary.key(key)?),
        prefix if binary.is_on || bounds.are_given() => bounds.span(prefix, *binary)?,
        prefix => {
            return Ok((Selection::Prefix(arguments::prefix(prefix.unwrap_or_default())?), None));
        }
    };
    Ok((span.cover(), (binary.is_on || bounds.are_given()).then_some(span)))
}

/// The parameters of a watch. They are kept so that the request can be rebuilt after a reconnect.
struct WatchRequestSpec {
    selection: Selection,
    /// The exact keys to watch, if `--start`, `--end` or `--binary` is given. The watch then uses a
    /// `watch_range` request.
    span: Option<Span>,
    previous: bool,
    only: Option<Vec<EventKind>>,
    requires_quorum: bool,
    /// The error hint that tells the user how to start the watch afresh if it can't be resumed, as
    /// after a compaction.
    start_over_hint: String,
}

impl WatchRequestSpec {
    fn new(selection: Selection, span: Option<Span>, watch: &WatchArgs) -> Self {
        let only: Vec<_> = watch.only.iter().copied().map(EventKind::from).collect();
        let start_over_hint = watch.cursor.as_ref().map_or_else(
            || "start again with --initial".to_owned(),
            |path| format!("remove {} and start again with --initial", path.display()),
        );
        Self {
            selection,
            span,
            previous: watch.previous,
            only: (!only.is_empty()).then_some(only),
            requires_quorum: watch.require_quorum,
            start_over_hint,
        }
    }

    /// Builds the watch request. The `--only` filter is applied in the client, not sent to the
    /// node. The client needs all events to track which keys exist, and so to detect missed
    /// deletions.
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
        Request::Watch(admin::Watch {
            selection,
            from,
            previous: self.previous,
            progress,
            events: None,
        })
    }

    fn has(&self, kind: EventKind) -> bool {
        self.only.as_ref().is_none_or(|only| only.contains(&kind))
    }
}

/// The outcome of delivering the initial keys.
enum InitialWatchKeysOutcome {
    /// All initial keys were delivered, as of this revision.
    DeliveredAt(u64),
    /// The watch must end: it has delivered `--count` changes, the user's command has failed, or a
    /// signal has arrived.
    Over(ProcessTermination),
}

/// Delivers the existing keys for `watch --initial`, page by page, all read at one revision. This
/// covers only keys in raft mode. For other replication modes, the watch itself sends current
/// values.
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
    Ok(InitialWatchKeysOutcome::DeliveredAt(initial.revision()))
}

/// A watch after its start: it passes changes from the stream to the consumer, and saves the
/// cursor.
struct RunningWatch<'a> {
    watch: &'a WatchArgs,
    stream: ResumingWatch,
    consumer: WatchChangeConsumer<'a>,
    cursor: Option<WatchCursorFile>,
}

/// The most changes that `watch` collects into one batch before it delivers them. Further changes
/// wait in the socket and at the node.
const EVENTS_MAX: usize = 10_000;

/// The most bytes of pending changes, as received, that are collected for one delivery.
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

    /// Appends the changes that have already arrived to `batch`, up to a size limit. Does nothing
    /// with `--deliver each`, which handles the changes one by one.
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
        self.cursor.as_mut().map_or(Ok(()), |cursor| cursor.advance_if_due(delivered_revision))
    }

    /// Waits for input from the node, or for the stream's next timer. Returns a terminating signal
    /// if one has arrived.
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
