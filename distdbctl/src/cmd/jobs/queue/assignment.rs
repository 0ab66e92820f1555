//! The front of a queue at one revision, and the assignment of its items to workers.
//!
//! Workers don't race for the oldest item. Each draws a ticket, and the holder of the nth ticket
//! claims the nth free item. A claim removes a ticket and a free item together, so the other
//! workers' items stay the same, and all can claim at the same time. Tickets only avoid conflicts:
//! the claim's own conditions keep an item from being taken twice.

use common::key::Key;
use common::modes::Mode;
use common::ops::keys::Range;
use common::ops::reply::List;
use common::ops::request::Request;

use crate::cmd::jobs::queue::{QueueKeys, free_items};
use crate::term::client::CliNodeClient;
use crate::term::error::CliError;

/// Each list has the oldest first.
#[derive(Debug, Default)]
pub(super) struct QueueItemsAndWaiters {
    /// The keys of free items: one more than there are tickets and sleepers, if there are so many.
    pub(super) free: Vec<Key>,
    pub(super) tickets: Vec<Key>,
    /// The keys of the idle workers.
    pub(super) sleepers: Vec<Key>,
    /// `None` outside raft mode.
    pub(super) revision: Option<u64>,
}

impl QueueItemsAndWaiters {
    pub(super) fn read(client: &mut CliNodeClient, queue: &QueueKeys) -> Result<Self, CliError> {
        // `ready/` and `sleep/`.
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
        waiters.sort_by_key(|it| it.create_revision);
        let part = |part| {
            let keys = waiters.iter().map(|it| &it.key);
            keys.filter(|key| queue.part(key) == Some(part)).cloned().collect()
        };
        let free = free_items::oldest(client, queue, revision, waiters.len() + 1)?;
        Ok(Self { free, tickets: part("ready/"), sleepers: part("sleep/"), revision })
    }

    /// Of the `assigned` item and those that no ticket is for, the oldest with the fewest attempts.
    pub(super) fn least_tried(
        &self,
        client: &mut CliNodeClient,
        queue: &QueueKeys,
        assigned: &Key,
    ) -> Result<Key, CliError> {
        let tries = queue.values(client, "tries/")?;
        // So many include one that was never tried, if there is any.
        let wanted = tries.len() + self.tickets.len() + 1;
        let free = free_items::oldest(client, queue, self.revision, wanted)?;
        let attempts = |key: &&Key| tries.get(queue.id(key)).and_then(|it| it.parse().ok());
        let candidates = [assigned].into_iter().chain(free.iter().skip(self.tickets.len()));
        let least = candidates.min_by_key(|key| attempts(key).unwrap_or(0_u64));
        Ok(least.unwrap_or(assigned).clone())
    }

    /// The free items that no ticket is for.
    pub(super) fn spare(&self) -> &[Key] {
        self.free.get(self.tickets.len()..).unwrap_or_default()
    }
}
