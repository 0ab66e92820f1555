//! Ends a connection whose client begins a request, but never finishes its headers.
//!
//! As in etcd, the time runs from the start of the connection until its first request, and later
//! from the first byte of each request. A connection that is idle between requests has no limit,
//! and neither has one that speaks HTTP/2 and has not made a request yet.
//!
//! hyper's own header timeout is not used, because it covers neither HTTP/2 nor the detection of
//! the protocol, and because it also closes idle connections.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, ReadBuf};
use tokio::time::{Sleep, sleep};

use crate::server::http2_repair::{FLAG_END_HEADERS, HEAD_BYTES, PREFACE, TYPE_HEADERS};

/// The type of an HTTP/2 frame that continues a request's headers (RFC 9113 §6.10).
const TYPE_CONTINUATION: u8 = 9;

/// Only so much of a line of HTTP/1 is kept. That is enough for each line that gives a length.
const LINE_BYTES_MAX: usize = 128;

/// A reader of a client's socket that fails when the headers of one request take too long.
pub(super) struct HeaderTimeoutStream<R> {
    client: R,
    time_max: Duration,
    position: RequestPosition,
    /// The timer for the unfinished headers; `None` until a read has to wait for more of them.
    timer: Option<Pin<Box<Sleep>>>,
}

impl<R> HeaderTimeoutStream<R> {
    pub(super) fn new(client: R, time_max: Duration) -> Self {
        Self { client, time_max, position: RequestPosition::new(), timer: None }
    }
}

impl<R: AsyncRead + Unpin> AsyncRead for HeaderTimeoutStream<R> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { client, time_max, position, timer } = &mut *self;
        let start = buffer.filled().len();
        if Pin::new(client).poll_read(context, buffer)?.is_ready() {
            let mut input = &buffer.filled()[start..];
            while !input.is_empty() {
                position.advance(&mut input);
                timer.take_if(|_| !position.is_in_headers);
            }
            return Poll::Ready(Ok(()));
        }
        if !position.is_in_headers {
            return Poll::Pending;
        }
        ready!(timer.get_or_insert_with(|| Box::pin(sleep(*time_max))).as_mut().poll(context));
        let reason = format!("a request's headers are incomplete after {} s", time_max.as_secs());
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, reason)))
    }
}

/// Follows a client's bytes just far enough to know where the headers of its requests begin and
/// end. It validates nothing, because hyper closes a connection with malformed input.
struct RequestPosition {
    is_in_headers: bool,
    /// How many bytes of a body, a chunk or a frame come before `next`.
    skipped_bytes: u64,
    next: ExpectedInput,
    /// What has arrived of the current line of HTTP/1, or of the current frame header of HTTP/2.
    partial: Vec<u8>,
}

#[derive(Clone, Copy)]
enum ExpectedInput {
    RequestLine,
    /// A header or trailer of HTTP/1. `body_bytes` is the length that the earlier headers have
    /// announced for the body; `None` for a body in chunks.
    HeaderLine {
        body_bytes: Option<u64>,
    },
    /// The line of HTTP/1 that gives the length of a chunk.
    ChunkSize,
    /// The header of an HTTP/2 frame. `is_due` if the client owes that frame, because its preface
    /// or the headers of a request are incomplete without it.
    FrameHeader {
        is_due: bool,
    },
}

impl RequestPosition {
    fn new() -> Self {
        let next = ExpectedInput::RequestLine;
        Self { is_in_headers: true, skipped_bytes: 0, next, partial: Vec::new() }
    }

    /// Removes one line, frame header or payload from `input`, or as much of it as has arrived.
    fn advance(&mut self, input: &mut &[u8]) {
        let length = if self.skipped_bytes > 0 {
            let length = input.len().min(self.skipped_bytes.try_into().unwrap_or(usize::MAX));
            self.skipped_bytes -= length as u64;
            length
        } else if let ExpectedInput::FrameHeader { .. } = self.next {
            self.read_frame_header(input)
        } else {
            self.read_line(input)
        };
        *input = &input[length..];
        if let ExpectedInput::FrameHeader { is_due } = self.next
            && self.skipped_bytes == 0
        {
            self.is_in_headers = is_due || !self.partial.is_empty();
        }
    }

    /// Returns how many bytes of `input` belong to the frame header.
    fn read_frame_header(&mut self, input: &[u8]) -> usize {
        let length = input.len().min(HEAD_BYTES - self.partial.len());
        self.partial.extend_from_slice(&input[..length]);
        if let [a, b, c, kind, flags, _, _, _, _] = self.partial[..] {
            self.is_in_headers = matches!(kind, TYPE_HEADERS | TYPE_CONTINUATION);
            self.skipped_bytes = u32::from_be_bytes([0, a, b, c]).into();
            let is_due = self.is_in_headers && flags & FLAG_END_HEADERS == 0;
            self.next = ExpectedInput::FrameHeader { is_due };
            self.partial.clear();
        }
        length
    }

    /// Returns how many bytes of `input` belong to the line.
    fn read_line(&mut self, input: &[u8]) -> usize {
        let end = input.iter().position(|byte| *byte == b'\n');
        let length = end.map_or(input.len(), |end| end + 1);
        self.partial.extend_from_slice(&input[..length.min(LINE_BYTES_MAX - self.partial.len())]);
        if let ExpectedInput::RequestLine = self.next {
            // Some clients send an empty line after a body. It does not begin a request.
            self.is_in_headers |= !self.partial.trim_ascii().is_empty();
        }
        if end.is_some() {
            self.next = self.on_line();
            self.partial.clear();
        }
        length
    }

    /// Handles the complete line in `self.partial`, and returns what must follow it.
    fn on_line(&mut self) -> ExpectedInput {
        let line = self.partial.trim_ascii();
        let without_body = ExpectedInput::HeaderLine { body_bytes: Some(0) };
        match self.next {
            ExpectedInput::RequestLine if line.is_empty() => ExpectedInput::RequestLine,
            ExpectedInput::RequestLine if PREFACE.starts_with(&self.partial) => {
                self.skipped_bytes = (PREFACE.len() - self.partial.len()) as u64;
                ExpectedInput::FrameHeader { is_due: true }
            }
            ExpectedInput::RequestLine => without_body,
            ExpectedInput::HeaderLine { body_bytes } if line.is_empty() => {
                self.is_in_headers = false;
                self.skipped_bytes = body_bytes.unwrap_or(0);
                body_bytes.map_or(ExpectedInput::ChunkSize, |_| ExpectedInput::RequestLine)
            }
            ExpectedInput::HeaderLine { body_bytes } => {
                let body_bytes = match value_of(line, "content-length:") {
                    Some(value) => body_bytes.and(Some(number_in(value, 10))),
                    None => body_bytes.filter(|_| value_of(line, "transfer-encoding:").is_none()),
                };
                ExpectedInput::HeaderLine { body_bytes }
            }
            ExpectedInput::ChunkSize => match number_in(line, 16) {
                0 => without_body,
                bytes => {
                    self.skipped_bytes = bytes.saturating_add("\r\n".len() as u64);
                    ExpectedInput::ChunkSize
                }
            },
            ExpectedInput::FrameHeader { .. } => unreachable!("HTTP/2 has no lines"),
        }
    }
}

/// Returns the rest of a header line if it begins with `name`, in any case.
fn value_of<'a>(line: &'a [u8], name: &str) -> Option<&'a [u8]> {
    let (start, value) = line.split_at_checked(name.len())?;
    start.eq_ignore_ascii_case(name.as_bytes()).then_some(value.trim_ascii())
}

/// Reads the digits at the start of `text`.
fn number_in(text: &[u8], radix: u32) -> u64 {
    let digits = text.iter().map_while(|byte| char::from(*byte).to_digit(radix));
    digits.fold(0, |sum: u64, digit| sum.saturating_mul(radix.into()).saturating_add(digit.into()))
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::Waker;

    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    const HEAD: bool = true;
    const REST: bool = false;

    #[test]
    fn the_headers_of_each_request_of_http1_are_found() {
        assert_parts(&[
            (HEAD, b"GET /health HTTP/1.1\r\nHost: a\r\n\r\n"),
            (HEAD, b"POST /v3/kv/put HTTP/1.1\r\nContent-LENGTH: 12\r\nHost: a\r\n\r\n"),
            (REST, b"{\r\n\r\n\"a\": 1}\r\n"),
            (HEAD, b"POST /v3/watch HTTP/1.1\nTransfer-Encoding: chunked\ncontent-length: 1\n\n"),
            (REST, b"B;note\r\n{\r\n0\r\n\r\n  }\r\n2\r\n{}\r\n0\r\nTrailer: 1\r\n\r\n"),
            (HEAD, &[b"GET /", &[b'a'; 3 * LINE_BYTES_MAX][..], b" HTTP/1.1\r\n\r\n"].concat()),
        ]);
    }

    #[test]
    fn the_headers_of_each_request_of_http2_are_found() {
        let frame = |kind, flags, length| [0, 0, length, kind, flags, 0, 0, 0, 1];
        let unfinished = frame(TYPE_HEADERS, 0, 1);
        let last = frame(TYPE_CONTINUATION, FLAG_END_HEADERS, 2);
        assert_parts(&[
            (HEAD, &[PREFACE, &frame(4, 0, 0)].concat()),
            (HEAD, &[&frame(TYPE_HEADERS, FLAG_END_HEADERS, 3)[..], b"abc"].concat()),
            // Until its type has arrived, any frame may be one with headers.
            (HEAD, &frame(0, 0, 9)),
            (REST, &unfinished),
            (
                HEAD,
                &[&unfinished[..], b"a", &frame(TYPE_CONTINUATION, 0, 0), &last, b"bc"].concat(),
            ),
        ]);
    }

    #[tokio::test]
    async fn a_read_fails_in_unfinished_headers_but_not_between_requests() {
        let (mut client, socket) = duplex(100);
        let mut stream = HeaderTimeoutStream::new(socket, Duration::ZERO);
        let request = b"GET / HTTP/1.1\r\n\r\n";
        client.write_all(request).await.expect("it fits");
        stream.read_exact(&mut request.to_vec()).await.expect("it has arrived");
        let idle = pin!(stream.read_u8()).poll(&mut Context::from_waker(Waker::noop()));
        assert!(idle.is_pending() && stream.timer.is_none());

        client.write_all(b"GET /").await.expect("it fits");
        let outcome = stream.read_to_end(&mut Vec::new()).await;

        assert_eq!(outcome.map_err(|error| error.kind()), Err(io::ErrorKind::TimedOut));
    }

    #[tokio::test]
    async fn the_time_restarts_with_each_request_but_not_with_each_byte() {
        let (mut client, socket) = duplex(100);
        let mut stream = HeaderTimeoutStream::new(socket, Duration::from_hours(1));
        let mut deadlines = Vec::new();
        for piece in [&b""[..], b"GET / HTTP/1.1\r\n", b"\r\nGET /"] {
            client.write_all(piece).await.expect("it fits");
            let mut received = Vec::new();
            let reading = pin!(stream.read_to_end(&mut received));
            assert!(reading.poll(&mut Context::from_waker(Waker::noop())).is_pending());
            deadlines.push(stream.timer.as_ref().expect("headers are unfinished").deadline());
            stream.time_max += Duration::from_hours(1);
        }
        assert!(deadlines[0] == deadlines[1] && deadlines[1] < deadlines[2]);
    }

    /// Cuts the parts of a connection at each byte. A cut must be in headers if it is inside a
    /// `HEAD` part, whether the bytes before it arrive together or one by one.
    fn assert_parts(parts: &[(bool, &[u8])]) {
        let mut received = Vec::new();
        let mut bytewise = RequestPosition::new();
        assert!(bytewise.is_in_headers);
        for (is_head, part) in parts {
            for (at, byte) in part.iter().enumerate() {
                received.push(*byte);
                bytewise.advance(&mut [*byte].as_slice());
                let mut together = RequestPosition::new();
                let mut input = received.as_slice();
                while !input.is_empty() {
                    together.advance(&mut input);
                }
                let expected = *is_head && at + 1 < part.len();
                let found = [bytewise.is_in_headers, together.is_in_headers];
                assert_eq!(found, [expected; 2], "{}", received.escape_ascii());
            }
        }
    }
}
