//! Reads the requests of a client's connection, and admits each under the limits.
//!
//! The reader of a local client runs in the task that polls the reactor. It gets its own task only
//! while it has to wait: for the rest of a line, at a limit, or for its turn.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::{Duration, Instant};

use common::step::RequestId;
use distdb_protocol::access::User;
use distdb_protocol::identity::NodeName;
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::line::LineError;
use distdb_protocol::ops::reply::Header;
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::ops::{Id, OUTSTANDING_MAX, frame};
use tokio::sync::mpsc;
use tokio_util::task::TaskTracker;

use crate::control::ClientInput;
use crate::control::clients::ClientConnection;
use crate::control::limits::fair_scheduler::RequestCost;
use crate::control::limits::flow_control::ClientFlowControl;
use crate::control::limits::memory_budget::{
    REQUEST_BYTES, RequestPermits, unless_permit_is_needed,
};
use crate::control::limits::user_share::UserQuotaPermit;
use crate::control::reactor::{ClientSocket, EagerSpawner};
use crate::control::reply_writer::ReplySender;
use crate::control::request_buffer::{RequestBuffer, first_message};
use crate::control::transport::ClientTransport;
use crate::control::user_lookup::UnixPeerCredentials;

/// How long a request may wait for free memory, or for a slot among the open requests. After that,
/// it is refused as overloaded. This is also the default wait for a slot among the concurrent list
/// requests.
const ADMISSION_TIME_MAX: Duration = Duration::from_secs(5);

/// How long a client has to read its answers after the daemon has stopped reading its requests.
const CLOSE_TIME_MAX: Duration = Duration::from_secs(1);

/// Serves a client until it disconnects. A panic ends only this connection.
pub(super) async fn serve(
    stream: ClientTransport,
    peer: UnixPeerCredentials,
    flow: Arc<ClientFlowControl>,
    connection: u64,
    node: NodeName,
    inputs: mpsc::Sender<ClientInput>,
    writers: TaskTracker,
) {
    let credentials = peer.credentials;
    tracing::debug!(connection, ?credentials, "client connected");
    let reply_sender = ReplySender::new(stream.clone(), Arc::clone(&flow), writers);
    let user = match &flow.agent {
        Some(agent) => agent.user(credentials.uid, peer.agent_user.as_ref()),
        None => flow.share.names.of_client(peer, node.clone()).await,
    };
    let known = Some((credentials, Arc::clone(&user)));
    let client = ClientConnection::new(reply_sender.clone(), Arc::clone(&flow), known).into();
    if inputs.send(ClientInput::Opened { connection, client }).await.is_err() {
        return; // The process ends.
    }
    let sequence = 0;
    RequestReader { stream, connection, node, sequence, reply_sender, inputs, flow, user }
        .resume(Vec::new(), &mut EagerSpawner::new());
}

struct RequestReader {
    stream: ClientTransport,
    connection: u64,
    node: NodeName,
    sequence: u64,
    reply_sender: ReplySender,
    inputs: mpsc::Sender<ClientInput>,
    flow: Arc<ClientFlowControl>,
    user: Arc<User>,
}

/// The next step of the task that reads a client's requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReadLoopAction {
    Read,
    /// All input is handled. Wait for more, without a buffer.
    Idle,
    /// The client has finished sending.
    Finish,
    /// Stop reading, send the remaining answers, and close the connection.
    Close,
    /// Close the connection, because the client is too slow in sending a large request. Only a few
    /// large requests can be received at once, and other clients are waiting for their turn.
    RefuseSlowRequest,
    /// The client has disconnected.
    Leave,
}

impl RequestReader {
    /// Handles `input` and any further bytes at once, and continues in a new task if it has to wait.
    fn resume(self, input: Vec<u8>, spawner: &mut EagerSpawner) {
        spawner.spawn(self.serve_input(input));
    }

    /// Reads requests, and then either leaves the idle socket to the reactor, or reports the end of
    /// the connection to the driver.
    async fn serve_input(mut self, input: Vec<u8>) {
        let connection = self.connection;
        let flow = Arc::clone(&self.flow);
        let idle_socket = tokio::select! {
            biased;
            ended = async { catch_panic(pin!(self.run(input))).await } => ended.unwrap_or_else(|_| {
                tracing::error!(connection, "a connection failed");
                None
            }),
            // Inside a block, so that the token is looked at only if the reader has to wait.
            () = async { flow.broken.cancelled().await } => None,
        };
        match idle_socket {
            // Whoever cancels `broken` also closes the socket's input, which resumes the reader.
            Some(socket) => socket.on_input(|input, spawner| self.resume(input, spawner)),
            None => drop(self.inputs.send(ClientInput::Closed { connection }).await),
        }
    }

    /// Reads requests until the connection ends, or until its socket is idle, which it returns.
    async fn run(&mut self, mut input: Vec<u8>) -> Option<Arc<ClientSocket>> {
        // The steps after `read_lines` may wait long for the client. The request buffer is local to
        // `read_lines`, so its memory is already freed by then.
        loop {
            match self.read_lines(std::mem::take(&mut input)).await {
                ReadLoopAction::Idle => match &self.stream {
                    ClientTransport::Socket(socket) => return Some(Arc::clone(socket)),
                    ClientTransport::Stream(stream) => {
                        stream.readable().await;
                        continue;
                    }
                },
                ReadLoopAction::Read | ReadLoopAction::Leave => {}
                ReadLoopAction::Finish => self.finish().await,
                ReadLoopAction::Close => self.close().await,
                ReadLoopAction::RefuseSlowRequest => self.refuse_slow_request().await,
            }
            return None;
        }
    }

    /// Handles `input`, and reads on until no request is waiting, or the connection must be closed.
    async fn read_lines(&mut self, input: Vec<u8>) -> ReadLoopAction {
        let mut incoming = RequestBuffer::with(input);
        loop {
            let next = self.handle_lines(&mut incoming).await;
            if next != ReadLoopAction::Read {
                return next;
            }
            if incoming.bytes.is_empty() && !self.stream.is_readable() {
                return ReadLoopAction::Idle;
            }
            incoming.make_space(&self.flow.share, self.flow.agent.is_some()).await;
            let RequestBuffer { bytes, permit, .. } = &mut incoming;
            let read =
                unless_permit_is_needed(permit.as_ref(), pin!(self.stream.read(bytes))).await;
            match read {
                None => return ReadLoopAction::RefuseSlowRequest,
                Some(Ok(0)) if incoming.bytes.is_empty() => return ReadLoopAction::Finish,
                Some(Ok(0)) if self.flow.is_input_closed.load(Ordering::Relaxed) => {
                    return ReadLoopAction::Finish;
                }
                Some(Ok(0)) if frame::is_frame(&incoming.bytes) => {
                    self.refuse(Failure::bad_request("the input ends within a frame"));
                    return ReadLoopAction::Close;
                }
                // The last line may lack its newline.
                Some(Ok(0)) => incoming.bytes.push(b'\n'),
                Some(Ok(read)) => {
                    if let Some(permit) = &mut incoming.permit {
                        permit.on_read(read);
                    }
                }
                Some(Err(_)) => return ReadLoopAction::Leave,
            }
        }
    }

    /// Handles all complete lines and frames in `incoming`, and removes them.
    async fn handle_lines(&mut self, incoming: &mut RequestBuffer) -> ReadLoopAction {
        let RequestBuffer { bytes, searched, permit, .. } = incoming;
        let mut taken = 0;
        while *searched < bytes.len() {
            // Before handling the next request, wait until any earlier request without an id has
            // been answered.
            //
            // Waiting right after each such request would suspend this task every time. Here, the
            // next input has already arrived, so the answer has usually been written and there is
            // no wait.
            let answered = self.until(|flow| flow.requests_without_id.load(Ordering::Relaxed) == 0);
            if unless_permit_is_needed(permit.as_ref(), pin!(answered)).await.is_none() {
                return ReadLoopAction::RefuseSlowRequest;
            }
            let line = match first_message(&bytes[taken..], *searched - taken) {
                Ok(Some(line)) => line,
                Ok(None) => break,
                Err(reason) => {
                    self.refuse(Failure::bad_request(reason));
                    return ReadLoopAction::Close;
                }
            };
            taken += line.len() + 1;
            *searched = taken;
            if frame::is_frame(line) {
                self.flow.reads_frames.store(true, Ordering::Relaxed);
            }
            let call = self.flow.share.throttle.paced(line.len(), || parse(line)).await;
            let next =
                unless_permit_is_needed(permit.as_ref(), pin!(self.on_line(line, call))).await;
            match next {
                Some(ReadLoopAction::Read) => {}
                Some(next) => return next,
                None => return ReadLoopAction::RefuseSlowRequest,
            }
        }
        incoming.consume(taken);
        ReadLoopAction::Read
    }

    /// Sends an error for a large request that arrives too slowly while other clients wait, and
    /// closes the connection.
    ///
    /// The error has no request id. So it is sent only after any earlier request without an id is
    /// answered. Otherwise the client would mistake it for that answer.
    async fn refuse_slow_request(&self) {
        let answered = self.until(|flow| flow.requests_without_id.load(Ordering::Relaxed) == 0);
        if tokio::time::timeout(ADMISSION_TIME_MAX, answered).await.is_ok() {
            self.refuse(overloaded(
                "a large request arrived too slowly while other clients were waiting",
            ));
        }
        self.close().await;
    }

    async fn on_line(
        &mut self,
        line: &[u8],
        call: Result<Box<Call>, Box<LineError>>,
    ) -> ReadLoopAction {
        let mut call = match call {
            Ok(call) => call,
            Err(error) => {
                let LineError { id, failure, close } = *error;
                // Before sending the error, wait until the client's unread replies are within their
                // memory limit. Otherwise a client that never reads could pile up error replies.
                self.until(|flow| flow.unread.allows(flow.unread.bytes())).await;
                self.decline(line, id, failure).await;
                return if close { ReadLoopAction::Close } else { self.await_capacity().await };
            }
        };
        call.user = Some(Arc::clone(&self.user));
        let is_last = self.flow.outstanding.load(Ordering::Relaxed) + 1 >= OUTSTANDING_MAX;
        if is_last && call.request.is_watch() {
            // Don't let a watch take the connection's last slot for open requests. Watches may last
            // forever, and the client needs a free slot for the request that cancels one.
            let failure = overloaded("this connection has too many open watches and requests");
            self.decline(line, call.id, failure).await;
            return self.await_capacity().await;
        }
        if let Request::AccessCheck(check) = &mut call.request {
            check.subject =
                self.flow.share.names.look_up_subject(check.who.clone(), self.node.clone()).await;
        }
        let Some(taken) = self.await_admission(line, &call).await else {
            let what = if call.request.is_watch() { "watches" } else { "open requests" };
            let failure =
                overloaded(&format!("this node or user has reached the limit for {what}"));
            self.decline(line, call.id, failure).await;
            return self.await_capacity().await;
        };
        let has_no_id = call.id.is_none();
        self.sequence += 1;
        let id = RequestId { connection: self.connection, sequence: self.sequence };
        self.flow.outstanding.fetch_add(1, Ordering::Relaxed);
        self.flow.requests_without_id.fetch_add(usize::from(has_no_id), Ordering::Relaxed);
        if call.request.tells() {
            self.flow.expect_long_reply(call.request.is_local());
        }
        if self.inputs.send(ClientInput::Request { id, call, taken }).await.is_err() {
            return ReadLoopAction::Close;
        }
        self.await_capacity().await
    }

    /// Waits until the memory limits and the per-user fairness limits admit a request, and returns
    /// its permits. Returns `None` if the request must be refused as overloaded.
    async fn await_admission(&self, line: &[u8], call: &Call) -> Option<RequestPermits> {
        let read_at = Some(Instant::now());
        let request = &call.request;
        let share = &self.flow.share;
        let mut taken = if request.is_watch() {
            RequestPermits::for_watch(share, line.len())?
        } else {
            self.await_space(line, call).await?
        };
        let is_costly = taken.list.is_some() || request.administers();
        let cost = if is_costly { RequestCost::HIGH } else { RequestCost::of(line) };
        if !request.is_long() && !request.is_local() {
            taken.in_flight = Some(share.throttle.window(cost, request.is_write()).await);
        }
        Some(RequestPermits { time_slice: share.throttle.time_slice(cost).await, read_at, ..taken })
    }

    /// Reserves what a request needs: a slot among the open requests, memory, and for a list
    /// request, a slot among the concurrent lists. Waits for each if necessary. Returns `None` if
    /// one of them can't be had in time.
    async fn await_space(&self, line: &[u8], call: &Call) -> Option<RequestPermits> {
        if call.request.tells() {
            let is_local = call.request.is_local();
            self.until(|flow| flow.allows_long_reply(is_local)).await;
        }
        let share = &self.flow.share;
        let timeout = call.timeout.unwrap_or(ADMISSION_TIME_MAX);
        let request = if matches!(call.request, Request::Cancel(_)) {
            UserQuotaPermit::default() // A cancellation needs no permit: it frees one.
        } else {
            share.requests.take_within(timeout.min(ADMISSION_TIME_MAX)).await?
        };
        let list =
            if call.request.lists() { Some(share.lists.take_within(timeout).await?) } else { None };
        let bytes = line.len() + REQUEST_BYTES;
        let mut is_admitted = self.flow.request_bytes.take(bytes);
        if !is_admitted {
            let taken = self.until(|flow| {
                is_admitted = flow.request_bytes.take(bytes);
                is_admitted || flow.outstanding.load(Ordering::Relaxed) == 0
            });
            let _ = tokio::time::timeout(ADMISSION_TIME_MAX, taken).await;
        }
        is_admitted.then(|| RequestPermits {
            bytes,
            list,
            _request: request,
            ..RequestPermits::default()
        })
    }

    /// Answers a request line with `failure`, without passing it to the event loop. Parsing the
    /// line was work, so it still counts towards the user's fair share of processing time.
    async fn decline(&self, line: &[u8], id: Option<Id>, failure: Failure) {
        self.reply(id, failure);
        if let Some(_time_slice) = self.flow.share.throttle.time_slice(RequestCost::of(line)).await
        {
            tokio::task::yield_now().await;
        }
    }

    /// Waits until the connection has fewer than [`OUTSTANDING_MAX`] unanswered requests.
    async fn await_capacity(&self) -> ReadLoopAction {
        self.until(|flow| flow.outstanding.load(Ordering::Relaxed) < OUTSTANDING_MAX).await;
        ReadLoopAction::Read
    }

    /// Waits until `condition` holds, and rechecks it after each write to the client. If the client
    /// hangs up meanwhile, the task that reads its requests is cancelled.
    async fn until(&self, mut condition: impl FnMut(&ClientFlowControl) -> bool) {
        while !condition(&self.flow) {
            tokio::select! {
                biased;
                () = self.flow.written.notified() => {}
                () = self.stream.hangup() => self.flow.broken.cancel(),
            }
        }
    }

    fn refuse(&self, failure: Failure) {
        self.reply(None, failure);
    }

    fn reply(&self, id: Option<Id>, failure: Failure) {
        self.reply_sender.refuse(id, Header::of(self.node.clone()), failure);
    }

    /// Waits until all open requests are answered, after the client has closed its sending side. A
    /// watch counts as open, so it keeps running for as long as the client reads.
    async fn finish(&self) {
        self.until(|flow| flow.outstanding.load(Ordering::Relaxed) == 0).await;
    }

    /// Closes the connection once the earlier requests are answered, or after [`CLOSE_TIME_MAX`].
    /// Without that limit, a watch or a client that does not read would hold memory and a file
    /// descriptor forever.
    async fn close(&self) {
        let is_written = |flow: &ClientFlowControl| flow.outstanding.load(Ordering::Relaxed) == 0;
        let _ = tokio::time::timeout(CLOSE_TIME_MAX, self.until(is_written)).await;
        if let Err(error) = self.reply_sender.end() {
            tracing::warn!(self.connection, %error, "can't close a connection");
        }
    }
}

/// Runs `future`, and returns its panic as an error. Otherwise a reader that panics would end the
/// task that polls the reactor, on which all connections depend.
async fn catch_panic<T>(mut future: Pin<&mut impl Future<Output = T>>) -> std::thread::Result<T> {
    std::future::poll_fn(|context| {
        let polled = catch_unwind(AssertUnwindSafe(|| future.as_mut().poll(context)));
        polled.map_or_else(|panic| Poll::Ready(Err(panic)), |poll| poll.map(Ok))
    })
    .await
}

pub(crate) fn parse(message: &[u8]) -> Result<Box<Call>, Box<LineError>> {
    frame::read(message, |json| Call::parse(json).map(Box::new)).unwrap_or_else(|error| {
        let failure = Failure::bad_request(error.to_string());
        Err(Box::new(LineError { id: None, failure, close: true }))
    })
}

fn overloaded(message: &str) -> Failure {
    Failure::new(ErrorCode::Overloaded, message).retry_after_ms(100)
}

#[cfg(test)]
mod tests;
