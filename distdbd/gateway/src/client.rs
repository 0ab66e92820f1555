//! A small gRPC client for etcd. `distdb-etcd migrate` uses it, and so does the example that
//! compares the gateway with etcd.

mod dial;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use hyper::http::{HeaderMap, Request};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;

use crate::client::dial::EtcdEndpoint;
pub(crate) use crate::client::dial::TlsSettings;
use crate::proto::{AuthenticateRequest, AuthenticateResponse, Message};

/// The longest wait for a connection, and for the next bytes of a response.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(30);

/// The longest message that the client accepts. etcd sends none longer.
const MESSAGE_BYTES_MAX: usize = i32::MAX as usize;

/// The flow-control window of HTTP/2. It is large, so that a long round trip does not limit the
/// throughput.
const WINDOW_BYTES: u32 = 16 * 1024 * 1024;

/// The length of the prefix of a gRPC message: a compression flag and the message's length.
const PREFIX_BYTES: usize = 5;

/// The certificate files for TLS. If any is set, an address without a scheme means `https`.
#[derive(Debug, Clone, Default)]
pub struct TlsFiles {
    pub authority: Option<PathBuf>,
    /// The paths of the client's certificate and private key.
    pub identity: Option<(PathBuf, PathBuf)>,
}

/// The gRPC status code and message with which the server has failed a call.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct EtcdCallError {
    pub code: u32,
    pub message: String,
}

/// A gRPC client with one connection to an etcd server.
#[derive(Debug, Clone)]
pub struct Client {
    sender: SendRequest<Bytes>,
    origin: String,
    idle_timeout: Duration,
    token: Option<String>,
}

impl Client {
    /// Connects to `http://HOST:PORT` or `https://HOST:PORT`. The default port is 2379.
    pub async fn connect(url: &str, files: &TlsFiles) -> Result<Self> {
        let security = TlsSettings { files: files.clone(), ..TlsSettings::default() };
        in_time(SILENCE_MAX, Self::dial(url, &security, SILENCE_MAX)).await?
    }

    /// Connects to `url`; the caller must limit how long that takes. Later calls fail if the server
    /// is silent for `idle_timeout`.
    pub(crate) async fn dial(
        url: &str,
        security: &TlsSettings,
        idle_timeout: Duration,
    ) -> Result<Self> {
        let endpoint = EtcdEndpoint::parse(url.trim(), security)?;
        let sender = handshake(endpoint.open(security).await?).await?;
        Ok(Self { sender, origin: endpoint.origin(), token: None, idle_timeout })
    }

    /// Logs in, so that later calls carry the user's token. If the server has authentication
    /// disabled, this succeeds for any user.
    pub async fn authenticate(&mut self, name: String, password: String) -> Result<()> {
        const NOT_ENABLED: u32 = 9;
        let request = AuthenticateRequest { name, password };
        match self.unary::<AuthenticateResponse>("Auth/Authenticate", &request).await {
            Ok(response) => self.token = Some(response.token),
            Err(error)
                if error
                    .downcast_ref()
                    .is_some_and(|refusal: &EtcdCallError| refusal.code == NOT_ENABLED) => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Calls a unary method of `etcdserverpb`, such as `KV/Range`. If the server fails the call,
    /// the error is an [`EtcdCallError`].
    pub async fn unary<R: Message + Default>(
        &self,
        method: &str,
        request: &impl Message,
    ) -> Result<R> {
        let mut call = self.open(method).await?;
        call.send(request, true)?;
        let response = call.next().await?.context("the server sent no answer")?;
        call.next::<R>().await.map(|_| response)
    }

    /// Starts a call of a method of `etcdserverpb`, on which messages can be streamed both ways.
    pub async fn open(&self, method: &str) -> Result<InFlightEtcdCall> {
        let mut request = Request::post(format!("{}/etcdserverpb.{method}", self.origin))
            .header("content-type", "application/grpc")
            .header("te", "trailers");
        if let Some(token) = &self.token {
            request = request.header("token", token);
        }
        let mut sender = in_time(self.idle_timeout, self.sender.clone().ready()).await??;
        let (head, requests) = sender.send_request(request.body(())?, false)?;
        Ok(InFlightEtcdCall {
            requests,
            head,
            body: None,
            buffer: BytesMut::new(),
            idle_timeout: self.idle_timeout,
        })
    }
}

/// A gRPC call in progress, which sends requests and receives responses.
#[derive(Debug)]
pub struct InFlightEtcdCall {
    requests: SendStream<Bytes>,
    head: ResponseFuture,
    /// The response body; `None` until the response headers have arrived.
    body: Option<RecvStream>,
    buffer: BytesMut,
    idle_timeout: Duration,
}

impl InFlightEtcdCall {
    /// Sends a request message. `is_last` closes the client's side of the stream.
    pub fn send(&mut self, message: &impl Message, is_last: bool) -> Result<()> {
        let mut bytes = BytesMut::with_capacity(PREFIX_BYTES + message.encoded_len());
        bytes.put_u8(0);
        bytes.put_u32(message.encoded_len().try_into()?);
        message.encode(&mut bytes)?;
        Ok(self.requests.send_data(bytes.freeze(), is_last)?)
    }

    /// Waits for the next response message. Returns `None` once the call has ended successfully.
    pub async fn next<R: Message + Default>(&mut self) -> Result<Option<R>> {
        let body = match &mut self.body {
            Some(body) => body,
            None => {
                let (head, body) = in_time(self.idle_timeout, &mut self.head).await??.into_parts();
                ensure!(head.status.is_success(), "the server answered with HTTP {}", head.status);
                if head.headers.contains_key("grpc-status") {
                    return outcome(&head.headers).map(|()| None);
                }
                self.body.insert(body)
            }
        };
        loop {
            if let Some(mut prefix) = self.buffer.get(1..PREFIX_BYTES) {
                let length = prefix.get_u32() as usize;
                ensure!(length <= MESSAGE_BYTES_MAX, "the server sent a message of {length} bytes");
                if self.buffer.len() >= PREFIX_BYTES + length {
                    self.buffer.advance(PREFIX_BYTES);
                    return Ok(Some(R::decode(self.buffer.split_to(length).freeze())?));
                }
            }
            let Some(data) = in_time(self.idle_timeout, body.data()).await?.transpose()? else {
                return outcome(
                    &in_time(self.idle_timeout, body.trailers()).await??.unwrap_or_default(),
                )
                .map(|()| None);
            };
            body.flow_control().release_capacity(data.len())?;
            self.buffer.put(data);
        }
    }
}

fn outcome(trailers: &HeaderMap) -> Result<()> {
    let text = |name| trailers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    match text("grpc-status").parse().context("the answer is not gRPC")? {
        0 => Ok(()),
        code => {
            Err(EtcdCallError { code, message: text("grpc-message").replace("%20", " ") }.into())
        }
    }
}

async fn in_time<T>(idle_timeout: Duration, future: impl Future<Output = T>) -> Result<T> {
    let late = |_| anyhow!("no answer within {} s", idle_timeout.as_secs());
    timeout(idle_timeout, future).await.map_err(late)
}

async fn handshake(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
) -> Result<SendRequest<Bytes>> {
    let mut builder = h2::client::Builder::new();
    builder.initial_window_size(WINDOW_BYTES).initial_connection_window_size(WINDOW_BYTES);
    let (sender, connection) = builder.handshake(stream).await?;
    tokio::spawn(connection); // If the connection fails, its calls report the error.
    Ok(sender)
}
