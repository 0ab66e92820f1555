//! Responses in gRPC and in JSON: their headers, messages and errors.
//!
//! They are never compressed, because one thread serves all clients.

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

/// Before each message of gRPC: whether it is compressed, and its length.
pub(crate) const PREFIX_BYTES: usize = 5;

/// How the messages of a call are encoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WireFormat {
    Grpc,
    Json,
}

/// A response of HTTP.
pub(crate) type HttpResponse = hyper::Response<ResponseBody>;

/// What a stream's handler has made: messages, and perhaps an error at the end.
pub(crate) type ResponseStreamItem = Result<ResponseChunk, Status>;

impl WireFormat {
    /// Appends a message.
    pub(crate) fn encode(self, message: &(impl Message + Json), to: &mut Vec<u8>) {
        if self == Self::Json {
            return message.write_json(to);
        }
        let length = message.encoded_len();
        to.reserve(PREFIX_BYTES + length);
        to.extend(prefix(length));
        message.encode_raw(to);
    }

    /// Encodes a message that has this `long_length`, while other calls go on.
    pub(crate) async fn encode_long(
        self,
        message: impl ChunkedProtobufEncode,
        length: usize,
    ) -> Vec<Vec<u8>> {
        let prefix = if self == Self::Grpc { prefix(length).into() } else { Vec::new() };
        ChunkedProtobufEncoder::of(message, self == Self::Json, prefix).await
    }

    /// The response with the only message of a call.
    pub(crate) fn answer(self, message: Vec<ResponseChunk>) -> HttpResponse {
        let rest = if self == Self::Grpc {
            ResponseBodyRemainder::Success
        } else {
            ResponseBodyRemainder::Nothing
        };
        self.response(ResponseBody { first: message.into_iter(), rest })
    }

    /// The response with the messages of a stream.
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

    /// The response of a call that has failed without a message.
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

/// Begins a message of gRPC, and counts it.
fn prefix(length: usize) -> [u8; PREFIX_BYTES] {
    metrics::GRPC_SENT.add(length);
    let [a, b, c, d] = u32::try_from(length).expect("handlers limit their answers").to_be_bytes();
    [0, a, b, c, d]
}

/// A response that is no message.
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

/// The last line of a JSON stream that has failed.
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

/// The body of any response.
#[derive(Debug)]
pub(crate) struct ResponseBody {
    first: std::vec::IntoIter<ResponseChunk>,
    rest: ResponseBodyRemainder,
}

#[derive(Debug)]
enum ResponseBodyRemainder {
    Nothing,
    /// The trailers of gRPC.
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
                failure.map(|it| Frame::data(stream_error(&it).into_bytes().into()))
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
                self.first.as_slice().iter().map(|it| it.remaining() as u64).sum(),
            ),
            ResponseBodyRemainder::Success | ResponseBodyRemainder::Stream(..) => SizeHint::new(),
        }
    }
}

/// Where a stream's handler puts its messages. It must wait for capacity in the
/// [`ResponseSink::account`]: the queue has no limit of its own.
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

    /// Adds a message. Short ones of gRPC are collected until [`ResponseSink::flush`].
    pub(crate) fn push(&mut self, message: &(impl Message + Json)) {
        if self.format == WireFormat::Grpc {
            self.format.encode(message, &mut self.buffer);
            if self.buffer.len() >= ACCOUNT_BYTES_MAX {
                self.flush();
            }
            return;
        }
        // Clients expect exactly one object in each chunk of HTTP.
        self.buffer.extend_from_slice(LINE_START);
        self.format.encode(message, &mut self.buffer);
        self.buffer.extend_from_slice(LINE_END);
        self.flush();
    }

    /// Adds a message that may be long, and encodes it piece by piece.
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
            // If the client is gone, the handler is about to be dropped.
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

/// What stands around each message of a stream in JSON.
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
