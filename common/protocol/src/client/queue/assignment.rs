//! The front of a queue at one revision, and the assignment of its items to workers.
//!
//! In a cluster at version 6, workers claim items by themselves. To avoid a race, each draws a ticket, which is a key below `ready/`, and
//! the holder of the nth ticket claims the nth free item. A claim removes a ticket and a free item
//! together, so the other workers' items stay the same, and all can claim at the same time. Tickets
//! only avoid conflicts: the claim's own conditions keep an item from being taken twice.

use std::collections::BTreeMap;

use crate::client::Error;
use crate::client::driver::{Driver, value_of};
use crate::client::queue::{QueueKeys, free_items, list};
use crate::key::Key;
use crate::ops::keys::Range;

/// A snapshot of a work queue: the items that no worker has taken, and the workers that wait for an
/// item. Each list has the oldest first.
#[derive(Debug, Default)]
pub(super) struct QueueItemsAndWaiters {
    /// The keys of the oldest items that no worker has taken. Not all are read: only as many as
    /// there are waiting workers, plus one.
    pub(super) free: Vec<Key>,
    pub(super) tickets: Vec<Key>,
    /// The keys of the idle workers.
    pub(super) idle_workers: Vec<Key>,
    /// The revision at which the queue was read; `None` if the queue's keys are not in raft mode.
    pub(super) revision: Option<u64>,
}

impl QueueItemsAndWaiters {
    pub(super) async fn read(driver: &mut impl Driver, queue: &QueueKeys) -> Result<Self, Error> {
        // List the waiting workers in one request: `ready/` has those about to claim an item, and
        // `sleep/` the idle ones. The key range from `ready/` up to `taken/` covers just these two.
        let start = Some(queue.range("ready/").prefix);
        let end = Some(queue.range("taken/").prefix);
        let range = Range { start, end, keys_only: true, ..queue.range("") };
        let (mut waiters, revision) = list(driver, range).await?;
        let free = free_items::oldest(driver, queue, revision, waiters.len() + 1).await?;
        waiters.sort_by_key(|waiter| waiter.create_revision);
        let part = |part| {
            let keys = waiters.iter().map(|waiter| &waiter.key);
            keys.filter(|key| queue.part(key) == Some(part)).cloned().collect()
        };
        Ok(Self { free, tickets: part("ready/"), idle_workers: part("sleep/"), revision })
    }

    /// Returns the item for the holder of `ticket`, if there is one.
    pub(super) fn assigned_to(&self, ticket: &Key) -> Option<Key> {
        self.free.get(self.tickets.iter().position(|key| key == ticket)?).cloned()
    }

    /// Returns the queue item with the fewest tries, preferring the oldest. It chooses among
    /// `assigned`, the item that this worker would normally take, and the free items that no other
    /// worker is about to take.
    pub(super) async fn least_tried(
        &self,
        driver: &mut impl Driver,
        queue: &QueueKeys,
        assigned: &Key,
    ) -> Result<Key, Error> {
        let mut tries = BTreeMap::new();
        for counter in list(driver, queue.range("tries/")).await?.0 {
            let id = queue.id(&counter.key).to_owned();
            let count = String::from_utf8_lossy(value_of(counter)?.as_bytes()).parse();
            tries.insert(id, count.unwrap_or(0_u64));
        }
        // Read enough free items to reach one that is untried and available, if there is any. At
        // most `tries.len()` items were tried before. The oldest `tickets.len()` are reserved for
        // workers that are about to claim them.
        let wanted = tries.len() + self.tickets.len() + 1;
        let free = free_items::oldest(driver, queue, self.revision, wanted).await?;
        let candidates = [assigned].into_iter().chain(free.iter().skip(self.tickets.len()));
        let least = candidates.min_by_key(|key| tries.get(queue.id(key)).copied().unwrap_or(0));
        Ok(least.unwrap_or(assigned).clone())
    }

    /// Returns the free items that no worker is about to claim. Each worker that is about to claim
    /// has an entry in `tickets`, and gets one of the oldest free items, so those are skipped.
    pub(super) fn unassigned_items(&self) -> &[Key] {
        self.free.get(self.tickets.len()..).unwrap_or_default()
    }
}
