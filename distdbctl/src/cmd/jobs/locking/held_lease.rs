//! Keeps a command's lease alive, driven by the caller's event loop, and revokes it afterwards.

use std::os::fd::BorrowedFd;
use std::thread;
use std::time::{Duration, Instant};

use distdb_client::raw::Clock;
use distdb_protocol::client::Machine;
use distdb_protocol::client::acquire::{Acquire, Event, lease_timeout, pause_before_lease};
use distdb_protocol::client::lease::KeepAlive;
use distdb_protocol::identity::LeaseId;
use distdb_protocol::key::Key;
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::locks::NamedLease;
use distdb_protocol::ops::reply::{Lease, Revoked};
use distdb_protocol::ops::request::Request;
use distdb_protocol::time::millis;

use crate::cmd::jobs::locking::claim::PendingLock;
use crate::cmd::jobs::locking::holder;
use crate::connect::client::{CliNodeClient, Deadline};
use crate::error::CliError;
use crate::output::CliOutputStreams;
use crate::process::boottime::BootClockInstant;
use crate::process::stopping::KillDeadlines;
use crate::process::waiting;

/// The minimum timeout for revoking a lease, which applies if the lease is about to expire or is
/// presumed lost. It can be short, because a live node accepts a connection at once.
const CONNECT_MAX: Duration = Duration::from_millis(100);

/// The cap on the TTL that is assumed for an existing lease that the user passes in. The cap makes
/// keep-alives frequent even for a long lease. That matters because a hung node is noticed only by
/// an unanswered keep-alive.
const ADOPTED_TTL_MAX: Duration = Duration::from_secs(10);

/// A lease, with the client that keeps it alive.
#[derive(Debug)]
pub(crate) struct HeldLease {
    client: CliNodeClient,
    pub(crate) id: LeaseId,
    keep_alive: KeepAlive,
    is_left_to_expire: bool,
}

impl HeldLease {
    /// Grants a new lease with `ttl`, and waits until enough of it is left to start a command.
    pub(crate) fn begin(client: CliNodeClient, ttl: Duration) -> Result<Self, CliError> {
        let acquire = Acquire::lease(Clock::Boot.now(), ttl, client.policy());
        Self::acquire(client, acquire)
    }

    /// Runs `acquire`, which wants no lock, until enough of its lease is left to start a command.
    pub(crate) fn acquire(client: CliNodeClient, acquire: Acquire) -> Result<Self, CliError> {
        let output = CliOutputStreams::new(&client.globals);
        let mut pending = PendingLock::new(client, acquire, None);
        while pending.wait(None, || false, &output)? != Some(Event::Held(None)) {}
        Ok(pending.into_lease().expect("a lease is held"))
    }

    pub(super) fn new(client: CliNodeClient, keep_alive: KeepAlive) -> Self {
        Self { client, id: keep_alive.lease(), keep_alive, is_left_to_expire: false }
    }

    /// Renews a lease that the user has granted, and keeps it alive from then on. It retries
    /// through an outage until `give_up_at`, or else for the client's timeout.
    pub(crate) fn adopt(
        mut client: CliNodeClient,
        lease: LeaseId,
        give_up_at: Option<BootClockInstant>,
    ) -> Result<Self, CliError> {
        let wait = give_up_at.map_or(client.timeout(), BootClockInstant::remaining);
        let give_up_at = Some(Clock::Boot.now() + wait);
        let request = Request::LeaseKeepAlive(NamedLease { lease });
        let policy = client.policy();
        loop {
            let sent = Clock::Boot.now();
            let deadline = Deadline::after(lease_timeout(sent, give_up_at, policy));
            match client.call_until::<Lease>(&request, deadline) {
                Ok(reply) => {
                    let mut renewed = reply.result.expect("a successful reply has a result");
                    renewed.ttl_ms = renewed.ttl_ms.min(millis(ADOPTED_TTL_MAX));
                    return Ok(Self::new(client, KeepAlive::new(sent, &renewed, policy)));
                }
                Err(error) => {
                    let now = Clock::Boot.now();
                    thread::sleep(pause_before_lease(now, error.into(), give_up_at, policy)?);
                }
            }
        }
    }

    /// Returns when a command under this lease must be stopped and killed, unless the lease is
    /// renewed.
    pub(crate) fn deadlines(&self) -> KillDeadlines {
        let term_at = self.keep_alive.warn_at();
        let kill_at = self.keep_alive.deadline();
        KillDeadlines { term_at: term_at.into(), kill_at: kill_at.into() }
    }

    /// Whether enough of the lease's TTL is left to start a command.
    fn is_fresh(&self) -> bool {
        self.keep_alive.is_fresh(Clock::Boot.now())
    }

    /// Renews the lease until enough of its TTL is left to start a command. An earlier request may
    /// have used up much of it.
    pub(crate) fn freshen(&mut self) -> Result<(), CliError> {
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

    /// Returns the time of the lease's next keep-alive or timeout. Call [`Self::turn`] then, even
    /// if no reply has arrived.
    pub(crate) fn wake_at(&self) -> BootClockInstant {
        self.keep_alive.wake_at().expect("a keep-alive is always due or awaited").into()
    }

    /// Returns the connection's file descriptor. Call [`Self::turn`] when it is readable.
    pub(crate) fn as_fd(&self) -> Option<BorrowedFd<'_>> {
        self.client.as_fd()
    }

    /// How often the connection was dropped because its node seemed to have failed.
    pub(crate) fn reconnects(&self) -> u64 {
        self.keep_alive.reconnects()
    }

    /// Returns a new client with its own connection. It first tries the node that currently renews
    /// the lease.
    pub(crate) fn another_client(&self) -> CliNodeClient {
        self.client.another()
    }

    /// Describes the holder of the lock `name` for a message. Returns `None` if the lock is free,
    /// this lease holds it, or the lookup fails.
    pub(crate) fn describe_holder(&self, name: &Key) -> Option<String> {
        holder::describe(self.another_client(), name, self.id)
    }

    /// Sends and receives keep-alives. Returns whether one was confirmed; fails if the lease ended.
    pub(crate) fn turn(&mut self) -> Result<bool, CliError> {
        let mut is_renewed = false;
        let was_denied = self.keep_alive.denial().is_some();
        while self.client.turn(&mut self.keep_alive, Clock::Boot)?.is_some() {
            is_renewed = true;
        }
        note_denial(&self.keep_alive, was_denied, &self.client);
        Ok(is_renewed)
    }

    /// Makes [`Self::end`] and [`Self::abandon`] do nothing, because a process that ran under the
    /// lease has survived SIGKILL. The next holder then begins as late as possible.
    pub(super) fn leave_to_expire(&mut self) {
        self.is_left_to_expire = true;
    }

    pub(crate) fn is_left_to_expire(&self) -> bool {
        self.is_left_to_expire
    }

    /// Revokes the lease, which releases its locks. If the request times out, the lease expires.
    pub(crate) fn end(self) -> Result<(), CliError> {
        if self.is_left_to_expire {
            return Ok(());
        }
        // Use a new connection, because the reply to a keep-alive may still be pending on the
        // existing one.
        let mut client = self.client.another();
        let last = self.deadlines().kill_at.remaining();
        let last = last.clamp(CONNECT_MAX, client.timeout().max(CONNECT_MAX));
        client.call_until::<Revoked>(&self.revoke(), Deadline::after(last)).map(drop)
    }

    /// Briefly tries to revoke a lease that is presumed lost, so that others need not wait if it
    /// still exists.
    pub(crate) fn abandon(self) {
        if self.is_left_to_expire {
            return;
        }
        let deadline = Deadline::after(CONNECT_MAX);
        let _ = self.client.another().call_until::<Revoked>(&self.revoke(), deadline);
    }

    fn revoke(&self) -> Request {
        Request::LeaseRevoke(NamedLease { lease: self.id })
    }
}

/// Warns if the cluster denies the renewals of a lease, unless it `was_denied` before.
pub(super) fn note_denial(keep_alive: &KeepAlive, was_denied: bool, client: &CliNodeClient) {
    if let Some(denial) = keep_alive.denial().filter(|_| !was_denied) {
        CliOutputStreams::new(&client.globals)
            .note(&format!("can't renew the lease, so it will expire: {denial}"));
    }
}

/// The error for a lock that was lost while held.
pub(crate) fn lost(name: &Key, why: &str) -> CliError {
    let message = format!("{} was lost: {why}", name.as_str());
    CliError::from(Failure::new(ErrorCode::LeaseLost, message))
        .with_hint("another client may already hold it")
}

/// Returns the error for a command that was not started because too little of its lease was left.
/// No keep-alive was confirmed within a third of the TTL.
pub(super) fn not_renewed() -> CliError {
    let message = "the lease could not be renewed in time; the command was not started";
    let hint = "choose a longer --ttl; distdbctl explain shows slow disks and links";
    Failure::new(ErrorCode::LeaseLost, message).with_hint(hint).into()
}
