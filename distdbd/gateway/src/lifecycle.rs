//! The gateway's main loop. It keeps the client port open while the daemon is serving, and closed
//! at all other times.

use std::io;
use std::net::SocketAddr;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow};
use distdb_client::Config;
use distdb_client::tokio::Client;
use distdb_protocol::client::{Error, ErrorKind};
use distdb_protocol::modes::Mode;
use distdb_protocol::ops::failure::ErrorCode;
use distdb_protocol::ops::status::Status;
use distdb_service::server::{ShutdownSignals, notify};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use sd_notify::NotifyState;
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::api::permissions;
use crate::args::{Args, NO_URL};
use crate::daemon::{self, DaemonConnection, POLL, POLL_EAGER, UNAUTHENTICATED};
use crate::metrics;
use crate::node::{GatewaySettings, NodeHandle};
use crate::server::{self, SharedServerState};
use crate::tls::ReloadingTls;

/// After the gateway or its daemon is told to stop, calls in progress get this long to finish.
const STOP_GRACE: Duration = Duration::from_secs(5);

/// When the gateway closes its port because the daemon is not ready, calls in progress get this
/// long to finish. Writes may still succeed, because the daemon can forward them to the leader. The
/// time is short because reads would only hang.
const STALL_GRACE: Duration = Duration::from_secs(1);

/// After the connection to the daemon is lost, streams get this long to notify their clients.
const LOSS_GRACE: Duration = Duration::from_millis(100);

/// The listen backlog of a port. The kernel caps it at `net.core.somaxconn`.
const ACCEPT_QUEUE: u32 = 4_096;

/// The default of `--max-watches`.
const WATCHES_MAX: usize = 131_072;

/// The default of `--max-watches` if the daemon counts each watch towards its `--user-limit`. That
/// limit allows a Unix user 4,096 connections and requests by default. This value leaves a quarter
/// of them for other calls.
const WATCHES_OF_USER_MAX: usize = 3_072;

/// Why the gateway can't run. The exit codes are those of `distdbd`.
#[derive(Debug)]
#[non_exhaustive]
pub enum GatewayRunError {
    /// An administrator must correct the flags, the files or the cluster. The exit code is 78.
    Configuration(anyhow::Error),
    /// The system is not ready yet, so a later start may succeed. The exit code is 71.
    Unready(anyhow::Error),
}

impl GatewayRunError {
    /// Returns the process's exit code, and the error to print.
    pub fn into_parts(self) -> (ExitCode, anyhow::Error) {
        match self {
            Self::Configuration(error) => (78.into(), error),
            Self::Unready(error) => (71.into(), error),
        }
    }
}

/// Runs the gateway until SIGTERM or SIGINT, and then lets calls finish. A second signal ends the
/// gateway at once.
pub async fn serve(args: &Args) -> Result<(), GatewayRunError> {
    let signals = ShutdownSignals::listen().context("can't handle signals");
    let mut signals = signals.map_err(GatewayRunError::Unready)?;
    let stop = CancellationToken::new();
    let second_signal = async {
        let signal = signals.next().await;
        tracing::info!(signal, "stopping");
        notify(&[NotifyState::Stopping]);
        stop.cancel();
        signals.next().await
    };
    tokio::select! {
        outcome = serve_until(args, &stop) => outcome,
        signal = second_signal => {
            tracing::warn!(signal, "exiting immediately");
            Ok(())
        }
    }
}

async fn serve_until(args: &Args, stop: &CancellationToken) -> Result<(), GatewayRunError> {
    args.check().map_err(GatewayRunError::Configuration)?;
    let config = args.config().map_err(GatewayRunError::Configuration)?;
    let tls = args
        .tls_files()
        .map(ReloadingTls::load)
        .transpose()
        .map_err(GatewayRunError::Configuration)?;
    let mut port = ReservedPort::reserve(args.listen)?;
    let server = Arc::new(SharedServerState::new(tls, raise_file_limit()));
    let current = watch::Sender::new(None);
    if let Some(address) = args.metrics {
        let mut port = ReservedPort::reserve(address)?;
        let daemon = Client::new(config.clone());
        tokio::spawn(server::serve_probes(port.open().await, daemon, current.subscribe()));
        tracing::info!(metrics = %port.address, "serving metrics");
    }
    warn_of_risks(args);
    let mut is_first = true;
    let is_guarded = args.client_ca.is_none() && !args.insecure;
    loop {
        let opened = async {
            let (daemon, status) = await_daemon(&config, is_first, is_guarded).await?;
            check_mode(&status)?;
            Ok((daemon, status, port.open().await))
        };
        let Some(opened) = stop.run_until_cancelled(opened).await else { return Ok(()) };
        let (daemon, status, listener) = opened?;
        let settings = settings(args, config.clone(), port.address, &daemon, &status);
        let urls = settings.client_urls.join(",");
        let node = Arc::new(NodeHandle::new(settings, &status, server.read_budget()));
        tracing::info!(node = %status.node, listen = %port.address, %urls, "serving etcd clients");
        notify(&[NotifyState::Ready, NotifyState::Status(&format!("serving {urls}"))]);
        current.send_replace(Some(Arc::clone(&node)));
        serve_node(&server, listener, daemon, &node, stop).await;
        current.send_replace(None);
        if stop.is_cancelled() {
            return Ok(());
        }
        port.reserve_again();
        is_first = false;
    }
}

/// Serves clients until the daemon stops serving or `stop` is cancelled. Then closes the port, and
/// drains the connections.
async fn serve_node(
    server: &Arc<SharedServerState>,
    listener: TcpListener,
    mut daemon: DaemonConnection,
    node: &Arc<NodeHandle>,
    stop: &CancellationToken,
) {
    let mut connections = JoinSet::new();
    let grace = tokio::select! {
        never = server.accept(&listener, node, &mut connections) => match never {},
        never = daemon::publish_urls(node, daemon.is_agent) => match never {},
        never = permissions::monitor(node) => match never {},
        error = daemon.follow(node) => report_loss(&error),
        () = stop.cancelled() => STOP_GRACE,
    };
    server.close(listener, node, &mut connections);
    node.stopping.cancel();
    tokio::select! {
        () = async { while connections.join_next().await.is_some() {} } => {}
        () = async { daemon.ended(node).await; sleep(LOSS_GRACE).await } => {}
        () = sleep(grace) => {}
    }
    if !connections.is_empty() {
        tracing::info!(count = connections.len(), "closing the connections that have not finished");
    }
    connections.shutdown().await;
}

/// Logs that the gateway closes its client port because the daemon stopped serving, with `error` as
/// the cause. Returns the grace period for calls in progress.
fn report_loss(error: &Error) -> Duration {
    metrics::DAEMON_LOSSES.add(1);
    if error.code() == Some(ErrorCode::ShuttingDown) {
        tracing::info!("closing the port: {error}");
        return STOP_GRACE;
    }
    tracing::warn!("closing the port: {error}");
    if error.code() == Some(ErrorCode::NotReady) { STALL_GRACE } else { LOSS_GRACE }
}

/// Connects to the daemon, and retries until it is ready. At the gateway's startup (`is_first`), a
/// configuration error or denied access fails at once. On a reconnect, these errors are retried,
/// too.
async fn await_daemon(
    config: &Config,
    is_first: bool,
    is_guarded: bool,
) -> Result<(DaemonConnection, Status), GatewayRunError> {
    let mut reported = None;
    loop {
        let error = match DaemonConnection::connect(config, is_guarded).await {
            Ok(found) => return Ok(found),
            Err(error) => error,
        };
        let kind = error.kind();
        if is_first && matches!(kind, ErrorKind::Configuration | ErrorKind::Node(ErrorCode::Denied))
        {
            let advice = "check --socket, --daemon-user, and this user's access to the socket";
            return Err(GatewayRunError::Configuration(anyhow!("{}; {advice}", error.message())));
        }
        if reported.replace(kind) != Some(kind) {
            let mut text = error.message().to_owned();
            if kind == UNAUTHENTICATED {
                tracing::error!("{text}");
            } else {
                text.insert_str(0, "waiting for the daemon: ");
                tracing::info!("{text}");
            }
            // Report readiness to systemd now: a cluster may take any time to reach a majority, and
            // the unit's start would time out.
            notify(&[NotifyState::Ready, NotifyState::Status(&text)]);
        }
        sleep(if kind == UNAUTHENTICATED { POLL } else { POLL_EAGER }).await;
    }
}

fn check_mode(status: &Status) -> Result<(), GatewayRunError> {
    let default = status.modes.iter().find(|row| row.prefix.is_empty()).map(|row| row.mode);
    if default == Some(Mode::Raft) {
        return Ok(());
    }
    Err(GatewayRunError::Configuration(anyhow!(
        "the cluster's default mode is {}, but etcd's clients need raft mode; see distdbctl mode",
        default.map_or("unknown", Mode::as_str)
    )))
}

fn settings(
    args: &Args,
    config: Config,
    address: SocketAddr,
    daemon: &DaemonConnection,
    status: &Status,
) -> GatewaySettings {
    let mut client_urls = args.advertise.clone();
    if client_urls.is_empty() {
        let scheme = if args.cert.is_some() { "https" } else { "http" };
        // If the gateway listens on a wildcard address such as 0.0.0.0, clients can't dial that.
        // Advertise the host of this node's peer address instead, which clients can probably reach,
        // too.
        let of_peers = status.address.rsplit_once(':').filter(|_| address.ip().is_unspecified());
        client_urls.push(match of_peers.map(|(host, _)| host).or(args.listen_name.as_deref()) {
            Some(host) => format!("{scheme}://{host}:{}", address.port()),
            None => format!("{scheme}://{address}"),
        });
    }
    client_urls.retain(|url| url != NO_URL);
    let limit = |is_exempt| {
        let default = if is_exempt { WATCHES_MAX } else { WATCHES_OF_USER_MAX };
        args.max_watches.map_or(default, usize::from)
    };
    GatewaySettings {
        config: config.frames(),
        client_urls,
        token_ttl: args.auth_token_ttl,
        txn_ops_max: args.max_txn_ops,
        watches_max: limit(true),
        waiters_max: limit(daemon.is_trusting()),
        progress_interval: args.progress_interval,
    }
}

fn warn_of_risks(args: &Args) {
    if args.is_exposed() {
        tracing::warn!(
            "anyone who can reach {} can read and write as this user, unless etcd's \
             authentication is enabled; use --client-ca to authenticate clients",
            args.listen
        );
    }
    if nix::unistd::geteuid().is_root() {
        tracing::warn!("running as root, so access rules don't limit clients; use another user");
    }
}

/// Raises the soft limit of open files to the hard limit, and returns the limit that then applies.
fn raise_file_limit() -> u64 {
    let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE) else { return u64::MAX };
    setrlimit(Resource::RLIMIT_NOFILE, hard, hard).map_or(soft, |()| hard)
}

/// A TCP port that stays bound while it is not listening, so that no outgoing connection takes its
/// number.
#[derive(Debug)]
struct ReservedPort {
    address: SocketAddr,
    bound: Option<TcpSocket>,
}

impl ReservedPort {
    fn reserve(address: SocketAddr) -> Result<Self, GatewayRunError> {
        let bound = bind(address).and_then(|socket| Ok((socket.local_addr()?, socket)));
        bound.map(|(address, socket)| Self { address, bound: Some(socket) }).map_err(|error| {
            // A missing address is worth a retry: the network interface may get it later.
            let is_early = error.kind() == io::ErrorKind::AddrNotAvailable;
            let error = anyhow!(error).context(format!("can't listen on {address}"));
            if is_early {
                GatewayRunError::Unready(error)
            } else {
                GatewayRunError::Configuration(error)
            }
        })
    }

    fn reserve_again(&mut self) {
        self.bound = bind(self.address).ok();
    }

    /// Starts listening on the port, and retries until that succeeds.
    async fn open(&mut self) -> TcpListener {
        let mut is_reported = false;
        loop {
            let socket = self.bound.take().map_or_else(|| bind(self.address), Ok);
            match socket.and_then(|socket| socket.listen(ACCEPT_QUEUE)) {
                Ok(listener) => return listener,
                Err(_) if is_reported => {}
                Err(error) => tracing::error!(%error, "can't listen on {} yet", self.address),
            }
            is_reported = true;
            sleep(POLL_EAGER).await;
        }
    }
}

fn bind(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    Ok(socket)
}
