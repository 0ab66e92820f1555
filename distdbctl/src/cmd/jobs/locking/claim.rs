//! Waits for a lock with [`Acquire`], and tells the user what it is waiting for.

use std::os::fd::BorrowedFd;
use std::time::Duration;

use distdb_client::raw::Clock;
use distdb_protocol::client::acquire::{Acquire, Event};
use distdb_protocol::client::lease;
use distdb_protocol::identity::ClusterId;
use distdb_protocol::key::Key;

use crate::cmd::jobs::locking::held_lease::{self, HeldLease};
use crate::cmd::jobs::locking::holder;
use crate::connect::client::CliNodeClient;
use crate::error::CliError;
use crate::output::CliOutputStreams;
use crate::process::boottime::{BootClockInstant, BootClockTimer};
use crate::process::waiting;

/// How long to wait for a lock before telling the user who holds it.
pub(crate) const NOTE_AFTER: Duration = Duration::from_millis(300);

/// The note for a user who is waiting for a lock while the lease can't be renewed. It points out
/// that the wait may be due to an outage, rather than to a busy lock.
pub(crate) const NOT_RENEWED_NOTE: &str =
    "still waiting, but the lease is not renewed; distdbctl explain shows why";

/// A lock that was not granted yet.
pub(crate) struct PendingLock {
    acquire: Acquire,
    lease_client: CliNodeClient,
    claim_client: CliNodeClient,
    /// The lock whose holder is named if the wait lasts; `None` if nobody would read that.
    described: Option<Key>,
}

impl PendingLock {
    pub(crate) fn new(client: CliNodeClient, acquire: Acquire, described: Option<Key>) -> Self {
        Self { acquire, claim_client: client.another(), lease_client: client, described }
    }

    /// Waits for the next event. Returns `None` as soon as `is_interrupted`, which is checked
    /// whenever `interrupt` is readable.
    pub(crate) fn wait(
        &mut self,
        interrupt: Option<BorrowedFd<'_>>,
        is_interrupted: impl Fn() -> bool,
        output: &CliOutputStreams,
    ) -> Result<Option<Event>, CliError> {
        let alarm = BootClockTimer::new()?;
        let mut note_at = self.described.as_ref().map(|_| BootClockInstant::now() + NOTE_AFTER);
        let mut was_overdue = false;
        let mut was_denied = false;
        while !is_interrupted() {
            match self.lease_client.turn_acquire(&mut self.acquire, &mut self.claim_client) {
                Ok(None) => {}
                Ok(event) => return Ok(event.filter(|_| !is_interrupted())),
                Err(error) if error == lease::not_renewed() => {
                    return Err(held_lease::not_renewed());
                }
                Err(error) => return Err(error.into()),
            }
            if note_at.take_if(|at| at.remaining().is_zero()).is_some() {
                self.note_holder(output);
            }
            if let Some(keep_alive) = self.acquire.keep_alive() {
                held_lease::note_denial(keep_alive, was_denied, &self.lease_client);
                was_denied = keep_alive.denial().is_some();
                let is_overdue = Clock::Boot.now() >= keep_alive.deadline();
                if is_overdue && !was_overdue && self.acquire.is_claiming() {
                    output.note(NOT_RENEWED_NOTE);
                }
                was_overdue = is_overdue;
            }
            let wake_at = BootClockInstant::from(self.acquire.wake_at());
            let _ = alarm.set(note_at.map_or(wake_at, |at| at.min(wake_at)));
            let connections = [self.lease_client.as_fd(), self.claim_client.as_fd()];
            let fds = connections.into_iter().chain([interrupt, Some(alarm.as_fd())]);
            waiting::until_readable(fds.flatten());
        }
        Ok(None)
    }

    /// Asks which cluster has the lock, over the connection that the claim will use.
    pub(super) fn cluster(&mut self) -> Result<ClusterId, CliError> {
        self.claim_client.cluster_id()
    }

    /// Returns the current lease, to use or to release it.
    pub(crate) fn into_lease(self) -> Option<HeldLease> {
        Some(HeldLease::new(self.lease_client, self.acquire.into_keep_alive()?))
    }

    fn note_holder(&self, output: &CliOutputStreams) {
        if let (Some(name), Some(keep_alive)) = (&self.described, self.acquire.keep_alive())
            && self.acquire.is_claiming()
            && let Some(holder) =
                holder::describe(self.lease_client.another(), name, keep_alive.lease())
        {
            output.note(&format!("{holder}; waiting"));
        }
    }
}
