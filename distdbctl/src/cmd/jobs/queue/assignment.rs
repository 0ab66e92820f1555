//! The front of a queue at one revision, and the assignment of its items to workers.
//!
//! Workers don't race for the oldest item. Each draws a ticket, and the holder of the nth ticket
//! claims the nth free item. A claim removes a ticket and a free item together, so the other
//! workers' items stay the same, and all can claim at the same time. Tickets only avoid conflicts:
//! the claim's own conditions keep an item from being taken twice.

use std::collections::BTreeSet;

use common::key::Key;
use common::modes::Mode;
use common::ops::failure::ErrorCode;
use common::ops::keys::{Moment, Range};
use common::ops::reply::{Item, List};
use common::ops::request::Request;

use crate::cmd::jobs::queue::QueueKeys;
use crate::term::client::CliNodeClient;
use crate::term::error::{CliError, CliErrorCode};

/// Each list has the oldest first.
#[derive(Debug, Default)]
pub(super) struct QueueItemsAndWaiters {
    /// The keys of free items: one more than there are tickets and sleepers, if there are so many.
    pub(super) free: Vec<Key>,
    pub(super) tickets: Vec<Key>,
    /// The keys of the idle workers.
    pub(super) sleepers: Vec<Key>,
    /// The ids of the items that are taken or delayed.
    pub(super) taken: BTreeSet<String>,
}

impl QueueItemsAndWaiters {
    pub(super) fn read(client: &mut CliNodeClient, queue: &QueueKeys) -> Result<Self, CliError> {
        // From `ready/` to `taken/`.
        let start = queue.range("ready/").prefix;
        let end = queue.range("tries/").prefix;
        let range = Range { start: Some(start), end: Some(end), ..queue.range("") };
        let (mut marks, at) = keys(client, range)?;
        marks.sort_by_key(|it| it.create_revision);
        let part = |part| {
            let prefix = queue.range(part).prefix;
            marks.iter().filter(move |it| it.key.as_str().starts_with(&prefix))
        };
        let taken: BTreeSet<_> = part("taken/").map(|it| queue.id(&it.key).to_owned()).collect();
        let range = Range { limit: Some(marks.len() as u64 + 1), ..queue.range("items/") };
        let (items, _) = match keys(client, Range { at, ..range.clone() }) {
            // Two revisions cost a lost claim at worst.
            Err(error) if error.code == CliErrorCode::Node(ErrorCode::Compacted) => {
                keys(client, range)
            }
            outcome => outcome,
        }?;
        let items = items.into_iter().map(|it| it.key);
        Ok(Self {
            free: items.filter(|key| !taken.contains(queue.id(key))).collect(),
            tickets: part("ready/").map(|it| it.key.clone()).collect(),
            sleepers: part("sleep/").map(|it| it.key.clone()).collect(),
            taken,
        })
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
        let limit = tries.len() + self.taken.len() + self.tickets.len() + 1;
        let (items, _) =
            keys(client, Range { limit: Some(limit as u64), ..queue.range("items/") })?;
        let free = items.iter().map(|it| &it.key).filter(|it| !self.taken.contains(queue.id(it)));
        let attempts = |key: &&Key| tries.get(queue.id(key)).and_then(|it| it.parse().ok());
        let candidates = [assigned].into_iter().chain(free.skip(self.tickets.len()));
        let least = candidates.min_by_key(|key| attempts(key).unwrap_or(0_u64));
        Ok(least.unwrap_or(assigned).clone())
    }

    /// The free items that no ticket is for.
    pub(super) fn spare(&self) -> &[Key] {
        self.free.get(self.tickets.len()..).unwrap_or_default()
    }
}

/// The keys in a range, and the revision at which they were read.
fn keys(client: &mut CliNodeClient, range: Range) -> Result<(Vec<Item>, Option<Moment>), CliError> {
    let mut items = Vec::new();
    let mut revision = None;
    client.pages(Request::List(Range { keys_only: true, ..range }), |header, page: List| {
        revision = revision.or(header.revision.filter(|_| header.mode == Some(Mode::Raft)));
        items.extend(page.items);
        Ok(())
    })?;
    Ok((items, revision.map(Moment::Revision)))
}
