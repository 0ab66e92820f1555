//! etcd's Cluster and Maintenance services.

use distdb_protocol::ops::admin::TransferLeader;
use distdb_protocol::ops::cluster::Transferred;
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::status::Status as NodeStatus;
use distdb_protocol::ops::urls::{ListedMember, MemberList};

use crate::api::auth::{self, MethodAuthRequirement};
use crate::api::kv;
use crate::api::version;
use crate::node::CallContext;
use crate::proto::{AlarmAction, AlarmMember, AlarmRequest, AlarmResponse, AlarmType};
use crate::proto::{DefragmentRequest, DefragmentResponse, MoveLeaderRequest, MoveLeaderResponse};
use crate::proto::{Member, MemberListRequest, MemberListResponse, StatusRequest, StatusResponse};
use crate::status::{Code, Status};

/// The smallest database size that the gateway reports. etcd's file is never empty, and clients
/// divide by its size.
const DB_BYTES_MIN: u64 = 4_096;

pub(crate) async fn member_list(
    context: CallContext,
    request: MemberListRequest,
) -> Result<MemberListResponse, Status> {
    if request.linearizable {
        kv::catch_up(&context).await?;
    }
    let node = &context.node;
    let member = |ListedMember { member, client_urls, stale_urls, .. }| Member {
        id: member.id.0,
        name: member.name.to_string(),
        peer_urls: vec![format!("http://{}", member.address)],
        // For this gateway's own member, use the configured client URLs: the gateway may not have
        // published them to the cluster yet.
        client_urls: if member.id.0 == node.id && !node.settings.client_urls.is_empty() {
            node.settings.client_urls.clone()
        } else if stale_urls {
            // Omit the URLs of a non-voting member that has stopped or has long been absent.
            // Patroni (a PostgreSQL failover manager) tries every listed URL, and demotes its
            // primary database if that takes too long.
            Vec::new()
        } else {
            client_urls
        },
        is_learner: !votes(&member.role),
    };
    let mut members: Vec<_> = members(&context).await?.into_iter().map(member).collect();
    members.sort_by_key(|member| member.id);
    // As in etcd, the header of a member list has no revision.
    Ok(MemberListResponse { header: node.header(0), members })
}

pub(crate) async fn status(
    context: CallContext,
    _: StatusRequest,
) -> Result<StatusResponse, Status> {
    let status = node_status(&context).await?;
    let members = members(&context).await?;
    let leader = members.iter().find(|listed| Some(&listed.member.name) == status.leader.as_ref());
    let mut errors = Vec::from_iter(leader.is_none().then(|| Status::NO_LEADER.to_string()));
    let alarm = || format!("memberID:{} alarm:NOSPACE ", context.node.id);
    errors.extend(context.node.lacks_space(&status).then(alarm));
    let db_size = db_bytes(&status).cast_signed();
    let raft = status.raft.as_ref();
    let quota = raft.and_then(|raft| raft.quota_bytes?.try_into().ok()).unwrap_or(i64::MAX);
    Ok(StatusResponse {
        header: context.node.latest_header(),
        version: version::SERVER.to_owned(),
        db_size,
        leader: leader.map_or(0, |leader| leader.member.id.0),
        raft_index: status.commit_index,
        raft_term: status.term,
        raft_applied_index: status.applied_index,
        errors,
        db_size_in_use: db_size,
        is_learner: !votes(&status.role),
        storage_version: version::CLUSTER.to_owned(),
        db_size_quota: quota,
        downgrade_info: Some(Default::default()),
    })
}

/// The number that the gateway reports as the size of etcd's database file: the used part of the
/// quota.
pub(crate) fn db_bytes(status: &NodeStatus) -> u64 {
    status.raft.as_ref().map_or(0, |raft| raft.quota_used_bytes).max(DB_BYTES_MIN)
}

/// Handles etcd's Alarm call. The only alarm is NOSPACE, which clears by itself when there is space
/// again, so clients need not disarm it.
pub(crate) async fn alarm(
    context: CallContext,
    request: AlarmRequest,
) -> Result<AlarmResponse, Status> {
    if request.action != AlarmAction::GET {
        auth::require(&context, MethodAuthRequirement::Root).await?;
    }
    let is_raised = match request.action {
        AlarmAction::GET => {
            matches!(request.alarm, AlarmType::NONE | AlarmType::NOSPACE)
                && context.node.lacks_space(&node_status(&context).await?)
        }
        AlarmAction::DEACTIVATE => {
            context.node.forget_refusal();
            false
        }
        _ => {
            let message = "not supported: alarms can't be raised; distdbctl health shows problems";
            return Err(Status::own(Code::Unimplemented, message));
        }
    };
    let alarm = AlarmMember { member_id: context.node.id, alarm: AlarmType::NOSPACE };
    let alarms = Vec::from_iter(is_raised.then_some(alarm));
    Ok(AlarmResponse { header: context.node.latest_header(), alarms })
}

/// Handles Defragment by doing nothing, because distdb has no file to defragment. As in etcd, the
/// response has no header.
pub(crate) async fn defragment(
    _: CallContext,
    _: DefragmentRequest,
) -> Result<DefragmentResponse, Status> {
    Ok(DefragmentResponse::default())
}

/// Transfers leadership to another voter. As in etcd, only the leader accepts the call, and the
/// response has no header.
pub(crate) async fn move_leader(
    context: CallContext,
    request: MoveLeaderRequest,
) -> Result<MoveLeaderResponse, Status> {
    let members = members(&context).await?;
    let find = |id| members.iter().map(|listed| &listed.member).find(|member| member.id.0 == id);
    find(context.node.id).filter(|own| own.role == "leader").ok_or(Status::NOT_LEADER)?;
    let target = find(request.target_id)
        .filter(|member| votes(&member.role))
        .ok_or(Status::BAD_TRANSFEREE)?;
    if target.id.0 != context.node.id {
        let transfer = TransferLeader { member: Some(target.name.to_string()) };
        context.request::<Transferred>(Request::TransferLeader(transfer)).await?;
    }
    Ok(MoveLeaderResponse::default())
}

pub(crate) async fn node_status(context: &CallContext) -> Result<NodeStatus, Status> {
    let status: NodeStatus = context.request(Request::Status).await?;
    context.node.note_term(status.term, status.ready);
    context.node.note_revision(status.revision);
    Ok(status)
}

async fn members(context: &CallContext) -> Result<Vec<ListedMember>, Status> {
    Ok(context.request::<MemberList>(Request::Members).await?.members)
}

pub(crate) fn votes(role: &str) -> bool {
    !matches!(role, "learner" | "observer")
}
