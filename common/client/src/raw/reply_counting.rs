//! A connection for load generators. It uses little CPU, because a generator shares the processors
//! with the nodes that it measures.

use std::io::Read;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;

use distdb_protocol::client::{Error, decode};
use memchr::{memchr, memchr_iter, memmem};
use serde::de::IgnoredAny;

use crate::raw::connection::{ReceiveError, write_ready, zero_if_retryable};

/// If a reply arrives in several socket reads, only this many of its first bytes are kept. That is
/// enough to tell success from failure, and to read the error code.
const HEAD_BYTES_MAX: usize = 4 * 1024;

/// How a successful reply begins, if its request had no id or the id 0. A reply that begins like
/// this is counted as a success without parsing its JSON.
const SUCCESS_PREFIXES: [&[u8]; 2] = [br#"{"ok":true"#, br#"{"id":0,"ok":true"#];

/// Marks the line that ends a watch. A key or value can't match, because JSON escapes its quotes.
const WATCH_END: &[u8] = br#""end":true"#;

/// A connection that counts answers, and parses only failures. It never waits and never retries.
///
/// Each method makes at most one system call, so the caller polls the descriptor. The caller also
/// owns the buffers: requests are not copied, and many connections can read into the same memory.
#[derive(Debug)]
pub struct ReplyCountingConnection {
    stream: UnixStream,
    /// The progress of a partial socket write: how many bytes of the buffer passed to `send` are
    /// written so far. `None` if nothing is left to write.
    sent: Option<usize>,
    unanswered: u64,
    /// The start of a reply whose end has not arrived yet.
    head: Vec<u8>,
}

/// The replies whose last bytes arrived in one read from the socket.
#[derive(Debug, Default)]
pub struct CountedReplies {
    pub successes: u64,
    pub failures: Vec<Error>,
}

/// The numbers of watch events and of ended watches in one read.
#[derive(Debug, PartialEq, Eq)]
pub struct CountedWatchLines {
    pub changes: u64,
    pub ends: u64,
}

impl ReplyCountingConnection {
    /// Wraps `stream`, which must be non-blocking.
    pub fn new(stream: UnixStream) -> Self {
        Self { stream, sent: None, unanswered: 0, head: Vec::new() }
    }

    /// Returns the number of requests that have no reply yet.
    pub fn unanswered(&self) -> u64 {
        self.unanswered
    }

    /// Returns whether all requests are written to the socket. If not, call [`Self::send_rest`].
    pub fn is_sent(&self) -> bool {
        self.sent.is_none()
    }

    /// Writes as much of `lines` as the socket takes without blocking; `send_rest` writes the
    /// remainder. `lines` must hold `count` requests, each without an id or with the id 0.
    pub fn send(&mut self, lines: &[u8], count: u64) -> Result<(), ReceiveError> {
        self.unanswered += count;
        self.sent = Some(0);
        self.send_rest(lines)
    }

    /// Continues an incomplete [`Self::send`]. `lines` must be the same as in that call.
    pub fn send_rest(&mut self, lines: &[u8]) -> Result<(), ReceiveError> {
        if let Some(before) = self.sent {
            let sent = before + write_ready(&self.stream, &lines[before..])?;
            self.sent = (sent < lines.len()).then_some(sent);
        }
        Ok(())
    }

    /// Reads from the socket once, into `buffer`, and counts the replies that this completes.
    pub fn replies(&mut self, buffer: &mut [u8]) -> Result<CountedReplies, ReceiveError> {
        let mut bytes = self.read(buffer)?;
        let mut replies = CountedReplies::default();
        while let Some(end) = self.line_end(bytes) {
            let mut line = &bytes[..end];
            if !self.head.is_empty() {
                self.append_to_head(line);
                line = &self.head;
            }
            match check_success(line) {
                Ok(()) => replies.successes += 1,
                Err(error) => replies.failures.push(error),
            }
            self.head.clear();
            self.unanswered = self.unanswered.saturating_sub(1);
            bytes = &bytes[end + 1..];
        }
        self.append_to_head(bytes);
        Ok(replies)
    }

    /// Reads from the socket once, and counts the key changes and the ended watches in what was
    /// read.
    ///
    /// Lines are not parsed: each one counts as a change unless it has the end-of-watch marker. So
    /// the watches' initial replies must have been read already, and progress reports must be off.
    /// A watch's final line may be miscounted as a change if it is split between two reads.
    pub fn watch_lines(&mut self, buffer: &mut [u8]) -> Result<CountedWatchLines, ReceiveError> {
        let bytes = self.read(buffer)?;
        let ends = memmem::find_iter(bytes, WATCH_END).count() as u64;
        let changes = (memchr_iter(b'\n', bytes).count() as u64).saturating_sub(ends);
        Ok(CountedWatchLines { changes, ends })
    }

    fn read<'a>(&mut self, buffer: &'a mut [u8]) -> Result<&'a [u8], ReceiveError> {
        match self.stream.read(buffer) {
            Ok(0) => Err(ReceiveError::Closed),
            read => Ok(&buffer[..read.or_else(|error| zero_if_retryable(&error))?]),
        }
    }

    /// Returns the index of the newline that ends the next reply in `bytes`. If only one request is
    /// unanswered, no other reply can follow, so only the last byte is checked.
    fn line_end(&self, bytes: &[u8]) -> Option<usize> {
        match bytes {
            _ if self.unanswered > 1 => memchr(b'\n', bytes),
            [line @ .., b'\n'] => Some(line.len()),
            _ => None,
        }
    }

    fn append_to_head(&mut self, bytes: &[u8]) {
        self.head.extend_from_slice(&bytes[..bytes.len().min(HEAD_BYTES_MAX - self.head.len())]);
    }
}

impl AsFd for ReplyCountingConnection {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.stream.as_fd()
    }
}

fn check_success(reply: &[u8]) -> Result<(), Error> {
    if SUCCESS_PREFIXES.iter().any(|success| reply.starts_with(success)) {
        return Ok(());
    }
    decode::result::<IgnoredAny>(reply).map(drop)
}
