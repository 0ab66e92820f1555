//! Compares authentication in etcd and the gateway: makes random changes to users and roles, and
//! sends random requests as random users.

use anyhow::{Result, ensure};
use bytes::Bytes;
use distdb_etcd::client::Client;
use distdb_etcd::proto::*;
use serde_json::Value;

use crate::{ComparedServers, ComparedWatchStream, assert_alike, json_of};

/// The user names that requests choose from. The first three users log in, with their names as
/// passwords.
const USERS: [&str; 5] = ["root", "ann", "bob", "ghost", ""];

const ROLES: [&str; 5] = ["one", "two", "three", "root", ""];

/// The key ranges that permissions choose from. No two valid ranges start at the same key, because
/// etcd can then store one range twice in a role.
const RANGES: [(&[u8], &[u8]); 10] = [
    (b"\0", b"a/"),
    (b"/", b"\0"),
    (b"a", b""),
    (b"a\0", b"a/2"),
    (b"a/", b"a0"),
    (b"a0", b"c"),
    (b"b", b"\xc3"),
    (b"\xc3", b"\0"),
    (b"", b"a"),
    (b"c", b"b"),
];

/// Clients that are logged in as root. They send the requests for which etcd would overlook a
/// missing permission, so that both servers answer alike.
pub(crate) struct RootUserClients {
    pub(crate) servers: [Client; 2],
    /// Whether etcd lacks the permission checks of later patch releases, as Debian's 3.5.16 does.
    is_lax: bool,
}

impl RootUserClients {
    pub(crate) fn must_send(&self, method: &str, request: &impl Json) -> bool {
        if has_reversed_range(&json_of(request)) && method.starts_with("KV/") {
            return true;
        }
        // Before 3.7, etcd shows the status of authentication only to root.
        if method == "Auth/AuthStatus" {
            return true;
        }
        if method != "KV/Txn" {
            return self.is_lax && (method.starts_with("Lease/") || method == "KV/Compact");
        }
        let text = json_of(request).to_string();
        let has = |field: &str| text.contains(&format!("\"{field}\":"));
        !has("key") || self.is_lax && ["request_txn", "lease", "prev_kv"].into_iter().any(has)
    }
}

/// Whether a request has a range that ends before its start. etcd permits or denies a reversed
/// range depending on the shape of its interval tree.
fn has_reversed_range(json: &Value) -> bool {
    let [key, end] =
        ["key", "range_end"].map(|field| Bytes::from_json(&json[field]).unwrap_or_default());
    let members = json.as_object().into_iter().flat_map(serde_json::Map::values);
    !matches!(end[..], [] | [0]) && end < key
        || members.chain(json.as_array().into_iter().flatten()).any(has_reversed_range)
}

impl ComparedServers {
    /// Enables authentication, compares `count` random requests of random users, and disables
    /// authentication again.
    pub(crate) async fn steps_with_users(&mut self, count: usize) -> Result<()> {
        for name in &USERS[..3] {
            self.add_user(name).await?;
        }
        let root = AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() };
        self.change("UserGrantRole", &root).await?;
        self.change("AuthEnable", &AuthRequest {}).await?;
        let mut logins = vec![self.servers.clone(); 4];
        for (servers, name) in logins.iter_mut().zip(&USERS[..3]) {
            log_in(servers, name).await?;
        }
        let leases = self.servers[0].unary("Lease/LeaseLeases", &LeaseLeasesRequest {}).await;
        let is_lax = matches!(leases, Ok(LeaseLeasesResponse { .. }));
        self.root = Some(RootUserClients { servers: logins[0].clone(), is_lax });
        for _ in 0..count {
            let who = self.generator.pick(&[0, 0, 0, 1, 1, 1, 2, 2, 2, 3]);
            self.servers = logins[who].clone();
            match self.generator.below(1_000) {
                0..4 if who < 3 => log_in(&mut logins[who], USERS[who]).await?,
                0..20 => self.create_watch().await?,
                20..300 => self.compare_auth_call().await?,
                _ => self.step().await?,
            }
        }
        self.servers = logins[0].clone();
        self.change("AuthDisable", &AuthRequest {}).await?;
        self.servers = logins[3].clone();
        self.root = None;
        Ok(())
    }

    /// Compares one random call of the Auth service. Calls that hash a password are chosen rarely,
    /// because they are slow.
    pub(crate) async fn compare_auth_call(&mut self) -> Result<()> {
        let name = self.generator.pick(&USERS).to_owned();
        let role = self.generator.pick(&ROLES).to_owned();
        let (key, range_end) = self.generator.pick(&RANGES);
        let key = Bytes::from(key);
        let range_end = Bytes::from(range_end);
        match self.generator.below(200) {
            0..2 => self.add_user(&name).await,
            2 => self.change("UserDelete", &AuthNameRequest { name }).await,
            3 if name != "root" => {
                let password = name.clone();
                let request =
                    AuthUserChangePasswordRequest { name, password, ..Default::default() };
                self.change("UserChangePassword", &request).await
            }
            3..7 => self.change("RoleDelete", &AuthRoleRequest { role }).await,
            7..22 => self.change("RoleAdd", &AuthNameRequest { name: role }).await,
            22..60 if role != "root" || self.generator.below(10) == 0 => {
                self.change("UserGrantRole", &AuthUserGrantRoleRequest { user: name, role }).await
            }
            22..70 => {
                self.change("UserRevokeRole", &AuthUserRevokeRoleRequest { name, role }).await
            }
            70..130 => {
                let perm_type = PermissionType(self.generator.pick(&[0, 1, 2, 2]));
                let perm = (self.generator.below(30) > 0).then_some(Permission {
                    perm_type,
                    key,
                    range_end,
                });
                let request = AuthRoleGrantPermissionRequest { name: role, perm };
                self.change("RoleGrantPermission", &request).await
            }
            130..160 => {
                let request = AuthRoleRevokePermissionRequest { role, key, range_end };
                self.change("RoleRevokePermission", &request).await
            }
            _ => self.compare_auth_query(name, role).await.map(drop),
        }
    }

    async fn compare_auth_query(&mut self, name: String, role: String) -> Result<bool> {
        match self.generator.below(7) {
            0 => self.compare_call::<AuthStatusResponse>("Auth/AuthStatus", &AuthRequest {}).await,
            1 => self.compare_call::<AuthUserListResponse>("Auth/UserList", &AuthRequest {}).await,
            2 => self.compare_call::<AuthRolesResponse>("Auth/RoleList", &AuthRequest {}).await,
            // Skip the empty user name: etcd treats an anonymous client as the user with that name.
            3..5 if !name.is_empty() => {
                self.compare_call::<AuthRolesResponse>("Auth/UserGet", &AuthNameRequest { name })
                    .await
            }
            _ => {
                self.compare_call::<AuthRoleGetResponse>("Auth/RoleGet", &AuthRoleRequest { role })
                    .await
            }
        }
    }

    /// Compares the creation of a random watch. Two kinds of range are skipped: for a range without
    /// an end, etcd 3.5.30 checks only the permission for the first key, and an empty range can be
    /// refused for two different reasons.
    async fn create_watch(&mut self) -> Result<()> {
        let watch = [self.generator.watch(false)];
        let [etcd, gateway] = &self.servers;
        if !watch[0].range_end.is_empty()
            && watch[0].range_end[..] <= *Ord::max(&watch[0].key[..], b"\0")
        {
            return Ok(());
        }
        let (theirs, ours) = tokio::try_join!(
            ComparedWatchStream::open(etcd, &watch),
            ComparedWatchStream::open(gateway, &watch)
        )?;
        assert_alike(&watch, &theirs.delivered, &ours.delivered)
    }

    async fn add_user(&mut self, name: &str) -> Result<()> {
        let options = (name == "ghost").then_some(UserAddOptions { no_password: true });
        let request = AuthUserAddRequest { name: name.into(), password: name.into(), options };
        self.change("UserAdd", &request).await
    }

    async fn change(&mut self, method: &str, request: &(impl Message + Json)) -> Result<()> {
        self.compare_call::<AuthResponse>(&format!("Auth/{method}"), request).await.map(drop)
    }
}

async fn log_in([etcd, gateway]: &mut [Client; 2], name: &str) -> Result<()> {
    let log_in = async |server: &mut Client| {
        server.authenticate(name.into(), name.into()).await.map_err(|error| error.to_string())
    };
    let (theirs, ours) = tokio::join!(log_in(etcd), log_in(gateway));
    ensure!(theirs == ours, "the login of {name}\netcd:   {theirs:?}\ndistdb: {ours:?}");
    Ok(())
}
