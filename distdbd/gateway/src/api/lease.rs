//! etcd's Lease service.

use std::collections::VecDeque;

use common::client::Error;
use common::identity::LeaseId;
use common::ops::locks::{LeaseGrant, LeaseList, LeaseShow, NamedLease};
use common::ops::reply::{Lease, Leases, Revoked};
use common::ops::request::Request;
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

/// A shorter lease is raised to this many seconds, as by an etcd with its default timeouts.
const TTL_MIN: i64 = 2;

/// The daemon's limit: one year.
const TTL_MAX: i64 = 366 * 24 * 3_600;

/// The renewals of one stream that are under way at a time. They share messages or syncs.
const RENEWALS_MAX: usize = 256;

pub(crate) async fn grant(
    context: CallContext,
    request: LeaseGrantRequest,
) -> Result<LeaseGrantResponse, Status> {
    if request.ttl > TTL_MAX {
        return Err(Status::TTL_TOO_LARGE);
    }
    let ttl = request.ttl.max(TTL_MIN);
    // The daemon would choose small numbers, which clients with ids of their own may want.
    let drawn = || LeaseId(distdb_client::raw::random() >> 2 | 1 << 62);
    let lease = Some(keys::lease(request.id).unwrap_or_else(drawn));
    let grant = LeaseGrant { lease, ..LeaseGrant::new(ttl.cast_unsigned() * 1_000) };
    let grant = unlogged(&context, Request::LeaseGrant(grant));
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

/// Answers the renewals of a stream in their order.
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
    // Taken before, so that it never has a revision at which the lease was gone.
    let header = context.node.latest_header();
    let renewed: Option<Lease> = match keys::lease(id).map(NamedLease::new) {
        Some(lease) => {
            if_alive(context.request(unlogged(&context, Request::LeaseKeepAlive(lease))).await)?
        }
        None => {
            Box::pin(auth::require(&context, MethodAuthRequirement::Login)).await.map(|()| None)?
        }
    };
    Ok(LeaseKeepAliveResponse { header, id, ttl: renewed.as_ref().map_or(0, granted) })
}

pub(crate) async fn time_to_live(
    context: CallContext,
    request: LeaseTimeToLiveRequest,
) -> Result<LeaseTimeToLiveResponse, Status> {
    // Any user may see the time.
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
        // Some time has passed since any renewal, and etcd rounds down.
        response.ttl = (lease.remaining_ms.saturating_sub(1) / 1_000).cast_signed();
        response.granted_ttl = granted(&lease);
        let attached = lease.keys.iter().flatten().filter(|_| request.keys);
        response.keys.extend(attached.map(keys::key_bytes));
        let start = lease.next.filter(|_| request.keys);
        next = start.map(|start| LeaseShow::from_bytes(lease.lease, start.as_bytes()));
    }
    Ok(LeaseTimeToLiveResponse { header: context.node.latest_header(), ..response })
}

/// Lists the leases; as in etcd, those that end first come first.
pub(crate) async fn leases(
    context: CallContext,
    _: LeaseLeasesRequest,
) -> Result<LeaseLeasesResponse, Status> {
    let mut all = Vec::new();
    let mut next = Some(LeaseList::new());
    while let Some(list) = next {
        let page: Leases = context.request(Request::LeaseList(list)).await?;
        all.extend(page.leases.iter().map(|it| (it.remaining_ms, it.lease)));
        next = page.next.map(|start| LeaseList { start: Some(start), ..LeaseList::new() });
    }
    all.sort_unstable();
    let leases = all.into_iter().map(|(_, lease)| LeaseStatus { id: keys::lease_id(Some(lease)) });
    Ok(LeaseLeasesResponse { header: context.node.latest_header(), leases: leases.collect() })
}

/// As in etcd, a renewal writes nothing to the disks, once the cluster's version allows that.
fn unlogged(context: &CallContext, request: Request) -> Request {
    request.to_unlogged().filter(|it| context.node.supports(it)).unwrap_or(request)
}

/// In seconds. A lease from `distdbctl` may be shorter than one, but 0 would mean that it is gone.
fn granted(lease: &Lease) -> i64 {
    (lease.ttl_ms / 1_000).max(1).cast_signed()
}

/// `None` if the lease is gone.
fn if_alive<T>(outcome: Result<T, Error>) -> Result<Option<T>, Status> {
    match outcome.map_err(Status::from) {
        Err(status) if [Status::LEASE_NOT_FOUND, Status::KEY_NOT_FOUND].contains(&status) => {
            Ok(None)
        }
        outcome => outcome.map(Some),
    }
}
