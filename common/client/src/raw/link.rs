//! Blocking IO for the state machines of `distdb_protocol::client`. A link talks to one node at a
//! time, and switches to the next when that node fails.

use std::os::fd::{AsFd, BorrowedFd};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use distdb_protocol::client::pipeline::Answers;
use distdb_protocol::client::queue::return_of_item;
use distdb_protocol::client::retry::{Attempts, Awaits, RequestIds, Step};
use distdb_protocol::client::watch::CONNECT_MAX;
use distdb_protocol::client::{Error, ErrorKind, Machine, Output, Patience, Policy};
use distdb_protocol::ops::Id;
use distdb_protocol::ops::failure::{Applied, ErrorCode};
use distdb_protocol::ops::reply::ReplyLine;
use distdb_protocol::ops::request::{Call, RequestTag};
use nix::poll::PollFlags;
use serde::de::{DeserializeOwned, IgnoredAny};

use crate::raw::clock::{Clock, Deadline};
use crate::raw::connection::{Channel, ReceiveError};
use crate::raw::request_ids;
use crate::raw::socket::pause_before_sending;

/// After waiting this long for a daemon, a link calls [`Transport::on_absent`], since the user may
/// have mistyped the node's name.
const SILENCE_MAX: Duration = Duration::from_secs(1);

/// Finds and opens the connections of a [`Link`].
pub trait Transport: Clone {
    type Channel: Channel + std::fmt::Debug;

    /// Returns the socket paths of the nodes. The list must not be empty.
    fn sockets(&self) -> Result<Vec<PathBuf>, Error>;

    /// Connects to `socket`, giving up at `deadline`.
    fn open(&self, socket: &Path, deadline: Instant) -> Result<Self::Channel, Error>;

    /// Sleeps between two attempts of a request. Returning an error aborts the request.
    fn pause(&self, duration: Duration) -> Result<(), Error> {
        std::thread::sleep(duration);
        Ok(())
    }

    /// Called once during a wait for a connection, if no daemon has answered for a second.
    fn on_absent(&self, _error: &Error) {}
}

/// A blocking connection to a cluster, which sends requests to one node at a time and fails over to
/// the next.
#[derive(Debug)]
pub struct Link<T: Transport> {
    transport: T,
    policy: Policy,
    /// The sockets of the nodes. If empty, they are requested from the transport when connecting.
    sockets: Vec<PathBuf>,
    /// The index in `sockets` of the connected node, or of the next one to try.
    at: usize,
    channel: Option<T::Channel>,
    /// Answers to pipelined requests that have arrived, but have not been taken yet.
    answers: Answers,
    /// Whether the request that this link sent last may have changed data. If the connection then
    /// fails, the returned error carries this status, so the caller knows if a retry is safe.
    applied: Applied,
    /// The request ids, shared with the links from [`Link::another`]. A new client id for each link
    /// would be costly, because nodes remember each one for minutes.
    ids: Arc<Mutex<RequestIds>>,
}

impl<T: Transport> Link<T> {
    /// Creates a link that connects on first use. If `sockets` is empty, the link then gets the
    /// sockets from `transport`.
    pub fn new(transport: T, sockets: Vec<PathBuf>, mut policy: Policy) -> Self {
        policy.has_others = sockets.len() > 1;
        let ids = Arc::new(Mutex::new(request_ids()));
        let answers = Answers::default();
        Self {
            transport,
            policy,
            sockets,
            at: 0,
            channel: None,
            answers,
            applied: Applied::No,
            ids,
        }
    }

    /// Creates another link with the same client id. It opens its own connection, trying this
    /// link's current node first.
    #[must_use]
    pub fn another(&self) -> Self {
        let transport = self.transport.clone();
        let sockets = self.sockets.clone();
        let ids = Arc::clone(&self.ids);
        let policy = self.policy();
        let at = self.at;
        let answers = Answers::default();
        Self { transport, policy, sockets, at, channel: None, answers, applied: Applied::No, ids }
    }

    /// Returns the link's retry policy.
    pub fn policy(&self) -> Policy {
        self.policy
    }

    /// Returns the index of the socket in use.
    pub fn node(&self) -> usize {
        self.at
    }

    /// Returns the deadline for a request that is sent now.
    pub fn deadline(&self) -> Deadline {
        Deadline::after(self.policy.timeout)
    }

    /// Creates the retry state for `call`, to be passed to [`Link::run`].
    pub fn attempts(&self, call: Call, deadline: Deadline) -> Attempts {
        let now = Clock::Monotonic.now();
        let policy = self.policy;
        Attempts::new(now, call, now + deadline.remaining(), policy, &mut self.ids())
    }

    /// Creates the retry state for `call`, like [`Link::attempts`], but for a request that is
    /// retried after every transient error.
    pub fn lasting_attempts(&self, call: Call, deadline: Deadline) -> Attempts {
        self.attempts(call, deadline).with_patience(Patience::Lasting)
    }

    /// Sends a request, and retries until the deadline if that is safe and may help. Returns the
    /// parsed answer and the raw line.
    pub fn run<R: DeserializeOwned>(
        &mut self,
        mut attempts: Attempts,
    ) -> Result<(ReplyLine<R>, Vec<u8>), Error> {
        loop {
            let (step, line) = match self.exchange(&mut attempts) {
                Ok(line) => {
                    (attempts.on_line(Clock::Monotonic.now(), &line, &mut self.ids()), line)
                }
                Err(error) => {
                    (attempts.on_error(Clock::Monotonic.now(), error, &mut self.ids()), Vec::new())
                }
            };
            match step {
                Step::Done(reply) => return Ok((reply, line)),
                Step::Continue => {}
                Step::Retry(pause) => {
                    self.leave();
                    self.pause(pause).map_err(|error| attempts.conclusion(error))?;
                }
                Step::Failed(error) => {
                    if !is_about_data(&error) {
                        self.leave();
                    }
                    return Err(error);
                }
            }
        }
    }

    /// Returns an unused request id, for a write that the caller may have to repeat.
    pub fn next_request_id(&self) -> RequestTag {
        self.ids().next_id()
    }

    /// Sends a `call` with which a queue's worker undoes what it has begun, and gives back the item
    /// that this may take. Failures are ignored, as the item's lease expires by itself.
    pub fn withdraw_from_queue(&mut self, call: Call, timeout: Duration) {
        let request = call.request.clone();
        let attempts = self.lasting_attempts(call, Deadline::after(timeout));
        let Ok((_, answer)) = self.run::<IgnoredAny>(attempts) else { return };
        let Some(finish) = return_of_item(&request, &answer) else { return };
        let attempts = self.lasting_attempts(Call::new(finish), Deadline::after(timeout));
        let _ = self.run::<IgnoredAny>(attempts);
    }

    fn pause(&self, duration: Duration) -> Result<(), Error> {
        if self.policy.is_lasting {
            // Sleep directly, because Ctrl-C can interrupt the transport's `pause`. Some requests,
            // such as the release of a lock, must continue even then.
            std::thread::sleep(duration);
            return Ok(());
        }
        self.transport.pause(duration)
    }

    fn exchange(&mut self, attempts: &mut Attempts) -> Result<Vec<u8>, Error> {
        let clock = Clock::Monotonic;
        let deadline = Deadline { node: clock.instant(attempts.deadline()) };
        loop {
            // Drop the connection if the daemon has closed it, so that it is reopened below. The
            // daemon may have restarted since the connection was last used.
            self.channel.take_if(|channel| channel.receive_ready().is_err());
            let path = self.connect(attempts.awaits(), deadline)?.connection().path().to_owned();
            match pause_before_sending(&attempts.call().request, &path, &self.sockets, deadline)? {
                Some(pause) => self.pause(pause)?,
                None => break,
            }
        }
        let (call, due) = attempts.next_call(clock.now(), None);
        self.ask_once(call, Deadline { node: clock.instant(due) })
    }

    /// Sends a call unchanged, without retries. Returns the node's answer as a raw line, even if it
    /// reports an error.
    pub fn ask_once(&mut self, call: &Call, deadline: Deadline) -> Result<Vec<u8>, Error> {
        self.send(call, deadline)?;
        self.receive(deadline)
    }

    /// Sends several calls in one write, without retries, and returns the answer lines in the order
    /// of the calls. The timeout restarts for each answer.
    ///
    /// Pass no more calls than a node accepts unanswered on one connection. No answer is read until
    /// all calls are sent, so sending more could stall.
    pub fn ask_all(&mut self, calls: Vec<Call>) -> Result<Vec<Vec<u8>>, Error> {
        let ids = 0..calls.len() as u64;
        let mut lines = Vec::new();
        let may_change = calls.iter().any(|call| call.request.may_change());
        for (id, call) in ids.clone().zip(calls) {
            lines.extend(Call { id: Some(Id::Unsigned(id)), ..call }.to_line());
        }
        // If sending fails midway, the node may still have received the first calls.
        let applied = if may_change { Applied::Unknown } else { Applied::No };
        self.connect(Awaits::Nobody, self.deadline())?;
        let sent = self.send_line(&lines, may_change, self.deadline());
        let answers = sent.and_then(|()| ids.map(|id| self.answer(id)).collect());
        answers.map_err(|error| error.with_applied(applied))
    }

    /// Waits up to the timeout for the answer to the pipelined request `id`. Answers to other
    /// requests that arrive meanwhile are kept for later.
    pub fn answer(&mut self, id: u64) -> Result<Vec<u8>, Error> {
        let deadline = self.deadline();
        loop {
            if let Some(line) = self.answers.take(id) {
                return Ok(line);
            }
            let line = self.receive(deadline)?;
            self.on_answer(line)?;
        }
    }

    /// Returns the answer to the pipelined request `id` if it is already buffered. Never blocks.
    pub fn answer_buffered(&mut self, id: u64) -> Result<Option<Vec<u8>>, Error> {
        loop {
            let answer = self.answers.take(id);
            if answer.is_some()
                || !self.channel().is_some_and(|channel| channel.connection().has_buffered())
            {
                return Ok(answer);
            }
            let Some(line) = self.receive_ready()? else { return Ok(None) };
            self.on_answer(line)?;
        }
    }

    fn on_answer(&mut self, line: Vec<u8>) -> Result<(), Error> {
        self.answers.on_line(line).inspect_err(|_| self.channel = None)
    }

    /// Drives a client state machine, such as a watch, until it yields an event. Returns `None` if
    /// the time `until` is reached first.
    pub fn next_event<M: Machine>(
        &mut self,
        machine: &mut M,
        until: Instant,
    ) -> Result<Option<M::Event>, Error> {
        let clock = Clock::Monotonic;
        loop {
            let event = self.turn(machine, clock)?;
            if event.is_some() || Instant::now() >= until {
                return Ok(event);
            }
            self.wait(machine.wake_at().map_or(until, |at| clock.instant(at).min(until)))?;
        }
    }

    /// Blocks until the connection is readable, or the time `until` is reached.
    fn wait(&mut self, until: Instant) -> Result<(), Error> {
        let Some(channel) = &self.channel else {
            return self.transport.pause(until.saturating_duration_since(Instant::now()));
        };
        match channel.connection().wait(PollFlags::POLLIN, Some(until)) {
            Ok(()) | Err(ReceiveError::TimedOut) => Ok(()),
            Err(lost) => Err(self.close_after_error(lost)),
        }
    }

    /// Sends a state machine's requests and feeds it the lines that have arrived, without waiting
    /// for more. Returns its next event, if there is one.
    pub fn turn<M: Machine>(
        &mut self,
        machine: &mut M,
        clock: Clock,
    ) -> Result<Option<M::Event>, Error> {
        let mut is_idle = false;
        loop {
            let outcome = match machine.output() {
                Some(Output::Event(event)) => return Ok(Some(event)),
                Some(Output::Send(call, within)) => self.send(&call, Deadline::after(within)),
                Some(Output::Disconnect) => {
                    self.leave();
                    Ok(())
                }
                None if is_idle => return Ok(None),
                None => match self.receive_ready() {
                    Ok(Some(line)) => Ok(machine.on_line(clock.now(), &line)?),
                    Ok(None) => {
                        machine.on_idle(clock.now())?;
                        is_idle = true;
                        continue;
                    }
                    Err(error) => Err(error),
                },
            };
            is_idle = false;
            if let Err(error) = outcome {
                machine.on_error(clock.now(), error)?;
            }
        }
    }

    /// Returns the connection to a node, opening it first if needed. If no daemon runs or the
    /// node's name is unknown, `awaits` decides whether to fail at once or to retry until the
    /// deadline.
    pub fn connect(
        &mut self,
        awaits: Awaits,
        deadline: Deadline,
    ) -> Result<&mut T::Channel, Error> {
        let mut pauses = connect_pauses();
        let mut notify_at = Some(Instant::now() + SILENCE_MAX);
        while self.channel.is_none() {
            match self.open(deadline) {
                Ok(channel) => {
                    self.channel = Some(channel);
                    self.answers = Answers::default();
                }
                Err(error) => {
                    let pause = pauses.next().filter(|pause| *pause < deadline.remaining());
                    let Some(pause) = pause.filter(|_| awaits.is_worth_it(&error)) else {
                        return Err(error);
                    };
                    if notify_at.take_if(|at| Instant::now() >= *at).is_some() {
                        self.transport.on_absent(&error);
                    }
                    self.transport.pause(pause)?;
                }
            }
        }
        Ok(self.channel.as_mut().expect("it is connected"))
    }

    fn open(&mut self, deadline: Deadline) -> Result<T::Channel, Error> {
        if self.sockets.is_empty() {
            self.sockets = self.transport.sockets()?;
        }
        // With several nodes, limit the attempt, so that a hung node leaves time to try another.
        let limit = if self.sockets.len() > 1 { Deadline::after(CONNECT_MAX) } else { deadline };
        let deadline = deadline.min(limit).ours();
        open_any(&self.sockets, &mut self.at, |socket| self.transport.open(socket, deadline))
    }

    /// Sends a call without waiting for its answer.
    pub fn send(&mut self, call: &Call, deadline: Deadline) -> Result<(), Error> {
        let outcome = self.connect(Awaits::Nobody, deadline)?.send_call(call, deadline.ours());
        self.on_sent(outcome, call.request.may_change() && !self.policy.is_lasting)
    }

    /// Sends an encoded request line without waiting for its answer. Set `may_change` if the
    /// request can change data. If the connection fails, the error then says whether it may have
    /// been applied.
    pub fn send_line(
        &mut self,
        line: &[u8],
        may_change: bool,
        deadline: Deadline,
    ) -> Result<(), Error> {
        let outcome = self.connect(Awaits::Nobody, deadline)?.send(line, deadline.ours());
        self.on_sent(outcome, may_change)
    }

    fn on_sent(
        &mut self,
        sent: Result<(), (ReceiveError, Applied)>,
        may_change: bool,
    ) -> Result<(), Error> {
        let applied = sent.map_or_else(|(_, applied)| applied, |()| Applied::Unknown);
        self.applied = if may_change { applied } else { Applied::No };
        match sent {
            // A closed connection is not an error yet: a node that rejects a client sends the
            // reason before it closes, and the next read returns that reason.
            Ok(()) | Err((ReceiveError::Closed, _)) => Ok(()),
            Err((lost, _)) => Err(self.close_after_error(lost)),
        }
    }

    /// Waits for the next line from the node.
    pub fn receive(&mut self, deadline: Deadline) -> Result<Vec<u8>, Error> {
        let line = self.connect(Awaits::Nobody, deadline)?.receive(Some(deadline.ours()));
        line.map_err(|lost| self.close_after_error(lost))
    }

    /// Returns the next line if it has fully arrived. Never blocks.
    pub fn receive_ready(&mut self) -> Result<Option<Vec<u8>>, Error> {
        let Some(channel) = &mut self.channel else { return Ok(None) };
        channel.receive_ready().map_err(|lost| self.close_after_error(lost))
    }

    /// Closes the failed connection, so that a late answer can't be mistaken for that of the next
    /// request. Returns the error for the current request.
    fn close_after_error(&mut self, lost: ReceiveError) -> Error {
        let channel = self.channel.take().expect("it was connected");
        channel.error(lost, self.policy.timeout).with_applied(self.applied)
    }

    /// Returns the current channel, if the link is connected.
    pub fn channel(&mut self) -> Option<&mut T::Channel> {
        self.channel.as_mut()
    }

    /// Returns the connection's descriptor, to poll for input; `None` if the link is not connected.
    pub fn as_fd(&self) -> Option<BorrowedFd<'_>> {
        self.channel.as_ref().map(|channel| channel.connection().as_fd())
    }

    /// Closes the connection. The next connection goes to the next node, if there are several.
    pub fn leave(&mut self) {
        self.channel = None;
        self.at = (self.at + 1) % self.sockets.len().max(1);
    }

    fn ids(&self) -> MutexGuard<'_, RequestIds> {
        self.ids.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether `error` is caused by the stored data and not by the node, so that switching to another
/// node would not help.
fn is_about_data(error: &Error) -> bool {
    use ErrorCode::{Busy, Compacted, ConditionFailed, Conflict, LeaseLost, NotFound};
    matches!(
        error.code(),
        Some(NotFound | ConditionFailed | Busy | Conflict | LeaseLost | Compacted)
    )
}

/// Returns the pauses between attempts to connect: 10 ms, doubling up to 100 ms.
pub(crate) fn connect_pauses() -> impl Iterator<Item = Duration> {
    std::iter::successors(Some(10), |ms| Some(100.min(ms * 2))).map(Duration::from_millis)
}

/// Connects to the first socket that has a daemon, starting at the index `at`. Leaves `at` at the
/// socket that was opened.
pub(crate) fn open_any<C>(
    sockets: &[PathBuf],
    at: &mut usize,
    open: impl Fn(&Path) -> Result<C, Error>,
) -> Result<C, Error> {
    let mut absent = None;
    for _ in sockets {
        match open(&sockets[*at]) {
            Err(error) if Awaits::Anyone.is_worth_it(&error) => {
                *at = (*at + 1) % sockets.len();
                // Choose the error to return if no socket opens. Prefer "no daemon" (`is_known`) to
                // "unknown node name", because the caller may wait for a stopped daemon to come
                // back.
                let is_known = Awaits::Known.is_worth_it(&error);
                absent = Some(absent.filter(|_| !is_known).unwrap_or(error));
            }
            outcome => return outcome,
        }
    }
    Err(absent.unwrap_or_else(|| Error::new(ErrorKind::Configuration, "no socket was given")))
}
