//! Reads the request messages of a call from its HTTP body.
//!
//! Messages that have arrived but are not read yet have no shared memory budget. Only the HTTP/2
//! windows in `server.rs` limit them, for each stream and each connection. A short unread message
//! takes about 300 bytes.

use std::any::TypeId;
use std::future::poll_fn;
use std::io::Read;
use std::pin::Pin;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use flate2::bufread::MultiGzDecoder;
use hyper::body::{Body, Incoming};
use tokio::time::timeout;

use crate::metrics::{self, GaugeIncrementGuard};
use crate::proto::TxnRequest;
use crate::proto::{Json, Message};
use crate::status::{Code, Status};
use crate::wire::response::{PREFIX_BYTES, WireFormat};
use crate::wire::txn_size::{self, JSON_OBJECTS_MAX, JSON_VALUES_MAX};

/// The size limit of a gRPC request, as in etcd. It is a little above the size limit of a write. So
/// a write that is slightly too large still reaches its handler, which returns a clearer error.
const MESSAGE_BYTES_MAX: usize = 2 * 1024 * 1024;

/// The longest request in JSON. It leaves room for base64 and white space.
const JSON_BYTES_MAX: usize = 2 * MESSAGE_BYTES_MAX;

/// Requests up to this size are exempt from the gateway's memory budget. Larger ones share
/// [`LONG_BYTES_MAX`], and each holds its part from its arrival until it is answered.
const SHORT_BYTES_MAX: usize = 8 * 1024;
const LONG_BYTES_MAX: usize = 256 * 1024 * 1024;

/// How long a client may take to send the single request message of a call.
const ARRIVAL_TIME_MAX: Duration = Duration::from_secs(60);

/// Before answering a JSON request, the gateway discards any unread rest of its body for at most
/// this long. An HTTP/1.1 client sees an error response only after it has sent its whole body.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(1);

/// Reads and decodes the messages that a client sends in one call.
#[derive(Debug)]
pub(crate) struct RequestReader {
    body: Incoming,
    format: WireFormat,
    buffer: BytesMut,
    json_end_finder: JsonObjectEndFinder,
    held: Vec<GaugeIncrementGuard>,
    /// Reserves memory for the decompressed copy of the last request, in the gateway's budget for
    /// large requests. `None` if that request was small or not compressed.
    expanded: Option<GaugeIncrementGuard>,
}

impl RequestReader {
    pub(crate) fn new(body: Incoming, format: WireFormat) -> Self {
        Self {
            body,
            format,
            buffer: BytesMut::default(),
            json_end_finder: JsonObjectEndFinder::default(),
            held: Vec::new(),
            expanded: None,
        }
    }

    /// Reads the single request message of a call whose requests are not streamed. In JSON, an
    /// empty body counts as an empty message.
    pub(crate) async fn only<M: Message + Json + Default + 'static>(
        &mut self,
    ) -> Result<M, Status> {
        let late = || Status::own(Code::DeadlineExceeded, "the request is arriving too slowly");
        let read = timeout(ARRIVAL_TIME_MAX, self.next_bytes()).await.map_err(|_| late())?;
        if self.format == WireFormat::Json && !self.body.is_end_stream() {
            let drain = async { while let Ok(Some(_)) = self.receive().await {} };
            let _ = timeout(DRAIN_TIME_MAX, drain).await;
        }
        match (read?, self.format) {
            (Some(bytes), format) => decode(bytes, format),
            (None, WireFormat::Json) => Ok(M::default()),
            (None, WireFormat::Grpc) => {
                Err(Status::new(Code::Internal, "grpc: no request message"))
            }
        }
    }

    /// Reads the next request of a stream, or returns `None` after the last. This is cancel safe.
    pub(crate) async fn next<M: Message + Json + Default + 'static>(
        &mut self,
    ) -> Result<Option<M>, Status> {
        let bytes = self.next_bytes().await?;
        self.expanded = None;
        if !self.held.is_empty() && self.buffer.len() <= SHORT_BYTES_MAX {
            self.buffer = self.buffer[..].into();
            self.held = Vec::new();
        }
        bytes.map(|bytes| decode(bytes, self.format)).transpose()
    }

    async fn next_bytes(&mut self) -> Result<Option<Bytes>, Status> {
        loop {
            let message = match self.format {
                WireFormat::Grpc => match split_frame(&mut self.buffer)? {
                    Some(GrpcFrame::Plain(message)) => Some(message),
                    Some(GrpcFrame::Compressed(message)) => Some(self.decompress(&message)?),
                    None => None,
                },
                WireFormat::Json => self.json_end_finder.split(&mut self.buffer)?,
            };
            if message.is_some() {
                return Ok(message);
            }
            let Some(data) = self.receive().await? else {
                let cut = || Status::new(Code::InvalidArgument, "unexpected EOF");
                return self.buffer.is_empty().then_some(None).ok_or_else(cut);
            };
            if self.buffer.len() + data.len() > SHORT_BYTES_MAX {
                self.held.push(hold(data.len())?);
            }
            self.buffer.extend_from_slice(&data);
        }
    }

    /// Decompresses a gRPC message. As in etcd, only gzip is supported. The size limits apply to
    /// the decompressed message.
    fn decompress(&mut self, compressed: &[u8]) -> Result<Bytes, Status> {
        let decoder = MultiGzDecoder::new(compressed);
        let mut message = Vec::new();
        if decoder.header().is_none() {
            return Err(Status::own(Code::Unimplemented, "only gzip compression is supported"));
        }
        decoder.take(MESSAGE_BYTES_MAX as u64 + 1).read_to_end(&mut message).map_err(|error| {
            Status::own(Code::Internal, format!("can't decompress the request: {error}"))
        })?;
        check_length(message.len(), MESSAGE_BYTES_MAX)?;
        if message.len() > SHORT_BYTES_MAX {
            self.expanded = Some(hold(message.capacity())?);
        }
        Ok(message.into())
    }

    async fn receive(&mut self) -> Result<Option<Bytes>, Status> {
        let frame = poll_fn(|context| Pin::new(&mut self.body).poll_frame(context)).await;
        let frame =
            frame.transpose().map_err(|error| Status::new(Code::Canceled, error.to_string()))?;
        Ok(frame.and_then(|frame| frame.into_data().ok()))
    }
}

fn decode<M: Message + Json + Default + 'static>(
    bytes: Bytes,
    format: WireFormat,
) -> Result<M, Status> {
    if format == WireFormat::Grpc {
        if TypeId::of::<M>() == TypeId::of::<TxnRequest>() && txn_size::is_excessive(&bytes) {
            return Err(Status::TOO_MANY_OPS);
        }
        let wrong = |error| format!("grpc: error unmarshalling request: {error}");
        return M::decode(bytes).map_err(|error| Status::new(Code::Internal, wrong(error)));
    }
    let value = serde_json::from_slice(&bytes).map_err(|error| error.to_string());
    let message = value.and_then(|value| M::from_json(&value));
    let message = message.map_err(|error| Status::new(Code::InvalidArgument, error))?;
    check_length(message.encoded_len(), MESSAGE_BYTES_MAX).map(|()| message)
}

fn check_length(length: usize, max: usize) -> Result<(), Status> {
    if length <= max {
        return Ok(());
    }
    let message = format!("grpc: received message larger than max ({length} vs. {max})");
    Err(Status::new(Code::ResourceExhausted, message))
}

fn hold(bytes: usize) -> Result<GaugeIncrementGuard, Status> {
    metrics::REQUEST_BYTES.hold(bytes, LONG_BYTES_MAX).ok_or(Status::TOO_MANY_REQUESTS)
}

/// The bytes of one gRPC message, without its prefix.
#[derive(Debug, PartialEq, Eq)]
enum GrpcFrame {
    Plain(Bytes),
    Compressed(Bytes),
}

/// Removes the first gRPC message from `buffer`. Returns `None` if it has not completely arrived.
fn split_frame(buffer: &mut BytesMut) -> Result<Option<GrpcFrame>, Status> {
    let Some(&[is_compressed, a, b, c, d]) = buffer.first_chunk() else { return Ok(None) };
    let length = u32::from_be_bytes([a, b, c, d]) as usize;
    check_length(length, MESSAGE_BYTES_MAX)?;
    if buffer.len() < PREFIX_BYTES + length {
        return Ok(None);
    }
    metrics::GRPC_RECEIVED.add(length);
    buffer.advance(PREFIX_BYTES);
    let frame = if is_compressed == 0 { GrpcFrame::Plain } else { GrpcFrame::Compressed };
    Ok(Some(frame(buffer.split_to(length).freeze())))
}

/// Finds the end of a JSON object that arrives in pieces. It looks at each byte once.
#[derive(Debug, Default)]
struct JsonObjectEndFinder {
    seen: usize,
    depth: usize,
    objects: usize,
    commas: usize,
    is_in_string: bool,
    is_escaped: bool,
}

impl JsonObjectEndFinder {
    /// Removes the first JSON object from `buffer`. Returns `None` if it has not completely
    /// arrived.
    fn split(&mut self, buffer: &mut BytesMut) -> Result<Option<Bytes>, Status> {
        if self.seen == 0 {
            buffer.advance(buffer.len() - buffer.trim_ascii_start().len());
            if buffer.first().is_some_and(|first| *first != b'{') {
                return Err(Status::new(Code::InvalidArgument, "expected a JSON object"));
            }
        }
        let is_complete = buffer[self.seen..].iter().any(|byte| self.is_last(*byte));
        check_length(self.seen, JSON_BYTES_MAX)?;
        if self.objects > JSON_OBJECTS_MAX || self.commas > JSON_VALUES_MAX {
            return Err(Status::TOO_MANY_OPS);
        }
        Ok(is_complete.then(|| buffer.split_to(std::mem::take(self).seen).freeze()))
    }

    fn is_last(&mut self, byte: u8) -> bool {
        self.seen += 1;
        match byte {
            _ if self.is_escaped => self.is_escaped = false,
            b'"' => self.is_in_string = !self.is_in_string,
            _ if self.is_in_string => self.is_escaped = byte == b'\\',
            b'{' => {
                self.depth += 1;
                self.objects += 1;
            }
            b'[' => self.objects += 1,
            b',' => self.commas += 1,
            b'}' => self.depth -= 1,
            _ => {}
        }
        self.depth == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objects_are_found_however_they_arrive() {
        let mut json_end_finder = JsonObjectEndFinder::default();
        let mut buffer = BytesMut::new();
        let mut found = Vec::new();
        for byte in br#" {"a":{"b":"}\"\\"}} {} "# {
            buffer.extend([byte]);
            found.extend(json_end_finder.split(&mut buffer).expect("it is JSON"));
        }
        assert_eq!(found, [r#"{"a":{"b":"}\"\\"}}"#, "{}"]);
        assert!(buffer.is_empty());
    }

    #[test]
    fn a_long_message_is_refused_by_its_prefix() {
        assert_eq!(split_frame(&mut BytesMut::from(&[0, 0, 0x20, 0, 0][..])), Ok(None));
        let refused = split_frame(&mut BytesMut::from(&[0, 0, 0x20, 0, 1][..]));
        assert_eq!(refused.map_err(|status| status.code), Err(Code::ResourceExhausted));
    }
}
