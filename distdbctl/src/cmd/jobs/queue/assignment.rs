//! The front of a queue at one revision, and the assignment of its items to workers.
//!
//! Workers don't race for the oldest item. Each draws a ticket, which is a key below `ready/`, and
//! the holder of the nth ticket claims the nth free item. A claim removes a ticket and a free item
//! together, so the other workers' items stay the same, and all can claim at the same time. Tickets
//! only avoid conflicts: the claim's own conditions keep an item from being taken twice.

use distdb_protocol::key::Key;
use distdb_protocol::modes::Mode;
use distdb_protocol::ops::keys::Range;
use distdb_protocol::ops::reply::List;
use distdb_protocol::ops::request::Request;

use crate::cmd::jobs::queue::{QueueKeys, free_items};
use crate::term::client::CliNodeClient;
use crate::term::error::CliError;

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
    pub(super) fn read(client: &mut CliNodeClient, queue: &QueueKeys) -> Result<Self, CliError> {
        // List the waiting workers in one request: `ready/` has those about to claim an item, and
        // `sleep/` the idle ones. The key range from `ready/` up to `taken/` covers just these two.
        let start = Some(queue.range("ready/").prefix);
        let end = Some(queue.range("taken/").prefix);
        let range = Range { start, end, keys_only: true, ..queue.range("") };
        let mut waiters = Vec::new();
        let mut revision = None;
        client.pages(Request::List(range), |header, page: List| {
            revision = revision.or(header.revision.filter(|_| header.mode == Some(Mode::Raft)));
            waiters.extend(page.items);
            Ok(())
        })?;
        waiters.sort_by_key(|waiter| waiter.create_revision);
        let part = |part| {
            let keys = waiters.iter().map(|waiter| &waiter.key);
            keys.filter(|key| queue.part(key) == Some(part)).cloned().collect()
        };
        let free = free_items::oldest(client, queue, revision, waiters.len() + 1)?;
        Ok(Self { free, tickets: part("ready/"), idle_workers: part("sleep/"), revision })
    }

    /// Returns the queue item with the fewest tries, preferring the oldest. It chooses among
    /// `assigned`, the item that this worker would normally take, and the free items that no other
    /// worker is about to take.
    pub(super) fn least_tried(
        &self,
        client: &mut CliNodeClient,
        queue: &QueueKeys,
        assigned: &Key,
    ) -> Result<Key, CliError> {
        let tries = queue.values(client, "tries/")?;
        // Read enough free items to reach one that is untried and available, if there is any. At
        // most `tries.len()` items were tried before. The oldest `tickets.len()` are reserved for
        // workers that are about to claim them.
        let wanted = tries.len() + self.tickets.len() + 1;
        let free = free_items::oldest(client, queue, self.revision, wanted)?;
        let attempts = |key: &&Key| tries.get(queue.id(key)).and_then(|count| count.parse().ok());
        let candidates = [assigned].into_iter().chain(free.iter().skip(self.tickets.len()));
        let least = candidates.min_by_key(|key| attempts(key).unwrap_or(0_u64));
        Ok(least.unwrap_or(assigned).clone())
    }

    /// Returns the free items that no worker is about to claim. Each worker that is about to claim
    /// has an entry in `tickets`, and gets one of the oldest free items, so those are skipped.
    pub(super) fn unassigned_items(&self) -> &[Key] {
        self.free.get(self.tickets.len()..).unwrap_or_default()
    }
}
