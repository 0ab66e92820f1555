//! etcd's Lease service.

use std::collections::VecDeque;

use distdb_protocol::client::Error;
use distdb_protocol::identity::LeaseId;
use distdb_protocol::ops::locks::{LeaseGrant, LeaseList, LeaseShow, NamedLease};
use distdb_protocol::ops::reply::{Lease, Leases, Revoked};
use distdb_protocol::ops::request::Request;
use tokio::task::JoinHandle;

use crate::api::auth::{self, MethodAuthRequirement};
use crate::api::keys;
use crate::node::{CallContext, TIMEOUT};
use crate::proto::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseRevokeRequest, LeaseRevokeResponse,
};
use crate::proto::{LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseStatus};
use crate::proto::{LeaseLeasesRequest, LeaseLeasesResponse};
use crate::proto::{LeaseTimeToLiveRequest, LeaseTimeToLiveResponse};
use crate::status::{Code, Status};
use crate::wire::requests::RequestReader;
use crate::wire::response::ResponseSink;

/// The shortest TTL, in seconds. A shorter one is raised to this, as etcd does with its default
/// timeouts.
const TTL_MIN: i64 = 2;

/// The longest TTL that the daemon accepts, in seconds: one year.
const TTL_MAX: i64 = 366 * 24 * 3_600;

/// The most lease renewals that one keep-alive stream has in progress. Running them concurrently
/// lets the daemon combine their peer messages or disk syncs.
const RENEWALS_MAX: usize = 256;

pub(crate) async fn grant(
    context: CallContext,
    request: LeaseGrantRequest,
) -> Result<LeaseGrantResponse, Status> {
    if request.ttl > TTL_MAX {
        return Err(Status::TTL_TOO_LARGE);
    }
    let ttl = request.ttl.max(TTL_MIN);
    // If the client has not chosen a lease id, pick a large random one. Left to itself, the daemon
    // would assign small ids, which could collide with ids that other clients choose later.
    let drawn = || LeaseId(distdb_client::raw::random() >> 2 | 1 << 62);
    let lease = Some(keys::lease(request.id).unwrap_or_else(drawn));
    let grant = LeaseGrant { lease, ..LeaseGrant::new(ttl.cast_unsigned() * 1_000) };
    let grant = Request::LeaseGrantUnlogged(grant);
    let (_, revision) = context.request_at::<Lease>(grant).await?;
    let header = context.node.header(revision);
    let id = keys::lease_id(lease);
    Ok(LeaseGrantResponse { header, id, ttl, error: String::new() })
}

pub(crate) async fn revoke(
    context: CallContext,
    request: LeaseRevokeRequest,
) -> Result<LeaseRevokeResponse, Status> {
    let Some(lease) = keys::lease(request.id).map(NamedLease::new) else {
        return auth::require(&context, MethodAuthRequirement::Login)
            .await
            .and(Err(Status::LEASE_NOT_FOUND));
    };
    let revoked = if_alive(context.request::<Revoked>(Request::LeaseRevoke(lease)).await)?;
    let revision = revoked.ok_or(Status::LEASE_NOT_FOUND)?.revision;
    Ok(LeaseRevokeResponse { header: context.node.header(revision) })
}

/// Renews the leases that a keep-alive stream names, concurrently, and answers in the order of the
/// requests.
pub(crate) async fn keep_alive(
    context: CallContext,
    mut requests: RequestReader,
    mut sink: ResponseSink,
) -> Result<(), Status> {
    let mut renewals = VecDeque::new();
    let mut is_open = true;
    while is_open || !renewals.is_empty() {
        let may_read = is_open && renewals.len() < RENEWALS_MAX;
        tokio::select! {
            request = requests.next(), if may_read => match request? {
                Some(request) => {
                    let context = context.with_timeout(TIMEOUT);
                    renewals.push_back(tokio::spawn(renew(context, request)));
                }
                None => is_open = false,
            },
            Some(renewed) = async { Some(renewals.front_mut()?.await) } => {
                renewals.pop_front();
                sink.push(&renewed.map_err(|error| Status::own(Code::Internal, error))??);
                if !renewals.front().is_some_and(JoinHandle::is_finished) {
                    sink.flush();
                }
                sink.account.capacity().await;
            }
        }
    }
    Ok(())
}

async fn renew(
    context: CallContext,
    LeaseKeepAliveRequest { id }: LeaseKeepAliveRequest,
) -> Result<LeaseKeepAliveResponse, Status> {
    // Build the response header before renewing the lease. A successful renewal then proves that
    // the lease was alive at the header's revision. At a later revision, the lease might already be
    // revoked.
    let header = context.node.latest_header();
    let renewed: Option<Lease> = match keys::lease(id).map(NamedLease::new) {
        Some(lease) => if_alive(context.request(Request::LeaseKeepAliveUnlogged(lease)).await)?,
        None => {
            Box::pin(auth::require(&context, MethodAuthRequirement::Login)).await.map(|()| None)?
        }
    };
    Ok(LeaseKeepAliveResponse { header, id, ttl: renewed.as_ref().map_or(0, granted_seconds) })
}

pub(crate) async fn time_to_live(
    context: CallContext,
    request: LeaseTimeToLiveRequest,
) -> Result<LeaseTimeToLiveResponse, Status> {
    // Anyone may see a lease's TTL. So check the client's etcd permissions only if it also asks for
    // the keys that are attached to the lease.
    let context = if request.keys { context } else { context.as_gateway() };
    let gone = LeaseTimeToLiveResponse { id: request.id, ttl: -1, ..Default::default() };
    let mut response = gone.clone();
    let start = if request.keys { "" } else { "\u{10ffff}" }.as_bytes();
    let mut next = keys::lease(request.id).map(|lease| LeaseShow::from_bytes(lease, start));
    while let Some(show) = next {
        let Some(lease) = if_alive::<Lease>(context.request(Request::LeaseShow(show)).await)?
        else {
            response = gone;
            break;
        };
        // Subtract a millisecond so that a lease that was just renewed shows less than its full
        // TTL, as in etcd, which rounds down.
        response.ttl = (lease.remaining_ms.saturating_sub(1) / 1_000).cast_signed();
        response.granted_ttl = granted_seconds(&lease);
        let attached = lease.keys.iter().flatten().filter(|_| request.keys);
        response.keys.extend(attached.map(keys::key_bytes));
        let start = lease.next.filter(|_| request.keys);
        next = start.map(|start| LeaseShow::from_bytes(lease.lease, start.as_bytes()));
    }
    Ok(LeaseTimeToLiveResponse { header: context.node.latest_header(), ..response })
}

/// Lists all leases. As in etcd, they are sorted by their remaining time, shortest first.
pub(crate) async fn leases(
    context: CallContext,
    _: LeaseLeasesRequest,
) -> Result<LeaseLeasesResponse, Status> {
    let mut all = Vec::new();
    let mut next = Some(LeaseList::new());
    while let Some(list) = next {
        let page: Leases = context.request(Request::LeaseList(list)).await?;
        all.extend(page.leases.iter().map(|lease| (lease.remaining_ms, lease.lease)));
        next = page.next.map(|start| LeaseList { start: Some(start), ..LeaseList::new() });
    }
    all.sort_unstable();
    let leases = all.into_iter().map(|(_, lease)| LeaseStatus { id: keys::lease_id(Some(lease)) });
    Ok(LeaseLeasesResponse { header: context.node.latest_header(), leases: leases.collect() })
}

/// The lease's granted TTL in seconds, at least 1. A lease from `distdbctl` may be shorter than a
/// second, but to etcd's clients 0 means that the lease is gone.
fn granted_seconds(lease: &Lease) -> i64 {
    (lease.ttl_ms / 1_000).max(1).cast_signed()
}

/// Turns the error for an expired or revoked lease into `None`.
fn if_alive<T>(outcome: Result<T, Error>) -> Result<Option<T>, Status> {
    match outcome.map_err(Status::from) {
        Err(status) if [Status::LEASE_NOT_FOUND, Status::KEY_NOT_FOUND].contains(&status) => {
            Ok(None)
        }
        outcome => outcome.map(Some),
    }
}
