//! The gateway's HTTP server: accepts connections, and handles TLS, HTTP/1 and HTTP/2.
//!
//! [`methods`] routes a request, and [`call`] runs its handler. [`probes`] answers plain GET
//! requests, such as health checks.

mod call;
mod header_timeout;
mod http2_repair;
mod identity;
mod methods;
mod probes;
mod scrape;
mod transport;

use std::convert::Infallible;
use std::error::Error;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use distdb_client::tokio::Client;
use hyper::Version;
use hyper::body::Incoming;
use hyper::header::{CONNECTION, HeaderValue};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::log_throttle::ThrottledWarning;
use crate::metrics;
use crate::node::NodeHandle;
use crate::node::caller::ClientIdentity;
use crate::server::header_timeout::HeaderTimeoutStream;
use crate::server::http2_repair::Http2RepairStream;
use crate::server::identity::VerifiedTokenCache;
use crate::server::transport::ClientTransport;
use crate::tls::ReloadingTls;
use crate::wire::backlog::UnsentResponseBacklog;
use crate::wire::read_budget::ReadMemoryBudget;
use crate::wire::response::HttpResponse;

/// The most client connections. The limit is lower if the process may not open enough files.
const CONNECTIONS_MAX: usize = 16_384;

/// The file descriptors that are reserved for everything other than client connections.
const RESERVED_FILES: u64 = 64;

/// The most concurrent calls and streams. The limit applies to each connection, and to the whole
/// gateway.
const CALLS_MAX: u16 = 16_384;

/// The HTTP/2 window of a stream: a client must wait once it has sent this many bytes that the
/// gateway has not read.
const STREAM_WINDOW_BYTES: u32 = 512 * 1024;

/// The HTTP/2 flow-control window of a whole connection.
///
/// It is this large because `h2` closes a connection that has more than one small unread frame per
/// 512 bytes of this window, or about 262,000. A stream's own window is full sooner, after 35,000
/// lease renewals or 105,000 empty messages. So a burst of small messages merely makes the client
/// wait.
const CONNECTION_WINDOW_BYTES: u32 = 256 * STREAM_WINDOW_BYTES;

/// The memory limit for the unsent messages of all streaming calls. Above it, streams produce no
/// further messages, and clients that don't read are disconnected.
const STREAM_BYTES_MAX: usize = 128 * 1024 * 1024;
const STREAM_STALL_TIMEOUT: Duration = Duration::from_secs(1);

/// The memory limit for the unsent parts of large responses to unary calls and of RangeStream.
/// Above it, clients that don't read their responses are disconnected.
const ANSWER_BYTES_MAX: usize = 256 * 1024 * 1024;
const ANSWER_STALL_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a client may take to send the headers of one request, as in etcd.
const HEADER_TIME_MAX: Duration = Duration::from_mins(5);

/// After the gateway has closed its port, an idle HTTP/1 connection stays open this long for one
/// last request. HTTP/1 has no GOAWAY, so closing at once could cut off a request that is already
/// on its way. The response to that request closes the connection.
const LAST_REQUEST_TIME_MAX: Duration = Duration::from_millis(500);

/// TCP keepalive detects within two minutes that the machine of an idle client, such as a watcher,
/// is gone.
const KEEPALIVE: TcpKeepalive =
    TcpKeepalive::new().with_time(Duration::from_secs(30)).with_interval(Duration::from_secs(10));

/// The delay after `accept` has failed. Without it, the loop would spin while file descriptors or
/// memory are exhausted.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The most connections to the port of `--metrics`. Each may last for `PROBE_TIME_MAX`.
const PROBES_MAX: usize = 32;
const PROBE_TIME_MAX: Duration = Duration::from_secs(10);

static REFUSED: ThrottledWarning = ThrottledWarning::new("refusing a connection");
static HANDSHAKE_FAILED: ThrottledWarning = ThrottledWarning::new("a TLS handshake has failed");
static CLOSED: ThrottledWarning = ThrottledWarning::new("closing a connection");

/// The state that all client connections share. It outlives restarts of the daemon.
pub(crate) struct SharedServerState {
    http: Builder<TokioExecutor>,
    tls: Option<Arc<ReloadingTls>>,
    connections_max: usize,
    tokens: VerifiedTokenCache,
    streams: Arc<UnsentResponseBacklog>,
    answers: Arc<UnsentResponseBacklog>,
}

/// The state of one client connection, which all calls on that connection share.
struct ClientConnection {
    server: Arc<SharedServerState>,
    node: Arc<NodeHandle>,
    client: SocketAddr,
    /// The etcd user that the client's TLS certificate names, if it has presented one.
    certified: OnceLock<Arc<ClientIdentity>>,
    /// Cancelling this token closes the connection at once, to free responses that the client does
    /// not read.
    evicted: Arc<CancellationToken>,
    /// Notified on each HTTP/2 request, so that the shutdown code can tell which protocol the
    /// connection uses. An HTTP/2 connection gets a GOAWAY at once. An HTTP/1 connection stays open
    /// briefly for a last request.
    uses_http2: Notify,
}

impl SharedServerState {
    /// Builds the server's state. `files_max` is the process's limit of open files, which bounds
    /// the number of connections.
    pub(crate) fn new(tls: Option<Arc<ReloadingTls>>, files_max: u64) -> Self {
        let mut http = Builder::new(TokioExecutor::new());
        // Use `writev`, so that hyper holds our buffers until they are sent. Otherwise it would
        // copy the responses, and the copies would escape the memory limit for unsent responses.
        http.http1().writev(true).max_buf_size(64 * 1024);
        http.http2()
            .auto_date_header(false)
            .max_concurrent_streams(u32::from(CALLS_MAX))
            .max_pending_accept_reset_streams(usize::from(CALLS_MAX))
            .max_send_buf_size(64 * 1024)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES);
        // Budget two file descriptors per client: its own connection, and the connection to the
        // daemon that it needs while it waits for a lock.
        let pairs = usize::try_from(files_max.saturating_sub(RESERVED_FILES) / 2);
        Self {
            http,
            tls,
            tokens: VerifiedTokenCache::default(),
            connections_max: pairs.map_or(CONNECTIONS_MAX, |pairs| pairs.min(CONNECTIONS_MAX)),
            streams: UnsentResponseBacklog::spawn(
                &metrics::STREAM_BYTES,
                STREAM_BYTES_MAX,
                STREAM_STALL_TIMEOUT,
            ),
            answers: UnsentResponseBacklog::spawn(
                &metrics::ANSWER_BYTES,
                ANSWER_BYTES_MAX,
                ANSWER_STALL_TIMEOUT,
            ),
        }
    }

    /// Creates the memory budget for range reads that span several pages. It is linked to this
    /// server's count of unsent response bytes, so that those reads also pause while clients are
    /// slow to read.
    pub(crate) fn read_budget(&self) -> ReadMemoryBudget {
        ReadMemoryBudget::new(Arc::clone(&self.answers))
    }

    /// Accepts clients forever, and serves each in a new task in `connections`.
    pub(crate) async fn accept(
        self: &Arc<Self>,
        listener: &TcpListener,
        node: &Arc<NodeHandle>,
        connections: &mut JoinSet<()>,
    ) -> Infallible {
        loop {
            self.admit(next_client(listener).await, node, connections);
        }
    }

    /// Closes the port. Clients in the kernel's accept queue are still served, because they may
    /// already have sent a request.
    pub(crate) fn close(
        self: &Arc<Self>,
        listener: TcpListener,
        node: &Arc<NodeHandle>,
        connections: &mut JoinSet<()>,
    ) {
        let Ok(listener) = listener.into_std() else { return };
        let queued = std::iter::from_fn(move || listener.accept().ok());
        for (stream, client) in queued.take(self.connections_max).collect::<Vec<_>>() {
            if let Ok(stream) = stream.set_nonblocking(true).and_then(|()| stream.try_into()) {
                self.admit((stream, client), node, connections);
            }
        }
    }

    fn admit(
        self: &Arc<Self>,
        (stream, client): (TcpStream, SocketAddr),
        node: &Arc<NodeHandle>,
        connections: &mut JoinSet<()>,
    ) {
        while connections.try_join_next().is_some() {}
        let Some(counted) = metrics::CONNECTIONS.hold(1, self.connections_max) else {
            metrics::REFUSED.add(1);
            let max = self.connections_max;
            let advice =
                if max < CONNECTIONS_MAX { "; raise LimitNOFILE or ulimit -n" } else { "" };
            return REFUSED.log(client, format_args!("the limit of {max} is reached{advice}"));
        };
        let server = Arc::clone(self);
        let node = Arc::clone(node);
        let connection = ClientConnection {
            server,
            node,
            client,
            certified: OnceLock::new(),
            evicted: Arc::default(),
            uses_http2: Notify::new(),
        };
        connections.spawn(async move {
            Arc::new(connection).serve(stream, client).await;
            drop(counted);
        });
    }

    async fn secure(
        &self,
        stream: TcpStream,
        client: SocketAddr,
        certified: &OnceLock<Arc<ClientIdentity>>,
    ) -> io::Result<ClientTransport> {
        stream.set_nodelay(true)?;
        SockRef::from(&stream).set_tcp_keepalive(&KEEPALIVE)?;
        let Some(tls) = &self.tls else { return Ok(ClientTransport::new(stream)) };
        let stream = tls.accept(stream, client).await?;
        if let Some(identity) = identity::of_certificate(stream.get_ref().1) {
            certified.get_or_init(|| identity);
        }
        Ok(ClientTransport::new(stream))
    }
}

impl ClientConnection {
    async fn serve(self: Arc<Self>, stream: TcpStream, client: SocketAddr) {
        let transport = match self.server.secure(stream, client, &self.certified).await {
            Ok(transport) => transport,
            Err(error) => return report_handshake(client, &error),
        };
        let service = service_fn(|request| self.respond(request));
        let input = HeaderTimeoutStream::new(transport.clone(), HEADER_TIME_MAX);
        let io = TokioIo::new(tokio::io::join(Http2RepairStream::new(input), transport.clone()));
        let mut http = pin!(self.server.http.serve_connection(io, service));
        let outcome = tokio::select! {
            biased;
            outcome = poll_fn(|task| transport.poll_then_flush(http.as_mut(), task)) => outcome,
            () = self.evicted.cancelled() => {
                metrics::EVICTED.add(1);
                return tracing::warn!(%client, "disconnecting a client that does not read");
            }
            () = self.shutdown_due() => {
                http.as_mut().graceful_shutdown();
                poll_fn(|task| transport.poll_then_flush(http.as_mut(), task)).await
            }
        };
        if let Err(error) = outcome {
            report_end(client, &*error);
            // Flush the buffered output: after an error, hyper skips the shutdown that would do so.
            let _ = timeout(ANSWER_STALL_TIMEOUT, transport.flushed()).await;
        }
    }

    fn respond(
        self: &Arc<Self>,
        request: hyper::Request<Incoming>,
    ) -> impl Future<Output = Result<HttpResponse, Infallible>> + use<> {
        let is_http2 = request.version() == Version::HTTP_2;
        if is_http2 {
            self.uses_http2.notify_one();
        }
        let responding = methods::route(self, request);
        let node = Arc::clone(&self.node);
        async move {
            let mut response = responding.await?;
            if !is_http2 && node.stopping.is_cancelled() {
                response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            }
            Ok(response)
        }
    }

    /// Waits until this connection should begin its graceful shutdown. An HTTP/2 connection does so
    /// when the gateway closes its port. An HTTP/1 connection waits `LAST_REQUEST_TIME_MAX` longer,
    /// in case a request is on its way.
    async fn shutdown_due(&self) {
        self.node.stopping.cancelled().await;
        let _ = timeout(LAST_REQUEST_TIME_MAX, self.uses_http2.notified()).await;
    }
}

fn report_handshake(client: SocketAddr, error: &io::Error) {
    // Don't report a client that just disconnected: the health checks of load balancers do that.
    if !is_disconnect(error) {
        metrics::HANDSHAKES_FAILED.add(1);
        HANDSHAKE_FAILED.log(client, error);
    }
}

fn report_end(client: SocketAddr, error: &(dyn Error + 'static)) {
    let causes = || std::iter::successors(Some(error), |error| (*error).source());
    let reason = causes().map(ToString::to_string).collect::<Vec<_>>().join(": ");
    if causes().any(is_disconnect) {
        tracing::debug!(%client, reason, "a client has left");
    } else {
        CLOSED.log(client, reason);
    }
}

/// Whether an error means only that the client has closed or reset the connection.
fn is_disconnect(error: &(dyn Error + 'static)) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, Interrupted, NotConnected, UnexpectedEof};
    let kind = error.downcast_ref().map(io::Error::kind);
    matches!(kind, Some(BrokenPipe | ConnectionReset | Interrupted | NotConnected | UnexpectedEof))
        || error.downcast_ref().is_some_and(hyper::Error::is_incomplete_message)
        || error.downcast_ref().is_some_and(h2::Error::is_remote)
}

async fn next_client(listener: &TcpListener) -> (TcpStream, SocketAddr) {
    let mut is_reported = false;
    loop {
        match listener.accept().await {
            Ok(accepted) => return accepted,
            Err(_) if is_reported => {}
            Err(error) => tracing::warn!(%error, "can't accept a connection"),
        }
        is_reported = true;
        sleep(ACCEPT_PAUSE).await;
    }
}

/// Serves metrics and health probes on the port of `--metrics`, which stays open even while the
/// daemon is down.
pub(crate) async fn serve_probes(
    listener: TcpListener,
    daemon: Client,
    node: watch::Receiver<Option<Arc<NodeHandle>>>,
) {
    let mut connections = JoinSet::new();
    loop {
        let (stream, client) = next_client(&listener).await;
        while connections.try_join_next().is_some() {}
        if connections.len() >= PROBES_MAX {
            REFUSED.log(client, format_args!("--metrics serves {PROBES_MAX} at a time"));
            continue;
        }
        let daemon = daemon.clone();
        let node = node.clone();
        let service = service_fn(move |request: hyper::Request<_>| {
            probes::answer(daemon.clone(), node.borrow().clone(), request.into_parts().0)
        });
        let mut http = hyper::server::conn::http1::Builder::new();
        let connection = http.keep_alive(false).serve_connection(TokioIo::new(stream), service);
        connections.spawn(timeout(PROBE_TIME_MAX, connection));
    }
}
