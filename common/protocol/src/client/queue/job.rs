//! A queue item that a worker has claimed. The worker holds it under a lease, as it would a lock.

use std::time::Duration;

use crate::client::Error;
use crate::client::driver::{Driver, call, value_of};
use crate::client::queue::QueueKeys;
use crate::identity::LeaseId;
use crate::key::Key;
use crate::ops::compare::{Compare, Relation, Target};
use crate::ops::failure::{ErrorCode, Failure};
use crate::ops::keys::{Incr, Put, Selection};
use crate::ops::locks::LeaseGrant;
use crate::ops::reply::{Count, Get, Lease, OpDone, TxnDone};
use crate::ops::request::Request;
use crate::ops::txn::Txn;
use crate::time::millis;
use crate::value::Value;

/// The value of an item's key `taken/ID` while the item waits out its delay after a failure.
/// Otherwise that key names the worker that has the item.
pub const DELAYED: &str = "--retry-after";

/// The shortest delay of a failed item. A delay is a lease, and the cluster grants no shorter one.
pub const DELAY_MIN: Duration = Duration::from_millis(100);

/// The retry delay stops doubling at this value, so that an item with many tries is not put off for
/// years.
const DELAY_MAX: Duration = Duration::from_secs(3_600);

/// How a worker treats its items.
#[derive(Debug, Clone, Copy)]
pub struct JobOptions {
    /// The TTL of the worker's lease.
    pub ttl: Duration,
    /// After this many tries, an item moves to the queue `NAME.failed`.
    pub tries: u32,
    /// The delay of an item after its first failure.
    pub retry_after: Option<Duration>,
}

/// When an item is tried again if its current try fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Retry {
    /// As soon as the worker's lease ends.
    AtOnce,
    After(Duration),
    /// The item moves to the queue `NAME.failed`.
    Never,
}

/// A claimed item. Storing its outcome fails if another worker has taken the item over.
#[derive(Debug)]
pub struct Job {
    pub id: String,
    pub value: Value,
    /// The number of this try, counting from 1.
    pub attempt: i64,
    queue: QueueKeys,
    options: JobOptions,
    /// The revision at which the item was claimed.
    revision: u64,
}

/// A worker's claim to the item `id`, made with the ticket of `lease`.
#[derive(Debug, Clone)]
pub(super) struct ItemClaim {
    pub(super) queue: QueueKeys,
    pub(super) id: String,
    pub(super) lease: LeaseId,
}

impl ItemClaim {
    /// Takes the item for `worker`, in a transaction that also deletes the ticket. Returns `None`,
    /// and keeps the ticket, if another worker took the item first.
    pub(super) async fn send(
        self,
        driver: &mut impl Driver,
        worker: Value,
        options: JobOptions,
    ) -> Result<Option<Job>, Error> {
        let Self { queue, id, lease } = self;
        // Read the item's value before the transaction that claims it. The cluster stores a
        // transaction's reply to deduplicate retries, and the value would make that reply large.
        let read: Get = call(driver, Request::get(queue.key("items/", &id), None)).await?;
        let Some(item) = read.item else { return Ok(None) };
        let taken = queue.key("taken/", &id);
        let compares = vec![
            equals(item.key.clone(), Target::Mod(item.mod_revision)),
            equals(taken.clone(), Target::Create(0)),
            equals(queue.ticket(lease), Target::Lease(Some(lease))),
        ];
        let then = vec![
            Request::Incr(Incr::new(queue.key("tries/", &id))),
            Request::Put(Put { lease: Some(lease), ..Put::new(taken, worker) }),
            delete(queue.ticket(lease)),
        ];
        let done: TxnDone =
            call(driver, Request::Txn(Txn { compares, then, ..Txn::new() })).await?;
        let Some(OpDone::Incr(tries)) = done.results.first() else { return Ok(None) };
        let attempt = tries.value;
        let revision = done.revision;
        Ok(Some(Job { id, value: value_of(item)?, attempt, queue, options, revision }))
    }

    /// Returns the request that undoes this claim, whichever of the two reaches the cluster first.
    /// It either returns the item uncounted, or deletes the ticket that the claim needs.
    pub(super) fn withdrawal(&self) -> Request {
        let Self { queue, id, lease } = self;
        let compares = vec![equals(queue.key("taken/", id), Target::Lease(Some(*lease)))];
        let then = uncounted_return(queue, id);
        Request::Txn(Txn { compares, then, otherwise: vec![delete(queue.ticket(*lease))] })
    }
}

impl Job {
    /// Returns the key that holds the item.
    pub fn item_key(&self) -> Key {
        self.key("items/")
    }

    /// Returns what [`Self::fail`] does with the item.
    pub fn retry(&self) -> Retry {
        if self.attempt >= self.options.tries.into() {
            return Retry::Never;
        }
        let first = self.options.retry_after;
        first.map_or(Retry::AtOnce, |first| Retry::After(delay(first, self.attempt)))
    }

    /// Removes the item, whose work is done.
    pub async fn complete(&self, driver: &mut impl Driver) -> Result<(), Error> {
        self.if_still_ours(driver, self.removal()).await
    }

    /// Frees the item without counting this try, whose end was not the item's fault.
    pub async fn release(&self, driver: &mut impl Driver) -> Result<(), Error> {
        self.if_still_ours(driver, uncounted_return(&self.queue, &self.id)).await
    }

    /// Like [`Self::release`], but delays the item as a failure would, so that an item whose work
    /// is always cancelled does not block the queue. The delay doubles each time the item is taken.
    pub async fn postpone(&self, driver: &mut impl Driver) -> Result<(), Error> {
        let Some(first) = self.options.retry_after else { return self.release(driver).await };
        // Each claim adds 1 to `tries/ID`, and each uncounted return subtracts 1. So the key's
        // version is the sum of both numbers, and its value is their difference.
        let read = Request::get(self.key("tries/"), None);
        let tries: Get = driver.conclude(read, self.options.ttl).await?;
        let version = tries.item.and_then(|tries| i64::try_from(tries.version).ok());
        let claims = self.attempt.midpoint(version.unwrap_or(self.attempt));
        let marker = self.delay_marker(driver, delay(first, claims)).await?;
        match self.if_still_ours(driver, vec![uncount(&self.queue, &self.id), marker]).await {
            // The delay may have ended already.
            Err(error) if error.is_lease_over() => self.release(driver).await,
            outcome => outcome,
        }
    }

    /// Stores that this try has failed. The caller must end the worker's lease afterwards.
    pub async fn fail(&self, driver: &mut impl Driver) -> Result<(), Error> {
        match self.retry() {
            Retry::AtOnce => Ok(()),
            Retry::After(delay) => self.put_off(driver, delay).await,
            Retry::Never => self.give_up(driver).await,
        }
    }

    /// Whether the item has no tries left, which happens if the worker of its last try has died.
    pub(super) fn is_exhausted(&self) -> bool {
        self.attempt > self.options.tries.into()
    }

    /// Moves the item to the queue `NAME.failed`.
    async fn give_up(&self, driver: &mut impl Driver) -> Result<(), Error> {
        let failed = self.queue.failed();
        let count: Count = driver.conclude(failed.id_allocation(), self.options.ttl).await?;
        let key = failed.key("items/", &QueueKeys::id_of(count.value));
        let mut then = self.removal();
        then.push(Request::put(key, self.value.clone()));
        self.if_still_ours(driver, then).await
    }

    /// Returns the write that keeps the item marked as taken, under a new lease that expires after
    /// `delay`. This needs no synchronized clocks.
    async fn delay_marker(
        &self,
        driver: &mut impl Driver,
        delay: Duration,
    ) -> Result<Request, Error> {
        let grant = Request::LeaseGrant(LeaseGrant::new(millis(delay)));
        let lease = Some(driver.conclude::<Lease>(grant, self.options.ttl).await?.lease);
        let delayed = Value::try_from(Vec::from(DELAYED)).expect("a short text");
        Ok(Request::Put(Put { lease, ..Put::new(self.key("taken/"), delayed) }))
    }

    async fn put_off(&self, driver: &mut impl Driver, delay: Duration) -> Result<(), Error> {
        let put = self.delay_marker(driver, delay).await?;
        match self.if_still_ours(driver, vec![put]).await {
            // Nothing is left to delay. Either the lease granted above has already expired, so the
            // retry is due, or another worker has taken the item.
            Err(error) if error.is_lease_over() => Ok(()),
            outcome => outcome,
        }
    }

    fn key(&self, part: &str) -> Key {
        self.queue.key(part, &self.id)
    }

    fn removal(&self) -> Vec<Request> {
        ["items/", "taken/", "tries/"].map(|part| delete(self.key(part))).into()
    }

    /// Runs the operations `then` in a transaction, provided that this worker still owns the item.
    async fn if_still_ours(
        &self,
        driver: &mut impl Driver,
        then: Vec<Request>,
    ) -> Result<(), Error> {
        let compares = vec![equals(self.key("tries/"), Target::Mod(self.revision))];
        let txn = Request::Txn(Txn { compares, then, ..Txn::new() });
        let done: TxnDone = driver.conclude(txn, self.options.ttl).await?;
        let lost = Failure::new(ErrorCode::LeaseLost, "another worker has taken over the item");
        if done.succeeded { Ok(()) } else { Err(lost.into()) }
    }
}

fn uncounted_return(queue: &QueueKeys, id: &str) -> Vec<Request> {
    vec![uncount(queue, id), delete(queue.key("taken/", id))]
}

fn uncount(queue: &QueueKeys, id: &str) -> Request {
    Request::Incr(Incr { delta: -1, ..Incr::new(queue.key("tries/", id)) })
}

/// Returns the delay after the try number `attempt`. It starts at `first`, and doubles with each
/// try.
fn delay(first: Duration, attempt: i64) -> Duration {
    let factor = 1 << (attempt.clamp(1, 32) - 1);
    first.saturating_mul(factor).min(DELAY_MAX.max(first))
}

fn delete(key: Key) -> Request {
    Request::delete(Selection::Key(key))
}

fn equals(key: Key, target: Target) -> Compare {
    Compare { key, relation: Relation::Equal, target }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_delay_doubles_up_to_an_hour_and_never_shrinks() {
        let seconds = |first, attempt| delay(Duration::from_secs(first), attempt).as_secs();
        let delays = [1, 2, 3, 9, 10, i64::MAX].map(|attempt| seconds(10, attempt));
        assert_eq!(delays, [10, 20, 40, 2_560, 3_600, 3_600]);
        assert_eq!(seconds(7_200, 3), 7_200);
    }
}
