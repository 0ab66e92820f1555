//! The queue behind etcd's locks and elections. It uses the same keys as the locks that etcd's Go
//! client implements itself, so the two kinds of lock exclude each other.
//!
//! A claim is the key `NAME/LEASE`, with the lease in hexadecimal, and expires with that lease. The
//! claim that was created first holds the lock. Every other claim waits until its predecessor is
//! deleted.

use bytes::Bytes;
use distdb_client::Watch;
use distdb_protocol::ops::span::Span;

use crate::api::{keys, kv, lease, txn};
use crate::node::{CallContext, TIMEOUT};
use crate::proto::{Compare, CompareTarget, DeleteRangeRequest, KeyValue, LeaseGrantRequest};
use crate::proto::{PutRequest, RangeRequest, RangeResponse, RequestOp, ResponseHeader};
use crate::proto::{SortOrder, SortTarget, TxnRequest, TxnResponse};
use crate::status::{Code, Status};

/// If a Lock or Campaign request names no lease, the gateway grants one with this TTL, in seconds,
/// as etcd does.
const TTL_DEFAULT: i64 = 60;

/// One client's entry in the queue of a lock or an election: a key that is attached to its lease.
#[derive(Debug, Clone)]
pub(super) struct LockClaim {
    pub(super) key: Bytes,
    /// The revision that created `key`. The key with the lowest revision holds the lock.
    pub(super) revision: i64,
    pub(super) lease: i64,
    /// Whether the current Lock or Campaign call has created `key`. If `false`, the key was left by
    /// an earlier call with the same lease, and that call may already hold the lock.
    pub(super) is_new: bool,
}

impl LockClaim {
    /// Joins the queue of the lock or election `name`, by creating the key `NAME/LEASE` if it does
    /// not exist yet. Returns the queue entry, and the etcd response header of the transaction that
    /// created or found the key.
    pub(super) async fn make(
        context: &CallContext,
        name: &[u8],
        mut lease: i64,
        value: Bytes,
    ) -> Result<(Self, Option<ResponseHeader>), Status> {
        keys::key(&[name, b"/"].concat())?;
        if lease == 0 {
            let grant = LeaseGrantRequest { ttl: TTL_DEFAULT, id: 0 };
            lease = lease::grant(context.clone(), grant).await?.id;
        }
        let suffix = format!("/{}{:x}", if lease < 0 { "-" } else { "" }, lease.unsigned_abs());
        let mut claim = Self {
            key: [name, suffix.as_bytes()].concat().into(),
            revision: 0,
            lease,
            is_new: true,
        };
        let get = RangeRequest { key: claim.key.clone(), ..RangeRequest::default() };
        let get = RequestOp { request_range: Some(get.into()), ..RequestOp::default() };
        let done = claim.guarded(context, claim.put(value.clone()), Some(get)).await?;
        let range = done.responses.first().and_then(|op| op.response_range.as_ref());
        let found = range.and_then(|range| range.kvs.iter().next());
        claim.revision =
            found.as_ref().map_or(revision_of(&done.header), |pair| pair.create_revision);
        claim.is_new = found.is_none();
        if found.is_some_and(|pair| pair.value != value) {
            claim.publish(context, value).await?;
        }
        Ok((claim, done.header))
    }

    /// Waits until this entry is first in the queue of the lock or election `name`, and so holds
    /// the lock. Returns the header of the read that showed this, or `None` if the entry's key was
    /// deleted.
    ///
    /// Dropping the future while it waits removes the entry from the queue, unless an earlier call
    /// created the entry or the gateway is stopping.
    pub(super) async fn wait(
        &self,
        context: &CallContext,
        name: &[u8],
    ) -> Result<Option<ResponseHeader>, Status> {
        let arm = || (CallContext::new(&context.node, TIMEOUT), self.clone());
        let mut waiting = LockClaimGuard(self.is_new.then(arm));
        loop {
            let last = RangeRequest {
                sort_order: SortOrder::DESCEND,
                max_create_revision: self.revision,
                limit: 2,
                keys_only: true,
                ..first_of(name)
            };
            let RangeResponse { header, kvs, .. } = kv::range(context.clone(), last).await?;
            let is_own =
                |pair: KeyValue| pair.key == self.key && pair.create_revision == self.revision;
            let Some(before) = kvs.iter().find(|pair| pair.create_revision < self.revision) else {
                waiting.0 = None;
                return Ok(header.filter(|_| kvs.iter().any(is_own)));
            };
            waiting.0.get_or_insert_with(arm);
            let change = next_change(context, keys::key(&before.key)?.into(), &header);
            context.until_deadline(change).await??;
        }
    }

    /// Sets the value of this lock or election key, unless the key has been deleted.
    pub(super) async fn publish(
        &self,
        context: &CallContext,
        value: Bytes,
    ) -> Result<TxnResponse, Status> {
        self.guarded(context, self.put(value), None).await
    }

    /// Leaves the queue of the lock or election by deleting this entry's key, if it still exists.
    pub(super) async fn withdraw(&self, context: &CallContext) -> Result<TxnResponse, Status> {
        let delete = DeleteRangeRequest { key: self.key.clone(), ..DeleteRangeRequest::default() };
        let delete =
            RequestOp { request_delete_range: Some(delete.into()), ..RequestOp::default() };
        self.guarded(context, delete, None).await
    }

    fn put(&self, value: Bytes) -> RequestOp {
        let put =
            PutRequest { key: self.key.clone(), value, lease: self.lease, ..Default::default() };
        RequestOp { request_put: Some(put.into()), ..RequestOp::default() }
    }

    /// Runs a transaction that executes `then` if this lock or election key still has the create
    /// revision `self.revision`. If not, the transaction executes `otherwise`.
    async fn guarded(
        &self,
        context: &CallContext,
        then: RequestOp,
        otherwise: Option<RequestOp>,
    ) -> Result<TxnResponse, Status> {
        let compare = vec![Compare {
            target: CompareTarget::CREATE,
            key: self.key.clone(),
            create_revision: Some(self.revision),
            ..Compare::default()
        }];
        let request =
            TxnRequest { compare, success: vec![then], failure: Vec::from_iter(otherwise) };
        txn::txn(context.clone(), request).await
    }
}

/// When dropped, deletes a client's key from the queue of a lock or election, so that a cancelled
/// call does not stay in the queue.
struct LockClaimGuard(Option<(CallContext, LockClaim)>);

impl Drop for LockClaimGuard {
    fn drop(&mut self) {
        // If the call was cancelled because the gateway is closing its port, don't delete the
        // client's key from the lock's queue. The client will retry on another member, and should
        // keep its position in the queue.
        let Some((context, claim)) =
            self.0.take().filter(|(context, _)| !context.node.stopping.is_cancelled())
        else {
            return;
        };
        // Remove the client's key from the lock's queue. If that fails, the key still expires with
        // its lease.
        tokio::spawn(async move { claim.withdraw(&context).await });
    }
}

/// Builds the request that reads the oldest key in the queue of the lock or election `name`. That
/// key belongs to the holder or leader.
pub(super) fn first_of(name: &[u8]) -> RangeRequest {
    RangeRequest {
        key: [name, b"/"].concat().into(),
        range_end: [name, b"0"].concat().into(),
        limit: 1,
        sort_order: SortOrder::ASCEND,
        sort_target: SortTarget::CREATE,
        ..RangeRequest::default()
    }
}

/// Waits for the next change of a key in `span`. `read` is the header of the caller's last read;
/// only changes after its revision count.
///
/// Returns the revision of the change, or 0 if a compaction has removed the history to be watched.
pub(super) async fn next_change(
    context: &CallContext,
    span: Span,
    read: &Option<ResponseHeader>,
) -> Result<i64, Status> {
    let _counted = context.node.admit_waiter()?;
    let watch = Watch::span(span).from(revision_of(read).cast_unsigned() + 1);
    let waited = async {
        let mut watcher = context.node.client().watch(watch).await?;
        while let Some(changes) = watcher.next().await {
            if let Some(event) = changes?.events.first() {
                return Ok(event.revision.cast_signed());
            }
        }
        Err(Status::STOPPED)
    };
    let waited = context.node.stopping.run_until_cancelled(waited).await.ok_or(Status::STOPPED)?;
    waited.or_else(|status| if status == Status::COMPACTED { Ok(0) } else { Err(status) })
}

fn revision_of(header: &Option<ResponseHeader>) -> i64 {
    header.as_ref().map_or(0, |header| header.revision)
}

/// Sets an error's gRPC code to Unknown, to match etcd, whose lock and election services return
/// only the text of an error. Transient errors, and errors that etcd does not have, keep their
/// codes.
pub(super) fn without_code(status: Status) -> Status {
    let is_transient = matches!(status.code, Code::Unavailable | Code::ResourceExhausted);
    if is_transient || !status.message.starts_with("etcdserver: ") {
        return status;
    }
    Status { code: Code::Unknown, ..status }
}
