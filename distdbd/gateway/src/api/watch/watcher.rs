//! One watch of an etcd client: its parameters, and its position (the next revision to deliver).
//!
//! Each response has the events of only one revision, so that a backlog of revisions never exceeds
//! the client's message size limit. A key has at most one event per revision, because the history
//! keeps only one change per key and revision.

use std::sync::Arc;

use common::ops::range_watch::WatchRange;
use common::ops::watching::EventKind;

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

/// The size limit of a response, if the watch allows fragments. A single event may exceed it.
const FRAGMENT_BYTES_MAX: usize = 2 * 1024 * 1024 - 1024;

/// The most bytes that protobuf adds to an event in a response, for its tag and length.
const EVENT_OVERHEAD_BYTES: usize = 5;

/// The state of one etcd watch. Its position is `request.from`.
///
/// Invariant: all changes below the position were sent to the client, and no later change was.
#[derive(Debug)]
pub(super) struct EtcdWatchState {
    id: i64,
    request: WatchRange,
    pub(super) subscription: Option<WatchFeedRequestId>,
    /// Whether the daemon has confirmed the subscription.
    is_running: bool,
    /// The events received so far of a revision that the daemon sends in several lines, and their
    /// size in bytes.
    pending: (Vec<Event>, usize),
    /// The watch's start revision, if that was in the past when the watch began. It may be the
    /// compaction revision, whose events must not have previous values.
    replay_start: Option<u64>,
    may_fragment: bool,
    wants_progress: bool,
    /// The revision of the last response. A client that reconnects resumes after it.
    sent_revision: u64,
    /// The number of progress intervals that have ended since the watch last sent events.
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
        let mut request = WatchRange::new(node.to_watch(span));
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

    /// The request that subscribes to the watch's changes from its current position on.
    pub(super) fn request(&self) -> WatchRange {
        self.request.clone()
    }

    pub(super) fn is_running(&self) -> bool {
        self.is_running
    }

    /// Whether the watch has sent all its changes up to and including `revision`.
    pub(super) fn is_past(&self, revision: u64) -> bool {
        self.request.from > Some(revision)
    }

    /// Whether a progress notification at `revision` is safe: it must not be older than the last
    /// response, or the client would resume too early.
    pub(super) fn may_report_progress_at(&self, revision: u64) -> bool {
        self.sent_revision <= revision
    }

    /// Whether the next revision that the watch has to deliver is `revision + 1`.
    pub(super) fn is_at(&self, revision: u64) -> bool {
        self.request.from == Some(revision + 1)
    }

    /// Whether the watch should send a periodic progress notification.
    pub(super) fn is_progress_due(&self) -> bool {
        self.is_progress_due
    }

    /// Notes that the daemon has confirmed the subscription. A watch without a start revision
    /// begins after `revision`.
    pub(super) fn on_begun(&mut self, revision: u64, node: &NodeHandle) {
        self.request.continues = node.settings.may_continue;
        self.is_running = true;
        self.replay_start.take_if(|start| *start > revision);
        if self.request.from.is_none() {
            self.request.from = Some(revision + 1);
            self.sent_revision = revision;
        }
    }

    /// Moves the watch's position past `revision`, up to which it has no more changes to send.
    pub(super) fn advance(&mut self, revision: u64) {
        self.request.from = self.request.from.max(Some(revision + 1));
    }

    /// Notes that the events of `revision` were dropped for lack of memory, so that the watch
    /// resumes at that revision.
    pub(super) fn on_missed(&mut self, revision: u64) {
        self.advance(revision.saturating_sub(1));
    }

    /// Pauses the watch, and discards the events of a partly received revision. Returns the
    /// subscription, which the caller must cancel.
    pub(super) fn pause(&mut self) -> Option<WatchFeedRequestId> {
        self.is_running = Default::default();
        self.pending = Default::default();
        self.subscription.take()
    }

    pub(super) fn on_tick(&mut self) {
        // Notify only clients that set `progress_notify`: others mistake any response for an event.
        self.is_progress_due = self.wants_progress && self.quiet_ticks > 0;
        self.quiet_ticks = self.quiet_ticks.saturating_add(1);
    }

    /// Handles one line of events from the daemon. The events of a revision are collected until its
    /// last line (`more` is false), and then sent together.
    pub(super) async fn on_events(
        &mut self,
        events: Vec<Event>,
        (revision, more): (u64, bool),
        node: &Arc<NodeHandle>,
        sink: &mut ResponseSink,
    ) -> Result<(), Status> {
        // Skip events before the watch's position. A follower may apply a write after a watch has
        // begun at a later revision.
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
        // As in etcd, events at the compaction revision have no previous values: the compaction
        // removed the values that this revision replaced.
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

    /// Builds the watch's next response, without events, at the revision before its position, and
    /// records that revision as sent.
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
