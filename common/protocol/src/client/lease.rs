//! Keeps a lease alive, and tracks how long it is known to be valid.
//!
//! The leader expires a lease one TTL after it received the last keep-alive, which was no earlier
//! than the client sent it. So however late the answers are, the lease is valid for one TTL after a
//! confirmed keep-alive was sent. The client uses nine tenths of that time, to allow for clock
//! drift and for the time that it takes to stop working.
//!
//! The driver's clock must keep running while the machine is suspended.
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

/// Renews a lease three times in each TTL. It fails when a node says that the lease has ended.
#[derive(Debug)]
pub struct KeepAlive {
    lease: LeaseId,
    ttl: Duration,
    policy: Policy,
    /// When the last keep-alive that was confirmed was sent.
    confirmed: Time,
    /// The keep-alive whose answer has not come: its number, and when it was sent.
    pending: Option<(u64, Time)>,
    /// When the next is due.
    next_at: Time,
    count: u64,
    reconnects: u64,
    denial: Option<Error>,
    outputs: VecDeque<Output<Renewed>>,
}

/// A keep-alive was confirmed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Renewed;

impl KeepAlive {
    /// For a lease that was `granted` in answer to a request whose first attempt was `sent` then.
    pub fn new(sent: Time, granted: &Lease, policy: Policy) -> Self {
        let lease = granted.lease;
        let ttl = Duration::from_millis(granted.ttl_ms);
        let confirmed = sent;
        let next_at = sent + ttl / 3;
        Self {
            lease,
            ttl,
            policy,
            confirmed,
            pending: None,
            next_at,
            count: 0,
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

    /// Until when the lease is certainly ours.
    pub fn deadline(&self) -> Time {
        self.confirmed + self.ttl.mul_f64(0.9)
    }

    /// When to ask the work to stop, so that it has stopped by the deadline.
    pub fn warn_at(&self) -> Time {
        self.confirmed + self.ttl.mul_f64(0.75)
    }

    /// Whether enough of the lease is left to begin something.
    pub fn is_fresh(&self, now: Time) -> bool {
        now.since(self.confirmed) < self.ttl / 2
    }

    /// How often a connection was given up because its node seemed to have failed.
    pub fn reconnects(&self) -> u64 {
        self.reconnects
    }

    /// Why a keep-alive was denied since the last confirmed one. They go on until the deadline,
    /// because the permission may be granted again.
    #[doc(hidden)]
    pub fn denial(&self) -> Option<&Error> {
        self.denial.as_ref()
    }

    /// How long a keep-alive may take. If none was confirmed for a whole TTL, haste saves nothing,
    /// and the cluster may only be slow.
    fn timeout_of(&self, sent: Time) -> Duration {
        if sent >= self.confirmed + self.ttl { self.ttl } else { self.ttl / 3 }
    }

    fn leave(&mut self, next_at: Time) {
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
        if let Some((_, sent)) = self.pending.take_if(|it| reply.id == Some(Id::Unsigned(it.0))) {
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
        self.leave(now + pause);
        Ok(())
    }

    fn on_idle(&mut self, now: Time) -> Result<(), Error> {
        if self.pending.is_some_and(|(_, sent)| now.since(sent) >= self.timeout_of(sent)) {
            // The connection is in doubt; the lease may be intact.
            self.leave(now);
        }
        if self.pending.is_none() && now >= self.next_at {
            self.count += 1;
            self.pending = Some((self.count, now));
            let id = Some(Id::Unsigned(self.count));
            let timeout = Some(self.timeout_of(now));
            let call = Call::new(Request::LeaseKeepAlive(NamedLease::new(self.lease)));
            // Nothing else is done meanwhile, and a live node accepts a connection at once.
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

/// What the holder of a lease may believe. Invariant: once the lease is lost, it stays lost.
#[derive(Debug, Clone)]
pub struct Validity(Result<Time, Error>);

impl Validity {
    /// Lasts until the present deadline of `keep_alive`.
    pub fn of(keep_alive: &KeepAlive) -> Self {
        Self(Ok(keep_alive.deadline()))
    }

    /// How long the lease is certainly ours.
    pub fn remaining(&self, now: Time) -> Result<Duration, Error> {
        let remaining = self.0.clone()?.since(now);
        if remaining.is_zero() { Err(not_renewed()) } else { Ok(remaining) }
    }

    /// Takes the new deadline, or the reason why there is none. Returns whether the lease lasts.
    pub fn update(&mut self, now: Time, deadline: Result<Time, Error>) -> bool {
        self.0 = self.remaining(now).and(deadline);
        self.0.is_ok()
    }
}

/// The error of a lease whose deadline has passed.
pub fn not_renewed() -> Error {
    Failure::new(ErrorCode::LeaseLost, "the lease could not be renewed in time").into()
}
