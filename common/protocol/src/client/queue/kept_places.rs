//! Places in the line of idle workers that a client keeps between two calls of `take`.
//!
//! Joining and leaving the line are writes. So a call whose wait has ended without an item stays in
//! the line, and the client's next call for that queue continues in its place. A loop of such calls
//! writes nothing, and notices dead workers ahead of it as one long wait would.
//!
//! A place belongs to the client, so it needs no notion of a thread or task: there are as many
//! places as calls have waited at the same time. To other workers, a place that no call uses looks
//! like that of a dead worker, and they [remove](super::position) it in the same way.

use std::time::Duration;

use crate::client::queue::QueueKeys;
use crate::client::queue::position::IdleWorkerPosition;
use crate::key::Key;
use crate::ops::keys::Selection;
use crate::ops::request::Request;
use crate::time::Time;

/// How long a worker that ends tries to leave the line of idle workers. A leftover place only delays
/// one item by a second or two, so a longer wait isn't worth it.
pub const LEAVE_MAX: Duration = Duration::from_secs(1);

/// A place that was not used for this long is given up when the client keeps another. Otherwise a
/// program that waits once on each of many queues would leave a key in all of them.
const UNUSED_MAX: Duration = Duration::from_secs(600);

/// A place in a queue's line of idle workers, with its timer for overtaking dead workers.
#[derive(Debug)]
pub struct Place {
    pub(super) key: Key,
    pub(super) position: IdleWorkerPosition,
    pub(super) joined_at: Time,
}

impl Place {
    /// Returns the request that removes the place from the line.
    pub fn removal(&self) -> Request {
        Request::delete(Selection::Key(self.key.clone()))
    }
}

/// The places that no call of a client is using. Each has a guard `G`, which sends
/// [`Place::removal`] when it is dropped.
#[derive(Debug)]
pub struct KeptPlaces<G> {
    places: Vec<KeptPlace<G>>,
}

#[derive(Debug)]
struct KeptPlace<G> {
    place: Place,
    guard: G,
    kept_at: Time,
}

impl<G> KeptPlaces<G> {
    /// Keeps `place` for a later call. Returns the guards of the places that were unused for too
    /// long, for the caller to drop.
    pub fn keep(&mut self, place: Place, guard: G, now: Time) -> Vec<G> {
        self.places.push(KeptPlace { place, guard, kept_at: now });
        let unused = self.places.extract_if(.., |kept| now.since(kept.kept_at) > UNUSED_MAX);
        unused.map(|kept| kept.guard).collect()
    }

    /// Removes and returns a place for a call that waits up to `wait` for an item of `queue`. It is
    /// the foremost one, so that the call does not wait behind its own client's unused places.
    ///
    /// A call that must not wait gets none, because outside the line it may take any free item.
    pub fn resume(&mut self, queue: &QueueKeys, wait: Option<Duration>) -> Option<(Place, G)> {
        if wait == Some(Duration::ZERO) {
            return None;
        }
        let places = self.places.iter().enumerate();
        let of_queue = places.filter(|(_, kept)| queue.part(&kept.place.key).is_some());
        let (index, _) = of_queue.min_by_key(|(_, kept)| kept.place.joined_at)?;
        let KeptPlace { place, guard, .. } = self.places.swap_remove(index);
        Some((place, guard))
    }
}

impl<G> Default for KeptPlaces<G> {
    fn default() -> Self {
        Self { places: Vec::new() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_that_waits_gets_the_foremost_place_of_its_queue() {
        let mut places = KeptPlaces::default();
        for (name, joined_at) in [("q", 3), ("q.failed", 1), ("q", 2)] {
            places.keep(place(name, joined_at), joined_at, Time::default());
        }
        let queue = QueueKeys::named("q").unwrap();
        let waits = [Some(Duration::ZERO), None, Some(UNUSED_MAX), None];
        let guards = waits.map(|wait| places.resume(&queue, wait).map(|(_, guard)| guard));
        assert_eq!(guards, [None, Some(2), Some(3), None]);
    }

    #[test]
    fn a_place_that_stays_unused_is_given_up() {
        let mut places = KeptPlaces::default();
        assert!(places.keep(place("a", 0), "a", Time::default()).is_empty());
        assert!(places.keep(place("b", 0), "b", Time(UNUSED_MAX)).is_empty());
        assert_eq!(places.keep(place("c", 0), "c", Time(UNUSED_MAX * 2)), ["a"]);
    }

    fn place(queue: &str, joined_at_secs: u64) -> Place {
        let key = QueueKeys::named(queue).unwrap().key("sleep/", "worker");
        let position = IdleWorkerPosition::new(key.clone(), Duration::ZERO);
        Place { key, position, joined_at: Time(Duration::from_secs(joined_at_secs)) }
    }
}
