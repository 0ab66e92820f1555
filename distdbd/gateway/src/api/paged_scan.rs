//! Joins the pages of a scan into one answer, within the memory budget.
//!
//! A list that seems to exceed the limit of a call is measured first, without keeping its data.

#[cfg(test)]
mod tests;

use common::ops::reply::Item;
use common::ops::request::Request;
use common::ops::scan::{Page, Scan};

use crate::api::keys;
use crate::node::CallContext;
use crate::proto::{KeyValue, Message, RangeResponse};
use crate::status::{Code, Status};
use crate::wire::read_budget::{ReadMemoryBudget, ReadMemoryReservation};

/// The most pairs that one call reads, in bytes. They are in memory until they are sent.
pub(super) const ANSWER_BYTES_MAX: usize = 1024 * 1024 * 1024;

/// Where pages come from: the daemon, or a test.
pub(super) trait RangePageSource: Sync {
    fn budget(&self) -> &ReadMemoryBudget;

    fn page(&self, scan: Scan) -> impl Future<Output = Result<Page, Status>> + Send;
}

impl RangePageSource for CallContext {
    fn budget(&self) -> &ReadMemoryBudget {
        &self.node.budget
    }

    /// The client's permissions were checked with the first page, which has fixed the revision.
    async fn page(&self, scan: Scan) -> Result<Page, Status> {
        Ok(self.as_gateway().request(Request::Scan(scan)).await?)
    }
}

/// Reads the pages of one call.
#[derive(Debug)]
pub(super) struct PagedRangeReader<'a, S = CallContext> {
    source: &'a S,
    reservation: ReadMemoryReservation<'a>,
    /// The call's earlier results that had several pages.
    held: RangeResponseSize,
}

impl<'a, S: RangePageSource> PagedRangeReader<'a, S> {
    pub(super) fn new(source: &'a S) -> Self {
        Self { source, reservation: source.budget().open(), held: RangeResponseSize::default() }
    }

    /// Reserves memory for the scan of this first page. If that is not free, returns its amount.
    pub(super) fn must_queue(&mut self, scan: &Scan, page: &Page) -> Option<usize> {
        let expected = sample(page).scaled_to(wanted(scan, page)).memory();
        (!self.reservation.try_reserve(expected)).then_some(expected)
    }

    /// Waits for that amount.
    pub(super) async fn queue(&mut self, expected: usize) {
        self.reservation.admit(0, expected).await;
    }

    /// All that a scan finds, from its first page on. `scan` is called only if that was cut.
    pub(super) async fn complete(
        &mut self,
        page: Page,
        scan: impl FnOnce() -> Result<Scan, Status>,
    ) -> Result<RangeResponse, Status> {
        let count = page.count.unwrap_or(0).cast_signed();
        let (kvs, more) = if page.cut {
            Box::pin(self.read_on(scan()?, page)).await?
        } else {
            (pairs(page.items), page.more)
        };
        Ok(RangeResponse { header: None, kvs, more, count })
    }

    /// The pairs, and whether the limit has left some out.
    async fn read_on(
        &mut self,
        mut scan: Scan,
        mut page: Page,
    ) -> Result<(Vec<KeyValue>, bool), Status> {
        // Earlier steps of a transaction may have filled its answer.
        if let Some(rest) = scan.rest(&page).filter(|_| page.items.is_empty()) {
            page = self.source.page(rest.clone()).await?;
            scan = rest;
        }
        let wanted = wanted(&scan, &page);
        let mut held = self.held;
        let mut kvs = Vec::new();
        let mut is_measured = false;
        loop {
            let rest = scan.rest(&page);
            let before = kvs.len();
            kvs.extend(page.items.into_iter().map(keys::pair));
            let size = RangeResponseSize::of(&kvs[before..]);
            held = held.plus(size);
            let Some(rest) = rest else {
                self.held = held;
                return Ok((kvs, page.more));
            };
            let expected = held.plus(size.scaled_to(wanted.saturating_sub(kvs.len())));
            self.reservation.admit(held.memory(), expected.memory()).await;
            if expected.bytes > ANSWER_BYTES_MAX && !is_measured {
                self.measure(rest.clone(), held.bytes).await?;
                is_measured = true;
            }
            page = self.source.page(rest.clone()).await?;
            scan = rest;
        }
    }

    /// Checks that the rest of a scan fits, without keeping it. An estimate must refuse nothing.
    async fn measure(&self, mut scan: Scan, mut bytes: usize) -> Result<(), Status> {
        while bytes <= ANSWER_BYTES_MAX {
            let page = self.source.page(scan.clone()).await?;
            let Some(rest) = scan.rest(&page) else { return Ok(()) };
            bytes += RangeResponseSize::of(&pairs(page.items)).bytes;
            scan = rest;
        }
        Err(too_long())
    }
}

/// The most pairs that a scan finds; filters may leave fewer.
fn wanted(scan: &Scan, first: &Page) -> usize {
    count_of(first).min(limit_of(scan))
}

fn count_of(first: &Page) -> usize {
    first.count.and_then(|count| count.try_into().ok()).unwrap_or(first.items.len())
}

fn limit_of(scan: &Scan) -> usize {
    scan.limit.try_into().ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX)
}

/// The size of a few items from all over a page.
fn sample(page: &Page) -> RangeResponseSize {
    RangeResponseSize::of(&pairs(page.items.iter().step_by(page.items.len() / 32 + 1).cloned()))
}

fn pairs(items: impl IntoIterator<Item = Item>) -> Vec<KeyValue> {
    items.into_iter().map(keys::pair).collect()
}

fn too_long() -> Status {
    let message = "the answer would exceed 1 GiB; read the range in pages, with a limit";
    Status::own(Code::ResourceExhausted, message)
}

/// A number of pairs, and their length in protobuf.
#[derive(Debug, Clone, Copy, Default)]
struct RangeResponseSize {
    pairs: usize,
    bytes: usize,
}

impl RangeResponseSize {
    fn of(pairs: &[KeyValue]) -> Self {
        Self { pairs: pairs.len(), bytes: pairs.iter().map(Message::encoded_len).sum() }
    }

    fn plus(self, other: Self) -> Self {
        Self { pairs: self.pairs + other.pairs, bytes: self.bytes.saturating_add(other.bytes) }
    }

    /// The size of so many pairs that are like these.
    fn scaled_to(self, pairs: usize) -> Self {
        Self { pairs, bytes: self.bytes.div_ceil(self.pairs.max(1)).saturating_mul(pairs) }
    }

    fn memory(self) -> usize {
        self.bytes.saturating_add(self.pairs.saturating_mul(size_of::<KeyValue>()))
    }
}
