//! Converts an etcd range request to a scan of the daemon, and the scan's result to etcd's
//! response.

use distdb_protocol::ops::scan::{Scan, Sort};

use crate::api::keys;
use crate::proto::{RangeRequest, RangeResponse, SortOrder, SortTarget};
use crate::status::Status;

/// Converts a range request, which must already be validated, to a scan.
pub(super) fn scan_of(request: &RangeRequest) -> Result<Scan, Status> {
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

/// Whether the gateway must sort the result after the scan, to match a quirk of etcd. Given a sort
/// target but no order and no filter, etcd reads the first `limit + 1` keys, and sorts only those.
fn sorts_afterwards(request: &RangeRequest) -> bool {
    let by_creation = [request.min_create_revision, request.max_create_revision];
    request.limit > 0
        && request.sort_order == SortOrder::NONE
        && request.sort_target != SortTarget::KEY
        && [by_creation, [request.min_mod_revision, request.max_mod_revision]] == [[0; 2]; 2]
}

/// Finishes the response to a range request, except for its header. `found` must hold all pages of
/// the scan that [`scan_of`] has built for `request`.
pub(super) fn response_of(request: &RangeRequest, mut found: RangeResponse) -> RangeResponse {
    if sorts_afterwards(request) {
        found.kvs.sort_by(|one, other| match request.sort_target {
            SortTarget::VERSION => one.version.cmp(&other.version),
            SortTarget::CREATE => one.create_revision.cmp(&other.create_revision),
            SortTarget::MOD => one.mod_revision.cmp(&other.mod_revision),
            _ => one.value.cmp(&other.value),
        });
        let limit = usize::try_from(request.limit).unwrap_or(usize::MAX);
        found.more = found.kvs.len() > limit;
        found.kvs.truncate(limit);
        if request.keys_only {
            for pair in &mut found.kvs {
                pair.value.clear();
            }
        }
    }
    found
}
