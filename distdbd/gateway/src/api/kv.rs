//! etcd's KV service, except transactions.

use common::client::Error;
use common::ops::failure::ErrorCode;
use common::ops::keys::{Compact, Read};
use common::ops::put_many::PlainPut;
use common::ops::reply::Compacted;
use common::ops::request::Request;
use common::ops::scan::{DeleteRange, Page, RangeDeleted, Scan};
use common::ops::transaction::{Assign, Step, StepDone, Transacted, Transaction};
use common::value::Value;

use crate::api::paged_scan::PagedRangeReader;
use crate::api::range;
use crate::api::validation::{TxnOperation, check_size};
use crate::api::{keys, lease};
use crate::node::{CallContext, LAG_MAX, batching};
use crate::proto::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse,
};
use crate::proto::{
    KeyValue, LeaseTimeToLiveRequest, PutRequest, PutResponse, RangeRequest, RangeResponse,
};
use crate::status::Status;

/// How often a read of the latest state restarts if its revision is compacted between two pages.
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
            // Drop the page, and start again after waiting for memory. A queued read must hold no
            // memory, and its revision might be compacted during the wait.
            drop(page);
            Box::pin(context.until_deadline(reader.queue(expected))).await?;
            continue;
        }
        match reader.complete(page, || scan_of(&request)).await {
            Err(status) if status == Status::COMPACTED && restarts > 0 => restarts -= 1,
            found => {
                let header = context.node.header(revision);
                return Ok(RangeResponse { header, ..range::response_of(&request, found?) });
            }
        }
    }
}

fn scan_of(request: &RangeRequest) -> Result<Scan, Status> {
    let mut scan = range::scan_of(request)?;
    scan.read = request.serializable.then_some(Read::Stale);
    Ok(scan)
}

/// Reads the first page of a range, and returns it with the revision of the store that answered.
/// The futures of the rare paths are boxed, because each call's future is copied several times.
async fn first_page(context: &CallContext, request: &RangeRequest) -> Result<(Page, u64), Status> {
    let scan = scan_of(request)?;
    if request.serializable {
        return Ok(Box::pin(read_locally(context, scan)).await?);
    }
    if scan.span.key().is_some()
        && scan.revision.is_none()
        && let Some(outcome) = batching::join(context, scan).await
        // If the batch's size limit has cut the page, read the key again in its own request, where
        // one key always fits. Fetching the rest of the page instead could fail after a compaction.
        && !outcome.as_ref().is_ok_and(|(page, _)| page.cut)
    {
        return Ok(outcome?);
    }
    let alone = Box::pin(context.request_at(Request::Scan(scan_of(request)?)));
    Ok(alone.await?)
}

/// Reads from this node's own state, without a majority. If the node is behind the writes that this
/// gateway has answered, the read waits up to `LAG_MAX` for them, because in etcd a read sees the
/// writes that its member has answered. If that wait fails, the older result is returned.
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
        // Report any other failure as a timeout, because clients resume a watch stream only after
        // an error with the code Unavailable.
        Err(_) => Err(Status::TIMED_OUT),
    }
}

/// Waits until the node has applied all committed writes, which needs a majority.
pub(crate) async fn catch_up(context: &CallContext) -> Result<(), Status> {
    match context.as_gateway().request::<Page>(Request::Scan(Scan::new(keys::nothing()))).await {
        // Ignore a denial: a Unix user who may read no key has no request with which to wait.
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
    // Use a transaction, because the daemon's `put` would also write keys that are not in raft
    // mode.
    let transaction = Transaction::of([put_step(&request)?]);
    let mut done: Transacted = match context.request(Request::Transact(transaction)).await {
        Ok(done) => done,
        Err(error) => return Err(Box::pin(refusal_of_put(&context, &request, error.into())).await),
    };
    let prev_kv = match done.results.pop() {
        Some(StepDone::Put { previous: page @ Some(_) }) => {
            let mut reader = PagedRangeReader::new(&context);
            previous(&mut reader, page, &request.key, b"").await.map_err(after_write)?.pop()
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

/// Returns all key-value pairs that a write has replaced or deleted. `page` is their first page,
/// from the write's answer; any further pages are fetched.
pub(super) async fn previous(
    reader: &mut PagedRangeReader<'_>,
    page: Option<Page>,
    key: &[u8],
    range_end: &[u8],
) -> Result<Vec<KeyValue>, Status> {
    let Some(page) = page else { return Ok(Vec::new()) };
    Ok(reader.complete(page, || keys::span(key, range_end).map(Scan::new)).await?.kvs)
}

/// The error for a write that was applied, but whose result can't be read completely. It is a
/// timeout, because that is the only error after which clients assume that the write may have taken
/// effect.
pub(super) fn after_write(status: Status) -> Status {
    tracing::warn!("a write was done, but the rest of its answer can't be read: {status}");
    Status::TIMED_OUT
}

pub(crate) async fn compact(
    context: CallContext,
    request: CompactionRequest,
) -> Result<CompactionResponse, Status> {
    let revision = u64::try_from(request.revision).map_err(|_| Status::COMPACTED)?;
    // etcd refuses to compact a revision twice, but the daemon accepts a compaction that removes
    // nothing. To detect that case, first read at the preceding revision.
    let mut probe = Scan::new(keys::nothing());
    probe.revision = Some(revision.saturating_sub(1).max(1));
    let (_, latest) = context.request_at::<Page>(Request::Scan(probe)).await?;
    if revision > latest {
        return Err(Status::FUTURE_REVISION);
    }
    context.request::<Compacted>(Request::Compact(Compact::To(revision.max(1)))).await?;
    // A follower answers before it has applied the compaction, so wait for that. Ignore a failure
    // to wait: the compaction is already committed.
    let _ = catch_up(&CallContext::new(&context.node, LAG_MAX)).await;
    Ok(CompactionResponse { header: context.node.latest_header() })
}
