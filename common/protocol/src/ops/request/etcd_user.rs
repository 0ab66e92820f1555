//! Wraps a request with the etcd user on whose behalf a gateway sends it.

use crate::ops::etcd_auth::EtcdUser;
use crate::ops::request::Request;

/// A request that a gateway sends on behalf of an etcd user.
///
/// Invariant: the inner request is not itself an `OfEtcdUser`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OfEtcdUser {
    pub(crate) user: EtcdUser,
    pub(crate) request: Request,
}

#[doc(hidden)]
impl Request {
    /// Wraps the request, so that it is restricted to what the etcd user `user` may do.
    #[must_use]
    pub fn of_etcd_user(mut self, user: EtcdUser) -> Self {
        self.take_etcd_user();
        Self::OfEtcdUser(Box::new(OfEtcdUser { user, request: self }))
    }

    /// Returns the etcd user on whose behalf the request is sent, if there is one.
    pub fn etcd_user(&self) -> Option<&EtcdUser> {
        if let Self::OfEtcdUser(wrapped) = self { Some(&wrapped.user) } else { None }
    }

    /// Returns the request without its etcd user wrapper, or the request itself if it has none.
    #[inline]
    pub fn unwrapped(&self) -> &Self {
        if let Self::OfEtcdUser(wrapped) = self { &wrapped.request } else { self }
    }

    /// Unwraps a request that was sent on behalf of an etcd user, and returns that user. The
    /// request is then no longer restricted, so the caller must check the user's permissions.
    #[inline]
    pub fn take_etcd_user(&mut self) -> Option<EtcdUser> {
        let Self::OfEtcdUser(wrapped) = self else { return None };
        let user = std::mem::take(&mut wrapped.user);
        *self = std::mem::replace(&mut wrapped.request, Self::Hello);
        Some(user)
    }

    /// Returns whether this request may name an etcd user, in the field `etcd_user`. Only the
    /// operations that etcd's permissions apply to may do so.
    #[rustfmt::skip] // It would take a line for each operation.
    pub(crate) fn accepts_etcd_user(&self) -> bool {
        matches!(
            self,
            Self::Scan(_) | Self::Transact(_) | Self::PutMany(_) | Self::DeleteRange(_)
            | Self::WatchRange(_) | Self::Compact(_) | Self::LeaseGrant(_) | Self::LeaseRevoke(_)
            | Self::LeaseKeepAlive(_) | Self::LeaseGrantUnlogged(_) | Self::LeaseShow(_)
            | Self::LeaseKeepAliveUnlogged(_) | Self::LeaseList(_) | Self::EtcdAuth(_)
            | Self::EtcdAuthChange(_)
        )
    }
}
