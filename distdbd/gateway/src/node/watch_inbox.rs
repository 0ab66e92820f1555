//! The queue of updates that the daemon has sent for one watch stream, and that the stream has not
//! handled yet.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use common::ops::failure::Failure;
use common::ops::range_watch::Progressed;
use tokio::sync::Notify;

use crate::metrics::{GaugeIncrementGuard, QUEUED_BYTES};
use crate::proto::Event;

/// The most bytes of events that one stream may queue. Beyond that, its watches must catch up from
/// the history. The daemon buffers as much for a watch.
const BYTES_MAX: usize = 8 * 1024 * 1024;

/// The limit for the queued events of all streams. Half of it is reserved for streams that are less
/// than [`NEAR_BYTES`] behind.
const ALL_BYTES_MAX: usize = 128 * 1024 * 1024;
const NEAR_BYTES: usize = 256 * 1024;

/// Identifies a feed: a connection to the daemon that carries watch subscriptions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct WatchFeedId(pub(super) u64);

/// Identifies a request on a feed. The ids of one feed increase, and are never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct WatchFeedRequestId {
    pub(crate) feed: WatchFeedId,
    pub(crate) id: u64,
}

/// An update from the daemon for a watch subscription or a progress request.
#[derive(Debug)]
pub(crate) enum WatchUpdate {
    /// The subscription has begun, and the node is at this revision.
    Begun(u64),
    Events {
        events: Arc<Vec<Event>>,
        revision: u64,
        more: bool,
    },
    /// The events of this revision did not fit in the inbox, so the subscription was cancelled.
    Missed(u64),
    /// The daemon has refused the request, or ended the subscription.
    Ended(Failure),
    /// The answer to the stream's request for the progress of its own subscriptions.
    Progress(Progressed),
    /// The progress of all subscriptions on the feed, sent once in each `--progress-interval`.
    Tick(Progressed),
}

/// The queue of updates for one watch stream.
///
/// Invariant: the queue is bounded. It holds events up to its byte limits, one tick for each feed,
/// and at most two other updates for each request.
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
    /// Waits until an update is queued. Returns whether the stream should wait for send capacity
    /// before handling it, which is so for a revision's last events and for progress.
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

    /// Makes every later tick wake the stream, because one of its watches wants progress
    /// notifications.
    pub(crate) fn want_ticks(&self) {
        self.state().wants_ticks = true;
    }

    /// Queues an update that takes `bytes` bytes of memory. Returns `false` if its events did not
    /// fit, so that [`WatchUpdate::Missed`] was queued instead.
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

    /// Queues a feed's periodic progress report, replacing its previous one. The stream is woken
    /// only if it wants ticks or `wakes_all` is set; otherwise it reads the tick with its next
    /// event.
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
