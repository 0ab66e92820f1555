//! Queues for the blocking client.

use std::sync::Mutex;
use std::time::Duration;

use distdb_protocol::client::Error;
use distdb_protocol::client::driver::{Driver, run_blocking};
use distdb_protocol::client::queue::{self, Job, QueueKeys, TakeDriver};
use distdb_protocol::client::watch::{Event, Watches};
use distdb_protocol::identity::LeaseId;
use distdb_protocol::ops::fences::Fences;
use distdb_protocol::ops::request::OnceId;
use distdb_protocol::time::Time;
use distdb_protocol::value::Value;
use serde::de::IgnoredAny;

use crate::blocking::driver::BlockingDriver;
use crate::blocking::{Client, Lease, UnixSocketNodeLink, lease, next_event};
use crate::key_value::to_value;
use crate::queue::{Take, queue_methods, to_once_id};
use crate::raw::Clock;
use crate::shared_methods::lock;

impl Client {
    /// Returns a handle of the queue `name`, which is the same queue as in `distdbctl queue`.
    ///
    /// # Errors
    ///
    /// Fails unless `name` has 1 to 256 bytes, and no slash or control character.
    pub fn queue(&self, name: &str) -> Result<Queue, Error> {
        let driver = Mutex::new(BlockingDriver::of(self));
        Ok(Queue { keys: QueueKeys::named(name)?, driver, client: self.fenced(Fences::default()) })
    }
}

/// A work queue, created by [`Client::queue`].
///
/// Each item is processed at least once, and by one worker at a time.
#[derive(Debug)]
pub struct Queue {
    keys: QueueKeys,
    driver: Mutex<BlockingDriver>,
    /// The origin of the items' clients. It never connects.
    client: Client,
}

impl Queue {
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
            let _ = run_blocking(driver.conclude::<IgnoredAny>(request, Duration::ZERO));
        }
        let Some(job) = job? else { return Ok(None) };
        let lease = lease.expect("an item has a lease");
        let client = self.client.fenced(Fences::of_lease(lease.id()));
        Ok(Some(QueueItem { job, lease, driver, client }))
    }

    fn add(&self, value: Value, once: Option<OnceId>) -> Result<String, Error> {
        run_blocking(queue::push(&mut *lock(&self.driver), &self.keys, value, once))
    }
}

queue_methods!(BlockingDriver, run_blocking, ;);

impl QueueItem {
    /// Blocks until the item is lost, and returns the reason; `None` after `timeout`.
    pub fn wait_lost(&self, timeout: Duration) -> Option<Error> {
        self.lease.wait_lost(timeout)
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
