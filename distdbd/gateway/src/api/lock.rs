//! etcd's Lock service.

use bytes::Bytes;

use crate::api::kv;
use crate::api::lock_queue::{LockClaim, without_code};
use crate::node::CallContext;
use crate::proto::{DeleteRangeRequest, LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use crate::status::{Code, Status};

pub(crate) async fn lock(
    context: CallContext,
    request: LockRequest,
) -> Result<LockResponse, Status> {
    let LockRequest { name, lease } = request;
    let (claim, _) =
        LockClaim::make(&context, &name, lease, Bytes::new()).await.map_err(without_code)?;
    match claim.wait(&context, &name).await.map_err(without_code)? {
        None => Err(Status::new(Code::Unknown, "mutex: session is expired")),
        header => Ok(LockResponse { header, key: claim.key }),
    }
}

pub(crate) async fn unlock(
    context: CallContext,
    request: UnlockRequest,
) -> Result<UnlockResponse, Status> {
    let delete = DeleteRangeRequest { key: request.key, ..DeleteRangeRequest::default() };
    let deleted = kv::delete_range(context, delete).await.map_err(without_code)?;
    Ok(UnlockResponse { header: deleted.header })
}
