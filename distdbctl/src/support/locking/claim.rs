//! Waits for a lock, and keeps the lease of the claim alive meanwhile.

use std::os::fd::BorrowedFd;
use std::time::Duration;

use distdb_client::raw::Clock;
use distdb_protocol::client::{Machine, lock};
use distdb_protocol::key::Key;
use distdb_protocol::ops::failure::ErrorCode;
use distdb_protocol::ops::request::Request;

use crate::process::boottime::{BootClockInstant, BootClockTimer};
use crate::process::waiting;
use crate::support::locking::held_lease::{HeldLease, not_renewed};
use crate::term::client::CliNodeClient;
use crate::term::client::fence::inherited_locks::LockLocation;
use crate::term::error::{CliError, CliErrorCode};
use crate::term::output::CliOutputStreams;

/// How long to wait for a lock before telling the user who holds it.
pub(crate) const NOTE_AFTER: Duration = Duration::from_millis(300);

/// The note for a user who is waiting for a lock while the lease can't be renewed. It points out
/// that the wait may be due to an outage, rather than to a busy lock.
pub(crate) const NOT_RENEWED_NOTE: &str =
    "still waiting, but the lease is not renewed; distdbctl explain shows why";

/// The result of waiting for a lock.
#[derive(Debug)]
pub(crate) enum LockClaimOutcome {
    /// The lock was granted, with this fencing token.
    Held(u64),
    /// The lease ended before the lock was granted, so the position in the queue is lost.
    Lapsed,
    /// The caller no longer wants the lock, for example after Ctrl-C.
    Interrupted,
}

/// A claim to a lock that was not granted yet.
pub(crate) struct PendingLockClaim<'a> {
    name: Key,
    /// Whether to fail at once if the lock is taken.
    no_wait: bool,
    claim: lock::Claim,
    held_lease: &'a mut HeldLease,
    /// A file descriptor that becomes readable when the caller may want to give up.
    interrupt: BorrowedFd<'a>,
    /// The claim's own client, so that waiting for the lock doesn't block the lease's keep-alives.
    client: CliNodeClient,
    /// How often the lease's keep-alive connection had reconnected ([`HeldLease::reconnects`]) when
    /// the lock request was sent. If that count grows, the node has probably failed, so the lock
    /// request is sent again on a new connection.
    reconnects: u64,
}

impl<'a> PendingLockClaim<'a> {
    pub(crate) fn new(
        lock: Request,
        no_wait: bool,
        give_up_at: Option<BootClockInstant>,
        held_lease: &'a mut HeldLease,
        interrupt: BorrowedFd<'a>,
    ) -> Self {
        let client = held_lease.another_client();
        let now = Clock::Boot.now();
        let name = lock.key().expect("a lock has a name").clone();
        let give_up_at = give_up_at.map(|at| now + at.remaining());
        let claim = lock::Claim::new(now, lock, give_up_at, client.policy());
        Self { name, no_wait, claim, held_lease, interrupt, client, reconnects: 0 }
    }

    /// Asks which cluster has the lock, over the connection that the claim will use.
    pub(super) fn location(&mut self) -> Result<LockLocation, CliError> {
        self.client.lock_location()
    }

    /// Waits until the lock is granted and enough of the lease is left to start a command.
    pub(crate) fn wait(
        mut self,
        is_interrupted: impl Fn() -> bool,
        output: &CliOutputStreams,
    ) -> Result<LockClaimOutcome, CliError> {
        let alarm = BootClockTimer::new()?;
        let mut token = None;
        let mut renew_by = None;
        let mut was_overdue = false;
        let is_watched = !self.no_wait && output.has_spectator();
        let mut note_at = is_watched.then(|| BootClockInstant::now() + NOTE_AFTER);
        loop {
            if let Err(error) = self.held_lease.turn() {
                return lapsed(error);
            }
            if is_interrupted() {
                return Ok(LockClaimOutcome::Interrupted);
            }
            if token.is_none() {
                match self.turn() {
                    Ok(answer) => token = answer,
                    Err(error) if error.code == CliErrorCode::Node(ErrorCode::LeaseLost) => {
                        return lapsed(error);
                    }
                    Err(error) => return Err(error),
                }
            }
            if let Some(token) = token.filter(|_| self.held_lease.is_fresh()) {
                return Ok(LockClaimOutcome::Held(token));
            }
            // If we get here with a `token`, the lock was granted, but the lease is too close to
            // expiry to start the command. Wait for a renewal, but give up at a deadline. Otherwise
            // slow keep-alives could make us hold the lock for ever without using it.
            if token.is_some()
                && renew_by
                    .get_or_insert_with(|| self.held_lease.request_deadline())
                    .remaining()
                    .is_zero()
            {
                return Err(not_renewed());
            }
            if token.is_none() && note_at.take_if(|at| BootClockInstant::now() >= *at).is_some() {
                self.note_holder(output);
            }
            let is_overdue = BootClockInstant::now() >= self.held_lease.deadlines().kill_at;
            if !std::mem::replace(&mut was_overdue, is_overdue) && is_overdue && token.is_none() {
                output.note(NOT_RENEWED_NOTE);
            }
            self.sleep(&alarm, token.is_some(), note_at);
        }
    }

    fn note_holder(&self, output: &CliOutputStreams) {
        if let Some(holder) = self.held_lease.describe_holder(&self.name) {
            output.note(&format!("{holder}; waiting"));
        }
    }

    /// Sends or resends the lock request if that is due, and checks for the reply. Returns the
    /// fencing token once the lock is granted.
    fn turn(&mut self) -> Result<Option<u64>, CliError> {
        if self.reconnects != self.held_lease.reconnects() {
            self.client = self.held_lease.another_client();
            self.reconnects = self.held_lease.reconnects();
            self.claim.on_moved(Clock::Boot.now());
        }
        Ok(self.client.turn(&mut self.claim, Clock::Boot)?.map(|claimed| claimed.token))
    }

    fn sleep(&self, alarm: &BootClockTimer, is_granted: bool, note_at: Option<BootClockInstant>) {
        let send_at = self.claim.wake_at().map(BootClockInstant::from);
        let others = [send_at, note_at].into_iter().flatten().filter(|_| !is_granted);
        let _ = alarm.set(others.fold(self.held_lease.wake_at(), BootClockInstant::min));
        let link = self.client.as_fd().filter(|_| !is_granted);
        let ours = [Some(alarm.as_fd()), Some(self.interrupt)];
        let fds = ours.into_iter().chain([self.held_lease.as_fd(), link]);
        waiting::until_readable(fds.flatten());
    }
}

/// Turns the error of an ended lease into the ordinary outcome `Lapsed`, and passes other errors
/// on.
fn lapsed(error: CliError) -> Result<LockClaimOutcome, CliError> {
    if error.is_lease_over() { Ok(LockClaimOutcome::Lapsed) } else { Err(error) }
}
