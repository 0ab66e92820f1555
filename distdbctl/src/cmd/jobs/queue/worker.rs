//! `queue take`: claims items one after the other, under a lease that lasts while there is work.

use std::time::{Duration, Instant};

use distdb_protocol::key::Key;
use distdb_protocol::ops::keys::Put;
use distdb_protocol::ops::reply::TxnDone;
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::txn::Txn;

use crate::cmd::jobs::queue::QueueKeys;
use crate::cmd::jobs::queue::assignment::QueueItemsAndWaiters;
use crate::cmd::jobs::queue::flags::QueueTakeArgs;
use crate::cmd::jobs::queue::idle_worker::IdleQueueWorker;
use crate::cmd::jobs::queue::job::ClaimedJob;
use crate::cmd::jobs::queue::position::IdleWorkerAction;
use crate::process::signals::{self, ProcessTermination, UnixSignalReader};
use crate::process::{child, waiting};
use crate::support::change_watcher::ChangeWaitOutcome;
use crate::support::locking;
use crate::support::locking::held_lease::HeldLease;
use crate::term::client::CliNodeClient;
use crate::term::error::CliError;
use crate::term::exit::CliExitCode;
use crate::term::flags::GlobalFlags;
use crate::term::inherited;
use crate::term::output::CliOutputStreams;

/// How long `--loop` without `--retry-after` keeps a failed item before releasing it, so that a
/// short outage does not use up the item's tries.
const FAILURE_PAUSE: Duration = Duration::from_secs(1);

/// After this many consecutive failures of its command, a queue worker starts to pause between
/// items. It equals the default of `--tries`, so further failures are probably not caused by one
/// bad item.
const FAILURES_AT_FULL_SPEED: u32 = 5;

/// The longest pause that a worker takes after repeated failures, unless `--max-pause` is given.
/// With `--nonblock`, the default is zero instead, because a script is waiting for the worker to
/// exit.
const PAUSE_MAX: Duration = Duration::from_secs(60);

pub(super) fn take(
    globals: &GlobalFlags,
    take: &QueueTakeArgs,
    output: &CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    inherited::keep_for_command();
    if take.repeats {
        signals::become_standby();
    }
    child::check(&take.command[0])?;
    let queue = QueueKeys::named(&take.name);
    let idle = IdleQueueWorker::new(globals, &queue)?;
    let client = idle.another_client();
    let signals = UnixSignalReader::catch()?;
    let mut worker = QueueWorker {
        client,
        queue,
        take,
        signals,
        output,
        idle,
        held_lease: None,
        has_paused: false,
    };
    let end = worker.serve();
    worker.release();
    worker.idle.leave(&mut worker.client);
    end.map(ProcessTermination::reach)
}

struct QueueWorker<'a> {
    client: CliNodeClient,
    queue: QueueKeys,
    take: &'a QueueTakeArgs,
    signals: &'static UnixSignalReader,
    output: &'a CliOutputStreams,
    idle: IdleQueueWorker,
    /// The lease that this worker holds while it requests or processes an item; `None` at other
    /// times. The keys that record the request and the ownership of the item expire with it.
    held_lease: Option<HeldLease>,
    /// Whether the worker has paused after repeated failures of its command. It then takes the
    /// least tried item next, rather than the oldest, in case the failures came from bad items.
    has_paused: bool,
}

/// The result of reading the queue once and acting on it.
enum QueuePollOutcome<'a> {
    Claimed(ClaimedJob<'a>),
    LookAgain,
    NoneFree,
}

impl<'a> QueueWorker<'a> {
    fn serve(&mut self) -> Result<ProcessTermination, CliError> {
        let take = self.take;
        let output = self.output;
        let mut when_empty = None;
        // The current run of failed jobs: how many there were, and the id of the first failed item.
        let mut streak: Option<(u32, String)> = None;
        loop {
            let claimed = self.claim();
            if claimed.is_ok() {
                self.idle.end_outage();
            } else {
                self.abandon();
            }
            match claimed {
                Ok(Some(job)) if !take.repeats => {
                    return self.work(&job).map(ProcessTermination::With);
                }
                Ok(Some(job)) => {
                    let fail = |error| CliOutputStreams::with_style(output.style()).fail(&error);
                    let exit = self.work(&job).unwrap_or_else(fail);
                    if self.held_lease.as_ref().is_some_and(HeldLease::is_left_to_expire) {
                        // A process of this job has survived SIGKILL, so start no other job.
                        return Ok(ProcessTermination::With(exit));
                    }
                    when_empty =
                        when_empty.filter(|earlier| *earlier != CliExitCode::DONE).or(Some(exit));
                    let (failures, first) = streak.get_or_insert_with(|| (0, job.id.clone()));
                    *failures = failures.saturating_add(1);
                    if exit == CliExitCode::DONE {
                        streak = None;
                    } else if *first != job.id {
                        // Pause only if different items have failed, which suggests an outage. One
                        // item that fails repeatedly is probably just a bad item.
                        self.slow_down(*failures);
                    }
                    continue;
                }
                Ok(None) if take.nonblock && self.signals.ending().is_none() => {
                    return Ok(ProcessTermination::With(when_empty.unwrap_or(CliExitCode::NO)));
                }
                Ok(None) => {}
                Err(error) if take.nonblock => return Err(error),
                Err(error) => self.idle.tolerate(error, output)?,
            }
            if let ChangeWaitOutcome::Interrupted(signal) = self.idle.wait(self.signals, output)? {
                return Ok(ProcessTermination::By(signal));
            }
        }
    }

    /// Claims the next item. Returns `None` if none is free, or after a terminating signal.
    fn claim(&mut self) -> Result<Option<ClaimedJob<'a>>, CliError> {
        let mut move_error = None;
        while self.signals.ending().is_none() {
            match self.step(&mut move_error) {
                Ok(QueuePollOutcome::Claimed(job)) => return Ok(Some(job)),
                Ok(QueuePollOutcome::LookAgain) => {}
                Ok(QueuePollOutcome::NoneFree) => return move_error.map_or(Ok(None), Err),
                Err(error) if error.is_lease_over() => self.abandon(),
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    /// Reads the queue, and takes the next step towards claiming an item.
    ///
    /// An item that has no tries left is moved to the queue `NAME.failed`. If that fails, the error
    /// is stored in `move_error` rather than returned, so that the worker can go on to the next
    /// item.
    fn step(
        &mut self,
        move_error: &mut Option<CliError>,
    ) -> Result<QueuePollOutcome<'a>, CliError> {
        let view = QueueItemsAndWaiters::read(&mut self.client, &self.queue)?;
        let ticket = self.held_lease.as_ref().map(|lease| self.queue.ticket(lease.id));
        let rank = view.tickets.iter().position(|key| Some(key) == ticket.as_ref());
        let mut item = rank.and_then(|rank| view.free.get(rank)).cloned();
        if let Some(assigned) = item.as_mut().filter(|_| self.has_paused) {
            *assigned = view.least_tried(&mut self.client, &self.queue, assigned)?;
        }
        if let Some((item, held_lease)) = item.zip(self.held_lease.as_mut()) {
            let Some(job) = ClaimedJob::claim(&mut self.client, self.take, &item, held_lease)?
            else {
                return Ok(QueuePollOutcome::LookAgain);
            };
            if !job.is_exhausted() {
                self.has_paused = false;
                return held_lease.freshen().map(|()| QueuePollOutcome::Claimed(job));
            }
            if let Err(error) = job.give_up(held_lease, self.output) {
                *move_error = Some(error).filter(|error| !error.is_lease_over());
            }
            return Ok(QueuePollOutcome::LookAgain);
        }
        match self.idle.plan(&view) {
            IdleWorkerAction::Take { overtaken } => {
                self.draw_ticket(overtaken).map(|()| QueuePollOutcome::LookAgain)
            }
            IdleWorkerAction::WatchQueue | IdleWorkerAction::WatchAhead(..)
                if self.take.nonblock || move_error.is_some() =>
            {
                Ok(QueuePollOutcome::NoneFree)
            }
            IdleWorkerAction::WatchQueue => self.become_idle(view, None),
            IdleWorkerAction::WatchAhead(key, until) => self.become_idle(view, Some((key, until))),
        }
    }

    fn draw_ticket(&mut self, overtaken: Vec<Key>) -> Result<(), CliError> {
        let held_lease = match &mut self.held_lease {
            Some(held_lease) => held_lease,
            none => none.insert(HeldLease::begin(self.client.another(), self.take.ttl)?),
        };
        held_lease.freshen()?;
        let put = Put::new(self.queue.ticket(held_lease.id), locking::host_and_pid());
        let put = Request::Put(Put { lease: Some(held_lease.id), ..put });
        let then = self.idle.removal(overtaken).chain([put]).collect();
        self.client.call::<TxnDone>(&Request::Txn(Txn { then, ..Txn::new() }))?;
        self.idle.on_removed();
        Ok(())
    }

    fn become_idle(
        &mut self,
        view: QueueItemsAndWaiters,
        ahead: Option<(Key, Instant)>,
    ) -> Result<QueuePollOutcome<'a>, CliError> {
        self.release();
        if self.idle.join(&mut self.client, &view)? {
            return Ok(QueuePollOutcome::LookAgain);
        }
        match ahead {
            Some((key, until)) => self.idle.watch_ahead(key, until)?,
            None => self.idle.watch_queue(&self.queue, view),
        }
        Ok(QueuePollOutcome::NoneFree)
    }

    fn work(&mut self, job: &ClaimedJob<'_>) -> Result<CliExitCode, CliError> {
        let held_lease = self.held_lease.as_mut().expect("an item is claimed under a lease");
        let outcome = job.work(held_lease, self.signals, self.output);
        if outcome == Ok(CliExitCode::DONE) || held_lease.is_left_to_expire() {
            return outcome;
        }
        let is_delayed = outcome.is_ok() && self.take.retry_after.is_some();
        if self.take.repeats && !is_delayed {
            self.pause(FAILURE_PAUSE);
        }
        if outcome.is_ok() {
            self.release();
        } else {
            self.abandon();
        }
        outcome
    }

    /// Pauses after too many consecutive failures, twice as long for each further one. Other
    /// workers can take the items meanwhile.
    fn slow_down(&mut self, failures: u32) {
        let excess = failures.saturating_sub(FAILURES_AT_FULL_SPEED);
        let default = if self.take.nonblock { Duration::ZERO } else { PAUSE_MAX };
        let longest = self.take.max_pause.unwrap_or(default);
        let pause = FAILURE_PAUSE.saturating_mul(2_u32.saturating_pow(excess)).min(longest);
        if excess > 0 && !pause.is_zero() && self.signals.ending().is_none() {
            let text = humantime::format_duration(pause);
            self.output.note(&format!("{failures} failures in a row; pausing for {text}"));
            self.pause(pause);
            self.has_paused = true;
        }
    }

    fn pause(&self, duration: Duration) {
        let until = Instant::now() + duration;
        while self.signals.ending().is_none() && Instant::now() < until {
            waiting::until_readable_by([self.signals.as_fd()], Some(until));
        }
    }

    /// Revokes the worker's lease, which deletes its temporary keys. That frees the queue item that
    /// it has taken, or cancels its registration for the next item.
    fn release(&mut self) {
        if let Some(held_lease) = self.held_lease.take() {
            locking::release_lease(held_lease, None, self.output);
        }
    }

    fn abandon(&mut self) {
        if let Some(held_lease) = self.held_lease.take() {
            held_lease.abandon();
        }
    }
}
