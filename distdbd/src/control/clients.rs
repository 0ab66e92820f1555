//! The driver's view of its clients.

#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use common::access::User;
use common::kv::watch::newest::UNREAD_LINES_MAX;
use common::ops::Id;
use common::ops::failure::{Applied, ErrorCode, Failure};
use common::ops::reply::{Header, Reply};
use common::ops::request::{Call, Request};
use common::ops::status::PeerCredentials;
use common::ops::watching::WatchLine;
use common::protocol::{Answer, RequestId};
use rustc_hash::FxHashMap;
use tokio::sync::OwnedSemaphorePermit;

use crate::control::limits::fair_scheduler::WINDOW_TIME_MAX;
use crate::control::limits::flow_control::ClientFlowControl;
use crate::control::limits::memory_budget::{ClientMemoryBudget, RequestPermits};
use crate::control::reply_size::{SHORT_BYTES_MAX, bytes_of_line, bytes_of_reply};
use crate::control::reply_writer::{
    EncodedReplyLines, OutgoingReplyLine, QUEUE_BYTES, ReplySender,
};
use crate::observe::request_metrics::{RequestMetrics, RequestStopwatch};

/// The most unread lines for each watch of a connection. A client with more is too slow, and its
/// watch ends.
const WATCH_LINES_MAX: usize = 10_000;

/// The most unread bytes of keys and values for each watch of a connection.
const WATCH_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The most unread bytes for all watches of a connection.
const CONNECTION_BYTES_MAX: usize = 64 * 1024 * 1024;

/// A watch that is catching up gets more when less than this is unread.
const CATCH_UP_BYTES: usize = 1024 * 1024;
const CATCH_UP_LINES: usize = 1_000;

// A client that reads must not lose a watch just because of what is sent before the watch asks.
const _: () = assert!(CATCH_UP_LINES + UNREAD_LINES_MAX < WATCH_LINES_MAX);

/// How long a list request keeps its permit: it may be waiting for a majority, while others need
/// none.
const LIST_TIME_MAX: Duration = Duration::from_secs(1);

/// The driver's end of a connection. If it is dropped, the connection ends after everything was
/// written.
#[derive(Debug)]
pub(crate) struct ClientConnection {
    outlet: ReplySender,
    flow: Arc<ClientFlowControl>,
    credentials: Option<PeerCredentials>,
    user: Option<Arc<User>>,
    /// Lines that were not sent yet.
    lines: VecDeque<OutgoingReplyLine>,
    /// The approximate size of `lines`.
    bytes: usize,
    waiting: BTreeMap<u64, UnansweredRequest>,
    /// The requests whose last lines are among `lines`.
    answered: Vec<UnansweredRequest>,
    /// The number of watches among the waiting requests.
    watches: usize,
    /// Whether its latest request was a watch or a wait. The end of that is its last line.
    is_listening: bool,
}

/// A request that was not completely answered.
#[derive(Debug)]
struct UnansweredRequest {
    id: Option<Id>,
    /// `None` for a watch or a wait, which may take any amount of time.
    stopwatch: Option<RequestStopwatch>,
    is_watch: bool,
    may_change: bool,
    /// Whether it is a watch that has got its reply.
    has_begun: bool,
    /// Set if the answer may be long: whether this node answers alone.
    long_reply: Option<bool>,
    /// The request had a permit among the lists, and lost it because it took too long.
    is_displaced: bool,
    /// If a watch is ended here, the revision at which it can be resumed.
    resume: u64,
    taken: RequestPermits,
}

/// All connections, with their waiting requests.
#[derive(Debug)]
pub(crate) struct ConnectedClients {
    budget: Arc<ClientMemoryBudget>,
    pub(crate) meter: RequestMetrics,
    clients: FxHashMap<u64, ClientConnection>,
    /// Connections with unsent lines of this commit.
    written_to: Vec<u64>,
    /// Other connections with unsent lines: long ones, for which clients may need time.
    later: VecDeque<u64>,
    buffer: EncodedReplyLines,
    /// The number of waiting requests, without long ones.
    unanswered: usize,
    /// Requests of closed connections that the node still has.
    abandoned: Vec<RequestId>,
    /// The requests that have a permit among the lists, and since when.
    lists: VecDeque<(Instant, RequestId)>,
    /// The requests that are in their users' windows, and until when.
    in_flight: VecDeque<(Instant, RequestId)>,
    /// What the requests of this round have taken.
    time_slices: Vec<OwnedSemaphorePermit>,
}

impl ConnectedClients {
    pub(crate) fn new(budget: Arc<ClientMemoryBudget>, meter: RequestMetrics) -> Self {
        Self {
            budget,
            meter,
            clients: FxHashMap::default(),
            written_to: Vec::new(),
            later: VecDeque::new(),
            buffer: EncodedReplyLines::default(),
            unanswered: 0,
            abandoned: Vec::new(),
            lists: VecDeque::new(),
            in_flight: VecDeque::new(),
            time_slices: Vec::new(),
        }
    }

    pub(crate) fn open(&mut self, connection: u64, client: ClientConnection) {
        self.clients.insert(connection, client);
    }

    /// How many clients are connected, how many can be, and how many were refused.
    pub(crate) fn connections(&self) -> (usize, usize, usize) {
        (
            self.clients.len(),
            self.budget.connections_max,
            self.budget.refused.load(Ordering::Relaxed),
        )
    }

    fn close(&mut self, connection: u64) {
        let Some(client) = self.clients.remove(&connection) else { return };
        self.unanswered -= client.waiting.values().filter_map(|it| it.stopwatch).count();
        let id = |sequence| RequestId { connection, sequence };
        self.abandoned.extend(client.waiting.into_keys().map(id));
    }

    /// A connection has ended. Returns the requests for which nobody waits any more.
    pub(crate) fn on_closed(&mut self, connection: u64) -> Vec<RequestId> {
        self.close(connection);
        std::mem::take(&mut self.abandoned)
    }

    /// Adds a request that waits for its answer. Returns `false` if its connection has already
    /// ended: then nobody is to be answered.
    #[must_use]
    pub(crate) fn expect(
        &mut self,
        request: RequestId,
        call: &Call,
        mut taken: RequestPermits,
    ) -> bool {
        let Some(client) = self.clients.get_mut(&request.connection) else { return false };
        let is_watch = call.request.is_watch();
        let read_at = taken.read_at.unwrap_or_else(Instant::now);
        let stopwatch = (!call.request.is_long()).then(|| self.meter.begin(&call.request, read_at));
        let long_reply = call.request.tells().then(|| call.request.is_local());
        if taken.list.is_some() && !call.request.is_write() {
            self.lists.push_back((Instant::now(), request));
        }
        self.time_slices.extend(taken.time_slice.take());
        if taken.in_flight.is_some() {
            self.in_flight.push_back((Instant::now() + WINDOW_TIME_MAX, request));
        }
        let id = call.id.clone();
        let is_displaced = call.request.lists() && taken.list.is_none();
        // An injected fault is not stored, so it also works without a disk.
        let may_change = call.request.may_change() && !matches!(call.request, Request::Fault(_));
        let waiting = UnansweredRequest {
            id,
            stopwatch,
            is_watch,
            may_change,
            has_begun: false,
            long_reply,
            is_displaced,
            resume: 0,
            taken,
        };
        client.waiting.insert(request.sequence, waiting);
        client.is_listening = stopwatch.is_none();
        client.watches += usize::from(is_watch);
        self.unanswered += usize::from(stopwatch.is_some());
        true
    }

    /// Who is at the other end of a connection, as the kernel has reported.
    pub(crate) fn credentials(&self, connection: u64) -> Option<PeerCredentials> {
        self.clients.get(&connection)?.credentials
    }

    /// The connected users for whom access rules would apply, once for each connection.
    pub(crate) fn unprivileged_users(&self) -> impl Iterator<Item = (&User, PeerCredentials)> {
        let peers = self.clients.values().filter_map(|it| it.user.as_deref().zip(it.credentials));
        peers.filter(|(user, _)| !user.is_privileged && !user.is_role())
    }

    /// Whether this is a change that waits for its answer.
    pub(crate) fn may_change(&self, request: RequestId) -> bool {
        let client = self.clients.get(&request.connection);
        client.and_then(|it| it.waiting.get(&request.sequence)).is_some_and(|it| it.may_change)
    }

    /// Whether all requests are answered, except those that may take any amount of time.
    pub(crate) fn are_answered(&self) -> bool {
        self.unanswered == 0
    }

    /// Adds an answer; [`Self::flush`] sends it. Returns the request if it was a watch that had to
    /// end because its client reads too slowly.
    #[must_use]
    pub(crate) fn answer(&mut self, request: RequestId, mut answer: Answer) -> Option<RequestId> {
        // A client that has disconnected needs no answer.
        let client = self.clients.get_mut(&request.connection)?;
        let waiting = client.waiting.get_mut(&request.sequence)?;
        if let Some(agent) = &client.flow.agent {
            agent.adapt(&mut answer);
        }
        if client.lines.is_empty() {
            self.written_to.push(request.connection);
        }
        let id = waiting.id.clone();
        let stopwatch = waiting.stopwatch;
        let is_watch = waiting.is_watch;
        let long_reply = waiting.long_reply.is_some();
        let resume = waiting.resume;
        let has_permit = !waiting.is_displaced || {
            waiting.taken.list = client.flow.share.lists.try_take();
            waiting.taken.list.is_some()
        };
        waiting.taken.in_flight = None;
        waiting.has_begun = is_watch;
        waiting.resume = next_of(&answer).unwrap_or(resume);
        let is_writable = client.is_writable();
        let is_slow = matches!(answer, Answer::Watch(_)) && !answer.is_last() && !is_writable;
        if answer.is_last() || is_slow {
            client.answered.extend(client.waiting.remove(&request.sequence));
            client.watches -= usize::from(is_watch);
        }
        if let (Some(stopwatch), Answer::Reply(_, outcome)) = (stopwatch, &answer) {
            self.unanswered -= 1;
            self.meter.end(stopwatch, outcome.as_ref().err().map(|failure| failure.code));
        }
        match answer {
            Answer::Reply(header, Ok(_)) if !has_permit => {
                let failure =
                    Failure::new(ErrorCode::Overloaded, "too many list requests are in progress");
                client.reply(id, header, Err(failure.retry_after_ms(100)));
            }
            Answer::Reply(header, outcome) => {
                client.bytes += if long_reply { bytes_of_reply(&outcome) } else { 0 };
                client.reply(id, header, outcome);
            }
            // It was sent all its changes before this revision, however old its last line is.
            Answer::Watch(WatchLine::Events { revision, mode: None, .. }) if is_slow => {
                client.send_watch(too_slow(id, revision));
            }
            Answer::Watch(_) if is_slow => client.send_watch(too_slow(id, resume)),
            Answer::Watch(line) => client.send_watch(line),
        }
        is_slow.then_some(request)
    }

    /// Adds a line of a watch like [`Self::answer`], without the work that only its reply or its
    /// end needs.
    #[must_use]
    #[inline]
    pub(crate) fn send_watch_line(
        &mut self,
        request: RequestId,
        line: WatchLine,
    ) -> Option<RequestId> {
        let client = self.clients.get_mut(&request.connection)?;
        let is_usual = !matches!(line, WatchLine::End { .. }) && client.is_writable();
        let waiting = client.waiting.get_mut(&request.sequence)?;
        if !is_usual || client.lines.is_empty() {
            return self.answer(request, Answer::Watch(line));
        }
        waiting.resume = next_after(&line).unwrap_or(waiting.resume);
        client.send_watch(line);
        None
    }

    /// Fails the requests that may take any amount of time. Returns them, for the core to forget.
    pub(crate) fn end_long(&mut self, header: &Header, failure: &Failure) -> Vec<RequestId> {
        let mut ends = Vec::new();
        for (&connection, client) in &self.clients {
            let long = client.waiting.iter().filter(|(_, it)| it.stopwatch.is_none());
            ends.extend(long.map(|(&sequence, waiting)| {
                (RequestId { connection, sequence }, waiting.end(header, failure.clone()))
            }));
        }
        let end = |(request, answer)| self.answer(request, answer).unwrap_or(request);
        ends.into_iter().map(end).collect()
    }

    /// Sends answers: short ones at once. Long ones have to wait while clients have too many unread
    /// ones.
    pub(crate) fn flush(&mut self) {
        self.free_permits();
        let mut queued = 0;
        for connection in std::mem::take(&mut self.written_to) {
            let is_long = |client: &ClientConnection| client.bytes > SHORT_BYTES_MAX;
            if queued >= QUEUE_BYTES || self.clients.get(&connection).is_some_and(is_long) {
                self.later.push_back(connection);
            } else {
                queued += self.flush_client(connection);
            }
        }
        while queued < QUEUE_BYTES
            && let Some(connection) = self.later.pop_front()
        {
            queued += self.flush_client(connection);
        }
    }

    /// When [`Self::flush`] is due, for a user who may wait for its window.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.in_flight.front().map(|(until, _)| *until)
    }

    /// Frees the time slices, and the permits of requests that take too long.
    fn free_permits(&mut self) {
        self.time_slices.clear();
        while let Some((until, request)) = self.in_flight.front() {
            let client = self.clients.get_mut(&request.connection);
            if let Some(waiting) = client.and_then(|it| it.waiting.get_mut(&request.sequence)) {
                if Instant::now() < *until {
                    break;
                }
                waiting.taken.in_flight = None;
            }
            self.in_flight.pop_front();
        }
        while let Some((since, request)) = self.lists.front()
            && since.elapsed() > LIST_TIME_MAX
        {
            let client = self.clients.get_mut(&request.connection);
            if let Some(waiting) = client.and_then(|it| it.waiting.get_mut(&request.sequence)) {
                waiting.taken.list = None;
                waiting.is_displaced = true;
            }
            self.lists.pop_front();
        }
    }

    /// Returns how many bytes could not be sent at once.
    fn flush_client(&mut self, connection: u64) -> usize {
        let Some(client) = self.clients.get_mut(&connection) else { return 0 };
        let before = client.flow.unread.bytes();
        client.flush(&mut self.buffer);
        let queued = client.flow.unread.bytes() - before;
        if !client.lines.is_empty() {
            self.later.push_back(connection);
        }
        if self.budget.is_clogged() {
            self.end_slowest();
        }
        queued
    }

    /// Whether [`Self::flush`] has left answers unsent.
    pub(crate) fn has_more(&self) -> bool {
        !self.later.is_empty()
    }

    /// Too much is unread, which affects other clients: disconnects the client that has read
    /// nothing for longest, of the user with the most.
    fn end_slowest(&mut self) {
        let behind = self.clients.iter().filter(|(_, client)| client.flow.is_behind());
        let rank = |flow: &ClientFlowControl| (Reverse(flow.unread.user_bytes()), flow.read_at());
        let mut slow: Vec<_> = behind.map(|(id, it)| (rank(&it.flow), *id)).collect();
        slow.sort_unstable();
        for (_, connection) in slow {
            if self.budget.is_clear() {
                break;
            }
            let client = &self.clients[&connection];
            if let Err(error) = client.outlet.end() {
                tracing::warn!(connection, %error, "can't disconnect a stalled client");
            }
            // Its other requests are no longer read.
            client.flow.broken.cancel();
            client.flow.unread.give_back(usize::MAX);
            self.close(connection);
        }
    }

    /// Whether a client has read most of the lines of its watches.
    pub(crate) fn is_writable(&self, connection: u64) -> bool {
        self.clients.get(&connection).is_some_and(|client| {
            client.flow.watch_bytes.load(Ordering::Relaxed) < CATCH_UP_BYTES
                && client.flow.watch_lines.load(Ordering::Relaxed) < CATCH_UP_LINES
        })
    }

    pub(crate) fn is_connected(&self, connection: u64) -> bool {
        self.clients.contains_key(&connection)
    }

    /// Lets no client send anything more.
    pub(crate) fn close_inputs(&self) {
        for client in self.clients.values() {
            client.close_input();
        }
    }

    /// Ends all connections. A last line with `failure` informs a client that its unanswered
    /// requests were not carried out, if that is so.
    pub(crate) fn finish(mut self, header: &Header, failure: &Failure) {
        while self.has_more() {
            self.flush();
        }
        for client in self.clients.values() {
            client.flow.broken.cancel();
            if client.waiting.is_empty() && !client.is_listening {
                client.outlet.refuse(None, header.clone(), failure.clone());
            }
        }
    }
}

impl UnansweredRequest {
    /// The last answer to a request that is given up.
    fn end(&self, header: &Header, mut failure: Failure) -> Answer {
        if self.has_begun {
            let id = self.id.clone();
            let resume = self.resume;
            return Answer::Watch(WatchLine::End { id, end: true, resume, error: Some(failure) });
        }
        if self.may_change {
            failure.applied = Some(Applied::Unknown);
        }
        Answer::Reply(header.clone(), Err(failure))
    }
}

impl ClientConnection {
    pub(super) fn new(
        outlet: ReplySender,
        flow: Arc<ClientFlowControl>,
        peer: Option<(PeerCredentials, Arc<User>)>,
    ) -> Self {
        let (credentials, user) = peer.unzip();
        Self {
            outlet,
            flow,
            credentials,
            user,
            lines: VecDeque::new(),
            bytes: 0,
            waiting: BTreeMap::new(),
            answered: Vec::new(),
            watches: 0,
            is_listening: false,
        }
    }

    pub(crate) fn close_input(&self) {
        self.outlet.close_input();
    }

    fn flush(&mut self, buffer: &mut EncodedReplyLines) {
        self.outlet.send(&mut self.lines, buffer);
        if !self.lines.is_empty() {
            return;
        }
        self.bytes = 0;
        for answered in self.answered.drain(..) {
            self.flow.request_bytes.give_back(answered.taken.bytes);
            if let Some(is_local) = answered.long_reply {
                self.flow.on_long_reply(is_local);
            }
        }
    }

    fn reply(&mut self, id: Option<Id>, header: Header, outcome: Result<Reply, Failure>) {
        self.lines.push_back(OutgoingReplyLine::reply(id, header, outcome));
    }

    #[inline]
    fn send_watch(&mut self, line: WatchLine) {
        let bytes = bytes_of_line(&line);
        self.flow.watch_lines.fetch_add(1, Ordering::Relaxed);
        self.flow.watch_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.bytes += bytes;
        self.lines.push_back(OutgoingReplyLine::watch(line, bytes));
    }

    fn is_writable(&self) -> bool {
        let bytes_max = CONNECTION_BYTES_MAX.min(WATCH_BYTES_MAX * self.watches);
        let bytes = self.flow.watch_bytes.load(Ordering::Relaxed);
        self.flow.watch_lines.load(Ordering::Relaxed) < WATCH_LINES_MAX * self.watches
            && bytes < bytes_max
            && self.flow.unread.allows(bytes)
    }
}

/// The revision at which a watch can be resumed after this answer, if the answer has one.
fn next_of(answer: &Answer) -> Option<u64> {
    match answer {
        Answer::Reply(_, Ok(Reply::Watch(begun))) => Some(begun.from),
        Answer::Reply(..) => None,
        Answer::Watch(line) => next_after(line),
    }
}

fn next_after(line: &WatchLine) -> Option<u64> {
    match line {
        WatchLine::Events { revision, more: false, mode: None, .. } => Some(*revision + 1),
        WatchLine::Progress { progress, .. } => Some(*progress + 1),
        WatchLine::Events { .. } | WatchLine::End { .. } => None,
    }
}

/// The last line of a watch whose client is too slow. It can be resumed at `resume`.
fn too_slow(id: Option<Id>, resume: u64) -> WatchLine {
    let message = "the client reads too slowly to keep up with the watch";
    let failure = Failure::new(ErrorCode::SlowConsumer, message);
    WatchLine::End { id, end: true, resume, error: Some(failure) }
}
