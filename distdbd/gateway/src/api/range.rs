//! Converts an etcd range request to a scan of the daemon, and the scan's result to etcd's
//! response.

use bytes::Bytes;
use distdb_protocol::ops::keys::Read;
use distdb_protocol::ops::scan::{Page, Scan, Sort};

use crate::api::keys;
use crate::api::paged_scan::{PagedRangeReader, RangePageSource};
use crate::node::CallContext;
use crate::proto::{RangeRequest, RangeResponse, SortOrder, SortTarget};
use crate::status::Status;

/// Converts a range request, which must already be validated, to a scan that is not part of a
/// transaction.
pub(super) fn scan_of(request: &RangeRequest) -> Result<Scan, Status> {
    let mut scan = step_of(request)?;
    scan.read = request.serializable.then_some(Read::Stale);
    Ok(scan)
}

/// Converts a range request, which must already be validated, to a scan for a transaction.
pub(super) fn step_of(request: &RangeRequest) -> Result<Scan, Status> {
    let positive = |number: i64| u64::try_from(number).unwrap_or(0);
    let mut scan = Scan::new(keys::span(&request.key, &request.range_end)?);
    scan.limit = positive(request.limit);
    scan.revision = Some(positive(request.revision)).filter(|revision| *revision > 0);
    scan.count_only = request.count_only;
    if sorts_afterwards(request) {
        scan.limit += 1;
        return Ok(scan);
    }
    scan.keys_only = request.keys_only;
    scan.descending = request.sort_order == SortOrder::DESCEND;
    scan.sort = match request.sort_target {
        SortTarget::VERSION => Sort::Version,
        SortTarget::CREATE => Sort::Create,
        SortTarget::MOD => Sort::Mod,
        SortTarget::VALUE => Sort::Value,
        _ => Sort::Key,
    };
    scan.min_create_revision = positive(request.min_create_revision);
    scan.max_create_revision = positive(request.max_create_revision);
    scan.min_mod_revision = positive(request.min_mod_revision);
    scan.max_mod_revision = positive(request.max_mod_revision);
    if request.max_create_revision < 0 || request.max_mod_revision < 0 {
        scan.min_mod_revision = u64::MAX;
    }
    Ok(scan)
}

/// Whether a range request selects keys by their create or mod revisions.
pub(super) fn has_filters(request: &RangeRequest) -> bool {
    let by_creation = [request.min_create_revision, request.max_create_revision];
    [by_creation, [request.min_mod_revision, request.max_mod_revision]] != [[0; 2]; 2]
}

/// Whether the result must be sorted after the scan, to match a quirk of etcd. Given a sort target
/// but no order and no filter, etcd reads the first `limit + 1` keys, and sorts only those.
fn sorts_afterwards(request: &RangeRequest) -> bool {
    request.limit > 0
        && request.sort_order == SortOrder::NONE
        && request.sort_target != SortTarget::KEY
        && !has_filters(request)
}

/// Returns the response to a range request, except for its header. `page` is the first page of the
/// request's scan.
pub(super) async fn response_of(
    reader: &mut PagedRangeReader<'_>,
    request: &RangeRequest,
    page: Page,
) -> Result<RangeResponse, Status> {
    let count = page.count.unwrap_or(0).cast_signed();
    let (kvs, more) = if sorts_afterwards(request) {
        let (scan, page) = Box::pin(sort_first_keys(reader.source(), request, page)).await?;
        reader.complete(page, || Ok(scan)).await?
    } else {
        reader.complete(page, || scan_of(request)).await?
    };
    Ok(RangeResponse { header: None, kvs, more, count })
}

/// Applies the quirk of [`sorts_afterwards`] to `page`, the first page of the request's scan.
/// Returns the scan that finds the answer in its final order, and the first page of that scan. For
/// any other request, these are the request's own scan and `page`.
pub(super) async fn sort_first_keys(
    context: &CallContext,
    request: &RangeRequest,
    mut page: Page,
) -> Result<(Scan, Page), Status> {
    let mut unsorted = scan_of(request)?;
    if !sorts_afterwards(request) {
        return Ok((unsorted, page));
    }
    let mut ordered = RangeRequest { sort_order: SortOrder::ASCEND, ..request.clone() };
    if !page.cut {
        // A stream may drop a part of this page, and read it again with the returned scan. That
        // scan must not sort the keys after this page into the answer.
        if let Some(end) = range_end_of(&page) {
            ordered.range_end = end;
        }
        sort_page(request, &mut page);
        return Ok((scan_of(&ordered)?, page));
    }
    // The keys fill several pages. Find the last of them, and let the daemon sort the range up to
    // that key, so that the gateway does not have to hold or sort them all.
    let count = page.count;
    ordered.revision = page.revision.unwrap_or(0).cast_signed();
    if count > Some(unsorted.limit) {
        unsorted.keys_only = true;
        while let Some(rest) = unsorted.rest(&page) {
            page = context.page(rest.clone()).await?;
            unsorted = rest;
        }
        ordered.range_end = range_end_of(&page).ok_or(Status::DENIED)?;
    }
    let sorted = scan_of(&ordered)?;
    let mut page = context.page(sorted.clone()).await?;
    page.count = count;
    Ok((sorted, page))
}

/// The `range_end` of a range whose last key is the last one of `page`; `None` for an empty page.
fn range_end_of(page: &Page) -> Option<Bytes> {
    let last = page.items.last()?;
    Some([last.key.as_bytes(), keys::ZERO].concat().into())
}

/// Sorts a page that has all of the first `limit + 1` keys, and then applies the request's limit.
fn sort_page(request: &RangeRequest, page: &mut Page) {
    page.items.sort_by(|one, other| match request.sort_target {
        SortTarget::VERSION => one.version.cmp(&other.version),
        SortTarget::CREATE => one.create_revision.cmp(&other.create_revision),
        SortTarget::MOD => one.mod_revision.cmp(&other.mod_revision),
        _ => one.value_bytes().cmp(other.value_bytes()),
    });
    let limit = usize::try_from(request.limit).unwrap_or(usize::MAX);
    page.more = page.items.len() > limit;
    page.items.truncate(limit);
    if request.keys_only {
        for item in &mut page.items {
            item.value = None;
            item.value_b64 = None;
        }
    }
}
