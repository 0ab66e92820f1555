//! Queues for the tokio client.

mod place;
mod work;

pub(super) use place::QueuePlaces;
pub use work::WorkSteps;

use std::sync::Arc;
use std::time::Duration;

use distdb_protocol::client::Error;
use distdb_protocol::client::queue::{self, Job, QueueKeys, TakeDriver};
use distdb_protocol::client::watch::{Event, Watches};
use distdb_protocol::identity::LeaseId;
use distdb_protocol::ops::fences::Fences;
use distdb_protocol::ops::request::{OnceId, RequestTag};
use distdb_protocol::time::Time;
use distdb_protocol::value::Value;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout_at;

use crate::key_value::to_value;
use crate::queue::{Take, queue_methods, to_once_id};
use crate::raw::Clock;
use crate::tokio::cleanup::clean_up;
use crate::tokio::driver::TokioDriver;
use crate::tokio::pool::{BorrowedRequestIds, ConnectionPool};
use crate::tokio::{Client, Lease, Link};

impl Client {
    /// Returns a handle of the queue `name`, which is the same queue as in `distdbctl queue`.
    ///
    /// # Errors
    ///
    /// Fails unless `name` has 1 to 256 bytes, and no slash or control character.
    pub fn queue(&self, name: &str) -> Result<Queue, Error> {
        let is_stopped = watch::Sender::new(false);
        Ok(Queue { keys: QueueKeys::named(name)?, client: self.clone(), is_stopped })
    }
}

/// A work queue, created by [`Client::queue`].
///
/// Each item is processed at least once, and by one worker at a time.
#[derive(Debug, Clone)]
pub struct Queue {
    keys: QueueKeys,
    client: Client,
    is_stopped: watch::Sender<bool>,
}

impl Queue {
    /// Takes the oldest free item, and waits for one if necessary, also through an outage.
    ///
    /// Returns `None` if no item has become free within [`Take::wait`]. If the cluster can't be
    /// reached at that time, this fails instead.
    ///
    /// A call that gets no item keeps its place in the line of idle workers for the client's next
    /// call, so a loop of limited waits writes nothing. Dropping the client gives the place up.
    ///
    /// Dropping the future leaves no item taken, and uses none of its tries.
    pub async fn take(&self, options: Take) -> Result<Option<QueueItem>, Error> {
        let mut taking = self.begin_taking(options)?;
        let job = taking.take.next(&mut taking.worker, options.wait).await;
        if let Some(place) = taking.take.detach_place(&mut taking.worker) {
            self.client.queue_places.keep(place, &self.client);
        }
        Ok(job?.map(|job| taking.item(job)))
    }

    fn begin_taking(&self, options: Take) -> Result<Taking, Error> {
        let client = &self.client;
        let mut take = options.worker(&self.keys, client.policy)?;
        if let Some(place) = client.queue_places.resume(&self.keys, options.wait) {
            take.resume_place(place);
        }
        let driver = TokioDriver::of(client);
        let ids = BorrowedRequestIds::of(Arc::clone(&client.pool));
        Ok(Taking { take, worker: Worker { driver, ids, watch_link: client.link(), lease: None } })
    }

    async fn add(&self, value: Value, once: Option<OnceId>) -> Result<String, Error> {
        queue::push(&mut TokioDriver::of(&self.client), &self.keys, value, once).await
    }
}

queue_methods!(TokioDriver, std::convert::identity, async; .await);

impl QueueItem {
    /// Waits until the item is lost, and returns the reason. This method is cancel safe.
    pub async fn lost(&self) -> Error {
        self.lease.lost().await
    }
}

/// One call of [`Queue::take`] or [`Queue::work`]. Dropping it undoes what the worker has begun.
struct Taking {
    take: queue::Take,
    worker: Worker,
}

impl Taking {
    /// Returns the guard of `job`, which gets the worker's lease.
    fn item(&mut self, job: Job) -> QueueItem {
        let lease = self.worker.lease.take().expect("an item has a lease");
        let client = &self.worker.driver.0;
        let driver = TokioDriver::of(client);
        let client = client.fenced(Fences::of_lease(lease.id()));
        QueueItem { job, lease, driver, client }
    }

    /// Undoes what the worker has begun, in the background. Returns that task, if there is one.
    fn withdraw(&mut self) -> Option<JoinHandle<()>> {
        let mut calls = self.take.withdrawal();
        self.take.on_withdrawn(&mut self.worker);
        calls.extend(self.worker.lease.take().map(Lease::into_revocation));
        clean_up(&self.worker.driver.0, calls)
    }
}

impl Drop for Taking {
    fn drop(&mut self) {
        self.withdraw();
    }
}

/// The connections and the lease of a [`Taking`].
struct Worker {
    driver: TokioDriver,
    ids: BorrowedRequestIds<Arc<ConnectionPool>>,
    watch_link: Link,
    lease: Option<Lease>,
}

impl TakeDriver for Worker {
    type Requests = TokioDriver;

    fn requests(&mut self) -> &mut TokioDriver {
        &mut self.driver
    }

    fn now(&self) -> Time {
        Clock::Monotonic.now()
    }

    fn lease_clock(&self) -> Time {
        Clock::Boot.now()
    }

    fn request_id(&mut self) -> Option<RequestTag> {
        Some(self.ids.1.next_id())
    }

    async fn adopt_lease(
        &mut self,
        lease: LeaseId,
        ttl: Duration,
        sent: Time,
    ) -> Result<(), Error> {
        self.lease = Some(Lease::adopt(&self.driver.0, lease, ttl, sent).await?);
        Ok(())
    }

    fn lease(&self) -> Option<LeaseId> {
        self.lease.as_ref().map(Lease::id)
    }

    async fn fresh_lease(&mut self, ttl: Duration) -> Result<LeaseId, Error> {
        let lease = match &mut self.lease {
            Some(lease) => lease,
            none => none.insert(self.driver.0.lease(ttl).await?),
        };
        lease.remaining().map(|_| lease.id())
    }

    async fn release(&mut self) {
        if let Some(lease) = self.lease.take() {
            let _ = lease.revoke().await; // If that fails, the lease expires by itself.
        }
    }

    fn abandon(&mut self) {
        self.lease = None;
    }

    async fn next_event(
        &mut self,
        watches: &mut Watches,
        until: Option<Time>,
    ) -> Result<Option<Event>, Error> {
        let event = self.watch_link.next(watches, Clock::Monotonic);
        let Some(until) = until else { return event.await.map(Some) };
        timeout_at(Clock::Monotonic.instant(until).into(), event).await.ok().transpose()
    }

    fn close_watches(&mut self) {
        self.watch_link = self.watch_link.another();
    }
}
