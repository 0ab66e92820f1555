//! A connection for load generators, which share the processors with the nodes that they measure.

use std::io::Read;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;

use distdb_protocol::client::{Error, decode};
use memchr::{memchr, memchr_iter, memmem};
use serde::de::IgnoredAny;

use crate::raw::connection::{ReceiveError, nothing_yet, write_ready};

/// What is kept of a reply that comes in parts: enough to see whether it is an error, and which.
const HEAD_BYTES_MAX: usize = 4 * 1024;

/// How nodes begin a success, to a request without an id or with the id 0. Other lines are parsed.
const SUCCESSES: [&[u8]; 2] = [br#"{"ok":true"#, br#"{"id":0,"ok":true"#];

/// In the line that ends a watch, and in no other: quotes within a string are escaped.
const END: &[u8] = br#""end":true"#;

/// A connection that counts answers, and parses only failures. It never waits and never retries.
///
/// Each call makes one system call, so the caller polls the descriptor. The caller also owns the
/// buffers: requests are not copied, and many connections can read into the same memory.
#[derive(Debug)]
pub struct ReplyCountingConnection {
    stream: UnixStream,
    /// How much was sent of lines that the socket did not take at once.
    sent: Option<usize>,
    unanswered: u64,
    /// The beginning of a reply whose end has not come.
    head: Vec<u8>,
}

/// The replies that one read has completed.
#[derive(Debug, Default)]
pub struct CountedReplies {
    pub successes: u64,
    pub failures: Vec<Error>,
}

/// The lines of watches that one read has completed.
#[derive(Debug, PartialEq, Eq)]
pub struct CountedWatchLines {
    pub changes: u64,
    pub ends: u64,
}

impl ReplyCountingConnection {
    /// `stream` must not block.
    pub fn new(stream: UnixStream) -> Self {
        Self { stream, sent: None, unanswered: 0, head: Vec::new() }
    }

    /// The number of requests without a reply.
    pub fn unanswered(&self) -> u64 {
        self.unanswered
    }

    /// Whether the socket has taken all requests. If not, [`Self::send_rest`] has to follow.
    pub fn is_sent(&self) -> bool {
        self.sent.is_none()
    }

    /// Begins to send `lines`, which are `count` requests without an id or with the id 0.
    pub fn send(&mut self, lines: &[u8], count: u64) -> Result<(), ReceiveError> {
        self.unanswered += count;
        self.sent = Some(0);
        self.send_rest(lines)
    }

    /// Sends more of the same `lines`, if any is left.
    pub fn send_rest(&mut self, lines: &[u8]) -> Result<(), ReceiveError> {
        if let Some(before) = self.sent {
            let sent = before + write_ready(&self.stream, &lines[before..])?;
            self.sent = (sent < lines.len()).then_some(sent);
        }
        Ok(())
    }

    /// Reads replies.
    pub fn replies(&mut self, buffer: &mut [u8]) -> Result<CountedReplies, ReceiveError> {
        let mut bytes = self.read(buffer)?;
        let mut replies = CountedReplies::default();
        while let Some(end) = self.line_end(bytes) {
            let mut line = &bytes[..end];
            if !self.head.is_empty() {
                self.keep(line);
                line = &self.head;
            }
            match check(line) {
                Ok(()) => replies.successes += 1,
                Err(error) => replies.failures.push(error),
            }
            self.head.clear();
            self.unanswered = self.unanswered.saturating_sub(1);
            bytes = &bytes[end + 1..];
        }
        self.keep(bytes);
        Ok(replies)
    }

    /// Reads the lines of watches that have begun, and report no progress. An end that is split
    /// between two reads may count as a change.
    pub fn watch_lines(&mut self, buffer: &mut [u8]) -> Result<CountedWatchLines, ReceiveError> {
        let bytes = self.read(buffer)?;
        let ends = memmem::find_iter(bytes, END).count() as u64;
        let changes = (memchr_iter(b'\n', bytes).count() as u64).saturating_sub(ends);
        Ok(CountedWatchLines { changes, ends })
    }

    fn read<'a>(&mut self, buffer: &'a mut [u8]) -> Result<&'a [u8], ReceiveError> {
        match self.stream.read(buffer) {
            Ok(0) => Err(ReceiveError::Closed),
            read => Ok(&buffer[..read.or_else(|error| nothing_yet(&error))?]),
        }
    }

    /// Nothing follows the last reply, so a long one need not be searched.
    fn line_end(&self, bytes: &[u8]) -> Option<usize> {
        match bytes {
            _ if self.unanswered > 1 => memchr(b'\n', bytes),
            [line @ .., b'\n'] => Some(line.len()),
            _ => None,
        }
    }

    fn keep(&mut self, bytes: &[u8]) {
        self.head.extend_from_slice(&bytes[..bytes.len().min(HEAD_BYTES_MAX - self.head.len())]);
    }
}

impl AsFd for ReplyCountingConnection {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.stream.as_fd()
    }
}

fn check(reply: &[u8]) -> Result<(), Error> {
    if SUCCESSES.iter().any(|success| reply.starts_with(success)) {
        return Ok(());
    }
    decode::result::<IgnoredAny>(reply).map(drop)
}
