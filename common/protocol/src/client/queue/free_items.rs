//! Finds the oldest free items of a queue, without listing the delayed ones among them.
//!
//! A free item has `items/ID` but no `taken/ID`. A node counts a range of keys without visiting
//! them, so a range of ids with as many items as `taken/` keys is skipped. Any other range is
//! halved until it is worth listing.
//!
//! Limit: a `taken/` key that has neither an item nor a `tries/` key hides one free item until it
//! expires. That happens only if somebody deletes both of those keys by hand.

use crate::client::Error;
use crate::client::driver::{Driver, call};
use crate::client::queue::{QueueKeys, list};
use crate::key::Key;
use crate::ops::failure::ErrorCode;
use crate::ops::keys::{Moment, Range, Read};
use crate::ops::queue::ID_DIGITS;
use crate::ops::reply::List;
use crate::ops::request::Request;
use crate::ops::scan::{Page, Scan};
use crate::ops::span::Span;

/// The search for free queue items bisects a range of ids until it is cheap enough to list. That is
/// the case once the list would return at most this many taken items for each useful free one.
/// Listing that many costs about as much as a few more bisection steps.
const LISTED_MAX: u64 = 48;

/// Returns the keys of up to `wanted` free items, oldest first. They are read at `revision`, unless
/// that has been compacted.
pub(super) async fn oldest(
    driver: &mut impl Driver,
    queue: &QueueKeys,
    revision: Option<u64>,
    wanted: usize,
) -> Result<Vec<Key>, Error> {
    let mut search = FreeItemSearch { driver, queue, revision, wanted, found: Vec::new() };
    match search.run().await {
        // The revision was compacted, so search again in the current data. The search's requests
        // may then see different revisions. At worst, one attempt to claim an item then fails.
        Err(error) if error.code() == Some(ErrorCode::Compacted) => {
            search.revision = None;
            search.found.clear();
            search.run().await?;
        }
        outcome => outcome?,
    }
    Ok(search.found)
}

struct FreeItemSearch<'a, D> {
    driver: &'a mut D,
    queue: &'a QueueKeys,
    revision: Option<u64>,
    wanted: usize,
    found: Vec<Key>,
}

/// The ids from `start` up to, but not including, `end`.
#[derive(Default)]
struct IdRange {
    start: String,
    end: Option<String>,
}

/// The numbers of `items/` and `taken/` keys in a range of ids.
#[derive(Clone, Copy)]
struct KeyCounts {
    items: u64,
    taken: u64,
}

impl<D: Driver> FreeItemSearch<'_, D> {
    async fn run(&mut self) -> Result<(), Error> {
        let all = self.range("taken/", &IdRange::default());
        let head: List =
            call(self.driver, Request::List(Range { limit: Some(LISTED_MAX), ..all })).await?;
        let next = head.next.map(|key| self.queue.id(&key).to_owned());
        let taken: Vec<_> = head.items.into_iter().map(|item| item.key).collect();
        self.list_except(&IdRange { start: String::new(), end: next.clone() }, &taken).await?;
        let Some(start) = next.filter(|_| self.missing() > 0) else { return Ok(()) };
        let Some(end) = self.end_of_taken().await? else {
            return self.list(&IdRange { start, end: None }).await;
        };
        self.search(IdRange { start, end: Some(end.clone()) }).await?;
        self.list_except(&IdRange { start: end, end: None }, &[]).await
    }

    /// Returns the id after the highest one that a worker has taken; all items from there on are
    /// free. `None` means that no such id was found, so the caller must list the remaining items.
    async fn end_of_taken(&mut self) -> Result<Option<String>, Error> {
        // The caller uses the result to search by comparing key counts from several requests. That
        // works only if all of them read the same revision.
        if self.revision.is_none() {
            return Ok(None);
        }
        let mut scan = Scan::new(Span::prefix(&self.queue.range("taken/").prefix));
        scan.descending = true;
        scan.limit = 1;
        scan.keys_only = true;
        scan.revision = self.revision;
        scan.read = Some(Read::Session);
        scan.min_revision = self.revision;
        let page: Page = call(self.driver, Request::Scan(scan)).await?;
        let last = page.items.first().and_then(|item| number_of(self.queue.id(&item.key)));
        Ok(last.map(|number| QueueKeys::id_of(number + 1)).filter(|id| id.len() == ID_DIGITS))
    }

    /// Searches the id range `ids` for items that no worker has taken, and adds them to `found`. It
    /// bisects the range, at most 40 levels deep.
    async fn search(&mut self, ids: IdRange) -> Result<(), Error> {
        let counts = self.counts(&ids).await?;
        // The ranges that are left to search, with the oldest last.
        let mut ranges = vec![(ids, counts)];
        while let Some((ids, counts)) = ranges.pop().filter(|_| self.missing() > 0) {
            if self.is_all_taken(&ids, counts).await? {
                continue;
            }
            let gain = counts.items.saturating_sub(counts.taken).clamp(1, self.missing() as u64);
            let is_worth_listing = counts.taken <= gain * LISTED_MAX;
            let Some((older, newer)) = ids.halves().filter(|_| !is_worth_listing) else {
                self.list(&ids).await?;
                continue;
            };
            let of_older = self.counts(&older).await?;
            let of_newer = KeyCounts {
                items: counts.items.saturating_sub(of_older.items),
                taken: counts.taken.saturating_sub(of_older.taken),
            };
            ranges.extend([(newer, of_newer), (older, of_older)]);
        }
        Ok(())
    }

    async fn is_all_taken(&mut self, ids: &IdRange, counts: KeyCounts) -> Result<bool, Error> {
        // Compare the number of items with the number of their `taken/ID` markers. Equal counts can
        // mislead: a user may have deleted an item that awaits a retry, leaving its marker behind.
        // Its attempt counter `tries/ID` then remains too, so check that there are no more counters
        // than items.
        Ok(counts.items == counts.taken && self.count("tries/", ids).await? <= counts.items)
    }

    async fn list(&mut self, ids: &IdRange) -> Result<(), Error> {
        let taken = self.keys(self.range("taken/", ids)).await?;
        self.list_except(ids, &taken).await
    }

    /// Lists the queue items in the range `ids`, and adds the free ones to `found`. `taken` has the
    /// sorted `taken/ID` keys of the items that are not free.
    async fn list_except(&mut self, ids: &IdRange, taken: &[Key]) -> Result<(), Error> {
        let missing = self.missing();
        if missing == 0 {
            return Ok(());
        }
        let limit = Some((taken.len() + missing) as u64);
        let items = self.keys(Range { limit, ..self.range("items/", ids) }).await?;
        let queue = self.queue;
        let is_free = |key: &Key| {
            taken.binary_search_by_key(&queue.id(key), |taken_key| queue.id(taken_key)).is_err()
        };
        self.found.extend(items.into_iter().filter(is_free).take(missing));
        Ok(())
    }

    fn missing(&self) -> usize {
        self.wanted - self.found.len()
    }

    async fn counts(&mut self, ids: &IdRange) -> Result<KeyCounts, Error> {
        let items = self.count("items/", ids).await?;
        let taken = self.count("taken/", ids).await?;
        Ok(KeyCounts { items, taken })
    }

    async fn count(&mut self, part: &str, ids: &IdRange) -> Result<u64, Error> {
        let range = Range { count_only: true, ..self.range(part, ids) };
        Ok(call::<List>(self.driver, Request::List(range)).await?.count)
    }

    async fn keys(&mut self, range: Range) -> Result<Vec<Key>, Error> {
        Ok(list(self.driver, range).await?.0.into_iter().map(|item| item.key).collect())
    }

    fn range(&self, part: &str, ids: &IdRange) -> Range {
        let all = self.queue.range(part);
        Range {
            start: Some(format!("{}{}", all.prefix, ids.start)),
            end: ids.end.as_ref().map(|end| format!("{}{end}", all.prefix)),
            keys_only: true,
            at: self.revision.map(Moment::Revision),
            // With a fixed revision, a session read is enough: any node that has reached that
            // revision can answer without contacting the leader.
            read: self.revision.map(|_| Read::Session),
            min_revision: self.revision,
            ..all
        }
    }
}

impl IdRange {
    fn halves(&self) -> Option<(Self, Self)> {
        let start = number_of(&self.start)?;
        let end = number_of(self.end.as_ref()?)?;
        let middle = start.midpoint(end);
        if middle <= start {
            return None;
        }
        let middle = QueueKeys::id_of(middle);
        let older = Self { start: self.start.clone(), end: Some(middle.clone()) };
        let newer = Self { start: middle, end: self.end.clone() };
        Some((older, newer))
    }
}

/// Parses an item id. Returns `None` for an id that `push` would not create, because such an id may
/// not sort in numeric order.
fn number_of(id: &str) -> Option<i64> {
    let is_regular = id.len() == ID_DIGITS && id.bytes().all(|byte| byte.is_ascii_digit());
    id.parse().ok().filter(|_| is_regular)
}
