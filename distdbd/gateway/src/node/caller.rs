//! Identifies the etcd user on whose behalf the gateway sends a request. The daemon checks that
//! user's permissions.
//!
//! Requests name their user even while authentication is disabled, because another member may
//! enable it before they are applied.

use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use distdb_protocol::ops::etcd_auth::EtcdUser;
use distdb_protocol::ops::request::Request;

#[derive(Debug, Clone)]
pub(crate) enum CallPrincipal {
    /// The gateway itself, rather than one of its clients. Its requests are subject to distdb's
    /// access rules, but not to the permissions of any etcd user.
    Gateway,
    Anonymous(IpAddr),
    Known(Arc<ClientIdentity>),
}

/// The etcd user that a client's token or certificate identifies, and when it was last used.
#[derive(Debug)]
pub(crate) struct ClientIdentity {
    user: EtcdUser,
    used_at: Mutex<Instant>,
}

impl CallPrincipal {
    /// Returns the etcd user whose permissions the daemon must check; `None` for the gateway's own
    /// requests. Calling this also counts as a use of the client's token, which delays its expiry.
    pub(crate) fn user(&self) -> Option<EtcdUser> {
        match self {
            Self::Gateway => None,
            Self::Anonymous(_) => Some(EtcdUser::default()),
            Self::Known(identity) => {
                *identity.used_at.lock().unwrap_or_else(PoisonError::into_inner) = Instant::now();
                Some(identity.user.clone())
            }
        }
    }

    /// Attaches the client's etcd user to a request about keys, leases or users, so that the daemon
    /// checks that user's permissions.
    ///
    /// Requests about the cluster itself are returned unchanged, because the gateway has already
    /// authorized them (by the method's `MethodAuthRequirement`).
    pub(crate) fn wrap(&self, request: Request) -> Request {
        match self.user() {
            Some(user) if request.takes_consensus() || request.view().only().is_some() => {
                request.of_etcd_user(user)
            }
            Some(_) | None => request,
        }
    }

    /// Attaches the client's etcd user to a request that resumes a watch. A running watch needs its
    /// user's permissions, but outlasts the password, so the credential is left out.
    pub(crate) fn rewrap(&self, request: Request) -> Request {
        let Self::Known(identity) = self else { return request };
        request.of_etcd_user(EtcdUser { credential: None, ..identity.user.clone() })
    }
}

impl ClientIdentity {
    pub(crate) fn new(user: EtcdUser) -> Arc<Self> {
        Arc::new(Self { user, used_at: Mutex::new(Instant::now()) })
    }

    pub(crate) fn used_at(&self) -> Instant {
        *self.used_at.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
