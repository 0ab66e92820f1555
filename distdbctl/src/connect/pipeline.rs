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
//!
//! *Not done:* input that alternates between writes and reads waits for a sync at each write. If a
//! write did not wait for an earlier read, that read could see another client's reaction to the
//! write. A read at an earlier write's revision would be exact, but could fail after a compaction.

mod sender;
mod source;

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, TryRecvError, sync_channel};
use std::thread;
use std::time::Duration;

use distdb_client::raw::{Channel, PipelinedRequestWriter};
use distdb_input::text::Decoder;
use distdb_protocol::client::retry::Awaits;
use distdb_protocol::ops::failure::Failure;
use distdb_protocol::ops::failure::{Applied, ErrorCode};

use crate::connect::client::CliNodeClient;
use crate::connect::client::session::pipelined::PipelinedSession;
use crate::connect::pipeline::sender::{InFlightPipelineLine, PipelineRequestSender};
use crate::error::{CliError, CliErrorCode, LocalErrorCode};
use crate::flags::GlobalFlags;
use crate::output::CliOutputStreams;

pub(crate) use source::{InvalidInputLine, PipelineReadOutcome, PipelineRequestSource};

/// The maximum number of pipelined requests in flight. This is enough to keep the node busy. It is
/// well below 1,024, the limit at which the node stops reading requests.
pub(crate) const WINDOW: usize = 256;

/// How long a pipeline waits to learn whether one more request was sent, after it finds stdout
/// closed.
///
/// The sending thread runs ahead of the output, so it may already be sending a write. The error
/// about the closed stdout must then warn that this write may have been applied.
const NEXT_LINE_MAX: Duration = Duration::from_millis(100);

/// The input of a pipeline: a file or stdin.
pub(crate) type PipelineInput = Decoder<Box<dyn Read + Send>>;

/// The outcome of one input line. `T` is the caller's data about its request.
pub(crate) enum PipelineLineOutcome<T> {
    /// The request was sent, and this is the node's reply line, whether success or failure.
    Answered(T, Vec<u8>),
    Refused(InvalidInputLine),
}

/// Opens the file at `path`, or stdin if `path` is `None` or `-`.
pub(crate) fn open(path: Option<&Path>) -> Result<PipelineInput, CliError> {
    let source: Box<dyn Read + Send> = match path {
        Some(path) if path != Path::new("-") => {
            let file = File::open(path);
            Box::new(file.map_err(|error| {
                let message = format!("can't read {}: {error}", path.display());
                CliError::new(LocalErrorCode::Input, message)
            })?)
        }
        Some(_) | None => Box::new(io::stdin()),
    };
    Ok(Decoder::new(source))
}

pub(crate) fn unreadable(error: &io::Error) -> CliError {
    if error.kind() == io::ErrorKind::InvalidData {
        return Failure::bad_request(error.to_string()).into();
    }
    CliError::new(LocalErrorCode::Input, format!("can't read the input: {error}"))
}

/// Sends the requests of `source` over one connection, pipelined. Calls `take` with the outcome of
/// each input line, in input order.
pub(crate) fn run<S: PipelineRequestSource>(
    globals: &GlobalFlags,
    source: S,
    output: &mut CliOutputStreams,
    mut take: impl FnMut(PipelineLineOutcome<S::Known>, &mut CliOutputStreams) -> Result<(), CliError>,
) -> Result<(), CliError> {
    let mut client = CliNodeClient::new(globals)?;
    let session = client.session()?.map(PipelinedSession::begin).map(Arc::new);
    if client.has_fences() {
        // Ask now, so that the sending thread needs no connection of its own for that.
        client.cluster_id()?;
    }
    let writer =
        PipelinedRequestWriter::of(client.connect(Awaits::Known, client.deadline())?.connection());
    let writer = writer.map_err(|error| unreadable(&error))?;
    let (queue, pending) = sync_channel(WINDOW);
    let (answered, taken) = mpsc::channel();
    let sender =
        PipelineRequestSender::new(writer, (queue, taken), client.another(), session.clone());
    // The sender thread is never joined: it may be blocked on input that is no longer needed.
    thread::spawn(move || sender.run(source));
    let resender = client.another();
    let answers = PipelineReplyReceiver { client, resender, answered, session: session.clone() };
    let outcome = take_all(&pending, answers, output, &mut take);
    let outcome = outcome.map_err(|error| match error.code {
        CliErrorCode::Own(LocalErrorCode::ClosedPipe) if !error.may_be_applied() => {
            let next = pending.recv_timeout(NEXT_LINE_MAX);
            with_unanswered_lines(error, next.is_ok_and(|next| next.may_change()), &pending)
        }
        CliErrorCode::Own(_) | CliErrorCode::Node(_) => error,
    });
    let saved = session.map_or(Ok(()), |session| session.save());
    outcome.and(saved)
}

fn take_all<T>(
    pending: &Receiver<InFlightPipelineLine<T>>,
    mut answers: PipelineReplyReceiver,
    output: &mut CliOutputStreams,
    take: &mut impl FnMut(PipelineLineOutcome<T>, &mut CliOutputStreams) -> Result<(), CliError>,
) -> Result<(), CliError> {
    while let Some(next) = answers.next(pending, output)? {
        let outcome = match next {
            InFlightPipelineLine::Refused(refused) => PipelineLineOutcome::Refused(refused),
            InFlightPipelineLine::Unreadable(error) => return Err(error),
            InFlightPipelineLine::Sent { id, known, may_change, fenced } => {
                let reply = answers
                    .client
                    .answer(id, || save_and_flush(answers.session.as_deref(), output));
                let reply = match fenced.as_deref() {
                    Some((original, sent)) => {
                        reply.and_then(|line| answers.resender.finish_fenced(original, sent, line))
                    }
                    None => reply,
                };
                let reply =
                    reply.map_err(|error| with_unanswered_lines(error, may_change, pending))?;
                if let Some(session) = &answers.session {
                    session.note(&reply)?;
                }
                let _ = answers.answered.send(()); // The sender may have exited.
                PipelineLineOutcome::Answered(known, reply)
            }
        };
        take(outcome, output)?;
    }
    Ok(())
}

/// Adds to the message of the `error` that ended a pipeline: how many input lines got no result,
/// and whether they include a write that may have been applied. `may_change` says whether the first
/// of these lines is a write; the others are in `pending`.
fn with_unanswered_lines<T>(
    error: CliError,
    may_change: bool,
    pending: &Receiver<InFlightPipelineLine<T>>,
) -> CliError {
    let mut lines = 1;
    let mut is_unknown = may_change;
    for next in pending.try_iter() {
        lines += 1;
        is_unknown |= next.may_change();
    }
    // If the node shut down cleanly, the unanswered writes were not applied: it answers every
    // request that it has executed before it exits.
    is_unknown &= error.code != CliErrorCode::Node(ErrorCode::ShuttingDown);
    let (applied, unknown) =
        if is_unknown { (Applied::Unknown, ", including a write") } else { (Applied::No, "") };
    let message = format!("{error}; at least {lines} lines have no result{unknown}");
    CliError { message, ..error }.applied(applied)
}

/// The receiving half of a pipeline, which reads the node's replies in input order.
struct PipelineReplyReceiver {
    client: CliNodeClient,
    /// Repeats a refused write if this process has been freed of its job. It connects only then.
    resender: CliNodeClient,
    /// Notifies the pipeline's sending thread each time a reply has been read.
    answered: mpsc::Sender<()>,
    session: Option<Arc<PipelinedSession>>,
}

impl PipelineReplyReceiver {
    /// Returns the next input line that the sending thread has queued, or `None` at the end of the
    /// input. If it must wait for one, it first saves the `--session` file and flushes stdout.
    fn next<T>(
        &self,
        pending: &Receiver<InFlightPipelineLine<T>>,
        output: &mut CliOutputStreams,
    ) -> Result<Option<InFlightPipelineLine<T>>, CliError> {
        match pending.try_recv() {
            Ok(next) => Ok(Some(next)),
            Err(TryRecvError::Disconnected) => Ok(None),
            Err(TryRecvError::Empty) => {
                save_and_flush(self.session.as_deref(), output)?;
                Ok(pending.recv().ok())
            }
        }
    }
}

/// Saves the `--session` file, if there is one, and then flushes stdout.
fn save_and_flush(
    session: Option<&PipelinedSession>,
    output: &mut CliOutputStreams,
) -> Result<(), CliError> {
    session.map_or(Ok(()), PipelinedSession::save)?;
    output.flush()
}
