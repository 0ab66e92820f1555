//! An idle worker's copy of the front of a quiet queue, which the events of its watch keep current.
//!
//! The worker uses the copy only to decide when to read the queue. The copy never lacks a free
//! item, but may have one too many, such as a deleted item whose delay has ended.

use std::time::Duration;

use crate::client::queue::QueueKeys;
use crate::client::queue::assignment::QueueItemsAndWaiters;
use crate::key::Key;
use crate::ops::watching::{EventKind, WatchEvent};
use crate::time::Time;

/// An idle worker switches from watching a queue to polling it, which is then cheaper, once the
/// watch events exceed this many bytes per [`PERIOD`]. That equals about 20 small queue items.
const QUIET_BYTES_MAX: usize = 32 * 1024;

const PERIOD: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct FollowedQueue {
    queue: QueueKeys,
    view: QueueItemsAndWaiters,
    /// The revision at which the queue snapshot `view` was read. Watch events up to this revision
    /// are skipped, because the snapshot already reflects them.
    read_revision: u64,
    period_began: Time,
    period_bytes: usize,
}

impl FollowedQueue {
    /// Creates a local copy of a queue from the snapshot `view`, to be updated by watch events.
    /// Returns `None` if `view` has no revision, because the queue's keys are not in raft mode.
    ///
    /// `view` must list all free items. A snapshot includes more free items than there are waiting
    /// workers, if that many exist. So it is complete whenever it had no item left for this worker.
    pub(super) fn new(queue: QueueKeys, view: QueueItemsAndWaiters, now: Time) -> Option<Self> {
        let read_revision = view.revision?;
        Some(Self { queue, view, read_revision, period_began: now, period_bytes: 0 })
    }

    pub(super) fn view(&self) -> &QueueItemsAndWaiters {
        &self.view
    }

    /// Updates the local copy of the queue with the watch `events`, which took `bytes` on the wire.
    /// Returns `None` if events arrive so fast that polling the queue is cheaper.
    pub(super) fn after(mut self, events: &[WatchEvent], bytes: usize, now: Time) -> Option<Self> {
        if now >= self.period_began + PERIOD {
            self.period_began = now;
            self.period_bytes = 0;
        }
        // Above `QUIET_BYTES_MAX`, the queue counts as busy, and the worker polls it instead of
        // watching. Cap each batch at half of that, so that one large item can't trigger the
        // switch.
        self.period_bytes += bytes.min(QUIET_BYTES_MAX / 2);
        if self.period_bytes > QUIET_BYTES_MAX {
            return None;
        }
        let mut events: Vec<_> =
            events.iter().filter(|event| event.revision > self.read_revision).collect();
        // Within a revision, apply deletions of `items/ID` last. A worker that finishes an item
        // deletes `items/ID` and `taken/ID` together. Deleting `taken/ID` marks the item as free,
        // so in the other order the finished item would reappear in this copy of the queue.
        events.sort_by_key(|event| {
            (event.revision, event.kind != EventKind::Put && self.is_item(&event.key))
        });
        for event in events {
            self.apply(event);
        }
        Some(self)
    }

    fn is_item(&self, key: &Key) -> bool {
        self.queue.part(key) == Some("items/")
    }

    fn apply(&mut self, WatchEvent { kind, key, .. }: &WatchEvent) {
        let exists = *kind == EventKind::Put;
        match self.queue.part(key) {
            Some("items/") => self.set_free(key.clone(), exists),
            Some("taken/") => self.set_free(self.queue.key("items/", self.queue.id(key)), !exists),
            Some("ready/") => set_in_line(&mut self.view.tickets, key, exists),
            Some("sleep/") => set_in_line(&mut self.view.idle_workers, key, exists),
            Some(_) | None => {}
        }
    }

    fn set_free(&mut self, item: Key, is_free: bool) {
        match self.view.free.binary_search(&item) {
            Err(at) if is_free => self.view.free.insert(at, item),
            Ok(at) if !is_free => drop(self.view.free.remove(at)),
            Ok(_) | Err(_) => {}
        }
    }
}

fn set_in_line(line: &mut Vec<Key>, key: &Key, exists: bool) {
    if !exists {
        line.retain(|waiter| waiter != key);
    } else if !line.contains(key) {
        line.push(key.clone());
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const READ_REVISION: u64 = 10;

    #[test]
    fn an_item_is_free_after_its_push_and_after_its_delay() {
        let events = [
            event("put", "items/2", 11),
            event("put", "items/3", 12),
            event("put", "taken/2", 13),
            event("expire", "taken/1", 14),
        ];
        assert_eq!(view_after(&events).free, [key("items/1"), key("items/3")]);
    }

    #[test]
    fn an_item_that_is_done_is_not_free() {
        let events = [event("delete", "items/1", 11), event("delete", "taken/1", 11)];
        assert_eq!(view_after(&events).free, []);
    }

    #[test]
    fn events_that_were_read_already_are_skipped() {
        assert_eq!(view_after(&[event("put", "items/1", READ_REVISION)]).free, []);
    }

    #[test]
    fn workers_keep_the_order_in_which_they_came() {
        let events = [
            event("put", "sleep/c", 11),
            event("put", "sleep/b", 12),
            event("put", "sleep/a", 13),
            event("put", "sleep/b", 14),
            event("delete", "sleep/c", 15),
            event("put", "ready/c", 15),
        ];
        let view = view_after(&events);
        assert_eq!(view.idle_workers, [key("sleep/b"), key("sleep/a")]);
        assert_eq!(view.tickets, [key("ready/c")]);
    }

    #[test]
    fn large_items_make_a_queue_busy_only_if_they_come_together() {
        let now = Time::default();
        let large = 1 << 20;
        let follows = |pause| {
            let mut pushes = (0..3).map(|count| now + pause * count);
            pushes.try_fold(followed(now), |copy, at| copy.after(&[], large, at)).is_some()
        };
        assert_eq!([PERIOD, Duration::ZERO].map(follows), [true, false]);
    }

    fn view_after(events: &[WatchEvent]) -> QueueItemsAndWaiters {
        let now = Time::default();
        followed(now).after(events, 0, now).unwrap().view
    }

    fn followed(now: Time) -> FollowedQueue {
        let view = QueueItemsAndWaiters { revision: Some(READ_REVISION), ..Default::default() };
        FollowedQueue::new(QueueKeys::named("jobs").unwrap(), view, now).unwrap()
    }

    fn event(kind: &str, name: &str, revision: u64) -> WatchEvent {
        let event = json!({ "type": kind, "key": key(name), "revision": revision });
        serde_json::from_str(&event.to_string()).unwrap()
    }

    fn key(name: &str) -> Key {
        QueueKeys::named("jobs").unwrap().key(name, "")
    }
}
