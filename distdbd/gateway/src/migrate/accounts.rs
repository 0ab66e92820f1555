//! Reads the users and roles of etcd. No call returns their passwords.

use anyhow::Result;
use common::kv::accounts::Accounts;
use common::ops::etcd_auth::{AuthChange, AuthRefusal, ROOT};

use crate::api::auth::permission_of;
use crate::client::{Client, EtcdCallError};
use crate::password;
use crate::proto::{AuthNameRequest, AuthRequest, AuthRoleGetResponse, AuthRoleRequest};
use crate::proto::{AuthRolesResponse, AuthStatusResponse, AuthUserListResponse};
use crate::proto::{AuthenticateRequest, AuthenticateResponse, PermissionType};
use crate::status::Code;

/// Invariant: authentication is enabled if it is in etcd, however little else could be read.
#[derive(Default)]
pub(super) struct MigratedEtcdAccounts {
    pub(super) accounts: Accounts,
    /// For the administrator.
    pub(super) notices: Vec<String>,
}

/// `login` has the name and the password with which `client` has logged in.
pub(super) async fn copy(
    client: &Client,
    login: Option<(&str, &str)>,
) -> Result<MigratedEtcdAccounts> {
    let mut copied = MigratedEtcdAccounts::default();
    let is_enabled = is_enabled(client).await?;
    // Otherwise etcd has not checked it.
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
        let hash = login.filter(|it| it.0 == user).map(|it| password::hash_like(it.1, None));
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

/// A user's name and roles.
type UserRoles = (String, Vec<String>);

impl MigratedEtcdAccounts {
    /// The users and the roles that the client may see.
    async fn names(
        &mut self,
        client: &Client,
        own: Option<&str>,
    ) -> Result<(Vec<UserRoles>, Vec<String>)> {
        let listed: AuthUserListResponse = match client
            .unary("Auth/UserList", &AuthRequest {})
            .await
        {
            Err(error) if is(&error, Code::Unimplemented) => return Ok(Default::default()),
            Err(error) if is(&error, Code::PermissionDenied) => {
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
            // etcd can hold a range twice, and then both count.
            let mut twins = found.perm.iter().filter(|it| it.key == given.key);
            if twins.any(|it| it.range_end == given.range_end && it.perm_type != given.perm_type) {
                given.perm_type = PermissionType::READWRITE;
            }
            // Older versions begin all keys with the empty one.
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

/// Only root gets the status, and etcd 3.4 has none. Then the answer to an empty login shows it.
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
        Err(it) if is(&it, Code::FailedPrecondition) || is(&it, Code::Unimplemented) => Ok(false),
        Err(it) if !is(&it, Code::InvalidArgument) => Err(it),
        Ok(_) | Err(_) => Ok(true),
    }
}

fn is(error: &anyhow::Error, code: Code) -> bool {
    error.downcast_ref().is_some_and(|it: &EtcdCallError| it.code == code as u32)
}
