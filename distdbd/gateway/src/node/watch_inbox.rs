//! The queue of updates that the daemon has sent for one watch stream, and that the stream has not
//! handled yet.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use distdb_protocol::ops::failure::Failure;
use distdb_protocol::ops::range_watch::Progressed;
use tokio::sync::Notify;

use crate::metrics::{GaugeIncrementGuard, QUEUED_BYTES};
use crate::proto::Event;

/// The most bytes of events that the gateway queues for one watch stream; the daemon has the same
/// limit for each watch. Further events are dropped, and read again from the history later.
const BYTES_MAX: usize = 8 * 1024 * 1024;

/// The most bytes of events that the gateway queues for all watch streams together. A stream that
/// already has [`NEAR_BYTES`] queued may add events only while the total is below half of this. So
/// slow clients can't take the memory that fast ones need.
const ALL_BYTES_MAX: usize = 128 * 1024 * 1024;
const NEAR_BYTES: usize = 256 * 1024;

/// Identifies a feed: a connection to the daemon that carries watch subscriptions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct WatchFeedId(pub(super) u64);

/// Identifies a request on one of the watch connections to the daemon. On each connection, `id`
/// increases and is never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct WatchFeedRequestId {
    pub(crate) feed: WatchFeedId,
    pub(crate) id: u64,
}

/// An update from the daemon for a watch subscription or a progress request.
#[derive(Debug)]
pub(crate) enum WatchUpdate {
    /// The daemon has started the watch. The number is the node's current revision.
    Begun(u64),
    Events {
        events: Arc<Vec<Event>>,
        revision: u64,
        more: bool,
    },
    /// The watch's events at this revision did not fit in the queue, so its subscription at the
    /// daemon was cancelled. The watch must resume from this revision.
    Missed(u64),
    /// The daemon has refused the request, or ended the subscription.
    Ended(Failure),
    /// The daemon's answer to a `progress` request: the revision up to which this stream's watches
    /// have received their changes.
    Progress(Progressed),
    /// A periodic report, once in each `--progress-interval`, of the revision up to which all
    /// watches on the connection to the daemon have received their changes.
    Tick(Progressed),
}

/// The queue of events and other updates from the daemon for one client's watch stream.
///
/// Invariant: the queue is bounded. It holds at most:
/// - a limited number of bytes of events;
/// - one periodic progress report for each connection to the daemon;
/// - two other updates for each request.
#[derive(Debug, Default)]
pub(crate) struct WatchInbox {
    state: Mutex<WatchInboxState>,
    filled: Notify,
}

#[derive(Debug, Default)]
struct WatchInboxState {
    queue: VecDeque<WatchInboxEntry>,
    bytes: usize,
    wants_ticks: bool,
}

#[derive(Debug)]
struct WatchInboxEntry {
    request_id: WatchFeedRequestId,
    update: WatchUpdate,
    bytes: usize,
    _counted: Option<GaugeIncrementGuard>,
}

impl WatchInbox {
    /// Waits until the queue has an update. Returns `true` if handling that update may send events
    /// or progress to the client; the caller should then first wait for space in the client's send
    /// buffer.
    pub(crate) async fn ready(&self) -> bool {
        loop {
            if let Some(WatchInboxEntry { update, .. }) = self.state().queue.front() {
                return matches!(
                    update,
                    WatchUpdate::Events { more: false, .. }
                        | WatchUpdate::Progress(_)
                        | WatchUpdate::Tick(_)
                );
            }
            self.filled.notified().await;
        }
    }

    pub(crate) fn pop(&self) -> Option<(WatchFeedRequestId, WatchUpdate)> {
        let mut state = self.state();
        let WatchInboxEntry { request_id, update, bytes, .. } = state.queue.pop_front()?;
        state.bytes -= bytes;
        if state.queue.is_empty() {
            state.queue.shrink_to(16);
        }
        Some((request_id, update))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.state().queue.is_empty()
    }

    /// From now on, wakes the stream for each periodic progress report of the daemon. Call this
    /// when one of the stream's watches sets `progress_notify`.
    pub(crate) fn want_ticks(&self) {
        self.state().wants_ticks = true;
    }

    /// Queues an update from the daemon that takes `bytes` bytes of memory. If it has events that
    /// exceed the queue's limits, this queues [`WatchUpdate::Missed`] instead, and returns `false`.
    pub(super) fn push(
        &self,
        request_id: WatchFeedRequestId,
        update: WatchUpdate,
        bytes: usize,
    ) -> bool {
        let mut state = self.state();
        let mut entry = WatchInboxEntry::uncounted(request_id, update);
        let mut fits = true;
        if let WatchUpdate::Events { revision, .. } = entry.update {
            let all_max = if state.bytes < NEAR_BYTES { ALL_BYTES_MAX } else { ALL_BYTES_MAX / 2 };
            let counted = QUEUED_BYTES.hold(bytes, all_max).filter(|_| state.bytes < BYTES_MAX);
            fits = counted.is_some();
            entry = if fits {
                WatchInboxEntry { bytes, _counted: counted, ..entry }
            } else {
                WatchInboxEntry::uncounted(request_id, WatchUpdate::Missed(revision))
            };
        }
        state.bytes += entry.bytes;
        state.queue.push_back(entry);
        self.filled.notify_one();
        fits
    }

    /// Queues the daemon's periodic progress report for the client's watch stream that owns this
    /// inbox. An older, unread report from the same daemon connection is dropped.
    ///
    /// The stream's task is woken only if the client has asked for `progress_notify`, or if
    /// `wakes_all` is set. Otherwise the report waits until the next event arrives.
    pub(super) fn tick(
        &self,
        request_id: WatchFeedRequestId,
        progress: Progressed,
        wakes_all: bool,
    ) {
        let mut state = self.state();
        state.queue.retain(|entry| {
            entry.request_id.feed != request_id.feed
                || !matches!(entry.update, WatchUpdate::Tick(_))
        });
        state.queue.push_back(WatchInboxEntry::uncounted(request_id, WatchUpdate::Tick(progress)));
        if wakes_all || state.wants_ticks {
            self.filled.notify_one();
        }
    }

    fn state(&self) -> MutexGuard<'_, WatchInboxState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl WatchInboxEntry {
    fn uncounted(request_id: WatchFeedRequestId, update: WatchUpdate) -> Self {
        Self { request_id, update, bytes: 0, _counted: None }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Waker};

    use super::*;

    const REQUEST_ID: WatchFeedRequestId = WatchFeedRequestId { feed: WatchFeedId(1), id: 1 };

    #[test]
    fn streams_that_are_far_behind_miss_events_and_leave_space_for_the_others() {
        let push = |to: &WatchInbox| {
            let update = WatchUpdate::Events { events: Arc::default(), revision: 7, more: false };
            to.push(REQUEST_ID, update, 1024 * 1024)
        };
        let inboxes: [WatchInbox; 10] = Default::default();
        let taken = inboxes.each_ref().map(|inbox| (0..99).take_while(|_| push(inbox)).count());
        assert_eq!(taken, [8, 8, 8, 8, 8, 8, 8, 8, 1, 1]);
        let last = std::iter::from_fn(|| inboxes[0].pop()).last();
        assert!(matches!(last, Some((_, WatchUpdate::Missed(7)))));
    }

    #[test]
    fn ticks_neither_wake_an_idle_stream_nor_pile_up() {
        let inbox = WatchInbox::default();
        let mut context = Context::from_waker(Waker::noop());
        let mut ready = pin!(inbox.ready());
        for _ in 0..100 {
            assert!(ready.as_mut().poll(&mut context).is_pending());
            inbox.tick(REQUEST_ID, Progressed::default(), false);
        }
        inbox.want_ticks();
        inbox.tick(REQUEST_ID, Progressed::default(), false);
        assert!(ready.poll(&mut context).is_ready());
        assert_eq!(std::iter::from_fn(|| inbox.pop()).count(), 1);
    }
}
