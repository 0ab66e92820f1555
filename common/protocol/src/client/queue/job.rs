//! A queue item that a worker has claimed. The worker holds it under a lease, as it would a lock.

use std::time::Duration;

use serde::de::IgnoredAny;

use crate::client::Error;
use crate::client::driver::Driver;
use crate::client::queue::before_finalize;
use crate::identity::LeaseId;
use crate::key::Key;
use crate::ops::bytes;
use crate::ops::queue::{ItemOutcome, QueueFinish, QueueKeys, TakenItem};
use crate::ops::reply::Get;
use crate::ops::request::Request;
use crate::time::millis;
use crate::value::Value;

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
    lease: LeaseId,
    lease_state: LeaseState,
}

/// How the lease of a [`Job`] relates to its item.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LeaseState {
    /// The cluster has granted the lease for this item, and ends it with the item's outcome.
    OfItem,
    /// The lease is the worker's own, as in a cluster at version 6.
    OfWorker,
    Ended,
}

impl Job {
    pub(super) fn new(
        item: TakenItem,
        queue: QueueKeys,
        options: JobOptions,
        lease_state: LeaseState,
    ) -> Result<Self, Error> {
        let TakenItem { id, value, value_b64, attempt, lease, revision } = item;
        let value = bytes::join(value, value_b64)?.unwrap_or_default();
        Ok(Self { id, value, attempt, queue, options, revision, lease, lease_state })
    }

    /// Returns whether storing the outcome has ended the item's lease. If not, the caller must.
    pub fn has_ended_lease(&self) -> bool {
        self.lease_state == LeaseState::Ended
    }

    pub(super) fn lease(&self) -> LeaseId {
        self.lease
    }

    /// Returns the key that holds the item.
    pub fn item_key(&self) -> Key {
        self.queue.key("items/", &self.id)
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
    pub async fn complete(&mut self, driver: &mut impl Driver) -> Result<(), Error> {
        self.finish(driver, self.finish_request(ItemOutcome::Done)).await
    }

    /// Frees the item without counting this try, whose end was not the item's fault.
    pub async fn release(&mut self, driver: &mut impl Driver) -> Result<(), Error> {
        self.finish(driver, self.finish_request(ItemOutcome::Returned)).await
    }

    /// Like [`Self::release`], but delays the item as a failure would, so that an item whose work
    /// is always cancelled does not block the queue. The delay doubles each time the item is taken.
    pub async fn postpone(&mut self, driver: &mut impl Driver) -> Result<(), Error> {
        let Some(first) = self.options.retry_after else { return self.release(driver).await };
        // Each claim adds 1 to `tries/ID`, and each uncounted return subtracts 1. So the key's
        // version is the sum of both numbers, and its value is their difference.
        let read = Request::get(self.queue.key("tries/", &self.id), None);
        let tries: Get = driver.conclude(read, self.options.ttl).await?;
        let version = tries.item.and_then(|tries| i64::try_from(tries.version).ok());
        let claims = self.attempt.midpoint(version.unwrap_or(self.attempt));
        let mut request = self.finish_request(ItemOutcome::Returned);
        request.delay_ms = Some(millis(delay(first, claims)));
        self.finish(driver, request).await
    }

    /// Stores that this try has failed. An item without a delay is free once its lease has ended.
    pub async fn fail(&mut self, driver: &mut impl Driver) -> Result<(), Error> {
        let mut request = self.finish_request(ItemOutcome::Failed);
        match self.retry() {
            Retry::AtOnce => Ok(()),
            Retry::After(delay) => {
                request.delay_ms = Some(millis(delay));
                match self.finish(driver, request).await {
                    // Another worker has taken the item, so nothing is left to delay.
                    Err(error) if error.is_lease_over() => Ok(()),
                    outcome => outcome,
                }
            }
            Retry::Never => {
                request.move_to = Some(self.queue.failed()?);
                self.finish(driver, request).await
            }
        }
    }

    /// Whether the item has no tries left, which happens if the worker of its last try has died.
    pub(super) fn is_exhausted(&self) -> bool {
        self.attempt > self.options.tries.into()
    }

    fn finish_request(&self, outcome: ItemOutcome) -> QueueFinish {
        QueueFinish::new(self.queue.clone(), self.id.clone(), self.lease, self.revision)
            .with_outcome(outcome)
    }

    async fn finish(
        &mut self,
        driver: &mut impl Driver,
        request: QueueFinish,
    ) -> Result<(), Error> {
        let ttl = self.options.ttl;
        if self.lease_state == LeaseState::OfItem {
            match driver.conclude::<IgnoredAny>(Request::QueueFinish(request.clone()), ttl).await {
                // The worker has moved to an agent of the previous release.
                Err(error) if before_finalize::is_needed_after(&error) => {}
                outcome => return outcome.map(|_| self.lease_state = LeaseState::Ended),
            }
        }
        before_finalize::finish(driver, &request, &self.value, ttl).await
    }
}

/// Returns the delay after the try number `attempt`. It starts at `first`, and doubles with each
/// try.
fn delay(first: Duration, attempt: i64) -> Duration {
    let factor = 1 << (attempt.clamp(1, 32) - 1);
    first.saturating_mul(factor).min(DELAY_MAX.max(first))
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
