//! etcd's Election service.

use distdb_protocol::ops::span::Span;

use crate::api::lock_queue::{LockClaim, first_of, next_change, without_code};
use crate::api::{keys, kv};
use crate::node::CallContext;
use crate::proto::{CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse};
use crate::proto::{
    ProclaimRequest, ProclaimResponse, RangeRequest, ResignRequest, ResignResponse,
};
use crate::status::{Code, Status};
use crate::wire::requests::RequestReader;
use crate::wire::response::ResponseSink;

pub(crate) async fn campaign(
    context: CallContext,
    CampaignRequest { name, lease, value }: CampaignRequest,
) -> Result<CampaignResponse, Status> {
    let (claim, header) =
        LockClaim::make(&context, &name, lease, value).await.map_err(without_code)?;
    claim.wait(&context, &name).await.map_err(without_code)?.ok_or_else(not_leader)?;
    let leader = LeaderKey { name, key: claim.key, rev: claim.revision, lease: claim.lease };
    Ok(CampaignResponse { header, leader: Some(leader) })
}

pub(crate) async fn proclaim(
    context: CallContext,
    request: ProclaimRequest,
) -> Result<ProclaimResponse, Status> {
    let claim = claim_of(request.leader)?;
    let done = claim.publish(&context, request.value).await.map_err(without_code)?;
    done.succeeded.then_some(ProclaimResponse { header: done.header }).ok_or_else(not_leader)
}

pub(crate) async fn resign(
    context: CallContext,
    request: ResignRequest,
) -> Result<ResignResponse, Status> {
    let done = claim_of(request.leader)?.withdraw(&context).await.map_err(without_code)?;
    Ok(ResignResponse { header: done.header })
}

pub(crate) async fn leader(
    context: CallContext,
    request: LeaderRequest,
) -> Result<LeaderResponse, Status> {
    let found = leader_at(&context, &request.name, 0).await.map_err(without_code)?;
    let none = || Status::new(Code::Unknown, "election: no leader");
    Some(found).filter(|found| found.kv.is_some()).ok_or_else(none)
}

/// Streams the current leader of an election, and then each new leader and each new value that a
/// leader proclaims.
pub(crate) async fn observe(
    context: CallContext,
    mut requests: RequestReader,
    mut sink: ResponseSink,
) -> Result<(), Status> {
    let LeaderRequest { name } = requests.only().await?;
    let prefix = keys::key(&[&name[..], b"/"].concat())?;
    let mut revision = 0;
    let mut last_sent = None;
    loop {
        let found = match leader_at(&context, &name, std::mem::take(&mut revision)).await {
            Err(status) if status == Status::COMPACTED => continue,
            found => found?,
        };
        let span = match &found.kv {
            Some(pair) => {
                if last_sent.replace(pair.clone()).as_ref() != Some(pair) {
                    sink.send(&found).await;
                }
                keys::key(&pair.key)?.into()
            }
            None => Span::bytes(prefix.as_bytes(), None, None),
        };
        revision = next_change(&context, span, &found.header).await?;
    }
}

/// Reads which candidate led the etcd election `name` at `revision`; 0 means the latest revision.
/// The response's header has the revision that was read.
async fn leader_at(
    context: &CallContext,
    name: &[u8],
    revision: i64,
) -> Result<LeaderResponse, Status> {
    let mut found = kv::range(context.clone(), RangeRequest { revision, ..first_of(name) }).await?;
    if revision > 0 {
        found.header = context.node.header(revision.cast_unsigned());
    }
    Ok(LeaderResponse { header: found.header, kv: found.kvs.iter().next() })
}

fn claim_of(leader: Option<LeaderKey>) -> Result<LockClaim, Status> {
    let missing = || Status::new(Code::Unknown, r#""leader" field must be provided"#);
    let LeaderKey { key, rev, lease, .. } = leader.ok_or_else(missing)?;
    Ok(LockClaim { key, revision: rev, lease, is_new: false })
}

fn not_leader() -> Status {
    Status::new(Code::Unknown, "election: not leader")
}
