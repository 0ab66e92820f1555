//! Leases and locks for the tokio client. A background task renews each lease, on a connection
//! that all leases of the client share.

use std::time::Duration;

use distdb_protocol::client::acquire::{Acquire, Event, Step};
use distdb_protocol::client::lease::KeepAlive;
use distdb_protocol::client::{Error, Machine};
use distdb_protocol::identity::LeaseId;
use distdb_protocol::ops::fences::Fences;
use distdb_protocol::ops::reply::{self, Revoked};
use distdb_protocol::ops::request::Call;
use distdb_protocol::time::Time;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::lease::{self, LeaseValidity, Lock};
use crate::raw::Clock;
use crate::shared_methods::result;
use crate::tokio::Client;
use crate::tokio::cleanup::clean_up;
use crate::tokio::shared_link::{Purpose, SharedLink};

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
    pub async fn revoke(self) -> Result<(), Error> {
        let outcome = revoke(self.owner.client.clone(), self.owner.id).await;
        self.forget();
        outcome
    }

    /// Starts renewing the lease `id`, which the cluster has granted for `ttl`. `sent` is the time
    /// of [`Clock::Boot`] at which the granting request was first sent, before any retries.
    ///
    /// This returns without a request or a suspension, unless half of the TTL has passed already.
    /// It then waits for a renewal. If that fails, or the future is dropped, the lease is revoked.
    pub(super) async fn adopt(
        client: &Client,
        id: LeaseId,
        ttl: Duration,
        sent: Time,
    ) -> Result<Self, Error> {
        hold(client, Acquire::granted(id, ttl, sent, client.policy)).await.map(|(lease, _)| lease)
    }

    /// Stops renewing the lease without revoking it. It expires, unless another request ends it.
    #[doc(hidden)]
    pub fn forget(mut self) {
        self.owner.is_revoked = true;
    }

    /// Stops renewing the lease, and returns the request that the caller must send to revoke it.
    pub(super) fn into_revocation(self) -> Call {
        let revocation = lease::revoke(self.owner.id);
        self.forget();
        revocation
    }
}

/// A guard that holds a cluster-wide lock, created by [`Client::lock`].
///
/// Dropping the guard releases the lock in the background, by revoking its [`Lease`].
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
    /// Fails if the lock may have been lost before this call. If only the request to release
    /// it fails, this succeeds, and the lock is released when its lease expires.
    pub async fn unlock(self) -> Result<(), Error> {
        self.check().and(lease::release_outcome(self.lease.revoke().await))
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
        if !self.is_revoked {
            clean_up(&self.client, vec![lease::revoke(self.id)]);
        }
    }
}

async fn revoke(client: Client, id: LeaseId) -> Result<(), Error> {
    client.request::<Revoked>(lease::revoke(id)).await.map(drop)
}

pub(super) async fn grant(client: &Client, ttl: Duration) -> Result<Lease, Error> {
    let sent = Clock::Boot.now();
    let granted: reply::Lease = result(client.request(lease::grant(ttl)).await?.0);
    Lease::adopt(client, granted.lease, Duration::from_millis(granted.ttl_ms), sent).await
}

/// Returns the state machine for [`hold_lock`]. The limit on the wait for `lock` counts from now.
pub(super) fn prepare(client: &Client, lock: &Lock) -> Result<Acquire, Error> {
    lock.acquire(&client.pool.config, client.policy)
}

pub(super) async fn hold_lock(client: &Client, acquire: Acquire) -> Result<LockGuard, Error> {
    let (lease, token) = hold(client, acquire).await?;
    let token = token.expect("a lock was wanted");
    Ok(LockGuard { lease, token, client: client.fenced(Fences::of_token(token)) })
}

/// Runs `acquire` to its end. Returns the lease, and the token of its lock, if it has one.
async fn hold(client: &Client, mut acquire: Acquire) -> Result<(Lease, Option<u64>), Error> {
    let mut link = SharedLink::new(&client.pool, Purpose::Renewals);
    let mut claim_link = SharedLink::new(&client.pool, Purpose::Claim);
    let mut owner = None;
    let token = loop {
        match next_event(client, &mut acquire, &mut link, &mut claim_link).await {
            Ok(Event::Leased(id)) => {
                link.connect_early();
                owner = Some(RevokeLeaseOnDrop { id, client: client.clone(), is_revoked: false });
            }
            Ok(Event::Lapsed) => owner = None,
            Ok(Event::Held(token)) => break token,
            Err(error) => {
                // Revoking the lease removes this failed attempt from the lock's queue. Do that
                // before returning, or the caller's next attempt would wait behind this one.
                if let Some(owner) = &mut owner {
                    owner.is_revoked = revoke(client.clone(), owner.id).await.is_ok();
                }
                return Err(error);
            }
        }
    };
    let (owner, keep_alive) = owner.zip(acquire.into_keep_alive()).expect("a lease is held");
    let (sender, validity) = watch::channel(LeaseValidity::of(&keep_alive));
    tokio::spawn(renew(link, keep_alive, sender));
    Ok((Lease { owner, validity }, token))
}

async fn next_event(
    client: &Client,
    acquire: &mut Acquire,
    lease_link: &mut SharedLink,
    claim_link: &mut SharedLink,
) -> Result<Event, Error> {
    let clock = Clock::Boot;
    loop {
        match acquire.step(clock.now())? {
            Some(Step::Grant(call, timeout)) => {
                let granted = client.with_timeout(timeout).request(*call).await;
                *lease_link = SharedLink::new(&client.pool, Purpose::Renewals);
                *claim_link = SharedLink::new(&client.pool, Purpose::Claim);
                acquire.on_grant(clock.now(), granted.map(|(reply, _)| result(reply)))?;
            }
            Some(Step::Follow) => _ = claim_link.follow(lease_link),
            Some(Step::Event(event)) => return Ok(event),
            None => {
                let pause = acquire.step_at().map_or(Duration::MAX, |at| at.since(clock.now()));
                let (keep_alive, mut claim) = acquire.machines();
                // A failed claim moves on by itself. Bring it back after each renewal, because only
                // renewals show whether a node hangs.
                if let Some(claim) = &mut claim
                    && claim_link.follow(lease_link)
                {
                    claim.on_moved(clock.now());
                }
                let outcome = tokio::select! {
                    renewed = run(lease_link, keep_alive) => renewed.map(|_| None),
                    claimed = run(claim_link, claim) => claimed.map(Some),
                    () = tokio::time::sleep(pause) => Ok(None),
                };
                match outcome {
                    Ok(Some(claimed)) => acquire.on_claimed(&claimed),
                    Ok(None) => {}
                    Err(error) => acquire.on_failure(clock.now(), error)?,
                }
            }
        }
    }
}

/// Runs `machine` until its next event. Without a machine, this never returns.
async fn run<M: Machine>(
    link: &mut SharedLink,
    machine: Option<&mut M>,
) -> Result<M::Event, Error> {
    match machine {
        Some(machine) => link.next(machine).await,
        None => std::future::pending().await,
    }
}

/// Renews a lease until it is lost, or its [`Lease`] is dropped.
async fn renew(
    mut link: SharedLink,
    mut keep_alive: KeepAlive,
    validity: watch::Sender<LeaseValidity>,
) {
    let mut lasts = true;
    while lasts {
        let renewed = tokio::select! {
            renewed = link.next(&mut keep_alive) => renewed,
            () = validity.closed() => return,
        };
        let deadline = renewed.map(|_| keep_alive.deadline());
        validity.send_modify(|validity| lasts = validity.update(deadline));
    }
}
