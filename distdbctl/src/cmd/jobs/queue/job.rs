//! A queue item that a worker has claimed. The user's command runs for it under the worker's lease,
//! as under a lock, and the outcome is stored.

use std::time::Duration;

use distdb_protocol::key::Key;
use distdb_protocol::ops::compare::{Compare, Relation, Target};
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::keys::{Incr, Put, Selection};
use distdb_protocol::ops::locks::LeaseGrant;
use distdb_protocol::ops::reply::{Get, Lease, OpDone, TxnDone};
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::txn::Txn;
use distdb_protocol::time::millis;

use crate::cmd::jobs::queue::flags::QueueTakeArgs;
use crate::cmd::jobs::queue::{DELAYED, QueueKeys};
use crate::process::run::UserCommand;
use crate::process::signals::UnixSignalReader;
use crate::support::locking::held_lease::HeldLease;
use crate::support::locking::supervised_child::{ChildOutcome, SupervisedChild};
use crate::support::{locking, operands};
use crate::term::answer;
use crate::term::client::CliNodeClient;
use crate::term::error::CliError;
use crate::term::exit::CliExitCode;
use crate::term::inherited;
use crate::term::output::CliOutputStreams;

/// The retry delay stops doubling at this value, so that an item with many tries is not put off for
/// years.
const DELAY_MAX: Duration = Duration::from_secs(3_600);

pub(super) struct ClaimedJob<'a> {
    take: &'a QueueTakeArgs,
    queue: QueueKeys,
    pub(super) id: String,
    value: Vec<u8>,
    /// The number of this attempt, counting from 1.
    attempt: i64,
    /// The revision at which the item was claimed.
    revision: u64,
}

impl<'a> ClaimedJob<'a> {
    /// Takes the queue item `item` for this worker, in a transaction. That also deletes the
    /// worker's key in `ready/`, which listed it as about to take an item. Returns `None`, and
    /// keeps that key, if another worker took the item first.
    pub(super) fn claim(
        client: &mut CliNodeClient,
        take: &'a QueueTakeArgs,
        item: &Key,
        held_lease: &HeldLease,
    ) -> Result<Option<Self>, CliError> {
        // Read the item's value before the transaction that claims it. The cluster stores a
        // transaction's reply to deduplicate retries, and the value would make that reply large.
        let read: Get = client.call(&Request::get(item.clone(), None))?;
        let Some(item) = &read.item else { return Ok(None) };
        let queue = QueueKeys::named(&take.name);
        let id = queue.id(&item.key).to_owned();
        let taken = queue.key("taken/", &id);
        let lease = Some(held_lease.id);
        let compares = vec![
            equals(item.key.clone(), Target::Mod(item.mod_revision)),
            equals(taken.clone(), Target::Create(0)),
        ];
        let then = vec![
            Request::Incr(Incr::new(queue.key("tries/", &id))),
            Request::Put(Put { lease, ..Put::new(taken, locking::host_and_pid()) }),
            Request::delete(Selection::Key(queue.ticket(held_lease.id))),
        ];
        let done: TxnDone = client.call(&Request::Txn(Txn { compares, then, ..Txn::new() }))?;
        let Some(OpDone::Incr(tries)) = done.results.first() else { return Ok(None) };
        let value = answer::of(item)?;
        let attempt = tries.value;
        let revision = done.revision;
        Ok(Some(Self { take, queue, id, value, attempt, revision }))
    }

    /// Whether the item has no tries left, which happens if the worker of its last try has died.
    pub(super) fn is_exhausted(&self) -> bool {
        self.attempt > self.take.tries.into()
    }

    /// Runs the user's command for the item, and stores the outcome in the queue.
    pub(super) fn work(
        &self,
        held_lease: &mut HeldLease,
        signals: &UnixSignalReader,
        output: &CliOutputStreams,
    ) -> Result<CliExitCode, CliError> {
        let outcome = match signals.ending() {
            Some(signal) => ChildOutcome::Interrupted(CliExitCode::of_signal(signal as i32)),
            None => self.run(held_lease, signals, output)?,
        };
        if outcome == ChildOutcome::Interrupted(CliExitCode::DONE) {
            output.note(&format!("item {} was interrupted, and stays in the queue", self.id));
        }
        let is_complete = outcome == ChildOutcome::Ended(CliExitCode::DONE);
        let is_interrupted = matches!(outcome, ChildOutcome::Interrupted(_));
        let exit = outcome.exit(&self.key("items/"))?;
        let stored = if is_complete {
            self.if_still_ours(held_lease, self.removal())
        } else if is_interrupted || signals.ending().is_some() {
            // Don't count this try: the worker got a signal, which is not the item's fault.
            let uncount = Incr { delta: -1, ..Incr::new(self.key("tries/")) };
            let free = Request::delete(Selection::Key(self.key("taken/")));
            self.if_still_ours(held_lease, vec![Request::Incr(uncount), free])
        } else {
            self.on_failed(exit, held_lease, output)
        };
        stored.map(|()| exit).map_err(|error| locking::unrecorded(&error))
    }

    /// Moves the item to the queue `NAME.failed`.
    pub(super) fn give_up(
        &self,
        held_lease: &HeldLease,
        output: &CliOutputStreams,
    ) -> Result<(), CliError> {
        let name = format!("{}.failed", self.take.name);
        let failed = QueueKeys::named(&name);
        let key = failed.key("items/", &failed.next_id(&mut held_lease.another_client(), None)?);
        let put = Request::put(key, operands::checked_value(self.value.clone())?);
        self.if_still_ours(held_lease, self.removal().into_iter().chain([put]).collect())?;
        output.note(&format!("item {} was moved to the queue {name}", self.id));
        Ok(())
    }

    fn run(
        &self,
        held_lease: &mut HeldLease,
        signals: &UnixSignalReader,
        output: &CliOutputStreams,
    ) -> Result<ChildOutcome, CliError> {
        let variables =
            [("DISTDB_ITEM", self.id.clone()), ("DISTDB_TRY", self.attempt.to_string())];
        let deadlines = held_lease.deadlines();
        let style = output.style();
        let command = UserCommand::job(&self.take.command);
        let supervised =
            SupervisedChild::begin(command, &variables, Some(&self.value), deadlines, style)?;
        if !self.take.repeats {
            inherited::close_kept();
        }
        supervised.supervise(held_lease, signals)
    }

    fn on_failed(
        &self,
        exit: CliExitCode,
        held_lease: &HeldLease,
        output: &CliOutputStreams,
    ) -> Result<(), CliError> {
        let id = &self.id;
        let attempt = self.attempt;
        let tries = self.take.tries;
        let code = exit.code();
        let failed =
            format!("item {id} failed with exit code {code}, in attempt {attempt} of {tries}");
        if attempt >= tries.into() {
            output.note(&failed);
            return self.give_up(held_lease, output);
        }
        let Some(delay) = self.take.retry_after.map(|first| delay(first, attempt)) else {
            output.note(&failed);
            return Ok(());
        };
        output.note(&format!("{failed}; retrying in {}", humantime::format_duration(delay)));
        // To delay the retry, keep the item marked as taken, under a new lease that expires after
        // `delay`. This needs no synchronized clocks.
        let lease: Lease =
            held_lease.conclude(&Request::LeaseGrant(LeaseGrant::new(millis(delay))))?;
        let put = Put::new(self.key("taken/"), operands::checked_value(DELAYED.into())?);
        match self
            .if_still_ours(held_lease, vec![Request::Put(Put { lease: Some(lease.lease), ..put })])
        {
            // Nothing is left to delay. Either the lease granted above has already expired, so the
            // retry is due, or another worker has taken the item.
            Err(error) if error.is_lease_over() => Ok(()),
            outcome => outcome,
        }
    }

    fn key(&self, part: &str) -> Key {
        self.queue.key(part, &self.id)
    }

    fn removal(&self) -> Vec<Request> {
        let delete = |part| Request::delete(Selection::Key(self.key(part)));
        ["items/", "taken/", "tries/"].map(delete).into()
    }

    /// Runs the operations `then` in a transaction, provided that this worker still owns the item.
    /// Fails if another worker has taken it over.
    fn if_still_ours(&self, held_lease: &HeldLease, then: Vec<Request>) -> Result<(), CliError> {
        let compares = vec![equals(self.key("tries/"), Target::Mod(self.revision))];
        let done: TxnDone =
            held_lease.conclude(&Request::Txn(Txn { compares, then, ..Txn::new() }))?;
        let lost = Failure::new(ErrorCode::LeaseLost, "another worker has taken over the item");
        if done.succeeded { Ok(()) } else { Err(lost.into()) }
    }
}

/// Returns the delay after the try number `attempt`. It starts at `first`, and doubles with each
/// try.
fn delay(first: Duration, attempt: i64) -> Duration {
    let factor = 1 << (attempt.clamp(1, 32) - 1);
    first.saturating_mul(factor).min(DELAY_MAX.max(first))
}

fn equals(key: Key, target: Target) -> Compare {
    Compare { key, relation: Relation::Equal, target }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_delay_doubles_up_to_an_hour_and_never_shrinks() {
        let seconds = |first, attempt| delay(Duration::from_secs(first), attempt).as_secs();
        let delays = [1, 2, 3, 9, 10, i64::MAX].map(|attempt| seconds(10, attempt));
        assert_eq!(delays, [10, 20, 40, 2_560, 3_600, 3_600]);
        assert_eq!(seconds(7_200, 3), 7_200);
    }
}
