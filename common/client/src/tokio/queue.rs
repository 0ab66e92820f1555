//! Queues for the tokio client.

use std::time::Duration;

use distdb_protocol::client::Error;
use distdb_protocol::client::driver::Driver;
use distdb_protocol::client::queue::{self, Job, QueueKeys, TakeDriver};
use distdb_protocol::client::watch::{Event, Watches};
use distdb_protocol::identity::LeaseId;
use distdb_protocol::ops::request::Call;
use distdb_protocol::time::Time;
use tokio::time::timeout_at;

use crate::key_value::to_value;
use crate::queue::{Take, to_once_id};
use crate::raw::Clock;
use crate::tokio::driver::TokioDriver;
use crate::tokio::lease::clean_up;
use crate::tokio::{Client, Lease, Link};

impl Client {
    /// Returns a handle of the queue `name`, which is the same queue as in `distdbctl queue`.
    ///
    /// # Errors
    ///
    /// Fails unless `name` has 1 to 256 bytes, and no slash or control character.
    pub fn queue(&self, name: &str) -> Result<Queue, Error> {
        Ok(Queue { keys: QueueKeys::named(name)?, client: self.clone() })
    }
}

/// A work queue, created by [`Client::queue`].
///
/// Each item is processed at least once, and by one worker at a time.
#[derive(Debug, Clone)]
pub struct Queue {
    keys: QueueKeys,
    client: Client,
}

impl Queue {
    /// Adds an item at the end, and returns its id.
    ///
    /// # Errors
    ///
    /// Fails once 90% of the cluster's quota is in use, because workers need the rest.
    pub async fn push(&self, value: impl AsRef<[u8]>) -> Result<String, Error> {
        let value = to_value(value.as_ref())?;
        queue::push(&mut TokioDriver(self.client.clone()), &self.keys, value, None).await
    }

    /// Like [`Self::push`], but safe to repeat: for 24 hours, a push with the same `id` and `value`
    /// adds nothing, even after the item is done. The `id` has 1 to 256 bytes.
    ///
    /// # Errors
    ///
    /// Also fails if `id` was used for another value or queue. An error describes only its own
    /// attempt, so repeat the push until it succeeds.
    pub async fn push_once(&self, id: &str, value: impl AsRef<[u8]>) -> Result<String, Error> {
        let value = to_value(value.as_ref())?;
        queue::push(&mut TokioDriver(self.client.clone()), &self.keys, value, Some(to_once_id(id)?))
            .await
    }

    /// Takes the oldest free item, and waits for one if necessary, also through an outage.
    ///
    /// Returns `None` if no item has become free within [`Take::wait`]. If the cluster can't be
    /// reached at that time, this fails instead.
    ///
    /// Dropping the future leaves no item taken, and uses none of its tries.
    pub async fn take(&self, options: Take) -> Result<Option<QueueItem>, Error> {
        let client = &self.client;
        let driver = TokioDriver(client.clone());
        let mut taking = Taking {
            take: options.worker(&self.keys, client.policy)?,
            worker: Worker { driver, watch_link: client.link(), lease: None },
        };
        let Some(job) = taking.take.next(&mut taking.worker, options.wait).await? else {
            // Leave the line of idle workers now, or the caller's next call would wait behind this.
            for request in taking.take.withdrawal() {
                let _ = taking.worker.driver.send(Call::new(request)).await;
            }
            taking.take.on_withdrawn(&mut taking.worker);
            return Ok(None);
        };
        let lease = taking.worker.lease.take().expect("an item has a lease");
        Ok(Some(QueueItem { job, lease, driver: TokioDriver(client.clone()) }))
    }
}

/// An item that this process has taken, created by [`Queue::take`].
///
/// Dropping the guard frees the item, and uses one of its tries, as a crash would. The item is held
/// under a [`Lease`]; if that is lost, another worker may take the item.
#[derive(Debug)]
#[must_use = "the item counts as done only after `complete`"]
pub struct QueueItem {
    job: Job,
    lease: Lease,
    driver: TokioDriver,
}

impl QueueItem {
    /// Returns the id that the item got when it was pushed.
    pub fn id(&self) -> &str {
        &self.job.id
    }

    /// Returns the item's value.
    pub fn value(&self) -> &[u8] {
        self.job.value.as_bytes()
    }

    /// Returns the value as a string, or `None` if it is not valid UTF-8.
    pub fn text(&self) -> Option<&str> {
        std::str::from_utf8(self.value()).ok()
    }

    /// Returns the number of this try, counting from 1.
    pub fn attempt(&self) -> u32 {
        u32::try_from(self.job.attempt).unwrap_or(1)
    }

    /// Returns the lease under which the item is held.
    pub fn lease(&self) -> &Lease {
        &self.lease
    }

    /// Fails if the item may have been lost. The check is local, and sends no request.
    pub fn check(&self) -> Result<(), Error> {
        self.lease.remaining().map(drop)
    }

    /// Waits until the item is lost, and returns the reason. This method is cancel safe.
    pub async fn lost(&self) -> Error {
        self.lease.lost().await
    }

    /// Removes the item from the queue.
    ///
    /// # Errors
    ///
    /// Fails if another worker has taken the item since, or if the cluster can't be reached for the
    /// lease's TTL. The item may then be processed again.
    pub async fn complete(mut self) -> Result<(), Error> {
        let stored = self.job.complete(&mut self.driver).await;
        self.end(stored).await
    }

    /// Frees the item for another try, after the delay of [`Take::retry_after`]. If this was its
    /// last try, the item moves to the queue `NAME.failed`.
    pub async fn fail(mut self) -> Result<(), Error> {
        let stored = self.job.fail(&mut self.driver).await;
        self.end(stored).await
    }

    /// Frees the item without counting this try, as when the program is told to stop.
    pub async fn release(mut self) -> Result<(), Error> {
        let stored = self.job.release(&mut self.driver).await;
        self.end(stored).await
    }

    async fn end(self, stored: Result<(), Error>) -> Result<(), Error> {
        let _ = self.lease.revoke().await; // If that fails, the lease expires by itself.
        stored
    }
}

/// One call of [`Queue::take`]. Dropping it undoes what the worker has begun.
struct Taking {
    take: queue::Take,
    worker: Worker,
}

impl Drop for Taking {
    fn drop(&mut self) {
        let mut requests = self.take.withdrawal();
        requests.extend(self.worker.lease.take().map(Lease::into_revocation));
        clean_up(&self.worker.driver.0, requests);
    }
}

/// The connections and the lease of one call of [`Queue::take`].
struct Worker {
    driver: TokioDriver,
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
