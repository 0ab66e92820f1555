//! etcd's RangeStream call: the answer of Range, sent in chunks while its pages are read.
//!
//! A stream holds one page of the daemon at a time. If the client stops reading, the stream drops
//! the rest of that page, and reads it again later.
//!
//! # Invariants
//!
//! - All chunks are read at one revision. Merged, they equal the answer of Range.
//! - Only the last chunk has the header, `count` and `more`. A stream that fails has no such chunk.
//! - A chunk is empty only if it is the stream's only one.

use std::vec;

use distdb_protocol::ops::reply::Item;
use distdb_protocol::ops::scan::{Page, Scan};

use crate::api::paged_scan::{self, RangePageSource};
use crate::api::validation::check_range_stream;
use crate::api::{keys, kv, range};
use crate::node::CallContext;
use crate::proto::{RangeRequest, RangeResponse, RangeStreamResponse};
use crate::status::Status;
use crate::wire::requests::RequestReader;
use crate::wire::response::ResponseSink;

/// A chunk ends once its keys and values have this many bytes, or with its page. So it is never
/// longer than a page, which is half of the 4 MiB that gRPC's clients accept by default.
const CHUNK_BYTES: usize = 128 * 1024;

pub(crate) async fn range_stream(
    context: CallContext,
    mut requests: RequestReader,
    mut sink: ResponseSink,
) -> Result<(), Status> {
    let request: RangeRequest = requests.only().await?;
    check_range_stream(&request)?;
    let (page, revision) = kv::first_page(&context, &request).await?;
    let (scan, page) = range::sort_first_keys(&context, &request, page).await?;
    let mut cursor = RangeCursor::new(scan, page);
    loop {
        let pairs = keys::pairs(cursor.next_chunk(&context).await?);
        let mut chunk = RangeResponse { kvs: pairs[..].into(), ..RangeResponse::default() };
        drop(pairs);
        if cursor.left == 0 {
            chunk.header = context.node.header(revision);
            chunk.count = cursor.count.cast_signed();
            chunk.more = cursor.more;
        }
        sink.push(&RangeStreamResponse { range_response: Some(chunk) });
        sink.flush();
        if cursor.left == 0 {
            return Ok(());
        }
        if !sink.account.capacity_unless_stalled().await {
            cursor.drop_page();
            sink.account.capacity().await;
        }
    }
}

/// The position of a stream in its range.
#[derive(Debug)]
struct RangeCursor {
    /// The scan that continues after the last chunk.
    scan: Scan,
    /// The rest of the current page.
    items: vec::IntoIter<Item>,
    /// How many keys of the answer are not in a chunk yet.
    left: usize,
    /// The number of keys in the whole range.
    count: u64,
    /// Whether the request's limit leaves out some keys of the range.
    more: bool,
}

impl RangeCursor {
    /// Starts at `first`, the first page of `scan`. The scan must have no filters.
    fn new(mut scan: Scan, first: Page) -> Self {
        let count = first.count.unwrap_or(0);
        let left = if scan.count_only { 0 } else { paged_scan::wanted(&scan, &first) };
        let more = !scan.count_only && (left as u64) < count;
        scan.revision = first.revision;
        Self { scan, items: first.items.into_iter(), left, count, more }
    }

    async fn next_chunk(&mut self, context: &CallContext) -> Result<Vec<Item>, Status> {
        if self.items.len() == 0 && self.left > 0 {
            self.read_page(context).await?;
        }
        let mut chunk = Vec::new();
        let mut bytes = 0;
        while bytes < CHUNK_BYTES
            && let Some(item) = self.items.next()
        {
            bytes += item.key.as_bytes().len() + item.value_bytes().len();
            chunk.push(item);
        }
        self.left = self.left.saturating_sub(chunk.len());
        self.scan.after = chunk.last().map(|item| item.key.clone());
        Ok(chunk)
    }

    async fn read_page(&mut self, context: &CallContext) -> Result<(), Status> {
        self.scan.limit = self.left as u64;
        let page = context.page(self.scan.clone()).await?;
        // The revision is fixed, so the range can end elsewhere than its count has promised only if
        // the access rules of the gateway's Unix user have changed since the first page.
        if page.more != (self.more || page.items.len() < self.left) {
            return Err(Status::DENIED);
        }
        self.items = page.items.into_iter();
        Ok(())
    }

    fn drop_page(&mut self) {
        self.items = vec::IntoIter::default();
    }
}
