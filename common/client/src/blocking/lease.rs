//! Leases and locks for the blocking client. A background thread renews each lease.

use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

use distdb_protocol::client::acquire::{Acquire, Event};
use distdb_protocol::client::lease::KeepAlive;
use distdb_protocol::client::{Error, Machine};
use distdb_protocol::identity::LeaseId;
use distdb_protocol::ops::fences::Fences;
use distdb_protocol::ops::reply::{self, Revoked};
use distdb_protocol::time::Time;

use crate::blocking::background::{self, StopOnDrop, StopRequest};
use crate::blocking::{Client, UnixSocketNodeLink, wait_for};
use crate::lease::{self, LeaseValidity, Lock};
use crate::raw::{Clock, Deadline, turn_acquire};
use crate::shared_methods::{lock, result};

/// A lease that is renewed in the background, created by [`Client::lease`].
///
/// Dropping a `Lease` revokes it, which removes the keys that are attached to it.
#[derive(Debug)]
#[must_use = "the lease is revoked when this is dropped"]
pub struct Lease {
    owner: RevokeLeaseOnDrop,
    shared: Arc<(Mutex<LeaseValidity>, Condvar)>,
    /// Stops the thread that renews the lease.
    _stop: StopOnDrop,
}

impl Lease {
    /// Returns the id of the lease, for attaching keys with [`Put::lease`](crate::Put::lease).
    pub fn id(&self) -> LeaseId {
        self.owner.id
    }

    /// Returns how long the lease is certain to last, even if no further renewal succeeds.
    ///
    /// # Errors
    ///
    /// Fails if the lease is lost. A lost lease never becomes valid again.
    pub fn remaining(&self) -> Result<Duration, Error> {
        lock(&self.shared.0).remaining()
    }

    /// Blocks until the lease is lost, and returns the reason.
    ///
    /// Returns `None` if the lease is still valid after `timeout`.
    pub fn wait_lost(&self, timeout: Duration) -> Option<Error> {
        let deadline = Deadline::after(timeout);
        let mut validity = lock(&self.shared.0);
        loop {
            let wait = match validity.next_check_in() {
                Ok(_) if deadline.remaining().is_zero() => return None,
                Ok(check_in) => check_in.min(deadline.remaining()),
                Err(error) => return Some(error),
            };
            let woken = self.shared.1.wait_timeout(validity, wait);
            validity = woken.unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    /// Revokes the lease, which removes the keys that are attached to it.
    ///
    /// If the request fails, the lease is no longer renewed, and expires by itself.
    pub fn revoke(mut self) -> Result<(), Error> {
        let outcome = self.owner.revoke();
        self.forget();
        outcome
    }

    /// Starts renewing the lease `id`, which the cluster has granted for `ttl`, over `link`. `sent`
    /// is the time of [`Clock::Boot`] at which the granting request was first sent, before any
    /// retries.
    ///
    /// This returns without waiting for the node, unless half of the TTL has passed already. It then
    /// waits for a renewal. If that fails, the lease is revoked.
    pub(super) fn adopt(
        link: UnixSocketNodeLink,
        id: LeaseId,
        ttl: Duration,
        sent: Time,
    ) -> Result<Self, Error> {
        let acquire = Acquire::granted(id, ttl, sent, link.policy());
        hold(link, acquire).map(|(lease, _)| lease)
    }

    /// Stops renewing the lease without revoking it, because another request ends it.
    pub(super) fn forget(mut self) {
        self.owner.link = None;
    }
}

/// A guard that holds a cluster-wide lock, created by [`Client::lock`].
///
/// Dropping the guard releases the lock.
///
/// A process can be paused at any time, even right after [`LockGuard::check`], and lose the lock
/// meanwhile. So write keys through [`LockGuard::client`]. Pass [`LockGuard::token`] to any other
/// resource that the lock protects, and let it refuse tokens older than the newest it has seen.
///
/// If another client revokes the lock's lease, the guard notices at the next renewal. If another
/// client releases the lock with the operation `unlock`, the guard does not notice, and only the
/// fencing token protects the resource.
#[derive(Debug)]
#[must_use = "the lock is released when this is dropped"]
pub struct LockGuard {
    lease: Lease,
    token: u64,
    client: Client,
}

impl LockGuard {
    /// Returns the fencing token. Each later holder of the lock gets a higher token.
    pub fn token(&self) -> u64 {
        self.token
    }

    /// Returns a client whose writes of keys in raft mode are fenced by this lock. Once the lock
    /// has passed to a later holder, they fail with an error that [is fenced](Error::is_fenced).
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Returns the lease under which the lock is held.
    pub fn lease(&self) -> &Lease {
        &self.lease
    }

    /// Checks that the lock's lease is still valid. The check is local, and sends no request.
    ///
    /// # Errors
    ///
    /// Fails if the lock may have been lost.
    pub fn check(&self) -> Result<(), Error> {
        self.lease.remaining().map(drop)
    }

    /// Blocks until the lock is lost, and returns the reason.
    ///
    /// Returns `None` if the lock is still held after `timeout`.
    pub fn wait_lost(&self, timeout: Duration) -> Option<Error> {
        self.lease.wait_lost(timeout)
    }

    /// Releases the lock.
    ///
    /// # Errors
    ///
    /// Fails if the lock may have been lost before this call. If only the request to release
    /// it fails, this succeeds, and the lock is released when its lease expires.
    pub fn unlock(self) -> Result<(), Error> {
        self.check().and(lease::release_outcome(self.lease.revoke()))
    }
}

/// Revokes a lease when it is dropped.
#[derive(Debug)]
struct RevokeLeaseOnDrop {
    id: LeaseId,
    ttl: Duration,
    /// The connection to the node, used to revoke the lease. `None` if it must not be revoked.
    link: Option<UnixSocketNodeLink>,
}

impl RevokeLeaseOnDrop {
    fn revoke(&mut self) -> Result<(), Error> {
        let Some(link) = &mut self.link else { return Ok(()) };
        let deadline = link.deadline().min(Deadline::after(self.ttl));
        link.run::<Revoked>(link.lasting_attempts(lease::revoke(self.id), deadline)).map(drop)
    }
}

impl Drop for RevokeLeaseOnDrop {
    fn drop(&mut self) {
        let _ = self.revoke(); // If the revocation fails, the lease expires by itself.
    }
}

pub(super) fn grant(mut link: UnixSocketNodeLink, ttl: Duration) -> Result<Lease, Error> {
    let sent = Clock::Boot.now();
    let attempts = link.lasting_attempts(lease::grant(ttl), link.deadline());
    let granted: reply::Lease = result(link.run(attempts)?.0);
    Lease::adopt(link, granted.lease, Duration::from_millis(granted.ttl_ms), sent)
}

/// Returns the state machine for [`hold_lock`]. The limit on the wait for `lock` counts from now.
pub(super) fn prepare(client: &Client, lock: &Lock) -> Result<Acquire, Error> {
    lock.acquire(&client.config, client.config.policy())
}

pub(super) fn hold_lock(client: &Client, acquire: Acquire) -> Result<LockGuard, Error> {
    let (lease, token) = hold(client.another(), acquire)?;
    let token = token.expect("a lock was wanted");
    Ok(LockGuard { lease, token, client: client.fenced(Fences::of_token(token)) })
}

/// Runs `acquire` to its end. Returns the lease, and the token of its lock, if it has one.
fn hold(mut link: UnixSocketNodeLink, mut acquire: Acquire) -> Result<(Lease, Option<u64>), Error> {
    let mut claim_link = link.another();
    let mut owner = None;
    let token = loop {
        match turn_acquire(&mut acquire, &mut link, &mut claim_link)? {
            Some(Event::Leased(id)) => {
                let ttl = acquire.keep_alive().expect("a lease was granted").ttl();
                owner = Some(RevokeLeaseOnDrop { id, ttl, link: Some(link.another()) });
            }
            Some(Event::Lapsed) => owner = None,
            Some(Event::Held(token)) => break token,
            None => {
                let wake_at = Clock::Boot.instant(acquire.wake_at());
                wait_for([link.as_fd(), claim_link.as_fd()], Some(wake_at));
            }
        }
    };
    let (owner, keep_alive) = owner.zip(acquire.into_keep_alive()).expect("a lease is held");
    Ok((KeepAliveThread { link, keep_alive }.spawn(owner)?, token))
}

/// Renews a lease on a background thread, over a dedicated connection.
struct KeepAliveThread {
    link: UnixSocketNodeLink,
    keep_alive: KeepAlive,
}

impl KeepAliveThread {
    fn turn(&mut self) -> Result<(), Error> {
        while self.link.turn(&mut self.keep_alive, Clock::Boot)?.is_some() {}
        Ok(())
    }

    fn spawn(self, mut owner: RevokeLeaseOnDrop) -> Result<Lease, Error> {
        // The renewals may have moved to another node since the lease was granted.
        owner.link = Some(self.link.another());
        let shared = Arc::new((Mutex::new(LeaseValidity::of(&self.keep_alive)), Condvar::new()));
        let theirs = Arc::clone(&shared);
        let (stop, _) = background::spawn("distdb-lease", move |stop| self.renew(&theirs, stop))?;
        Ok(Lease { owner, shared, _stop: stop })
    }

    fn renew(mut self, (validity, changed): &(Mutex<LeaseValidity>, Condvar), stop: &StopRequest) {
        while !stop.has_arrived() {
            let deadline = self.turn().map(|()| self.keep_alive.deadline());
            if !lock(validity).update(deadline) {
                return changed.notify_all();
            }
            let wake_at = self.keep_alive.wake_at().map(|at| Clock::Boot.instant(at));
            wait_for([self.link.as_fd(), Some(stop.as_fd())], wake_at);
        }
    }
}
