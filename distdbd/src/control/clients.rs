//! The driver's state for each client: its unanswered requests, and the lines to be sent to it.

#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use common::step::by_sequence::BySequence;
use common::step::{Answer, RequestId};
use common::watch::newest::UNREAD_LINES_MAX;
use distdb_protocol::access::User;
use distdb_protocol::ops::Id;
use distdb_protocol::ops::failure::{Applied, ErrorCode, Failure};
use distdb_protocol::ops::reply::{Header, Reply};
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::ops::status::PeerCredentials;
use distdb_protocol::ops::watching::WatchLine;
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

/// The most unread lines that a connection may have for each of its watches. Beyond that, the
/// client is too slow, and its watch is ended.
const WATCH_LINES_MAX: usize = 10_000;

/// The most unread bytes of keys and values that a connection may have for each of its watches.
const WATCH_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The most unread bytes for all watches of a connection.
const CONNECTION_BYTES_MAX: usize = 64 * 1024 * 1024;

/// A watch that is catching up is sent more changes only while its connection has fewer unread
/// watch bytes and lines than these limits.
const CATCH_UP_BYTES: usize = 1024 * 1024;
const CATCH_UP_LINES: usize = 1_000;

// One step of catching up must not exceed the limit of unread lines, or even a client that keeps
// reading would lose its watch.
const _: () = assert!(CATCH_UP_LINES + UNREAD_LINES_MAX < WATCH_LINES_MAX);

/// How long a read with a list as its answer may hold one of the few permits for lists. A list that
/// waits for a majority must not block lists that need none.
const LIST_TIME_MAX: Duration = Duration::from_secs(1);

/// Replies are sent once this many connections have some. The connections' state is then still in
/// the CPU's cache, and their clients can work while the other replies are prepared.
const CONNECTIONS_PER_SEND: usize = 32;

/// The driver's end of a client's connection. When it is dropped, the connection ends after the
/// queued lines are written.
#[derive(Debug)]
pub(crate) struct ClientConnection {
    reply_sender: ReplySender,
    flow: Arc<ClientFlowControl>,
    credentials: Option<PeerCredentials>,
    user: Option<Arc<User>>,
    /// Lines that were not passed to `reply_sender` yet.
    lines: VecDeque<OutgoingReplyLine>,
    /// The approximate size of `lines`.
    bytes: usize,
    waiting: BySequence<UnansweredRequest>,
    /// The answered requests whose last lines are still in `lines`. They keep their permits until
    /// those lines are sent. See [`Self::retire`] for the exception.
    #[expect(clippy::vec_box, reason = "the boxes come from `waiting`")]
    answered: Vec<Box<UnansweredRequest>>,
    /// The number of watches among the waiting requests.
    watches: usize,
    /// Whether the client's latest request was a watch or a wait. If so, the end of that request
    /// must be the last line that the client gets.
    is_listening: bool,
}

/// A request whose last answer is still to come.
#[derive(Debug)]
struct UnansweredRequest {
    id: Option<Id>,
    /// `None` for a watch or a wait, which may take any amount of time.
    stopwatch: Option<RequestStopwatch>,
    is_watch: bool,
    may_change: bool,
    /// Whether the request is a watch whose initial reply was given.
    has_begun: bool,
    /// `Some` if the reply may be large. The value says whether this node answers without
    /// contacting other nodes.
    long_reply: Option<bool>,
    /// Whether the request is a list that holds no list permit, because it had to wait too long.
    lacks_list_permit: bool,
    /// The revision at which the client can resume the watch if the daemon ends it.
    resume: u64,
    taken: RequestPermits,
}

/// All client connections, with their unanswered requests.
#[derive(Debug)]
pub(crate) struct ConnectedClients {
    budget: Arc<ClientMemoryBudget>,
    pub(crate) meter: RequestMetrics,
    clients: FxHashMap<u64, ClientConnection>,
    /// The connections that have got new lines since the last flush.
    with_new_lines: Vec<u64>,
    /// The connections whose lines were left for a later flush, because they are large or too much
    /// was queued already.
    deferred: VecDeque<u64>,
    buffer: EncodedReplyLines,
    /// The bytes that the sockets have not accepted since the last flush.
    queued: usize,
    /// The number of unanswered requests, not counting watches and waits.
    unanswered: usize,
    /// The unanswered requests of closed connections. The core has yet to be told to drop them.
    abandoned: Vec<RequestId>,
    /// The read requests that hold a list permit, each with the time at which the driver received
    /// it.
    lists: VecDeque<(Instant, RequestId)>,
    /// The requests that count towards their user's window (see `fair_scheduler`), each with the
    /// time at which it stops counting.
    in_flight: VecDeque<(Instant, RequestId)>,
    /// The time slice permits of the requests in this round of the event loop. `flush` frees them.
    time_slices: Vec<OwnedSemaphorePermit>,
}

impl ConnectedClients {
    pub(crate) fn new(budget: Arc<ClientMemoryBudget>, meter: RequestMetrics) -> Self {
        Self {
            budget,
            meter,
            clients: FxHashMap::default(),
            with_new_lines: Vec::new(),
            deferred: VecDeque::new(),
            buffer: EncodedReplyLines::default(),
            queued: 0,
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

    /// Returns the number of connected clients, their limit, and the number of refused connections.
    pub(crate) fn connections(&self) -> (usize, usize, usize) {
        (
            self.clients.len(),
            self.budget.connections_max,
            self.budget.refused.load(Ordering::Relaxed),
        )
    }

    fn close(&mut self, connection: u64) {
        let Some(client) = self.clients.remove(&connection) else { return };
        self.unanswered -= client.waiting.iter().filter_map(|(_, open)| open.stopwatch).count();
        let id = |(sequence, _)| RequestId { connection, sequence };
        self.abandoned.extend(client.waiting.iter().map(id));
    }

    /// Removes a closed connection. Returns the requests of all closed connections that the core
    /// should drop.
    pub(crate) fn on_closed(&mut self, connection: u64) -> Vec<RequestId> {
        self.close(connection);
        std::mem::take(&mut self.abandoned)
    }

    /// Registers a request that awaits its answer. Returns `false` if its connection has already
    /// closed, in which case the request needs no answer.
    #[must_use]
    pub(crate) fn expect(
        &mut self,
        request: RequestId,
        call: &Call,
        mut taken: RequestPermits,
    ) -> bool {
        let Some(client) = self.clients.get_mut(&request.connection) else { return false };
        let is_watch = call.request.is_watch();
        let now = Instant::now();
        let read_at = taken.read_at.unwrap_or(now);
        let is_timed = !call.request.is_long();
        let stopwatch = is_timed.then(|| self.meter.begin(&call.request, read_at, now));
        let long_reply = call.request.tells().then(|| call.request.is_local());
        if taken.list.is_some() && !call.request.is_write() {
            self.lists.push_back((now, request));
        }
        self.time_slices.extend(taken.time_slice.take());
        if taken.in_flight.is_some() {
            self.in_flight.push_back((now + WINDOW_TIME_MAX, request));
        }
        let id = call.id.clone();
        let lacks_list_permit = call.request.lists() && taken.list.is_none();
        // Injecting a fault stores nothing, so it works even on a node that has lost its files.
        let may_change = call.request.may_change() && !matches!(call.request, Request::Fault(_));
        let waiting = UnansweredRequest {
            id,
            stopwatch,
            is_watch,
            may_change,
            has_begun: false,
            long_reply,
            lacks_list_permit,
            resume: 0,
            taken,
        };
        client.waiting.insert(request.sequence, Box::new(waiting));
        client.is_listening = stopwatch.is_none();
        client.watches += usize::from(is_watch);
        self.unanswered += usize::from(stopwatch.is_some());
        true
    }

    /// The uid, gid and pid that the kernel reports for a connection's client. The client of an
    /// agent has only the uid that the agent claims.
    pub(crate) fn credentials(&self, connection: u64) -> Option<PeerCredentials> {
        self.clients.get(&connection)?.credentials
    }

    /// The connected local users to whom access rules would apply, once for each connection.
    pub(crate) fn unprivileged_users(&self) -> impl Iterator<Item = (&User, PeerCredentials)> {
        let peers = self
            .clients
            .values()
            .filter_map(|client| client.user.as_deref().zip(client.credentials));
        peers.filter(|(user, _)| !user.is_privileged && !user.is_role())
    }

    /// Whether `request` is still unanswered, and may change data or settings.
    pub(crate) fn may_change(&self, request: RequestId) -> bool {
        let client = self.clients.get(&request.connection);
        client
            .and_then(|client| client.waiting.get(request.sequence))
            .is_some_and(|waiting| waiting.may_change)
    }

    /// Whether all requests are answered, not counting watches and waits.
    pub(crate) fn are_answered(&self) -> bool {
        self.unanswered == 0
    }

    /// Whether there are more connections than requests in progress, so that some client is idle.
    pub(crate) fn has_idle_connection(&self) -> bool {
        self.clients.len() > self.unanswered
    }

    /// Queues an answer for [`Self::flush`] to send. Returns the request if it is a watch that was
    /// ended because its client reads too slowly.
    #[must_use]
    pub(crate) fn answer(&mut self, request: RequestId, mut answer: Answer) -> Option<RequestId> {
        // A client that has disconnected needs no answer.
        let client = self.clients.get_mut(&request.connection)?;
        let waiting = client.waiting.get_mut(request.sequence)?;
        if let Some(agent) = &client.flow.agent {
            agent.adapt(&mut answer);
        }
        if client.lines.is_empty() {
            self.with_new_lines.push(request.connection);
        }
        let id = waiting.id.clone();
        let stopwatch = waiting.stopwatch;
        let is_watch = waiting.is_watch;
        let long_reply = waiting.long_reply.is_some();
        let resume = waiting.resume;
        let has_permit = !waiting.lacks_list_permit || {
            waiting.taken.list = client.flow.share.lists.try_take();
            waiting.taken.list.is_some()
        };
        waiting.taken.in_flight = None;
        waiting.has_begun = is_watch;
        waiting.resume = resume_revision_of(&answer).unwrap_or(resume);
        let is_slow =
            matches!(answer, Answer::Watch(_)) && !answer.is_last() && !client.is_writable();
        if answer.is_last() || is_slow {
            client.retire(request.sequence);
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
            // The client was sent all changes before `revision`, so it can resume there, even if
            // its last line has an older revision.
            Answer::Watch(WatchLine::Events { revision, mode: None, .. }) if is_slow => {
                client.send_watch(too_slow(id, revision));
            }
            Answer::Watch(_) if is_slow => client.send_watch(too_slow(id, resume)),
            Answer::Watch(line) => client.send_watch(line),
        }
        is_slow.then_some(request)
    }

    /// Queues a line of a watch. This is a fast path for [`Self::answer`], which skips the work
    /// that only a watch's reply or last line needs.
    #[must_use]
    #[inline]
    pub(crate) fn send_watch_line(
        &mut self,
        request: RequestId,
        line: WatchLine,
    ) -> Option<RequestId> {
        let client = self.clients.get_mut(&request.connection)?;
        let is_usual = !matches!(line, WatchLine::End { .. }) && client.is_writable();
        let waiting = client.waiting.get_mut(request.sequence)?;
        if !is_usual || client.lines.is_empty() {
            return self.answer(request, Answer::Watch(line));
        }
        waiting.resume = resume_revision_after(&line).unwrap_or(waiting.resume);
        client.send_watch(line);
        None
    }

    /// Fails all watches and waits with `failure`. Returns their ids, so that the core can drop
    /// them.
    pub(crate) fn fail_watches_and_waits(
        &mut self,
        header: &Header,
        failure: &Failure,
    ) -> Vec<RequestId> {
        let mut ends = Vec::new();
        for (&connection, client) in &self.clients {
            let long = client.waiting.iter().filter(|(_, waiting)| waiting.stopwatch.is_none());
            ends.extend(long.map(|(sequence, waiting)| {
                (RequestId { connection, sequence }, waiting.end(header, failure.clone()))
            }));
        }
        let end = |(request, answer)| self.answer(request, answer).unwrap_or(request);
        ends.into_iter().map(end).collect()
    }

    /// Sends the queued answers, short ones first. Once [`QUEUE_BYTES`] could not be written to the
    /// sockets, the remaining answers are left for the next call.
    pub(crate) fn flush(&mut self) {
        self.free_permits();
        self.send_short_answers();
        while self.queued < QUEUE_BYTES
            && let Some(connection) = self.deferred.pop_front()
        {
            self.flush_client(connection);
        }
        self.queued = 0;
    }

    /// Sends the short answers ahead of [`Self::flush`], if many connections have some.
    pub(crate) fn send_if_many(&mut self) {
        if self.with_new_lines.len() >= CONNECTIONS_PER_SEND {
            self.send_short_answers();
        }
    }

    fn send_short_answers(&mut self) {
        let mut connections = std::mem::take(&mut self.with_new_lines);
        for connection in connections.drain(..) {
            let is_long = |client: &ClientConnection| client.bytes > SHORT_BYTES_MAX;
            if self.queued >= QUEUE_BYTES || self.clients.get(&connection).is_some_and(is_long) {
                self.deferred.push_back(connection);
            } else {
                self.flush_client(connection);
            }
        }
        self.with_new_lines = connections;
    }

    /// When [`Self::flush`] must run next, so that a slow request stops counting towards its user's
    /// limit of requests in flight.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.in_flight.front().map(|(until, _)| *until)
    }

    /// Frees this round's time slices, and the window and list permits that were held too long.
    fn free_permits(&mut self) {
        self.time_slices.clear();
        while let Some((until, request)) = self.in_flight.front() {
            let client = self.clients.get_mut(&request.connection);
            if let Some(waiting) =
                client.and_then(|client| client.waiting.get_mut(request.sequence))
            {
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
            if let Some(waiting) =
                client.and_then(|client| client.waiting.get_mut(request.sequence))
            {
                waiting.taken.list = None;
                waiting.lacks_list_permit = true;
            }
            self.lists.pop_front();
        }
    }

    /// Sends the lines of one connection.
    fn flush_client(&mut self, connection: u64) {
        let Some(client) = self.clients.get_mut(&connection) else { return };
        let before = client.flow.unread.bytes();
        client.flush(&mut self.buffer);
        self.queued += client.flow.unread.bytes() - before;
        if !client.lines.is_empty() {
            self.deferred.push_back(connection);
        }
        if self.budget.is_over_unread_limit() {
            self.disconnect_slowest();
        }
    }

    /// Whether [`Self::flush`] has left answers unsent.
    pub(crate) fn has_more(&self) -> bool {
        !self.deferred.is_empty()
    }

    /// Disconnects slow clients, whose unread answers take memory from others, until those are well
    /// below their limit. The user with the most unread bytes goes first, starting with its client
    /// that has read nothing for longest.
    fn disconnect_slowest(&mut self) {
        let behind = self.clients.iter().filter(|(_, client)| client.flow.is_behind());
        let rank = |flow: &ClientFlowControl| (Reverse(flow.unread.user_bytes()), flow.read_at());
        let mut slow: Vec<_> = behind.map(|(id, client)| (rank(&client.flow), *id)).collect();
        slow.sort_unstable();
        for (_, connection) in slow {
            if self.budget.is_well_below_unread_limit() {
                break;
            }
            let client = &self.clients[&connection];
            if let Err(error) = client.reply_sender.end() {
                tracing::warn!(connection, %error, "can't disconnect a stalled client");
            }
            // Stop reading the client's further requests.
            client.flow.broken.cancel();
            client.flow.unread.give_back(usize::MAX);
            self.close(connection);
        }
    }

    /// Whether a client has read enough of its watch lines to be sent more missed changes.
    pub(crate) fn is_writable(&self, connection: u64) -> bool {
        self.clients.get(&connection).is_some_and(|client| {
            client.flow.watch_bytes.load(Ordering::Relaxed) < CATCH_UP_BYTES
                && client.flow.watch_lines.load(Ordering::Relaxed) < CATCH_UP_LINES
        })
    }

    pub(crate) fn is_connected(&self, connection: u64) -> bool {
        self.clients.contains_key(&connection)
    }

    /// Shuts down the input of every connection, so that clients can send no further requests.
    pub(crate) fn close_inputs(&self) {
        for client in self.clients.values() {
            client.close_input();
        }
    }

    /// Sends the remaining answers, and ends all connections. If all of a client's accepted
    /// requests are answered, it gets a last line with `failure`: any others were not carried out.
    /// That line is omitted if the client's latest request was a watch or a wait.
    pub(crate) fn finish(mut self, header: &Header, failure: &Failure) {
        while self.has_more() {
            self.flush();
        }
        for client in self.clients.values() {
            client.flow.broken.cancel();
            if client.waiting.is_empty() && !client.is_listening {
                client.reply_sender.refuse(None, header.clone(), failure.clone());
            }
        }
    }
}

impl UnansweredRequest {
    /// The final answer when the daemon fails this request. For a change, the outcome is unknown.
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
        reply_sender: ReplySender,
        flow: Arc<ClientFlowControl>,
        peer: Option<(PeerCredentials, Arc<User>)>,
    ) -> Self {
        let (credentials, user) = peer.unzip();
        Self {
            reply_sender,
            flow,
            credentials,
            user,
            lines: VecDeque::new(),
            bytes: 0,
            waiting: BySequence::default(),
            answered: Vec::new(),
            watches: 0,
            is_listening: false,
        }
    }

    pub(crate) fn close_input(&self) {
        self.reply_sender.close_input();
    }

    /// Removes a request that is about to get its last answer. If that is short and first in line,
    /// the request's permits are freed at once: one short reply per connection needs no budget.
    fn retire(&mut self, sequence: u64) {
        let request = self.waiting.remove(sequence).expect("it has been waiting");
        if request.long_reply.is_some() || !self.lines.is_empty() {
            self.answered.push(request);
        } else {
            self.flow.request_bytes.give_back(request.taken.bytes);
        }
    }

    fn flush(&mut self, buffer: &mut EncodedReplyLines) {
        self.reply_sender.send(&mut self.lines, buffer);
        if !self.lines.is_empty() {
            return;
        }
        self.bytes = 0;
        // Among many connections, a kept buffer has left the CPU's cache by its next use, whereas
        // the allocator hands out memory that was just freed.
        if self.waiting.is_empty() {
            self.lines = VecDeque::new();
            self.waiting = BySequence::default();
        }
        for answered in std::mem::take(&mut self.answered) {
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

    /// Whether the connection's unread watch lines are within their limits.
    fn is_writable(&self) -> bool {
        let bytes_max = CONNECTION_BYTES_MAX.min(WATCH_BYTES_MAX * self.watches);
        let bytes = self.flow.watch_bytes.load(Ordering::Relaxed);
        self.flow.watch_lines.load(Ordering::Relaxed) < WATCH_LINES_MAX * self.watches
            && bytes < bytes_max
            && self.flow.unread.allows(bytes)
    }
}

/// The revision at which a watch can be resumed after this answer, if the answer has one.
fn resume_revision_of(answer: &Answer) -> Option<u64> {
    match answer {
        Answer::Reply(_, Ok(Reply::Watch(begun))) => Some(begun.from),
        Answer::Reply(..) => None,
        Answer::Watch(line) => resume_revision_after(line),
    }
}

fn resume_revision_after(line: &WatchLine) -> Option<u64> {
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
