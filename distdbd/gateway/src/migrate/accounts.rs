//! Copies the users and roles of etcd. Passwords can't be copied, because no call of etcd returns
//! them.

use anyhow::Result;
use distdb_protocol::ops::etcd_auth::{AuthChange, AuthRefusal, ROOT};
use distdb_store::kv::accounts::Accounts;

use crate::api::auth::permission_of;
use crate::client::{Client, EtcdCallError};
use crate::password;
use crate::proto::{AuthNameRequest, AuthRequest, AuthRoleGetResponse, AuthRoleRequest};
use crate::proto::{AuthRolesResponse, AuthStatusResponse, AuthUserListResponse};
use crate::proto::{AuthenticateRequest, AuthenticateResponse, PermissionType};
use crate::status::Code;

/// The users and roles that a migration has copied from etcd.
///
/// Invariant: if etcd has authentication enabled, `accounts` has it enabled, too. This holds even
/// if only some of the users and roles could be read.
#[derive(Default)]
pub(super) struct MigratedEtcdAccounts {
    pub(super) accounts: Accounts,
    /// Messages for the administrator about what was and was not copied.
    pub(super) notices: Vec<String>,
}

/// Copies the users and roles that `client` may read from etcd. etcd does not reveal passwords, so
/// users are copied without them. The one exception is the user in `login`, the name and password
/// with which `client` has logged in.
pub(super) async fn copy(
    client: &Client,
    login: Option<(&str, &str)>,
) -> Result<MigratedEtcdAccounts> {
    let mut copied = MigratedEtcdAccounts::default();
    let is_enabled = is_enabled(client).await?;
    // Copy the password in `login` only if etcd has authentication enabled. Otherwise etcd has not
    // verified that password.
    let login = login.filter(|_| is_enabled);
    let (mut users, roles) = copied.names(client, login.map(|(name, _)| name)).await?;
    for role in &roles {
        copied.add_role(client, role).await?;
    }
    if is_enabled && !users.iter().any(|(name, _)| name == ROOT) {
        users.push((ROOT.to_owned(), vec![ROOT.to_owned()]));
    }
    let mut locked = Vec::new();
    for (user, roles) in &users {
        let hash = login
            .filter(|(name, _)| *name == user)
            .map(|(_, secret)| password::hash_like(secret, None));
        locked.extend(hash.is_none().then(|| format!("{user:?}")));
        let added = copied.add_user(user, hash, roles);
        copied.note(added, &format!("the user {user:?}"));
    }
    if is_enabled {
        copied.accounts.change(&password::enabling())?;
    }
    if users.len() + roles.len() > 0 {
        let users = users.len();
        let roles = roles.len();
        let state = if is_enabled { "enabled" } else { "disabled" };
        copied
            .notices
            .push(format!("copied {users} users and {roles} roles; authentication stays {state}"));
    }
    if !locked.is_empty() {
        copied.notices.push(format!(
            "warning: etcd does not reveal passwords, so these users have none yet: {}. After the \
             restore, set each on a member with: distdb-etcd passwd USER",
            locked.join(", ")
        ));
    }
    Ok(copied)
}

/// A user's name, and the names of the user's roles.
type UserRoles = (String, Vec<String>);

impl MigratedEtcdAccounts {
    /// Lists etcd's users, each with its roles, and the names of all roles. If the client lacks the
    /// permission for that, this returns only the logged-in user, `own`, and that user's roles.
    async fn names(
        &mut self,
        client: &Client,
        own: Option<&str>,
    ) -> Result<(Vec<UserRoles>, Vec<String>)> {
        let listed: AuthUserListResponse = match client
            .unary("Auth/UserList", &AuthRequest {})
            .await
        {
            Err(error) if has_code(&error, Code::Unimplemented) => return Ok(Default::default()),
            Err(error) if has_code(&error, Code::PermissionDenied) => {
                let notice = "warning: the other users and roles are not copied, since only the \
                              role root can list them; to copy them, run this again with --user root";
                self.notices.push(notice.to_owned());
                let Some(name) = own else { return Ok(Default::default()) };
                let user = read_user(client, name.to_owned()).await?;
                return Ok((vec![user.clone()], user.1));
            }
            listed => listed?,
        };
        let mut users = Vec::new();
        for name in listed.users {
            users.push(read_user(client, name).await?);
        }
        Ok((
            users,
            client.unary::<AuthRolesResponse>("Auth/RoleList", &AuthRequest {}).await?.roles,
        ))
    }

    async fn add_role(&mut self, client: &Client, name: &str) -> Result<()> {
        let role = || name.to_owned();
        let found: AuthRoleGetResponse =
            client.unary("Auth/RoleGet", &AuthRoleRequest { role: role() }).await?;
        let added = self.change(AuthChange::AddRole { role: role() });
        self.note(added, &format!("the role {name:?}"));
        for mut given in found.perm.iter().filter(|_| added.is_ok()).cloned() {
            // A role in etcd can have the same range twice, with different permission types. Both
            // apply, so merge them.
            let mut twins = found.perm.iter().filter(|twin| twin.key == given.key);
            if twins
                .any(|twin| twin.range_end == given.range_end && twin.perm_type != given.perm_type)
            {
                given.perm_type = PermissionType::READWRITE;
            }
            // Older versions of etcd start the range of all keys at the empty key, not at a zero
            // byte.
            if given.key.is_empty() && !given.range_end.is_empty() {
                given.key = "\0".into();
            }
            let what = format!("the permission of {name:?} for \"{}\"", given.key.escape_ascii());
            let grant =
                |permission| self.change(AuthChange::GrantPermission { role: role(), permission });
            let granted = permission_of(given).and_then(grant);
            self.note(granted, &what);
        }
        Ok(())
    }

    fn add_user(
        &mut self,
        name: &str,
        hash: Option<String>,
        roles: &[String],
    ) -> Result<(), AuthRefusal> {
        let user = || name.to_owned();
        self.change(AuthChange::AddUser { user: user(), hash: None })?;
        for role in roles {
            let granted = self.change(AuthChange::GrantRole { user: user(), role: role.clone() });
            self.note(granted, &format!("the role {role:?} of {name:?}"));
        }
        self.change(AuthChange::SetPassword { user: user(), hash, force: true })
    }

    fn change(&mut self, change: AuthChange) -> Result<(), AuthRefusal> {
        self.accounts.change(&change).map(drop)
    }

    fn note(&mut self, outcome: Result<(), AuthRefusal>, what: &str) {
        self.notices
            .extend(outcome.err().map(|why| format!("warning: {what} is not copied: {why}")));
    }
}

async fn read_user(client: &Client, name: String) -> Result<UserRoles> {
    let request = AuthNameRequest { name };
    let found: AuthRolesResponse = client.unary("Auth/UserGet", &request).await?;
    Ok((request.name, found.roles))
}

/// Finds out whether etcd has authentication enabled. It first tries AuthStatus, which needs root
/// and does not exist in etcd 3.4. If that fails, it logs in with an empty name, and deduces the
/// answer from the error code.
async fn is_enabled(client: &Client) -> Result<bool> {
    if let Ok(AuthStatusResponse { enabled, .. }) =
        client.unary("Auth/AuthStatus", &AuthRequest {}).await
    {
        return Ok(enabled);
    }
    match client
        .unary::<AuthenticateResponse>("Auth/Authenticate", &AuthenticateRequest::default())
        .await
    {
        Err(error)
            if has_code(&error, Code::FailedPrecondition)
                || has_code(&error, Code::Unimplemented) =>
        {
            Ok(false)
        }
        Err(error) if !has_code(&error, Code::InvalidArgument) => Err(error),
        Ok(_) | Err(_) => Ok(true),
    }
}

fn has_code(error: &anyhow::Error, code: Code) -> bool {
    error.downcast_ref().is_some_and(|refusal: &EtcdCallError| refusal.code == code as u32)
}
