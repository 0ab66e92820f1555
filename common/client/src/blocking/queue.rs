//! Queues for the blocking client.

use std::sync::Mutex;
use std::time::Duration;

use distdb_protocol::client::Error;
use distdb_protocol::client::driver::{Driver, run_blocking};
use distdb_protocol::client::queue::{self, Job, QueueKeys, TakeDriver};
use distdb_protocol::client::watch::{Event, Watches};
use distdb_protocol::identity::LeaseId;
use distdb_protocol::ops::request::Call;
use distdb_protocol::time::Time;

use crate::blocking::driver::BlockingDriver;
use crate::blocking::{Client, Lease, UnixSocketNodeLink, lease, next_event};
use crate::key_value::to_value;
use crate::queue::{Take, to_once_id};
use crate::raw::Clock;
use crate::shared_methods::lock;

impl Client {
    /// Returns a handle of the queue `name`, which is the same queue as in `distdbctl queue`.
    ///
    /// # Errors
    ///
    /// Fails unless `name` has 1 to 256 bytes, and no slash or control character.
    pub fn queue(&self, name: &str) -> Result<Queue, Error> {
        Ok(Queue { keys: QueueKeys::named(name)?, driver: Mutex::new(BlockingDriver::of(self)) })
    }
}

/// A work queue, created by [`Client::queue`].
///
/// Each item is processed at least once, and by one worker at a time.
#[derive(Debug)]
pub struct Queue {
    keys: QueueKeys,
    driver: Mutex<BlockingDriver>,
}

impl Queue {
    /// Adds an item at the end, and returns its id.
    ///
    /// # Errors
    ///
    /// Fails once 90% of the cluster's quota is in use, because workers need the rest.
    pub fn push(&self, value: impl AsRef<[u8]>) -> Result<String, Error> {
        let value = to_value(value.as_ref())?;
        run_blocking(queue::push(&mut *lock(&self.driver), &self.keys, value, None))
    }

    /// Like [`Self::push`], but safe to repeat: for 24 hours, a push with the same `id` and `value`
    /// adds nothing, even after the item is done. The `id` has 1 to 256 bytes.
    ///
    /// # Errors
    ///
    /// Also fails if `id` was used for another value or queue. An error describes only its own
    /// attempt, so repeat the push until it succeeds.
    pub fn push_once(&self, id: &str, value: impl AsRef<[u8]>) -> Result<String, Error> {
        let value = to_value(value.as_ref())?;
        run_blocking(queue::push(
            &mut *lock(&self.driver),
            &self.keys,
            value,
            Some(to_once_id(id)?),
        ))
    }

    /// Takes the oldest free item, and waits for one if necessary, also through an outage.
    ///
    /// Returns `None` if no item has become free within [`Take::wait`]. If the cluster can't be
    /// reached at that time, this fails instead.
    pub fn take(&self, options: Take) -> Result<Option<QueueItem>, Error> {
        let driver = lock(&self.driver).another();
        let mut take = options.worker(&self.keys, driver.link.policy())?;
        let mut worker = Worker { watch_link: driver.link.another(), driver, lease: None };
        let job = run_blocking(take.next(&mut worker, options.wait));
        let Worker { mut driver, lease, .. } = worker;
        for request in take.withdrawal() {
            // If this fails, other workers overtake this one after a second or two.
            let _ = run_blocking(driver.send(Call::new(request)));
        }
        Ok(job?.map(|job| QueueItem { job, lease: lease.expect("an item has a lease"), driver }))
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
    driver: BlockingDriver,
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

    /// Blocks until the item is lost, and returns the reason; `None` after `timeout`.
    pub fn wait_lost(&self, timeout: Duration) -> Option<Error> {
        self.lease.wait_lost(timeout)
    }

    /// Removes the item from the queue.
    ///
    /// # Errors
    ///
    /// Fails if another worker has taken the item since, or if the cluster can't be reached for the
    /// lease's TTL. The item may then be processed again.
    pub fn complete(mut self) -> Result<(), Error> {
        let stored = run_blocking(self.job.complete(&mut self.driver));
        self.end(stored)
    }

    /// Frees the item for another try, after the delay of [`Take::retry_after`]. If this was its
    /// last try, the item moves to the queue `NAME.failed`.
    pub fn fail(mut self) -> Result<(), Error> {
        let stored = run_blocking(self.job.fail(&mut self.driver));
        self.end(stored)
    }

    /// Frees the item without counting this try, as when the program is told to stop.
    pub fn release(mut self) -> Result<(), Error> {
        let stored = run_blocking(self.job.release(&mut self.driver));
        self.end(stored)
    }

    fn end(self, stored: Result<(), Error>) -> Result<(), Error> {
        let _ = self.lease.revoke(); // If that fails, the lease expires by itself.
        stored
    }
}

/// The connections and the lease of one call of [`Queue::take`].
struct Worker {
    driver: BlockingDriver,
    watch_link: UnixSocketNodeLink,
    lease: Option<Lease>,
}

impl TakeDriver for Worker {
    type Requests = BlockingDriver;

    fn requests(&mut self) -> &mut BlockingDriver {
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
            none => none.insert(lease::grant(self.driver.link.another(), ttl)?),
        };
        lease.remaining().map(|_| lease.id())
    }

    async fn release(&mut self) {
        if let Some(lease) = self.lease.take() {
            let _ = lease.revoke(); // If that fails, the lease expires by itself.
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
        next_event(&mut self.watch_link, watches, until.map(|at| Clock::Monotonic.instant(at)))
    }

    fn close_watches(&mut self) {
        self.watch_link = self.watch_link.another();
    }
}
