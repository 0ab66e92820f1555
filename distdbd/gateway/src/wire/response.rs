//! Responses in gRPC and in JSON: their headers, messages and errors.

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
use crate::proto::chunked::{Pieces, Split};
use crate::proto::{Json, Message};
use crate::status::{Code, Status};
use crate::wire::backlog::{ACCOUNT_BYTES_MAX, Account, Chunk};

/// Before each message of gRPC: whether it is compressed, and its length.
pub(crate) const PREFIX_BYTES: usize = 5;

/// How the messages of a call are encoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    Grpc,
    Json,
}

/// A response of HTTP.
pub(crate) type Response = hyper::Response<Body>;

/// What a stream's handler has made: messages, and perhaps an error at the end.
pub(crate) type Piece = Result<Chunk, Status>;

impl Format {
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
    pub(crate) async fn encode_long(self, message: impl Split, length: usize) -> Vec<Vec<u8>> {
        let prefix = if self == Self::Grpc { prefix(length).into() } else { Vec::new() };
        Pieces::of(message, self == Self::Json, prefix).await
    }

    /// The response with the only message of a call.
    pub(crate) fn answer(self, message: Vec<Chunk>) -> Response {
        let rest = if self == Self::Grpc { Rest::Success } else { Rest::Nothing };
        self.response(Body { first: message.into_iter(), rest })
    }

    /// The response with the messages of a stream.
    pub(crate) fn stream(
        self,
        first: Option<Chunk>,
        rest: mpsc::UnboundedReceiver<Piece>,
    ) -> Response {
        self.response(Body {
            first: Vec::from_iter(first).into_iter(),
            rest: Rest::Stream(self, rest),
        })
    }

    /// The response of a call that has failed without a message.
    pub(crate) fn refusal(self, status: &Status) -> Response {
        if self == Self::Json {
            let text = &status.message;
            let error = json!({ "error": text, "code": status.code as u8, "message": text });
            return plain(status.code.http(), "application/json", error.to_string());
        }
        let mut response =
            self.response(Body { first: Vec::new().into_iter(), rest: Rest::Nothing });
        response.headers_mut().extend(trailers(Some(status)));
        response
    }

    fn response(self, body: Body) -> Response {
        let kind = match self {
            Self::Grpc => const { HeaderValue::from_static("application/grpc") },
            Self::Json => const { HeaderValue::from_static("application/json") },
        };
        let mut response = Response::new(body);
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
pub(crate) fn plain(code: StatusCode, kind: &'static str, text: String) -> Response {
    let body = Body { first: vec![text.into_bytes().into()].into_iter(), rest: Rest::Nothing };
    let mut response = Response::new(body);
    *response.status_mut() = code;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}

/// The last line of a JSON stream that has failed.
pub(crate) fn stream_error(Status { code, message }: &Status) -> String {
    let (grpc, http) = (*code as u8, code.http());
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
pub(crate) struct Body {
    first: std::vec::IntoIter<Chunk>,
    rest: Rest,
}

#[derive(Debug)]
enum Rest {
    Nothing,
    /// The trailers of gRPC.
    Success,
    Stream(Format, mpsc::UnboundedReceiver<Piece>),
}

impl hyper::body::Body for Body {
    type Data = Chunk;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Chunk>, Infallible>>> {
        if let Some(first) = self.first.next() {
            return Poll::Ready(Some(Ok(Frame::data(first))));
        }
        let (format, failure) = match &mut self.rest {
            Rest::Nothing => return Poll::Ready(None),
            Rest::Success => (Format::Grpc, None),
            Rest::Stream(format, pieces) => match ready!(pieces.poll_recv(context)) {
                Some(Ok(chunk)) => return Poll::Ready(Some(Ok(Frame::data(chunk)))),
                Some(Err(status)) => (*format, Some(status)),
                None => (*format, None),
            },
        };
        self.rest = Rest::Nothing;
        let last = match format {
            Format::Grpc => Some(Frame::trailers(trailers(failure.as_ref()))),
            Format::Json => failure.map(|it| Frame::data(stream_error(&it).into_bytes().into())),
        };
        Poll::Ready(last.map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        self.first.as_slice().is_empty() && matches!(self.rest, Rest::Nothing)
    }

    fn size_hint(&self) -> SizeHint {
        match self.rest {
            Rest::Nothing => SizeHint::with_exact(
                self.first.as_slice().iter().map(|it| it.remaining() as u64).sum(),
            ),
            Rest::Success | Rest::Stream(..) => SizeHint::new(),
        }
    }
}

/// Where a stream's handler puts its messages. It must wait for capacity in the [`Sink::account`]:
/// the queue has no limit of its own.
#[derive(Debug)]
pub(crate) struct Sink {
    format: Format,
    pieces: mpsc::UnboundedSender<Piece>,
    buffer: Vec<u8>,
    pub(crate) account: Arc<Account>,
}

impl Sink {
    pub(crate) fn new(
        format: Format,
        pieces: mpsc::UnboundedSender<Piece>,
        account: Arc<Account>,
    ) -> Self {
        Self { format, pieces, buffer: Vec::new(), account }
    }

    /// Adds a message. Short ones of gRPC are collected until [`Sink::flush`].
    pub(crate) fn push(&mut self, message: &(impl Message + Json)) {
        if self.format == Format::Grpc {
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

    /// The same for a message that may be long.
    pub(crate) async fn push_in_pieces(&mut self, message: impl Message + Json + Split) {
        let Some(length) = message.long_length() else { return self.push(&message) };
        self.flush();
        let pieces = Box::pin(self.format.encode_long(message, length)).await;
        let pieces =
            if self.format == Format::Json { vec![json_line(pieces).await] } else { pieces };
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

impl Drop for Sink {
    fn drop(&mut self) {
        self.flush();
    }
}
