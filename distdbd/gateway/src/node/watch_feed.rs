//! Feeds: the connections to the daemon that watch streams share. Each feed has one timer for
//! progress notifications.
//!
//! A feed never waits for a slow stream. It delivers the daemon's lines, in order, to the
//! [`WatchInbox`] of each stream, and cancels a subscription whose events don't fit there. A feed
//! closes when no stream holds it any more.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use distdb_client::Config;
use distdb_client::tokio::NodeLineReader;
use distdb_protocol::client::Error;
use distdb_protocol::ops::admin::Cancel;
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::range_watch::{Progress, Progressed};
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::ops::watching::WatchBegun;
use distdb_protocol::ops::{Id, OUTSTANDING_MAX};
use tokio::io::AsyncWriteExt;
use tokio::net::unix::OwnedWriteHalf;
use tokio::sync::Notify;
use tokio::task::{AbortHandle, yield_now};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};

use crate::node::watch_inbox::{WatchFeedId, WatchFeedRequestId, WatchInbox, WatchUpdate};
use crate::node::watch_message::{WatchFeedDecoder, WatchFeedMessage};
use crate::proto::Event;

/// A connection to the daemon takes no further watches once it has this many open requests. At
/// `OUTSTANDING_MAX`, the daemon stops reading the connection. Staying below that lets other
/// requests, such as cancellations, still get through.
const REQUESTS_MAX: usize = OUTSTANDING_MAX - 24;

/// Watch streams of several clients share connections to the daemon. No new stream joins a
/// connection that has this many open requests, so that the streams already on it can add more
/// watches.
const SHARED_MAX: usize = 128;

/// After reading this many bytes of watch events from the daemon, the reading task yields, so that
/// other tasks can send the events to the clients.
const SLICE_BYTES: usize = 64 * 1024;

/// The request id of every `cancel`. They share one id, because their answers are ignored.
const CANCEL_ID: u64 = 0;

/// Each progress interval has this many moments at which the timers of feeds fire. Feeds that share
/// a moment wake the gateway and the daemon only once. A single moment would put the notifications
/// of all watches into one burst.
const TICK_SLOTS: u32 = 8;

/// Opens feeds (connections to the daemon for watches), and keeps track of the shared ones.
#[derive(Debug)]
pub(crate) struct WatchFeedPool {
    config: Config,
    progress_interval: Duration,
    created_at: Instant,
    last_id: AtomicU64,
    shared: Mutex<Vec<Weak<WatchFeed>>>,
}

impl WatchFeedPool {
    pub(crate) fn new(config: Config, progress_interval: Duration) -> Self {
        Self {
            config,
            progress_interval,
            created_at: Instant::now(),
            last_id: AtomicU64::new(0),
            shared: Mutex::default(),
        }
    }

    /// Returns a watch connection to the daemon that several client streams share. Opens a new one
    /// if all shared connections are full.
    pub(crate) fn join(&self) -> Result<Arc<WatchFeed>, Error> {
        let mut shared = self.shared.lock().unwrap_or_else(PoisonError::into_inner);
        let mut open = shared.iter().rev().filter_map(Weak::upgrade);
        if let Some(feed) = open.find(|feed| feed.has_fewer_than(SHARED_MAX)) {
            return Ok(feed);
        }
        shared.retain(|feed| feed.strong_count() > 0);
        self.open().inspect(|feed| shared.push(Arc::downgrade(feed)))
    }

    /// Opens a new connection to the daemon for watches, without adding it to the pool of
    /// connections that client streams share.
    pub(crate) fn open(&self) -> Result<Arc<WatchFeed>, Error> {
        let (lines, writer) = NodeLineReader::open(&self.config, &mut 0)?;
        let id = WatchFeedId(self.last_id.fetch_add(1, Ordering::Relaxed));
        let router = Arc::new(WatchFeedRouter {
            id,
            config: self.config.clone(),
            state: Mutex::default(),
            has_unsent: Notify::new(),
        });
        let task = tokio::spawn(Arc::clone(&router).run(lines, writer, self.progress_timer()));
        Ok(Arc::new(WatchFeed { router, task: task.abort_handle() }))
    }

    fn progress_timer(&self) -> Interval {
        let first = first_tick(self.created_at.elapsed(), self.progress_interval);
        let mut timer = interval_at(self.created_at + first, self.progress_interval);
        timer.set_missed_tick_behavior(MissedTickBehavior::Skip);
        timer
    }
}

/// When the timer of a feed first fires: in the last of the [`TICK_SLOTS`] that begins within one
/// `interval` after `opened`. Both times count from the creation of the pool.
fn first_tick(opened: Duration, interval: Duration) -> Duration {
    let slot = interval / TICK_SLOTS;
    let excess_nanos = u64::try_from(opened.as_nanos() % slot.as_nanos());
    opened + interval - Duration::from_nanos(excess_nanos.expect("an interval is at most minutes"))
}

/// A connection to the daemon that carries watch subscriptions. Dropping this ends the task that
/// serves the connection.
#[derive(Debug)]
pub(crate) struct WatchFeed {
    router: Arc<WatchFeedRouter>,
    task: AbortHandle,
}

impl WatchFeed {
    /// Whether this connection to the daemon is still open, and has room for another watch.
    pub(crate) fn has_space(&self) -> bool {
        self.has_fewer_than(REQUESTS_MAX)
    }

    fn has_fewer_than(&self, requests: usize) -> bool {
        let state = self.router.state();
        state.end.is_none() && state.routes.len() < requests
    }

    /// Sends a `watch_range` or `progress` request on this connection to the daemon. The replies
    /// are queued in `inbox`, which belongs to the client's watch stream.
    pub(crate) fn submit(&self, request: Request, inbox: &Arc<WatchInbox>) -> WatchFeedRequestId {
        let route = if request.is_watch() {
            WatchReplyDestination::Subscription
        } else {
            WatchReplyDestination::Progress
        };
        self.router.submit(&mut self.router.state(), request, route(Arc::clone(inbox)))
    }

    /// Cancels the watch with the request id `id` at the daemon, unless it has already ended. Any
    /// further messages for that watch are ignored.
    pub(crate) fn cancel(&self, id: u64) {
        self.router.cancel(&mut self.router.state(), id);
    }
}

impl Drop for WatchFeed {
    fn drop(&mut self) {
        self.task.abort();
    }
}

#[derive(Debug)]
struct WatchFeedRouter {
    id: WatchFeedId,
    config: Config,
    state: Mutex<WatchFeedRouterState>,
    has_unsent: Notify,
}

#[derive(Debug, Default)]
struct WatchFeedRouterState {
    /// For each open request to the daemon, by request id: which watch stream gets its replies.
    routes: BTreeMap<u64, WatchReplyDestination>,
    last_id: u64,
    /// Encoded requests that wait to be written to the daemon's socket. The buffer can't grow
    /// without bound: the number of open requests is limited, and each causes at most one `cancel`
    /// request.
    unsent: Vec<u8>,
    /// Why the connection has ended; `None` while it is open.
    end: Option<Failure>,
}

/// Where the daemon's replies to one request on a watch connection are delivered.
#[derive(Debug)]
enum WatchReplyDestination {
    Subscription(Arc<WatchInbox>),
    Progress(Arc<WatchInbox>),
    Tick,
    Cancelled,
}

impl WatchFeedRouter {
    async fn run(self: Arc<Self>, lines: NodeLineReader, writer: OwnedWriteHalf, timer: Interval) {
        let failure = tokio::select! {
            failure = self.read(lines) => failure,
            never = self.write(writer) => match never {},
            never = self.request_progress_periodically(timer) => match never {},
        };
        let mut state = self.state();
        for (id, route) in std::mem::take(&mut state.routes) {
            self.end(id, &route, &failure);
        }
        state.end = Some(failure);
    }

    /// Forwards the daemon's messages to the clients' watch streams until the connection ends.
    /// Returns the failure to report to those streams. Its code decides what they do:
    /// - `SlowConsumer`: restart their watches on another connection;
    /// - `ShuttingDown`: end.
    async fn read(&self, mut lines: NodeLineReader) -> Failure {
        // The error code to report when the connection ends. If it ends before any reply, the
        // daemon has refused it, and would refuse a new one, too. So start with `ShuttingDown`,
        // which ends the watches instead of making them reconnect.
        let mut code = ErrorCode::ShuttingDown;
        let mut bytes = 0;
        let mut decoder = WatchFeedDecoder::default();
        while let Ok(line) = lines.next().await {
            let length = line.len();
            match decoder.decode(line).and_then(|message| self.on_message(message, length)) {
                // A reply shows that the daemon has accepted this connection. If the daemon closes
                // it later, the likely reason is that the gateway read too slowly. So report
                // `SlowConsumer`, which makes the watches reconnect. If the daemon has exited
                // instead, the reconnect fails.
                Ok(true) => code = ErrorCode::SlowConsumer,
                Ok(false) => {}
                Err(error) => {
                    tracing::warn!(%error, "can't read a line of the daemon; ending its watches");
                    code = ErrorCode::ShuttingDown;
                    break;
                }
            }
            bytes += length;
            if bytes >= SLICE_BYTES {
                bytes = 0;
                yield_now().await;
            }
        }
        Failure::new(code, "the connection to the daemon has ended")
    }

    /// Forwards a message from the daemon, `length` bytes long, to the watch stream that it is for.
    /// Returns `false` if the message has no request id, and so is an error about the connection.
    fn on_message(&self, message: WatchFeedMessage, length: usize) -> serde_json::Result<bool> {
        let WatchFeedMessage { id, result, error, events, revision, more, end, resume } = message;
        let (Some(id), mut state) = (id, self.state()) else { return Ok(false) };
        let Some(route) = state.routes.get(&id) else { return Ok(true) };
        let request_id = WatchFeedRequestId { feed: self.id, id };
        let has_one_line =
            matches!(route, WatchReplyDestination::Progress(_) | WatchReplyDestination::Tick);
        let is_slow = error.as_ref().is_some_and(|failure| failure.code == ErrorCode::SlowConsumer);
        if let (WatchReplyDestination::Subscription(inbox), Some(resume), true) =
            (route, resume, is_slow)
        {
            inbox.push(request_id, WatchUpdate::Missed(resume), 0);
        }
        if let Some(failure) = &error {
            self.end(id, route, failure);
        }
        match (route, result, events) {
            (WatchReplyDestination::Subscription(inbox), Some(result), _) => {
                let begun: WatchBegun = serde_json::from_str(result.get())?;
                inbox.push(request_id, WatchUpdate::Begun(begun.revision.unwrap_or(0)), 0);
            }
            (WatchReplyDestination::Subscription(inbox), None, Some(events)) => {
                let size = length + events.capacity() * size_of::<Event>();
                if !inbox.push(request_id, WatchUpdate::Events { events, revision, more }, size) {
                    self.cancel(&mut state, id);
                }
            }
            (WatchReplyDestination::Progress(inbox), Some(result), _) => {
                inbox.push(
                    request_id,
                    WatchUpdate::Progress(serde_json::from_str(result.get())?),
                    0,
                );
            }
            (WatchReplyDestination::Tick, Some(result), _) => {
                state.on_tick(request_id, &serde_json::from_str(result.get())?);
            }
            (WatchReplyDestination::Cancelled, ..) | (_, None, _) => {}
        }
        if end || has_one_line || error.is_some() {
            state.routes.remove(&id);
        }
        Ok(true)
    }

    fn end(&self, id: u64, route: &WatchReplyDestination, failure: &Failure) {
        if let WatchReplyDestination::Subscription(inbox) | WatchReplyDestination::Progress(inbox) =
            route
        {
            inbox.push(
                WatchFeedRequestId { feed: self.id, id },
                WatchUpdate::Ended(failure.clone()),
                0,
            );
        }
    }

    async fn write(&self, mut writer: OwnedWriteHalf) -> Infallible {
        loop {
            self.has_unsent.notified().await;
            let unsent = std::mem::take(&mut self.state().unsent);
            // Ignore a write error, and leave it to `Self::read` to detect the disconnect. That
            // way, the messages that the daemon sent before it disconnected are still delivered.
            let _ = writer.write_all(&unsent).await;
        }
    }

    async fn request_progress_periodically(&self, mut timer: Interval) -> Infallible {
        let mut last = CANCEL_ID;
        loop {
            timer.tick().await;
            let mut state = self.state();
            if !state.routes.contains_key(&last) {
                let request = Request::Progress(Progress::new());
                last = self.submit(&mut state, request, WatchReplyDestination::Tick).id;
            }
        }
    }

    fn submit(
        &self,
        state: &mut WatchFeedRouterState,
        request: Request,
        route: WatchReplyDestination,
    ) -> WatchFeedRequestId {
        state.last_id += 1;
        let id = state.last_id;
        if let Some(failure) = &state.end {
            self.end(id, &route, failure);
        } else {
            state.routes.insert(id, route);
            self.send(state, id, request);
        }
        WatchFeedRequestId { feed: self.id, id }
    }

    fn cancel(&self, state: &mut WatchFeedRouterState, id: u64) {
        if let Some(route @ WatchReplyDestination::Subscription(_)) = state.routes.get_mut(&id) {
            *route = WatchReplyDestination::Cancelled;
            self.send(state, CANCEL_ID, Request::Cancel(Cancel::new(Id::Unsigned(id))));
        }
    }

    fn send(&self, state: &mut WatchFeedRouterState, id: u64, request: Request) {
        let call = Call { id: Some(Id::Unsigned(id)), ..Call::new(request) };
        state.unsent.extend(self.config.encode(&call));
        self.has_unsent.notify_one();
    }

    fn state(&self) -> MutexGuard<'_, WatchFeedRouterState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl WatchFeedRouterState {
    fn on_tick(&self, request_id: WatchFeedRequestId, progress: &Progressed) {
        // This report gives the progress of the slowest watch on the shared connection. If that
        // watch lags, the report understates the progress of other clients' watches. So wake every
        // client stream, and let each request a report for just its own watches.
        let wakes_all = progress.revision < progress.latest;
        let mut notified = BTreeSet::new();
        for route in self.routes.values() {
            if let WatchReplyDestination::Subscription(inbox) = route
                && notified.insert(Arc::as_ptr(inbox))
            {
                inbox.tick(request_id, progress.clone(), wakes_all);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn feeds_that_open_close_together_tick_together_and_never_late() {
        let interval = Duration::from_secs(8);
        let first = |ms| first_tick(Duration::from_millis(ms), interval).as_millis();
        assert_eq!([0, 1, 999, 1_000, 20_500].map(first), [8_000, 8_000, 8_000, 9_000, 28_000]);
    }
}
