//! etcd's KV service, except transactions.

use distdb_protocol::client::Error;
use distdb_protocol::ops::failure::ErrorCode;
use distdb_protocol::ops::keys::{Compact, Read};
use distdb_protocol::ops::put_many::PlainPut;
use distdb_protocol::ops::reply::Compacted;
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::scan::{DeleteRange, Page, RangeDeleted, Scan};
use distdb_protocol::ops::transaction::{Assign, Step, StepDone, Transacted, Transaction};
use distdb_protocol::value::Value;

use crate::api::paged_scan::PagedRangeReader;
use crate::api::range::{self, scan_of};
use crate::api::validation::{TxnOperation, check_size};
use crate::api::{keys, lease};
use crate::node::{CallContext, LAG_MAX, batching};
use crate::proto::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse,
};
use crate::proto::{
    KeyValue, KeyValueList, LeaseTimeToLiveRequest, PutRequest, PutResponse, RangeRequest,
    RangeResponse,
};
use crate::status::Status;

/// How many times a range read of the latest state starts over. It must start over if a compaction
/// removes its revision while it is fetching further pages.
const RESTARTS_MAX: usize = 3;

pub(crate) async fn range(
    context: CallContext,
    request: RangeRequest,
) -> Result<RangeResponse, Status> {
    TxnOperation::Range(&request).check()?;
    let mut restarts = if request.revision > 0 { 0 } else { RESTARTS_MAX };
    let mut reader = PagedRangeReader::new(&context);
    loop {
        let (page, revision) = first_page(&context, &request).await?;
        if page.cut
            && let Some(expected) = reader.must_queue(&scan_of(&request)?, &page)
        {
            // The range has more pages, and the memory budget has no space for them yet. Drop the
            // first page, wait for memory, and start over. A waiting read must not hold memory, and
            // the page's revision might be compacted during the wait anyway.
            drop(page);
            Box::pin(context.until_deadline(reader.queue(expected))).await?;
            continue;
        }
        match range::response_of(&mut reader, &request, page).await {
            Err(status) if status == Status::COMPACTED && restarts > 0 => restarts -= 1,
            found => return Ok(RangeResponse { header: context.node.header(revision), ..found? }),
        }
    }
}

/// Reads the first page of a range, and returns it with the store's revision at that time.
///
/// The rare paths use `Box::pin` to keep this function's future small, because that future is
/// copied several times for each request.
pub(super) async fn first_page(
    context: &CallContext,
    request: &RangeRequest,
) -> Result<(Page, u64), Status> {
    let scan = scan_of(request)?;
    if request.serializable {
        return Ok(Box::pin(read_locally(context, scan)).await?);
    }
    if scan.span.key().is_some()
        && scan.revision.is_none()
        && let Some(outcome) = batching::join(context, scan).await
        // A batch of reads has a size limit, so this read's result may be truncated (`cut`). In
        // that case, repeat the read alone below, where one key always fits. Don't fetch just the
        // missing part: its revision may have been compacted by then.
        && !outcome.as_ref().is_ok_and(|(page, _)| page.cut)
    {
        return Ok(outcome?);
    }
    let alone = Box::pin(context.request_at(Request::Scan(scan_of(request)?)));
    Ok(alone.await?)
}

/// Reads from this node's own state, without needing a majority (etcd's serializable read).
///
/// As in etcd, the read should see all writes that this gateway has acknowledged. If the node has
/// not applied them yet, the read waits up to `LAG_MAX` for that. If the node is still behind, the
/// older result is returned.
pub(super) async fn read_locally(
    context: &CallContext,
    mut scan: Scan,
) -> Result<(Page, u64), Error> {
    let known = context.node.revision();
    let stale = context.request_at(Request::Scan(scan.clone())).await;
    let is_behind = match &stale {
        Ok((_, revision)) => *revision < known,
        Err(error) => error.code() == Some(ErrorCode::Future) && scan.revision <= Some(known),
    };
    if !is_behind {
        return stale;
    }
    scan.read = Some(Read::Session);
    scan.min_revision = Some(known);
    context.with_timeout(LAG_MAX).request_at(Request::Scan(scan)).await.or(stale)
}

/// Whether this node has compacted `revision`, so that it can't be read any more.
pub(super) async fn is_compacted(context: &CallContext, revision: u64) -> Result<bool, Status> {
    let mut probe = Scan::new(keys::nothing());
    probe.revision = Some(revision);
    probe.read = Some(Read::Stale);
    match context.request::<Page>(Request::Scan(probe)).await {
        Ok(_) => Ok(false),
        Err(error) if error.code() == Some(ErrorCode::Compacted) => Ok(true),
        // Any error from here ends the client's watch stream. Report a timeout, whose gRPC code is
        // Unavailable, because etcd's clients resume their watches only after that code.
        Err(_) => Err(Status::TIMED_OUT),
    }
}

/// Waits until the node has applied all committed writes, which needs a majority.
pub(crate) async fn catch_up(context: &CallContext) -> Result<(), Status> {
    match context.as_gateway().request::<Page>(Request::Scan(Scan::new(keys::nothing()))).await {
        // This linearizable read of no keys returns once the node has applied all committed writes.
        // If the gateway's Unix user may read no keys, the read is denied. There is no other way to
        // wait, so treat a denial as success.
        Err(error) if error.code() != Some(ErrorCode::Denied) => Err(error.into()),
        Ok(_) | Err(_) => Ok(()),
    }
}

pub(crate) async fn put(context: CallContext, request: PutRequest) -> Result<PutResponse, Status> {
    TxnOperation::Put(&request).check().and(check_size(&request))?;
    if let Some(put) = plain_put(&request)?
        && let Some(revision) = batching::join(&context, put).await
    {
        return Ok(PutResponse { header: context.node.header(revision?), prev_kv: None });
    }
    Box::pin(put_alone(context, request)).await
}

/// Converts a put for batching. Returns `None` if it has options or a long value, and so can't be
/// batched.
fn plain_put(request: &PutRequest) -> Result<Option<PlainPut>, Status> {
    let has_options = request.prev_kv || request.ignore_value || request.ignore_lease;
    if has_options || request.value.len() > batching::VALUE_BYTES_MAX {
        return Ok(None);
    }
    let value = Value::try_from(request.value.clone()).map_err(|_| Status::TOO_LARGE)?;
    let mut put = PlainPut::new(keys::key(&request.key)?, value);
    put.lease = keys::lease(request.lease);
    Ok(Some(put))
}

async fn put_alone(context: CallContext, request: PutRequest) -> Result<PutResponse, Status> {
    // Send the put as a transaction, which the daemon accepts only for keys in raft mode. A plain
    // `put` request would also write keys in broadcast or causal mode.
    let transaction = Transaction::of([put_step(&request)?]);
    let mut done: Transacted = match context.request(Request::Transact(transaction)).await {
        Ok(done) => done,
        Err(error) => return Err(Box::pin(refusal_of_put(&context, &request, error.into())).await),
    };
    let prev_kv = match done.results.pop() {
        Some(StepDone::Put { previous: page @ Some(_) }) => {
            let mut reader = PagedRangeReader::new(&context);
            previous_pair(&mut reader, page, &request.key).await.map_err(after_write)?
        }
        _ => None,
    };
    Ok(PutResponse { header: context.node.header(done.revision), prev_kv })
}

/// Adjusts the error of a failed put to match etcd. If both the key and the lease are missing, etcd
/// reports the lease for a single put, but the key for a put in a transaction.
async fn refusal_of_put(context: &CallContext, request: &PutRequest, status: Status) -> Status {
    if status != Status::KEY_NOT_FOUND || request.lease == 0 {
        return status;
    }
    let inquiry = LeaseTimeToLiveRequest { id: request.lease, keys: false };
    let lease = lease::time_to_live(context.clone(), inquiry).await;
    if lease.is_ok_and(|lease| lease.ttl < 0) { Status::LEASE_NOT_FOUND } else { status }
}

pub(super) fn put_step(request: &PutRequest) -> Result<Step, Status> {
    let mut put = Assign::new(keys::key(&request.key)?);
    let value = Value::try_from(request.value.clone()).map_err(|_| Status::TOO_LARGE)?;
    put.value = (!request.ignore_value).then_some(value);
    put.keep_value = request.ignore_value;
    put.lease = keys::lease(request.lease);
    put.keep_lease = request.ignore_lease;
    put.previous = request.prev_kv;
    Ok(Step::Put(put))
}

pub(crate) async fn delete_range(
    context: CallContext,
    request: DeleteRangeRequest,
) -> Result<DeleteRangeResponse, Status> {
    TxnOperation::Delete(&request).check().and(check_size(&request))?;
    let done: RangeDeleted = context.request(Request::DeleteRange(deletion(&request)?)).await?;
    let mut reader = PagedRangeReader::new(&context);
    let prev_kvs = previous(&mut reader, done.previous, &request.key, &request.range_end).await;
    Ok(DeleteRangeResponse {
        header: context.node.header(done.revision),
        deleted: done.deleted.cast_signed(),
        prev_kvs: prev_kvs.map_err(after_write)?,
    })
}

pub(super) fn deletion(request: &DeleteRangeRequest) -> Result<DeleteRange, Status> {
    let mut delete = DeleteRange::new(keys::span(&request.key, &request.range_end)?);
    delete.previous = request.prev_kv;
    Ok(delete)
}

/// Collects the old key-value pairs that a put or delete has replaced, for etcd's `prev_kv`. `page`
/// holds the pairs that came with the daemon's reply to the write. If there are more, this fetches
/// them.
pub(super) async fn previous(
    reader: &mut PagedRangeReader<'_>,
    page: Option<Page>,
    key: &[u8],
    range_end: &[u8],
) -> Result<KeyValueList<3>, Status> {
    let Some(page) = page else { return Ok(KeyValueList::default()) };
    Ok(reader.complete(page, || keys::span(key, range_end).map(Scan::new)).await?.0)
}

/// Like [`previous`], for the one pair that a put of `key` has replaced.
pub(super) async fn previous_pair(
    reader: &mut PagedRangeReader<'_>,
    page: Option<Page>,
    key: &[u8],
) -> Result<Option<KeyValue>, Status> {
    Ok(previous(reader, page, key, b"").await?.iter().next())
}

/// Logs that a write was applied, but that the rest of its response can't be read from the daemon.
/// Returns a timeout for the client: after any other error, etcd's clients would assume that the
/// write had no effect.
pub(super) fn after_write(status: Status) -> Status {
    tracing::warn!("a write was done, but the rest of its answer can't be read: {status}");
    Status::TIMED_OUT
}

pub(crate) async fn compact(
    context: CallContext,
    request: CompactionRequest,
) -> Result<CompactionResponse, Status> {
    let revision = u64::try_from(request.revision).map_err(|_| Status::COMPACTED)?;
    // etcd refuses to compact the same revision twice, but distdbd accepts that. To match etcd,
    // first try a read at `revision - 1`. If `revision` was already compacted, that read fails with
    // the error that etcd would return.
    let mut probe = Scan::new(keys::nothing());
    probe.revision = Some(revision.saturating_sub(1).max(1));
    let (_, latest) = context.request_at::<Page>(Request::Scan(probe)).await?;
    if revision > latest {
        return Err(Status::FUTURE_REVISION);
    }
    context.request::<Compacted>(Request::Compact(Compact::To(revision.max(1)))).await?;
    // A follower may acknowledge the compaction before it has applied it, so wait until this node
    // has. If the wait fails, still report success: the compaction is committed.
    let _ = catch_up(&CallContext::new(&context.node, LAG_MAX)).await;
    Ok(CompactionResponse { header: context.node.latest_header() })
}
