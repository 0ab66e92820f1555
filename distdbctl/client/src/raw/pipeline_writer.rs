//! The sending half of a pipeline, for a thread of its own.

use std::io;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use crate::raw::connection::{Connection, ReceiveError, write_ready};

/// The size of the write buffer.
const WRITE_BYTES: usize = 64 * 1024;

/// Sends lines in large writes. It has no deadline: the thread that waits for the answers has.
#[derive(Debug)]
pub struct PipelinedRequestWriter {
    stream: UnixStream,
    unsent: Vec<u8>,
}

impl PipelinedRequestWriter {
    /// Writes to the socket of `connection`.
    pub fn of(connection: &Connection) -> io::Result<Self> {
        Ok(Self { stream: connection.stream().try_clone()?, unsent: Vec::new() })
    }

    /// Adds a line with its newline. It is sent once the buffer is full, or flushed.
    pub fn send(&mut self, line: &[u8]) -> Result<(), ReceiveError> {
        self.unsent.extend_from_slice(line);
        if self.unsent.len() < WRITE_BYTES { Ok(()) } else { self.flush() }
    }

    /// Waits until the socket has taken all lines.
    pub fn flush(&mut self) -> Result<(), ReceiveError> {
        let mut rest = self.unsent.as_slice();
        while !rest.is_empty() {
            rest = &rest[write_ready(&self.stream, rest)?..];
            if !rest.is_empty() {
                let mut writable = [PollFd::new(self.stream.as_fd(), PollFlags::POLLOUT)];
                let _ = poll(&mut writable, PollTimeout::NONE); // The next write finds the error.
            }
        }
        self.unsent.clear();
        Ok(())
    }
}
