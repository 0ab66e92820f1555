//! Asks nodes.
//!
//! A command has one client. It talks to the named node; with several, it moves to the next when
//! one fails. Simple requests use [`Client::ask`], which will [`retry`] if that is safe. Long-
//! running commands send and receive themselves.

pub(crate) mod arrival;
pub(crate) mod bulk;
pub(crate) mod connection;
pub(crate) mod decode;
pub(crate) mod kept;
pub(crate) mod pages;
pub(crate) mod retry;
pub(crate) mod session;
pub(crate) mod sockets;

use std::os::fd::BorrowedFd;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use common::ops::Id;
use common::ops::failure::Applied;
use common::ops::reply::{Header, ReplyLine};
use common::ops::request::{Call, OnceId, Request};
use common::ops::status::Hello;
use serde::de::DeserializeOwned;

use crate::client::arrival::Awaits;
use crate::client::connection::{Connection, Lost};
use crate::client::decode::{reply, result};
use crate::client::retry::Tries;
use crate::client::session::Seen;
use crate::client::session::file::SessionFile;
use crate::term::flags::Globals;
use crate::term::problem::{Code, OwnCode, Problem};

/// We wait this much longer than the node, because its timeout error gives the reason.
const GRACE: Duration = Duration::from_millis(100);

/// What a client is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Purpose {
    /// One command, which Ctrl-C ends.
    Command,
    /// Part of a command that handles signals itself.
    Part,
    /// Like `Part`, but long-running: it waits out transient errors, and may repeat any request.
    Lasting,
}

/// Asks one node at a time.
#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) globals: Globals,
    purpose: Purpose,
    /// Empty if none was named or found; then they are looked up on connecting.
    sockets: Vec<PathBuf>,
    /// The index of the socket in use, or of the next to try.
    at: usize,
    connection: Option<Connection>,
    /// Whether the last request was applied, should no answer come.
    applied: Applied,
    session: Option<SessionFile>,
}

/// When to stop waiting.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Deadline {
    /// When the node should have answered.
    pub(crate) node: Instant,
}

impl Deadline {
    pub(crate) fn after(timeout: Duration) -> Self {
        Self { node: Instant::now() + timeout }
    }

    /// When we give up.
    pub(crate) fn ours(self) -> Instant {
        self.node + GRACE
    }

    /// How long until then.
    pub(crate) fn remaining(self) -> Duration {
        self.node.saturating_duration_since(Instant::now())
    }
}

impl Client {
    /// For the one node that the command line and environment name.
    pub(crate) fn new(globals: &Globals) -> Result<Self, Problem> {
        let path = globals.session.as_ref().filter(|path| !path.is_empty());
        let session = path.map(|path| SessionFile::new(path.into()));
        let sockets = sockets::one(globals).map(|socket| vec![socket]);
        Ok(Self { session, ..Self::of(globals, Purpose::Command, or_later(sockets)?) })
    }

    /// For a long-running command, which may use any of the named nodes.
    pub(crate) fn lasting(globals: &Globals) -> Result<Self, Problem> {
        Ok(Self::of(globals, Purpose::Lasting, or_later(sockets::several(globals))?))
    }

    /// The same for a question that any node on this machine can answer, if none is named.
    /// It prints nothing: a screen or a prompt would be garbled.
    pub(crate) fn of_any(globals: &Globals) -> Result<Self, Problem> {
        let quiet = Globals { quiet: true, ..globals.clone() };
        Ok(Self::of(&quiet, Purpose::Lasting, sockets::named_or_all(globals)?))
    }

    /// For the node at `path`.
    pub(crate) fn at(path: &Path, timeout: Duration) -> Self {
        let globals = Globals { timeout, quiet: true, ..Globals::default() };
        Self::of(&globals, Purpose::Part, vec![path.to_owned()])
    }

    /// A second client that starts with this one's current node.
    pub(crate) fn another(&self) -> Self {
        let session = self.session.clone();
        let other = Self::of(&self.globals, self.purpose, self.sockets.clone());
        Self { at: self.at, session, ..other }
    }

    fn of(globals: &Globals, purpose: Purpose, sockets: Vec<PathBuf>) -> Self {
        let (globals, applied) = (globals.clone(), Applied::No);
        let (at, connection, session) = Default::default();
        Self { globals, purpose, sockets, at, connection, applied, session }
    }

    pub(crate) fn has_session(&self) -> bool {
        self.session.is_some()
    }

    pub(crate) fn is_lasting(&self) -> bool {
        self.purpose == Purpose::Lasting
    }

    /// Whether more than one node is named.
    pub(crate) fn has_others(&self) -> bool {
        self.sockets.len() > 1
    }

    /// The timeout for requests that don't block.
    pub(crate) fn timeout(&self) -> Duration {
        self.globals.timeout
    }

    /// The deadline for a request that is sent now.
    pub(crate) fn deadline(&self) -> Deadline {
        Deadline::after(self.timeout())
    }

    /// Sends a request, and retries until the timeout if that is safe and may help.
    pub(crate) fn ask<R: DeserializeOwned>(&mut self, request: &Request) -> Result<R, Problem> {
        result(&self.ask_line(request, None)?)
    }

    /// Asks for page after page.
    pub(crate) fn pages<R: DeserializeOwned>(
        &mut self,
        mut request: Request,
        mut take: impl FnMut(&Header, R) -> Result<(), Problem>,
    ) -> Result<(), Problem> {
        loop {
            let line = self.ask_line(&request, None)?;
            let reply = reply(&line)?;
            take(&reply.header, reply.result.expect("it is good news"))?;
            if !pages::go_on(&mut request, &line)? {
                return Ok(());
            }
        }
    }

    /// The raw reply to a request. With `once`, it is executed at most once, across all clients.
    pub(crate) fn ask_line(
        &mut self,
        request: &Request,
        once: Option<&OnceId>,
    ) -> Result<Vec<u8>, Problem> {
        let mut request = request.clone();
        let session = if session::concerns(&mut request) { self.session()? } else { None };
        if let Some((_, seen)) = &session {
            seen.tell(&mut request);
        }
        let deadline = self.deadline();
        let outcome = Tries::new(self, &request, once, deadline).run();
        if let Some((file, before)) = session {
            let seen = match &outcome {
                Ok(line) => Seen::of(line),
                Err(problem) => Seen::by(problem),
            };
            let noted = seen.and_then(|seen| file.add(&seen.with_cluster_of(&before)));
            noted.map_err(|problem| unnoted(problem, &request))?;
        }
        outcome
    }

    /// Loads the session, if one is named, and checks that it belongs to this cluster.
    pub(crate) fn session(&mut self) -> Result<Option<(SessionFile, Seen)>, Problem> {
        let Some(file) = self.session.clone() else { return Ok(None) };
        let (seen, deadline) = (file.load()?, self.deadline());
        let hello = Tries::new(self, &Request::Hello, None, deadline).patiently().run()?;
        let hello: Hello = result(&hello)?;
        let seen = file.check(seen, hello.cluster)?.for_node(&hello);
        Ok(Some((file, seen)))
    }

    /// Asks without a session, until `deadline`.
    pub(crate) fn ask_until<R: DeserializeOwned>(
        &mut self,
        request: &Request,
        deadline: Deadline,
    ) -> Result<ReplyLine<R>, Problem> {
        reply(&Tries::new(self, request, None, deadline).run()?)
    }

    /// Asks without retrying.
    pub(crate) fn ask_once(&mut self, call: &Call, deadline: Deadline) -> Result<Vec<u8>, Problem> {
        self.send(&Call { timeout: Some(deadline.remaining()), ..call.clone() }, deadline)?;
        self.receive(deadline)
    }

    /// Connects, unless it is connected.
    pub(crate) fn connect(
        &mut self,
        awaits: Awaits,
        deadline: Deadline,
    ) -> Result<&mut Connection, Problem> {
        if self.connection.is_none() {
            let Self { globals, sockets, at, .. } = self;
            let open = || open(globals, sockets, at, deadline);
            self.connection = Some(arrival::until_there(awaits, deadline.node, globals, open)?);
        }
        Ok(self.connection.as_mut().expect("it is connected"))
    }

    /// Sends a question whose answer is fetched later.
    pub(crate) fn send(&mut self, call: &Call, deadline: Deadline) -> Result<(), Problem> {
        let may_change = call.request.may_change();
        if may_change && self.purpose == Purpose::Command {
            // Without it, Ctrl-C still ends the process, only that nothing is said of the write.
            let _ = self.connect(Awaits::Nobody, deadline)?.catch_interrupts();
        }
        let (is_long, may_change) = (call.request.is_long(), may_change && !self.is_lasting());
        self.applied = Applied::No;
        let connection = self.connect(Awaits::Nobody, deadline)?;
        connection.set_probing(is_long);
        // With an id, the node answers probes meanwhile.
        if is_long && connection.is_remote() && call.id.is_none() {
            let call = Call { id: Some(Id::Unsigned(0)), ..call.clone() };
            return self.send_line(&call.to_line(), may_change, deadline);
        }
        self.send_line(&call.to_line(), may_change, deadline)
    }

    /// Sends a line as it is.
    pub(crate) fn send_line(
        &mut self,
        line: &[u8],
        may_change: bool,
        deadline: Deadline,
    ) -> Result<(), Problem> {
        self.applied = Applied::No;
        let outcome = self.connect(Awaits::Nobody, deadline)?.send(line, deadline.ours());
        let applied = outcome.map_or_else(|(_, applied)| applied, |()| Applied::Unknown);
        self.applied = if may_change { applied } else { Applied::No };
        match outcome {
            // A node that turns clients away says why before it closes the connection.
            Ok(()) | Err((Lost::Closed, _)) => Ok(()),
            Err((lost, _)) => Err(self.lose(lost)),
        }
    }

    /// The answer to what was sent, as it comes.
    pub(crate) fn receive(&mut self, deadline: Deadline) -> Result<Vec<u8>, Problem> {
        let line = self.connect(Awaits::Nobody, deadline)?.receive(Some(deadline.ours()));
        line.map_err(|lost| self.lose(lost))
    }

    /// The next line, if it is there.
    pub(crate) fn receive_ready(&mut self) -> Result<Option<Vec<u8>>, Problem> {
        let Some(connection) = &mut self.connection else { return Ok(None) };
        connection.receive_ready().map_err(|lost| self.lose(lost))
    }

    /// Gives up a connection that has failed: a late answer must not be taken for the next one's.
    pub(crate) fn lose(&mut self, lost: Lost) -> Problem {
        let connection = self.connection.take().expect("it was connected");
        connection.problem(lost, self.applied, self.timeout())
    }

    pub(crate) fn is_connected(&self) -> bool {
        self.connection.is_some()
    }

    /// Readable once something has come.
    pub(crate) fn as_fd(&self) -> Option<BorrowedFd<'_>> {
        self.connection.as_ref().map(Connection::as_fd)
    }

    /// Gives the connection up. The next one is to another node, if there is one.
    pub(crate) fn leave(&mut self) {
        self.connection = None;
        self.at = (self.at + 1) % self.sockets.len().max(1);
    }
}

/// A missing socket is not an error yet: it may still appear.
fn or_later(found: Result<Vec<PathBuf>, Problem>) -> Result<Vec<PathBuf>, Problem> {
    match found {
        Err(problem) if problem.code == Code::Own(OwnCode::NoDaemon) => Ok(Vec::new()),
        found => found,
    }
}

/// Connects to the first socket that accepts, starting at `at`.
fn open(
    globals: &Globals,
    sockets: &mut Vec<PathBuf>,
    at: &mut usize,
    deadline: Deadline,
) -> Result<Connection, Problem> {
    if sockets.is_empty() {
        *sockets = sockets::several(globals)?;
    }
    let mut absent = None;
    for _ in 0..sockets.len() {
        match Connection::open(&sockets[*at], deadline.ours()) {
            Err(problem) if Awaits::Anyone.is_worth_it(&problem) => {
                *at = (*at + 1) % sockets.len();
                // One that may come back says more than a name that nobody knows.
                let is_known = Awaits::Known.is_worth_it(&problem);
                absent = Some(absent.filter(|_| !is_known).unwrap_or(problem));
            }
            outcome => return outcome,
        }
    }
    Err(absent.expect("there is a socket at least"))
}

/// Sends a request to all nodes before reading any reply, so that several silent ones cost one
/// timeout.
pub(crate) fn ask_each<R: DeserializeOwned>(
    sockets: &[PathBuf],
    request: &Request,
    timeout: Duration,
) -> Vec<Result<R, Problem>> {
    let deadline = Deadline::after(timeout);
    let ask = |path: &PathBuf| {
        let mut client = Client::at(path, timeout);
        let call = Call { timeout: Some(deadline.remaining()), ..Call::new(request.clone()) };
        client.send(&call, deadline).map(|()| client)
    };
    let asked: Vec<_> = sockets.iter().map(ask).collect();
    asked.into_iter().map(|client| result(&client?.receive(deadline)?)).collect()
}

/// The request was answered, but the session file could not be updated.
fn unnoted(problem: Problem, request: &Request) -> Problem {
    let message = format!("the node answered, but {problem}");
    let applied = request.may_change().then_some(Applied::Yes);
    Problem { message, applied, ..problem }
}
