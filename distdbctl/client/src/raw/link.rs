//! The blocking driver of `distdb_protocol::client`: it talks to one node at a time, and moves to the next
//! when that one fails.

use std::os::fd::{AsFd, BorrowedFd};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use distdb_protocol::client::pipeline::Answers;
use distdb_protocol::client::retry::{Attempts, Awaits, RequestIds, Step};
use distdb_protocol::client::watch::CONNECT_MAX;
use distdb_protocol::client::{Error, ErrorKind, Machine, Output, Patience, Policy};
use distdb_protocol::ops::Id;
use distdb_protocol::ops::failure::{Applied, ErrorCode};
use distdb_protocol::ops::reply::ReplyLine;
use distdb_protocol::ops::request::Call;
use nix::poll::PollFlags;
use serde::de::DeserializeOwned;

use crate::raw::clock::{Clock, Deadline};
use crate::raw::connection::{Channel, ReceiveError};
use crate::raw::request_ids;
use crate::raw::socket::pause_before_sending;

/// After waiting this long for a daemon, the transport is notified: the name may be wrong.
const SILENCE_MAX: Duration = Duration::from_secs(1);

/// How a [`Link`] reaches nodes.
pub trait Transport: Clone {
    type Channel: Channel + std::fmt::Debug;

    /// The sockets of the nodes; one at least.
    fn sockets(&self) -> Result<Vec<PathBuf>, Error>;

    /// Connects to one of them.
    fn open(&self, socket: &Path, deadline: Instant) -> Result<Self::Channel, Error>;

    /// Waits between two attempts. An error ends the request.
    fn pause(&self, duration: Duration) -> Result<(), Error> {
        std::thread::sleep(duration);
        Ok(())
    }

    /// No daemon has answered for a while.
    fn on_absent(&self, _error: &Error) {}
}

/// Sends requests to one node at a time.
#[derive(Debug)]
pub struct Link<T: Transport> {
    transport: T,
    policy: Policy,
    /// Empty until the transport has found some.
    sockets: Vec<PathBuf>,
    /// The index of the socket in use, or of the next to try.
    at: usize,
    channel: Option<T::Channel>,
    /// The answers to pipelined requests on `channel`.
    answers: Answers,
    /// Whether the last request was applied, should no answer come.
    applied: Applied,
    /// Shared with [`Link::another`]: nodes remember each client for minutes.
    ids: Arc<Mutex<RequestIds>>,
}

impl<T: Transport> Link<T> {
    /// Connects when it is first used. Without `sockets`, it asks the transport for them then.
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

    /// A second link of the same client, which starts with this one's current node.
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

    /// The link's retry policy.
    pub fn policy(&self) -> Policy {
        self.policy
    }

    /// The index of the socket in use.
    pub fn node(&self) -> usize {
        self.at
    }

    /// The deadline for a request that is sent now.
    pub fn deadline(&self) -> Deadline {
        Deadline::after(self.policy.timeout)
    }

    /// Begins a request.
    pub fn attempts(&self, call: Call, deadline: Deadline) -> Attempts {
        let now = Clock::Monotonic.now();
        let policy = self.policy;
        Attempts::new(now, call, now + deadline.remaining(), policy, &mut self.ids())
    }

    /// Begins a request that waits out all transient errors.
    pub fn lasting_attempts(&self, call: Call, deadline: Deadline) -> Attempts {
        self.attempts(call, deadline).with_patience(Patience::Lasting)
    }

    /// Sends a request, and retries until the deadline if that is safe and may help. Returns the
    /// answer, and its line.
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

    fn pause(&self, duration: Duration) -> Result<(), Error> {
        if self.policy.is_lasting {
            std::thread::sleep(duration); // A lock is released, whatever is pressed.
            return Ok(());
        }
        self.transport.pause(duration)
    }

    fn exchange(&mut self, attempts: &mut Attempts) -> Result<Vec<u8>, Error> {
        let clock = Clock::Monotonic;
        let deadline = Deadline { node: clock.instant(attempts.deadline()) };
        loop {
            // The daemon may have restarted since the last request, or during the pause.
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

    /// Sends a call as it is, and does not retry. Returns the node's line, success or failure.
    pub fn ask_once(&mut self, call: &Call, deadline: Deadline) -> Result<Vec<u8>, Error> {
        self.send(call, deadline)?;
        self.receive(deadline)
    }

    /// Sends calls together, and does not retry. The lines are in the order of the calls, and
    /// the timeout counts for each anew. Nothing is read until all calls are sent, so there must be
    /// no more than the node reads ahead.
    pub fn ask_all(&mut self, calls: Vec<Call>) -> Result<Vec<Vec<u8>>, Error> {
        let ids = 0..calls.len() as u64;
        let mut lines = Vec::new();
        let may_change = calls.iter().any(|call| call.request.may_change());
        for (id, call) in ids.clone().zip(calls) {
            lines.extend(Call { id: Some(Id::Unsigned(id)), ..call }.to_line());
        }
        // The node may have got the first lines, even if it did not get the last.
        let applied = if may_change { Applied::Unknown } else { Applied::No };
        self.connect(Awaits::Nobody, self.deadline())?;
        let sent = self.send_line(&lines, may_change, self.deadline());
        let answers = sent.and_then(|()| ids.map(|id| self.answer(id)).collect());
        answers.map_err(|error| error.with_applied(applied))
    }

    /// Waits up to the timeout for the answer to a pipelined request. Others are kept for later.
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

    /// The answer to a pipelined request, if it has been read ahead.
    pub fn answer_buffered(&mut self, id: u64) -> Result<Option<Vec<u8>>, Error> {
        loop {
            let answer = self.answers.take(id);
            if answer.is_some() || !self.channel().is_some_and(|it| it.connection().has_buffered())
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

    /// Runs a machine until its next event; `None` if there is none `until` then.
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

    /// Waits until something arrives, at most `until` then.
    fn wait(&mut self, until: Instant) -> Result<(), Error> {
        let Some(channel) = &self.channel else {
            return self.transport.pause(until.saturating_duration_since(Instant::now()));
        };
        match channel.connection().wait(PollFlags::POLLIN, Some(until)) {
            Ok(()) | Err(ReceiveError::TimedOut) => Ok(()),
            Err(lost) => Err(self.lose(lost)),
        }
    }

    /// Lets a machine do all that it can without waiting. Returns its next event.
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

    /// Connects, unless it is connected.
    pub fn connect(
        &mut self,
        awaits: Awaits,
        deadline: Deadline,
    ) -> Result<&mut T::Channel, Error> {
        let mut pauses = pauses();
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
        // A node that accepts no connection must leave time for another.
        let limit = if self.sockets.len() > 1 { Deadline::after(CONNECT_MAX) } else { deadline };
        let deadline = deadline.min(limit).ours();
        open_any(&self.sockets, &mut self.at, |socket| self.transport.open(socket, deadline))
    }

    /// Sends a call whose answer is fetched later.
    pub fn send(&mut self, call: &Call, deadline: Deadline) -> Result<(), Error> {
        let outcome = self.connect(Awaits::Nobody, deadline)?.send_call(call, deadline.ours());
        self.on_sent(outcome, call.request.may_change() && !self.policy.is_lasting)
    }

    /// Sends a line as it is.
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
            // A node that turns clients away says why before it closes the connection.
            Ok(()) | Err((ReceiveError::Closed, _)) => Ok(()),
            Err((lost, _)) => Err(self.lose(lost)),
        }
    }

    /// The next line.
    pub fn receive(&mut self, deadline: Deadline) -> Result<Vec<u8>, Error> {
        let line = self.connect(Awaits::Nobody, deadline)?.receive(Some(deadline.ours()));
        line.map_err(|lost| self.lose(lost))
    }

    /// The next line, if it is there.
    pub fn receive_ready(&mut self) -> Result<Option<Vec<u8>>, Error> {
        let Some(channel) = &mut self.channel else { return Ok(None) };
        channel.receive_ready().map_err(|lost| self.lose(lost))
    }

    /// Gives up a connection that has failed: a late answer must not be taken for the next one's.
    fn lose(&mut self, lost: ReceiveError) -> Error {
        let channel = self.channel.take().expect("it was connected");
        channel.error(lost, self.policy.timeout).with_applied(self.applied)
    }

    /// The current connection, if there is one.
    pub fn channel(&mut self) -> Option<&mut T::Channel> {
        self.channel.as_mut()
    }

    /// Readable once something has come; `None` without a connection.
    pub fn as_fd(&self) -> Option<BorrowedFd<'_>> {
        self.channel.as_ref().map(|channel| channel.connection().as_fd())
    }

    /// Gives the connection up. The next one is to another node, if there is one.
    pub fn leave(&mut self) {
        self.channel = None;
        self.at = (self.at + 1) % self.sockets.len().max(1);
    }

    fn ids(&self) -> MutexGuard<'_, RequestIds> {
        self.ids.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether every node would have given this answer, and the connection is as good as before.
fn is_about_data(error: &Error) -> bool {
    use ErrorCode::{Busy, Compacted, ConditionFailed, Conflict, LeaseLost, NotFound};
    matches!(
        error.code(),
        Some(NotFound | ConditionFailed | Busy | Conflict | LeaseLost | Compacted)
    )
}

/// The pauses between attempts to connect.
pub(crate) fn pauses() -> impl Iterator<Item = Duration> {
    std::iter::successors(Some(10), |ms| Some(100.min(ms * 2))).map(Duration::from_millis)
}

/// Connects to the first socket that has a daemon, starting `at` that index.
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
                // One that may come back says more than a name that nobody knows.
                let is_known = Awaits::Known.is_worth_it(&error);
                absent = Some(absent.filter(|_| !is_known).unwrap_or(error));
            }
            outcome => return outcome,
        }
    }
    Err(absent.unwrap_or_else(|| Error::new(ErrorKind::Configuration, "no socket was given")))
}
