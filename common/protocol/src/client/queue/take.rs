//! A queue's worker: it takes a free item, or waits for one in the line of idle workers.

use std::time::Duration;

use serde::de::IgnoredAny;

use crate::client::driver::{Driver, call};
use crate::client::queue::assignment::QueueItemsAndWaiters;
use crate::client::queue::before_finalize::{self, TicketClaim, ticket};
use crate::client::queue::idle_worker::IdleQueueWorker;
use crate::client::queue::job::{Job, JobOptions, LeaseState};
use crate::client::queue::kept_places::Place;
use crate::client::queue::position::IdleWorkerAction;
use crate::client::queue::take_needs;
use crate::client::watch::{Event, Watches};
use crate::client::{Error, Patience, Policy, decode};
use crate::identity::LeaseId;
use crate::key::Key;
use crate::ops::failure::ErrorCode;
use crate::ops::keys::Put;
use crate::ops::locks::NamedLease;
use crate::ops::queue::{ItemOutcome, QueueFinish, QueueKeys, QueueTake, Taken, TakenItem};
use crate::ops::request::{Call, Request, RequestTag};
use crate::ops::txn::Txn;
use crate::time::{Time, millis};
use crate::value::Value;

/// What [`Take`] needs besides requests: a clock, at most one lease, and a connection for a watch.
#[expect(async_fn_in_trait, reason = "a driver's future is `Send` if its own type is")]
pub trait TakeDriver {
    type Requests: Driver;

    /// Returns the driver of the worker's requests.
    fn requests(&mut self) -> &mut Self::Requests;

    /// Returns the time on the clock that [`Self::next_event`] uses.
    fn now(&self) -> Time;

    /// Returns the time on the clock by which leases are renewed.
    fn lease_clock(&self) -> Time;

    /// Returns a new request id, with which the worker can repeat a `queue_take` that gets no
    /// answer. Without an id, the item of such a request loses a try.
    fn request_id(&mut self) -> Option<RequestTag> {
        None
    }

    /// Makes `lease` the worker's lease, and returns once enough of its `ttl` is left to start work.
    /// Its request was first sent at `sent`, by [`Self::lease_clock`].
    async fn adopt_lease(&mut self, lease: LeaseId, ttl: Duration, sent: Time)
    -> Result<(), Error>;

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
    policy: Policy,
    idle: IdleQueueWorker,
    /// The `queue_take` that may have been applied, but whose item the caller has not got yet, and
    /// the time of the lease clock at which it was first sent.
    open_take: Option<(Call, Time)>,
    /// The claim that is in flight in a cluster at version 6.
    claim: Option<TicketClaim>,
    /// The leases of items that have no tries left, but could not be moved. They keep these items
    /// out of the way while the worker looks for another.
    unmoved: Vec<LeaseId>,
    prefers_least_tried: bool,
}

/// What a worker has learned while it looks for an item.
#[derive(Default)]
struct Search {
    /// Whether the cluster has refused `queue_take`. Each search asks again, so that a running
    /// worker notices `upgrade finalize`.
    uses_tickets: bool,
    has_found_nothing: bool,
    /// Why an item without tries left could not be moved to the queue `NAME.failed`. It is reported
    /// only if there is no other item.
    move_error: Option<Error>,
}

/// The result of one step of a [`Search`].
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
        Self {
            queue,
            options,
            worker,
            policy,
            idle,
            open_take: None,
            claim: None,
            unmoved: Vec::new(),
            prefers_least_tried: false,
        }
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

    /// Returns the calls to send, in this order and before its lease is revoked, when the worker
    /// stops. They undo an unfinished claim, and remove the worker from the line of idle workers.
    /// Pass each answer to [`return_of_item`].
    pub fn withdrawal(&self) -> Vec<Call> {
        let claim = self.claim.iter().map(TicketClaim::withdrawal);
        let unmoved =
            self.unmoved.iter().map(|lease| Request::LeaseRevoke(NamedLease::new(*lease)));
        let requests = claim.chain(unmoved).chain(self.idle.removal(&[]));
        let open_take = self.open_take.iter().map(|(call, _)| call.clone());
        open_take.chain(requests.map(Call::new)).collect()
    }

    /// Records that the calls of [`Self::withdrawal`] were sent.
    pub fn on_withdrawn(&mut self, driver: &mut impl TakeDriver) {
        self.open_take = None;
        self.claim = None;
        self.unmoved.clear();
        self.idle.on_removed(driver);
    }

    /// Claims an item without waiting. If none is free, the worker becomes idle, unless `no_wait`.
    async fn claim(
        &mut self,
        driver: &mut impl TakeDriver,
        no_wait: bool,
    ) -> Result<Option<Job>, Error> {
        self.unmoved.clear();
        let mut search = Search::default();
        while !driver.is_interrupted() {
            let is_repeat = self.open_take.is_some();
            let outcome = self.step(driver, no_wait, &mut search).await;
            let is_unanswered = outcome.as_ref().is_err_and(|error| self.is_outage(error));
            if !is_unanswered {
                self.open_take = None;
            }
            self.claim = None;
            match outcome {
                Ok(QueuePollOutcome::Claimed(job)) => return Ok(Some(job)),
                Ok(QueuePollOutcome::LookAgain) => {}
                Ok(QueuePollOutcome::NoneFree) => return search.move_error.map_or(Ok(None), Err),
                Err(error) if error.is_lease_over() => driver.abandon(),
                Err(error) if !search.uses_tickets && before_finalize::is_needed_after(&error) => {
                    search.uses_tickets = true;
                }
                // The cluster may have forgotten the old request id, so try a new one.
                Err(_) if is_repeat && !is_unanswered => {}
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    /// Returns whether a request that has failed with `error` is worth repeating under its id.
    /// `overloaded` can be the request's stored outcome, which a repeat would get again.
    fn is_outage(&self, error: &Error) -> bool {
        self.policy.may_pass(error, Patience::Lasting)
            && error.code() != Some(ErrorCode::Overloaded)
    }

    /// Takes the next step towards claiming an item.
    async fn step(
        &mut self,
        driver: &mut impl TakeDriver,
        no_wait: bool,
        search: &mut Search,
    ) -> Result<QueuePollOutcome, Error> {
        if self.open_take.is_some() {
            return self.take(driver, &[], search).await;
        }
        let must_end = no_wait || search.move_error.is_some();
        if !search.uses_tickets && !self.idle.is_in_line() {
            // A worker that is not idle may take any free item, so it need not read the queue.
            if !search.has_found_nothing {
                return self.take(driver, &[], search).await;
            }
            if must_end {
                return Ok(QueuePollOutcome::NoneFree);
            }
        }
        let view = QueueItemsAndWaiters::read(driver.requests(), &self.queue).await?;
        if let Some(lease) = driver.lease()
            && let Some(item) = view.assigned_to(&ticket(&self.queue, lease))
        {
            return self.claim_with_ticket(driver, &view, item, lease, search).await;
        }
        let ahead = match self.idle.plan(&view, driver.now()) {
            IdleWorkerAction::Take { overtaken } if search.uses_tickets => {
                self.draw_ticket(driver, &overtaken).await?;
                return Ok(QueuePollOutcome::LookAgain);
            }
            IdleWorkerAction::Take { overtaken } => {
                return self.take(driver, &overtaken, search).await;
            }
            IdleWorkerAction::WatchQueue => None,
            IdleWorkerAction::WatchAhead(key, until) => Some((key, until)),
        };
        if must_end {
            return Ok(QueuePollOutcome::NoneFree);
        }
        driver.release().await;
        if self.idle.join(driver, &view, self.worker.clone()).await? {
            return Ok(QueuePollOutcome::LookAgain);
        }
        self.idle.watch(driver, view, ahead);
        Ok(QueuePollOutcome::NoneFree)
    }

    /// Sends a `queue_take`, or repeats the one that has no answer yet. If that gets an item, this
    /// worker and the `overtaken` ones leave the line of idle workers.
    async fn take(
        &mut self,
        driver: &mut impl TakeDriver,
        overtaken: &[Key],
        search: &mut Search,
    ) -> Result<QueuePollOutcome, Error> {
        let (call, sent) = match self.open_take.take() {
            Some(open_take) => open_take,
            None => {
                let call = Call::new(self.take_request(overtaken)).needing(take_needs(&self.queue));
                (Call { tag: driver.request_id(), ..call }, driver.lease_clock())
            }
        };
        self.open_take = call.tag.is_some().then(|| (call.clone(), sent));
        let taken: Taken = decode::result(&driver.requests().send(call).await?)?;
        search.has_found_nothing = taken.item.is_none();
        let Some(item) = taken.item else { return Ok(QueuePollOutcome::LookAgain) };
        self.idle.on_removed(driver);
        let mut job = Job::new(item, self.queue.clone(), self.options, LeaseState::OfItem)?;
        if job.is_exhausted() {
            self.give_up(driver, &mut job, search).await?;
            self.unmoved.extend((!job.has_ended_lease()).then(|| job.lease()));
            return Ok(QueuePollOutcome::LookAgain);
        }
        // The worker may still have a lease from before `upgrade finalize`.
        driver.release().await;
        if let Err(error) = driver.adopt_lease(job.lease(), self.options.ttl, sent).await {
            if error.is_lease_over() {
                // The work has not begun, so give the try back, unless the item has passed on.
                let _ = job.release(driver.requests()).await;
            }
            return Err(error);
        }
        self.prefers_least_tried = false;
        Ok(QueuePollOutcome::Claimed(job))
    }

    fn take_request(&self, overtaken: &[Key]) -> Request {
        let mut take = QueueTake::new(self.queue.clone(), millis(self.options.ttl));
        take.worker = self.worker.clone();
        take.least_tried = self.prefers_least_tried;
        take.woken =
            self.idle.leaving(overtaken).map(|key| self.queue.id(key).to_owned()).collect();
        Request::QueueTake(take)
    }

    /// Moves an item that has no tries left to the queue `NAME.failed`.
    async fn give_up(
        &self,
        driver: &mut impl TakeDriver,
        job: &mut Job,
        search: &mut Search,
    ) -> Result<(), Error> {
        match job.fail(driver.requests()).await {
            Ok(()) => driver.report(Notice::Moved(&job.id))?,
            Err(error) => search.move_error = Some(error).filter(|error| !error.is_lease_over()),
        }
        Ok(())
    }

    /// Claims `item`, which `view` assigns to the ticket of `lease`, or the least tried item.
    async fn claim_with_ticket(
        &mut self,
        driver: &mut impl TakeDriver,
        view: &QueueItemsAndWaiters,
        mut item: Key,
        lease: LeaseId,
        search: &mut Search,
    ) -> Result<QueuePollOutcome, Error> {
        if self.prefers_least_tried {
            item = view.least_tried(driver.requests(), &self.queue, &item).await?;
        }
        let id = self.queue.id(&item).to_owned();
        let claim = self.claim.insert(TicketClaim { queue: self.queue.clone(), id, lease }).clone();
        let Some(item) = claim.send(driver.requests(), self.worker.clone()).await? else {
            return Ok(QueuePollOutcome::LookAgain);
        };
        let mut job = Job::new(item, self.queue.clone(), self.options, LeaseState::OfWorker)?;
        if job.is_exhausted() {
            self.give_up(driver, &mut job, search).await?;
            return Ok(QueuePollOutcome::LookAgain);
        }
        self.prefers_least_tried = false;
        driver.fresh_lease(self.options.ttl).await?;
        Ok(QueuePollOutcome::Claimed(job))
    }

    async fn draw_ticket(
        &mut self,
        driver: &mut impl TakeDriver,
        overtaken: &[Key],
    ) -> Result<(), Error> {
        let lease = driver.fresh_lease(self.options.ttl).await?;
        let put = Put::new(ticket(&self.queue, lease), self.worker.clone());
        let mut then = self.idle.removal(overtaken);
        then.push(Request::Put(Put { lease: Some(lease), ..put }));
        call::<IgnoredAny>(driver.requests(), Request::Txn(Txn { then, ..Txn::new() })).await?;
        self.idle.on_removed(driver);
        Ok(())
    }
}

/// If `answer` has an item for `request`, a call of [`Take::withdrawal`], returns the request that
/// gives the item back without using a try.
pub fn return_of_item(request: &Request, answer: &[u8]) -> Option<Request> {
    let Request::QueueTake(take) = request else { return None };
    let TakenItem { id, lease, revision, .. } = decode::result::<Taken>(answer).ok()?.item?;
    let finish = QueueFinish::new(take.queue.clone(), id, lease, revision)
        .with_outcome(ItemOutcome::Returned);
    Some(Request::QueueFinish(finish))
}
