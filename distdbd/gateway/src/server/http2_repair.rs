//! Repairs two kinds of client input that etcd accepts and hyper would not.
//!
//! - hyper mistakes a connection for HTTP/1 if the HTTP/2 preface arrives in pieces. So the preface
//!   is held back until it is complete.
//! - `h2` resets a stream whose `:authority` is not a valid host, such as the list of endpoints
//!   that gRPC's C core sends. If a connection's first request has an invalid `:authority`, that
//!   header is removed from all its requests. The requests share a compression table (RFC 7541
//!   §2.3.2), so each header block is decoded and encoded again.
//!
//! Any other connection passes unchanged, and is not inspected after its first request.

use std::io::{self, Cursor};
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};

use bytes::{Buf, Bytes, BytesMut};
use futures_core::Stream;
use h2::frame::{Frame, Headers};
use http::uri::Authority;
use tokio::io::{AsyncRead, Join, ReadBuf};

pub(super) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The size of an HTTP/2 frame header: length, type, flags and stream id (RFC 9113 §4.1).
pub(super) const HEAD_BYTES: usize = 9;
pub(super) const TYPE_HEADERS: u8 = 1;
pub(super) const FLAG_END_HEADERS: u8 = 4;

/// The size limit for one request's HTTP/2 headers, while the gateway checks them for an invalid
/// `:authority` and removes it. It applies both before and after decompression. It is four times
/// the limit that hyper applies afterwards.
const BLOCK_BYTES_MAX: usize = 64 * 1024;

/// A reader between the client's socket and hyper. It repairs two kinds of input that etcd accepts
/// but hyper would reject:
/// - it joins an HTTP/2 preface that arrives in pieces;
/// - it removes invalid `:authority` headers.
///
/// It buffers at most one read and the headers of one request.
pub(super) struct Http2RepairStream<R> {
    client: R,
    phase: Http2RepairPhase,
    input: BytesMut,
    output: Bytes,
    /// How many bytes of the current HTTP/2 frame are still to be passed to hyper unchanged. Frames
    /// without headers are passed on this way, because they can't contain an invalid `:authority`.
    passthrough_bytes: usize,
    /// A request's headers may span several HTTP/2 frames, which are collected at the start of
    /// `input`. This is the total length of those that have fully arrived; 0 if none are being
    /// collected.
    header_block_bytes: usize,
}

enum Http2RepairPhase {
    Preface,
    FirstRequest,
    Repairing(Box<Http2HeaderCodec>),
    Unchanged,
}

impl<R> Http2RepairStream<R> {
    pub(super) fn new(client: R) -> Self {
        Self {
            client,
            phase: Http2RepairPhase::Preface,
            input: BytesMut::default(),
            output: Bytes::new(),
            passthrough_bytes: 0,
            header_block_bytes: 0,
        }
    }

    /// Converts buffered input to the next piece of output. An empty piece means that more input
    /// must be read first.
    fn next_piece(&mut self) -> io::Result<Bytes> {
        match self.phase {
            Http2RepairPhase::Preface if self.input.starts_with(PREFACE) => {
                self.phase = Http2RepairPhase::FirstRequest;
                Ok(self.input.split_to(PREFACE.len()).freeze())
            }
            Http2RepairPhase::Preface if PREFACE.starts_with(&self.input) => Ok(Bytes::new()),
            Http2RepairPhase::Preface | Http2RepairPhase::Unchanged => Ok(self.become_unchanged()),
            Http2RepairPhase::FirstRequest | Http2RepairPhase::Repairing(_) => self.next_frames(),
        }
    }

    fn become_unchanged(&mut self) -> Bytes {
        self.phase = Http2RepairPhase::Unchanged;
        std::mem::take(&mut self.input).freeze()
    }

    fn next_frames(&mut self) -> io::Result<Bytes> {
        while self.passthrough_bytes == 0
            && let Some(&[a, b, c, kind, flags]) =
                self.input[self.header_block_bytes..].first_chunk()
        {
            let end =
                self.header_block_bytes + HEAD_BYTES + u32::from_be_bytes([0, a, b, c]) as usize;
            if self.header_block_bytes == 0 && kind != TYPE_HEADERS {
                self.passthrough_bytes = end;
            } else if end > BLOCK_BYTES_MAX {
                return Err(invalid("a request's headers are too long"));
            } else if end > self.input.len() {
                break;
            } else if flags & FLAG_END_HEADERS == 0 {
                self.header_block_bytes = end;
            } else {
                self.header_block_bytes = 0;
                return self.next_headers(end);
            }
        }
        let piece = self.input.split_to(self.passthrough_bytes.min(self.input.len()));
        self.passthrough_bytes -= piece.len();
        Ok(piece.freeze())
    }

    fn next_headers(&mut self, length: usize) -> io::Result<Bytes> {
        if let Http2RepairPhase::Repairing(codec) = &mut self.phase {
            let headers = codec.decode(&self.input.split_to(length))?;
            return codec.encode_without_authority(headers);
        }
        let mut codec = Box::new(Http2HeaderCodec::new());
        let mut headers = codec.decode(&self.input[..length]).ok();
        let Some(headers) = headers.take_if(has_invalid_authority) else {
            return Ok(self.become_unchanged());
        };
        self.input.advance(length);
        let encoded = codec.encode_without_authority(headers);
        self.phase = Http2RepairPhase::Repairing(codec);
        encoded
    }
}

impl<R: AsyncRead + Unpin> AsyncRead for Http2RepairStream<R> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        while self.output.is_empty() {
            if matches!(self.phase, Http2RepairPhase::Unchanged) {
                return Pin::new(&mut self.client).poll_read(context, buffer);
            }
            self.output = self.next_piece()?;
            if self.output.is_empty() {
                let start = buffer.filled().len();
                ready!(Pin::new(&mut self.client).poll_read(context, buffer))?;
                if buffer.filled().len() == start {
                    break;
                }
                self.input.extend_from_slice(&buffer.filled()[start..]);
                buffer.set_filled(start);
            }
        }
        let length = self.output.len().min(buffer.remaining());
        buffer.put_slice(&self.output.split_to(length));
        Poll::Ready(Ok(()))
    }
}

fn has_invalid_authority(headers: &mut Headers) -> bool {
    headers.pseudo_mut().authority.as_deref().is_some_and(|host| host.parse::<Authority>().is_err())
}

/// Decodes and encodes header blocks with the codec of `h2`. It works on memory buffers, so polling
/// it never has to wait.
struct Http2HeaderCodec(h2::Codec<Http2CodecBuffers, Bytes>);

type Http2CodecBuffers = Join<Cursor<Vec<u8>>, Vec<u8>>;

impl Http2HeaderCodec {
    fn new() -> Self {
        let mut codec = h2::Codec::new(tokio::io::join(Cursor::default(), Vec::new()));
        codec.set_max_recv_header_list_size(BLOCK_BYTES_MAX);
        Self(codec)
    }

    fn decode(&mut self, frames: &[u8]) -> io::Result<Headers> {
        *self.0.get_mut().reader_mut() = Cursor::new(frames.to_vec());
        match Pin::new(&mut self.0).poll_next(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(Some(Ok(Frame::Headers(headers)))) if !headers.is_over_size() => {
                Ok(headers)
            }
            Poll::Ready(_) | Poll::Pending => Err(invalid("a request's headers are malformed")),
        }
    }

    fn encode_without_authority(&mut self, headers: Headers) -> io::Result<Bytes> {
        let stream = headers.stream_id();
        let is_last = headers.is_end_stream();
        let (mut pseudo, fields) = headers.into_parts();
        pseudo.authority = None;
        // Build a new HEADERS frame instead of reusing the received one. The old frame's flags may
        // announce padding or a priority. `h2` would keep those flags but omit the data, which
        // makes the frame invalid.
        let mut headers = Headers::new(stream, pseudo, fields);
        if is_last {
            headers.set_end_stream();
        }
        self.0.buffer(headers.into()).map_err(io::Error::other)?;
        let flushed = self.0.flush(&mut Context::from_waker(Waker::noop()))?;
        assert!(flushed.is_ready(), "memory takes every write");
        Ok(std::mem::take(self.0.get_mut().writer_mut()).into())
    }
}

fn invalid(reason: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}
