//! Joins the pages of a scan into one etcd response, within the memory budget.
//!
//! If the result is estimated to exceed `ANSWER_BYTES_MAX`, its exact size is measured first, in a
//! pass that keeps no data.

#[cfg(test)]
mod tests;

use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::scan::{Page, Scan};

use crate::api::keys::pairs;
use crate::node::CallContext;
use crate::proto::{KeyValue, KeyValueList, Message};
use crate::status::{Code, Status};
use crate::wire::read_budget::{ReadMemoryBudget, ReadMemoryReservation};

/// The most bytes of key-value pairs that one call may read. They stay in memory until they are
/// sent.
pub(super) const ANSWER_BYTES_MAX: usize = 1024 * 1024 * 1024;

/// A source of the pages of a scan: the daemon, or a fake in tests.
pub(super) trait RangePageSource: Sync {
    fn budget(&self) -> &ReadMemoryBudget;

    fn page(&self, scan: Scan) -> impl Future<Output = Result<Page, Status>> + Send;
}

impl RangePageSource for CallContext {
    fn budget(&self) -> &ReadMemoryBudget {
        &self.node.budget
    }

    /// Reads a further page as the gateway. The client's permissions were checked with the first
    /// page, which also fixed the revision.
    async fn page(&self, scan: Scan) -> Result<Page, Status> {
        Ok(self.as_gateway().request(Request::Scan(scan)).await?)
    }
}

/// Reads the remaining pages of one call's scans, and holds the call's memory reservation.
#[derive(Debug)]
pub(super) struct PagedRangeReader<'a, S = CallContext> {
    source: &'a S,
    reservation: ReadMemoryReservation<'a>,
    /// The total bytes of this call's results that have needed several pages.
    held_bytes: usize,
}

impl<'a, S: RangePageSource> PagedRangeReader<'a, S> {
    pub(super) fn new(source: &'a S) -> Self {
        Self { source, reservation: source.budget().open(), held_bytes: 0 }
    }

    pub(super) fn source(&self) -> &'a S {
        self.source
    }

    /// Tries to reserve the memory that `scan` will need, estimated from its first page. Returns
    /// `None` on success, or else the number of bytes to wait for with [`Self::queue`].
    pub(super) fn must_queue(&mut self, scan: &Scan, page: &Page) -> Option<usize> {
        let expected = sample(page).scaled_to(wanted(scan, page));
        (!self.reservation.try_reserve(expected)).then_some(expected)
    }

    /// Waits until `expected` bytes of the memory budget are reserved for this call.
    pub(super) async fn queue(&mut self, expected: usize) {
        self.reservation.admit(0, expected).await;
    }

    /// Returns all pairs of a scan, given its first page, and whether the scan's limit has left
    /// some out. `scan` is called only if that page was cut short, so that more pages must be
    /// fetched.
    pub(super) async fn complete<const TAG: u32>(
        &mut self,
        page: Page,
        scan: impl FnOnce() -> Result<Scan, Status>,
    ) -> Result<(KeyValueList<TAG>, bool), Status> {
        if page.cut {
            return Box::pin(self.read_remaining_pages(scan()?, page)).await;
        }
        Ok((pairs(page.items)[..].into(), page.more))
    }

    async fn read_remaining_pages<const TAG: u32>(
        &mut self,
        mut scan: Scan,
        mut page: Page,
    ) -> Result<(KeyValueList<TAG>, bool), Status> {
        // The first page can be empty, if earlier steps of a transaction have filled the daemon's
        // answer.
        if let Some(rest) = scan.rest(&page).filter(|_| page.items.is_empty()) {
            page = self.source.page(rest.clone()).await?;
            scan = rest;
        }
        let mut left = wanted(&scan, &page);
        let mut kvs = KeyValueList::default();
        let mut is_measured = false;
        loop {
            let rest = scan.rest(&page);
            let size = RangeResponseSize {
                pairs: page.items.len(),
                bytes: kvs.append(&pairs(page.items)),
            };
            self.held_bytes += size.bytes;
            left = left.saturating_sub(size.pairs);
            let Some(rest) = rest else { return Ok((kvs, page.more)) };
            let expected = self.held_bytes.saturating_add(size.scaled_to(left));
            self.reservation.admit(self.held_bytes, expected).await;
            if expected > ANSWER_BYTES_MAX && !is_measured {
                self.measure(rest.clone(), self.held_bytes).await?;
                is_measured = true;
            }
            page = self.source.page(rest.clone()).await?;
            scan = rest;
        }
    }

    /// Checks that the rest of a scan, added to the `bytes` read so far, fits in one response,
    /// without keeping the data. This avoids refusing a read because of a wrong estimate.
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

/// The most pairs that a scan can return. Its filters may leave fewer.
pub(super) fn wanted(scan: &Scan, first: &Page) -> usize {
    count_of(first).min(limit_of(scan))
}

fn count_of(first: &Page) -> usize {
    first.count.and_then(|count| count.try_into().ok()).unwrap_or(first.items.len())
}

fn limit_of(scan: &Scan) -> usize {
    scan.limit.try_into().ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX)
}

/// Measures up to 32 items that are spread evenly over a page, to estimate the size of the rest.
fn sample(page: &Page) -> RangeResponseSize {
    RangeResponseSize::of(&pairs(page.items.iter().step_by(page.items.len() / 32 + 1).cloned()))
}

fn too_long() -> Status {
    let message = "the answer would exceed 1 GiB; read the range in pages, with a limit";
    Status::own(Code::ResourceExhausted, message)
}

/// A number of key-value pairs, and their total length in protobuf.
#[derive(Debug, Clone, Copy)]
struct RangeResponseSize {
    pairs: usize,
    bytes: usize,
}

impl RangeResponseSize {
    fn of(pairs: &[KeyValue]) -> Self {
        Self { pairs: pairs.len(), bytes: pairs.iter().map(Message::encoded_len).sum() }
    }

    /// Estimates the bytes of `pairs` pairs that have the same average length as these.
    fn scaled_to(self, pairs: usize) -> usize {
        self.bytes.div_ceil(self.pairs.max(1)).saturating_mul(pairs)
    }
}
