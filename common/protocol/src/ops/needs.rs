//! The permissions that operations need. Each row of the table in [`super::request`] names one
//! [`Need`].

#[cfg(test)]
mod tests;

use crate::access::{Right, Rules, User, Visible, ends_in_name};
use crate::key::Key;
use crate::ops::etcd_auth::AuthQuestion;
use crate::ops::failure::{Failure, Reason};
use crate::ops::keys::{Range, Selection};
use crate::ops::permission::{self, Permission, rule_for_key, rule_for_span};
use crate::ops::request::Request;
pub use crate::ops::request::need::Need;
use crate::ops::span::Span;
use crate::ops::urls::URLS_RIGHT;
use crate::ops::view::{Action, KeyAccess, Keys};

/// The lock that a hint names for a lease without keys. Any rule with `write` or `lock` allows
/// leases, and this one opens no key.
const LEASES_RIGHT: &str = "distdb/leases";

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
    /// `denied`, with a message that names a missing permission, and a hint that grants all.
    pub fn check(self, request: &Request) -> Result<Visible, Failure> {
        let Self { rules, user } = self;
        let has = |right| rules.giving(user, right).next().is_some();
        match request.need() {
            Need::ReadSome => {
                if let Some(Selection::Prefix(prefix)) =
                    request.view().only().map(|access| access.keys.cover())
                    && let Some(visible) = rules.visible(user, &prefix)
                {
                    return Ok(visible);
                }
            }
            // A transaction's permissions are checked key by key, so an empty one would always
            // pass. Require read or write permission for some key, or any user could fill the Raft
            // log with empty transactions.
            Need::Parts if !has(Right::Read) && !has(Right::Write) => {
                self.check_keys(request)?;
                return Err(self.lacks_any("read or write, which transactions require"));
            }
            Need::Nothing | Need::Read | Need::Write | Need::Change | Need::Parts => {}
            Need::Queue | Need::Lock | Need::Observe => {}
            Need::Lease => self.check_lease(request, has(Right::Write) || has(Right::Lock))?,
            Need::Urls if rules.give(user, Right::Write, URLS_RIGHT) => {}
            Need::Urls => {
                let what = format!("write for {URLS_RIGHT:?}");
                return Err(self.lacks(&what, [(Right::Write, URLS_RIGHT)]));
            }
            Need::Accounts => {
                self.check_question(request, has(Right::Read) || has(Right::Write))?;
            }
            Need::Oneself if self.is_subject_of(request) => {}
            Need::Look => self.check_look(request.name())?,
            Need::Report if matches!(request, Request::Inspect(inspect) if inspect.activity) => {
                self.check_look("top")?;
            }
            Need::Oneself | Need::Report | Need::Admin => {
                return Err(self.lacks_admin(request.name()));
            }
        }
        self.check_keys(request)?;
        Ok(Visible::default())
    }

    /// Checks that the user has all the permissions that a command has declared.
    ///
    /// # Errors
    ///
    /// `denied`, with a hint that grants whatever the user lacks in the command's folders.
    pub fn check_needs(self, needs: &[Permission]) -> Result<(), Failure> {
        let rights = || needs.iter().flat_map(|need| need.rights.iter().map(move |r| (*r, need)));
        let is_missing =
            |(right, need): &(Right, &Permission)| !self.rules.give(self.user, *right, &need.key);
        let Some((right, need)) = rights().find(is_missing) else { return Ok(()) };
        let what = match need.key.as_str() {
            "" => format!("{right} for all keys"),
            key if ends_in_name(key) => format!("{right} for {key:?}"),
            prefix => format!("{right} for the whole prefix {prefix:?}"),
        };
        Err(self.lacks(&what, rights().map(|(right, need)| (right, need.rule_prefix()))))
    }

    /// Checks the rights for each key and lock that the request accesses. For a transaction, this
    /// covers both the `then` and the `else` branch.
    fn check_keys(self, request: &Request) -> Result<(), Failure> {
        let need = request.need();
        let checked = request.view().try_each(|access| {
            self.missing_rights(need, access).next().map_or(Ok(()), |right| Err((right, access)))
        });
        checked.map_err(|(right, access)| self.lacks_keys(request, right, access.keys))
    }

    fn missing_rights(self, need: Need, access: KeyAccess<'_>) -> impl Iterator<Item = Right> {
        let must_read =
            access.reveals || need == Need::Observe && !self.has(Right::Lock, access.keys);
        [
            (Right::Lock, need == Need::Lock),
            (Right::Write, access.writes()),
            (Right::Read, must_read),
        ]
        .into_iter()
        .filter(move |(right, is_needed)| *is_needed && !self.has(*right, access.keys))
        .map(|(right, _)| right)
    }

    fn has(self, right: Right, keys: Keys<'_>) -> bool {
        match keys.cover() {
            Selection::Key(key) => self.rules.give(self.user, right, key.as_str()),
            Selection::Prefix(prefix) => self.rules.give_all(self.user, right, &prefix),
        }
    }

    fn check_lease(self, request: &Request, may_hold_leases: bool) -> Result<(), Failure> {
        let list =
            if let Request::LeaseList(list) = request.unwrapped() { Some(list) } else { None };
        if list.is_some_and(|list| list.all) {
            return self.check_look("lease list --all");
        }
        if may_hold_leases || list.is_some() && self.may_look() {
            return Ok(());
        }
        Err(self.lacks("write or lock, which leases require", [(Right::Lock, LEASES_RIGHT)]))
    }

    /// Returns whether the user may see how the cluster is used and set up. A role may not, because
    /// anybody who has its token can become it.
    fn may_look(self) -> bool {
        !self.user.is_role() && self.rules.give_all(self.user, Right::Read, "")
    }

    fn check_look(self, action: &str) -> Result<(), Failure> {
        if self.may_look() {
            return Ok(());
        }
        if self.user.is_role() {
            return Err(self.lacks_admin(action));
        }
        let what = format!("read for all keys, which {action} requires");
        Err(self.lacks(&what, [(Right::Read, "")]))
    }

    fn check_question(self, request: &Request, uses_keys: bool) -> Result<(), Failure> {
        use AuthQuestion as Q;
        let Request::EtcdAuth(query) = request.unwrapped() else { return Ok(()) };
        match query.ask {
            Q::Identity | Q::Status => Ok(()),
            Q::Salt(_) | Q::Login { .. } | Q::Token(_) if uses_keys => Ok(()),
            // Logins come from a gateway, whose clients may ask for any key.
            Q::Salt(_) | Q::Login { .. } | Q::Token(_) => {
                let what = "read or write, which logins require";
                Err(self.lacks(what, [(Right::Read, ""), (Right::Write, "")]))
            }
            Q::Users | Q::Roles | Q::User(_) | Q::Role(_) => {
                Err(self.lacks_admin("reading etcd's users and roles"))
            }
        }
    }

    fn is_subject_of(self, request: &Request) -> bool {
        matches!(request, Request::AccessCheck(inquiry) if self.user.names.contains(&inquiry.who))
    }

    /// Checks that the user may see `keys`, the keys attached to a lease: each needs read or write
    /// permission. Owning the lease is not enough, because an administrator may have attached keys
    /// that the owner must not see.
    #[doc(hidden)]
    pub fn knows<'k>(self, mut keys: impl Iterator<Item = &'k Key>) -> Result<(), Failure> {
        let give = |key: &Key, right| self.rules.give(self.user, right, key.as_str());
        let knows_all = keys.all(|key| give(key, Right::Read) || give(key, Right::Write));
        if knows_all { Ok(()) } else { Err(self.lacks_any("read for the lease's keys")) }
    }

    /// Returns the failure of `request`, whose first missing permission is `right` for `keys`.
    #[cold]
    fn lacks_keys(self, request: &Request, right: Right, keys: Keys<'_>) -> Failure {
        let what = match keys.cover() {
            Selection::Key(key) => format!("{right} for {key:?}"),
            Selection::Prefix(prefix) if ends_in_name(&prefix) => format!(
                "{right} for the prefix {prefix:?}; if only its folder is meant, ask for \
                 \"{prefix}/\""
            ),
            Selection::Prefix(prefix) => format!("{right} for the prefix {prefix:?}"),
        };
        let mut wanted = Vec::new();
        request.view().each(|access| {
            for right in self.missing_rights(request.need(), access) {
                wanted.extend(rule_for(request, access.keys).map(|prefix| (right, prefix)));
            }
        });
        self.lacks(&what, wanted.iter().map(|(right, prefix)| (*right, prefix.as_str())))
    }

    /// Returns the `denied` failure for the missing permission that `what` describes. Its hint
    /// grants each of the `wanted` rights for its prefix, unless the user has it.
    #[doc(hidden)]
    pub fn lacks<'p>(
        self,
        what: &str,
        wanted: impl IntoIterator<Item = (Right, &'p str)>,
    ) -> Failure {
        let missing = wanted
            .into_iter()
            .filter(|(right, prefix)| !self.rules.give(self.user, *right, prefix))
            .map(|(right, prefix)| (right, prefix.to_owned()));
        let hint = permission::grant_hint(self.user.name(), missing.collect());
        Failure { hint: hint.map(Into::into), ..permission::refusal(Some(self.user.name()), what) }
    }

    /// Like [`Self::lacks`], if the request names no key for which to suggest a rule.
    #[doc(hidden)]
    pub fn lacks_any(self, what: &str) -> Failure {
        let hint = "an administrator must add a rule for the keys in question; see distdbctl help \
                    security";
        permission::refusal(Some(self.user.name()), what).with_hint(hint)
    }

    /// Returns the `denied` failure for `action`, which needs the permission `admin`.
    fn lacks_admin(self, action: &str) -> Failure {
        let what = format!("admin, which {action} requires");
        self.lacks(&what, [(Right::Admin, "")]).because(Reason::NeedsAdmin)
    }
}

/// Returns the prefix of the rule to suggest for `keys`, which `request` accesses.
fn rule_for(request: &Request, keys: Keys<'_>) -> Option<String> {
    match (request.unwrapped(), keys) {
        (Request::QueuePush(push), _) => Some(push.queue.prefix().to_owned()),
        // With one bound, the range of a prefix such as `app/shop` would suggest the folder above.
        (Request::List(Range { prefix, start, end, .. }), _)
            if prefix.is_empty() || start.is_some() && end.is_some() =>
        {
            rule_for_span(&Span::bounded(prefix, start.as_deref(), end.as_deref()))
        }
        (_, Keys::One(key)) => rule_for_key(key),
        (_, Keys::Prefix(prefix)) => rule_for_span(&Span::prefix(prefix)),
        (_, Keys::Span(span)) => rule_for_span(span),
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
