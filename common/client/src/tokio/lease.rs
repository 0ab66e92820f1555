//! Leases and locks for the tokio client. A background task renews each lease.

use std::time::Duration;

use distdb_protocol::client::Error;
use distdb_protocol::client::lease::KeepAlive;
use distdb_protocol::client::lock::Claim;
use distdb_protocol::client::retry::Awaits;
use distdb_protocol::identity::LeaseId;
use distdb_protocol::ops::reply::Revoked;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::lease::{self, LeaseValidity, Lock, not_renewed};
use crate::raw::{Clock, Deadline};
use crate::shared_methods::{lock, result};
use crate::tokio::{Client, Link};

/// A lease that is renewed in the background, created by [`Client::lease`].
///
/// Dropping a `Lease` revokes it in the background, which removes the keys that are attached to it.
///
/// If the runtime shuts down before that is done, as at the end of `main`, the shutdown blocks
/// until the lease is revoked. Dropping a `Lease` outside a runtime blocks too. Both wait at most
/// for the client's timeout, and not at all if no daemon runs.
///
/// `std::process::exit` does not wait for the revocation, so call [`Lease::revoke`] first.
#[derive(Debug)]
#[must_use = "the lease is revoked when this is dropped"]
pub struct Lease {
    owner: RevokeLeaseOnDrop,
    /// Updates from the task that renews the lease. Dropping this receiver stops that task.
    validity: watch::Receiver<LeaseValidity>,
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
        self.validity.borrow().remaining()
    }

    /// Waits until the lease is lost, and returns the reason.
    ///
    /// This method is cancel safe.
    pub async fn lost(&self) -> Error {
        let mut validity = self.validity.clone();
        loop {
            let check_in = match validity.borrow_and_update().next_check_in() {
                Ok(check_in) => check_in,
                Err(error) => return error,
            };
            if let Ok(Err(_)) = timeout(check_in, validity.changed()).await {
                // The channel is closed, so the task that renews the lease has ended. No update
                // will come: sleep, and then check whether the lease has expired.
                tokio::time::sleep(check_in).await;
            }
        }
    }

    /// Revokes the lease, which removes the keys that are attached to it.
    ///
    /// If the request fails, the lease is no longer renewed, and expires by itself.
    pub async fn revoke(mut self) -> Result<(), Error> {
        let outcome = revoke(self.owner.client.clone(), self.owner.id).await;
        self.owner.is_revoked = true;
        outcome
    }
}

/// A guard that holds a cluster-wide lock, created by [`Client::lock`].
///
/// Dropping the guard releases the lock in the background, by revoking its [`Lease`].
///
/// A process can be paused at any time, even right after [`LockGuard::check`], and lose the lock
/// meanwhile. So pass [`LockGuard::token`] to the resource that the lock protects, and let the
/// resource refuse tokens that are older than the newest it has seen.
///
/// If another client revokes the lock's lease, the guard notices at the next renewal. If another
/// client releases the lock with the operation `unlock`, the guard does not notice, and only the
/// fencing token protects the resource.
#[derive(Debug)]
#[must_use = "the lock is released when this is dropped"]
pub struct LockGuard {
    lease: Lease,
    token: u64,
}

impl LockGuard {
    /// Returns the fencing token. Each later holder of the lock gets a higher token.
    pub fn token(&self) -> u64 {
        self.token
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

    /// Waits until the lock is lost, and returns the reason.
    ///
    /// This method is cancel safe.
    pub async fn lost(&self) -> Error {
        self.lease.lost().await
    }

    /// Releases the lock.
    ///
    /// # Errors
    ///
    /// Fails if the lock may have been lost before this call, or if the request to release it
    /// fails.
    pub async fn unlock(self) -> Result<(), Error> {
        self.check().and(self.lease.revoke().await)
    }
}

#[derive(Debug)]
struct RevokeLeaseOnDrop {
    id: LeaseId,
    client: Client,
    is_revoked: bool,
}

impl Drop for RevokeLeaseOnDrop {
    fn drop(&mut self) {
        if self.is_revoked {
            return;
        }
        let revocation =
            PendingLeaseRevocation { id: self.id, client: self.client.clone(), is_done: false };
        match Handle::try_current() {
            Ok(runtime) => drop(runtime.spawn(revocation.run())),
            Err(_) => drop(revocation),
        }
    }
}

/// The revocation of a lease whose handle was dropped. It normally runs as a tokio task. If the
/// runtime shuts down and drops that task unfinished, this type's `Drop` revokes the lease with a
/// blocking request.
struct PendingLeaseRevocation {
    id: LeaseId,
    client: Client,
    is_done: bool,
}

impl PendingLeaseRevocation {
    async fn run(mut self) {
        // If the revocation fails, the lease expires by itself.
        let _ = revoke(self.client.clone(), self.id).await;
        self.is_done = true;
    }
}

impl Drop for PendingLeaseRevocation {
    fn drop(&mut self) {
        let Client { pool, policy, .. } = &self.client;
        if self.is_done
            || lock(&pool.skip_revocations_until).is_some_and(|until| !until.remaining().is_zero())
        {
            return;
        }
        let mut link = pool.config.link();
        let deadline = Deadline::after(policy.timeout);
        if link.connect(Awaits::Nobody, deadline).is_err() {
            return;
        }
        let outcome = link.run::<Revoked>(link.lasting_attempts(lease::revoke(self.id), deadline));
        if outcome.is_err_and(|error| !error.is_lease_over()) {
            *lock(&pool.skip_revocations_until) = Some(Deadline::after(policy.timeout));
        }
    }
}

async fn revoke(client: Client, id: LeaseId) -> Result<(), Error> {
    client.request::<Revoked>(lease::revoke(id)).await.map(drop)
}

/// Keeps a lease alive by renewing it over a dedicated connection. It runs in the caller's task
/// until [`Self::spawn`] moves it to a background task.
struct KeepAliveTask {
    link: Link,
    keep_alive: KeepAlive,
}

pub(super) async fn grant(client: &Client, ttl: Duration) -> Result<Lease, Error> {
    let (renewer, owner) = KeepAliveTask::grant(client, ttl).await?;
    renewer.spawn(owner).await
}

pub(super) async fn acquire(client: &Client, lock: &Lock) -> Result<LockGuard, Error> {
    let give_up_at = lock.give_up_at(client.policy);
    loop {
        let (mut renewer, owner) = match KeepAliveTask::grant(client, lock.ttl).await {
            Ok(granted) => granted,
            Err(error) => {
                tokio::time::sleep(lease::pause_after(error, give_up_at, client.policy)?).await;
                continue;
            }
        };
        match renewer.wait_for_grant(lock.claim(owner.id, give_up_at, client.policy)?).await {
            Ok(token) => return Ok(LockGuard { lease: renewer.spawn(owner).await?, token }),
            // The lease expired during an outage. Queue for the lock again with a new lease.
            Err(error) if error.is_lease_over() => {}
            Err(error) => {
                // Revoking the lease removes this failed attempt from the lock's queue. Do that
                // before returning, or the caller's next attempt would wait behind this one.
                let mut owner = owner;
                owner.is_revoked = revoke(client.clone(), owner.id).await.is_ok();
                return Err(error);
            }
        }
    }
}

impl KeepAliveTask {
    async fn grant(client: &Client, ttl: Duration) -> Result<(Self, RevokeLeaseOnDrop), Error> {
        let sent = Clock::Boot.now();
        let (granted, _) = client.request(lease::grant(ttl)).await?;
        let keep_alive = KeepAlive::new(sent, &result(granted), client.policy);
        let owner =
            RevokeLeaseOnDrop { id: keep_alive.lease(), client: client.clone(), is_revoked: false };
        Ok((Self { link: client.link(), keep_alive }, owner))
    }

    async fn wait_for_grant(&mut self, mut claim: Claim) -> Result<u64, Error> {
        let mut link = self.link.another();
        let mut reconnects = 0;
        loop {
            tokio::select! {
                claimed = link.next(&mut claim, Clock::Boot) => return Ok(claimed?.token),
                renewed = self.link.next(&mut self.keep_alive, Clock::Boot) => {
                    renewed?;
                }
            }
            if reconnects != self.keep_alive.reconnects() {
                link = self.link.another();
                reconnects = self.keep_alive.reconnects();
                claim.on_moved(Clock::Boot.now());
            }
        }
    }

    /// Starts the background task that renews the lease, and returns the [`Lease`]. First it renews
    /// the lease, if necessary, until more than half of the TTL is left.
    async fn spawn(mut self, owner: RevokeLeaseOnDrop) -> Result<Lease, Error> {
        let freshen = async {
            while !self.keep_alive.is_fresh(Clock::Boot.now()) {
                self.link.next(&mut self.keep_alive, Clock::Boot).await?;
            }
            Ok::<(), Error>(())
        };
        timeout(owner.client.policy.timeout, freshen).await.map_err(|_| not_renewed())??;
        let (sender, validity) = watch::channel(LeaseValidity::of(&self.keep_alive));
        tokio::spawn(self.renew(sender));
        Ok(Lease { owner, validity })
    }

    async fn renew(mut self, validity: watch::Sender<LeaseValidity>) {
        let mut lasts = true;
        while lasts {
            let renewed = tokio::select! {
                renewed = self.link.next(&mut self.keep_alive, Clock::Boot) => renewed,
                () = validity.closed() => return,
            };
            let deadline = renewed.map(|_| self.keep_alive.deadline());
            validity.send_modify(|validity| lasts = validity.update(deadline));
        }
    }
}
