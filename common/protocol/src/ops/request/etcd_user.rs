//! The request that wraps another, with the etcd user for whom a gateway sends it.

use crate::ops::etcd_auth::EtcdUser;
use crate::ops::request::Request;

/// Invariant: the request is not wrapped again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OfEtcdUser {
    pub(crate) user: EtcdUser,
    pub(crate) request: Request,
}

#[doc(hidden)]
impl Request {
    /// Limits the request to what an etcd user may do.
    #[must_use]
    pub fn of_etcd_user(mut self, user: EtcdUser) -> Self {
        self.take_etcd_user();
        Self::OfEtcdUser(Box::new(OfEtcdUser { user, request: self }))
    }

    /// The user, if it is wrapped.
    pub fn etcd_user(&self) -> Option<&EtcdUser> {
        if let Self::OfEtcdUser(it) = self { Some(&it.user) } else { None }
    }

    /// The request inside, if it is wrapped; otherwise itself.
    #[inline]
    pub fn unwrapped(&self) -> &Self {
        if let Self::OfEtcdUser(it) = self { &it.request } else { self }
    }

    /// Unwraps it. The caller must have the user's permissions checked.
    #[inline]
    pub fn take_etcd_user(&mut self) -> Option<EtcdUser> {
        let Self::OfEtcdUser(it) = self else { return None };
        let user = std::mem::take(&mut it.user);
        *self = std::mem::replace(&mut it.request, Self::Hello);
        Some(user)
    }

    /// Whether etcd's permissions have a meaning for it.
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
