//! The one check of what an etcd user may do. It refuses a request as a whole, and never filters.
//!
//! It runs on the state that the request acts on: for a write when it is applied, for a read after
//! its read index, for an unlogged renewal at its place in the log, and for a watch at its start.

use std::ops::Bound;

use crate::access::Actor;
use crate::identity::LeaseId;
use crate::key::Key;
use crate::kv::accounts::{EtcdUserAccount, PermissionRangeEnd};
use crate::kv::page::PAGE_ITEMS_MAX;
use crate::kv::state::State;
use crate::ops::etcd_auth::{AuthQuestion, AuthRefusal, EtcdAccess, EtcdUser, ROOT};
use crate::ops::needs::Need;
use crate::ops::request::Request;
use crate::ops::span::Span;
use crate::ops::view::{KeyAccess, Keys, LeaseUse};

/// No key is below this one, so it stands for the start of a range without one.
const FIRST_KEY: &[u8] = b"\0";

impl State {
    /// A request without an etcd user is limited only by the access rules.
    #[inline]
    pub(crate) fn authorize(
        &self,
        user: Option<&EtcdUser>,
        request: &Request,
    ) -> Result<(), AuthRefusal> {
        let Some(user) = user.filter(|_| self.accounts.is_enabled()) else { return Ok(()) };
        UserPermissions { state: self, account: self.accounts.identify(user)? }.check(user, request)
    }

    /// Whom history names: the etcd user if there is one, otherwise the Unix user.
    pub(super) fn author_of(
        &self,
        actor: Option<&Actor>,
        user: Option<&EtcdUser>,
    ) -> Option<Actor> {
        match user.filter(|_| self.accounts.is_enabled()) {
            Some(user) => actor?.renamed(&format!("etcd:{}", user.name)),
            None => actor.cloned(),
        }
    }
}

/// The permissions of all of a user's roles together.
struct UserPermissions<'a> {
    state: &'a State,
    account: Option<&'a EtcdUserAccount>,
}

impl UserPermissions<'_> {
    fn check(&self, user: &EtcdUser, request: &Request) -> Result<(), AuthRefusal> {
        if self.has_role(ROOT) {
            return Ok(());
        }
        if self.needs_root(user, request) {
            return Err(self.account.map_or(AuthRefusal::NoUser, |_| AuthRefusal::Denied));
        }
        let is_allowed = !request.view().any(|it| !self.allow(it)) && self.allow_leases(request);
        if is_allowed { Ok(()) } else { Err(AuthRefusal::Denied) }
    }

    fn has_role(&self, role: &str) -> bool {
        self.account.is_some_and(|it| it.has(role))
    }

    fn needs_root(&self, user: &EtcdUser, request: &Request) -> bool {
        use AuthQuestion as Q;
        let Request::EtcdAuth(query) = request else {
            return !matches!(
                request.need(),
                Need::ReadSome | Need::Write | Need::Parts | Need::Lease
            );
        };
        match &query.ask {
            Q::Identity => false,
            Q::User(name) => *name != user.name,
            Q::Role(name) => !self.has_role(name),
            Q::Status | Q::Users | Q::Roles | Q::Salt(_) | Q::Login { .. } | Q::Token(_) => true,
        }
    }

    fn allow(&self, access: KeyAccess<'_>) -> bool {
        (!access.writes() || self.cover(EtcdAccess::Write, access.keys))
            && (!access.reveals || self.cover(EtcdAccess::Read, access.keys))
            && access.lease.is_none_or(|lease| self.cover_lease(EtcdAccess::Write, lease))
    }

    /// A lease has no owner among etcd's users. It stands for its keys.
    fn allow_leases(&self, request: &Request) -> bool {
        if let Request::LeaseList(list) = request {
            let mut page = self.state.leases.since(list.start).take(PAGE_ITEMS_MAX);
            return page.all(|(lease, _)| self.cover_lease(EtcdAccess::Read, lease));
        }
        match request.view().lease {
            None => true,
            Some(LeaseUse::Id(it)) if request.may_change() => {
                self.cover_lease(EtcdAccess::Write, it)
            }
            Some(LeaseUse::Id(it)) => self.cover_lease(EtcdAccess::Read, it),
            Some(LeaseUse::Claim(..)) => false,
        }
    }

    /// As in etcd, an empty range needs the permission for its start.
    fn cover(&self, access: EtcdAccess, keys: Keys<'_>) -> bool {
        let bounds = match keys {
            Keys::One(key) => Err(key),
            Keys::Span(span) => span.bounds(),
            Keys::Prefix(prefix) => return self.cover(access, Keys::Span(&Span::prefix(prefix))),
        };
        let (mut next, end) = match bounds {
            Ok((start, end)) => (start.max(FIRST_KEY), end),
            Err(key) => return self.reach(access, key.as_bytes()).is_some(),
        };
        loop {
            match self.reach(access, next) {
                Some(PermissionRangeEnd::Before(it)) if end.is_none_or(|end| it[..] < *end) => {
                    next = it;
                }
                reach => return reach.is_some(),
            }
        }
    }

    /// Looks at only one key in each permitted range, however many the lease has.
    fn cover_lease(&self, access: EtcdAccess, lease: LeaseId) -> bool {
        let Some(lease) = self.state.leases.get(lease) else { return true };
        // etcd's roles say nothing about the locks of `distdbctl`, so only root may end those.
        if access != EtcdAccess::Read && !lease.locks.is_empty() {
            return false;
        }
        let mut from = Bound::Unbounded;
        while let Some(key) = lease.keys.range::<_, Key>((from, Bound::Unbounded)).next() {
            from = match self.reach(access, key.as_bytes()) {
                Some(PermissionRangeEnd::Before(end)) => Key::from_bytes(end)
                    .map_or_else(|_| Bound::Excluded(key.clone()), Bound::Included),
                reach => return reach.is_some(),
            };
        }
        true
    }

    fn reach(&self, access: EtcdAccess, key: &[u8]) -> Option<&PermissionRangeEnd> {
        self.state.accounts.reach(self.account?, access, key)
    }
}
