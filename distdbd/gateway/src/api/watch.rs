//! etcd's Watch service, which multiplexes many watches on one stream.
//!
//! Each watch of the client is a [`watcher`]. It is served by a *subscription*: a `watch_range`
//! request on one of the [`feeds`], which are connections to the daemon that many streams share. A
//! watcher's *position* is the next revision that it has to deliver.
//!
//! # Create requests
//!
//! Consecutive create requests are pipelined to the daemon, on the assumption that it accepts them
//! in order. If it does not, the later ones are cancelled, and then sent again one at a time.
//!
//! # Slow clients
//!
//! While the client has not read the last messages, events wait in the stream's inbox. If the inbox
//! overflows, or the client stalls, each watcher that gets an event is *paused*: its subscription
//! ends, and it keeps only its position. When there is buffer space again, the watcher catches up
//! from the history.
//!
//! # Invariants
//!
//! - A watcher has sent each of its changes below its position exactly once, and no later change.
//! - Create requests are answered in their order, and before any event of their watch.
//! - A progress notification names a revision up to which all events were sent, and after which
//!   none was.

mod feeds;
mod watcher;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use distdb_protocol::client::Error;
use distdb_protocol::ops::failure::{Applied, ErrorCode, Failure};
use distdb_protocol::ops::range_watch::Progressed;
use distdb_protocol::ops::request::Request;
use tokio::time::{Instant, sleep_until};

use crate::api::watch::feeds::WatchFeedSubscriptions;
use crate::api::watch::watcher::EtcdWatchState;
use crate::metrics;
use crate::node::caller::CallPrincipal;
use crate::node::watch_inbox::{WatchFeedId, WatchFeedRequestId, WatchUpdate};
use crate::node::{CallContext, NodeHandle};
use crate::proto::{Event, Message, WatchCreateRequest, WatchRequest, WatchResponse};
use crate::status::{Code, Status};
use crate::wire::requests::RequestReader;
use crate::wire::response::ResponseSink;

/// The watch id in a response that concerns no single watch.
const NO_ID: i64 = -1;

/// How long a watch stream waits before it retries. A retry resumes the watches that were paused,
/// for example because the client read too slowly. It also repeats a progress request to the
/// daemon, if the client still awaits the answer.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// How long a client's progress request waits for the watchers to catch up. etcd does not wait: it
/// drops the request at once.
const PROGRESS_WAIT_MAX: Duration = Duration::from_secs(3);

/// The most unanswered progress requests of one stream. Further ones get no response of their own.
const PROGRESS_REQUESTS_MAX: usize = 64;

/// How many watch-create requests one client stream may pipeline to the daemon. A request longer
/// than `CREATE_BYTES_MAX` is not pipelined: it waits until all earlier ones are answered.
const CREATES_MAX: usize = 64;
const CREATE_BYTES_MAX: usize = 1024;

pub(crate) async fn watch(
    context: CallContext,
    mut requests: RequestReader,
    sink: ResponseSink,
) -> Result<(), Status> {
    let mut stream = WatchStream::new(context, sink);
    let account = Arc::clone(&stream.sink.account);
    let inbox = Arc::clone(&stream.feeds.inbox);
    // Whether the client may send more requests. The stream keeps delivering events after the last.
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
        let has_capacity = async {
            if inbox.ready().await {
                account.capacity_unless_stalled().await
            } else {
                !account.is_stalled()
            }
        };
        tokio::select! {
            has_capacity = has_capacity => stream.on_update(has_capacity).await?,
            request = request, if is_open && stream.takes_requests() => match request? {
                Some(request) => stream.on_request(request)?,
                None => is_open = false,
            },
            Some(()) = retry => stream.on_retry()?,
        }
        stream.serve_deferred_requests()?;
        if inbox.is_empty() {
            stream.sink.flush();
        }
    }
}

struct WatchStream {
    node: Arc<NodeHandle>,
    caller: CallPrincipal,
    sink: ResponseSink,
    feeds: WatchFeedSubscriptions,
    watchers: BTreeMap<i64, Box<EtcdWatchState>>,
    paused: BTreeSet<i64>,
    /// The watches whose create requests are not answered yet, oldest first.
    creating: VecDeque<PendingWatch>,
    /// The client's requests that are postponed until all earlier requests to create a watch have
    /// been answered.
    deferred_requests: VecDeque<WatchRequest>,
    /// The first id to try when a client creates a watch without choosing an id.
    next_id: i64,
    pending_progress: Option<PendingProgressRequests>,
    retry_at: Option<Instant>,
}

#[derive(Debug)]
struct PendingWatch {
    id: i64,
    request: WatchCreateRequest,
    /// The value that the stream's counter of automatic watch ids gets once this watch is
    /// confirmed. If the creation fails, the counter stays as it was.
    next_id: i64,
    /// The latest revision that the gateway knew when the client requested this watch. The client
    /// may have seen that revision, so the `created` response must not report an older one.
    known_revision: u64,
}

/// The client's progress requests that are not answered yet.
#[derive(Debug)]
struct PendingProgressRequests {
    count: usize,
    /// The latest revision that the gateway knew when the client asked for watch progress. The
    /// answer waits until the watches have reached at least this revision.
    revision: u64,
    deadline: Instant,
    /// The latest progress revision that the daemon has reported on each watch connection. A
    /// connection is listed only once its watches have caught up to `self.revision`.
    reached: BTreeMap<WatchFeedId, u64>,
}

impl WatchStream {
    fn new(CallContext { node, caller, .. }: CallContext, sink: ResponseSink) -> Self {
        Self {
            feeds: WatchFeedSubscriptions::default(),
            node,
            caller,
            sink,
            watchers: BTreeMap::new(),
            paused: BTreeSet::new(),
            creating: VecDeque::new(),
            deferred_requests: VecDeque::new(),
            next_id: 0,
            pending_progress: None,
            retry_at: None,
        }
    }

    fn takes_requests(&self) -> bool {
        self.deferred_requests.is_empty() && self.creating.len() < CREATES_MAX
    }

    fn on_request(&mut self, request: WatchRequest) -> Result<(), Status> {
        let short = request
            .create_request
            .as_ref()
            .filter(|create| create.encoded_len() <= CREATE_BYTES_MAX);
        if let Some(id) = short.and_then(|create| self.admit(create.clone()).ok()) {
            return self.subscribe(id);
        }
        self.deferred_requests.push_back(request);
        Ok(())
    }

    fn serve_deferred_requests(&mut self) -> Result<(), Status> {
        while self.creating.is_empty() {
            let Some(request) = self.deferred_requests.pop_front() else {
                // Free the buffers of both queues, so that an idle stream holds no memory for them.
                self.creating = VecDeque::new();
                self.deferred_requests = VecDeque::new();
                break;
            };
            self.serve(request)?;
        }
        Ok(())
    }

    /// Stops pipelining watch creations, because the client must get their responses in request
    /// order. The oldest unanswered create request stays in flight. All later ones are cancelled at
    /// the daemon, and queued to be sent again one at a time.
    fn requeue_later_creates(&mut self) {
        for PendingWatch { id, request, .. } in self.creating.split_off(1).into_iter().rev() {
            self.remove(id);
            let create_request = Some(request);
            self.deferred_requests
                .push_front(WatchRequest { create_request, ..WatchRequest::default() });
        }
    }

    /// The position of watch `id` in the queue of watches whose creation the daemon has not
    /// confirmed yet; 0 is the oldest. `None` if the watch is not in that queue.
    fn creates_before(&self, id: i64) -> Option<usize> {
        self.creating.iter().position(|pending| pending.id == id)
    }

    /// Handles a client's request to create a watch, to cancel one, or to report progress. All
    /// earlier requests to create a watch must already be answered.
    fn serve(&mut self, request: WatchRequest) -> Result<(), Status> {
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
            let earlier =
                self.pending_progress.as_ref().map_or(0, |pending_progress| pending_progress.count);
            self.pending_progress = Some(PendingProgressRequests {
                count: PROGRESS_REQUESTS_MAX.min(earlier + 1),
                revision: self.node.revision(),
                deadline: Instant::now() + PROGRESS_WAIT_MAX,
                reached: BTreeMap::new(),
            });
            self.retry_soon();
            self.feeds.request_progress();
        }
        Ok(())
    }

    /// Adds the watch that `request` describes to this stream, and returns its id. The daemon is
    /// not contacted yet. An error is the `cancel_reason` to send to the client.
    fn admit(&mut self, request: WatchCreateRequest) -> Result<i64, String> {
        if request.progress_notify {
            self.feeds.inbox.want_ticks();
        }
        let is_free = |id: &i64| !self.watchers.contains_key(id);
        let next_id = self.creating.back().map_or(self.next_id, |pending| pending.next_id);
        let chosen = (request.watch_id == 0).then(|| (next_id..).find(is_free)).flatten();
        let id = chosen.unwrap_or(request.watch_id);
        let watcher = EtcdWatchState::new(&self.node, id, &request)?;
        if !is_free(&id) {
            return Err("mvcc: duplicate watch ID provided on the WatchStream".to_owned());
        }
        self.watchers.insert(id, Box::new(watcher));
        let next_id = chosen.map_or(next_id, |id| id + 1);
        self.creating.push_back(PendingWatch {
            id,
            request,
            next_id,
            known_revision: self.node.revision(),
        });
        Ok(id)
    }

    fn subscribe(&mut self, id: i64) -> Result<(), Status> {
        let is_new = self.creates_before(id).is_some();
        let Some(watcher) = self.watchers.get_mut(&id) else { return Ok(()) };
        let request = Request::WatchRange(watcher.request());
        let request = if is_new { self.caller.wrap(request) } else { self.caller.rewrap(request) };
        watcher.subscription = Some(self.feeds.subscribe(&self.node.feed_pool, id, request)?);
        Ok(())
    }

    fn remove(&mut self, id: i64) -> bool {
        let Some(watcher) = self.watchers.remove(&id) else { return false };
        if let Some(subscription) = watcher.subscription {
            self.feeds.unsubscribe(subscription);
        }
        self.paused.remove(&id);
        true
    }

    fn pause(&mut self, id: i64) {
        let Some(watcher) = self.watchers.get_mut(&id) else { return };
        if let Some(subscription) = watcher.pause() {
            self.feeds.unsubscribe(subscription);
        }
        self.paused.insert(id);
        self.retry_soon();
        metrics::PAUSES.add(1);
    }

    fn retry_soon(&mut self) {
        self.retry_at.get_or_insert_with(|| Instant::now() + RETRY_PAUSE);
    }

    fn on_retry(&mut self) -> Result<(), Status> {
        self.retry_at = None;
        for id in std::mem::take(&mut self.paused) {
            self.subscribe(id)?;
        }
        self.pending_progress
            .take_if(|pending_progress| pending_progress.deadline < Instant::now());
        if self.pending_progress.is_some() {
            self.retry_soon();
            self.feeds.request_progress();
        }
        Ok(())
    }

    /// Handles the next message that the daemon has sent for this stream's watches. `has_capacity`
    /// is `false` if the client has stopped reading. Events are then dropped, and their watch is
    /// paused; it reads them from the history later.
    async fn on_update(&mut self, has_capacity: bool) -> Result<(), Status> {
        let Some((request_id, update)) = self.feeds.inbox.pop() else { return Ok(()) };
        match (update, self.feeds.watch_of(request_id)) {
            (_, Some(id)) if self.creates_before(id) > Some(0) => self.requeue_later_creates(),
            (WatchUpdate::Begun(revision), Some(id)) => self.on_begun(id, revision),
            (WatchUpdate::Events { events, revision, more }, Some(id)) if has_capacity => {
                self.on_events(id, events, (revision, more)).await?;
            }
            (WatchUpdate::Events { revision, .. } | WatchUpdate::Missed(revision), Some(id)) => {
                self.watchers.entry(id).and_modify(|watcher| watcher.on_missed(revision));
                self.pause(id);
            }
            (WatchUpdate::Ended(failure), Some(id)) => self.on_ended(id, failure)?,
            (WatchUpdate::Ended(_), None) => self.feeds.on_answered(request_id),
            (WatchUpdate::Progress(progress), _) => {
                self.on_progress(request_id, &progress, has_capacity);
            }
            (WatchUpdate::Tick(progress), _) => self.on_tick(request_id, &progress, has_capacity),
            (WatchUpdate::Begun(_) | WatchUpdate::Events { .. } | WatchUpdate::Missed(_), None) => {
            }
        }
        Ok(())
    }

    fn on_begun(&mut self, id: i64, revision: u64) {
        self.node.note_revision(revision);
        let revision = self.confirm(id, revision).unwrap_or(revision);
        self.watchers.entry(id).and_modify(|watcher| watcher.on_begun(revision));
    }

    /// Sends the client the `created` response for watch `id`, and returns the revision in its
    /// header. These responses must go out in request order. So unless `id` is the oldest
    /// unconfirmed watch, this sends nothing and returns `None`.
    fn confirm(&mut self, id: i64, revision: u64) -> Option<u64> {
        self.creating.front().filter(|pending| pending.id == id)?;
        let creating = self.creating.pop_front()?;
        self.next_id = creating.next_id;
        let revision = revision.max(creating.known_revision);
        self.sink.push(&WatchResponse { created: true, ..self.response(id, revision) });
        Some(revision)
    }

    /// Tells the client that its create request has failed.
    fn refuse(&mut self, cancel_reason: String) {
        let response = self.response(NO_ID, self.node.revision());
        self.sink.push(&WatchResponse { created: true, canceled: true, cancel_reason, ..response });
    }

    async fn on_events(
        &mut self,
        id: i64,
        events: Arc<Vec<Event>>,
        (revision, more): (u64, bool),
    ) -> Result<(), Status> {
        self.node.note_revision(revision);
        let Some(watcher) = self.watchers.get_mut(&id) else { return Ok(()) };
        watcher
            .on_events(Arc::unwrap_or_clone(events), (revision, more), &self.node, &mut self.sink)
            .await
    }

    /// Handles the `failure` with which the daemon has refused or ended watch `id`. If this returns
    /// an error, the client's whole stream ends, with all its watches.
    fn on_ended(&mut self, id: i64, failure: Failure) -> Result<(), Status> {
        let code = failure.code;
        let floor = failure.floor;
        let status = Status::from(Error::from(failure).with_applied(Applied::No));
        let is_new = self.creates_before(id).is_some();
        if code == ErrorCode::SlowConsumer || code == ErrorCode::Overloaded && !is_new {
            self.pause(id);
            return Ok(());
        }
        // End the whole stream: clients resume a failed stream on another member, but never resume
        // a cancelled watch.
        if status.code == Code::Unavailable {
            return Err(status);
        }
        self.remove(id);
        if let Some(floor) = floor {
            self.confirm(id, self.node.revision());
            let compact_revision = floor.get().cast_signed();
            let response = self.response(id, 0);
            self.sink.push(&WatchResponse { canceled: true, compact_revision, ..response });
        } else if is_new {
            self.requeue_later_creates();
            self.creating.clear();
            self.refuse(watcher::reason(&status));
        } else {
            let cancel_reason = watcher::reason(&status);
            let response = self.response(id, self.node.revision());
            self.sink.push(&WatchResponse { canceled: true, cancel_reason, ..response });
        }
        Ok(())
    }

    fn on_tick(
        &mut self,
        request_id: WatchFeedRequestId,
        progress: &Progressed,
        has_capacity: bool,
    ) {
        for id in self.feeds.watches_before(request_id) {
            self.watchers.entry(*id).and_modify(|watcher| watcher.on_tick());
        }
        self.on_progress(request_id, progress, has_capacity);
        // The daemon's periodic report covers all watches on a shared connection, and gives the
        // revision of the slowest. If that is not the latest revision, another client's watch may
        // be the cause. So request a report that covers only this client's watches.
        if progress.revision < progress.latest {
            self.feeds.request_progress();
        }
    }

    /// Handles a progress report from the daemon: the watches on one connection have received all
    /// changes up to `progress.revision`.
    ///
    /// Each of those watches moves its resume point to that revision, even if it had no events. If
    /// that is the latest revision, watches that are waiting for a progress notification get one.
    fn on_progress(
        &mut self,
        request_id: WatchFeedRequestId,
        progress: &Progressed,
        has_capacity: bool,
    ) {
        let revision = progress.revision;
        let latest = progress.latest;
        self.node.note_revision(latest);
        self.feeds.on_answered(request_id);
        // `revision` is the progress of the slowest watch. If it is behind `latest`, faster watches
        // may already have sent newer events, so `revision` would be wrong for them. Report
        // progress to the client only if the two are equal.
        let may_report = has_capacity && revision == latest;
        for id in self.feeds.watches_before(request_id) {
            let Some(watcher) = self.watchers.get_mut(id).filter(|watcher| watcher.is_running())
            else {
                continue;
            };
            watcher.advance(revision);
            if may_report && watcher.is_at(latest) && watcher.is_progress_due() {
                watcher.report_progress(&self.node, &mut self.sink);
            }
        }
        if let Some(pending_progress) = self
            .pending_progress
            .as_mut()
            .filter(|requests| may_report && latest >= requests.revision)
        {
            pending_progress.reached.insert(request_id.feed, latest);
            self.answer_progress();
        }
    }

    /// Answers the etcd client's pending progress requests, if possible. The answer names a
    /// revision up to which all of the client's watches have delivered their events.
    ///
    /// The watches may use several connections to the daemon, and each connection reports its own
    /// progress. This waits for all reports, and then for every watch to reach the lowest reported
    /// revision.
    fn answer_progress(&mut self) {
        let Some(PendingProgressRequests { count, reached, .. }) = &self.pending_progress else {
            return;
        };
        let lowest = self.feeds.ids().map(|feed| reached.get(&feed).copied()).min().flatten();
        let Some(revision) = lowest else { return };
        if !self.watchers.values().all(|watcher| watcher.is_running() && watcher.is_past(revision))
        {
            return;
        }
        if self.watchers.values().all(|watcher| watcher.may_report_progress_at(revision)) {
            let response = self.response(NO_ID, revision);
            for _ in 0..*count {
                self.sink.push(&response);
            }
        } else if self.feeds.ids().count() > 1 {
            // The watches use several connections to the daemon, and `revision` is the progress of
            // the slowest one. A watch on a faster connection has already sent a later revision. No
            // single revision is right for all watches, so notify each separately.
            let future = self.node.revision() + 1;
            for watcher in self.watchers.values_mut().filter(|watcher| !watcher.is_past(future)) {
                watcher.report_progress(&self.node, &mut self.sink);
            }
        }
        self.pending_progress = None;
    }

    fn response(&self, watch_id: i64, revision: u64) -> WatchResponse {
        WatchResponse { header: self.node.header(revision), watch_id, ..WatchResponse::default() }
    }
}
