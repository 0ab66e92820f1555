//! One connection to a node's control socket. It sends and receives lines, and never waits beyond
//! the given deadline.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use distdb_protocol::client::{Error, ErrorKind};
use distdb_protocol::ops::failure::{Applied, ErrorCode};
use distdb_protocol::ops::frame;
use distdb_protocol::ops::request::Call;
use distdb_protocol::sizes::ANSWER_BYTES_MAX;
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, poll};

use crate::raw::clock::poll_timeout;

/// Why a line could not be received or sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReceiveError {
    /// The deadline passed.
    TimedOut,
    /// The node closed the connection, or died.
    Closed,
    /// The line exceeds the limit, which this variant carries in bytes.
    Endless(usize),
    /// The descriptor given to [`Connection::interrupt_by`] became readable during the wait.
    Interrupted,
}

impl ReceiveError {
    /// Converts this connection failure into the error that the client's caller sees. `path` is the
    /// node's socket, and `timeout` is used only in the error's text.
    pub fn error(self, path: &Path, timeout: Duration) -> Error {
        let path = path.display();
        let (kind, message) = match self {
            Self::TimedOut => {
                let timeout = humantime::format_duration(timeout);
                let message = format!("no answer from {path} within {timeout}");
                (ErrorKind::Node(ErrorCode::Timeout), message)
            }
            Self::Closed => {
                (ErrorKind::Disconnected, format!("{path} closed the connection without an answer"))
            }
            Self::Endless(limit) => {
                (ErrorKind::Protocol, format!("{path} sent a line of more than {limit} bytes"))
            }
            Self::Interrupted => {
                (ErrorKind::Interrupted, format!("interrupted before {path} answered"))
            }
        };
        Error::new(kind, message)
    }
}

/// Exchanges lines with a node. Implemented by [`Connection`] and by wrappers around it.
pub trait Channel {
    /// Returns the underlying connection.
    fn connection(&self) -> &Connection;

    /// Sends `line`, which must end in a newline. An error also says whether the node may have
    /// received the request.
    fn send(&mut self, line: &[u8], deadline: Instant) -> Result<(), (ReceiveError, Applied)>;

    /// Returns the next line without its newline, or `None` if it has not fully arrived. Never
    /// blocks.
    fn receive_ready(&mut self) -> Result<Option<Vec<u8>>, ReceiveError>;

    /// Encodes a call as a JSON line, and sends it.
    fn send_call(&mut self, call: &Call, deadline: Instant) -> Result<(), (ReceiveError, Applied)> {
        self.send(&call.to_line(), deadline)
    }

    /// Waits for the next line until `deadline`, or indefinitely if that is `None`.
    fn receive(&mut self, deadline: Option<Instant>) -> Result<Vec<u8>, ReceiveError> {
        loop {
            if let Some(line) = self.receive_ready()? {
                return Ok(line);
            }
            self.connection().wait(PollFlags::POLLIN, deadline)?;
        }
    }

    /// Builds the error for a request on this channel that got no answer.
    fn error(&self, lost: ReceiveError, timeout: Duration) -> Error {
        lost.error(self.connection().path(), timeout)
    }
}

/// A connection to a node's control socket, which buffers a partly received line.
#[derive(Debug)]
pub struct Connection {
    path: PathBuf,
    stream: BufReader<UnixStream>,
    line: Vec<u8>,
    line_bytes_max: usize,
    interrupt: Option<OwnedFd>,
}

impl Connection {
    /// The longest line that a connection accepts: a node's largest answer, with a margin for its
    /// envelope.
    pub const LINE_BYTES_MAX: usize = 2 * ANSWER_BYTES_MAX;

    /// The size of the read buffer.
    pub const READ_BYTES: usize = 64 * 1024;

    /// Wraps `stream`, which must be non-blocking. `path` identifies the socket in error messages.
    pub fn new(stream: UnixStream, path: &Path) -> Self {
        let stream = BufReader::with_capacity(Self::READ_BYTES, stream);
        let line_bytes_max = Self::LINE_BYTES_MAX;
        Self { path: path.to_owned(), stream, line: Vec::new(), line_bytes_max, interrupt: None }
    }

    /// Returns the socket's path, as used in error messages.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the underlying socket.
    pub fn stream(&self) -> &UnixStream {
        self.stream.get_ref()
    }

    /// Returns the underlying socket, discarding any buffered input.
    pub fn into_stream(self) -> UnixStream {
        self.stream.into_inner()
    }

    /// Returns whether the read buffer holds input that has not been consumed yet.
    pub fn has_buffered(&self) -> bool {
        !self.stream.buffer().is_empty()
    }

    /// Returns how many bytes of an incomplete line have been received.
    pub fn partial_bytes(&self) -> usize {
        self.line.len()
    }

    /// Accepts lines of up to 4 GiB, for a daemon that does not split long answers.
    pub fn accept_long_lines(&mut self) {
        self.line_bytes_max = u32::MAX as usize;
    }

    /// Makes every wait on this connection fail with [`ReceiveError::Interrupted`] as soon as `fd`
    /// is readable.
    pub fn interrupt_by(&mut self, fd: OwnedFd) {
        self.interrupt = Some(fd);
    }

    /// Reads into `self.line` up to the newline that ends a line or a frame. Returns whether the
    /// message is complete. A frame may also contain newlines.
    fn read_message(&mut self) -> io::Result<bool> {
        loop {
            let limit = (self.line_bytes_max - self.line.len()) as u64;
            let read = self.stream.by_ref().take(limit).read_until(b'\n', &mut self.line)?;
            if read == 0 || self.line.last() != Some(&b'\n') {
                return Ok(false);
            }
            let is_past_frame =
                frame::length(&self.line).is_some_and(|length| length < self.line.len());
            if is_past_frame || !frame::is_frame(&self.line) {
                return Ok(true);
            }
        }
    }

    /// Waits until the socket is ready for the `wanted` events, the deadline passes, or the
    /// interrupt descriptor is readable.
    pub(super) fn wait(
        &self,
        wanted: PollFlags,
        deadline: Option<Instant>,
    ) -> Result<(), ReceiveError> {
        let mut watched = vec![PollFd::new(self.as_fd(), wanted)];
        watched.extend(self.interrupt.iter().map(|fd| PollFd::new(fd.as_fd(), PollFlags::POLLIN)));
        loop {
            return match poll(&mut watched, poll_timeout(deadline)) {
                Ok(0) => Err(ReceiveError::TimedOut),
                Err(Errno::EINTR) => continue,
                Err(_) => Err(ReceiveError::Closed),
                Ok(_) if watched[1..].iter().any(|fd| fd.any() == Some(true)) => {
                    Err(ReceiveError::Interrupted)
                }
                Ok(_) => Ok(()),
            };
        }
    }
}

impl AsFd for Connection {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.stream().as_fd()
    }
}

impl Channel for Connection {
    fn connection(&self) -> &Connection {
        self
    }

    fn send(&mut self, line: &[u8], deadline: Instant) -> Result<(), (ReceiveError, Applied)> {
        let mut sent = 0;
        while sent < line.len() {
            let outcome = write_ready(self.stream(), &line[sent..]).and_then(|written| {
                sent += written;
                if written > 0 { Ok(()) } else { self.wait(PollFlags::POLLOUT, Some(deadline)) }
            });
            if let Err(lost) = outcome {
                // Sending failed partway. The node may execute a request that lacks only its final
                // newline, so the outcome is then unknown. If more is missing, the request is
                // certainly not executed.
                let is_complete = sent + 1 >= line.len();
                return Err((lost, if is_complete { Applied::Unknown } else { Applied::No }));
            }
        }
        Ok(())
    }

    fn receive_ready(&mut self) -> Result<Option<Vec<u8>>, ReceiveError> {
        match self.read_message() {
            Ok(true) => {
                self.line.pop();
                Ok(Some(std::mem::take(&mut self.line)))
            }
            Ok(_) if self.line.len() >= self.line_bytes_max => {
                Err(ReceiveError::Endless(self.line_bytes_max))
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(None),
            Ok(_) | Err(_) => Err(ReceiveError::Closed),
        }
    }
}

/// Writes as much of `bytes` as the socket accepts without blocking, and returns that count.
pub(super) fn write_ready(mut stream: &UnixStream, bytes: &[u8]) -> Result<usize, ReceiveError> {
    stream.write(bytes).or_else(|error| zero_if_retryable(&error))
}

/// Maps an error that only means "try again" to a count of 0 bytes, and any other to `Closed`.
pub(super) fn zero_if_retryable(error: &io::Error) -> Result<usize, ReceiveError> {
    let may_pass = matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted);
    if may_pass { Ok(0) } else { Err(ReceiveError::Closed) }
}
