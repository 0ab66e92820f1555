//! `lock --lease`: acquires a lock on the user's lease, and exits while the lease holds it.
//!
//! The lease is renewed before the lock is requested, during the wait, and before the token is
//! printed. The lease is never revoked or replaced, and a lock that it holds is never released.

use std::time::Duration;

use distdb_client::raw::{self, Clock};
use distdb_protocol::client::Machine;
use distdb_protocol::client::lock::LockSpec;
use distdb_protocol::identity::LeaseId;
use distdb_protocol::ops::failure::{Applied, ErrorCode, Failure};
use distdb_protocol::ops::locks::{Leader, Sharing};
use distdb_protocol::ops::reply::{Claimed, Holder};
use distdb_protocol::ops::request::Request;

use crate::cmd::jobs::lock::withdrawable_claim::{ClaimDecision, WithdrawableClaim};
use crate::cmd::jobs::locking::claim::{NOT_RENEWED_NOTE, NOTE_AFTER};
use crate::cmd::jobs::locking::flags::LockClaimFlags;
use crate::cmd::jobs::locking::held_lease::HeldLease;
use crate::connect::client::CliNodeClient;
use crate::error::exit::CliExitCode;
use crate::error::{CliError, CliErrorCode};
use crate::flags::GlobalFlags;
use crate::output::CliOutputStreams;
use crate::output::answer::{CommandOutput, TextOutput};
use crate::process::boottime::{BootClockInstant, BootClockTimer};
use crate::process::signals::{self, UnixSignalReader};
use crate::process::waiting;

/// When `lock --lease` gives up waiting, the cluster gets at most this long to cancel the lock
/// request. That covers a failover, and keeps a long `--timeout` from looking like a hang.
const WITHDRAWAL_MAX: Duration = Duration::from_secs(10);

pub(super) fn acquire(
    globals: &GlobalFlags,
    spec: &LockSpec,
    flags: &LockClaimFlags,
    lease: LeaseId,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let no_wait = flags.nonblock || flags.wait.is_some_and(|wait| wait.is_zero());
    let wait = flags.wait.filter(|_| !no_wait);
    let give_up_at = wait.map(|wait| BootClockInstant::now() + wait);
    let held_lease = HeldLease::adopt(CliNodeClient::lasting(globals)?, lease, give_up_at)?;
    // Catch signals from here on, so that an interrupted process leaves the lock's queue of waiters
    // before it exits.
    let signals = UnixSignalReader::catch()?;
    let mut waiter = LockWaiter { spec, no_wait, give_up_at, held_lease, signals };
    let acquired = waiter.acquire(output);
    let error = match (acquired, signals.ending()) {
        (Ok(token), _) => {
            let claimed = Claimed { token, lease };
            return output.answer(&CommandOutput::new(TextOutput::plain(token), claimed));
        }
        (Err(error), _) if error.may_be_applied() => return Err(unknown_outcome(&error, lease)),
        (Err(_), Some(signal)) => return Ok(signals::die_of(signal)),
        (Err(error), None) => error,
    };
    if error.code != CliErrorCode::Node(ErrorCode::Busy) {
        return Err(error);
    }
    output.fail(&error);
    Ok(CliExitCode::of_code(Some(flags.conflict_exit_code.into())))
}

/// Builds the error for when `lock --lease` exits without knowing its outcome: `lease` may hold the
/// lock, or may still be queued for it.
fn unknown_outcome(cause: &CliError, lease: LeaseId) -> CliError {
    let message = format!("lease {lease} may hold the lock, or still wait for it: {cause}");
    let hint =
        format!("this command is safe to repeat; to give up, run distdbctl lease revoke {lease}");
    CliError::from(Failure::new(ErrorCode::Timeout, message).with_hint(hint))
        .applied(Applied::Unknown)
}

/// Waits for a lock, and renews the lease meanwhile.
struct LockWaiter<'a> {
    spec: &'a LockSpec,
    no_wait: bool,
    give_up_at: Option<BootClockInstant>,
    held_lease: HeldLease,
    signals: &'static UnixSignalReader,
}

impl LockWaiter<'_> {
    /// Acquires the lock under the user's lease, and returns the fencing token.
    ///
    /// Even if this fails, the request may have been granted or may still be queued. In that case,
    /// the error is marked `applied: unknown`.
    fn acquire(&mut self, output: &CliOutputStreams) -> Result<u64, CliError> {
        loop {
            match self.claim(output)? {
                ClaimDecision::Granted(token) => {
                    self.renew().map_err(leaving_claim)?;
                    self.check_sharing()?;
                    return Ok(token);
                }
                ClaimDecision::Busy => return Err(self.busy()),
                ClaimDecision::Ended => self.renew()?,
            }
            if self.must_give_up() {
                return Err(self.busy());
            }
            output.note("the claim was withdrawn while waiting; rejoining the queue");
        }
    }

    /// Sends the `lock` request, and waits until the cluster grants, refuses or cancels it.
    fn claim(&mut self, output: &CliOutputStreams) -> Result<ClaimDecision, CliError> {
        let alarm = BootClockTimer::new()?;
        // The `lock` request blocks, so give it its own connection, apart from the lease's
        // keep-alives.
        let mut client = self.held_lease.another_client();
        let mut reconnects = self.held_lease.reconnects();
        let mut claim = self.new_claim(&client);
        let mut note_at = output.has_spectator().then(|| BootClockInstant::now() + NOTE_AFTER);
        let mut was_overdue = false;
        loop {
            if self.held_lease.turn().is_err() {
                // A keep-alive has failed. If the lease has ended, our lock request is gone with
                // it. If the renewal was merely denied, the request is still queued. Renew once
                // more to learn which error to report.
                self.renew().map_err(leaving_claim)?;
            }
            if reconnects != self.held_lease.reconnects() {
                reconnects = self.held_lease.reconnects();
                client = self.held_lease.another_client();
                claim.on_moved(Clock::Boot.now());
            }
            if let Some(decision) = client.turn(&mut claim, Clock::Boot)? {
                return Ok(decision);
            }
            if self.must_give_up() && !claim.is_given_up() {
                claim.give_up(Clock::Boot.now(), client.timeout().min(WITHDRAWAL_MAX));
            }
            if note_at.take_if(|at| at.remaining().is_zero()).is_some()
                && !claim.is_given_up()
                && let Some(holder) = self.held_lease.describe_holder(&self.spec.name)
            {
                output.note(&format!("{holder}; waiting"));
            }
            let is_overdue = self.held_lease.deadlines().kill_at.remaining().is_zero();
            if is_overdue && !was_overdue {
                output.note(NOT_RENEWED_NOTE);
            }
            was_overdue = is_overdue;
            let give_up_at = self.give_up_at.filter(|_| !claim.is_given_up());
            let times = [claim.wake_at().map(BootClockInstant::from), give_up_at, note_at];
            let times = times.into_iter().flatten();
            let _ = alarm.set(times.fold(self.held_lease.wake_at(), BootClockInstant::min));
            let connections = [self.held_lease.as_fd(), client.as_fd()].into_iter().flatten();
            waiting::until_readable(connections.chain([alarm.as_fd(), self.signals.as_fd()]));
        }
    }

    fn new_claim(&self, client: &CliNodeClient) -> WithdrawableClaim {
        let now = Clock::Boot.now();
        let request = self.spec.claim(self.held_lease.id, self.no_wait);
        let client_id = u128::from(raw::random()) << 64 | u128::from(raw::random());
        // Even a non-blocking request (`no_wait`) needs a deadline. Suppose an earlier run of
        // `lock` left a request with the same lease in the lock's queue. Then the new request waits
        // along with the old one, instead of failing at once.
        let decide_by = self.no_wait.then(|| now + client.timeout());
        WithdrawableClaim::new(now, request, client_id, decide_by, client.policy())
    }

    fn must_give_up(&self) -> bool {
        let is_interrupted = self.signals.ending().is_some();
        let is_late = self.give_up_at.is_some_and(|at| at.remaining().is_zero());
        is_interrupted || is_late || self.no_wait
    }

    fn renew(&mut self) -> Result<(), CliError> {
        let client = self.held_lease.another_client();
        self.held_lease = HeldLease::adopt(client, self.held_lease.id, None)?;
        Ok(())
    }

    /// Fails if the lock admits holders that the user has asked to exclude. That happens if an
    /// earlier run has locked it on the same lease with other flags. The node then returns the
    /// earlier token, and its reply does not show how the lock is held.
    fn check_sharing(&self) -> Result<(), CliError> {
        let LockSpec { name, sharing, .. } = self.spec;
        let request = Request::Leader(Leader::new(name.clone()));
        let holder = self.held_lease.another_client().call::<Holder>(&request);
        let Holder { shared, slots, holders, .. } = holder.map_err(leaving_claim)?;
        let is_as_requested = match sharing {
            Sharing::Exclusive => !shared && slots.is_none() && holders <= 1,
            Sharing::Shared => slots.is_none(),
            Sharing::Slots(_) => !shared,
        };
        if is_as_requested {
            return Ok(());
        }
        let lease = self.held_lease.id;
        let flag = if slots.is_some() { "--slots" } else { "--shared" };
        let message = format!(
            "lease {lease} already holds {name}, but with {flag}, so possibly together with others"
        );
        let hint = format!("repeat the {flag} of the first command, or revoke the lease");
        Err(Failure::new(ErrorCode::Busy, message).with_hint(hint).into())
    }

    fn busy(&self) -> CliError {
        let name = &self.spec.name;
        let message = if self.no_wait {
            "the lock is not available".to_owned()
        } else {
            format!("timed out waiting for {name}")
        };
        let holder = self.held_lease.describe_holder(name);
        let hint = holder.unwrap_or_else(|| format!("distdbctl leader {name} shows who holds it"));
        Failure::new(ErrorCode::Busy, message).with_hint(hint).into()
    }
}

/// Marks `error` as `applied: unknown`, to tell the user that the lock request may still be in
/// effect. An error saying that the lease has ended is returned unchanged, because that ends the
/// request too.
fn leaving_claim(error: CliError) -> CliError {
    if error.is_lease_over() { error } else { error.applied(Applied::Unknown) }
}
