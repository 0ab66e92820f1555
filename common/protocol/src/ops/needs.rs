//! The permissions that operations need. Each row of the table in [`super::request`] names one
//! [`Need`].

use std::fmt::Display;

use crate::access::{Right, Rules, User, Visible, ends_in_name};
use crate::key::Key;
use crate::ops::etcd_auth::AuthQuestion;
use crate::ops::failure::{ErrorCode, Failure, Reason, grant_hint};
use crate::ops::keys::Selection;
use crate::ops::request::Request;
pub use crate::ops::request::need::Need;
use crate::ops::urls::URLS_RIGHT;
use crate::ops::view::{Action, KeyAccess, Keys};

/// Stands for a prefix of the administrator's choice in a suggested rule.
pub const ANY_PREFIX: &str = "PREFIX";

/// A user who is subject to the access rules, together with those rules. Its methods check the
/// user's requests.
#[derive(Debug, Clone, Copy)]
pub struct Limited<'a> {
    pub rules: &'a Rules,
    pub user: &'a User,
}

impl Limited<'_> {
    /// Checks that the user may make `request`. For a request that lists or watches keys, the
    /// result says which keys the answer may show; for other requests it is unrestricted.
    ///
    /// # Errors
    ///
    /// `denied`, with a message that names the missing permission.
    pub fn check(self, request: &Request) -> Result<Visible, Failure> {
        let Self { rules, user } = self;
        let view = request.view();
        let all = |right| view.try_each(|access| self.require(right, access.keys));
        let has = |right| rules.giving(user, right).next().is_some();
        match request.need() {
            Need::ReadSome => {
                if let Some(Selection::Prefix(prefix)) =
                    view.only().map(|access| access.keys.cover())
                    && let Some(visible) = rules.visible(user, &prefix)
                {
                    return Ok(visible);
                }
            }
            // A transaction's permissions are checked key by key, so an empty one would always
            // pass. Require read or write permission for some key, or any user could fill the Raft
            // log with empty transactions.
            Need::Parts if !has(Right::Read) && !has(Right::Write) => {
                view.try_each(|access| self.check_access(access))?;
                let what = "read or write, which transactions require";
                return Err(self.lacks(what, Right::Read, ANY_PREFIX));
            }
            Need::Nothing | Need::Read | Need::Write | Need::Change | Need::Parts => {}
            Need::Queue => {}
            Need::Lock => all(Right::Lock)?,
            Need::Observe => all(Right::Lock).or(all(Right::Read))?,
            Need::Lease if has(Right::Write) || has(Right::Lock) => {}
            Need::Lease => {
                let what = "write or lock, which leases require";
                return Err(self.lacks(what, "write,lock", ANY_PREFIX));
            }
            Need::Urls if rules.give(user, Right::Write, URLS_RIGHT) => {}
            Need::Urls => {
                return Err(self.lacks(
                    &format!("write for {URLS_RIGHT:?}"),
                    Right::Write,
                    URLS_RIGHT,
                ));
            }
            Need::Accounts => {
                self.check_question(request, has(Right::Read) || has(Right::Write))?;
            }
            Need::Oneself if self.is_subject_of(request) => {}
            Need::Oneself | Need::Admin => return Err(self.lacks_admin(request.name())),
        }
        // Also check that the user may read or write each key that the request accesses. For a
        // transaction, this covers both the `then` and the `else` branch.
        view.try_each(|access| self.check_access(access))?;
        Ok(Visible::default())
    }

    fn check_question(self, request: &Request, uses_keys: bool) -> Result<(), Failure> {
        use AuthQuestion as Q;
        let Request::EtcdAuth(query) = request.unwrapped() else { return Ok(()) };
        match query.ask {
            Q::Identity | Q::Status => Ok(()),
            Q::Salt(_) | Q::Login { .. } | Q::Token(_) => {
                uses_keys.then_some(()).ok_or_else(|| {
                    self.lacks("read or write, which logins require", "read,write", ANY_PREFIX)
                })
            }
            Q::Users | Q::Roles | Q::User(_) | Q::Role(_) => {
                Err(self.lacks_admin("reading etcd's users and roles"))
            }
        }
    }

    fn is_subject_of(self, request: &Request) -> bool {
        matches!(request, Request::AccessCheck(inquiry) if self.user.names.contains(&inquiry.who))
    }

    fn check_access(self, access: KeyAccess<'_>) -> Result<(), Failure> {
        if access.writes() {
            self.require(Right::Write, access.keys)?;
        }
        if access.reveals { self.require(Right::Read, access.keys) } else { Ok(()) }
    }

    /// Checks that the user may see `keys`, the keys attached to a lease: each needs read or write
    /// permission. Owning the lease is not enough, because an administrator may have attached keys
    /// that the owner must not see.
    #[doc(hidden)]
    pub fn knows<'k>(self, mut keys: impl Iterator<Item = &'k Key>) -> Result<(), Failure> {
        let give = |key: &Key, right| self.rules.give(self.user, right, key.as_str());
        let knows_all = keys.all(|key| give(key, Right::Read) || give(key, Right::Write));
        if knows_all {
            Ok(())
        } else {
            Err(self.lacks("read for the lease's keys", Right::Read, ANY_PREFIX))
        }
    }

    fn require(self, right: Right, keys: Keys<'_>) -> Result<(), Failure> {
        match keys.cover() {
            Selection::Key(key) if !self.rules.give(self.user, right, key.as_str()) => {
                Err(self.lacks(&format!("{right} for {key:?}"), right, key.as_str()))
            }
            Selection::Prefix(prefix) if !self.rules.give_all(self.user, right, &prefix) => {
                let what = format!("{right} for the prefix {prefix:?}");
                if !ends_in_name(&prefix) {
                    return Err(self.lacks(&what, right, &prefix));
                }
                // A rule for this prefix would cover only its folder.
                let parent = &prefix[..prefix.rfind('/').map_or(0, |slash| slash + 1)];
                let what = format!("{what}; if only its folder is meant, ask for \"{prefix}/\"");
                Err(self.lacks(&what, right, parent))
            }
            Selection::Key(_) | Selection::Prefix(_) => Ok(()),
        }
    }

    /// Returns the `denied` failure for the missing permission that `what` describes. Its hint has
    /// the command that grants `rights` for `prefix`.
    #[doc(hidden)]
    pub fn lacks(self, what: &str, rights: impl Display, prefix: &str) -> Failure {
        let kind = if self.user.is_role() { "this agent's" } else { "user" };
        let name = self.user.actor.user();
        Failure::new(ErrorCode::Denied, format!("{kind} {name} lacks the right {what}"))
            .with_hint(grant_hint(self.user.name(), rights, prefix))
    }

    /// Returns the `denied` failure for `action`, which needs the permission `admin`.
    fn lacks_admin(self, action: &str) -> Failure {
        let what = format!("admin, which {action} requires");
        self.lacks(&what, Right::Admin, "").because(Reason::NeedsAdmin)
    }
}

impl Request {
    /// Restricts a listing request to the keys that the user may read, which are given as `keys`.
    /// The answer's pages and counts then reveal nothing about other keys.
    #[doc(hidden)]
    pub fn show_only(&mut self, keys: Visible) {
        let options = self.options_mut();
        if let Some(start) = options.start {
            *start = start.take().max(keys.first().cloned());
        }
        if let Some(visible) = options.visible {
            *visible = keys;
        }
    }

    /// Returns whether the request changes the cluster's configuration, or deletes many keys at
    /// once. The daemon logs who sends such a request.
    pub fn administers(&self) -> bool {
        let removes_many =
            |access: KeyAccess<'_>| access.action == Action::Remove && access.keys.key().is_none();
        matches!(self.need(), Need::Admin | Need::Urls) && self.may_change()
            || self.need() != Need::Queue && self.view().any(removes_many)
    }
}
