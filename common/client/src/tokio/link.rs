//! A connection that is dedicated to one task, such as a watch.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use distdb_protocol::client::{Error, ErrorKind, Machine, Output};
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::frame;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::time::timeout_at;

use crate::config::{Config, UnixSocketTransport};
use crate::raw::{Clock, Connection, Deadline, ReceiveError, Transport, open_any};

/// Reads the lines and frames that a node sends.
#[derive(Debug)]
pub struct NodeLineReader {
    reader: BufReader<OwnedReadHalf>,
    /// The part of the next line or frame that has arrived so far.
    line: Vec<u8>,
}

impl NodeLineReader {
    /// Connects to the first socket that has a daemon, starting at the index `at`. Returns the
    /// reading and the writing half.
    pub fn open(config: &Config, at: &mut usize) -> Result<(Self, OwnedWriteHalf), Error> {
        open_any(config.find_sockets()?, at, |socket| Self::connect(config, socket))
    }

    /// Connects to the daemon at `socket`. Returns the reading and the writing half.
    pub(super) fn connect(config: &Config, socket: &Path) -> Result<(Self, OwnedWriteHalf), Error> {
        // This blocking connect does not stall the runtime, because its deadline is now. A Unix
        // socket either connects at once or, if the listener's queue is full, times out at once.
        let opened = UnixSocketTransport(config.clone()).open(socket, Instant::now());
        let stream = opened.map_err(|error| match error.code() {
            Some(ErrorCode::Timeout) => Failure::new(ErrorCode::Overloaded, error.message()).into(),
            Some(_) | None => error,
        })?;
        let failed =
            |error| Error::new(ErrorKind::Configuration, format!("can't connect: {error}"));
        let (reader, writer) =
            UnixStream::from_std(stream.into_stream()).map_err(failed)?.into_split();
        let reader = BufReader::with_capacity(Connection::READ_BYTES, reader);
        Ok((Self { reader, line: Vec::new() }, writer))
    }

    /// Waits until a line begins to arrive, or the connection ends.
    pub async fn readable(&mut self) {
        // An error is ignored here, because `next` reports it.
        let _ = self.reader.fill_buf().await;
    }

    /// Returns whether a complete line or frame is already buffered.
    pub fn has_line(&self) -> bool {
        let ahead = self.reader.buffer();
        if frame::is_frame(ahead) {
            frame::length(ahead).is_some_and(|length| length < ahead.len())
        } else {
            ahead.contains(&b'\n')
        }
    }

    /// Waits for the next line or frame, and returns it without its newline. It is cancel safe.
    pub async fn next(&mut self) -> Result<Vec<u8>, ReceiveError> {
        let start = if self.line.is_empty() {
            self.reader.fill_buf().await.map_err(|_| ReceiveError::Closed)?
        } else {
            self.line.as_slice()
        };
        if frame::is_frame(start) {
            return self.next_frame().await;
        }
        let limit = (Connection::LINE_BYTES_MAX - self.line.len()) as u64;
        match (&mut self.reader).take(limit).read_until(b'\n', &mut self.line).await {
            Ok(_) if self.line.last() == Some(&b'\n') => {
                self.line.pop();
                Ok(std::mem::take(&mut self.line))
            }
            Ok(_) if self.line.len() >= Connection::LINE_BYTES_MAX => {
                Err(ReceiveError::Endless(Connection::LINE_BYTES_MAX))
            }
            Ok(_) | Err(_) => Err(ReceiveError::Closed),
        }
    }

    async fn next_frame(&mut self) -> Result<Vec<u8>, ReceiveError> {
        self.fill(frame::HEAD_BYTES).await?;
        let length =
            frame::length(&self.line).filter(|length| *length < Connection::LINE_BYTES_MAX);
        self.fill(length.ok_or(ReceiveError::Endless(Connection::LINE_BYTES_MAX))? + 1).await?;
        self.line.pop_if(|last| *last == b'\n').ok_or(ReceiveError::Closed)?;
        Ok(std::mem::take(&mut self.line))
    }

    /// Reads until `self.line` holds `bytes` bytes. Long reads bypass the reader's buffer.
    async fn fill(&mut self, bytes: usize) -> Result<(), ReceiveError> {
        while let missing @ 1.. = bytes.saturating_sub(self.line.len()) {
            self.line.reserve_exact(missing);
            let read = (&mut self.reader).take(missing as u64).read_buf(&mut self.line).await;
            read.ok().filter(|read| *read > 0).ok_or(ReceiveError::Closed)?;
        }
        Ok(())
    }
}

/// A tokio connection that is dedicated to one long-running activity, such as a watch. The
/// activity is a state machine without IO; the link sends its requests and passes it the answers.
/// It talks to one node at a time.
#[derive(Debug)]
pub struct Link {
    config: Config,
    /// The index of the connected node's socket, or of the next socket to try.
    at: usize,
    connection: Option<(NodeLineReader, OwnedWriteHalf)>,
    /// The unsent rest of the current request, and the deadline for sending it.
    unsent: Option<(Vec<u8>, Deadline)>,
}

impl Link {
    pub(super) fn new(config: Config, at: usize) -> Self {
        Self { config, at, connection: None, unsent: None }
    }

    /// Creates another link with its own connection, which tries this link's current node first.
    #[must_use]
    pub fn another(&self) -> Self {
        Self::new(self.config.clone(), self.at)
    }

    /// Sends the requests of `machine` and passes it the node's answers, until it has an event for
    /// the caller.
    ///
    /// This method is cancel safe.
    pub async fn next<M: Machine>(
        &mut self,
        machine: &mut M,
        clock: Clock,
    ) -> Result<M::Event, Error> {
        loop {
            if let Err(error) = self.flush().await {
                machine.on_error(clock.now(), error)?;
            }
            match machine.output() {
                Some(Output::Event(event)) => return Ok(event),
                Some(Output::Send(call, within)) => {
                    self.unsent = Some((call.to_line(), Deadline::after(within)));
                }
                Some(Output::Disconnect) => {
                    self.connection = None;
                    self.at = (self.at + 1) % self.config.sockets().len().max(1);
                }
                None => match self.receive(machine.wake_at().map(|at| clock.instant(at))).await {
                    Ok(line) => machine.on_line(clock.now(), &line)?,
                    Err(ReceiveError::TimedOut) => machine.on_idle(clock.now())?,
                    Err(lost) => machine.on_error(clock.now(), self.close_after_error(lost))?,
                },
            }
        }
    }

    async fn flush(&mut self) -> Result<(), Error> {
        if self.unsent.is_some() && self.connection.is_none() {
            let opened = NodeLineReader::open(&self.config, &mut self.at);
            self.connection = Some(opened.inspect_err(|_| self.unsent = None)?);
        }
        while let (Some((line, deadline)), Some((_, writer))) =
            (&mut self.unsent, &mut self.connection)
        {
            match timeout_at(deadline.ours().into(), writer.write(line)).await {
                Ok(Ok(written)) if written < line.len() => drop(line.drain(..written)),
                // A write error is ignored: a node that rejects a client sends the reason before it
                // closes, and the next read returns that reason.
                Ok(_) => self.unsent = None,
                Err(_) => return Err(self.close_after_error(ReceiveError::TimedOut)),
            }
        }
        Ok(())
    }

    async fn receive(&mut self, until: Option<Instant>) -> Result<Vec<u8>, ReceiveError> {
        let until = until.unwrap_or_else(|| Deadline::after(Duration::MAX).node);
        let line = async {
            match &mut self.connection {
                Some((lines, _)) => lines.next().await,
                None if until <= Instant::now() => Err(ReceiveError::TimedOut),
                None => std::future::pending().await,
            }
        };
        timeout_at(until.into(), line).await.unwrap_or(Err(ReceiveError::TimedOut))
    }

    fn close_after_error(&mut self, lost: ReceiveError) -> Error {
        self.connection = None;
        self.unsent = None;
        let path = self.config.sockets().get(self.at).map_or(Path::new(""), PathBuf::as_path);
        lost.error(path, self.config.timeout)
    }
}
