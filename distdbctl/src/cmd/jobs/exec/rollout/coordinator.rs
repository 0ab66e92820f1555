//! The thread that talks to the cluster. It follows the [rules](super) from the second on.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::sync::atomic::Ordering;
use std::sync::mpsc::TryRecvError;
use std::thread;
use std::time::{Duration, Instant};

use common::ops::failure::ErrorCode;
use common::ops::locks::Sharing;

use crate::cmd::jobs::exec::command::{self, KEPT};
use crate::cmd::jobs::exec::rollout::HAS_LEASE;
use crate::cmd::jobs::exec::rollout::records::{
    PrefixState, RolloutRecord, RolloutRecords, RolloutStore,
};
use crate::cmd::jobs::exec::rollout::thread_link::ThreadLink;
use crate::cmd::jobs::exec::updates::{RETRY_PAUSE, SETTLE};
use crate::process::waiting;
use crate::support::change_watcher::KeyChangeWatcher;
use crate::support::locking::claim::{LockClaimOutcome, PendingLockClaim};
use crate::support::locking::held_lease::HeldLease;
use crate::support::locking::{self, LockSpec};
use crate::term::error::{CliError, CliErrorCode};
use crate::term::output::CliOutputStreams;

/// As for `lock`: it outlasts a failover.
const LOCK_TTL: Duration = Duration::from_secs(10);

const CONFLICT: CliErrorCode = CliErrorCode::Node(ErrorCode::ConditionFailed);

/// A request to the main thread, which replies whether the command works.
pub(super) enum RolloutOrder {
    Check,
    /// Restart with these variables, and go back after a failure.
    Try(BTreeMap<String, OsString>),
}

pub(super) struct RolloutCoordinator {
    store: RolloutStore,
    link: ThreadLink<RolloutOrder, Result<(), String>>,
    output: CliOutputStreams,
    /// The state that the command runs with.
    own: PrefixState,
    /// Whether that state has failed on another machine.
    has_own_failed: bool,
    /// The outcome of the command's last check.
    is_healthy: bool,
    /// The state that has failed here without a record (rule 7).
    skipped: Option<PrefixState>,
    /// The last state whose keys got their warnings.
    warned_of: RolloutRecord,
    /// What was last said about a wait, so that it is said once.
    last_note: Option<String>,
    /// `None` outside a turn, and once it is lost.
    lease: Option<HeldLease>,
}

impl RolloutCoordinator {
    pub(super) fn new(
        store: RolloutStore,
        link: ThreadLink<RolloutOrder, Result<(), String>>,
        own: PrefixState,
        is_healthy: bool,
        output: CliOutputStreams,
    ) -> Self {
        let warned_of = own.to_record();
        Self {
            store,
            link,
            output,
            own,
            has_own_failed: false,
            is_healthy,
            skipped: None,
            warned_of,
            last_note: None,
            lease: None,
        }
    }

    /// Runs until the main thread closes the link.
    pub(super) fn follow(mut self, mut changes: KeyChangeWatcher) {
        let mut last_error = None;
        while !self.link.is_closed() {
            let outcome = changes.wait_silently().and_then(|()| {
                thread::sleep(SETTLE);
                self.step()
            });
            let error = outcome.as_ref().err().filter(|it| it.code != CONFLICT);
            if let Some(error) = error.filter(|it| last_error != Some(it.code)) {
                self.output.note(&format!("rollout {}: {error}; retrying", self.store.name));
            }
            last_error = error.map(|it| it.code);
            // Watches that begin again count as a change.
            match outcome {
                Ok(None) => {}
                Ok(Some(pause)) => changes.rest(pause),
                Err(_) if last_error.is_none() => changes.rest(Duration::ZERO),
                Err(_) => changes.rest(RETRY_PAUSE),
            }
        }
    }

    /// Takes a turn if one is needed. Returns when to look again even without a change.
    fn step(&mut self) -> Result<Option<Duration>, CliError> {
        if self.skipped.is_some() {
            self.check();
        }
        let (mut records, current) = self.store.read()?;
        let needs_turn = self.review(&mut records, &current)?.is_some();
        let is_outdated =
            records.trying.is_some() && !self.store.names(records.trying.as_ref(), &current)?;
        self.store.store(records)?;
        if !needs_turn && !is_outdated {
            return Ok(self.skipped.as_ref().map(|_| RETRY_PAUSE));
        }
        self.lease = Some(HeldLease::begin(self.store.client.another(), LOCK_TTL)?);
        HAS_LEASE.store(true, Ordering::SeqCst);
        let outcome = self.lock().and_then(|token| token.map_or(Ok(()), |it| self.take_turn(it)));
        if let Some(lease) = self.lease.take() {
            locking::release_lease(lease, None, &self.output);
        }
        HAS_LEASE.store(false, Ordering::SeqCst);
        outcome.map(|()| Some(Duration::ZERO))
    }

    /// Applies rules 6, 8 and 9 to the records. Returns the variables to try, if any (rule 2).
    fn review(
        &mut self,
        records: &mut RolloutRecords,
        current: &PrefixState,
    ) -> Result<Option<BTreeMap<String, OsString>>, CliError> {
        if !current.is_unchanged_since(&self.warned_of) {
            self.warned_of = current.to_record();
            let _ = self.store.variables(current, &self.output);
        }
        if !self.store.names(records.failed.as_ref(), current)? {
            records.failed = None;
        }
        if let Some(it) = &mut records.failed {
            current.renew(it);
        }
        self.skipped.take_if(|it| self.is_healthy || it.variables != current.variables);
        if current.variables == self.own.variables {
            self.own = current.clone();
            self.has_own_failed = records.failed.is_some();
            if self.store.names(records.good.as_ref(), current)? {
                if let Some(it) = &mut records.good {
                    current.renew(it);
                }
            } else if self.is_healthy && records.trying.is_none() && records.failed.is_none() {
                records.good = Some(current.to_record());
            }
            self.note_once(records.failed.as_ref().map(|it| self.store.describe_halt(it)));
            return Ok(None);
        }
        let note = match (command::usable(current.variables.clone()), &records.failed) {
            (Err(why), _) => format!("{why}; {KEPT}"),
            (Ok(_), Some(failed)) => self.store.describe_halt(failed),
            (Ok(_), None) if self.skipped.is_some() => {
                "the check failed before the change, too; retrying once it passes".to_owned()
            }
            (Ok(new), None) => {
                self.last_note = None;
                return Ok(Some(new));
            }
        };
        self.note_once(Some(note));
        Ok(None)
    }

    fn note_once(&mut self, note: Option<String>) {
        if let Some(note) = note.as_ref().filter(|_| note != self.last_note) {
            self.output.note(note);
        }
        self.last_note = note;
    }

    /// Waits for the lock, and returns its token; `None` if the lease has ended, or we are ending.
    fn lock(&mut self) -> Result<Option<u64>, CliError> {
        let name = self.store.key("lock")?;
        let value = locking::host_and_pid();
        let spec = LockSpec { name, sharing: Sharing::Exclusive, value, is_election: false };
        let lease = self.lease.as_mut().expect("a turn begins with a lease");
        let request = spec.claim(lease.id, false);
        let claim = PendingLockClaim::new(request, false, None, lease, self.link.as_fd());
        Ok(match claim.wait(|| self.link.is_closed(), &self.output)? {
            LockClaimOutcome::Held(token) => Some(token),
            LockClaimOutcome::Lapsed | LockClaimOutcome::Interrupted => None,
        })
    }

    fn take_turn(&mut self, token: u64) -> Result<(), CliError> {
        self.check();
        let (mut records, current) = self.store.read()?;
        let Some(lease) = self.lease.as_mut().filter(|_| !self.link.is_closed()) else {
            return Ok(());
        };
        // If the lock is still ours after the read, nobody had begun a turn by then.
        lease.freshen()?;
        if let Some(orphan) = records.trying.take() {
            let why = Some("the process died or lost contact during its turn".to_owned());
            records.failed = Some(RolloutRecord { why, ..orphan });
        }
        let Some(new) = self.review(&mut records, &current)? else {
            return self.store.store(records);
        };
        let turn = Some(token);
        let machine = Some(self.store.machine.clone());
        let marker = RolloutRecord { turn, machine, ..current.to_record() };
        if self.is_healthy {
            let good = self.store.state_of(records.good.as_ref(), &current)?;
            if !self.has_own_failed && good.is_none_or(|it| it.variables == current.variables) {
                records.good = Some(self.own.to_record());
            }
            records.trying = Some(marker.clone());
        }
        // A write that seems to have failed may have left the marker, too.
        let begun = self.store.store(records);
        let verdict = begun.is_ok().then(|| self.ask(RolloutOrder::Try(new))).flatten();
        self.conclude(&marker, verdict.as_ref());
        match verdict {
            Some(Ok(())) => {
                self.own = current;
                self.has_own_failed = false;
                self.is_healthy = true;
            }
            Some(Err(_)) => {
                self.skipped = (!self.is_healthy).then_some(current);
                self.check();
            }
            None => {}
        }
        begun
    }

    /// Records the end of a turn. Only our exit ends the retries: the result must not be lost.
    fn conclude(&mut self, marker: &RolloutRecord, verdict: Option<&Result<(), String>>) {
        let mut has_warned = false;
        while let Err(error) = self.try_to_conclude(marker, verdict) {
            if error.code != CONFLICT && !std::mem::replace(&mut has_warned, true) {
                self.output.note(&format!("can't record the end of the turn: {error}; retrying"));
            }
            thread::sleep(SETTLE);
        }
    }

    fn try_to_conclude(
        &mut self,
        marker: &RolloutRecord,
        verdict: Option<&Result<(), String>>,
    ) -> Result<(), CliError> {
        let mut records = self.store.read_records()?;
        records.trying.take_if(|it| it.turn == marker.turn);
        records.failed.take_if(|it| it.turn == marker.turn);
        // If the lock was lost, others may have gone on.
        let is_newest =
            |it: &Option<RolloutRecord>| it.as_ref().is_none_or(|it| it.revision < marker.revision);
        match verdict {
            Some(Ok(())) if records.failed.is_none() && is_newest(&records.good) => {
                records.good = Some(RolloutRecord { turn: None, machine: None, ..marker.clone() });
            }
            Some(Err(why)) if self.is_healthy && is_newest(&records.failed) => {
                records.failed = Some(RolloutRecord { why: Some(why.clone()), ..marker.clone() });
            }
            Some(_) | None => {}
        }
        self.store.store(records)
    }

    fn check(&mut self) {
        self.is_healthy = self.ask(RolloutOrder::Check) == Some(Ok(()));
    }

    /// Keeps the lease alive until the main thread replies; `None` if it is ending.
    fn ask(&mut self, order: RolloutOrder) -> Option<Result<(), String>> {
        self.link.send(order);
        loop {
            match self.link.receive() {
                Err(TryRecvError::Empty) => {}
                reply => return reply.ok(),
            }
            self.lease.take_if(|it| it.turn().is_err());
            let lease = self.lease.as_ref();
            let fds = lease.and_then(HeldLease::as_fd).into_iter().chain([self.link.as_fd()]);
            let wake_at = lease.map(|it| Instant::now() + it.wake_at().remaining());
            waiting::until_readable_by(fds, wake_at);
        }
    }
}
