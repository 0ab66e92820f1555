//! The parts of leases and locks that the blocking and the tokio client share.

use std::time::Duration;

use distdb_protocol::client::acquire::Acquire;
use distdb_protocol::client::lease::{KeepAlive, Validity};
use distdb_protocol::client::lock::LockSpec;
use distdb_protocol::client::{Error, Policy};
use distdb_protocol::identity::LeaseId;
use distdb_protocol::ops::locks::{LeaseGrant, NamedLease, Sharing};
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::time::{Time, millis};

use crate::config::Config;
use crate::key_value::{to_key, to_value};
use crate::raw::Clock;

/// The longest sleep between two checks of a lease. Timers stop while the machine is suspended, but
/// the lease runs out, so a long sleep could hide its loss.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// The TTL of the lease under which a lock or a queue's item is held, unless the user sets one.
pub(crate) const TTL_DEFAULT: Duration = Duration::from_secs(10);

/// The name and options of a lock to acquire with [`Client::lock`](crate::Client::lock).
///
/// A string converts into an exclusive lock of that name. A name means the same lock here as in the
/// commands `distdbctl lock` and `distdbctl elect`.
#[derive(Debug, Clone)]
#[must_use]
pub struct Lock {
    pub(crate) name: String,
    pub(crate) ttl: Duration,
    wait: Option<Duration>,
    sharing: Sharing,
    pub(crate) value: Vec<u8>,
    is_election: bool,
}

impl Lock {
    /// Describes the exclusive lock `name`, with no limit on the wait for it.
    ///
    /// If this is the client's first contact with a node, an outage or a mistyped socket makes it
    /// fail after the client's timeout, or after [`Lock::wait`]. Later outages are waited out.
    pub fn new(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            ttl: TTL_DEFAULT,
            wait: None,
            sharing: Sharing::Exclusive,
            value: Vec::new(),
            is_election: false,
        }
    }

    /// Describes a candidacy in the election `name`. The client that holds this lock is the leader.
    ///
    /// While this client leads, [`Client::leader`](crate::Client::leader) returns `value`.
    pub fn election(name: &str, value: impl AsRef<[u8]>) -> Self {
        Self { value: value.as_ref().to_vec(), is_election: true, ..Self::new(name) }
    }

    /// Sets how long the lock stays held after its holder has died. The default is 10 seconds.
    pub fn ttl(self, ttl: Duration) -> Self {
        Self { ttl, ..self }
    }

    /// Limits the wait for the lock to `wait`, which may be zero.
    ///
    /// If the lock is not free in time, acquiring it fails with
    /// [`ErrorCode::Busy`](crate::ErrorCode::Busy).
    pub fn wait(self, wait: Duration) -> Self {
        Self { wait: Some(wait), ..self }
    }

    /// Makes the lock shared: all clients that request it as shared can hold it at the same time.
    pub fn shared(self) -> Self {
        Self { sharing: Sharing::Shared, ..self }
    }

    /// Makes the lock a semaphore: up to `holders` clients can hold it at the same time.
    pub fn slots(self, holders: u32) -> Self {
        Self { sharing: Sharing::Slots(holders), ..self }
    }

    pub(crate) fn acquire(&self, config: &Config, policy: Policy) -> Result<Acquire, Error> {
        let spec = LockSpec {
            name: to_key(&self.name)?,
            sharing: self.sharing,
            value: to_value(&self.value)?,
            is_election: self.is_election,
        };
        let acquire = Acquire::lock(Clock::Boot.now(), spec, self.ttl, self.wait, policy);
        Ok(if config.has_connected() { acquire } else { acquire.failing_early_without(self.wait) })
    }
}

impl<S: AsRef<str>> From<S> for Lock {
    fn from(name: S) -> Self {
        Self::new(name.as_ref())
    }
}

/// How long a lease is valid, measured by [`Clock::Boot`], which keeps running during a suspend.
#[derive(Debug, Clone)]
pub(crate) struct LeaseValidity(Validity);

impl LeaseValidity {
    pub(crate) fn of(keep_alive: &KeepAlive) -> Self {
        Self(Validity::of(keep_alive))
    }

    /// Returns how long the lease is certain to last, or why it is lost.
    pub(crate) fn remaining(&self) -> Result<Duration, Error> {
        self.0.remaining(Clock::Boot.now())
    }

    /// Returns how long to sleep before checking the lease again, or why it is lost.
    pub(crate) fn next_check_in(&self) -> Result<Duration, Error> {
        self.remaining().map(|remaining| remaining.min(WAIT_MAX))
    }

    /// Records the result of a renewal: the new deadline, or the error that ended the lease.
    /// Returns whether the lease is still valid.
    pub(crate) fn update(&mut self, deadline: Result<Time, Error>) -> bool {
        self.0.update(Clock::Boot.now(), deadline)
    }
}

/// Returns the outcome of releasing a lock, given that of revoking its lease. Only a lease that had
/// already ended is an error: any other failure leaves the work done, and the lease expires by
/// itself.
pub(crate) fn release_outcome(revoked: Result<(), Error>) -> Result<(), Error> {
    revoked.or_else(|error| if error.is_lease_over() { Err(error) } else { Ok(()) })
}

pub(crate) fn grant(ttl: Duration) -> Call {
    Call::new(Request::LeaseGrant(LeaseGrant::new(millis(ttl))))
}

pub(crate) fn revoke(lease: LeaseId) -> Call {
    Call::new(Request::LeaseRevoke(NamedLease::new(lease)))
}
