//! A queue worker without an item. It joins the line of idle workers, and watches either the whole
//! queue or the worker ahead of it, depending on its position.

use std::time::{Duration, Instant};

use distdb_protocol::client::watch::Event;
use distdb_protocol::key::Key;
use distdb_protocol::ops::failure::ErrorCode;
use distdb_protocol::ops::keys::Selection;
use distdb_protocol::ops::reply::{Delete, Written};
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::txn::TXN_OPS_MAX;

use crate::cmd::jobs::queue::QueueKeys;
use crate::cmd::jobs::queue::assignment::QueueItemsAndWaiters;
use crate::cmd::jobs::queue::followed_queue::FollowedQueue;
use crate::cmd::jobs::queue::position::{IdleWorkerAction, IdleWorkerPosition};
use crate::process::signals::UnixSignalReader;
use crate::support::change_watcher::{ChangeWaitOutcome, KeyChangeWatcher};
use crate::support::locking;
use crate::term::client::{CliNodeClient, Deadline};
use crate::term::error::{CliError, CliErrorCode};
use crate::term::flags::GlobalFlags;
use crate::term::output::CliOutputStreams;

/// How long an exiting queue worker tries to delete the key that lists it as waiting for an item. A
/// leftover key only delays one item by a second or two, so a longer wait isn't worth it.
const LEAVE_MAX: Duration = Duration::from_secs(1);

/// The most dead workers that one transaction removes from the waiting list of idle workers. Two of
/// the transaction's operations are reserved: one removes this worker from the list, and one
/// requests an item for it.
const OVERTAKEN_MAX: usize = TXN_OPS_MAX - 2;

pub(super) struct IdleQueueWorker {
    key: Key,
    /// This worker's place in the waiting list of idle workers. It is `Some` from the first attempt
    /// to join the list until the worker has left it.
    position: Option<IdleWorkerPosition>,
    /// Watches all keys of the work queue. After an error, it delays restarting its watch, so
    /// waiting on it also serves as the pause before a retry.
    queue: KeyChangeWatcher,
    /// A local copy of the queue, which watch events keep up to date; `None` if events may have
    /// been missed.
    followed: Option<FollowedQueue>,
    /// Set while this worker waits for its predecessor in the waiting list of idle workers, instead
    /// of watching the whole queue. The fields are the predecessor's key, a watch on that key, and
    /// the deadline of the wait.
    ahead: Option<(Key, KeyChangeWatcher, Instant)>,
}

impl IdleQueueWorker {
    /// Creates a worker for `queue`. It does not yet register as waiting for an item. Fails if
    /// there is no daemon.
    pub(super) fn new(globals: &GlobalFlags, queue: &QueueKeys) -> Result<Self, CliError> {
        let key = queue.key("sleep/", &format!("{:016x}", rand::random::<u64>()));
        let queue = KeyChangeWatcher::new(globals, vec![Selection::Prefix(queue.prefix.clone())])?;
        Ok(Self { key, position: None, queue, followed: None, ahead: None })
    }

    pub(super) fn another_client(&self) -> CliNodeClient {
        self.queue.client.another()
    }

    /// Decides whether this idle worker should try to take a queue item now, or what to wait for.
    /// Idle workers are served in FIFO order. One that has not yet joined that line takes any item
    /// that no other worker is claiming.
    pub(super) fn plan(&mut self, view: &QueueItemsAndWaiters) -> IdleWorkerAction {
        match &mut self.position {
            Some(position) => position.plan(view, Instant::now()),
            None if view.unassigned_items().is_empty() => IdleWorkerAction::WatchQueue,
            None => IdleWorkerAction::Take { overtaken: Vec::new() },
        }
    }

    /// Adds this worker's key to the line of workers that wait for a queue item, unless it is there
    /// already. Returns whether the key was written.
    pub(super) fn join(
        &mut self,
        client: &mut CliNodeClient,
        view: &QueueItemsAndWaiters,
    ) -> Result<bool, CliError> {
        if self.position.is_some() && view.idle_workers.contains(&self.key) {
            return Ok(false);
        }
        let began = Instant::now();
        let outcome =
            client.call::<Written>(&Request::put(self.key.clone(), locking::host_and_pid()));
        let commit = if outcome.is_ok() { began.elapsed() } else { Duration::ZERO };
        // Start waiting even if the storage quota refused the `put` above. This worker is then
        // missing from the stored waiting list, and behaves as if it were last in it.
        self.position.get_or_insert_with(|| IdleWorkerPosition::new(self.key.clone(), commit));
        match outcome {
            Err(error) if error.code == CliErrorCode::Node(ErrorCode::Quota) => Ok(false),
            outcome => outcome.map(|_| true),
        }
    }

    /// Returns the requests that delete this worker's key from the line of idle workers. They also
    /// delete the keys in `overtaken`, of workers ahead of it that are presumed dead.
    pub(super) fn removal(&self, overtaken: Vec<Key>) -> impl Iterator<Item = Request> {
        let own = self.position.as_ref().map(|_| self.key.clone());
        let keys = overtaken.into_iter().take(OVERTAKEN_MAX).chain(own);
        keys.map(|key| Request::delete(Selection::Key(key)))
    }

    /// Records that this worker has left the line of idle workers. Stops its watches, because it
    /// does not read their events while it is busy.
    pub(super) fn on_removed(&mut self) {
        self.position = None;
        self.ahead = None;
        self.stop_watching_queue();
    }

    /// Tries to leave the line of idle workers, before the worker exits.
    pub(super) fn leave(&self, client: &mut CliNodeClient) {
        for request in self.removal(Vec::new()) {
            let _ = client.call_until::<Delete>(&request, Deadline::after(LEAVE_MAX));
        }
    }

    pub(super) fn watch_queue(&mut self, queue: &QueueKeys, view: QueueItemsAndWaiters) {
        self.ahead = None;
        self.followed = FollowedQueue::new(queue.clone(), view, Instant::now());
    }

    pub(super) fn watch_ahead(&mut self, key: Key, until: Instant) -> Result<(), CliError> {
        let changes = match self.ahead.take() {
            Some((before, changes, _)) if before == key => changes,
            Some(_) | None => KeyChangeWatcher::new(
                &self.queue.client.globals,
                vec![Selection::Key(key.clone())],
            )?,
        };
        self.ahead = Some((key, changes, until));
        self.stop_watching_queue();
        Ok(())
    }

    /// Waits until the worker should read the queue again, or until a terminating signal arrives.
    pub(super) fn wait(
        &mut self,
        signals: &UnixSignalReader,
        output: &CliOutputStreams,
    ) -> Result<ChangeWaitOutcome, CliError> {
        match &mut self.ahead {
            Some((_, changes, until)) => changes.wait(Some(*until), signals, output),
            None => self.follow_queue(signals, output),
        }
    }

    /// Waits until this idle worker has reason to read the queue again. Meanwhile it updates a
    /// local copy of the queue from watch events, so that items meant for other workers cause no
    /// reads.
    fn follow_queue(
        &mut self,
        signals: &UnixSignalReader,
        output: &CliOutputStreams,
    ) -> Result<ChangeWaitOutcome, CliError> {
        let mut until = None;
        loop {
            let followed = &mut self.followed;
            let outcome = self.queue.wait_observing(until, signals, output, &mut |event| {
                if let Event::Changes(_, changes) = event {
                    let before = followed.take().filter(|_| changes.mode.is_none());
                    let now = Instant::now();
                    *followed =
                        before.and_then(|copy| copy.after(&changes.events, changes.bytes, now));
                } else if let Event::Begun(..) = event {
                    *followed = None;
                }
            })?;
            if let ChangeWaitOutcome::Interrupted(_) = outcome {
                return Ok(outcome);
            }
            until = match self.plan_followed() {
                Some(IdleWorkerAction::WatchQueue) => None,
                Some(IdleWorkerAction::WatchAhead(_, until)) => Some(until),
                Some(IdleWorkerAction::Take { .. }) | None => {
                    self.followed = None;
                    return Ok(outcome);
                }
            };
        }
    }

    /// Decides what this idle worker does next, using only its local copy of the queue. Returns
    /// `None` if there is no copy, or if the worker is missing from the line of idle workers.
    fn plan_followed(&mut self) -> Option<IdleWorkerAction> {
        let view = self.followed.as_ref()?.view();
        let position = self.position.as_mut().filter(|_| view.idle_workers.contains(&self.key))?;
        Some(position.plan(view, Instant::now()))
    }

    /// Handles an error from accessing the queue. If it is transient, schedules a retry after a
    /// pause and returns `Ok`. Otherwise returns the error.
    pub(super) fn tolerate(
        &mut self,
        error: CliError,
        output: &CliOutputStreams,
    ) -> Result<(), CliError> {
        self.ahead = None;
        self.followed = None;
        self.queue.tolerate(error, output)
    }

    pub(super) fn end_outage(&mut self) {
        self.queue.outage.end();
        if let Some((_, changes, _)) = &mut self.ahead {
            changes.outage.end();
        }
    }

    fn stop_watching_queue(&mut self) {
        self.followed = None;
        self.queue.rest(Duration::ZERO);
        // Close the watch's connection by replacing its client. Otherwise the node keeps sending
        // events.
        self.queue.client = self.another_client();
    }
}
