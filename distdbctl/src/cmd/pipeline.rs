//! Pipelines many requests over one connection. Consecutive writes, or consecutive reads, are sent
//! without waiting for the earlier answers.
//!
//! ```text
//!  input ─▶ Sender (thread) ── requests ──────────▶ node
//!             ▲  └── Pending, in input order ─▶ Receiver ◀── answers ──┘
//!             └───────── answered ────────────────┘
//! ```
//!
//! The queue of pending requests is the window. A full queue blocks the sender but never the
//! receiver, so answers are always read, and the two ends cannot deadlock.

mod sender;
mod written;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, TryRecvError, sync_channel};
use std::thread;
use std::time::Duration;

use common::client::retry::Awaits;
use common::key::Key;
use common::ops::Id;
use common::ops::failure::{Applied, Failure};
use common::ops::request::{Call, Request};
use common::text::Decoder;
use distdb_client::raw::Channel;
use serde::Deserialize;

use crate::cmd::pipeline::sender::Sender;
use crate::term::client::session::running::Running;
use crate::term::client::{Client, decode};
use crate::term::flags::Globals;
use crate::term::output::Output;
use crate::term::problem::{Code, OwnCode, Problem};

/// Requests without an answer. Far enough below the node's bound (1,024) that it reads on, and
/// enough to keep it busy.
pub(super) const WINDOW: usize = 256;

/// How long to wait for the next line of an input that is ready.
const NEXT_LINE_MAX: Duration = Duration::from_millis(100);

/// What a line asks for.
#[derive(Debug)]
pub(super) enum Asked {
    /// A request of ours.
    Command(Box<Call>),
    /// A line of the protocol as it came, but for its id.
    Line { line: Vec<u8>, may_change: bool },
}

impl Asked {
    fn may_change(&self) -> bool {
        match self {
            Self::Command(call) => call.request.may_change(),
            Self::Line { may_change, .. } => *may_change,
        }
    }

    /// The one key that it is about, as far as is known.
    fn key(&self) -> Option<&Key> {
        match self {
            Self::Command(call) => call.request.key(),
            Self::Line { .. } => None,
        }
    }

    /// Whether it adds to the current value instead of replacing it.
    fn adds(&self) -> bool {
        let Self::Command(call) = self else { return false };
        matches!(call.request, Request::Incr(_) | Request::Add(_))
    }
}

/// A file or stdin.
pub(super) type Input = Decoder<Box<dyn Read + Send>>;

/// Where the requests come from.
pub(super) trait Source: Send + 'static {
    /// What the caller needs to know of a request when its answer comes.
    type Known: Send + 'static;

    /// Whether `next` would not wait for the input. Before it does, all requests are sent.
    fn is_ready(&self) -> bool;

    /// Reads a little further. A request is sent with this id.
    fn next(&mut self, id: u64) -> Next<Self::Known>;
}

/// What a step through the input has brought.
pub(super) enum Next<T> {
    Ask(Asked, T),
    /// A comment, or a part of something longer.
    Nothing,
    Refused(Refused),
    /// The input can't be read any further.
    Broken(Problem),
    End,
}

/// A line that is not a valid request.
pub(super) struct Refused {
    pub(super) problem: Problem,
    pub(super) is_json: bool,
    /// Whether the rest of the input is left out.
    pub(super) is_last: bool,
}

/// The outcome of a line. `T` is the caller's data about it.
pub(super) enum Outcome<T> {
    /// The node's reply, success or failure.
    Answered(T, Vec<u8>),
    Refused(Refused),
}

/// A line of input, on its way from the sender to the receiver.
enum Pending<T> {
    /// It was sent, and will be answered.
    Sent {
        id: u64,
        known: T,
        may_change: bool,
    },
    Refused(Refused),
    /// The input can't be read any further.
    Unreadable(Problem),
}

impl<T> Pending<T> {
    fn may_change(&self) -> bool {
        matches!(self, Self::Sent { may_change: true, .. })
    }
}

/// Opens the file, or stdin.
pub(super) fn open(path: Option<&Path>) -> Result<Input, Problem> {
    let source: Box<dyn Read + Send> = match path {
        Some(path) if path != Path::new("-") => {
            let file = File::open(path);
            Box::new(file.map_err(|error| {
                let message = format!("can't read {}: {error}", path.display());
                Problem::new(OwnCode::Input, message)
            })?)
        }
        Some(_) | None => Box::new(io::stdin()),
    };
    Ok(Decoder::new(source))
}

pub(super) fn unreadable(error: &io::Error) -> Problem {
    Problem::new(OwnCode::Input, format!("can't read the input: {error}"))
}

/// Sends the requests of `source`. `take` gets the outcomes in input order.
pub(super) fn run<S: Source>(
    globals: &Globals,
    source: S,
    output: &mut Output,
    mut take: impl FnMut(Outcome<S::Known>, &mut Output) -> Result<(), Problem>,
) -> Result<(), Problem> {
    let mut client = Client::new(globals)?;
    let session = client.session()?.map(Running::begin).map(Arc::new);
    let writer = client.connect(Awaits::Known, client.deadline())?.writer();
    let writer = writer.map_err(|error| unreadable(&error))?;
    let (queue, pending) = sync_channel(WINDOW);
    let (answered, taken) = mpsc::channel();
    let sender = Sender::new(writer, (queue, taken), globals.timeout, session.clone());
    // Not joined: it may be waiting for input that nobody needs any more.
    thread::spawn(move || sender.run(source));
    let answers = Answers { client, answered, early: BTreeMap::new(), session: session.clone() };
    let outcome = take_all(&pending, answers, output, &mut take);
    let outcome = outcome.map_err(|problem| match problem.code {
        Code::Own(OwnCode::ClosedPipe) if !problem.may_be_applied() => {
            let next = pending.recv_timeout(NEXT_LINE_MAX);
            abandoned(problem, next.is_ok_and(|next| next.may_change()), &pending)
        }
        Code::Own(_) | Code::Node(_) => problem,
    });
    let saved = session.map_or(Ok(()), |session| session.save());
    outcome.and(saved)
}

fn take_all<T>(
    pending: &Receiver<Pending<T>>,
    mut answers: Answers,
    output: &mut Output,
    take: &mut impl FnMut(Outcome<T>, &mut Output) -> Result<(), Problem>,
) -> Result<(), Problem> {
    while let Some(next) = answers.next(pending, output)? {
        let outcome = match next {
            Pending::Refused(refused) => Outcome::Refused(refused),
            Pending::Unreadable(problem) => return Err(problem),
            Pending::Sent { id, known, may_change } => {
                let reply = answers.answer(id, output);
                let reply = reply.map_err(|problem| abandoned(problem, may_change, pending))?;
                if let Some(session) = &answers.session {
                    session.note(&reply)?;
                }
                let _ = answers.answered.send(()); // The sender may be done.
                Outcome::Answered(known, reply)
            }
        };
        take(outcome, output)?;
    }
    Ok(())
}

/// Adds the lines without a result to the error of a failed connection or closed stdout.
fn abandoned<T>(problem: Problem, may_change: bool, pending: &Receiver<Pending<T>>) -> Problem {
    let (mut lines, mut is_unknown) = (1, may_change);
    for next in pending.try_iter() {
        lines += 1;
        is_unknown |= next.may_change();
    }
    let (applied, unknown) =
        if is_unknown { (Applied::Unknown, ", including a write") } else { (Applied::No, "") };
    let message = format!("{problem}; at least {lines} lines have no result{unknown}");
    Problem { message, ..problem }.applied(applied)
}

/// The answers, which may come in another order than the requests.
struct Answers {
    client: Client,
    /// Notifies the sender of each answer.
    answered: mpsc::Sender<()>,
    /// Those that came before their turn; never more than [`WINDOW`].
    early: BTreeMap<u64, Vec<u8>>,
    session: Option<Arc<Running>>,
}

/// Which request a line answers.
#[derive(Deserialize)]
struct Answered {
    id: Option<Id>,
    error: Option<Failure>,
}

impl Answers {
    /// The next line, if any. Flushes the output before blocking.
    fn next<T>(
        &self,
        pending: &Receiver<Pending<T>>,
        output: &mut Output,
    ) -> Result<Option<Pending<T>>, Problem> {
        match pending.try_recv() {
            Ok(next) => Ok(Some(next)),
            Err(TryRecvError::Disconnected) => Ok(None),
            Err(TryRecvError::Empty) => {
                self.show(output)?;
                Ok(pending.recv().ok())
            }
        }
    }

    /// Saves the session, then flushes the output.
    fn show(&self, output: &mut Output) -> Result<(), Problem> {
        self.session.as_ref().map_or(Ok(()), |session| session.save())?;
        output.flush()
    }

    fn answer(&mut self, id: u64, output: &mut Output) -> Result<Vec<u8>, Problem> {
        if let Some(line) = self.early.remove(&id) {
            return Ok(line);
        }
        let deadline = self.client.deadline();
        loop {
            if !self.client.connect(Awaits::Nobody, deadline)?.connection().has_buffered() {
                self.show(output)?;
            }
            let line = self.client.receive(deadline)?;
            let answered: Answered =
                serde_json::from_slice(&line).map_err(|error| decode::unreadable(&error))?;
            match (answered.id, answered.error) {
                (Some(Id::Unsigned(its)), _) if its == id => return Ok(line),
                (Some(Id::Unsigned(its)), _) => {
                    self.early.insert(its, line);
                }
                // The node ends the connection, and says why.
                (_, Some(failure)) => return Err(failure.into()),
                (_, None) => {}
            }
        }
    }
}
