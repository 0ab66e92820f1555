//! Builds responses in gRPC and in JSON: their headers, messages and errors.
//!
//! Responses are never compressed, because one thread serves all clients.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Buf;
use hyper::body::{Frame, SizeHint};
use hyper::header::{CONTENT_TYPE, HeaderName, HeaderValue};
use hyper::{HeaderMap, StatusCode};
use serde_json::json;
use tokio::sync::mpsc;

use crate::metrics;
use crate::proto::chunked::{ChunkedProtobufEncode, ChunkedProtobufEncoder};
use crate::proto::{Json, Message};
use crate::status::{Code, Status};
use crate::wire::backlog::{ACCOUNT_BYTES_MAX, ResponseBacklogShare, ResponseChunk};

/// The length of the prefix of a gRPC message: a compression flag and the message's length.
pub(crate) const PREFIX_BYTES: usize = 5;

/// How the messages of a call are encoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WireFormat {
    Grpc,
    Json,
}

/// An HTTP response of the gateway.
pub(crate) type HttpResponse = hyper::Response<ResponseBody>;

/// One output of a stream's handler: a chunk of encoded messages, or the error that ends the
/// stream.
pub(crate) type ResponseStreamItem = Result<ResponseChunk, Status>;

impl WireFormat {
    /// Appends `message` to `to` in this format, with the length prefix for gRPC.
    pub(crate) fn encode(self, message: &(impl Message + Json), to: &mut Vec<u8>) {
        if self == Self::Json {
            return message.write_json(to);
        }
        let length = message.encoded_len();
        to.reserve(PREFIX_BYTES + length);
        to.extend(prefix(length));
        message.encode_raw(to);
    }

    /// Encodes a large message in pieces, and yields between them so that other calls can run.
    /// `length` is the message's size in protobuf.
    pub(crate) async fn encode_long(
        self,
        message: impl ChunkedProtobufEncode,
        length: usize,
    ) -> Vec<Vec<u8>> {
        let prefix = if self == Self::Grpc { prefix(length).into() } else { Vec::new() };
        ChunkedProtobufEncoder::of(message, self == Self::Json, prefix).await
    }

    /// Builds the response of a successful unary call from the chunks of its encoded message.
    pub(crate) fn answer(self, message: Vec<ResponseChunk>) -> HttpResponse {
        let rest = if self == Self::Grpc {
            ResponseBodyRemainder::Success
        } else {
            ResponseBodyRemainder::Nothing
        };
        self.response(ResponseBody { first: message.into_iter(), rest })
    }

    /// Builds the HTTP response of a streaming call. The body starts with the chunk `first`, if
    /// given, and continues with the chunks from the channel `rest`.
    pub(crate) fn stream(
        self,
        first: Option<ResponseChunk>,
        rest: mpsc::UnboundedReceiver<ResponseStreamItem>,
    ) -> HttpResponse {
        self.response(ResponseBody {
            first: Vec::from_iter(first).into_iter(),
            rest: ResponseBodyRemainder::Stream(self, rest),
        })
    }

    /// Builds the response of a call that has failed before sending any message.
    pub(crate) fn refusal(self, status: &Status) -> HttpResponse {
        if self == Self::Json {
            let text = &status.message;
            let error = json!({ "error": text, "code": status.code as u8, "message": text });
            return plain(status.code.http(), "application/json", error.to_string());
        }
        let mut response = self.response(ResponseBody {
            first: Vec::new().into_iter(),
            rest: ResponseBodyRemainder::Nothing,
        });
        response.headers_mut().extend(trailers(Some(status)));
        response
    }

    fn response(self, body: ResponseBody) -> HttpResponse {
        let kind = match self {
            Self::Grpc => const { HeaderValue::from_static("application/grpc") },
            Self::Json => const { HeaderValue::from_static("application/json") },
        };
        let mut response = HttpResponse::new(body);
        response.headers_mut().insert(CONTENT_TYPE, kind);
        response
    }
}

/// Returns the prefix of a gRPC message of `length` bytes, and adds `length` to the metric of sent
/// bytes.
fn prefix(length: usize) -> [u8; PREFIX_BYTES] {
    metrics::GRPC_SENT.add(length);
    let [a, b, c, d] = u32::try_from(length).expect("handlers limit their answers").to_be_bytes();
    [0, a, b, c, d]
}

/// Builds a plain HTTP response with the content type `kind` and the body `text`.
pub(crate) fn plain(code: StatusCode, kind: &'static str, text: String) -> HttpResponse {
    let body = ResponseBody {
        first: vec![text.into_bytes().into()].into_iter(),
        rest: ResponseBodyRemainder::Nothing,
    };
    let mut response = HttpResponse::new(body);
    *response.status_mut() = code;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}

/// Formats an error as the last line of a JSON stream.
pub(crate) fn stream_error(Status { code, message }: &Status) -> String {
    let grpc = *code as u8;
    let http = code.http();
    let error = json!({ "error": {
        "code": grpc,
        "grpc_code": grpc,
        "http_code": http.as_u16(),
        "http_status": http.canonical_reason(),
        "message": message,
    } });
    format!("{error}\n")
}

fn trailers(failure: Option<&Status>) -> HeaderMap {
    let mut trailers = HeaderMap::new();
    let code = failure.map_or(Code::Ok, |status| status.code);
    trailers.insert(const { HeaderName::from_static("grpc-status") }, (code as u16).into());
    if let Some(status) = failure {
        let escape = |byte: u8| match byte {
            b' '..=b'~' if byte != b'%' => char::from(byte).to_string(),
            _ => format!("%{byte:02X}"),
        };
        let message: String = status.message.bytes().map(escape).collect();
        trailers.insert("grpc-message", message.try_into().expect("it is visible ASCII"));
    }
    trailers
}

/// The body of an HTTP response. `first` holds the chunks that are already encoded. `rest` is what
/// follows them: nothing, the gRPC trailers, or a stream of further chunks.
#[derive(Debug)]
pub(crate) struct ResponseBody {
    first: std::vec::IntoIter<ResponseChunk>,
    rest: ResponseBodyRemainder,
}

#[derive(Debug)]
enum ResponseBodyRemainder {
    Nothing,
    /// Only the gRPC trailers that report success remain to be sent.
    Success,
    Stream(WireFormat, mpsc::UnboundedReceiver<ResponseStreamItem>),
}

impl hyper::body::Body for ResponseBody {
    type Data = ResponseChunk;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<ResponseChunk>, Infallible>>> {
        if let Some(first) = self.first.next() {
            return Poll::Ready(Some(Ok(Frame::data(first))));
        }
        let (format, failure) = match &mut self.rest {
            ResponseBodyRemainder::Nothing => return Poll::Ready(None),
            ResponseBodyRemainder::Success => (WireFormat::Grpc, None),
            ResponseBodyRemainder::Stream(format, pieces) => {
                match ready!(pieces.poll_recv(context)) {
                    Some(Ok(chunk)) => return Poll::Ready(Some(Ok(Frame::data(chunk)))),
                    Some(Err(status)) => (*format, Some(status)),
                    None => (*format, None),
                }
            }
        };
        self.rest = ResponseBodyRemainder::Nothing;
        let last = match format {
            WireFormat::Grpc => Some(Frame::trailers(trailers(failure.as_ref()))),
            WireFormat::Json => {
                failure.map(|status| Frame::data(stream_error(&status).into_bytes().into()))
            }
        };
        Poll::Ready(last.map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        self.first.as_slice().is_empty() && matches!(self.rest, ResponseBodyRemainder::Nothing)
    }

    fn size_hint(&self) -> SizeHint {
        match self.rest {
            ResponseBodyRemainder::Nothing => SizeHint::with_exact(
                self.first.as_slice().iter().map(|chunk| chunk.remaining() as u64).sum(),
            ),
            ResponseBodyRemainder::Success | ResponseBodyRemainder::Stream(..) => SizeHint::new(),
        }
    }
}

/// The queue to which the handler of a streaming call writes its responses. The queue is unbounded.
/// For backpressure, the handler must wait until its memory budget, [`ResponseSink::account`], has
/// capacity.
#[derive(Debug)]
pub(crate) struct ResponseSink {
    format: WireFormat,
    pieces: mpsc::UnboundedSender<ResponseStreamItem>,
    buffer: Vec<u8>,
    pub(crate) account: Arc<ResponseBacklogShare>,
}

impl ResponseSink {
    pub(crate) fn new(
        format: WireFormat,
        pieces: mpsc::UnboundedSender<ResponseStreamItem>,
        account: Arc<ResponseBacklogShare>,
    ) -> Self {
        Self { format, pieces, buffer: Vec::new(), account }
    }

    /// Queues a message. Short gRPC messages are buffered until [`ResponseSink::flush`].
    pub(crate) fn push(&mut self, message: &(impl Message + Json)) {
        if self.format == WireFormat::Grpc {
            self.format.encode(message, &mut self.buffer);
            if self.buffer.len() >= ACCOUNT_BYTES_MAX {
                self.flush();
            }
            return;
        }
        // Flush each JSON message separately: clients expect exactly one object in each HTTP chunk.
        self.buffer.extend_from_slice(LINE_START);
        self.format.encode(message, &mut self.buffer);
        self.buffer.extend_from_slice(LINE_END);
        self.flush();
    }

    /// Queues a message that may be long. A long one is encoded in pieces, so that other calls can
    /// run in between.
    pub(crate) async fn push_in_pieces(
        &mut self,
        message: impl Message + Json + ChunkedProtobufEncode,
    ) {
        let Some(length) = message.long_length() else { return self.push(&message) };
        self.flush();
        let pieces = Box::pin(self.format.encode_long(message, length)).await;
        let pieces =
            if self.format == WireFormat::Json { vec![json_line(pieces).await] } else { pieces };
        for piece in pieces {
            self.buffer = piece;
            self.flush();
        }
    }

    pub(crate) fn flush(&mut self) {
        if !self.buffer.is_empty() {
            self.buffer.shrink_to_fit();
            // Ignore a send error: it means that the client has disconnected, so this stream's
            // handler is about to be dropped.
            let _ = self.pieces.send(Ok(self.account.charge(std::mem::take(&mut self.buffer))));
        }
    }

    /// Sends a message, and waits until the memory budget allows the next.
    pub(crate) async fn send(&mut self, message: &(impl Message + Json)) {
        self.push(message);
        self.flush();
        self.account.capacity().await;
    }
}

/// `LINE_START` and `LINE_END` wrap each message of a JSON stream.
const LINE_START: &[u8] = br#"{"result":"#;
const LINE_END: &[u8] = b"}\n";

async fn json_line(pieces: Vec<Vec<u8>>) -> Vec<u8> {
    let mut line = LINE_START.to_vec();
    line.reserve_exact(pieces.iter().map(Vec::len).sum::<usize>() + LINE_END.len());
    for piece in pieces {
        line.extend(piece);
        tokio::task::yield_now().await;
    }
    line.extend_from_slice(LINE_END);
    line
}

impl Drop for ResponseSink {
    fn drop(&mut self) {
        self.flush();
    }
}
