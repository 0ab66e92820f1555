//! The sending half of a pipelined connection, for use on a separate thread.

use std::io;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use crate::raw::connection::{Connection, ReceiveError, write_ready};

/// The size of the write buffer.
const WRITE_BYTES: usize = 64 * 1024;

/// A buffered writer of request lines. Writes have no deadline: the thread that reads the answers
/// enforces the timeout.
#[derive(Debug)]
pub struct PipelinedRequestWriter {
    stream: UnixStream,
    unsent: Vec<u8>,
}

impl PipelinedRequestWriter {
    /// Creates a writer on a duplicate of the socket of `connection`.
    pub fn of(connection: &Connection) -> io::Result<Self> {
        Ok(Self { stream: connection.stream().try_clone()?, unsent: Vec::new() })
    }

    /// Buffers `line`, which must end in a newline. It is sent when the buffer is full or flushed.
    pub fn send(&mut self, line: &[u8]) -> Result<(), ReceiveError> {
        self.unsent.extend_from_slice(line);
        if self.unsent.len() < WRITE_BYTES { Ok(()) } else { self.flush() }
    }

    /// Blocks until all buffered lines are written to the socket.
    pub fn flush(&mut self) -> Result<(), ReceiveError> {
        let mut rest = self.unsent.as_slice();
        while !rest.is_empty() {
            rest = &rest[write_ready(&self.stream, rest)?..];
            if !rest.is_empty() {
                let mut writable = [PollFd::new(self.stream.as_fd(), PollFlags::POLLOUT)];
                // If `poll` fails, the next write reports the socket's error.
                let _ = poll(&mut writable, PollTimeout::NONE);
            }
        }
        self.unsent.clear();
        Ok(())
    }
}
