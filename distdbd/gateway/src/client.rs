//! A small gRPC client of etcd, for `migrate` and for the comparison with etcd.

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

/// The longest wait for a connection, and for the next bytes of an answer.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(30);

/// etcd's own limit for what it sends.
const MESSAGE_BYTES_MAX: usize = i32::MAX as usize;

/// So that a long round trip does not limit the rate.
const WINDOW_BYTES: u32 = 16 * 1024 * 1024;

/// A flag and a length stand before each message.
const PREFIX_BYTES: usize = 5;

/// The files for TLS. With any of them, an address without a scheme means `https`.
#[derive(Debug, Clone, Default)]
pub struct TlsFiles {
    pub authority: Option<PathBuf>,
    /// The client's certificate and key.
    pub identity: Option<(PathBuf, PathBuf)>,
}

/// A call that the server has failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct EtcdCallError {
    pub code: u32,
    pub message: String,
}

/// One connection.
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

    /// Connects without a time limit. Calls fail if the server is silent for `idle_timeout`.
    pub(crate) async fn dial(
        url: &str,
        security: &TlsSettings,
        idle_timeout: Duration,
    ) -> Result<Self> {
        let endpoint = EtcdEndpoint::parse(url.trim(), security)?;
        let sender = handshake(endpoint.open(security).await?).await?;
        Ok(Self { sender, origin: endpoint.origin(), token: None, idle_timeout })
    }

    /// Logs in. A server without authentication accepts any user.
    pub async fn authenticate(&mut self, name: String, password: String) -> Result<()> {
        const NOT_ENABLED: u32 = 9;
        let request = AuthenticateRequest { name, password };
        match self.unary::<AuthenticateResponse>("Auth/Authenticate", &request).await {
            Ok(response) => self.token = Some(response.token),
            Err(error)
                if error
                    .downcast_ref()
                    .is_some_and(|it: &EtcdCallError| it.code == NOT_ENABLED) => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Calls a method of `etcdserverpb`, such as `KV/Range`. The error may be a [`EtcdCallError`].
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

    /// Begins a call with streams.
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

/// A call that is under way.
#[derive(Debug)]
pub struct InFlightEtcdCall {
    requests: SendStream<Bytes>,
    head: ResponseFuture,
    /// `None` until the head has come.
    body: Option<RecvStream>,
    buffer: BytesMut,
    idle_timeout: Duration,
}

impl InFlightEtcdCall {
    /// Sends a message.
    pub fn send(&mut self, message: &impl Message, is_last: bool) -> Result<()> {
        let mut bytes = BytesMut::with_capacity(PREFIX_BYTES + message.encoded_len());
        bytes.put_u8(0);
        bytes.put_u32(message.encoded_len().try_into()?);
        message.encode(&mut bytes)?;
        Ok(self.requests.send_data(bytes.freeze(), is_last)?)
    }

    /// The next message; `None` once the call has succeeded.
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
    tokio::spawn(connection); // Its error reaches the calls.
    Ok(sender)
}
