//! Acquires a lock under a new lease, or only the lease.
//!
//! 1. The client asks for a lease.
//! 2. It claims the lock on a second connection, because a node answers a claim only when the lock
//!    is granted. The first connection renews the lease meanwhile.
//! 3. If the renewals move to another node, the claim follows them.
//! 4. Once the lock is granted, the client waits until more than half of the lease is left.
//! 5. If the lease ends before that, as during an outage or a pause of the process, the client
//!    begins again at the end of the lock's queue.
//!
//! The driver takes each [`Acquire::step`], and runs the two [`Machine`]s of [`Acquire::machines`]
//! on their connections. If it gives up, or after an error, it revokes the current lease, which
//! also withdraws the claim.
//!
//! # Invariants
//!
//! - [`Event::Held`] is reported only with more than half of the lease's TTL left.
//! - A lease's TTL counts from before its request was first sent.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::time::Duration;

use crate::client::lease::{KeepAlive, not_renewed};
use crate::client::lock::{self, Claim, LockSpec};
use crate::client::{Error, ErrorKind, Machine, Patience, Policy};
use crate::identity::LeaseId;
use crate::ops::failure::{ErrorCode, Failure};
use crate::ops::locks::LeaseGrant;
use crate::ops::reply::{Claimed, Lease};
use crate::ops::request::{Call, Request};
use crate::time::{Time, millis};

/// The least time allowed for granting a lease, however short the wait for the lock is.
const GRANT_MIN: Duration = Duration::from_secs(1);

/// The state machine that acquires a lock or a lease. Its clock must keep running while the
/// computer is suspended.
#[derive(Debug)]
pub struct Acquire {
    lock: Option<LockSpec>,
    ttl: Duration,
    no_wait: bool,
    give_up_at: Option<Time>,
    /// Whether a failed request for a lease is repeated.
    outlasts_outages: bool,
    policy: Policy,
    /// When to request the next lease; once it is requested, when that happened.
    grant_at: Time,
    keep_alive: Option<KeepAlive>,
    claim: Option<Claim>,
    /// The [`KeepAlive::reconnects`] that the claim has followed.
    reconnects: u64,
    token: Option<u64>,
    /// Set while nothing but a renewal is missing.
    renewal: Option<RenewalWait>,
    steps: VecDeque<Step>,
}

/// The wait for a renewal that leaves enough of the lease to start work. It is limited, or else
/// slow renewals could make a client hold a lock for ever without using it.
#[derive(Debug, Clone, Copy)]
struct RenewalWait {
    give_up_at: Time,
    checked_at: Time,
}

/// What the driver of [`Acquire`] must do next.
#[derive(Debug, PartialEq)]
pub enum Step {
    /// Close the lease's connection, send this request with retries for at most this long, and pass
    /// the outcome to [`Acquire::on_grant`] before the next step.
    Grant(Box<Call>, Duration),
    /// Close the claim's connection, and open the next one to the node that renews the lease.
    Follow,
    /// Report the event to the application.
    Event(Event),
}

/// The progress of [`Acquire`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Event {
    /// This lease was granted. The claim is sent next.
    Leased(LeaseId),
    /// The lease has ended too early, and with it the position in the lock's queue.
    Lapsed,
    /// The lease is ready for use, and holds the lock with this fencing token, if a lock was
    /// wanted. Go on renewing it with [`Acquire::into_keep_alive`].
    Held(Option<u64>),
}

impl Acquire {
    /// Starts acquiring a lease without a lock. It fails if the request for the lease does.
    pub fn lease(now: Time, ttl: Duration, policy: Policy) -> Self {
        Self {
            lock: None,
            ttl,
            no_wait: false,
            give_up_at: None,
            outlasts_outages: false,
            policy,
            grant_at: now,
            keep_alive: None,
            claim: None,
            reconnects: 0,
            token: None,
            renewal: None,
            steps: VecDeque::new(),
        }
    }

    /// Starts from a `lease` that is granted already, by a request that was first sent at `sent`.
    /// What remains is to wait until enough of its `ttl` is left.
    pub fn granted(lease: LeaseId, ttl: Duration, sent: Time, policy: Policy) -> Self {
        Self {
            keep_alive: Some(KeepAlive::of(lease, ttl, sent, policy)),
            steps: [Step::Event(Event::Leased(lease))].into(),
            ..Self::lease(sent, ttl, policy)
        }
    }

    /// Starts acquiring `lock`, through outages, for at most `wait`. A wait of zero does not join
    /// the lock's queue, but allows one request timeout, because even a single attempt takes time.
    pub fn lock(
        now: Time,
        lock: LockSpec,
        ttl: Duration,
        wait: Option<Duration>,
        policy: Policy,
    ) -> Self {
        let no_wait = wait == Some(Duration::ZERO);
        let give_up_at = wait.map(|wait| now + if no_wait { policy.timeout } else { wait });
        let lease = Self::lease(now, ttl, policy);
        Self { lock: Some(lock), no_wait, give_up_at, outlasts_outages: true, ..lease }
    }

    /// Makes a failure to get the first lease final. Later outages are still waited out.
    #[must_use]
    pub fn failing_early(self) -> Self {
        Self { outlasts_outages: false, ..self }
    }

    /// Like [`Self::failing_early`], unless the user has given a `wait`. Only that says for how
    /// long to put up with an outage at the start, which may be a mistyped socket.
    #[must_use]
    pub fn failing_early_without(self, wait: Option<Duration>) -> Self {
        if wait.is_some_and(|wait| !wait.is_zero()) { self } else { self.failing_early() }
    }

    /// Returns the next step, or `None` if the driver must wait.
    pub fn step(&mut self, now: Time) -> Result<Option<Step>, Error> {
        if let Some(step) = self.steps.pop_front() {
            return Ok(Some(step));
        }
        let Some(keep_alive) = &self.keep_alive else {
            return Ok((now >= self.grant_at).then(|| self.grant(now)));
        };
        if let Some(claim) = &mut self.claim {
            if self.reconnects == keep_alive.reconnects() {
                return Ok(None);
            }
            self.reconnects = keep_alive.reconnects();
            claim.on_moved(now);
            return Ok(Some(Step::Follow));
        }
        if keep_alive.is_fresh(now) {
            return Ok(Some(Step::Event(Event::Held(self.token))));
        }
        // The driver checks three times per TTL. After a longer gap the process was paused, and the
        // cluster has had no chance to renew the lease, or to report its end.
        let unpaused = self.renewal.filter(|wait| now.since(wait.checked_at) <= self.ttl);
        let give_up_at =
            unpaused.map_or(now + self.ttl.max(self.policy.timeout), |wait| wait.give_up_at);
        self.renewal = Some(RenewalWait { give_up_at, checked_at: now });
        if now < give_up_at { Ok(None) } else { Err(not_renewed()) }
    }

    /// Handles the outcome of [`Step::Grant`].
    pub fn on_grant(&mut self, now: Time, outcome: Result<Lease, Error>) -> Result<(), Error> {
        let granted = match outcome {
            Ok(granted) => granted,
            Err(error) => return self.on_request_failed(now, error),
        };
        self.outlasts_outages = self.lock.is_some();
        self.keep_alive = Some(KeepAlive::new(self.grant_at, &granted, self.policy));
        self.claim = self.lock.as_ref().map(|lock| {
            Claim::new(now, lock.claim(granted.lease, self.no_wait), self.give_up_at, self.policy)
        });
        self.reconnects = 0;
        self.steps.extend([Step::Follow, Step::Event(Event::Leased(granted.lease))]);
        Ok(())
    }

    /// Returns the timeout of a request that precedes the claim, if it is sent at `now`.
    pub fn request_timeout(&self, now: Time) -> Duration {
        lease_timeout(now, self.give_up_at, self.policy)
    }

    /// Handles the failure of a request that precedes the claim. Returns the error unless it shows
    /// an outage that must be waited out; a lease is then requested after a pause.
    pub(super) fn on_request_failed(&mut self, now: Time, error: Error) -> Result<(), Error> {
        if !self.outlasts_outages {
            return Err(error);
        }
        self.grant_at = now + pause_before_lease(now, error, self.give_up_at, self.policy)?;
        Ok(())
    }

    /// Returns the machines to run on the lease's connection and on the claim's.
    pub fn machines(&mut self) -> (Option<&mut KeepAlive>, Option<&mut Claim>) {
        (self.keep_alive.as_mut(), self.claim.as_mut())
    }

    /// Handles the event of the [`Claim`].
    pub fn on_claimed(&mut self, claimed: &Claimed) {
        self.claim = None;
        self.token = Some(claimed.token);
    }

    /// Handles the failure of the [`KeepAlive`] or the [`Claim`]. Returns `error` if it is final.
    pub fn on_failure(&mut self, now: Time, error: Error) -> Result<(), Error> {
        if !error.is_lease_over() || self.lock.is_none() {
            return Err(error);
        }
        self.grant_at = now;
        self.keep_alive = None;
        self.claim = None;
        self.token = None;
        self.renewal = None;
        self.steps.push_back(Step::Event(Event::Lapsed));
        Ok(())
    }

    /// Returns when [`Self::step`] is due, even if the two machines report nothing.
    pub fn step_at(&self) -> Option<Time> {
        if self.keep_alive.is_none() {
            return Some(self.grant_at);
        }
        self.renewal.map(|wait| wait.give_up_at.min(wait.checked_at + self.ttl / 3))
    }

    /// Returns when [`Self::step`] or one of the two machines is due.
    pub fn wake_at(&self) -> Time {
        let renew_at = self.keep_alive.as_ref().and_then(KeepAlive::wake_at);
        let claim_at = self.claim.as_ref().and_then(Claim::wake_at);
        let timers = [self.step_at(), renew_at, claim_at].into_iter().flatten();
        timers.min().expect("a lease is requested or renewed")
    }

    /// Returns whether a claim waits for its answer.
    pub fn is_claiming(&self) -> bool {
        self.claim.is_some()
    }

    /// Returns the renewals of the current lease, if there is one.
    pub fn keep_alive(&self) -> Option<&KeepAlive> {
        self.keep_alive.as_ref()
    }

    /// Like [`Self::keep_alive`], for a driver that goes on without this state machine.
    pub fn into_keep_alive(self) -> Option<KeepAlive> {
        self.keep_alive
    }

    fn grant(&mut self, now: Time) -> Step {
        // The driver may repeat the request, so the node may start the lease at any time from now
        // on. The earliest of them never overestimates the time that is left.
        self.grant_at = now;
        let request = Request::LeaseGrant(LeaseGrant::new(millis(self.ttl)));
        let needs = self.lock.as_ref().map(|spec| lock::needs(&spec.name)).unwrap_or_default();
        Step::Grant(Box::new(Call::new(request).needing(needs)), self.request_timeout(now))
    }
}

/// Returns the timeout of one request for a lease, or for its first renewal. The lease's TTL counts
/// from the start of the request that succeeds, so one long request would use up much of it.
pub fn lease_timeout(now: Time, give_up_at: Option<Time>, policy: Policy) -> Duration {
    give_up_at.map_or(Duration::MAX, |at| at.since(now)).max(GRANT_MIN).min(policy.timeout)
}

/// Returns how long to pause after a request for a lease, or for its renewal, has failed with
/// `error`. Fails if the error is permanent, or if the pause would last until `give_up_at`.
///
/// The returned error never says that the request may have been applied: an unused lease expires.
pub fn pause_before_lease(
    now: Time,
    error: Error,
    give_up_at: Option<Time>,
    policy: Policy,
) -> Result<Duration, Error> {
    let error = if error.code() == Some(ErrorCode::LeaderLost) {
        Failure::new(ErrorCode::NoLeader, "the cluster has lost its leader").into()
    } else {
        let (kind, revision, details) = error.into_parts();
        Error::from_parts(kind, revision, Failure { applied: None, ..details })
    };
    let pause = policy.pause_after(now, &error);
    let is_mistyped = error.kind() == ErrorKind::UnknownNode;
    let is_late = give_up_at.is_some_and(|at| now + pause >= at);
    if is_mistyped || is_late || !policy.may_pass(&error, Patience::Lasting) {
        return Err(error);
    }
    Ok(pause)
}
