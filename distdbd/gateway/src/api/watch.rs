//! etcd's Watch service: many watches on one stream.
//!
//! Each watch of the client is a [`watcher`]. It is served by a *subscription*: a `watch_range` on
//! one of the stream's own connections to the daemon, the [`feeds`].
//!
//! # Slow clients
//!
//! While the client has not read the last messages, the feeds are not read either. If it stalls, or
//! the daemon finds it too slow, each watcher that gets an event is *paused*: its subscription
//! ends, and it keeps only its position. When there is buffer space again, it catches up from the
//! history.
//!
//! # Invariants
//!
//! - A watcher was sent all its changes below its position, each once, and none from there on.
//! - Creates are answered in their order, and before any event of their watch.
//! - A progress notification names a revision up to which all events were sent, and after which
//!   none was.

mod feeds;
mod watcher;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use common::client::{Error, ErrorKind};
use common::ops::failure::{ErrorCode, Failure};
use common::ops::range_watch::{Progressed, RangeEvent};
use tokio::time::{Instant, MissedTickBehavior, interval_at, sleep_until};

use crate::api::watch::feeds::{Batch, FeedId, Feeds, News};
use crate::api::watch::watcher::Watcher;
use crate::metrics;
use crate::node::{Context, Node};
use crate::proto::{WatchCreateRequest, WatchRequest, WatchResponse};
use crate::status::{Code, Status};
use crate::wire::requests::Requests;
use crate::wire::response::Sink;

/// The id in an answer that concerns no single watch.
const NO_ID: i64 = -1;

/// The pause before a paused watcher resumes, and before progress is asked for again.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// How long a progress request waits for the watchers to catch up. etcd drops it at once.
const PROGRESS_WAIT_MAX: Duration = Duration::from_secs(3);

/// The most progress requests that wait. Further ones get no answer of their own.
const PROGRESS_REQUESTS_MAX: usize = 64;

pub(crate) async fn watch(
    context: Context,
    mut requests: Requests,
    sink: Sink,
) -> Result<(), Status> {
    let (account, period) = (Arc::clone(&sink.account), context.node.settings.progress_interval);
    let mut ticks = interval_at(Instant::now() + period, period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut stream = Stream::new(context.node, sink);
    // A stream goes on after the client's last request.
    let mut is_open = true;
    loop {
        let request = async {
            account.capacity().await;
            requests.next().await
        };
        let retry_at = stream.retry_at;
        let retry = async {
            sleep_until(retry_at?).await;
            account.capacity().await;
            Some(())
        };
        tokio::select! {
            batch = stream.feeds.next() => stream.on_batch(batch)?,
            request = request, if is_open && stream.creating.is_none() => match request? {
                Some(request) => stream.on_request(request)?,
                None => is_open = false,
            },
            Some(()) = retry => stream.on_retry()?,
            _ = ticks.tick() => stream.on_tick(),
        }
        stream.sink.flush();
    }
}

struct Stream {
    node: Arc<Node>,
    sink: Sink,
    feeds: Feeds,
    watchers: BTreeMap<i64, Watcher>,
    paused: BTreeSet<i64>,
    /// The watch whose create was not answered yet.
    creating: Option<Creating>,
    /// Where the search for a free id begins.
    next_id: i64,
    owed: Option<OwedProgress>,
    retry_at: Option<Instant>,
}

#[derive(Debug, Clone, Copy)]
struct Creating {
    id: i64,
    /// The stream's `next_id` if the watch is created.
    next_id: i64,
    /// The latest revision that the client could know when it asked.
    known: u64,
}

/// Progress requests that were not answered yet.
#[derive(Debug)]
struct OwedProgress {
    count: usize,
    /// The answer must not be older than this.
    revision: u64,
    until: Instant,
    /// Those whose watchers have not had the answer.
    feeds: BTreeSet<FeedId>,
}

impl Stream {
    fn new(node: Arc<Node>, sink: Sink) -> Self {
        Self {
            feeds: Feeds::new(node.settings.config.clone(), Arc::clone(&sink.account)),
            node,
            sink,
            watchers: BTreeMap::new(),
            paused: BTreeSet::new(),
            creating: None,
            next_id: 0,
            owed: None,
            retry_at: None,
        }
    }

    fn on_request(&mut self, request: WatchRequest) -> Result<(), Status> {
        if let Some(create) = request.create_request {
            match self.admit(create) {
                Ok(id) => self.subscribe(id)?,
                Err(reason) => self.refuse(reason),
            }
        } else if let Some(cancel) = request.cancel_request {
            if self.remove(cancel.watch_id) {
                let response = self.response(cancel.watch_id, self.node.revision());
                self.sink.push(&WatchResponse { canceled: true, ..response });
            }
        } else if request.progress_request.is_some() && !self.watchers.is_empty() {
            let earlier = self.owed.as_ref().map_or(0, |owed| owed.count);
            self.owed = Some(OwedProgress {
                count: PROGRESS_REQUESTS_MAX.min(earlier + 1),
                revision: self.node.revision(),
                until: Instant::now() + PROGRESS_WAIT_MAX,
                feeds: self.feeds.ids().collect(),
            });
            self.feeds.ask_for_progress();
        }
        Ok(())
    }

    /// Adds a watcher. An error is the reason for the client.
    fn admit(&mut self, request: WatchCreateRequest) -> Result<i64, String> {
        let is_free = |id: &i64| !self.watchers.contains_key(id);
        let chosen = (request.watch_id == 0).then(|| (self.next_id..).find(is_free)).flatten();
        let id = chosen.unwrap_or(request.watch_id);
        let watcher = Watcher::new(&self.node, id, request)?;
        if !is_free(&id) {
            return Err("mvcc: duplicate watch ID provided on the WatchStream".to_owned());
        }
        self.watchers.insert(id, watcher);
        let next_id = chosen.map_or(self.next_id, |id| id + 1);
        self.creating = Some(Creating { id, next_id, known: self.node.revision() });
        Ok(id)
    }

    fn subscribe(&mut self, id: i64) -> Result<(), Status> {
        let Some(watcher) = self.watchers.get_mut(&id) else { return Ok(()) };
        watcher.subscription = Some(self.feeds.subscribe(id, watcher.request())?);
        Ok(())
    }

    fn remove(&mut self, id: i64) -> bool {
        let Some(watcher) = self.watchers.remove(&id) else { return false };
        watcher.subscription.into_iter().for_each(|it| self.feeds.unsubscribe(it));
        self.paused.remove(&id);
        true
    }

    fn pause(&mut self, id: i64) {
        let Some(watcher) = self.watchers.get_mut(&id) else { return };
        watcher.pause().into_iter().for_each(|it| self.feeds.unsubscribe(it));
        self.paused.insert(id);
        self.retry_soon();
        metrics::PAUSES.add(1);
    }

    fn retry_soon(&mut self) {
        self.retry_at.get_or_insert_with(|| Instant::now() + RETRY_PAUSE);
    }

    fn on_retry(&mut self) -> Result<(), Status> {
        self.retry_at = None;
        std::mem::take(&mut self.paused).into_iter().try_for_each(|id| self.subscribe(id))?;
        self.owed.take_if(|owed| owed.until < Instant::now());
        if self.owed.is_some() {
            self.feeds.ask_for_progress();
        }
        Ok(())
    }

    /// Progress also moves the positions of quiet watchers, so that they can resume.
    fn on_tick(&mut self) {
        self.watchers.values_mut().for_each(Watcher::on_tick);
        self.feeds.ask_for_progress();
    }

    fn on_batch(
        &mut self,
        Batch { feed, lines, has_capacity, is_last }: Batch,
    ) -> Result<(), Status> {
        for line in lines {
            match self.feeds.read(feed, &line)? {
                Some(News::Begun(id, revision)) => self.on_begun(id, revision),
                Some(News::Events { id, events, revision, more }) => {
                    self.on_events(id, events, (revision, more), has_capacity)?;
                }
                Some(News::Ended(id, failure)) => self.on_ended(id, failure)?,
                Some(News::Progress(progress)) => self.on_progress(feed, &progress, has_capacity),
                None => {}
            }
        }
        if is_last {
            // The daemon disconnects clients that read too slowly. If it is gone, resuming fails.
            self.feeds.close(feed)?.into_iter().for_each(|id| self.pause(id));
        }
        Ok(())
    }

    fn on_begun(&mut self, id: i64, revision: u64) {
        self.node.note_revision(revision);
        let revision = self.confirm(id, revision).unwrap_or(revision);
        self.watchers.entry(id).and_modify(|watcher| watcher.on_begun(revision));
    }

    /// Answers the create of a watch, if that is due. Returns the revision of the answer.
    fn confirm(&mut self, id: i64, revision: u64) -> Option<u64> {
        let creating = self.creating.take_if(|it| it.id == id)?;
        self.next_id = creating.next_id;
        let revision = revision.max(creating.known);
        self.sink.push(&WatchResponse { created: true, ..self.response(id, revision) });
        Some(revision)
    }

    /// Answers a create that has failed.
    fn refuse(&mut self, cancel_reason: String) {
        let response = self.response(NO_ID, self.node.revision());
        self.sink.push(&WatchResponse { created: true, canceled: true, cancel_reason, ..response });
    }

    fn on_events(
        &mut self,
        id: i64,
        events: Vec<RangeEvent>,
        (revision, more): (u64, bool),
        has_capacity: bool,
    ) -> Result<(), Status> {
        self.node.note_revision(revision);
        let Some(watcher) = self.watchers.get_mut(&id) else { return Ok(()) };
        if has_capacity {
            return watcher.on_events(events, (revision, more), &self.node, &mut self.sink);
        }
        watcher.on_missed(revision);
        self.pause(id);
        Ok(())
    }

    /// The daemon has refused a subscription, or ended it.
    fn on_ended(&mut self, id: i64, failure: Failure) -> Result<(), Status> {
        let (code, floor) = (failure.code, failure.floor);
        let status = Status::from(Error::new(ErrorKind::Node(code), failure.message));
        let is_new = self.creating.is_some_and(|it| it.id == id);
        if code == ErrorCode::SlowConsumer || code == ErrorCode::Overloaded && !is_new {
            self.pause(id);
            return Ok(());
        }
        // Clients resume a stream elsewhere, but never a watch that was cancelled.
        if status.code == Code::Unavailable {
            return Err(status);
        }
        self.remove(id);
        if let Some(floor) = floor {
            self.confirm(id, self.node.revision());
            let (compact_revision, response) = (floor.get().cast_signed(), self.response(id, 0));
            self.sink.push(&WatchResponse { canceled: true, compact_revision, ..response });
        } else if is_new {
            self.creating = None;
            self.refuse(watcher::reason(&status));
        } else {
            let (cancel_reason, response) =
                (watcher::reason(&status), self.response(id, self.node.revision()));
            self.sink.push(&WatchResponse { canceled: true, cancel_reason, ..response });
        }
        Ok(())
    }

    fn on_progress(&mut self, feed: FeedId, progress: &Progressed, has_capacity: bool) {
        let (revision, latest) = (progress.revision, progress.latest);
        self.node.note_revision(latest);
        // While one watcher catches up, the others are ahead of `revision`.
        let may_tell = has_capacity && revision == latest;
        let is_answer = may_tell && self.watchers.values().all(Watcher::is_running);
        let owed = self.owed.as_mut().filter(|owed| is_answer && latest >= owed.revision);
        let count = owed.map_or(0, |owed| owed.count * usize::from(owed.feeds.remove(&feed)));
        // Other feeds are at other revisions, so then each watcher gets an answer of its own.
        let is_only = self.feeds.ids().count() == 1;
        let mut is_level = !self.watchers.is_empty();
        for watcher in self.watchers.values_mut().filter(|it| it.is_running_on(feed)) {
            watcher.advance(revision);
            is_level &= watcher.is_at(latest);
            if may_tell && watcher.is_at(latest) && (watcher.is_due() || count > 0 && !is_only) {
                watcher.report_progress(&self.node, &mut self.sink);
            }
        }
        if is_only && is_level {
            let response = self.response(NO_ID, latest);
            (0..count).for_each(|_| self.sink.push(&response));
        }
        self.owed.take_if(|owed| owed.feeds.is_empty());
        if self.owed.is_some() {
            self.retry_soon();
        }
    }

    fn response(&self, watch_id: i64, revision: u64) -> WatchResponse {
        WatchResponse { header: self.node.header(revision), watch_id, ..WatchResponse::default() }
    }
}
