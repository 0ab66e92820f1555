//! Reads the input, and sends its requests.

use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, TrySendError};
use std::time::Duration;

use common::ops::Id;
use common::ops::request::Call;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use crate::cmd::pipeline::written::Written;
use crate::cmd::pipeline::{Asked, Next, Pending, Source};
use crate::term::client::session::running::Running;

/// The size of the write buffer.
const WRITE_BYTES: usize = 64 * 1024;

/// Why the sender stops early: nobody takes what it sends.
struct Stop;

/// The sending half.
pub(super) struct Sender<T> {
    stream: UnixStream,
    unsent: Vec<u8>,
    queue: SyncSender<Pending<T>>,
    /// Has an element for each answer that the receiver has taken.
    answered: Receiver<()>,
    /// Requests without an answer, as far as is known.
    unanswered: usize,
    /// Whether these may change something.
    may_change: bool,
    timeout: Duration,
    session: Option<Arc<Running>>,
    /// Keys that were written without an answer yet, where a session cares.
    written: Written,
    id: u64,
}

impl<T> Sender<T> {
    pub(super) fn new(
        stream: UnixStream,
        (queue, answered): (SyncSender<Pending<T>>, Receiver<()>),
        timeout: Duration,
        session: Option<Arc<Running>>,
    ) -> Self {
        Self {
            stream,
            unsent: Vec::new(),
            queue,
            answered,
            unanswered: 0,
            may_change: false,
            timeout,
            session,
            written: Written::default(),
            id: 0,
        }
    }

    /// Sends all requests. Once it returns, the queue has an end.
    pub(super) fn run(mut self, mut source: impl Source<Known = T>) {
        // Nobody takes what is left: then nobody needs to know.
        let _ = self.send_all(&mut source).and_then(|()| self.flush());
    }

    fn send_all(&mut self, source: &mut impl Source<Known = T>) -> Result<(), Stop> {
        loop {
            if !source.is_ready() {
                self.flush()?; // The next line may be long in coming.
            }
            self.id += 1;
            match source.next(self.id) {
                Next::Ask(asked, known) => self.send(asked, known)?,
                Next::Nothing => {}
                Next::Refused(last) if last.is_last => return self.queue(Pending::Refused(last)),
                Next::Refused(refused) => self.queue(Pending::Refused(refused))?,
                Next::Broken(problem) => return self.queue(Pending::Unreadable(problem)),
                Next::End => return Ok(()),
            }
        }
    }

    fn send(&mut self, asked: Asked, known: T) -> Result<(), Stop> {
        self.keep_order(&asked)?;
        let may_change = asked.may_change();
        self.queue(Pending::Sent { id: self.id, known, may_change })?;
        let line = self.line(asked);
        self.unsent.extend(line);
        if self.unsent.len() < WRITE_BYTES { Ok(()) } else { self.flush() }
    }

    /// The node may do reads before writes that were sent earlier, and the other way round. So
    /// neither is sent while the other is unanswered: each line sees what those before it did.
    ///
    /// In a session, a write replaces the values that the session has seen. So a second write to a
    /// key must wait for the answer to the first, or they would become siblings.
    fn keep_order(&mut self, asked: &Asked) -> Result<(), Stop> {
        let may_change = asked.may_change();
        self.unanswered -= self.answered.try_iter().count();
        let is_twice = self.session.is_some() && self.written.overlaps(asked);
        if may_change != self.may_change || is_twice {
            self.flush()?;
            while self.unanswered > 0 {
                self.answered.recv().map_err(|_| Stop)?;
                self.unanswered -= 1;
            }
            self.may_change = may_change;
            self.written = Written::default();
        }
        self.unanswered += 1;
        if self.session.is_some() {
            self.written.add(asked);
        }
        Ok(())
    }

    fn line(&self, asked: Asked) -> Vec<u8> {
        match asked {
            Asked::Line { line, .. } => line,
            Asked::Command(mut call) => {
                if let Some(session) = &self.session {
                    session.tell(&mut call.request);
                }
                let (id, timeout) = (Some(Id::Unsigned(self.id)), Some(self.timeout));
                Call { id, timeout, ..*call }.to_line()
            }
        }
    }

    /// Queues what the receiver is to wait for. If the queue is full, all answers that could
    /// drain it must have been requested.
    fn queue(&mut self, pending: Pending<T>) -> Result<(), Stop> {
        match self.queue.try_send(pending) {
            Ok(()) => Ok(()),
            Err(TrySendError::Disconnected(_)) => Err(Stop),
            Err(TrySendError::Full(pending)) => {
                self.flush()?;
                self.queue.send(pending).map_err(|_| Stop)
            }
        }
    }

    fn flush(&mut self) -> Result<(), Stop> {
        let mut rest = self.unsent.as_slice();
        while !rest.is_empty() {
            match self.stream.write(rest) {
                Ok(written) => rest = &rest[written..],
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    let mut writable = [PollFd::new(self.stream.as_fd(), PollFlags::POLLOUT)];
                    let _ = poll(&mut writable, PollTimeout::NONE);
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => return Err(Stop), // The receiver finds out, and says so.
            }
        }
        self.unsent.clear();
        Ok(())
    }
}
