//! What the daemon has sent for one watch stream, until the stream handles it.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use common::ops::failure::Failure;
use common::ops::range_watch::Progressed;
use tokio::sync::Notify;

use crate::metrics::{GaugeIncrementGuard, QUEUED_BYTES};
use crate::proto::Event;

/// A stream may fall this far behind without needing the history. The daemon allows a watch as much.
const BYTES_MAX: usize = 8 * 1024 * 1024;

/// The limit for the queued events of all streams. Half of it is reserved for streams that are less
/// than [`NEAR_BYTES`] behind.
const ALL_BYTES_MAX: usize = 128 * 1024 * 1024;
const NEAR_BYTES: usize = 256 * 1024;

/// A connection to the daemon.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct WatchFeedId(pub(super) u64);

/// A request on a feed. The ids grow, and are never used again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct WatchFeedRequestId {
    pub(crate) feed: WatchFeedId,
    pub(crate) id: u64,
}

/// What the daemon has sent for a request on a feed.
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
    /// The progress of the subscriptions for which the stream has requested it.
    Progress(Progressed),
    /// The progress of all subscriptions of the feed, once in each progress interval.
    Tick(Progressed),
}

/// Invariant: it holds events up to its limits, a tick for each feed, and at most two other items
/// for each request.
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
    ticket: WatchFeedRequestId,
    update: WatchUpdate,
    bytes: usize,
    _counted: Option<GaugeIncrementGuard>,
}

impl WatchInbox {
    /// Waits for an update, and returns whether it may become a message that can wait.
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
        let WatchInboxEntry { ticket, update, bytes, .. } = state.queue.pop_front()?;
        state.bytes -= bytes;
        if state.queue.is_empty() {
            state.queue.shrink_to(16);
        }
        Some((ticket, update))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.state().queue.is_empty()
    }

    /// Lets each tick wake the stream.
    pub(crate) fn want_ticks(&self) {
        self.state().wants_ticks = true;
    }

    /// Adds what a line of so many bytes says. Returns `false` if that became
    /// [`WatchUpdate::Missed`].
    pub(super) fn push(
        &self,
        ticket: WatchFeedRequestId,
        update: WatchUpdate,
        bytes: usize,
    ) -> bool {
        let mut state = self.state();
        let mut entry = WatchInboxEntry::short(ticket, update);
        let mut fits = true;
        if let WatchUpdate::Events { revision, .. } = entry.update {
            let all_max = if state.bytes < NEAR_BYTES { ALL_BYTES_MAX } else { ALL_BYTES_MAX / 2 };
            let counted = QUEUED_BYTES.hold(bytes, all_max).filter(|_| state.bytes < BYTES_MAX);
            fits = counted.is_some();
            entry = if fits {
                WatchInboxEntry { bytes, _counted: counted, ..entry }
            } else {
                WatchInboxEntry::short(ticket, WatchUpdate::Missed(revision))
            };
        }
        state.bytes += entry.bytes;
        state.queue.push_back(entry);
        self.filled.notify_one();
        fits
    }

    /// Replaces the feed's last tick. An idle stream is not woken for a tick. It reads the tick
    /// when its next event arrives.
    pub(super) fn tick(&self, ticket: WatchFeedRequestId, progress: Progressed, wakes_all: bool) {
        let mut state = self.state();
        state.queue.retain(|it| {
            it.ticket.feed != ticket.feed || !matches!(it.update, WatchUpdate::Tick(_))
        });
        state.queue.push_back(WatchInboxEntry::short(ticket, WatchUpdate::Tick(progress)));
        if wakes_all || state.wants_ticks {
            self.filled.notify_one();
        }
    }

    fn state(&self) -> MutexGuard<'_, WatchInboxState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl WatchInboxEntry {
    fn short(ticket: WatchFeedRequestId, update: WatchUpdate) -> Self {
        Self { ticket, update, bytes: 0, _counted: None }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Waker};

    use super::*;

    const TICKET: WatchFeedRequestId = WatchFeedRequestId { feed: WatchFeedId(1), id: 1 };

    #[test]
    fn streams_that_are_far_behind_miss_events_and_leave_space_for_the_others() {
        let push = |to: &WatchInbox| {
            let update = WatchUpdate::Events { events: Arc::default(), revision: 7, more: false };
            to.push(TICKET, update, 1024 * 1024)
        };
        let inboxes: [WatchInbox; 10] = Default::default();
        let taken = inboxes.each_ref().map(|it| (0..99).take_while(|_| push(it)).count());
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
            inbox.tick(TICKET, Progressed::default(), false);
        }
        inbox.want_ticks();
        inbox.tick(TICKET, Progressed::default(), false);
        assert!(ready.poll(&mut context).is_ready());
        assert_eq!(std::iter::from_fn(|| inbox.pop()).count(), 1);
    }
}
