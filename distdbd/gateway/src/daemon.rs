//! Monitors the daemon: whether it is serving, and whether it has a leader.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use distdb_client::Config;
use distdb_client::tokio::NodeLineReader;
use distdb_protocol::access::GUARDED_GATEWAY_ID;
use distdb_protocol::client::pipeline::id_of;
use distdb_protocol::client::{Error, ErrorKind, decode};
use distdb_protocol::ops::Id;
use distdb_protocol::ops::agents::AGENT;
use distdb_protocol::ops::condition::Condition;
use distdb_protocol::ops::etcd_auth::{AuthFacts, AuthQuery, AuthQuestion};
use distdb_protocol::ops::failure::ErrorCode;
use distdb_protocol::ops::keys::Read;
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::ops::scan::{Page, Scan};
use distdb_protocol::ops::span::Span;
use distdb_protocol::ops::status::{MemberProgress, Status};
use distdb_protocol::ops::urls::{MemberUrls, UrlsSet};
use serde::de::{DeserializeOwned, IgnoredAny};
use tokio::io::AsyncWriteExt;
use tokio::net::unix::OwnedWriteHalf;
use tokio::time::{Instant, sleep, timeout};

use crate::node::{CallContext, NodeHandle, TIMEOUT, stopping};

/// How often the status of a daemon with a leader is polled. If the daemon exits, the closed
/// connection shows that at once, without a poll.
pub(crate) const POLL: Duration = Duration::from_millis(500);

/// How often the daemon is polled while it is absent, not ready, or without a leader.
pub(crate) const POLL_EAGER: Duration = Duration::from_millis(50);

/// A daemon that takes this long to answer is considered hung. A slow disk or peer can't cause such
/// a delay, because the daemon reports its status without waiting for either.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// How long the gateway waits for its node to catch up with the leader, for example after a
/// partition, before it closes its port. The node is not ready during that time, so the gateway
/// handles calls as it does during an election.
const RETURN_GRACE: Duration = Duration::from_millis(500);

/// The delay before another attempt to publish the gateway's client URLs.
const PUBLISH_PAUSE: Duration = Duration::from_secs(2);

/// How long the gateway still forwards writes after the daemon has announced that it is stopping.
/// The daemon stops serving 2 s after the announcement, so a later write would hang and then be cut
/// off.
const WRITES_AFTER_NOTICE: Duration = Duration::from_millis(1_500);

/// The id of a long-poll request that the daemon answers only when it begins to shut down. No other
/// request on the monitoring connection has an id, so this identifies the answer.
const STOP_NOTICE: u64 = 1;

/// The kind of the error with which the gateway keeps its port closed, because every local user
/// could use it.
pub(crate) const UNAUTHENTICATED: ErrorKind = ErrorKind::Node(ErrorCode::ConditionFailed);

/// The connection on which the gateway polls distdbd's status.
///
/// When the daemon shuts down, it first waits briefly for this connection to close, and keeps
/// serving meanwhile. Dropping this therefore lets the shutdown proceed.
#[derive(Debug)]
pub(crate) struct DaemonConnection {
    lines: NodeLineReader,
    writer: OwnedWriteHalf,
    is_stopping: bool,
    /// Whether the gateway has neither client certificates nor `--insecure`.
    is_guarded: bool,
    /// Whether the daemon is an agent: it stores no keys, and only relays requests to a cluster
    /// member. An agent is not in the member list, so the gateway publishes no client URLs for it.
    pub(crate) is_agent: bool,
    /// When the gateway first saw that the node is catching up with the leader, for example after a
    /// partition. `None` while the node is not catching up.
    returned_at: Option<Instant>,
}

impl DaemonConnection {
    /// Makes one attempt to connect to a daemon that is ready, and so has a leader.
    pub(crate) async fn connect(
        config: &Config,
        is_guarded: bool,
    ) -> Result<(Self, Status), Error> {
        let (lines, writer) = NodeLineReader::open(config, &mut 0)?;
        let mut daemon = Self {
            lines,
            writer,
            is_stopping: false,
            is_guarded,
            is_agent: false,
            returned_at: None,
        };
        let wait = Call::new(Request::Wait(Condition::Stopping));
        daemon.send(&Call { id: Some(Id::Unsigned(daemon.stop_notice())), ..wait }).await;
        let status = if_ready(daemon.request(Request::Status).await?)?;
        daemon.check_authentication(&status).await?;
        daemon.is_agent = status.role == AGENT;
        Ok((daemon, status))
    }

    fn stop_notice(&self) -> u64 {
        if self.is_guarded { GUARDED_GATEWAY_ID } else { STOP_NOTICE }
    }

    /// Fails with [`UNAUTHENTICATED`] if nothing would authenticate the gateway's clients.
    async fn check_authentication(&mut self, status: &Status) -> Result<(), Error> {
        if !self.is_guarded || status.raft.is_none() {
            return Ok(());
        }
        let query = AuthQuery { ask: AuthQuestion::Status, read: Some(Read::Stale) };
        if self.request::<AuthFacts>(Request::EtcdAuth(query)).await?.enabled {
            return Ok(());
        }
        let message = "the port stays closed, because every local user would get this user's \
            access; require client certificates with --client-ca, enable etcd's authentication, or \
            give --insecure (see distdbctl help etcd)";
        Err(Error::new(UNAUTHENTICATED, message))
    }

    /// Waits until the daemon closes the connection. If the daemon announces its shutdown
    /// meanwhile, this sets `node.writes_until`, the time after which the gateway refuses writes.
    pub(crate) async fn ended(&mut self, node: &NodeHandle) {
        loop {
            if self.is_stopping {
                node.writes_until.get_or_init(|| Instant::now() + WRITES_AFTER_NOTICE);
            }
            if self.receive().await.is_err() {
                return;
            }
        }
    }

    /// Whether the daemon exempts this process from its per-user limits, because the process runs
    /// as root or as the daemon's user.
    pub(crate) fn is_trusting(&self) -> bool {
        let ours = nix::unistd::geteuid();
        ours.is_root()
            || self.writer.as_ref().peer_cred().is_ok_and(|peer| peer.uid() == ours.as_raw())
    }

    /// Polls the daemon's status, and records its term, revision and leader in `node`.
    /// Returns the reason when the daemon stops serving.
    pub(crate) async fn follow(&mut self, node: &NodeHandle) -> Error {
        loop {
            let status = match self.status().await {
                Ok(status) => status,
                // The daemon limits the open requests of each Unix user, and the gateway's clients
                // have reached that limit. The daemon is still healthy, so poll again.
                Err(error) if error.code() == Some(ErrorCode::Overloaded) => {
                    sleep(POLL_EAGER).await;
                    continue;
                }
                Err(error) => return error,
            };
            node.note_term(status.term, status.ready);
            node.note_revision(status.revision);
            node.leader.on_status(status.leader.is_some());
            let pause = if status.leader.is_some() { POLL } else { POLL_EAGER };
            tokio::select! {
                line = self.receive() => if !matches!(line, Ok(None)) { return closed() },
                () = node.leader.poll_wanted.notified() => {}
                () = sleep(pause) => {}
            }
        }
    }

    /// Fetches the daemon's status. Fails if the daemon can no longer serve clients.
    ///
    /// Having no leader is not a failure, as long as the daemon answers a stale read. That test
    /// tells an election from a member that was removed from the cluster, which refuses the read.
    async fn status(&mut self) -> Result<Status, Error> {
        let status: Status = self.request(Request::Status).await?;
        // Whether a node that is not ready can go on serving is decided below.
        if let Err(error) = self.check_authentication(&status).await
            && error.kind() != ErrorKind::Node(ErrorCode::NotReady)
        {
            return Err(error);
        }
        let is_returning = is_unfit(&status) && status.progress == Some(MemberProgress::CatchingUp);
        self.returned_at = is_returning.then(|| self.returned_at.unwrap_or_else(Instant::now));
        if self.returned_at.is_some_and(|at| at.elapsed() < RETURN_GRACE) {
            return Ok(Status { leader: None, ..status });
        }
        if status.ready || is_unfit(&status) {
            return if_ready(status);
        }
        match self.read_stale().await {
            Err(error) if error.code() != Some(ErrorCode::Denied) => Err(error),
            Ok(()) | Err(_) => Ok(status),
        }
    }

    /// Reads an empty range, to test whether the daemon serves stale reads.
    async fn read_stale(&mut self) -> Result<(), Error> {
        let mut scan = Scan::new(Span::Range { start: String::new(), end: Some(String::new()) });
        scan.read = Some(Read::Stale);
        self.request::<Page>(Request::Scan(scan)).await.map(drop)
    }

    async fn send(&mut self, call: &Call) {
        // Ignore a write error. The next read reports the failure, with the daemon's reason if it
        // sent one before closing the connection.
        let _ = self.writer.write_all(&call.to_line()).await;
    }

    /// Reads the next line from the daemon. Returns `None` if the line answers the gateway's
    /// long-poll for the daemon's shutdown.
    ///
    /// A successful answer to that long-poll sets `is_stopping`.
    async fn receive(&mut self) -> Result<Option<Vec<u8>>, Error> {
        let line = self.lines.next().await.map_err(|_| closed())?;
        if id_of(&line) != Some(self.stop_notice()) {
            return Ok(Some(line));
        }
        self.is_stopping = decode::result::<IgnoredAny>(&line).is_ok();
        Ok(None)
    }

    async fn request<R: DeserializeOwned>(&mut self, request: Request) -> Result<R, Error> {
        let call = Call { timeout: Some(SILENCE_MAX / 2), ..Call::new(request) };
        let exchange = async {
            self.send(&call).await;
            while !self.is_stopping {
                if let Some(line) = self.receive().await? {
                    return Ok(line);
                }
            }
            Err(stopping())
        };
        let hangs =
            |_| Error::new(ErrorKind::Node(ErrorCode::Timeout), "the daemon is not responding");
        decode::result(&timeout(SILENCE_MAX, exchange).await.map_err(hangs)??)
    }
}

/// Whether the node is not ready because of a problem of its own, rather than an election. That is
/// so if it knows a leader, or reports that it has stalled. Another member may then serve clients
/// better.
pub(crate) fn is_unfit(status: &Status) -> bool {
    !status.ready && (status.leader.is_some() || status.progress == Some(MemberProgress::Stalled))
}

fn if_ready(status: Status) -> Result<Status, Error> {
    if status.ready {
        return Ok(status);
    }
    let message = format!("the daemon is not ready: {}", status.reason);
    Err(Error::new(ErrorKind::Node(ErrorCode::NotReady), message))
}

fn closed() -> Error {
    Error::new(ErrorKind::Disconnected, "the daemon has closed the connection")
}

/// Publishes the gateway's client URLs for the cluster's member list, and never returns. It retries
/// until it succeeds, because a missing permission may be granted later.
pub(crate) async fn publish_urls(node: &Arc<NodeHandle>, is_agent: bool) -> Infallible {
    if is_agent {
        tracing::warn!("the daemon is an agent, so no other gateway lists this one; use a member");
    }
    if is_agent || node.settings.client_urls.is_empty() {
        return std::future::pending().await;
    }
    let context = CallContext::new(node, TIMEOUT);
    let mut reported = None;
    let request = Request::MemberUrls(MemberUrls::new(node.settings.client_urls.clone()));
    while let Err(error) = context.request::<UrlsSet>(request.clone()).await {
        if reported.replace(error.kind()) != Some(error.kind()) {
            tracing::warn!("other gateways can't list this one's URL yet: {error}");
        }
        sleep(PUBLISH_PAUSE).await;
    }
    std::future::pending().await
}
