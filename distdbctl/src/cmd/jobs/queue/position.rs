//! An idle worker's position in the line of idle workers, which decides who wakes for a new item.
//!
//! The first in line watches the queue, and each other one watches the worker ahead of it. Once the
//! queue is quiet, all watch it, and [follow](super::followed_queue) it without reading.
//!
//! The keys of the line have no leases, so that idle workers write nothing. The key of a dead
//! worker therefore stays, until a worker behind it sees that an item remains unclaimed, takes it,
//! and removes all keys ahead of its own. A living worker that loses its key joins the line again.

use std::time::{Duration, Instant};

use common::key::Key;

use crate::cmd::jobs::queue::assignment::QueueItemsAndWaiters;

/// How long an item is left to the workers ahead, on a cluster that commits at once.
const OVERTAKE_DELAY: Duration = Duration::from_secs(1);

/// Added for each worker ahead, so that not all step in together.
const STAGGER: Duration = Duration::from_millis(20);

/// Limits the delay behind a long line of dead workers.
const STAGGER_MAX: Duration = Duration::from_secs(1);

/// What an idle worker does next.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum IdleWorkerAction {
    /// Draw a ticket, and remove these workers from the line.
    Take { overtaken: Vec<Key> },
    /// Wait for any change of the queue.
    WatchQueue,
    /// Wait until this worker leaves the line, at most until then.
    WatchAhead(Key, Instant),
}

#[derive(Debug)]
pub(super) struct IdleWorkerPosition {
    key: Key,
    overtake_delay: Duration,
    /// The first in line and the oldest spare item, and since when they are the same.
    front: Option<((Key, Option<Key>), Instant)>,
}

impl IdleWorkerPosition {
    /// `commit` is how long a write takes. The first in line needs two before it has a ticket.
    pub(super) fn new(key: Key, commit: Duration) -> Self {
        Self { key, overtake_delay: OVERTAKE_DELAY + commit * 4, front: None }
    }

    pub(super) fn plan(&mut self, view: &QueueItemsAndWaiters, now: Instant) -> IdleWorkerAction {
        let ahead = view.sleepers.split(|it| *it == self.key).next().unwrap_or_default();
        if view.spare().len() > ahead.len() {
            return IdleWorkerAction::Take { overtaken: Vec::new() };
        }
        let (Some(first), Some(last)) = (ahead.first(), ahead.last()) else {
            return IdleWorkerAction::WatchQueue;
        };
        let front = (first.clone(), view.spare().first().cloned());
        self.front.take_if(|(before, _)| *before != front);
        let (_, since) = self.front.get_or_insert((front, now));
        let stagger = STAGGER.saturating_mul(u32::try_from(ahead.len()).unwrap_or(u32::MAX));
        let until = *since + self.overtake_delay + stagger.min(STAGGER_MAX);
        if now < until {
            IdleWorkerAction::WatchAhead(last.clone(), until)
        } else if view.spare().is_empty() {
            // On a quiet queue, a watch costs less than looking again and again.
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
            matches!(position(name).plan(&view, Instant::now()), IdleWorkerAction::Take { .. })
        };
        assert_eq!(["a", "b", "c"].map(takes), [true, true, false]);
    }

    #[test]
    fn workers_that_leave_an_item_untouched_are_overtaken() {
        let view = view(&["1"], &[], &["a", "b", "c"]);
        let now = Instant::now();
        let mut position = position("c");
        assert!(
            matches!(position.plan(&view, now), IdleWorkerAction::WatchAhead(it, _) if it == key("b"))
        );
        let overtaken = vec![key("a"), key("b")];
        assert_eq!(position.plan(&view, now + LATER), IdleWorkerAction::Take { overtaken });
    }

    #[test]
    fn after_a_quiet_time_the_first_in_line_still_gets_its_chance() {
        let empty = view(&[], &[], &["a", "b"]);
        let now = Instant::now();
        let mut position = position("b");
        position.plan(&empty, now);
        assert_eq!(position.plan(&empty, now + LATER), IdleWorkerAction::WatchQueue);
        let pushed = view(&["1"], &[], &["a", "b"]);
        assert!(matches!(position.plan(&pushed, now + LATER), IdleWorkerAction::WatchAhead(..)));
    }

    fn position(name: &str) -> IdleWorkerPosition {
        IdleWorkerPosition::new(key(name), Duration::ZERO)
    }

    fn view(free: &[&str], tickets: &[&str], sleepers: &[&str]) -> QueueItemsAndWaiters {
        let keys = |names: &[&str]| names.iter().copied().map(key).collect();
        QueueItemsAndWaiters {
            free: keys(free),
            tickets: keys(tickets),
            sleepers: keys(sleepers),
            ..QueueItemsAndWaiters::default()
        }
    }

    fn key(name: &str) -> Key {
        Key::try_from(name).unwrap()
    }
}
