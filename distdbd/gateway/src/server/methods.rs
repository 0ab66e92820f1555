//! The table of methods, and the routing of a request to its handler.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;

use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, ORIGIN};

use crate::api::auth::{self, MethodAuthRequirement};
use crate::api::{cluster, election, hash, health, kv, lease, lock};
use crate::api::{range_stream, snapshot, txn, watch};
use crate::metrics;
use crate::server::call::AdmittedCall;
use crate::server::{ClientConnection, probes};
use crate::status::{Code, Status};
use crate::wire::response::{HttpResponse, WireFormat};

type ResponseFuture = Pin<Box<dyn Future<Output = Result<HttpResponse, Infallible>> + Send>>;

struct GrpcMethodEntry {
    /// The method's URL path in gRPC.
    path: &'static str,
    /// The method's URL paths in the JSON gateway, without the prefix `/v3/`.
    json: &'static [&'static str],
    rule: MethodAuthRequirement,
    handler: fn(AdmittedCall) -> ResponseFuture,
}

/// Defines the table `METHODS`. A method without `=> Rule` requires the role root.
macro_rules! methods {
    ($($path:literal $json:tt $kind:ident $handler:path $(=> $rule:ident)?,)*) => {
        static METHODS: &[GrpcMethodEntry] = &[$(GrpcMethodEntry {
            path: $path,
            json: &$json,
            rule: [$(MethodAuthRequirement::$rule,)? MethodAuthRequirement::Root][0],
            handler: |call| Box::pin(async { Ok(call.$kind($handler).await) }),
        }),*];
    };
}

methods! {
    "/etcdserverpb.KV/Range" ["kv/range"] unary kv::range => Checked,
    "/etcdserverpb.KV/RangeStream" [] chunked range_stream::range_stream => Checked,
    "/etcdserverpb.KV/Put" ["kv/put"] unary kv::put => Checked,
    "/etcdserverpb.KV/Txn" ["kv/txn"] unary txn::txn => Checked,
    "/etcdserverpb.KV/DeleteRange" ["kv/deleterange"] unary kv::delete_range => Checked,
    "/etcdserverpb.KV/Compact" ["kv/compaction"] unary kv::compact,
    "/etcdserverpb.Watch/Watch" ["watch"] stream watch::watch => Checked,
    "/etcdserverpb.Lease/LeaseGrant" ["lease/grant"] unary lease::grant => Checked,
    "/etcdserverpb.Lease/LeaseRevoke" ["lease/revoke", "kv/lease/revoke"]
        unary lease::revoke => Checked,
    "/etcdserverpb.Lease/LeaseKeepAlive" ["lease/keepalive"] stream lease::keep_alive => Checked,
    "/etcdserverpb.Lease/LeaseTimeToLive" ["lease/timetolive", "kv/lease/timetolive"]
        unary lease::time_to_live => Login,
    "/etcdserverpb.Lease/LeaseLeases" ["lease/leases", "kv/lease/leases"]
        unary lease::leases => Checked,
    "/etcdserverpb.Cluster/MemberList" ["cluster/member/list"] unary cluster::member_list => Login,
    "/etcdserverpb.Maintenance/Status" ["maintenance/status"] unary cluster::status => Login,
    "/etcdserverpb.Maintenance/Alarm" ["maintenance/alarm"] unary cluster::alarm => Login,
    "/etcdserverpb.Maintenance/Defragment" ["maintenance/defragment"] unary cluster::defragment,
    "/etcdserverpb.Maintenance/MoveLeader" ["maintenance/transfer-leadership"]
        unary cluster::move_leader,
    "/etcdserverpb.Maintenance/Snapshot" ["maintenance/snapshot"] stream snapshot::snapshot,
    "/etcdserverpb.Maintenance/Hash" ["maintenance/hash"] unary hash::hash,
    "/etcdserverpb.Maintenance/HashKV" ["maintenance/hashkv"] unary hash::hash_kv,
    "/grpc.health.v1.Health/Check" [] unary health::check => Open,
    "/grpc.health.v1.Health/Watch" [] stream health::watch => Open,
    "/etcdserverpb.Auth/Authenticate" ["auth/authenticate"]
        unary auth::login::authenticate => Open,
    "/etcdserverpb.Auth/AuthEnable" ["auth/enable"] unary auth::enable,
    "/etcdserverpb.Auth/AuthDisable" ["auth/disable"] unary auth::disable,
    "/etcdserverpb.Auth/AuthStatus" ["auth/status"] unary auth::status => Checked,
    "/etcdserverpb.Auth/UserAdd" ["auth/user/add"] unary auth::add_user,
    "/etcdserverpb.Auth/UserGet" ["auth/user/get"] unary auth::user => Checked,
    "/etcdserverpb.Auth/UserList" ["auth/user/list"] unary auth::users,
    "/etcdserverpb.Auth/UserDelete" ["auth/user/delete"] unary auth::delete_user,
    "/etcdserverpb.Auth/UserChangePassword" ["auth/user/changepw"] unary auth::set_password,
    "/etcdserverpb.Auth/UserGrantRole" ["auth/user/grant"] unary auth::grant_role,
    "/etcdserverpb.Auth/UserRevokeRole" ["auth/user/revoke"] unary auth::revoke_role,
    "/etcdserverpb.Auth/RoleAdd" ["auth/role/add"] unary auth::add_role,
    "/etcdserverpb.Auth/RoleGet" ["auth/role/get"] unary auth::role => Checked,
    "/etcdserverpb.Auth/RoleList" ["auth/role/list"] unary auth::roles,
    "/etcdserverpb.Auth/RoleDelete" ["auth/role/delete"] unary auth::delete_role,
    "/etcdserverpb.Auth/RoleGrantPermission" ["auth/role/grant"] unary auth::grant_permission,
    "/etcdserverpb.Auth/RoleRevokePermission" ["auth/role/revoke"] unary auth::revoke_permission,
    "/v3lockpb.Lock/Lock" ["lock/lock"] unary lock::lock => Checked,
    "/v3lockpb.Lock/Unlock" ["lock/unlock"] unary lock::unlock => Checked,
    "/v3electionpb.Election/Campaign" ["election/campaign"] unary election::campaign => Checked,
    "/v3electionpb.Election/Proclaim" ["election/proclaim"] unary election::proclaim => Checked,
    "/v3electionpb.Election/Leader" ["election/leader"] unary election::leader => Checked,
    "/v3electionpb.Election/Observe" ["election/observe"] stream election::observe => Checked,
    "/v3electionpb.Election/Resign" ["election/resign"] unary election::resign => Checked,
}

/// The etcd methods that the gateway does not support, because distdb does these tasks another way.
/// Each entry has the gRPC path prefix, the JSON path prefix, and advice for the error.
const UNSUPPORTED_METHODS: [(&str, &str, &str); 5] = [
    ("Cluster/MemberAdd", "cluster/member/add", "add a member with distdbctl member invite"),
    ("Cluster/MemberRemove", "cluster/member/remove", "use distdbctl member remove"),
    ("Cluster/MemberPromote", "cluster/member/promote", "use distdbctl member promote"),
    (
        "Cluster/MemberUpdate",
        "cluster/member/update",
        "restart distdbd with the new --advertise; distdbctl member list shows the addresses",
    ),
    ("Maintenance/Downgrade", "maintenance/downgrade", "see distdbctl upgrade"),
];

/// Routes an HTTP request to its handler, and returns the future of the response.
pub(super) fn route(
    connection: &Arc<ClientConnection>,
    request: hyper::Request<Incoming>,
) -> ResponseFuture {
    if request.method() != hyper::Method::POST {
        return Box::pin(probes::answer(
            connection.node.client().clone(),
            Some(Arc::clone(&connection.node)),
            request.into_parts().0,
        ));
    }
    let kind = request.headers().get(CONTENT_TYPE);
    let is_grpc = kind.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"));
    let format = if is_grpc { WireFormat::Grpc } else { WireFormat::Json };
    let (name, begun) = match find(format, &request) {
        Ok(method) => {
            let name = metrics::begin_call(method.path);
            let call = AdmittedCall::admit(connection, name, method.rule, format, request);
            (name, call.map(|call| begin(method, format, call)))
        }
        Err(status) => (metrics::begin_call("other"), Err(status)),
    };
    begun.unwrap_or_else(|status| {
        metrics::count_call(name, status.code, None);
        Box::pin(std::future::ready(Ok(format.refusal(&status))))
    })
}

fn begin(
    method: &'static GrpcMethodEntry,
    format: WireFormat,
    mut call: AdmittedCall,
) -> ResponseFuture {
    if call.is_authorized(method.rule) {
        return (method.handler)(call);
    }
    Box::pin(async move {
        match call.authorize(method.rule).await {
            Ok(()) => (method.handler)(call).await,
            Err(status) => Ok(format.refusal(&status)),
        }
    })
}

fn find(
    format: WireFormat,
    request: &hyper::Request<Incoming>,
) -> Result<&'static GrpcMethodEntry, Status> {
    let path = request.uri().path();
    if format == WireFormat::Grpc {
        return METHODS.iter().find(|method| method.path == path).ok_or_else(|| {
            let rest = path.strip_prefix("/etcdserverpb.").unwrap_or_default();
            let unknown = || Status::new(Code::Unimplemented, format!("unknown method {path}"));
            unsupported_method_error(format, rest).unwrap_or_else(unknown)
        });
    }
    // Refuse requests from browsers, which send `Origin`: any web page can make a browser post to a
    // loopback address.
    if request.headers().contains_key(ORIGIN) {
        return Err(Status::own(Code::PermissionDenied, "requests from web pages are refused"));
    }
    let rest = path.strip_prefix("/v3/").or(path.strip_prefix("/v3beta/")).unwrap_or_default();
    let found = METHODS.iter().find(|method| method.json.contains(&rest));
    found.ok_or_else(|| {
        unsupported_method_error(format, rest).unwrap_or(Status::new(Code::NotFound, "Not Found"))
    })
}

fn unsupported_method_error(format: WireFormat, path: &str) -> Option<Status> {
    let is_meant = |(grpc, json, _): &&(&str, &str, &str)| {
        path.starts_with(if format == WireFormat::Grpc { grpc } else { json })
    };
    let (.., advice) = UNSUPPORTED_METHODS.iter().find(is_meant)?;
    Some(Status::own(Code::Unimplemented, format!("not supported: {advice}")))
}
