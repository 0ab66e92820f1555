//! Keeps the blocking client's places in the lines of idle workers, between calls of `take`.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use distdb_protocol::client::queue::{KeptPlaces, LEAVE_MAX, Place, QueueKeys};
use distdb_protocol::ops::request::{Call, Request};
use serde::de::IgnoredAny;

use crate::blocking::UnixSocketNodeLink;
use crate::raw::{Clock, Deadline};
use crate::shared_methods::lock;

/// The places of a client and its clones. They leave their lines when the last clone is dropped.
#[derive(Debug, Clone, Default)]
pub(in crate::blocking) struct QueuePlaces(Arc<Mutex<KeptPlaces<LeaveOnDrop>>>);

impl QueuePlaces {
    pub(super) fn keep(&self, place: Place, link: UnixSocketNodeLink) {
        let guard = LeaveOnDrop { link, removal: Some(place.removal()) };
        let unused = lock(&self.0).keep(place, guard, Clock::Monotonic.now());
        drop(unused); // This sends requests, so the mutex must be unlocked.
    }

    pub(super) fn resume(&self, queue: &QueueKeys, wait: Option<Duration>) -> Option<Place> {
        let (place, mut guard) = lock(&self.0).resume(queue, wait)?;
        guard.removal = None;
        Some(place)
    }
}

#[derive(Debug)]
struct LeaveOnDrop {
    link: UnixSocketNodeLink,
    removal: Option<Request>,
}

impl Drop for LeaveOnDrop {
    fn drop(&mut self) {
        let Some(removal) = self.removal.take() else { return };
        let attempts = self.link.lasting_attempts(Call::new(removal), Deadline::after(LEAVE_MAX));
        let _ = self.link.run::<IgnoredAny>(attempts);
    }
}
