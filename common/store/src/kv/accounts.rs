//! The users and roles of etcd's clients, with etcd's rules for changing them.
//!
//! `State::authorize` checks requests against these accounts. Changing an account does not advance
//! the revision of the keys.

mod login;
mod role;

use std::collections::BTreeSet;
use std::sync::Arc;

use distdb_protocol::ops::etcd_auth::{
    AuthChange, AuthFacts, AuthQuestion, AuthRefusal, Binary, EtcdAccess, EtcdPermission, EtcdUser,
    HASH_BYTES, NAME_BYTES_MAX, ROOT, SECRET_BYTES,
};
use distdb_protocol::sizes::CONTENTS_BYTES_MAX;
use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use crate::kv::accounts::role::EtcdRole;
pub use crate::kv::accounts::role::PermissionRangeEnd;
use crate::kv::map_diff::difference;

/// The limit on the number of users, and on the number of roles. It lets all their names fit into
/// one answer, even when escaped.
const NAMES_MAX: usize = 8_000;
const _: () = assert!(NAMES_MAX * (2 * NAME_BYTES_MAX + 3) < CONTENTS_BYTES_MAX);

/// The estimated overhead of one etcd user, role, or grant of a role to a user, in bytes. The
/// length of the name is added to it.
const ROW_BYTES: usize = 128;

/// The users and roles of etcd's clients, and whether authentication is enabled. Cloning is O(1).
///
/// Invariants:
///
/// - While authentication is enabled, the user `root` has the role `root`.
/// - `switch` has the enabled flag and a change counter. Every change to the accounts alters one of
///   the two.
/// - `bytes` is the approximate size of all users and roles.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Accounts {
    switch: AuthSwitch,
    users: OrdMap<String, Arc<EtcdUserAccount>>,
    roles: OrdMap<String, Arc<EtcdRole>>,
    bytes: usize,
}

/// Whether authentication is enabled, and a counter of the changes to users and roles.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuthSwitch {
    /// The number of changes so far. As in etcd, enabling authentication does not count as one.
    changes: u64,
    /// `None` while authentication is disabled. Otherwise the pair is:
    ///
    /// - the number of account changes (`changes`) at the time when it was enabled;
    /// - the secret key that signs login tokens.
    enabled: Option<(u64, Binary)>,
}

/// The password hash and the roles of an etcd user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EtcdUserAccount {
    /// The bcrypt hash of the password; `None` if the user has no password.
    hash: Option<String>,
    /// The auth revision (etcd's counter of account changes) at which the password was set. Login
    /// tokens contain a hash of it, so a new password invalidates them.
    since: u64,
    /// Whether the user was created with etcd's option `no_password`.
    is_passwordless: bool,
    roles: BTreeSet<String>,
}

/// One record of [`Accounts`] in a snapshot or a backup. Rows can be loaded in any order.
#[derive(Debug, Serialize, Deserialize)]
pub enum Row {
    Switch(AuthSwitch),
    User(String, Arc<EtcdUserAccount>),
    Role(String, Vec<EtcdPermission>),
}

impl Accounts {
    /// Whether clients must log in.
    #[inline]
    pub fn is_enabled(&self) -> bool {
        self.switch.enabled.is_some()
    }

    /// Applies a change to the users or roles, and returns the new auth revision, as etcd counts
    /// it.
    ///
    /// # Errors
    ///
    /// Returns the reason if the change is refused. The accounts are then unchanged.
    pub fn change(&mut self, change: &AuthChange) -> Result<u64, AuthRefusal> {
        use AuthChange as C;
        match change {
            C::Enable { secret } => return self.enable(secret).map(|()| self.revision()),
            C::Disable if !self.is_enabled() => return Ok(self.revision()),
            C::Disable => self.switch.enabled = None,
            C::AddUser { user, hash } => self.add_user(user, hash.as_deref())?,
            C::DeleteUser { user } => {
                self.protect_root(user == ROOT).and(self.user(user))?;
                self.set_user(user, None);
            }
            C::SetPassword { user, hash, force } => {
                self.set_password(user, hash.as_deref(), *force)?;
            }
            C::GrantRole { user, role } if self.user(user)?.has(role) => return Ok(self.revision()),
            C::GrantRole { user, role } => self.grant_role(user, role)?,
            C::RevokeRole { user, role } => self.revoke_role(user, role)?,
            C::AddRole { role } => {
                check_new(role, &self.roles, AuthRefusal::EmptyRole, AuthRefusal::RoleExists)?;
                self.set_role(role, Some(EtcdRole::new(Vec::new())));
            }
            C::DeleteRole { role } => self.delete_role(role)?,
            C::GrantPermission { role, permission } => {
                role::check(permission)?;
                self.set_role(role, Some(self.role(role)?.with(permission)?));
            }
            C::RevokePermission { role, key, range_end } => {
                self.set_role(role, Some(self.role(role)?.without(key, range_end)?));
            }
        }
        self.switch.changes += 1;
        Ok(self.revision())
    }

    /// Answers a query about etcd's users and roles, or a login, whose token is dated `unix_ms`.
    pub fn answer(&self, ask: &AuthQuestion, unix_ms: u64) -> Result<AuthFacts, AuthRefusal> {
        let enabled = self.is_enabled();
        let auth_revision = self.revision();
        let mut facts = AuthFacts { enabled, auth_revision, ..AuthFacts::default() };
        match ask {
            AuthQuestion::Identity | AuthQuestion::Status => {}
            AuthQuestion::Users => facts.names.extend(self.users.keys().cloned()),
            AuthQuestion::Roles => facts.names.extend(self.roles.keys().cloned()),
            AuthQuestion::User(name) => facts.names.extend(self.user(name)?.roles.iter().cloned()),
            AuthQuestion::Role(name) => facts.permissions = self.role(name)?.permissions(),
            AuthQuestion::Salt(name) => facts.salt = self.salt(name)?,
            AuthQuestion::Login { user, hash } => {
                facts.login = Some(self.log_in(user, hash, unix_ms)?);
            }
            AuthQuestion::Token(token) => facts.login = self.verify(token, unix_ms),
        }
        Ok(facts)
    }

    /// Checks a client's credential, and returns its account. Returns `None` for a client
    /// certificate whose name is not that of a user.
    pub fn identify(&self, user: &EtcdUser) -> Result<Option<&EtcdUserAccount>, AuthRefusal> {
        let account = self.user(&user.name).ok();
        match user.credential {
            None if user.name.is_empty() => Err(AuthRefusal::Anonymous),
            given @ Some(_) if given != account.and_then(|account| self.credential(account)) => {
                Err(AuthRefusal::InvalidToken)
            }
            Some(_) | None => Ok(account),
        }
    }

    /// Returns the end of a contiguous key range, starting at `key`, in which `user` has `access`.
    /// Each of the user's roles is considered alone, and the farthest end wins. Returns `None` if
    /// no role grants `access` to `key`.
    pub fn reach(
        &self,
        user: &EtcdUserAccount,
        access: EtcdAccess,
        key: &[u8],
    ) -> Option<&PermissionRangeEnd> {
        user.roles.iter().filter_map(|name| self.roles.get(name)?.reach(access, key)).max()
    }

    /// The approximate size of all etcd users and roles.
    pub fn bytes(&self) -> u64 {
        self.bytes as u64
    }

    /// Returns a number that changes whenever the users, the roles or the authentication setting
    /// change. It is 0 in a cluster that has never had a user or a role.
    #[inline]
    pub fn digest(&self) -> u64 {
        self.switch.changes << 1 | u64::from(self.is_enabled())
    }

    /// Returns the etcd users, roles and authentication setting as rows for a snapshot or a backup.
    ///
    /// There are no rows until one of these is first changed. Older releases can therefore still
    /// read the snapshots of a cluster that has never used accounts.
    pub fn rows(&self) -> impl Iterator<Item = Row> {
        let users = self.users.iter().map(|(name, user)| Row::User(name.clone(), Arc::clone(user)));
        let roles =
            self.roles.iter().map(|(name, role)| Row::Role(name.clone(), role.permissions()));
        self.switch_row().into_iter().chain(users).chain(roles)
    }

    /// Loads a row of a snapshot or a backup. Returns `false` if it replaced an earlier row.
    pub fn load(&mut self, row: Row) -> bool {
        match row {
            Row::Switch(switch) => std::mem::replace(&mut self.switch, switch).changes == 0,
            Row::User(name, account) => self.set_user(&name, Some(Arc::unwrap_or_clone(account))),
            Row::Role(name, permissions) => self.set_role(&name, Some(EtcdRole::new(permissions))),
        }
    }

    /// Replaces these users and roles with the newer copy `later`. Calls `each` with `[before,
    /// after]` for each difference: in a user, a role, or the authentication setting.
    pub fn catch_up(&mut self, later: &Self, mut each: impl FnMut([Option<Row>; 2])) {
        if self.digest() == later.digest() {
            return;
        }
        each([self.switch_row(), later.switch_row()]);
        for (name, old, new) in difference(&self.users, &later.users) {
            each([old, new].map(|user| Some(Row::User(name.clone(), Arc::clone(user?)))));
        }
        for (name, old, new) in difference(&self.roles, &later.roles) {
            each([old, new].map(|role| Some(Row::Role(name.clone(), role?.permissions()))));
        }
        *self = later.clone();
    }

    fn switch_row(&self) -> Option<Row> {
        (self.digest() != 0).then(|| Row::Switch(self.switch.clone()))
    }

    fn revision(&self) -> u64 {
        self.switch.changes + 1
    }

    fn enable(&mut self, secret: &Binary) -> Result<(), AuthRefusal> {
        if !self.user(ROOT).map_err(|_| AuthRefusal::NoRootUser)?.has(ROOT) {
            return Err(AuthRefusal::NoRootRole);
        }
        if secret.0.len() != SECRET_BYTES {
            return Err(AuthRefusal::Invalid);
        }
        self.switch.enabled.get_or_insert((self.switch.changes, secret.clone()));
        Ok(())
    }

    fn add_user(&mut self, name: &str, hash: Option<&str>) -> Result<(), AuthRefusal> {
        check_new(name, &self.users, AuthRefusal::Anonymous, AuthRefusal::UserExists)?;
        let hash = validated_hash(hash)?;
        let since = self.revision();
        self.set_user(
            name,
            Some(EtcdUserAccount {
                is_passwordless: hash.is_none(),
                hash,
                since,
                roles: BTreeSet::new(),
            }),
        );
        Ok(())
    }

    fn set_password(
        &mut self,
        name: &str,
        hash: Option<&str>,
        force: bool,
    ) -> Result<(), AuthRefusal> {
        let mut user = self.user(name)?.clone();
        user.is_passwordless &= !force;
        user.hash = validated_hash(hash)?.filter(|_| !user.is_passwordless);
        user.since = self.revision();
        self.set_user(name, Some(user));
        Ok(())
    }

    fn grant_role(&mut self, name: &str, role: &str) -> Result<(), AuthRefusal> {
        let mut user = self.user(name)?.clone();
        if role != ROOT {
            self.role(role)?;
        }
        user.roles.insert(role.to_owned());
        self.set_user(name, Some(user));
        Ok(())
    }

    fn revoke_role(&mut self, name: &str, role: &str) -> Result<(), AuthRefusal> {
        self.protect_root(name == ROOT && role == ROOT)?;
        let mut user = self.user(name)?.clone();
        user.roles.take(role).ok_or(AuthRefusal::RoleNotGranted)?;
        self.set_user(name, Some(user));
        Ok(())
    }

    fn delete_role(&mut self, role: &str) -> Result<(), AuthRefusal> {
        self.protect_root(role == ROOT).and(self.role(role))?;
        self.set_role(role, None);
        let users = self.users.clone();
        let mut holders = users.iter().filter(|(_, user)| user.has(role));
        holders.try_for_each(|(name, _)| self.revoke_role(name, role))
    }

    fn protect_root(&self, harms_root: bool) -> Result<(), AuthRefusal> {
        if harms_root && self.is_enabled() { Err(AuthRefusal::Invalid) } else { Ok(()) }
    }

    fn user(&self, name: &str) -> Result<&EtcdUserAccount, AuthRefusal> {
        self.users.get(name).map(Arc::as_ref).ok_or(AuthRefusal::NoUser)
    }

    fn role(&self, name: &str) -> Result<&EtcdRole, AuthRefusal> {
        self.roles.get(name).map(Arc::as_ref).ok_or(AuthRefusal::NoRole)
    }

    fn set_user(&mut self, name: &str, user: Option<EtcdUserAccount>) -> bool {
        set_row(&mut self.users, name, user, &mut self.bytes, EtcdUserAccount::bytes)
    }

    fn set_role(&mut self, name: &str, role: Option<EtcdRole>) -> bool {
        set_row(&mut self.roles, name, role, &mut self.bytes, EtcdRole::bytes)
    }

    /// Panics if an invariant of this type is broken. Reads every user and role.
    pub(super) fn check_invariants(&self) {
        self.check_cheap_invariants();
        let mut bytes = 0;
        for (name, user) in &self.users {
            bytes += ROW_BYTES + name.len() + user.bytes();
        }
        for (name, role) in &self.roles {
            role.check_invariants();
            bytes += ROW_BYTES + name.len() + role.bytes();
        }
        assert_eq!(self.bytes, bytes, "`bytes` is the size of all users and roles");
    }

    /// Checks the invariants that need no pass over the users or roles.
    pub(super) fn check_cheap_invariants(&self) {
        if self.is_enabled() {
            let has_root = self.user(ROOT).is_ok_and(|user| user.has(ROOT));
            assert!(has_root, "while authentication is enabled, the user root has the role root");
        }
    }
}

impl EtcdUserAccount {
    /// Whether this etcd user has been granted `role`.
    pub fn has(&self, role: &str) -> bool {
        self.roles.contains(role)
    }

    /// The approximate size of the user's list of roles.
    fn bytes(&self) -> usize {
        self.roles.iter().map(|role| ROW_BYTES + role.len()).sum()
    }
}

/// Inserts, replaces or (for `None`) removes the row `name`, and updates the total in `bytes`.
/// Returns `true` if there was no such row before.
fn set_row<T>(
    rows: &mut OrdMap<String, Arc<T>>,
    name: &str,
    row: Option<T>,
    bytes: &mut usize,
    size: fn(&T) -> usize,
) -> bool {
    let size = |row: Option<&T>| row.map_or(0, |row| ROW_BYTES + name.len() + size(row));
    *bytes += size(row.as_ref());
    let before = match row {
        Some(row) => rows.insert(name.to_owned(), Arc::new(row)),
        None => rows.remove(name),
    };
    *bytes -= size(before.as_deref());
    before.is_none()
}

fn check_new<T>(
    name: &str,
    rows: &OrdMap<String, T>,
    empty: AuthRefusal,
    taken: AuthRefusal,
) -> Result<(), AuthRefusal> {
    Err(match name {
        "" => empty,
        _ if rows.contains_key(name) => taken,
        _ if name.len() > NAME_BYTES_MAX || name.contains(char::is_control) => AuthRefusal::BadName,
        _ if rows.len() >= NAMES_MAX => AuthRefusal::TooMany,
        _ => return Ok(()),
    })
}

fn validated_hash(hash: Option<&str>) -> Result<Option<String>, AuthRefusal> {
    let is_bcrypt =
        |hash: &str| hash.len() == HASH_BYTES && hash.is_ascii() && hash.starts_with("$2");
    if hash.is_none_or(is_bcrypt) { Ok(hash.map(str::to_owned)) } else { Err(AuthRefusal::Invalid) }
}
