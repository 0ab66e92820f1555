//! Leases that a thread renews, and the locks that are held under them.

use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;
use std::{io, thread};

use distdb_protocol::client::lease::KeepAlive;
use distdb_protocol::client::lock::Claim;
use distdb_protocol::client::{Error, ErrorKind, Machine};
use distdb_protocol::identity::LeaseId;
use distdb_protocol::ops::reply::Revoked;

use crate::blocking::{UnixSocketNodeLink, wait_for};
use crate::lease::{self, LeaseValidity, Lock, not_renewed};
use crate::raw::{Clock, Deadline};
use crate::shared_methods::{lock, result};

/// A lease that renews itself. Dropping it revokes it, which removes its keys.
#[derive(Debug)]
#[must_use = "the lease is revoked when this is dropped"]
pub struct Lease {
    owner: RevokeLeaseOnDrop,
    shared: Arc<(Mutex<LeaseValidity>, Condvar)>,
    /// The thread ends when this is closed.
    _stop: UnixStream,
}

impl Lease {
    /// The id, for `Put::lease`.
    pub fn id(&self) -> LeaseId {
        self.owner.id
    }

    /// How long the lease certainly lasts, even if no further renewal succeeds. Once this has
    /// failed, the lease is lost for good.
    pub fn remaining(&self) -> Result<Duration, Error> {
        lock(&self.shared.0).remaining()
    }

    /// Waits until the lease is lost, and returns why; `None` if it outlasts `timeout`.
    pub fn wait_lost(&self, timeout: Duration) -> Option<Error> {
        let deadline = Deadline::after(timeout);
        let mut validity = lock(&self.shared.0);
        loop {
            let wait = match validity.next_look() {
                Ok(_) if deadline.remaining().is_zero() => return None,
                Ok(look) => look.min(deadline.remaining()),
                Err(error) => return Some(error),
            };
            let woken = self.shared.1.wait_timeout(validity, wait);
            validity = woken.unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    /// Ends the lease now. If that fails, it expires by itself.
    pub fn revoke(mut self) -> Result<(), Error> {
        self.owner.revoke()
    }
}

/// A lock that is held. Dropping it releases the lock.
///
/// A process can be paused at any time, also right after [`LockGuard::check`]. So pass the
/// [`LockGuard::token`] to whatever the lock protects, and let that refuse an older one.
///
/// If another client revokes the lease, the guard learns of it with the next renewal. If another
/// client releases the claim with `unlock`, only the token shows it.
#[derive(Debug)]
#[must_use = "the lock is released when this is dropped"]
pub struct LockGuard {
    lease: Lease,
    token: u64,
}

impl LockGuard {
    /// The fencing token: each later holder of the lock gets a higher one.
    pub fn token(&self) -> u64 {
        self.token
    }

    /// The lease under which the lock is held.
    pub fn lease(&self) -> &Lease {
        &self.lease
    }

    /// Fails if the lock may be lost. It asks no node, and so is cheap.
    pub fn check(&self) -> Result<(), Error> {
        self.lease.remaining().map(drop)
    }

    /// Waits until the lock is lost, and returns why; `None` if it is still held after `timeout`.
    pub fn wait_lost(&self, timeout: Duration) -> Option<Error> {
        self.lease.wait_lost(timeout)
    }

    /// Releases the lock. It fails if the lock may have been lost before.
    pub fn unlock(self) -> Result<(), Error> {
        self.check().and(self.lease.revoke())
    }
}

/// Revokes a lease, at the latest when it is dropped.
#[derive(Debug)]
struct RevokeLeaseOnDrop {
    id: LeaseId,
    ttl: Duration,
    /// Taken by the revocation.
    link: Option<UnixSocketNodeLink>,
}

impl RevokeLeaseOnDrop {
    fn revoke(&mut self) -> Result<(), Error> {
        let Some(mut link) = self.link.take() else { return Ok(()) };
        let deadline = link.deadline().min(Deadline::after(self.ttl));
        link.run::<Revoked>(link.lasting_attempts(lease::revoke(self.id), deadline)).map(drop)
    }
}

impl Drop for RevokeLeaseOnDrop {
    fn drop(&mut self) {
        let _ = self.revoke(); // Else it expires.
    }
}

/// A lease and its connection.
struct KeepAliveThread {
    link: UnixSocketNodeLink,
    keep_alive: KeepAlive,
}

pub(super) fn grant(link: UnixSocketNodeLink, ttl: Duration) -> Result<Lease, Error> {
    let (renewer, owner) = KeepAliveThread::grant(link, ttl)?;
    renewer.spawn(owner)
}

pub(super) fn acquire(link: &UnixSocketNodeLink, lock: &Lock) -> Result<LockGuard, Error> {
    let give_up_at = lock.give_up_at(link.policy());
    loop {
        let (mut renewer, owner) = match KeepAliveThread::grant(link.another(), lock.ttl) {
            Ok(granted) => granted,
            Err(error) => {
                thread::sleep(lease::pause_after(error, give_up_at, link.policy())?);
                continue;
            }
        };
        match renewer.wait_for_grant(lock.claim(owner.id, give_up_at, link.policy())?) {
            Ok(token) => return Ok(LockGuard { lease: renewer.spawn(owner)?, token }),
            // An outage has ended the lease: join the queue again.
            Err(error) if error.is_lease_over() => {}
            Err(error) => return Err(error),
        }
    }
}

impl KeepAliveThread {
    fn grant(
        mut link: UnixSocketNodeLink,
        ttl: Duration,
    ) -> Result<(Self, RevokeLeaseOnDrop), Error> {
        let sent = Clock::Boot.now();
        let (granted, _) = link.run(link.lasting_attempts(lease::grant(ttl), link.deadline()))?;
        let keep_alive = KeepAlive::new(sent, &result(granted), link.policy());
        let owner = RevokeLeaseOnDrop { id: keep_alive.lease(), ttl, link: Some(link.another()) };
        Ok((Self { link, keep_alive }, owner))
    }

    fn turn(&mut self) -> Result<(), Error> {
        while self.link.turn(&mut self.keep_alive, Clock::Boot)?.is_some() {}
        Ok(())
    }

    fn wait_for_grant(&mut self, mut claim: Claim) -> Result<u64, Error> {
        let mut link = self.link.another();
        let mut reconnects = 0;
        loop {
            self.turn()?;
            if reconnects != self.keep_alive.reconnects() {
                link = self.link.another();
                reconnects = self.keep_alive.reconnects();
                claim.on_moved(Clock::Boot.now());
            }
            if let Some(claimed) = link.turn(&mut claim, Clock::Boot)? {
                return Ok(claimed.token);
            }
            let wake_at = claim.wake_at().into_iter().chain(self.keep_alive.wake_at()).min();
            wait_for([self.link.as_fd(), link.as_fd()], wake_at.map(|at| Clock::Boot.instant(at)));
        }
    }

    /// Renews the lease until enough of it is left, and then leaves it to a thread.
    fn spawn(mut self, mut owner: RevokeLeaseOnDrop) -> Result<Lease, Error> {
        let deadline = self.link.deadline();
        while self.turn().map(|()| !self.keep_alive.is_fresh(Clock::Boot.now()))? {
            if deadline.remaining().is_zero() {
                return Err(not_renewed());
            }
            wait_for(
                [self.link.as_fd()],
                self.keep_alive.wake_at().map(|at| Clock::Boot.instant(at)),
            );
        }
        owner.link = Some(self.link.another());
        let shared = Arc::new((Mutex::new(LeaseValidity::of(&self.keep_alive)), Condvar::new()));
        let failed = |error: io::Error| {
            Error::new(ErrorKind::Configuration, format!("can't renew the lease: {error}"))
        };
        let (stop, stopped) = UnixStream::pair().map_err(failed)?;
        let theirs = Arc::clone(&shared);
        stopped.set_nonblocking(true).map_err(failed)?;
        let thread = thread::Builder::new().name("distdb-lease".to_owned());
        thread.spawn(move || self.renew(&theirs, &stopped)).map_err(failed)?;
        Ok(Lease { owner, shared, _stop: stop })
    }

    fn renew(
        mut self,
        (validity, changed): &(Mutex<LeaseValidity>, Condvar),
        mut stopped: &UnixStream,
    ) {
        while io::Read::read(&mut stopped, &mut [0]).is_err() {
            let deadline = self.turn().map(|()| self.keep_alive.deadline());
            if !lock(validity).update(deadline) {
                return changed.notify_all();
            }
            let wake_at = self.keep_alive.wake_at().map(|at| Clock::Boot.instant(at));
            wait_for([self.link.as_fd(), Some(stopped.as_fd())], wake_at);
        }
    }
}
