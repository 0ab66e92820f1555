//! Queues for the blocking client.

mod place;
mod stop;
mod work;

pub(super) use place::QueuePlaces;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use distdb_protocol::client::driver::run_blocking;
use distdb_protocol::client::queue::{self, Job, LEAVE_MAX, QueueKeys, TakeDriver};
use distdb_protocol::client::watch::{Event, Watches};
use distdb_protocol::client::{Error, Machine};
use distdb_protocol::identity::LeaseId;
use distdb_protocol::ops::fences::Fences;
use distdb_protocol::ops::request::{OnceId, RequestTag};
use distdb_protocol::time::Time;
use distdb_protocol::value::Value;

use crate::blocking::driver::BlockingDriver;
use crate::blocking::queue::stop::StopFlag;
use crate::blocking::{Client, Lease, UnixSocketNodeLink, lease, wait_for};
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
        let client = self.fenced(Fences::default());
        Ok(Queue { keys: QueueKeys::named(name)?, driver, client, stop: Arc::default() })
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
    stop: Arc<StopFlag>,
}

impl Queue {
    /// Takes the oldest free item, and waits for one if necessary, also through an outage.
    ///
    /// Returns `None` if no item has become free within [`Take::wait`]. If the cluster can't be
    /// reached at that time, this fails instead.
    ///
    /// A call that gets no item keeps its place in the line of idle workers for the client's next
    /// call, so a loop of limited waits writes nothing. Dropping the client gives the place up.
    pub fn take(&self, options: Take) -> Result<Option<QueueItem>, Error> {
        let mut taking = self.begin_taking(options, Arc::default())?;
        let job = run_blocking(taking.take.next(&mut taking.worker, options.wait));
        if let Some(place) = taking.take.detach_place(&mut taking.worker) {
            self.client.queue_places.keep(place, taking.worker.driver.link.another());
        }
        Ok(job?.map(|job| self.item(job, &mut taking.worker)))
    }

    fn begin_taking(&self, options: Take, stop: Arc<StopFlag>) -> Result<Taking, Error> {
        let driver = lock(&self.driver).another();
        let mut take = options.worker(&self.keys, driver.link.policy())?;
        if let Some(place) = self.client.queue_places.resume(&self.keys, options.wait) {
            take.resume_place(place);
        }
        let worker = Worker { watch_link: driver.link.another(), driver, lease: None, stop };
        Ok(Taking { take, worker })
    }

    /// Returns the guard of `job`, which gets the lease and the open connection of `worker`.
    fn item(&self, job: Job, worker: &mut Worker) -> QueueItem {
        let lease = worker.lease.take().expect("an item has a lease");
        let unconnected = worker.driver.another();
        let driver = std::mem::replace(&mut worker.driver, unconnected);
        let client = self.client.fenced(Fences::of_lease(lease.id()));
        QueueItem { job, lease, driver, client }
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

/// One call of [`Queue::take`] or [`Queue::work`]. Dropping it undoes what the worker has begun.
struct Taking {
    take: queue::Take,
    worker: Worker,
}

impl Drop for Taking {
    fn drop(&mut self) {
        let link = &mut self.worker.driver.link;
        for call in self.take.withdrawal() {
            // A call with a request id is a take that has already waited for the whole timeout.
            let timeout = if call.tag.is_some() { LEAVE_MAX } else { link.policy().timeout };
            // If this fails, other workers overtake this one after a second or two.
            link.withdraw_from_queue(call, timeout);
        }
    }
}

/// The connections and the lease of a [`Taking`].
struct Worker {
    driver: BlockingDriver,
    watch_link: UnixSocketNodeLink,
    lease: Option<Lease>,
    stop: Arc<StopFlag>,
}

impl TakeDriver for Worker {
    type Requests = BlockingDriver;

    fn requests(&mut self) -> &mut BlockingDriver {
        &mut self.driver
    }

    fn now(&self) -> Time {
        Clock::Monotonic.now()
    }

    fn lease_clock(&self) -> Time {
        Clock::Boot.now()
    }

    fn request_id(&mut self) -> Option<RequestTag> {
        Some(self.driver.link.next_request_id())
    }

    async fn adopt_lease(
        &mut self,
        lease: LeaseId,
        ttl: Duration,
        sent: Time,
    ) -> Result<(), Error> {
        self.lease = Some(Lease::adopt(self.driver.link.another(), lease, ttl, sent)?);
        Ok(())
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
        let clock = Clock::Monotonic;
        while !self.is_interrupted() {
            let event = self.watch_link.turn(watches, clock)?;
            if event.is_some() || until.is_some_and(|until| clock.now() >= until) {
                return Ok(event);
            }
            let wake_at = watches.wake_at().into_iter().chain(until).min();
            let fds = [self.watch_link.as_fd(), self.stop.as_fd()];
            wait_for(fds, wake_at.map(|at| clock.instant(at)));
        }
        Ok(None)
    }

    fn close_watches(&mut self) {
        self.watch_link = self.watch_link.another();
    }

    fn is_interrupted(&self) -> bool {
        self.stop.is_set()
    }
}
