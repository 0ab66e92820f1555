//! An idle worker's position in the line of idle workers, which decides who wakes for a new item.
//!
//! The first in line watches the queue, and each other worker watches the one ahead of it. Once the
//! queue is quiet, all workers watch the queue, and [follow](super::followed_queue) its events
//! without sending reads.
//!
//! The keys of the line have no leases, so that idle workers write nothing. The key of a dead
//! worker therefore stays, until a worker behind it sees that an item remains unclaimed, takes it,
//! and removes all keys ahead of its own. A living worker that loses its key joins the line again.

use std::time::Duration;

use crate::client::queue::assignment::QueueItemsAndWaiters;
use crate::key::Key;
use crate::time::Time;

/// How long an idle worker waits for the workers ahead of it in line to take a free item. After
/// that, it presumes them dead and takes the item itself. The wait is longer if writes are slow.
const OVERTAKE_DELAY: Duration = Duration::from_secs(1);

/// An idle worker waits this much longer for each worker ahead of it in line, before it presumes
/// them dead and takes their item. This keeps all waiting workers from acting at once.
const STAGGER: Duration = Duration::from_millis(20);

/// The cap on the extra time that an idle worker gives the workers ahead of it to take an item.
/// That time grows with their number. If they are all dead, the item would otherwise stay unclaimed
/// for long.
const STAGGER_MAX: Duration = Duration::from_secs(1);

/// What an idle worker does next.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum IdleWorkerAction {
    /// Request an item from the queue. `overtaken` lists the workers that were ahead in the waiting
    /// list, but failed to take the item in time. They are presumed dead, and must be removed from
    /// the list.
    Take { overtaken: Vec<Key> },
    /// Wait for any change of the queue.
    WatchQueue,
    /// Wait for this worker's predecessor to leave the waiting list of idle workers. The fields are
    /// the predecessor's key and the deadline of the wait.
    WatchAhead(Key, Time),
}

#[derive(Debug)]
pub(super) struct IdleWorkerPosition {
    key: Key,
    overtake_delay: Duration,
    /// Used to detect that the first worker in the line of idle workers is dead. Holds
    /// `((that worker's key, the oldest unclaimed item), unchanged since)`. If the pair stays
    /// unchanged for too long, the worker is presumed dead.
    front: Option<((Key, Option<Key>), Time)>,
}

impl IdleWorkerPosition {
    /// Starts tracking the place of the worker `key` in the waiting list of idle workers.
    ///
    /// `commit` is the measured latency of one write. A multiple of it is added to the timeout
    /// after which a worker ahead is presumed dead. A live worker needs two writes to request an
    /// item, which takes longer on a slow cluster.
    pub(super) fn new(key: Key, commit: Duration) -> Self {
        Self { key, overtake_delay: OVERTAKE_DELAY + commit * 4, front: None }
    }

    pub(super) fn plan(&mut self, view: &QueueItemsAndWaiters, now: Time) -> IdleWorkerAction {
        let ahead = view.idle_workers.split(|key| *key == self.key).next().unwrap_or_default();
        if view.unassigned_items().len() > ahead.len() {
            return IdleWorkerAction::Take { overtaken: Vec::new() };
        }
        let (Some(first), Some(last)) = (ahead.first(), ahead.last()) else {
            return IdleWorkerAction::WatchQueue;
        };
        let front = (first.clone(), view.unassigned_items().first().cloned());
        self.front.take_if(|(before, _)| *before != front);
        let (_, since) = self.front.get_or_insert((front, now));
        let stagger = STAGGER.saturating_mul(u32::try_from(ahead.len()).unwrap_or(u32::MAX));
        let until = *since + self.overtake_delay + stagger.min(STAGGER_MAX);
        if now < until {
            IdleWorkerAction::WatchAhead(last.clone(), until)
        } else if view.unassigned_items().is_empty() {
            // No item has arrived by the deadline `until`, so the queue is quiet. It is then
            // cheaper to watch the whole queue than to keep polling it.
            IdleWorkerAction::WatchQueue
        } else {
            IdleWorkerAction::Take { overtaken: ahead.to_vec() }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LATER: Duration = Duration::from_secs(3);

    #[test]
    fn as_many_workers_wake_as_there_are_items_without_a_ticket() {
        let view = view(&["1", "2", "3"], &["ticket"], &["a", "b", "c"]);
        let takes = |name| {
            matches!(position(name).plan(&view, Time::default()), IdleWorkerAction::Take { .. })
        };
        assert_eq!(["a", "b", "c"].map(takes), [true, true, false]);
    }

    #[test]
    fn workers_that_leave_an_item_untouched_are_overtaken() {
        let view = view(&["1"], &[], &["a", "b", "c"]);
        let now = Time::default();
        let mut position = position("c");
        assert!(matches!(position.plan(&view, now), IdleWorkerAction::WatchAhead(ahead, _)
                if ahead == key("b")));
        let overtaken = vec![key("a"), key("b")];
        assert_eq!(position.plan(&view, now + LATER), IdleWorkerAction::Take { overtaken });
    }

    #[test]
    fn after_a_quiet_time_the_first_in_line_still_gets_its_chance() {
        let empty = view(&[], &[], &["a", "b"]);
        let now = Time::default();
        let mut position = position("b");
        position.plan(&empty, now);
        assert_eq!(position.plan(&empty, now + LATER), IdleWorkerAction::WatchQueue);
        let pushed = view(&["1"], &[], &["a", "b"]);
        assert!(matches!(position.plan(&pushed, now + LATER), IdleWorkerAction::WatchAhead(..)));
    }

    fn position(name: &str) -> IdleWorkerPosition {
        IdleWorkerPosition::new(key(name), Duration::ZERO)
    }

    fn view(free: &[&str], tickets: &[&str], idle_workers: &[&str]) -> QueueItemsAndWaiters {
        let keys = |names: &[&str]| names.iter().copied().map(key).collect();
        QueueItemsAndWaiters {
            free: keys(free),
            tickets: keys(tickets),
            idle_workers: keys(idle_workers),
            ..QueueItemsAndWaiters::default()
        }
    }

    fn key(name: &str) -> Key {
        Key::try_from(name).unwrap()
    }
}
