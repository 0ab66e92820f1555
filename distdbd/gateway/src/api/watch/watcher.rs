//! One watch of an etcd client: its parameters, and its position (the next revision to deliver).
//!
//! Each response has the events of only one revision, so that a backlog of revisions never exceeds
//! the client's message size limit. A key has at most one event per revision, because the history
//! keeps only one change per key and revision.

use std::sync::Arc;

use distdb_protocol::ops::range_watch::WatchRange;
use distdb_protocol::ops::watching::EventKind;

use crate::api::keys::{self, ZERO};
use crate::api::kv;
use crate::api::paged_scan::ANSWER_BYTES_MAX;
use crate::metrics::{self, GaugeIncrementGuard};
use crate::node::watch_inbox::WatchFeedRequestId;
use crate::node::{CallContext, NodeHandle, TIMEOUT};
use crate::proto::{Event, FilterType, Message};
use crate::proto::{WatchCreateRequest, WatchResponse};
use crate::status::{Code, Status};
use crate::wire::response::ResponseSink;

/// If the client has set `fragment` on a watch, a longer response is split into fragments of at
/// most this size. A single event is never split, and so may exceed the limit.
const FRAGMENT_BYTES_MAX: usize = 2 * 1024 * 1024 - 1024;

/// The most bytes that protobuf adds to an event in a response, for its tag and length.
const EVENT_OVERHEAD_BYTES: usize = 5;

/// The state of one etcd watch. `request.from` is the next revision to deliver.
///
/// Invariant: the client has been sent all of the watch's changes before `request.from`, and none
/// from there on.
#[derive(Debug)]
pub(super) struct EtcdWatchState {
    id: i64,
    request: WatchRange,
    pub(super) subscription: Option<WatchFeedRequestId>,
    /// Whether the daemon has confirmed this watch's subscription. It is `false` while the watch is
    /// paused.
    is_running: bool,
    /// The events of a partly received revision, and their size in bytes. The daemon splits a large
    /// revision over several messages.
    pending: (Vec<Event>, usize),
    /// The watch's start revision; `None` if the watch replays no history.
    ///
    /// If a watch starts exactly at the compaction revision, etcd omits `prev_kv` from that
    /// revision's events. The gateway uses this field to recognise that case, and does the same.
    replay_start: Option<u64>,
    may_fragment: bool,
    wants_progress: bool,
    /// The revision in this watch's last response. If the client reconnects, it resumes the watch
    /// after this revision.
    sent_revision: u64,
    /// How many periods of `--progress-interval` have ended since the watch last sent events.
    quiet_ticks: u32,
    is_progress_due: bool,
    _counted: GaugeIncrementGuard,
}

impl EtcdWatchState {
    /// Builds a watch from a create request. An error is the `cancel_reason` to send to the client.
    pub(super) fn new(
        node: &NodeHandle,
        id: i64,
        create: &WatchCreateRequest,
    ) -> Result<Self, String> {
        let key = if create.key.is_empty() { ZERO } else { &create.key };
        let end = &create.range_end[..];
        let start =
            u64::try_from(create.start_revision).map_err(|_| Status::COMPACTED.to_string())?;
        if !end.is_empty() && end != ZERO && key >= end {
            return Err("mvcc: watcher range is empty".to_owned());
        }
        let span = keys::span(key, end).map_err(|status| reason(&status))?;
        let mut request = WatchRange::new(span);
        request.from = Some(start).filter(|start| *start > 0);
        request.previous = create.prev_kv;
        let is_wanted = |kind: &EventKind| {
            let filter =
                if *kind == EventKind::Put { FilterType::NOPUT } else { FilterType::NODELETE };
            !create.filters.contains(&filter)
        };
        let kinds = [EventKind::Put, EventKind::Delete, EventKind::Expire];
        request.events =
            (!create.filters.is_empty()).then(|| kinds.into_iter().filter(is_wanted).collect());
        Ok(Self {
            id,
            request,
            subscription: None,
            is_running: false,
            pending: Default::default(),
            replay_start: Some(start),
            may_fragment: create.fragment,
            wants_progress: create.progress_notify,
            sent_revision: start.saturating_sub(1),
            quiet_ticks: 1,
            is_progress_due: false,
            _counted: node.admit_watch().map_err(|status| reason(&status))?,
        })
    }

    /// The request that makes the daemon send this watch's changes, starting at the next revision
    /// that the client needs.
    pub(super) fn request(&self) -> WatchRange {
        self.request.clone()
    }

    pub(super) fn is_running(&self) -> bool {
        self.is_running
    }

    /// Whether this watch has sent the client all its events up to and including `revision`.
    pub(super) fn is_past(&self, revision: u64) -> bool {
        self.request.from > Some(revision)
    }

    /// Whether a progress notification for this watch may name `revision`.
    ///
    /// A client that reconnects resumes after the last revision that it was told. If `revision`
    /// were older than events that it already has, it would get those events twice.
    pub(super) fn may_report_progress_at(&self, revision: u64) -> bool {
        self.sent_revision <= revision
    }

    /// Whether this watch has delivered all changes up to `revision`, and `revision + 1` is next.
    pub(super) fn is_at(&self, revision: u64) -> bool {
        self.request.from == Some(revision + 1)
    }

    /// Whether the client should get a progress notification for this watch: it has set
    /// `progress_notify`, and the watch has had no events for a whole interval.
    pub(super) fn is_progress_due(&self) -> bool {
        self.is_progress_due
    }

    /// Notes that the daemon has started this watch while the store was at `revision`. If the
    /// client gave no start revision, the watch begins at `revision + 1`.
    pub(super) fn on_begun(&mut self, revision: u64) {
        self.request.continues = true;
        self.is_running = true;
        self.replay_start.take_if(|start| *start > revision);
        if self.request.from.is_none() {
            self.request.from = Some(revision + 1);
            self.sent_revision = revision;
        }
    }

    /// Notes that the watch has no more changes to send up to and including `revision`, so that it
    /// continues after that revision.
    pub(super) fn advance(&mut self, revision: u64) {
        self.request.from = self.request.from.max(Some(revision + 1));
    }

    /// Notes that this watch's events at `revision` were dropped because they could not be
    /// buffered. The watch will resume at that revision.
    pub(super) fn on_missed(&mut self, revision: u64) {
        self.advance(revision.saturating_sub(1));
    }

    /// Marks the watch as not receiving events until it subscribes again, and discards any partly
    /// received revision. Returns the id of its subscription at the daemon, which the caller must
    /// cancel.
    pub(super) fn pause(&mut self) -> Option<WatchFeedRequestId> {
        self.is_running = Default::default();
        self.pending = Default::default();
        self.subscription.take()
    }

    pub(super) fn on_tick(&mut self) {
        // This runs once per `--progress-interval`. If the watch has sent no event since the last
        // run, it should send a progress notification. That applies only if the client has set
        // `progress_notify`, because other clients mistake any response for an event.
        self.is_progress_due = self.wants_progress && self.quiet_ticks > 0;
        self.quiet_ticks = self.quiet_ticks.saturating_add(1);
    }

    /// Handles one message with events for this watch from the daemon. A revision may span several
    /// messages, in which `more` is true for all but the last. Its events are collected, and sent
    /// to the client together.
    pub(super) async fn on_events(
        &mut self,
        events: Vec<Event>,
        (revision, more): (u64, bool),
        node: &Arc<NodeHandle>,
        sink: &mut ResponseSink,
    ) -> Result<(), Status> {
        // Skip events from before the next revision that the watch must deliver. A lagging follower
        // can send them: a new watch starts after the latest revision that the client may have
        // seen, and the follower may still be applying older writes.
        if Some(revision) < self.request.from {
            return Ok(());
        }
        let (pending, bytes) = &mut self.pending;
        let before = pending.len();
        if before == 0 {
            *pending = events;
        } else {
            pending.extend(events);
        }
        if more {
            *bytes += pending[before..].iter().map(Message::encoded_len).sum::<usize>();
            let too_long = || Status::own(Code::ResourceExhausted, "a revision exceeds 1 GiB");
            return (*bytes <= ANSWER_BYTES_MAX).then_some(()).ok_or_else(too_long);
        }
        let (mut events, _) = std::mem::take(&mut self.pending);
        // Match etcd when a watch starts exactly at the compaction revision: send that revision's
        // events without `prev_kv`. In etcd, the compaction has deleted those previous values.
        if self.replay_start == Some(revision)
            && events.iter().any(|event| event.prev_kv.is_some())
            && Box::pin(kv::is_compacted(&CallContext::new(node, TIMEOUT), revision - 1)).await?
        {
            for event in &mut events {
                event.prev_kv = None;
            }
        }
        metrics::EVENTS.add(events.len());
        self.advance(revision);
        self.quiet_ticks = 0;
        let mut response = self.response(node);
        if self.may_fragment {
            let mut bytes = 0;
            for event in events {
                let length = EVENT_OVERHEAD_BYTES + event.encoded_len();
                if bytes > 0 && bytes + length > FRAGMENT_BYTES_MAX {
                    let events = std::mem::take(&mut response.events);
                    sink.push(&WatchResponse { events, fragment: true, ..response.clone() });
                    bytes = 0;
                    tokio::task::yield_now().await;
                }
                bytes += length;
                response.events.push(event);
            }
        } else {
            response.events = events;
        }
        sink.push_in_pieces(response).await;
        Ok(())
    }

    pub(super) fn report_progress(&mut self, node: &NodeHandle, sink: &mut ResponseSink) {
        sink.push(&self.response(node));
    }

    /// Builds an empty response for this watch, and records its revision in `sent_revision`. That
    /// revision is the last one that the watch has processed: `request.from - 1`.
    fn response(&mut self, node: &NodeHandle) -> WatchResponse {
        let revision = self.request.from.map_or(0, |next| next - 1);
        self.sent_revision = revision;
        self.is_progress_due = false;
        WatchResponse { header: node.header(revision), watch_id: self.id, ..Default::default() }
    }
}

/// Formats an error as a watch's `cancel_reason`, in the form that etcd's Go client parses.
pub(super) fn reason(status: &Status) -> String {
    format!("rpc error: code = {:?} desc = {status}", status.code)
}
