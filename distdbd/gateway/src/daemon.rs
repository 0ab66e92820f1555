//! Monitors the daemon: whether it is serving, and whether it has a leader.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use common::client::pipeline::id_of;
use common::client::{Error, ErrorKind, decode};
use common::ops::agents::AGENT;
use common::ops::condition::Condition;
use common::ops::failure::ErrorCode;
use common::ops::keys::Read;
use common::ops::request::{Call, Request};
use common::ops::scan::{Page, Scan};
use common::ops::span::Span;
use common::ops::status::{Hello, MemberProgress, Status};
use common::ops::urls::{MemberUrls, UrlsSet};
use common::ops::{Id, etcd_auth, frame};
use distdb_client::Config;
use distdb_client::tokio::NodeLineReader;
use serde::de::{DeserializeOwned, IgnoredAny};
use tokio::io::AsyncWriteExt;
use tokio::net::unix::OwnedWriteHalf;
use tokio::time::{Instant, sleep, timeout};

use crate::node::{CallContext, NodeHandle, TIMEOUT, stopping};

/// How often the status of a daemon with a leader is polled. If the daemon exits, the closed
/// connection shows that at once, without a poll.
const POLL: Duration = Duration::from_millis(500);

/// How often the daemon is polled while it is absent, not ready, or without a leader.
pub(crate) const POLL_EAGER: Duration = Duration::from_millis(50);

/// A daemon that takes this long to answer is considered hung. A slow disk or peer can't cause such
/// a delay, because the daemon reports its status without waiting for either.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// How long the gateway keeps its port open while the node catches up with the leader, for example
/// after a partition. During this time, the node is treated as merely having no leader.
const RETURN_GRACE: Duration = Duration::from_millis(500);

/// The delay before another attempt to publish the gateway's client URLs.
const PUBLISH_PAUSE: Duration = Duration::from_secs(2);

/// How long the gateway still forwards writes after the daemon has announced that it is stopping.
/// The daemon stops serving 2 s after the announcement, so a later write would hang and then be cut
/// off.
const WRITES_AFTER_NOTICE: Duration = Duration::from_millis(1_500);

/// The id of the request that the daemon answers when it begins to stop. The gateway's other
/// requests on the same connection have no id.
const STOP_NOTICE: u64 = 1;

/// The connection on which the gateway monitors a serving daemon. A daemon that is told to stop
/// waits until this connection is dropped.
#[derive(Debug)]
pub(crate) struct DaemonConnection {
    lines: NodeLineReader,
    writer: OwnedWriteHalf,
    is_stopping: bool,
    /// Whether the daemon accepts requests in binary frames. The gateway also uses this to
    /// recognize an older daemon, which counts each watch towards its limit of open requests.
    pub(crate) has_frames: bool,
    pub(crate) has_binary_keys: bool,
    /// Whether requests must name their etcd user, so that the daemon checks that user's
    /// permissions.
    pub(crate) has_auth: bool,
    /// Whether the daemon is an agent, which has no client URLs to publish.
    pub(crate) is_agent: bool,
    /// When the node, back in contact with a leader, began to catch up with it; `None` if the node
    /// is not catching up.
    returned_at: Option<Instant>,
}

impl DaemonConnection {
    /// Makes one attempt to connect to a daemon that is ready, and so has a leader.
    pub(crate) async fn connect(config: &Config) -> Result<(Self, Status), Error> {
        let (lines, writer) = NodeLineReader::open(config, &mut 0)?;
        let mut daemon = Self {
            lines,
            writer,
            is_stopping: false,
            has_frames: false,
            has_binary_keys: false,
            has_auth: false,
            is_agent: false,
            returned_at: None,
        };
        let wait = Call::new(Request::Wait(Condition::Stopping));
        daemon.send(&Call { id: Some(Id::Unsigned(STOP_NOTICE)), ..wait }).await;
        let mut status = if_ready(daemon.request(Request::Status).await?)?;
        if status.progress.is_none() {
            daemon.catch_up().await?;
            status = if_ready(daemon.request(Request::Status).await?)?;
        }
        let hello: Hello = daemon.request(Request::Hello).await?;
        daemon.has_frames = hello.features.iter().any(|feature| feature == frame::FEATURE);
        daemon.has_binary_keys =
            hello.features.iter().any(|feature| feature == common::key::FEATURE);
        daemon.is_agent = status.role == AGENT;
        // From cluster version 3 on, etcd users may exist, so requests must name their user. That
        // holds even if this daemon is too old to check users: it then refuses the requests,
        // instead of serving them unchecked.
        daemon.has_auth = hello.features.iter().any(|feature| feature == etcd_auth::FEATURE)
            || status.raft.as_ref().is_some_and(|raft| raft.cluster_version >= 3);
        Ok((daemon, status))
    }

    /// Waits until the node has applied all committed writes. A daemon of 0.3.0 reports that it is
    /// ready before then.
    async fn catch_up(&mut self) -> Result<(), Error> {
        use ErrorCode::{Denied, ModeMismatch, UnknownOp};
        match self.read(Read::Linearizable).await {
            Err(error) if matches!(error.code(), Some(Denied | ModeMismatch | UnknownOp)) => Ok(()),
            outcome => outcome,
        }
    }

    /// Waits until the daemon closes the connection. If the daemon announces that it is stopping,
    /// this sets the deadline for writes in `node`.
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

    /// Polls the daemon's status, and records its term, version, revision and leader in `node`.
    /// Returns the reason when the daemon stops serving.
    pub(crate) async fn follow(&mut self, node: &NodeHandle) -> Error {
        loop {
            let status = match self.status().await {
                Ok(status) => status,
                // The gateway's clients have used up the requests that the daemon allows this Unix
                // user. The daemon is still serving, so poll again.
                Err(error) if error.code() == Some(ErrorCode::Overloaded) => {
                    sleep(POLL_EAGER).await;
                    continue;
                }
                Err(error) => return error,
            };
            node.note_term(status.term, status.ready);
            node.note_version(&status);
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

    /// Fetches the daemon's status. Fails if the daemon no longer serves clients. A daemon without
    /// a leader still counts as serving if it answers stale reads, which a member that was removed
    /// from the cluster does not.
    async fn status(&mut self) -> Result<Status, Error> {
        let status: Status = self.request(Request::Status).await?;
        let is_returning = is_unfit(&status) && status.progress == Some(MemberProgress::CatchingUp);
        self.returned_at = is_returning.then(|| self.returned_at.unwrap_or_else(Instant::now));
        if self.returned_at.is_some_and(|at| at.elapsed() < RETURN_GRACE) {
            return Ok(Status { leader: None, ..status });
        }
        if status.ready || is_unfit(&status) {
            return if_ready(status);
        }
        match self.read(Read::Stale).await {
            Err(error) if error.code() != Some(ErrorCode::Denied) => Err(error),
            Ok(()) | Err(_) => Ok(status),
        }
    }

    /// Reads an empty range, to test whether the daemon serves reads of the consistency `read`.
    async fn read(&mut self, read: Read) -> Result<(), Error> {
        let mut scan = Scan::new(Span::Range { start: String::new(), end: Some(String::new()) });
        scan.read = Some(read);
        self.request::<Page>(Request::Scan(scan)).await.map(drop)
    }

    async fn send(&mut self, call: &Call) {
        // Ignore a write error. The next read reports the failure, with the daemon's reason if it
        // sent one before closing the connection.
        let _ = self.writer.write_all(&call.to_line()).await;
    }

    /// Reads the daemon's next line. Returns `None` if the line answers the `stopping` request,
    /// which waits for the daemon to begin its shutdown. Only a successful answer sets
    /// `is_stopping`, because distdbd 0.3.0 refuses that request.
    async fn receive(&mut self) -> Result<Option<Vec<u8>>, Error> {
        let line = self.lines.next().await.map_err(|_| closed())?;
        if id_of(&line) != Some(STOP_NOTICE) {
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

/// Whether the node is not ready although it knows a leader, or is not ready and has stalled. The
/// cause is then the node's own state rather than an election, so another member may serve clients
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

/// Fails with advice if the cluster version is below 2. The gateway writes through transactions,
/// which need version 2.
pub(crate) fn check_version(status: &Status) -> Result<(), &'static str> {
    let advice = "the cluster is not at version 2; upgrade it, and run distdbctl upgrade finalize";
    if status.raft.as_ref().is_some_and(|raft| raft.cluster_version >= 2) {
        Ok(())
    } else {
        Err(advice)
    }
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
