//! A lease that is kept alive, and what is known of how long it lasts.
//!
//! A lease ends on the leader a TTL after it took the last keep-alive; it took that no sooner than
//! we sent it. So whatever the network does with the answers, what we hold by the lease is ours
//! until a TTL after the time at which we sent a keep-alive that was confirmed. Of that time we use
//! nine tenths: for clocks that differ in pace, and for the time that ending a process takes.
//!
//! *Not done*: a leader whose clock is more than a tenth faster than ours. No computer's is.

use std::os::fd::BorrowedFd;
use std::time::{Duration, Instant};

use common::identity::LeaseId;
use common::key::Key;
use common::ops::Id;
use common::ops::failure::{ErrorCode, Failure};
use common::ops::locks::{Claimant, LeaseGrant, NamedLease, Unlock};
use common::ops::reply::{Lease, Revoked, Unlocked};
use common::ops::request::{Call, Request};
use common::time::millis;
use serde::de::DeserializeOwned;

use crate::client::decode;
use crate::client::retry;
use crate::client::{Client, Deadline};
use crate::process::boottime::BootTime;
use crate::process::stage::guard::Deadlines;
use crate::process::waiting;
use crate::term::problem::Problem;

/// A live node accepts a connection at once.
const CONNECT_MAX: Duration = Duration::from_millis(100);

/// A lease, and who keeps it.
#[derive(Debug)]
pub(crate) struct Tenure {
    client: Client,
    pub(crate) lease: LeaseId,
    ttl: Duration,
    /// When the last keep-alive that was confirmed was sent.
    confirmed: BootTime,
    /// The keep-alive whose answer has not come: its number, and when it was sent.
    pending: Option<(u64, BootTime)>,
    /// When the next is due.
    next_at: BootTime,
    count: u64,
    /// How often the connection was given up.
    detours: u64,
}

impl Tenure {
    /// Begins a lease.
    pub(crate) fn begin(mut client: Client, ttl: Duration) -> Result<Self, Problem> {
        let request = Request::LeaseGrant(LeaseGrant::new(millis(ttl)));
        // Of several tries the last was heard; what is counted from the first is safe.
        let sent = BootTime::now();
        let reply: Lease = client.ask(&request)?;
        let ttl = Duration::from_millis(reply.ttl_ms);
        let (lease, next_at) = (reply.lease, sent + ttl / 3);
        let (confirmed, pending, count, detours) = (sent, None, 0, 0);
        Ok(Self { client, lease, ttl, confirmed, pending, next_at, count, detours })
    }

    /// Until when the lease is certainly ours.
    pub(crate) fn deadlines(&self) -> Deadlines {
        let (term_at, kill_at) = (self.ttl.mul_f64(0.75), self.ttl.mul_f64(0.9));
        Deadlines { term_at: self.confirmed + term_at, kill_at: self.confirmed + kill_at }
    }

    /// Whether there is enough of it left to begin something.
    pub(crate) fn is_fresh(&self) -> bool {
        BootTime::now() - self.confirmed < self.ttl / 2
    }

    /// Renews it until there is enough left to begin something: a request may have taken long.
    pub(crate) fn freshen(&mut self) -> Result<(), Problem> {
        let deadline = self.client.deadline();
        while self.turn().map(|_| !self.is_fresh())? {
            if deadline.remaining().is_zero() {
                return Err(not_renewed());
            }
            let wake_at = Instant::now() + self.wake_at().remaining();
            waiting::until_readable_by(self.as_fd(), Some(wake_at));
        }
        Ok(())
    }

    /// Stores the result of the work. This is tried for a TTL at least, or the work is done twice.
    pub(crate) fn conclude<R: DeserializeOwned>(&self, request: &Request) -> Result<R, Problem> {
        let reply = self.client.another().ask_until(request, self.patience())?;
        Ok(reply.result.expect("it is good news"))
    }

    /// The timeout from now on, or a TTL if that is longer.
    pub(crate) fn patience(&self) -> Deadline {
        Deadline::after(self.ttl.max(self.client.timeout()))
    }

    /// When there is something to do, even if nothing has come.
    pub(crate) fn wake_at(&self) -> BootTime {
        self.pending.map_or(self.next_at, |(_, sent)| sent + self.timeout_of(sent))
    }

    /// Readable once there is something to do.
    pub(crate) fn as_fd(&self) -> Option<BorrowedFd<'_>> {
        self.client.as_fd()
    }

    /// How often the connection was dropped because its node seemed to have failed.
    pub(crate) fn detours(&self) -> u64 {
        self.detours
    }

    /// A second client that starts with the lease's current node.
    pub(crate) fn another_client(&self) -> Client {
        self.client.another()
    }

    /// Sends and receives keep-alives. Returns whether one was confirmed; fails if the lease ended.
    pub(crate) fn turn(&mut self) -> Result<bool, Problem> {
        let confirmed = self.confirmed;
        if let Err(problem) = self.read() {
            self.pass_over(problem)?;
        }
        if self.pending.is_some_and(|(_, sent)| BootTime::now() - sent >= self.timeout_of(sent)) {
            // It is the connection that is doubted; the lease may be whole.
            self.leave(Duration::ZERO);
        }
        if self.pending.is_none() && BootTime::now() >= self.next_at {
            self.ask();
        }
        Ok(self.confirmed > confirmed)
    }

    /// How long a keep-alive may take. If none was confirmed for a whole TTL, haste saves nothing,
    /// and the cluster may only be slow.
    fn timeout_of(&self, sent: BootTime) -> Duration {
        if sent >= self.confirmed + self.ttl { self.ttl } else { self.ttl / 3 }
    }

    fn ask(&mut self) {
        self.count += 1;
        let id = Some(Id::Unsigned(self.count));
        let timeout = Some(self.timeout_of(BootTime::now()));
        let call = Call {
            id,
            timeout,
            ..Call::new(Request::LeaseKeepAlive(NamedLease { lease: self.lease }))
        };
        // Before it is sent, or a stop between the two would make the lease seem longer.
        let sent = BootTime::now();
        // Nothing else is done meanwhile, so nothing beyond the grace is given to it.
        match self.client.send(&call, Deadline::after(Duration::ZERO)) {
            Ok(()) => self.pending = Some((self.count, sent)),
            Err(problem) => self.leave(retry::pause(&problem)),
        }
    }

    fn read(&mut self) -> Result<(), Problem> {
        while let Some(line) = self.client.receive_ready()? {
            let reply = decode::reply::<Lease>(&line)?;
            if let Some((count, sent)) = self.pending
                && reply.id == Some(Id::Unsigned(count))
            {
                self.confirmed = self.confirmed.max(sent);
                (self.pending, self.next_at) = (None, sent + self.ttl / 3);
            }
        }
        Ok(())
    }

    /// Goes on despite a problem, unless it is the end of the lease.
    fn pass_over(&mut self, problem: Problem) -> Result<(), Problem> {
        if problem.is_lease_over() {
            return Err(problem);
        }
        self.leave(retry::pause(&problem).min(self.ttl / 6));
        Ok(())
    }

    fn leave(&mut self, pause: Duration) {
        self.client.leave();
        self.detours += 1;
        (self.pending, self.next_at) = (None, BootTime::now() + pause);
    }

    /// Releases the claim, if any, and revokes the lease. If that times out, expiry does both.
    pub(crate) fn end(self, claim: Option<(&Key, u64)>) -> Result<(), Problem> {
        // On a new connection: on the old one there may be an answer that nobody waits for.
        let mut client = self.client.another();
        let last = self.deadlines().kill_at.remaining();
        let last = last.clamp(CONNECT_MAX, client.timeout().max(CONNECT_MAX));
        let deadline = Deadline::after(last);
        if let Some((name, token)) = claim {
            let by = Claimant::Token(token);
            let unlock = Request::Unlock(Unlock { name: name.clone(), by });
            client.ask_until::<Unlocked>(&unlock, deadline)?;
        }
        client.ask_until::<Revoked>(&self.revoke(), deadline).map(drop)
    }

    /// Tries to revoke a lease that we consider lost, so that others need not wait if it is not.
    pub(crate) fn abandon(self) {
        let deadline = Deadline::after(CONNECT_MAX);
        let _ = self.client.another().ask_until::<Revoked>(&self.revoke(), deadline);
    }

    fn revoke(&self) -> Request {
        Request::LeaseRevoke(NamedLease { lease: self.lease })
    }
}

/// The error for a lock that was lost while held.
pub(crate) fn lost(name: &Key, why: &str) -> Problem {
    let message = format!("{} was lost: {why}", name.as_str());
    Problem::from(Failure::new(ErrorCode::LeaseLost, message))
        .with_hint("another client may already hold it")
}

/// No keep-alive was confirmed within a third of the TTL.
pub(super) fn not_renewed() -> Problem {
    let message = "the lease could not be renewed in time; the command was not started";
    let hint = "choose a longer --ttl; distdbctl explain names slow disks and links";
    Failure::new(ErrorCode::LeaseLost, message).with_hint(hint).into()
}

#[cfg(test)]
mod tests;
