//! etcd's Auth service. The daemon stores the users and roles, and checks the permissions of each
//! request.

pub(crate) mod login;
mod login_cache;
mod login_limits;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use distdb_protocol::ops::etcd_auth::{
    AuthChange, AuthChanged, AuthFacts, AuthQuery, AuthQuestion, AuthRefusal, Binary, EtcdAccess,
    EtcdLogin, EtcdPermission, EtcdUser,
};
use distdb_protocol::ops::keys::Read;
use distdb_protocol::ops::request::Request;

use crate::api::auth::login::run_on_hash_thread;
use crate::node::caller::CallPrincipal;
use crate::node::{CallContext, LAG_MAX};
use crate::password;
use crate::proto::{
    AuthNameRequest, AuthRequest, AuthResponse, AuthRoleGetResponse,
    AuthRoleGrantPermissionRequest, AuthRoleRequest, AuthRoleRevokePermissionRequest,
    AuthRolesResponse, AuthStatusResponse, AuthUserAddRequest, AuthUserChangePasswordRequest,
    AuthUserGrantRoleRequest, AuthUserListResponse, AuthUserRevokeRoleRequest, Permission,
    PermissionType,
};
use crate::status::{Code, Status};

type AuthChangeResult = Result<AuthResponse, Status>;

/// What an etcd method requires of its caller before the handler runs, while authentication is
/// enabled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MethodAuthRequirement {
    /// Anybody may call the method. Tokens and certificates are ignored.
    Open,
    /// The gateway does not authorize this etcd method itself. Instead, distdbd checks the caller's
    /// permissions on each request that the method sends to it.
    Checked,
    Login,
    Root,
}

/// Fails unless the client meets `rule`, which may require a login or the role `root`. As in etcd,
/// the check works even if the cluster has no majority.
pub(crate) async fn require(
    context: &CallContext,
    rule: MethodAuthRequirement,
) -> Result<(), Status> {
    let question = match rule {
        _ if matches!(context.caller, CallPrincipal::Gateway) => return Ok(()),
        MethodAuthRequirement::Open | MethodAuthRequirement::Checked => return Ok(()),
        MethodAuthRequirement::Login => AuthQuestion::Identity,
        MethodAuthRequirement::Root => AuthQuestion::Status,
    };
    match query_locally(context, question.clone()).await {
        // This node has refused the caller, but its copy of the users and roles may be outdated.
        // Check again with a linearizable read. If that fails too, return the first refusal.
        Err(refusal) if refusal.code != Code::Unavailable => {
            query(&context.with_timeout(LAG_MAX), question).await.map(drop).or(Err(refusal))
        }
        outcome => outcome.map(drop),
    }
}

/// Has the daemon verify an etcd auth token. Returns the details of the login in which `token` was
/// issued, or `None` if the token is invalid.
///
/// The query is linearizable, so that this node catches up with the leader. Later permission checks
/// read only this node's state, and must see all permissions granted before the login. Without a
/// majority, a token is accepted if the node can verify it locally.
pub(crate) async fn login_of(
    context: &CallContext,
    token: String,
) -> Result<Option<EtcdLogin>, Status> {
    let context = context.as_gateway();
    let question = AuthQuestion::Token(token);
    match query(&context.with_timeout(LAG_MAX), question.clone()).await {
        Ok(facts) => Ok(facts.login),
        Err(_) => match query_locally(&context, question.clone()).await? {
            AuthFacts { enabled: true, login: None, .. } => {
                Ok(query(&context, question).await?.login)
            }
            facts => Ok(facts.login),
        },
    }
}

pub(crate) async fn enable(context: CallContext, _: AuthRequest) -> AuthChangeResult {
    change(context, password::enabling()).await
}

pub(crate) async fn disable(context: CallContext, _: AuthRequest) -> AuthChangeResult {
    change(context, AuthChange::Disable).await
}

/// Reports whether authentication is enabled. As in etcd, a client needs no login for this, but a
/// token that it does send must be valid.
pub(crate) async fn status(
    context: CallContext,
    _: AuthRequest,
) -> Result<AuthStatusResponse, Status> {
    let is_anonymous = context.caller.user() == Some(EtcdUser::default());
    let context = if is_anonymous { context.as_gateway() } else { context };
    let AuthFacts { enabled, auth_revision, .. } = query(&context, AuthQuestion::Identity).await?;
    Ok(AuthStatusResponse { header: context.node.latest_header(), enabled, auth_revision })
}

pub(crate) async fn add_user(
    context: CallContext,
    request: AuthUserAddRequest,
) -> AuthChangeResult {
    let hash = if request.options.is_some_and(|options| options.no_password) {
        None
    } else {
        Some(hash(request.password).await?)
    };
    change(context, AuthChange::AddUser { user: request.name, hash }).await
}

pub(crate) async fn user(
    context: CallContext,
    request: AuthNameRequest,
) -> Result<AuthRolesResponse, Status> {
    let roles = query(&context, AuthQuestion::User(request.name)).await?.names;
    Ok(AuthRolesResponse { header: context.node.latest_header(), roles })
}

pub(crate) async fn users(
    context: CallContext,
    _: AuthRequest,
) -> Result<AuthUserListResponse, Status> {
    let users = query(&context, AuthQuestion::Users).await?.names;
    Ok(AuthUserListResponse { header: context.node.latest_header(), users })
}

pub(crate) async fn delete_user(
    context: CallContext,
    request: AuthNameRequest,
) -> AuthChangeResult {
    change(context, AuthChange::DeleteUser { user: request.name }).await
}

pub(crate) async fn set_password(
    context: CallContext,
    request: AuthUserChangePasswordRequest,
) -> AuthChangeResult {
    let hash = match (&*request.password, &*request.hashed_password) {
        ("", "") => None,
        ("", hashed) => {
            let message = "hashedPassword must be a bcrypt hash in base64, with a cost of up to 14";
            let hash = STANDARD.decode(hashed).ok().and_then(|bytes| password::adopt(&bytes));
            Some(hash.ok_or_else(|| Status::own(Code::InvalidArgument, message))?)
        }
        _ => match stored_hash(&context, &request.name, &request.password).await {
            Some(stored) => Some(stored),
            None => Some(hash(request.password).await?),
        },
    };
    change(context, AuthChange::SetPassword { user: request.name, hash, force: false }).await
}

/// Returns the etcd user's stored bcrypt hash if `password` is already the user's password. Returns
/// `None` if it is not, or if the check fails.
///
/// This lets a request that sets the same password again keep the old hash. A fresh hash would have
/// a new salt, and logins in progress with the old salt would fail.
async fn stored_hash(context: &CallContext, user: &str, password: &str) -> Option<String> {
    let own = context.as_gateway();
    let salt = query(&own, AuthQuestion::Salt(user.to_owned())).await.ok()?.salt?;
    let password = password.to_owned();
    let hash = run_on_hash_thread(move || password::hash_again(&password, &salt)).await.ok()??;
    let login = AuthQuestion::Login { user: user.to_owned(), hash: hash.clone() };
    query_locally(&own, login).await.ok()?.login.map(|_| hash)
}

pub(crate) async fn grant_role(
    context: CallContext,
    request: AuthUserGrantRoleRequest,
) -> AuthChangeResult {
    change(context, AuthChange::GrantRole { user: request.user, role: request.role }).await
}

pub(crate) async fn revoke_role(
    context: CallContext,
    request: AuthUserRevokeRoleRequest,
) -> AuthChangeResult {
    change(context, AuthChange::RevokeRole { user: request.name, role: request.role }).await
}

pub(crate) async fn add_role(context: CallContext, request: AuthNameRequest) -> AuthChangeResult {
    change(context, AuthChange::AddRole { role: request.name }).await
}

pub(crate) async fn role(
    context: CallContext,
    request: AuthRoleRequest,
) -> Result<AuthRoleGetResponse, Status> {
    let all = query(&context, AuthQuestion::Role(request.role)).await?.permissions;
    let perm = all.into_iter().map(|EtcdPermission { access, key, range_end }| {
        let perm_type = match access {
            EtcdAccess::Read => PermissionType::READ,
            EtcdAccess::Write => PermissionType::WRITE,
            EtcdAccess::ReadWrite => PermissionType::READWRITE,
        };
        Permission { perm_type, key: key.0, range_end: range_end.0 }
    });
    Ok(AuthRoleGetResponse { header: context.node.latest_header(), perm: perm.collect() })
}

pub(crate) async fn roles(
    context: CallContext,
    _: AuthRequest,
) -> Result<AuthRolesResponse, Status> {
    let roles = query(&context, AuthQuestion::Roles).await?.names;
    Ok(AuthRolesResponse { header: context.node.latest_header(), roles })
}

pub(crate) async fn delete_role(
    context: CallContext,
    request: AuthRoleRequest,
) -> AuthChangeResult {
    change(context, AuthChange::DeleteRole { role: request.role }).await
}

pub(crate) async fn grant_permission(
    context: CallContext,
    request: AuthRoleGrantPermissionRequest,
) -> AuthChangeResult {
    let missing = || Status::new(Code::InvalidArgument, "etcdserver: permission not given");
    let permission = permission_of(request.perm.ok_or_else(missing)?)?;
    change(context, AuthChange::GrantPermission { role: request.name, permission }).await
}

pub(crate) async fn revoke_permission(
    context: CallContext,
    request: AuthRoleRevokePermissionRequest,
) -> AuthChangeResult {
    let key = Binary(request.key);
    let range_end = Binary(request.range_end);
    change(context, AuthChange::RevokePermission { role: request.role, key, range_end }).await
}

pub(crate) fn permission_of(given: Permission) -> Result<EtcdPermission, AuthRefusal> {
    let access = match given.perm_type {
        PermissionType::READ => EtcdAccess::Read,
        PermissionType::WRITE => EtcdAccess::Write,
        PermissionType::READWRITE => EtcdAccess::ReadWrite,
        _ => return Err(AuthRefusal::Invalid),
    };
    Ok(EtcdPermission { access, key: Binary(given.key), range_end: Binary(given.range_end) })
}

async fn hash(password: String) -> Result<String, Status> {
    run_on_hash_thread(move || password::hash(&password)).await?
}

async fn change(context: CallContext, change: AuthChange) -> AuthChangeResult {
    context.request::<AuthChanged>(Request::EtcdAuthChange(change)).await?;
    // A follower may acknowledge the change of users or roles before it has applied it. Do a
    // linearizable read to wait until it has, because later permission checks read only this node's
    // state.
    let _ = query(&context.as_gateway(), AuthQuestion::Identity).await;
    Ok(AuthResponse { header: context.node.latest_header() })
}

async fn query(context: &CallContext, question: AuthQuestion) -> Result<AuthFacts, Status> {
    Ok(context.request(Request::EtcdAuth(AuthQuery::new(question))).await?)
}

async fn query_locally(context: &CallContext, question: AuthQuestion) -> Result<AuthFacts, Status> {
    Ok(context
        .request(Request::EtcdAuth(AuthQuery { ask: question, read: Some(Read::Stale) }))
        .await?)
}
