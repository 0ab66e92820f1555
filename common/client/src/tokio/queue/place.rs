//! Keeps the tokio client's places in the lines of idle workers, between calls of `take`.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use distdb_protocol::client::queue::{KeptPlaces, LEAVE_MAX, Place, QueueKeys};
use distdb_protocol::ops::request::{Call, Request};
use tokio::sync::oneshot;

use crate::raw::Clock;
use crate::shared_methods::lock;
use crate::tokio::Client;
use crate::tokio::cleanup::clean_up;

/// The places of a client and its clones.
///
/// A task removes each place from its line, unless it gets the message that the place is in use
/// again. So dropping the last clone never blocks, and the runtime's end also removes the places.
#[derive(Debug, Clone, Default)]
pub(in crate::tokio) struct QueuePlaces(Arc<Mutex<KeptPlaces<oneshot::Sender<()>>>>);

impl QueuePlaces {
    pub(super) fn keep(&self, place: Place, client: &Client) {
        // The task's client must not keep these places alive.
        let mut client = client.unfenced().with_timeout(LEAVE_MAX);
        client.queue_places = Self::default();
        let guard = LeaveOnDrop { client, removal: Some(place.removal()) };
        let (resume, resumed) = oneshot::channel();
        tokio::spawn(guard.hold_until(resumed));
        lock(&self.0).keep(place, resume, Clock::Monotonic.now());
    }

    pub(super) fn resume(&self, queue: &QueueKeys, wait: Option<Duration>) -> Option<Place> {
        let (place, resume) = lock(&self.0).resume(queue, wait)?;
        // If the task's runtime has ended, the place has left the line, and will join it again.
        let _ = resume.send(());
        Some(place)
    }
}

struct LeaveOnDrop {
    client: Client,
    removal: Option<Request>,
}

impl LeaveOnDrop {
    async fn hold_until(mut self, resumed: oneshot::Receiver<()>) {
        if resumed.await.is_ok() {
            self.removal = None;
        }
    }
}

impl Drop for LeaveOnDrop {
    fn drop(&mut self) {
        clean_up(&self.client, self.removal.take().into_iter().map(Call::new).collect());
    }
}
