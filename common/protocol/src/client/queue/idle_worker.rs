//! A queue worker without an item. It joins the line of idle workers, and watches either the whole
//! queue or the worker ahead of it, depending on its position.
//!
//! The watch needs no history: each start counts as a change, and the read that follows misses
//! nothing, however long the outage was.

use std::time::Duration;

use serde::de::IgnoredAny;

use crate::client::driver::call;
use crate::client::queue::assignment::QueueItemsAndWaiters;
use crate::client::queue::followed_queue::FollowedQueue;
use crate::client::queue::kept_places::Place;
use crate::client::queue::position::{IdleWorkerAction, IdleWorkerPosition};
use crate::client::queue::{QueueKeys, TakeDriver};
use crate::client::watch::{Event, PROGRESS, Watches};
use crate::client::{Error, Patience, Policy};
use crate::key::Key;
use crate::ops::admin::Watch;
use crate::ops::failure::{ErrorCode, Failure};
use crate::ops::keys::Selection;
use crate::ops::request::Request;
use crate::ops::txn::TXN_OPS_MAX;
use crate::time::Time;
use crate::value::Value;

/// The most dead workers that one transaction removes from the waiting list of idle workers. Two of
/// the transaction's operations are reserved: one removes this worker from the list, and one
/// requests an item for it.
const OVERTAKEN_MAX: usize = TXN_OPS_MAX - 2;

/// The most watch events between two decisions, so that a stream of changes can't starve a worker.
const EVENTS_MAX: usize = 1_024;

#[derive(Debug)]
pub(super) struct IdleQueueWorker {
    queue: QueueKeys,
    key: Key,
    policy: Policy,
    /// This worker's place in the waiting list of idle workers. It is `Some` from the start of the
    /// first attempt to join the list until the worker has left it.
    position: Option<IdleWorkerPosition>,
    /// When this worker last began to write its key into the waiting list.
    joined_at: Time,
    watch: Option<Watches>,
    /// Whether a node has confirmed `watch`.
    has_watch_begun: bool,
    /// Set while the worker watches its predecessor in the waiting list, instead of the whole
    /// queue. Holds the predecessor's key, and the deadline of the wait.
    ahead: Option<(Key, Time)>,
    /// A local copy of the queue, which watch events keep up to date; `None` if events may have
    /// been missed.
    followed: Option<FollowedQueue>,
}

impl IdleQueueWorker {
    /// Creates a worker for `queue`, which has not joined the line yet. `id` must be random.
    pub(super) fn new(queue: QueueKeys, id: u64, policy: Policy) -> Self {
        let key = queue.key("sleep/", &format!("{id:016x}"));
        Self {
            queue,
            key,
            policy,
            position: None,
            joined_at: Time::default(),
            watch: None,
            has_watch_begun: false,
            ahead: None,
            followed: None,
        }
    }

    /// Decides whether this idle worker should try to take a queue item now, or what to wait for.
    /// Idle workers are served in FIFO order. One that has not yet joined that line takes any item
    /// that no other worker is claiming.
    pub(super) fn plan(&mut self, view: &QueueItemsAndWaiters, now: Time) -> IdleWorkerAction {
        match &mut self.position {
            Some(position) => position.plan(view, now),
            None if view.unassigned_items().is_empty() => IdleWorkerAction::WatchQueue,
            None => IdleWorkerAction::Take { overtaken: Vec::new() },
        }
    }

    /// Adds this worker's key to the line of workers that wait for a queue item, unless it is there
    /// already. Returns whether the key was written.
    pub(super) async fn join(
        &mut self,
        driver: &mut impl TakeDriver,
        view: &QueueItemsAndWaiters,
        worker: Value,
    ) -> Result<bool, Error> {
        let is_new = self.position.is_none();
        if !is_new && view.idle_workers.contains(&self.key) {
            return Ok(false);
        }
        // Start waiting even if the storage quota refuses the `put` below. This worker is then
        // missing from the stored waiting list, and behaves as if it were last in it.
        self.position.get_or_insert(IdleWorkerPosition::new(self.key.clone(), Duration::ZERO));
        self.joined_at = driver.now();
        match call::<IgnoredAny>(driver.requests(), Request::put(self.key.clone(), worker)).await {
            Ok(_) if is_new => {
                let commit = driver.now().since(self.joined_at);
                self.position = Some(IdleWorkerPosition::new(self.key.clone(), commit));
                Ok(true)
            }
            Err(error) if error.code() == Some(ErrorCode::Quota) => Ok(false),
            outcome => outcome.map(|_| true),
        }
    }

    pub(super) fn is_in_line(&self) -> bool {
        self.position.is_some()
    }

    /// Returns the keys that leave the line of idle workers together with this worker: its own, and
    /// those in `overtaken`, of workers ahead of it that are presumed dead.
    pub(super) fn leaving<'a>(&'a self, overtaken: &'a [Key]) -> impl Iterator<Item = &'a Key> {
        overtaken.iter().take(OVERTAKEN_MAX).chain(self.is_in_line().then_some(&self.key))
    }

    /// Returns the requests that delete the keys of [`Self::leaving`].
    pub(super) fn removal(&self, overtaken: &[Key]) -> Vec<Request> {
        self.leaving(overtaken).map(|key| Request::delete(Selection::Key(key.clone()))).collect()
    }

    /// Records that this worker has left the line of idle workers. Stops its watch, because it does
    /// not read the events while it is busy.
    pub(super) fn on_removed(&mut self, driver: &mut impl TakeDriver) {
        self.position = None;
        self.stop_watching(driver);
    }

    pub(super) fn detach_place(&mut self, driver: &mut impl TakeDriver) -> Option<Place> {
        self.stop_watching(driver);
        let position = self.position.take()?;
        Some(Place { key: self.key.clone(), position, joined_at: self.joined_at })
    }

    pub(super) fn resume_place(&mut self, place: Place) {
        assert!(self.position.is_none(), "a worker has one place");
        self.key = place.key;
        self.position = Some(place.position);
        self.joined_at = place.joined_at;
    }

    /// Makes the next wait watch the worker `ahead` until a deadline, or else the whole queue,
    /// which was last read as `view`.
    pub(super) fn watch(
        &mut self,
        driver: &mut impl TakeDriver,
        view: QueueItemsAndWaiters,
        ahead: Option<(Key, Time)>,
    ) {
        if self.ahead.as_ref().map(|(key, _)| key) != ahead.as_ref().map(|(key, _)| key) {
            self.stop_watching(driver);
        }
        if ahead.is_none() {
            self.followed = FollowedQueue::new(self.queue.clone(), view, driver.now());
        }
        self.ahead = ahead;
    }

    /// Handles an error from accessing the queue, and returns it if it is permanent. Otherwise the
    /// next wait pauses, and ends once a new watch of the queue has begun.
    pub(super) fn rest_after(
        &mut self,
        driver: &mut impl TakeDriver,
        error: &Error,
    ) -> Result<(), Error> {
        let is_passing = matches!(error.code(), Some(ErrorCode::Quota | ErrorCode::Compacted));
        if !is_passing && !self.policy.may_pass(error, Patience::Lasting) {
            return Err(error.clone());
        }
        self.stop_watching(driver);
        let now = driver.now();
        self.watch = Some(self.new_watch(now + self.policy.pause_after(now, error)));
        Ok(())
    }

    /// Waits until the worker has reason to read the queue again, is interrupted, or must give up.
    /// Meanwhile it updates its copy of the queue, so that items for other workers cause no reads.
    pub(super) async fn wait(
        &mut self,
        driver: &mut impl TakeDriver,
        give_up_at: Option<Time>,
    ) -> Result<(), Error> {
        let mut until = self.ahead.as_ref().map(|(_, until)| *until);
        loop {
            self.wait_for_change(driver, until.into_iter().chain(give_up_at).min()).await?;
            let now = driver.now();
            if driver.is_interrupted() || give_up_at.is_some_and(|at| now >= at) {
                return Ok(());
            }
            until = match self.plan_followed(now) {
                Some(IdleWorkerAction::WatchQueue) => None,
                Some(IdleWorkerAction::WatchAhead(_, until)) => Some(until),
                Some(IdleWorkerAction::Take { .. }) | None => {
                    self.followed = None;
                    return Ok(());
                }
            };
        }
    }

    /// Waits until a watched key may have changed, and handles all events that have arrived.
    async fn wait_for_change(
        &mut self,
        driver: &mut impl TakeDriver,
        mut until: Option<Time>,
    ) -> Result<(), Error> {
        if self.watch.is_none() {
            self.watch = Some(self.new_watch(driver.now()));
        }
        let watch = self.watch.as_mut().expect("it was just created");
        let mut changes_count = 0;
        while changes_count < EVENTS_MAX {
            match driver.next_event(watch, until).await {
                Ok(None) => break,
                Ok(Some(Event::Begun(..))) => {
                    self.has_watch_begun = true;
                    self.followed = None;
                }
                Ok(Some(Event::Changes(_, changes))) => {
                    let before = self.followed.take().filter(|_| changes.mode.is_none());
                    let now = driver.now();
                    self.followed =
                        before.and_then(|copy| copy.after(&changes.events, changes.bytes, now));
                }
                Ok(Some(Event::Interrupted(error))) => return Err(error),
                // Silence is no error while the watch is starting, which has its own timeout.
                Ok(Some(Event::Silent)) if self.has_watch_begun => {
                    let message =
                        "the node is not responding; it may be partitioned from the cluster";
                    return Err(Failure::new(ErrorCode::NoQuorum, message).into());
                }
                Ok(Some(_)) => continue,
                // The node has ended a running watch, perhaps just because the keys' mode has
                // changed. If the cause is permanent, the restart fails with the real error.
                Err(error) if self.has_watch_begun => {
                    return Err(Failure::new(ErrorCode::ShuttingDown, error.message()).into());
                }
                Err(error) => return Err(error),
            }
            changes_count += 1;
            until = Some(driver.now());
        }
        Ok(())
    }

    /// Decides what this idle worker does next, using only its local copy of the queue. Returns
    /// `None` if there is no copy, or if the worker is missing from the line of idle workers.
    fn plan_followed(&mut self, now: Time) -> Option<IdleWorkerAction> {
        let view = self.followed.as_ref()?.view();
        let position = self.position.as_mut().filter(|_| view.idle_workers.contains(&self.key))?;
        Some(position.plan(view, now))
    }

    fn new_watch(&self, begin_at: Time) -> Watches {
        let selection = match &self.ahead {
            Some((key, _)) => Selection::Key(key.clone()),
            None => Selection::Prefix(self.queue.prefix().to_owned()),
        };
        let request = Request::Watch(Watch { progress: Some(PROGRESS), ..Watch::new(selection) });
        Watches::new(begin_at, vec![request], self.policy)
    }

    fn stop_watching(&mut self, driver: &mut impl TakeDriver) {
        self.watch = None;
        self.has_watch_begun = false;
        self.ahead = None;
        self.followed = None;
        driver.close_watches();
    }
}
