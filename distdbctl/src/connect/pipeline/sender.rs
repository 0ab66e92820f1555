//! The sending thread of a pipeline: reads the input, and sends its requests.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, TrySendError};
use std::time::{Duration, Instant};

use distdb_client::raw::PipelinedRequestWriter;
use distdb_protocol::client::fence::{FenceScope, FencedCall, Fencing};
use distdb_protocol::client::pipeline::{Asked, Order};
use distdb_protocol::ops::Id;
use distdb_protocol::ops::request::Call;

use crate::connect::client::CliNodeClient;
use crate::connect::client::session::pipelined::PipelinedSession;
use crate::connect::pipeline::source::{
    InvalidInputLine, PipelineReadOutcome, PipelineRequestSource,
};
use crate::error::CliError;

/// Before `upgrade finalize`, some writes rely on a check of their fences. A pipeline's writes share
/// one check for this long, even if a slow reader of its output holds them up.
const FENCING_AGE_MAX: Duration = Duration::from_millis(100);

/// An input line of a pipeline, as the thread that sends requests hands it to the thread that reads
/// the replies.
pub(super) enum InFlightPipelineLine<T> {
    /// An input line whose request was sent to the node, so a reply is expected.
    Sent {
        id: u64,
        known: T,
        may_change: bool,
        fenced: Option<FencedLine>,
    },
    Refused(InvalidInputLine),
    /// The rest of the pipeline's input can't be read, because of an I/O error or an overlong
    /// command. This ends the pipeline.
    Unreadable(CliError),
}

/// A line's own request, and the fenced form that was sent instead.
type FencedLine = Box<(Call, FencedCall)>;

impl<T> InFlightPipelineLine<T> {
    pub(super) fn may_change(&self) -> bool {
        matches!(self, Self::Sent { may_change: true, .. })
    }
}

/// The error that stops a pipeline's sending thread early: the thread that reads the replies has
/// exited, or the connection has failed.
struct PipelineReceiverGone;

/// The sending half of a pipeline, which runs on its own thread.
pub(super) struct PipelineRequestSender<T> {
    writer: PipelinedRequestWriter,
    queue: SyncSender<InFlightPipelineLine<T>>,
    /// Gets one message for each reply that the pipeline's receiving thread has read.
    answered: Receiver<()>,
    /// The number of requests that were sent, but whose replies the receiving thread has not
    /// reported yet.
    unanswered: usize,
    order: Order,
    /// Decides how writes are fenced. It connects only if it has to ask the node.
    client: CliNodeClient,
    /// How to fence the next writes; `None` after each wait for input or answers.
    fencing: Option<Fencing>,
    /// When `fencing` was learned.
    fencing_at: Instant,
    /// The fences of the last fenced write.
    last_scope: Option<FenceScope>,
    session: Option<Arc<PipelinedSession>>,
    id: u64,
}

impl<T> PipelineRequestSender<T> {
    pub(super) fn new(
        writer: PipelinedRequestWriter,
        (queue, answered): (SyncSender<InFlightPipelineLine<T>>, Receiver<()>),
        client: CliNodeClient,
        session: Option<Arc<PipelinedSession>>,
    ) -> Self {
        let order = Order::new(session.is_some());
        Self {
            writer,
            queue,
            answered,
            unanswered: 0,
            order,
            client,
            fencing: None,
            fencing_at: Instant::now(),
            last_scope: None,
            session,
            id: 0,
        }
    }

    /// Sends all requests of `source`. On return, `self` and its channel to the thread that reads
    /// the replies are dropped, which tells that thread that the input has ended.
    pub(super) fn run(mut self, mut source: impl PipelineRequestSource<Known = T>) {
        // There is no need to report an error here. The thread that reads the replies has either
        // exited already, or will notice the failed connection itself.
        let _ = self.send_all(&mut source).and_then(|()| self.flush());
    }

    fn send_all(
        &mut self,
        source: &mut impl PipelineRequestSource<Known = T>,
    ) -> Result<(), PipelineReceiverGone> {
        loop {
            if !source.is_ready() {
                self.flush()?; // Reading the next line may block for long.
                self.fencing = None;
            }
            self.id += 1;
            match source.next(self.id) {
                PipelineReadOutcome::Request(outgoing, known) => self.send(outgoing, known)?,
                PipelineReadOutcome::Nothing => {}
                PipelineReadOutcome::Barrier => self.await_answers()?,
                PipelineReadOutcome::Refused(last) if last.is_last => {
                    return self.queue(InFlightPipelineLine::Refused(last));
                }
                PipelineReadOutcome::Refused(refused) => {
                    self.queue(InFlightPipelineLine::Refused(refused))?;
                }
                PipelineReadOutcome::Broken(error) => {
                    return self.queue(InFlightPipelineLine::Unreadable(error));
                }
                PipelineReadOutcome::End => return Ok(()),
            }
        }
    }

    fn send(&mut self, outgoing: Asked, known: T) -> Result<(), PipelineReceiverGone> {
        self.keep_order(&outgoing)?;
        let may_change = outgoing.may_change();
        let is_json = matches!(outgoing, Asked::Line { .. });
        let (line, fenced) = match self.encode(outgoing) {
            Ok(encoded) => encoded,
            Err(error) => {
                self.unanswered -= 1;
                // If the node is unreachable, each later line would wait for the timeout again.
                let is_last = !error.fenced;
                let refused = InvalidInputLine { error, is_json, is_last };
                return self.queue(InFlightPipelineLine::Refused(refused));
            }
        };
        // If this process has been freed of a job, earlier writes may be refused for that job, and
        // must be sent again before this one.
        if let Some((_, FencedCall { scope, .. })) = fenced.as_deref()
            && self.last_scope.replace(*scope).is_some_and(|last| last != *scope)
        {
            self.unanswered -= 1;
            self.await_answers()?;
            self.unanswered += 1;
        }
        self.queue(InFlightPipelineLine::Sent { id: self.id, known, may_change, fenced })?;
        self.writer.send(&line).map_err(|_| PipelineReceiverGone)
    }

    /// Waits until all earlier requests are answered, if the request `outgoing` must see their
    /// effects.
    fn keep_order(&mut self, outgoing: &Asked) -> Result<(), PipelineReceiverGone> {
        self.unanswered -= self.answered.try_iter().count();
        if self.order.add(outgoing) {
            self.await_answers()?;
        }
        self.unanswered += 1;
        Ok(())
    }

    fn await_answers(&mut self) -> Result<(), PipelineReceiverGone> {
        self.flush()?;
        while self.unanswered > 0 {
            self.answered.recv().map_err(|_| PipelineReceiverGone)?;
            self.unanswered -= 1;
        }
        self.fencing = None;
        Ok(())
    }

    /// Returns the line to send for `outgoing`. For a fenced write, also returns both its forms.
    fn encode(&mut self, outgoing: Asked) -> Result<(Vec<u8>, Option<FencedLine>), CliError> {
        let (call, typed) = match outgoing {
            Asked::Line { line, .. } => {
                let call = self.client.has_fences().then(|| Call::parse(&line).ok()).flatten();
                let Some(call) = call else { return Ok((line, None)) };
                (Box::new(call), Some(line))
            }
            Asked::Command(mut call) => {
                if let Some(session) = &self.session {
                    session.attach_to(&mut call.request);
                }
                call.id = Some(Id::Unsigned(self.id));
                call.timeout = Some(self.client.timeout());
                (call, None)
            }
        };
        if !self.client.may_fence(&call) {
            return Ok((typed.unwrap_or_else(|| call.to_line()), None));
        }
        if self.fencing.is_none() || self.fencing_at.elapsed() > FENCING_AGE_MAX {
            (self.fencing, self.fencing_at) = (None, Instant::now());
        }
        let fenced = self.client.fence(&mut self.fencing, &call)?;
        Ok((fenced.call.to_line(), Some(Box::new((*call, fenced)))))
    }

    /// Queues an input line for the thread that reads the replies, and blocks if the queue is full.
    /// Buffered requests are sent before blocking, because the queue drains only as replies arrive.
    fn queue(&mut self, pending: InFlightPipelineLine<T>) -> Result<(), PipelineReceiverGone> {
        match self.queue.try_send(pending) {
            Ok(()) => Ok(()),
            Err(TrySendError::Disconnected(_)) => Err(PipelineReceiverGone),
            Err(TrySendError::Full(pending)) => {
                self.flush()?;
                self.queue.send(pending).map_err(|_| PipelineReceiverGone)
            }
        }
    }

    fn flush(&mut self) -> Result<(), PipelineReceiverGone> {
        self.writer.flush().map_err(|_| PipelineReceiverGone) // The receiver reports the failure.
    }
}
