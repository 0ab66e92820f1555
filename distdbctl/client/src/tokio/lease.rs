//! Leases that a task renews, and the locks that are held under them.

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

/// A lease that renews itself. Dropping it revokes it in the background, which removes its keys.
///
/// If the runtime ends first, as at the end of `main`, its shutdown waits for the revocation, up to
/// the client's timeout, unless no daemon runs. So does a drop outside a runtime.
/// `std::process::exit` does not wait, so call [`Lease::revoke`] before it.
#[derive(Debug)]
#[must_use = "the lease is revoked when this is dropped"]
pub struct Lease {
    owner: RevokeLeaseOnDrop,
    /// The task ends when this is dropped.
    validity: watch::Receiver<LeaseValidity>,
}

impl Lease {
    /// The id, for `Put::lease`.
    pub fn id(&self) -> LeaseId {
        self.owner.id
    }

    /// How long the lease certainly lasts, even if no further renewal succeeds. Once this has
    /// failed, the lease is lost for good.
    pub fn remaining(&self) -> Result<Duration, Error> {
        self.validity.borrow().remaining()
    }

    /// Waits until the lease is lost, and returns why. It is cancel safe.
    pub async fn lost(&self) -> Error {
        let mut validity = self.validity.clone();
        loop {
            let look = match validity.borrow_and_update().next_look() {
                Ok(look) => look,
                Err(error) => return error,
            };
            if let Ok(Err(_)) = timeout(look, validity.changed()).await {
                tokio::time::sleep(look).await; // The task is gone, and the lease runs out.
            }
        }
    }

    /// Ends the lease now. If that fails, it expires by itself.
    pub async fn revoke(mut self) -> Result<(), Error> {
        let outcome = revoke(self.owner.client.clone(), self.owner.id).await;
        self.owner.is_revoked = true;
        outcome
    }
}

/// A lock that is held. Dropping it releases the lock, as dropping a [`Lease`] revokes that.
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

    /// Waits until the lock is lost, and returns why. It is cancel safe.
    pub async fn lost(&self) -> Error {
        self.lease.lost().await
    }

    /// Releases the lock. It fails if the lock may have been lost before.
    pub async fn unlock(self) -> Result<(), Error> {
        self.check().and(self.lease.revoke().await)
    }
}

/// Revokes a lease when it is dropped.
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

/// The revocation of a dropped lease. A runtime that ends drops its tasks, so this blocks instead
/// if it is dropped before it is done.
struct PendingLeaseRevocation {
    id: LeaseId,
    client: Client,
    is_done: bool,
}

impl PendingLeaseRevocation {
    async fn run(mut self) {
        let _ = revoke(self.client.clone(), self.id).await; // Else it expires.
        self.is_done = true;
    }
}

impl Drop for PendingLeaseRevocation {
    fn drop(&mut self) {
        let Client { pool, policy, .. } = &self.client;
        if self.is_done || lock(&pool.given_up).is_some_and(|it| !it.remaining().is_zero()) {
            return;
        }
        let mut link = pool.config.link();
        let deadline = Deadline::after(policy.timeout);
        if link.connect(Awaits::Nobody, deadline).is_err() {
            return;
        }
        let outcome = link.run::<Revoked>(link.lasting_attempts(lease::revoke(self.id), deadline));
        if outcome.is_err_and(|error| !error.is_lease_over()) {
            *lock(&pool.given_up) = Some(Deadline::after(policy.timeout));
        }
    }
}

async fn revoke(client: Client, id: LeaseId) -> Result<(), Error> {
    client.request::<Revoked>(lease::revoke(id)).await.map(drop)
}

/// A lease and its connection.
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
            // An outage has ended the lease: join the queue again.
            Err(error) if error.is_lease_over() => {}
            Err(error) => {
                // At once, so that the caller's next claim does not queue behind this one.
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

    /// Renews the lease until enough of it is left, and then leaves it to a task.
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
