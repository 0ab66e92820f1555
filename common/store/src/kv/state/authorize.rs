//! Checks requests against the permissions of etcd users. A request is allowed or refused as a
//! whole; results are never filtered.
//!
//! The check runs on the state that the request acts on. For a write, that is when it is applied;
//! for a read, after its read index; for the renewal of an unlogged lease, at its position in the
//! log; and for a watch, at its start and after each change of users or roles.

use std::ops::Bound;

use distdb_protocol::access::Actor;
use distdb_protocol::identity::LeaseId;
use distdb_protocol::key::Key;
use distdb_protocol::ops::etcd_auth::{AuthQuestion, AuthRefusal, EtcdAccess, EtcdUser, ROOT};
use distdb_protocol::ops::needs::Need;
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::span::Span;
use distdb_protocol::ops::view::{KeyAccess, Keys, LeaseUse};

use crate::kv::accounts::{EtcdUserAccount, PermissionRangeEnd};
use crate::kv::page::PAGE_ITEMS_MAX;
use crate::kv::state::State;

/// The lowest possible key, which stands for the start of a range that has no lower bound.
const FIRST_KEY: &[u8] = b"\0";

impl State {
    /// Checks that the etcd `user` may make `request`. A request without an etcd user passes, and
    /// is limited only by distdb's access rules.
    #[inline]
    pub fn authorize(&self, user: Option<&EtcdUser>, request: &Request) -> Result<(), AuthRefusal> {
        let Some(user) = user.filter(|_| self.accounts.is_enabled()) else { return Ok(()) };
        UserPermissions { state: self, account: self.accounts.identify(user)? }.check(user, request)
    }

    /// The author that history records: the etcd user if there is one and authentication is
    /// enabled, else the Unix user.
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
        let is_allowed = !request.view().any(|access| !self.permits(access))
            && self.permits_named_leases(request);
        if is_allowed { Ok(()) } else { Err(AuthRefusal::Denied) }
    }

    fn has_role(&self, role: &str) -> bool {
        self.account.is_some_and(|account| account.has(role))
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

    fn permits(&self, access: KeyAccess<'_>) -> bool {
        (!access.writes() || self.permits_keys(EtcdAccess::Write, access.keys))
            && (!access.reveals || self.permits_keys(EtcdAccess::Read, access.keys))
            && access.lease.is_none_or(|lease| self.permits_lease(EtcdAccess::Write, lease))
    }

    /// Whether this etcd user may make a request that names or lists leases. In etcd's model a
    /// lease has no owner, so the user needs permission for all keys that are attached to the
    /// lease.
    fn permits_named_leases(&self, request: &Request) -> bool {
        if let Request::LeaseList(list) = request {
            let mut page = self.state.leases.since(list.start).take(PAGE_ITEMS_MAX);
            return page.all(|(lease, _)| self.permits_lease(EtcdAccess::Read, lease));
        }
        match request.view().lease {
            None => true,
            Some(LeaseUse::Id(lease)) if request.may_change() => {
                self.permits_lease(EtcdAccess::Write, lease)
            }
            Some(LeaseUse::Id(lease)) => self.permits_lease(EtcdAccess::Read, lease),
            Some(LeaseUse::Claim(..)) => false,
        }
    }

    /// Whether the user has the permission `access` for all of `keys`. As in etcd, a range that is
    /// empty (end not above start) still needs permission for its start key.
    fn permits_keys(&self, access: EtcdAccess, keys: Keys<'_>) -> bool {
        let bounds = match keys {
            Keys::One(key) => Err(key),
            Keys::Span(span) => span.bounds(),
            Keys::Prefix(prefix) => {
                return self.permits_keys(access, Keys::Span(&Span::prefix(prefix)));
            }
        };
        let (mut next, end) = match bounds {
            Ok((start, end)) => (start.max(FIRST_KEY), end),
            Err(key) => return self.reach(access, key.as_bytes()).is_some(),
        };
        loop {
            match self.reach(access, next) {
                Some(PermissionRangeEnd::Before(permitted_end))
                    if end.is_none_or(|end| permitted_end[..] < *end) =>
                {
                    next = permitted_end;
                }
                reach => return reach.is_some(),
            }
        }
    }

    /// Whether the user has the permission `access` for every key that is attached to `lease`. Once
    /// a key is found inside a permitted range, the rest of that range is skipped, so large leases
    /// are cheap to check.
    fn permits_lease(&self, access: EtcdAccess, lease: LeaseId) -> bool {
        let Some(lease) = self.state.leases.get(lease) else { return true };
        // Changing a lease affects the locks that it holds or waits for. etcd's roles can't grant
        // access to those locks, so refuse: only root may change such a lease.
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
