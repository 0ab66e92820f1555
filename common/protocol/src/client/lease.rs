//! Keeps a lease alive, and tracks how long it is known to be valid.
//!
//! The leader expires a lease one TTL after it received the last keep-alive, and it can't have
//! received a keep-alive before the client sent it. So however late the answers are, the lease is
//! valid for one TTL after a confirmed keep-alive was sent. The client relies on only nine tenths
//! of that time, to allow for clock drift and for the time that it needs to stop its work.
//!
//! The driver's clock must keep running while the computer is suspended.
//!
//! *Not done*: a leader whose clock runs more than 10% faster than the client's is not tolerated.

use std::collections::VecDeque;
use std::time::Duration;

use crate::client::{Error, Machine, Output, Policy, decode};
use crate::identity::LeaseId;
use crate::ops::Id;
use crate::ops::failure::{ErrorCode, Failure};
use crate::ops::locks::NamedLease;
use crate::ops::reply::Lease;
use crate::ops::request::{Call, Request};
use crate::time::Time;

/// A [`Machine`] that renews a lease three times per TTL. It fails when a node reports that the
/// lease has ended.
#[derive(Debug)]
pub struct KeepAlive {
    lease: LeaseId,
    ttl: Duration,
    policy: Policy,
    /// When the client sent the latest keep-alive that a node has confirmed. The lease's TTL counts
    /// from this time.
    confirmed: Time,
    /// The request id and send time of the keep-alive that is still unanswered.
    pending: Option<(u64, Time)>,
    /// When to send the next keep-alive.
    next_at: Time,
    last_request_id: u64,
    reconnects: u64,
    denial: Option<Error>,
    outputs: VecDeque<Output<Renewed>>,
}

/// The event that [`KeepAlive`] reports when a node has confirmed a keep-alive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Renewed;

impl KeepAlive {
    /// Starts renewing the lease `granted`. The first TTL counts from `sent`, which must be the
    /// time when the client first sent the request for the lease, before any retries.
    pub fn new(sent: Time, granted: &Lease, policy: Policy) -> Self {
        Self::of(granted.lease, Duration::from_millis(granted.ttl_ms), sent, policy)
    }

    pub(super) fn of(lease: LeaseId, ttl: Duration, sent: Time, policy: Policy) -> Self {
        let confirmed = sent;
        let next_at = sent + ttl / 3;
        Self {
            lease,
            ttl,
            policy,
            confirmed,
            pending: None,
            next_at,
            last_request_id: 0,
            reconnects: 0,
            denial: None,
            outputs: VecDeque::new(),
        }
    }

    /// The lease's id.
    pub fn lease(&self) -> LeaseId {
        self.lease
    }

    /// How long the lease lasts after each renewal.
    pub fn ttl(&self) -> Duration {
        self.ttl
    }

    /// Returns the time until which the holder may rely on the lease: the send time of the last
    /// confirmed keep-alive, plus 90% of the TTL. The other 10% is a margin for clock drift and for
    /// stopping the holder's work.
    pub fn deadline(&self) -> Time {
        self.confirmed + self.ttl.mul_f64(0.9)
    }

    /// Returns when to tell the lease's holder to stop its work, because the lease has not been
    /// renewed. This leaves the holder time to stop before [`Self::deadline`].
    pub fn warn_at(&self) -> Time {
        self.confirmed + self.ttl.mul_f64(0.75)
    }

    /// Returns whether more than half of the lease's TTL is left, so that its holder may start new
    /// work.
    pub fn is_fresh(&self, now: Time) -> bool {
        now.since(self.confirmed) < self.ttl / 2
    }

    /// Returns how many times the client has closed its connection because a keep-alive failed or
    /// timed out.
    pub fn reconnects(&self) -> u64 {
        self.reconnects
    }

    /// Returns the latest "permission denied" error of a keep-alive, or `None` if none was denied
    /// since the last renewal. The client keeps trying until the lease's deadline, because the
    /// permission may be restored.
    #[doc(hidden)]
    pub fn denial(&self) -> Option<&Error> {
        self.denial.as_ref()
    }

    /// Returns the timeout for a keep-alive sent at `sent`. It is normally a third of the TTL, so
    /// that the client can try another node before the lease expires.
    ///
    /// Once a whole TTL has passed without a renewal, it is too late for that. The timeout is then
    /// a whole TTL, which gives a slow cluster a chance to answer.
    fn timeout_of(&self, sent: Time) -> Duration {
        if sent >= self.confirmed + self.ttl { self.ttl } else { self.ttl / 3 }
    }

    fn reconnect_at(&mut self, next_at: Time) {
        self.outputs.push_back(Output::Disconnect);
        self.reconnects += 1;
        self.pending = None;
        self.next_at = next_at;
    }
}

impl Machine for KeepAlive {
    type Event = Renewed;

    fn on_line(&mut self, now: Time, line: &[u8]) -> Result<(), Error> {
        let reply = match decode::reply::<Lease>(line) {
            Ok(reply) => reply,
            Err(error) => return self.on_error(now, error),
        };
        if let Some((_, sent)) = self.pending.take_if(|(id, _)| reply.id == Some(Id::Unsigned(*id)))
        {
            self.confirmed = self.confirmed.max(sent);
            self.next_at = sent + self.ttl / 3;
            self.denial = None;
            self.outputs.push_back(Output::Event(Renewed));
        }
        Ok(())
    }

    fn on_error(&mut self, now: Time, error: Error) -> Result<(), Error> {
        if error.is_lease_over() {
            return Err(error);
        }
        let pause = self.policy.pause_after(now, &error).min(self.ttl / 6);
        if error.code() == Some(ErrorCode::Denied) {
            if now >= self.warn_at() && now + pause * 2 >= self.deadline() {
                let message = format!("the lease could not be renewed: {}", error.message());
                return Err(Failure::new(ErrorCode::LeaseLost, message).into());
            }
            self.denial = Some(error);
        }
        self.reconnect_at(now + pause);
        Ok(())
    }

    fn on_idle(&mut self, now: Time) -> Result<(), Error> {
        if self.pending.is_some_and(|(_, sent)| now.since(sent) >= self.timeout_of(sent)) {
            // The keep-alive has timed out. The lease may still be valid and only the connection
            // broken, so reconnect.
            self.reconnect_at(now);
        }
        if self.pending.is_none() && now >= self.next_at {
            self.last_request_id += 1;
            self.pending = Some((self.last_request_id, now));
            let id = Some(Id::Unsigned(self.last_request_id));
            let timeout = Some(self.timeout_of(now));
            let call = Call::new(Request::LeaseKeepAlive(NamedLease::new(self.lease)));
            // Allow no time (`Duration::ZERO`) for connecting and sending. A live node accepts a
            // connection at once, and waiting for an unresponsive one would block the client's
            // event loop.
            let call = Box::new(Call { id, timeout, ..call });
            self.outputs.push_back(Output::Send(call, Duration::ZERO));
        }
        Ok(())
    }

    fn output(&mut self) -> Option<Output<Renewed>> {
        self.outputs.pop_front()
    }

    fn wake_at(&self) -> Option<Time> {
        Some(self.pending.map_or(self.next_at, |(_, sent)| sent + self.timeout_of(sent)))
    }
}

/// Tracks how long the holder of a lease may still rely on the lease.
///
/// Invariant: once the lease is lost, it stays lost.
#[derive(Debug, Clone)]
pub struct Validity(Result<Time, Error>);

impl Validity {
    /// Starts tracking the lease that `keep_alive` renews. The lease counts as valid until the
    /// current deadline of `keep_alive`.
    pub fn of(keep_alive: &KeepAlive) -> Self {
        Self(Ok(keep_alive.deadline()))
    }

    /// Returns how much longer the lease is certain to be valid, or the reason why it is lost.
    pub fn remaining(&self, now: Time) -> Result<Duration, Error> {
        let remaining = self.0.clone()?.since(now);
        if remaining.is_zero() { Err(not_renewed()) } else { Ok(remaining) }
    }

    /// Extends the lease's validity to `deadline`, or marks the lease as lost if `deadline` is an
    /// error. A lease that has already expired or been lost stays lost. Returns whether the lease
    /// is still held.
    pub fn update(&mut self, now: Time, deadline: Result<Time, Error>) -> bool {
        self.0 = self.remaining(now).and(deadline);
        self.0.is_ok()
    }
}

/// Returns the error for a lease whose deadline has passed without a renewal.
pub fn not_renewed() -> Error {
    Failure::new(ErrorCode::LeaseLost, "the lease could not be renewed in time").into()
}
