//! A queue worker without an item. It joins the line of idle workers, and watches either the whole
//! queue or the worker ahead of it, depending on its position.

use std::time::{Duration, Instant};

use common::client::watch::Event;
use common::key::Key;
use common::ops::failure::ErrorCode;
use common::ops::keys::Selection;
use common::ops::reply::{Delete, Written};
use common::ops::request::Request;
use common::ops::txn::TXN_OPS_MAX;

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

/// How long an exiting worker tries to delete its key in the line of idle workers. A leftover key
/// only delays one item by a second or two, so a longer wait isn't worth it.
const LEAVE_MAX: Duration = Duration::from_secs(1);

/// The most keys of overtaken workers that are removed at once: as many as fit in one transaction
/// beside the ticket and the worker's own key.
const OVERTAKEN_MAX: usize = TXN_OPS_MAX - 2;

pub(super) struct IdleQueueWorker {
    key: Key,
    /// The worker's position in the line of idle workers; `Some` while its key there may exist.
    position: Option<IdleWorkerPosition>,
    /// The watch of the whole queue. It is also used to wait until an outage is over.
    queue: KeyChangeWatcher,
    /// The last snapshot of the queue, kept current by its watch; `None` if events may have been
    /// missed.
    followed: Option<FollowedQueue>,
    /// While the worker ahead in line is watched instead of the queue: that worker's key, the
    /// watch, and when to stop waiting.
    ahead: Option<(Key, KeyChangeWatcher, Instant)>,
}

impl IdleQueueWorker {
    /// Creates an idle worker that is not in line yet. Fails if there is no daemon.
    pub(super) fn new(globals: &GlobalFlags, queue: &QueueKeys) -> Result<Self, CliError> {
        let key = queue.key("sleep/", &format!("{:016x}", rand::random::<u64>()));
        let queue = KeyChangeWatcher::new(globals, vec![Selection::Prefix(queue.prefix.clone())])?;
        Ok(Self { key, position: None, queue, followed: None, ahead: None })
    }

    pub(super) fn another_client(&self) -> CliNodeClient {
        self.queue.client.another()
    }

    /// Decides what a worker without a ticket does next. A worker that is not in the line of idle
    /// workers takes any unassigned item.
    pub(super) fn plan(&mut self, view: &QueueItemsAndWaiters) -> IdleWorkerAction {
        match &mut self.position {
            Some(position) => position.plan(view, Instant::now()),
            None if view.unassigned_items().is_empty() => IdleWorkerAction::WatchQueue,
            None => IdleWorkerAction::Take { overtaken: Vec::new() },
        }
    }

    /// Joins the line of idle workers, unless this worker is in it. Returns whether the line
    /// changed.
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
        // If the quota leaves no space for its key, the worker behaves as the last in line.
        self.position.get_or_insert_with(|| IdleWorkerPosition::new(self.key.clone(), commit));
        match outcome {
            Err(error) if error.code == CliErrorCode::Node(ErrorCode::Quota) => Ok(false),
            outcome => outcome.map(|_| true),
        }
    }

    /// Returns the deletions that remove this worker, and the `overtaken` ones, from the line.
    pub(super) fn removal(&self, overtaken: Vec<Key>) -> impl Iterator<Item = Request> {
        let own = self.position.as_ref().map(|_| self.key.clone());
        let keys = overtaken.into_iter().take(OVERTAKEN_MAX).chain(own);
        keys.map(|key| Request::delete(Selection::Key(key)))
    }

    /// Records that this worker has left the line, and stops its watches, which nobody would read.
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

    /// Waits by applying watch events to the local copy of the queue, so that the worker sends no
    /// reads while new items are for other workers.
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

    /// Decides the next action from the local copy of the queue. Returns `None` if there is no
    /// copy, or if this worker has to join the line again.
    fn plan_followed(&mut self) -> Option<IdleWorkerAction> {
        let view = self.followed.as_ref()?.view();
        let position = self.position.as_mut().filter(|_| view.idle_workers.contains(&self.key))?;
        Some(position.plan(view, Instant::now()))
    }

    /// Returns `error` unless it is transient. After a transient error, the next `wait` just
    /// pauses.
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
        // Replace the client to close its connection: the node sends events while that is open.
        self.queue.client = self.another_client();
    }
}
