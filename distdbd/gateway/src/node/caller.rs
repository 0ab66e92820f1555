//! For whom the gateway sends a request. The daemon checks the permissions.
//!
//! Requests name their client even while authentication is disabled, since another member may
//! enable it before they are applied.

use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use common::ops::etcd_auth::EtcdUser;
use common::ops::request::Request;

#[derive(Debug, Clone)]
pub(crate) enum CallPrincipal {
    /// The gateway itself, which only the access rules limit.
    Gateway,
    Anonymous(IpAddr),
    Known(Arc<ClientIdentity>),
}

/// What a token or a certificate has shown.
#[derive(Debug)]
pub(crate) struct ClientIdentity {
    user: EtcdUser,
    used_at: Mutex<Instant>,
}

impl CallPrincipal {
    /// This counts as a use of its token.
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

    /// Names the client in a request about keys, leases or users. The daemon refuses any that it
    /// can't check. Requests about the cluster are covered by the rule of their method.
    pub(crate) fn wrap(&self, request: Request) -> Request {
        match self.user() {
            Some(user) if request.takes_consensus() || request.view().only().is_some() => {
                request.of_etcd_user(user)
            }
            Some(_) | None => request,
        }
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
