//! Sends requests to nodes, through the blocking driver of `distdb-client`. The sockets block
//! because the startup time of `distdbctl` matters more than its throughput.
//!
//! A command has one client. It talks to the named node; if several are named, it fails over to the
//! next. Simple requests use [`CliNodeClient::call`], which retries if that is safe. Long-running
//! commands drive a state machine of `distdb_protocol::client` with [`CliNodeClient::turn`], or
//! send and receive lines themselves.

pub(crate) mod clock_warning;
pub(crate) mod connection;
pub(crate) mod decode;
mod fence;
mod route;
pub(crate) mod session;
pub(crate) mod sockets;
#[cfg(test)]
mod tests;

use std::os::fd::BorrowedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use distdb_client::raw::{self, Clock, Link, WriteFences};
use distdb_protocol::client::acquire::{self, Acquire};
use distdb_protocol::client::driver::Driver;
use distdb_protocol::client::retry::Awaits;
use distdb_protocol::client::session::{Seen, concerns};
use distdb_protocol::client::{Error, Machine, Patience, Policy};
use distdb_protocol::ops::failure::Applied;
use distdb_protocol::ops::permission::Permission;
use distdb_protocol::ops::reply::{Header, ReplyLine};
use distdb_protocol::ops::request::{Call, OnceId, Request, RequestTag};
use distdb_protocol::ops::status::Hello;
use distdb_protocol::ops::status::Status;
use serde::de::{DeserializeOwned, IgnoredAny};

use crate::connect::client::connection::NodeConnection;
use crate::connect::client::decode::{reply, result};
use crate::connect::client::route::NodeConnector;
use crate::connect::client::session::file::SessionFile;
use crate::error::{CliError, CliErrorCode, LocalErrorCode};
use crate::flags::GlobalFlags;

pub(crate) use distdb_client::raw::Deadline;

/// How a client is used, which determines its retries and its handling of Ctrl-C.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ClientPurpose {
    /// A short command. Once it sends a write, Ctrl-C is caught to report the outcome.
    Command,
    /// Part of a command that handles signals itself.
    Part,
    /// Like `Part`, but long-running: the client waits out transient errors, and may repeat any
    /// request.
    Lasting,
}

/// Sends requests to one node at a time.
#[derive(Debug)]
pub(crate) struct CliNodeClient {
    pub(crate) globals: Arc<GlobalFlags>,
    link: Link<NodeConnector>,
    session: Option<SessionFile>,
    fences: WriteFences,
    /// The permissions that the next request asks the node to check, too.
    needs: Vec<Permission>,
}

impl CliNodeClient {
    /// Creates a client for the single node that the command line or the environment selects.
    pub(crate) fn new(globals: &GlobalFlags) -> Result<Self, CliError> {
        let path = globals.session.as_ref().filter(|path| !path.is_empty());
        let session = path.map(|path| SessionFile::new(path.into()));
        let sockets = sockets::one(globals).map(|socket| vec![socket]);
        Ok(Self {
            session,
            ..Self::of(globals.clone(), ClientPurpose::Command, or_later(sockets)?)
        })
    }

    /// Creates a client for a long-running command, which may fail over among the named nodes.
    pub(crate) fn lasting(globals: &GlobalFlags) -> Result<Self, CliError> {
        Ok(Self::of(globals.clone(), ClientPurpose::Lasting, or_later(sockets::several(globals))?))
    }

    /// Creates a client for the named nodes or, if none is named, for all nodes on this machine.
    pub(crate) fn of_any(globals: &GlobalFlags) -> Result<Self, CliError> {
        Ok(Self::among(globals, sockets::named_or_all(globals)?, globals.timeout))
    }

    /// Creates a client that fails over among `sockets`. It prints no notes, which would garble a
    /// full-screen display or a prompt.
    pub(crate) fn among(globals: &GlobalFlags, sockets: Vec<PathBuf>, timeout: Duration) -> Self {
        Self::of(
            GlobalFlags { timeout, quiet: true, ..globals.clone() },
            ClientPurpose::Lasting,
            sockets,
        )
    }

    /// Creates a quiet client for the node with the socket `path`.
    pub(crate) fn at(globals: &GlobalFlags, path: &Path, timeout: Duration) -> Self {
        let globals = GlobalFlags { timeout, quiet: true, ..globals.clone() };
        Self::of(globals, ClientPurpose::Part, vec![path.to_owned()])
    }

    /// Creates a client with the same settings and its own connection, starting at the current
    /// node.
    pub(crate) fn another(&self) -> Self {
        let globals = Arc::clone(&self.globals);
        let session = self.session.clone();
        let fences = self.fences.clone();
        Self { globals, link: self.link.another(), session, fences, needs: Vec::new() }
    }

    fn of(globals: GlobalFlags, purpose: ClientPurpose, sockets: Vec<PathBuf>) -> Self {
        let mut policy = Policy::new(globals.timeout, raw::random());
        policy.is_lasting = purpose == ClientPurpose::Lasting;
        policy.is_relayed = globals.host.is_some();
        let globals = Arc::new(globals);
        let route = NodeConnector {
            globals: Arc::clone(&globals),
            guards_writes: purpose == ClientPurpose::Command,
        };
        let link = Link::new(route, sockets, policy);
        Self { globals, link, session: None, fences: WriteFences::inherited(), needs: Vec::new() }
    }

    /// Makes [`Self::call`] and its like fail unless the user has all of `needs`. They are sent
    /// with each request until one has succeeded.
    pub(crate) fn declare_needs(&mut self, needs: Vec<Permission>) {
        self.needs = needs;
    }

    pub(crate) fn has_session(&self) -> bool {
        self.session.is_some()
    }

    pub(crate) fn policy(&self) -> Policy {
        self.link.policy()
    }

    /// Returns the index of the current node in the client's list of sockets.
    pub(crate) fn node(&self) -> usize {
        self.link.node()
    }

    /// The timeout for requests that don't block.
    pub(crate) fn timeout(&self) -> Duration {
        self.globals.timeout
    }

    /// The deadline for a request that is sent now.
    pub(crate) fn deadline(&self) -> Deadline {
        self.link.deadline()
    }

    /// Whether the error is worth a retry, later or at another node, given `patience`.
    pub(crate) fn may_pass(&self, error: &CliError, patience: Patience) -> bool {
        self.policy().may_pass(&error.clone().into(), patience)
    }

    /// Returns how long a long-running command should back off after a transient error.
    pub(crate) fn pause_after(&self, error: &CliError) -> Duration {
        self.policy().pause_after(Clock::Monotonic.now(), &error.clone().into())
    }

    /// Sends a request, and retries until the timeout if that is safe and may help.
    pub(crate) fn call<R: DeserializeOwned>(&mut self, request: &Request) -> Result<R, CliError> {
        result(&self.call_raw(request, None)?)
    }

    /// Reads the node's status as a step of a command, and so waits for a node that is restarting.
    pub(crate) fn await_status(&mut self) -> Result<Status, CliError> {
        let attempts = self.link.lasting_attempts(Call::new(Request::Status), self.deadline());
        result(&self.link.run::<IgnoredAny>(attempts)?.1)
    }

    /// Sends a paginated request, and passes each page to `take` until the last.
    pub(crate) fn pages<R: DeserializeOwned>(
        &mut self,
        mut request: Request,
        mut take: impl FnMut(&Header, R) -> Result<(), CliError>,
    ) -> Result<(), CliError> {
        loop {
            let line = self.call_raw(&request, None)?;
            let reply = reply(&line)?;
            take(&reply.header, reply.result.expect("a success has a result"))?;
            if !decode::next_page(&mut request, &line)? {
                return Ok(());
            }
        }
    }

    /// Like [`Self::call`], but returns the undecoded reply. With the idempotency key `once`, the
    /// request is executed at most once, even across clients. Under a lock, a write is fenced.
    pub(crate) fn call_raw(
        &mut self,
        request: &Request,
        once: Option<&OnceId>,
    ) -> Result<Vec<u8>, CliError> {
        let call = Call { once: once.cloned(), ..Call::new(request.clone()) };
        let line = self.call_in_session(call.needing(self.needs.clone()))?;
        self.needs.clear();
        Ok(line)
    }

    /// Like [`Self::call_raw`], for a whole call. If it has a request id, all attempts use that.
    pub(crate) fn call_in_session(&mut self, mut call: Call) -> Result<Vec<u8>, CliError> {
        let may_change = call.request.may_change();
        let names_time = clock_warning::names_time(&call.request);
        let session = if concerns(&mut call.request) { self.session()? } else { None };
        if let Some((_, seen)) = &session {
            seen.tell(&mut call.request);
        }
        let outcome = self.link.run_fenced::<IgnoredAny>(call, &self.fences, self.link.deadline());
        let outcome = outcome.map(|(_, line)| line);
        if let Some((file, before)) = session {
            let seen = outcome.as_ref().map_or_else(Seen::by, |line| Seen::of(line));
            let seen = seen.map_err(CliError::from);
            let noted = seen.and_then(|seen| file.add(&seen.with_cluster_of(&before)));
            noted.map_err(|error| session_update_error(error, may_change))?;
        }
        if names_time {
            clock_warning::warn_once(self);
        }
        Ok(outcome?)
    }

    /// Like [`Self::call`], but ignores the session, and retries until `deadline`.
    pub(crate) fn call_fenced_until<R: DeserializeOwned>(
        &mut self,
        request: &Request,
        deadline: Deadline,
    ) -> Result<R, CliError> {
        let (reply, _) =
            self.link.run_fenced(Call::new(request.clone()), &self.fences, deadline)?;
        Ok(reply.result.expect("a success has a result"))
    }

    /// Loads the session, if one is named, and checks that it belongs to this cluster.
    pub(crate) fn session(&mut self) -> Result<Option<(SessionFile, Seen)>, CliError> {
        let Some(file) = self.session.clone() else { return Ok(None) };
        let seen = file.load()?;
        let attempts = self.link.attempts(Call::new(Request::Hello), self.deadline());
        let (_, line) = self.link.run::<IgnoredAny>(attempts.with_patience(Patience::Failover))?;
        let hello: Hello = result(&line)?;
        let seen = file.check(seen, hello.cluster)?;
        Ok(Some((file, seen)))
    }

    /// Like [`Self::call`], but ignores the session and any enclosing lock, retries until
    /// `deadline`, and returns the reply with its header.
    pub(crate) fn call_until<R: DeserializeOwned>(
        &mut self,
        request: &Request,
        deadline: Deadline,
    ) -> Result<ReplyLine<R>, CliError> {
        self.send_until(Call::new(request.clone()), deadline)
    }

    /// Like [`Self::call_until`], for a whole call.
    pub(crate) fn send_until<R: DeserializeOwned>(
        &mut self,
        call: Call,
        deadline: Deadline,
    ) -> Result<ReplyLine<R>, CliError> {
        Ok(self.link.run(self.link.attempts(call, deadline))?.0)
    }

    pub(crate) fn next_request_id(&self) -> RequestTag {
        self.link.next_request_id()
    }

    pub(crate) fn withdraw_from_queue(&mut self, call: Call, timeout: Duration) {
        self.link.withdraw_from_queue(call, timeout);
    }

    /// Sends a request without retrying.
    pub(crate) fn call_once(
        &mut self,
        call: &Call,
        deadline: Deadline,
    ) -> Result<Vec<u8>, CliError> {
        let call = Call { timeout: Some(deadline.remaining()), ..call.clone() };
        Ok(self.link.ask_once(&call, deadline)?)
    }

    /// Pipelines the requests without retrying, and returns their replies in the same order.
    pub(crate) fn call_all(&mut self, requests: &[Request]) -> Result<Vec<Vec<u8>>, CliError> {
        let timeout = Some(self.timeout());
        let calls = requests.iter().map(|request| Call { timeout, ..Call::new(request.clone()) });
        Ok(self.link.ask_all(calls.collect())?)
    }

    /// Returns the reply to the pipelined request `id`. Calls `before_waiting` first if the reply
    /// has not arrived yet.
    pub(crate) fn answer(
        &mut self,
        id: u64,
        before_waiting: impl FnOnce() -> Result<(), CliError>,
    ) -> Result<Vec<u8>, CliError> {
        if let Some(line) = self.link.answer_buffered(id)? {
            return Ok(line);
        }
        before_waiting()?;
        Ok(self.link.answer(id)?)
    }

    /// Drives a client state machine until its next event. Returns `None` if `until` is reached
    /// first.
    pub(crate) fn next_event<M: Machine>(
        &mut self,
        machine: &mut M,
        until: Instant,
    ) -> Result<Option<M::Event>, CliError> {
        Ok(self.link.next_event(machine, until)?)
    }

    /// Drives a client state machine as far as possible without waiting. Returns its next event, if
    /// any.
    pub(crate) fn turn<M: Machine>(
        &mut self,
        machine: &mut M,
        clock: Clock,
    ) -> Result<Option<M::Event>, CliError> {
        Ok(self.link.turn(machine, clock)?)
    }

    /// Like [`Self::turn`] for `acquire`, which renews its lease through this client, and claims
    /// its lock through `claim_client`.
    pub(crate) fn turn_acquire(
        &mut self,
        acquire: &mut Acquire,
        claim_client: &mut Self,
    ) -> Result<Option<acquire::Event>, Error> {
        raw::turn_acquire(acquire, &mut self.link, &mut claim_client.link)
    }

    /// Returns the current connection, and opens one first if there is none.
    pub(crate) fn connect(
        &mut self,
        awaits: Awaits,
        deadline: Deadline,
    ) -> Result<&mut NodeConnection, CliError> {
        Ok(self.link.connect(awaits, deadline)?)
    }

    /// Sends a request without waiting for its reply.
    pub(crate) fn send(&mut self, call: &Call, deadline: Deadline) -> Result<(), CliError> {
        Ok(self.link.send(call, deadline)?)
    }

    /// Sends an already encoded request. `may_change` says whether it may be a write.
    pub(crate) fn send_line(
        &mut self,
        line: &[u8],
        may_change: bool,
        deadline: Deadline,
    ) -> Result<(), CliError> {
        Ok(self.link.send_line(line, may_change, deadline)?)
    }

    /// Waits for the next line from the node, and returns it undecoded.
    pub(crate) fn receive(&mut self, deadline: Deadline) -> Result<Vec<u8>, CliError> {
        Ok(self.link.receive(deadline)?)
    }

    /// Returns the next line from the node if one has arrived, without waiting.
    pub(crate) fn receive_ready(&mut self) -> Result<Option<Vec<u8>>, CliError> {
        Ok(self.link.receive_ready()?)
    }

    /// Returns the connection's descriptor for polling; `None` while disconnected.
    pub(crate) fn as_fd(&self) -> Option<BorrowedFd<'_>> {
        self.link.as_fd()
    }

    /// Closes the connection. The next request connects to another node, if there is one.
    pub(crate) fn leave(&mut self) {
        self.link.leave();
    }
}

/// Sends the reads of a check. They stay out of the user's `--session`, which would count their
/// causal values as seen, so that a deletion would remove them.
pub(crate) struct SessionlessDriver<'a>(pub(crate) &'a mut CliNodeClient);

impl Driver for SessionlessDriver<'_> {
    async fn send(&mut self, call: Call) -> Result<Vec<u8>, Error> {
        let link = &mut self.0.link;
        Ok(link.run::<IgnoredAny>(link.attempts(call, link.deadline()))?.1)
    }

    async fn status(&mut self) -> Result<Status, Error> {
        self.0.status().await
    }

    async fn conclude<R: DeserializeOwned>(
        &mut self,
        request: Request,
        ttl: Duration,
    ) -> Result<R, Error> {
        self.0.conclude(request, ttl).await
    }
}

/// Turns "no daemon" into an empty list of sockets, because a socket may appear before the timeout.
fn or_later(found: Result<Vec<PathBuf>, CliError>) -> Result<Vec<PathBuf>, CliError> {
    match found {
        Err(error) if error.code == CliErrorCode::Own(LocalErrorCode::NoDaemon) => Ok(Vec::new()),
        found => found,
    }
}

/// Sends a request to all nodes before reading any reply, so that several unresponsive nodes cost
/// only one timeout.
pub(crate) fn call_each<R: DeserializeOwned>(
    globals: &GlobalFlags,
    sockets: &[PathBuf],
    request: &Request,
    timeout: Duration,
) -> Vec<Result<R, CliError>> {
    let deadline = Deadline::after(timeout);
    let send = |path: &PathBuf| {
        let mut client = CliNodeClient::at(globals, path, timeout);
        let call = Call { timeout: Some(deadline.remaining()), ..Call::new(request.clone()) };
        client.send(&call, deadline).map(|()| client)
    };
    let in_flight: Vec<_> = sockets.iter().map(send).collect();
    in_flight.into_iter().map(|client| result(&client?.receive(deadline)?)).collect()
}

/// Builds the error for a request that was answered, but whose session file could not be updated.
fn session_update_error(error: CliError, may_change: bool) -> CliError {
    let message = format!("the node answered, but {error}");
    let applied = may_change.then_some(Applied::Yes);
    CliError { message, applied, ..error }
}
