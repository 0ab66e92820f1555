//! The parts of leases and locks that both drivers share.

use std::time::Duration;

pub(crate) use distdb_protocol::client::lease::not_renewed;
use distdb_protocol::client::lease::{KeepAlive, Validity};
use distdb_protocol::client::lock::Claim;
use distdb_protocol::client::{Error, Patience, Policy};
use distdb_protocol::identity::LeaseId;
use distdb_protocol::ops::locks::{self, LeaseGrant, NamedLease, Sharing};
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::time::{Time, millis};

use crate::key_value::{to_key, to_value};
use crate::raw::Clock;

/// Timers stand still while the machine is suspended, and leases don't. So no wait is longer.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// The lock to claim. A string converts into an exclusive lock of that name. It is the same lock as
/// that of `distdbctl lock` and `distdbctl elect`.
#[derive(Debug, Clone)]
#[must_use]
pub struct Lock {
    name: String,
    pub(crate) ttl: Duration,
    wait: Option<Duration>,
    sharing: Sharing,
    value: Option<Vec<u8>>,
}

impl Lock {
    /// An exclusive lock that is waited for as long as it takes.
    pub fn new(name: &str) -> Self {
        let ttl = Duration::from_secs(10);
        Self { name: name.to_owned(), ttl, wait: None, sharing: Sharing::Exclusive, value: None }
    }

    /// An election: `value` is what `Client::leader` shows while this client leads.
    pub fn election(name: &str, value: impl AsRef<[u8]>) -> Self {
        Self { value: Some(value.as_ref().to_vec()), ..Self::new(name) }
    }

    /// How long the lock outlasts a holder that has died; 10 seconds by default.
    pub fn ttl(self, ttl: Duration) -> Self {
        Self { ttl, ..self }
    }

    /// Fails with [`crate::ErrorCode::Busy`] if the lock is not free within this time, which may be zero.
    pub fn wait(self, wait: Duration) -> Self {
        Self { wait: Some(wait), ..self }
    }

    /// Shares the lock with others that ask for this, too.
    pub fn shared(self) -> Self {
        Self { sharing: Sharing::Shared, ..self }
    }

    /// A semaphore: up to `holders` clients hold the lock at the same time.
    pub fn slots(self, holders: u32) -> Self {
        Self { sharing: Sharing::Slots(holders), ..self }
    }

    /// When to stop waiting, from now on.
    pub(crate) fn give_up_at(&self, policy: Policy) -> Option<Time> {
        let wait = self.wait.map(|wait| if wait.is_zero() { policy.timeout } else { wait });
        wait.map(|wait| Clock::Boot.now() + wait)
    }

    pub(crate) fn claim(
        &self,
        lease: LeaseId,
        give_up_at: Option<Time>,
        policy: Policy,
    ) -> Result<Claim, Error> {
        let value = to_value(self.value.as_deref().unwrap_or_default())?;
        let sharing = self.sharing;
        let no_wait = self.wait == Some(Duration::ZERO);
        let lock =
            locks::Lock { sharing, value, no_wait, ..locks::Lock::new(to_key(&self.name)?, lease) };
        let request = if self.value.is_some() { Request::Elect(lock) } else { Request::Lock(lock) };
        Ok(Claim::new(Clock::Boot.now(), request, give_up_at, policy))
    }
}

impl<S: AsRef<str>> From<S> for Lock {
    fn from(name: S) -> Self {
        Self::new(name.as_ref())
    }
}

/// The validity of a lease, by the clock that counts suspended time.
#[derive(Debug, Clone)]
pub(crate) struct LeaseValidity(Validity);

impl LeaseValidity {
    pub(crate) fn of(keep_alive: &KeepAlive) -> Self {
        Self(Validity::of(keep_alive))
    }

    /// How long the lease is certainly ours.
    pub(crate) fn remaining(&self) -> Result<Duration, Error> {
        self.0.remaining(Clock::Boot.now())
    }

    /// How long to wait before looking again.
    pub(crate) fn next_look(&self) -> Result<Duration, Error> {
        self.remaining().map(|remaining| remaining.min(WAIT_MAX))
    }

    /// Takes the new deadline, or the reason why there is none. Returns whether the lease lasts.
    pub(crate) fn update(&mut self, deadline: Result<Time, Error>) -> bool {
        self.0.update(Clock::Boot.now(), deadline)
    }
}

/// How long to pause before asking again for the lease of a lock, if that is worth it.
pub(crate) fn pause_after(
    error: Error,
    give_up_at: Option<Time>,
    policy: Policy,
) -> Result<Duration, Error> {
    let now = Clock::Boot.now();
    let pause = policy.pause_after(now, &error);
    let has_time = give_up_at.is_none_or(|at| now + pause < at);
    if has_time && policy.may_pass(&error, Patience::Lasting) { Ok(pause) } else { Err(error) }
}

pub(crate) fn grant(ttl: Duration) -> Call {
    Call::new(Request::LeaseGrant(LeaseGrant::new(millis(ttl))))
}

pub(crate) fn revoke(lease: LeaseId) -> Call {
    Call::new(Request::LeaseRevoke(NamedLease::new(lease)))
}
