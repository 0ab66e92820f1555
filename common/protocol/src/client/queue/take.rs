//! A queue's worker: it waits for items, and claims them under a lease that ends when it is idle.

use std::time::Duration;

use serde::de::IgnoredAny;

use crate::client::driver::{Driver, call};
use crate::client::queue::QueueKeys;
use crate::client::queue::assignment::QueueItemsAndWaiters;
use crate::client::queue::idle_worker::IdleQueueWorker;
use crate::client::queue::job::{ItemClaim, Job, JobOptions};
use crate::client::queue::kept_places::Place;
use crate::client::queue::position::IdleWorkerAction;
use crate::client::watch::{Event, Watches};
use crate::client::{Error, Policy};
use crate::identity::LeaseId;
use crate::key::Key;
use crate::ops::keys::Put;
use crate::ops::request::Request;
use crate::ops::txn::Txn;
use crate::time::Time;
use crate::value::Value;

/// What [`Take`] needs besides requests: a clock, at most one lease, and a connection for a watch.
#[expect(async_fn_in_trait, reason = "a driver's future is `Send` if its own type is")]
pub trait TakeDriver {
    type Requests: Driver;

    /// Returns the driver of the worker's requests.
    fn requests(&mut self) -> &mut Self::Requests;

    /// Returns the time on the clock that [`Self::next_event`] uses.
    fn now(&self) -> Time;

    /// Returns the worker's lease, if it has one.
    fn lease(&self) -> Option<LeaseId>;

    /// Returns the worker's lease once enough of it is left to start work. Acquires one with `ttl`
    /// if there is none.
    async fn fresh_lease(&mut self, ttl: Duration) -> Result<LeaseId, Error>;

    /// Revokes the worker's lease, if it has one. That deletes its ticket, and frees its item.
    async fn release(&mut self);

    /// Like [`Self::release`] for a lease that is presumed lost, without waiting for the cluster.
    fn abandon(&mut self);

    /// Runs `watches` until their next event. Returns `None` once `until` is reached, or the worker
    /// is interrupted.
    async fn next_event(
        &mut self,
        watches: &mut Watches,
        until: Option<Time>,
    ) -> Result<Option<Event>, Error>;

    /// Closes the connection of [`Self::next_event`], which ends its watches.
    fn close_watches(&mut self);

    /// Returns whether the worker must stop looking for an item, as after a signal.
    fn is_interrupted(&self) -> bool {
        false
    }

    /// Informs the user. An error ends the wait for an item.
    fn report(&mut self, _notice: Notice<'_>) -> Result<(), Error> {
        Ok(())
    }
}

/// Something that has happened while a worker looked for an item.
#[derive(Debug)]
pub enum Notice<'a> {
    /// A request or the watch has failed, and will be repeated.
    Outage(&'a Error),
    /// The queue could be read.
    Reachable,
    /// The item with this id had no tries left, and was moved to the queue `NAME.failed`.
    Moved(&'a str),
}

/// The state of a queue's worker.
///
/// Invariant: wherever [`Self::next`] is suspended, [`Self::withdrawal`] and the end of the lease
/// undo all that the worker holds.
#[derive(Debug)]
pub struct Take {
    queue: QueueKeys,
    options: JobOptions,
    /// What the worker's keys show as their owner.
    worker: Value,
    idle: IdleQueueWorker,
    /// The claim that may have been applied, but whose item the caller has not got yet.
    claim: Option<ItemClaim>,
    prefers_least_tried: bool,
}

/// The result of reading the queue once and acting on it.
enum QueuePollOutcome {
    Claimed(Job),
    LookAgain,
    NoneFree,
}

impl Take {
    /// Creates a worker of `queue`, which others see as `worker`. `id` must be random.
    pub fn new(
        queue: QueueKeys,
        options: JobOptions,
        worker: Value,
        id: u64,
        policy: Policy,
    ) -> Self {
        let idle = IdleQueueWorker::new(queue.clone(), id, policy);
        Self { queue, options, worker, idle, claim: None, prefers_least_tried: false }
    }

    /// Claims the next item, waiting through outages. Returns `None` if the worker is interrupted,
    /// or if no item has become free within `wait`, which may be zero.
    pub async fn next(
        &mut self,
        driver: &mut impl TakeDriver,
        wait: Option<Duration>,
    ) -> Result<Option<Job>, Error> {
        let no_wait = wait == Some(Duration::ZERO);
        let give_up_at = wait.map(|wait| driver.now() + wait);
        loop {
            let claimed = self.claim(driver, no_wait).await;
            match &claimed {
                Ok(_) => driver.report(Notice::Reachable)?,
                Err(_) => driver.abandon(),
            }
            if no_wait || matches!(claimed, Ok(Some(_))) {
                return claimed;
            }
            let mut outage = claimed.err();
            loop {
                if let Some(error) = &outage {
                    self.idle.rest_after(driver, error)?;
                    driver.report(Notice::Outage(error))?;
                }
                match self.idle.wait(driver, give_up_at).await {
                    Ok(()) => break,
                    Err(error) => outage = Some(error),
                }
            }
            if driver.is_interrupted() {
                return Ok(None);
            }
            if give_up_at.is_some_and(|at| driver.now() >= at) {
                return outage.map_or(Ok(None), Err);
            }
        }
    }

    /// Makes the worker's next item the one with the fewest tries, rather than the oldest. That
    /// helps after repeated failures, in case they came from a few bad items.
    pub fn prefer_least_tried(&mut self) {
        self.prefers_least_tried = true;
    }

    /// Stops waiting, and returns the worker's place in the line of idle workers, if it has one.
    /// The place stays in the line, and [`Self::withdrawal`] no longer removes it.
    pub fn detach_place(&mut self, driver: &mut impl TakeDriver) -> Option<Place> {
        self.idle.detach_place(driver)
    }

    /// Makes a new worker continue in `place`, which an earlier worker of its queue has detached.
    pub fn resume_place(&mut self, place: Place) {
        self.idle.resume_place(place);
    }

    /// Returns the requests to send, in this order and before its lease is revoked, when the worker
    /// stops. They remove it from the line of idle workers, and undo an unfinished claim.
    pub fn withdrawal(&self) -> Vec<Request> {
        self.claim.iter().map(ItemClaim::withdrawal).chain(self.idle.removal(Vec::new())).collect()
    }

    /// Records that the requests of [`Self::withdrawal`] were sent.
    pub fn on_withdrawn(&mut self, driver: &mut impl TakeDriver) {
        self.claim = None;
        self.idle.on_removed(driver);
    }

    /// Claims an item without waiting. If none is free, the worker becomes idle, unless `no_wait`.
    async fn claim(
        &mut self,
        driver: &mut impl TakeDriver,
        no_wait: bool,
    ) -> Result<Option<Job>, Error> {
        let mut move_error = None;
        while !driver.is_interrupted() {
            let outcome = self.step(driver, no_wait, &mut move_error).await;
            self.claim = None;
            match outcome {
                Ok(QueuePollOutcome::Claimed(job)) => return Ok(Some(job)),
                Ok(QueuePollOutcome::LookAgain) => {}
                Ok(QueuePollOutcome::NoneFree) => return move_error.map_or(Ok(None), Err),
                Err(error) if error.is_lease_over() => driver.abandon(),
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    /// Reads the queue, and takes the next step towards claiming an item.
    ///
    /// An item that has no tries left is moved to the queue `NAME.failed`. If that fails, the error
    /// is stored in `move_error` rather than returned, so that the worker can go on to the next
    /// item.
    async fn step(
        &mut self,
        driver: &mut impl TakeDriver,
        no_wait: bool,
        move_error: &mut Option<Error>,
    ) -> Result<QueuePollOutcome, Error> {
        let view = QueueItemsAndWaiters::read(driver.requests(), &self.queue).await?;
        if let Some(lease) = driver.lease()
            && let Some(mut item) = view.assigned_to(&self.queue.ticket(lease))
        {
            if self.prefers_least_tried {
                item = view.least_tried(driver.requests(), &self.queue, &item).await?;
            }
            let id = self.queue.id(&item).to_owned();
            let claim =
                self.claim.insert(ItemClaim { queue: self.queue.clone(), id, lease }).clone();
            let claimed = claim.send(driver.requests(), self.worker.clone(), self.options).await?;
            let Some(job) = claimed else { return Ok(QueuePollOutcome::LookAgain) };
            if !job.is_exhausted() {
                self.prefers_least_tried = false;
                driver.fresh_lease(self.options.ttl).await?;
                return Ok(QueuePollOutcome::Claimed(job));
            }
            match job.fail(driver.requests()).await {
                Ok(()) => driver.report(Notice::Moved(&job.id))?,
                Err(error) => *move_error = Some(error).filter(|error| !error.is_lease_over()),
            }
            return Ok(QueuePollOutcome::LookAgain);
        }
        let ahead = match self.idle.plan(&view, driver.now()) {
            IdleWorkerAction::Take { overtaken } => {
                self.draw_ticket(driver, overtaken).await?;
                return Ok(QueuePollOutcome::LookAgain);
            }
            IdleWorkerAction::WatchQueue => None,
            IdleWorkerAction::WatchAhead(key, until) => Some((key, until)),
        };
        if no_wait || move_error.is_some() {
            return Ok(QueuePollOutcome::NoneFree);
        }
        driver.release().await;
        if self.idle.join(driver, &view, self.worker.clone()).await? {
            return Ok(QueuePollOutcome::LookAgain);
        }
        self.idle.watch(driver, view, ahead);
        Ok(QueuePollOutcome::NoneFree)
    }

    async fn draw_ticket(
        &mut self,
        driver: &mut impl TakeDriver,
        overtaken: Vec<Key>,
    ) -> Result<(), Error> {
        let lease = driver.fresh_lease(self.options.ttl).await?;
        let put = Put::new(self.queue.ticket(lease), self.worker.clone());
        let mut then = self.idle.removal(overtaken);
        then.push(Request::Put(Put { lease: Some(lease), ..put }));
        call::<IgnoredAny>(driver.requests(), Request::Txn(Txn { then, ..Txn::new() })).await?;
        self.idle.on_removed(driver);
        Ok(())
    }
}
