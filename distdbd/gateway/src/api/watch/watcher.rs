//! One watch of a client: its parameters and its position.
//!
//! A response has the events of one revision, so that a backlog never exceeds the client's limit
//! for a message. A key has at most one event per revision, because history keeps one change for
//! each.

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

/// With `fragment`, a message has at most so many bytes, or one event.
const FRAGMENT_BYTES_MAX: usize = 2 * 1024 * 1024 - 1024;

/// An event takes at most this much beside its own bytes.
const EVENT_OVERHEAD_BYTES: usize = 5;

/// Invariant: all changes below the position `request.from` were sent, and none from there on.
#[derive(Debug)]
pub(super) struct EtcdWatchState {
    id: i64,
    request: WatchRange,
    pub(super) subscription: Option<WatchFeedRequestId>,
    /// Whether the daemon has confirmed the subscription.
    is_running: bool,
    /// The first events of a revision that has several lines, and their size.
    pending: (Vec<Event>, usize),
    /// Its first revision, if that was history when it began. It may be the compaction revision.
    replay_start: Option<u64>,
    may_fragment: bool,
    wants_progress: bool,
    /// The revision after which its client would resume.
    sent_revision: u64,
    /// The ticks since its last events.
    quiet_ticks: u32,
    is_due: bool,
    _counted: GaugeIncrementGuard,
}

impl EtcdWatchState {
    /// An error is the reason for the client.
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
        let span = keys::span(key, end).map_err(|it| reason(&it))?;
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
            is_due: false,
            _counted: node.admit_watch().map_err(|it| reason(&it))?,
        })
    }

    /// The request for a subscription from its position on.
    pub(super) fn request(&self) -> WatchRange {
        self.request.clone()
    }

    pub(super) fn is_running(&self) -> bool {
        self.is_running
    }

    /// Whether it was sent all its changes up to this revision.
    pub(super) fn is_past(&self, revision: u64) -> bool {
        self.request.from > Some(revision)
    }

    /// Whether progress at this revision would not move its client back.
    pub(super) fn may_hear_of(&self, revision: u64) -> bool {
        self.sent_revision <= revision
    }

    /// Whether it continues right after this revision.
    pub(super) fn is_at(&self, revision: u64) -> bool {
        self.request.from == Some(revision + 1)
    }

    /// Whether it should report its progress.
    pub(super) fn is_due(&self) -> bool {
        self.is_due
    }

    /// The subscription is confirmed. A watch without a start begins after `revision`.
    pub(super) fn on_begun(&mut self, revision: u64, node: &NodeHandle) {
        self.request.continues = node.settings.may_continue;
        self.is_running = true;
        self.replay_start.take_if(|start| *start > revision);
        if self.request.from.is_none() {
            self.request.from = Some(revision + 1);
            self.sent_revision = revision;
        }
    }

    /// Notes that the watch has no further changes up to this revision.
    pub(super) fn advance(&mut self, revision: u64) {
        self.request.from = self.request.from.max(Some(revision + 1));
    }

    /// The events of this revision did not fit in the memory budget.
    pub(super) fn on_missed(&mut self, revision: u64) {
        self.advance(revision.saturating_sub(1));
    }

    /// Gives up its subscription, and what it has of an incomplete revision.
    pub(super) fn pause(&mut self) -> Option<WatchFeedRequestId> {
        self.is_running = Default::default();
        self.pending = Default::default();
        self.subscription.take()
    }

    pub(super) fn on_tick(&mut self) {
        // Other clients take any response for an event.
        self.is_due = self.wants_progress && self.quiet_ticks > 0;
        self.quiet_ticks = self.quiet_ticks.saturating_add(1);
    }

    /// Takes a line of events. All of a revision are sent together, after its last line.
    pub(super) async fn on_events(
        &mut self,
        events: Vec<Event>,
        (revision, more): (u64, bool),
        node: &Arc<NodeHandle>,
        sink: &mut ResponseSink,
    ) -> Result<(), Status> {
        // A follower may apply a write after a later watch has begun.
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
        // As in etcd, a compaction also removes the values that its own revision has replaced.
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

    /// The next message, with the revision before the position.
    fn response(&mut self, node: &NodeHandle) -> WatchResponse {
        let revision = self.request.from.map_or(0, |next| next - 1);
        self.sent_revision = revision;
        self.is_due = false;
        WatchResponse { header: node.header(revision), watch_id: self.id, ..Default::default() }
    }
}

/// An error as the reason for a cancellation, in the form that Go's client parses.
pub(super) fn reason(status: &Status) -> String {
    format!("rpc error: code = {:?} desc = {status}", status.code)
}
