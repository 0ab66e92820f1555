//! Finds out whether the daemon serves, and whether it has a leader.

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

/// How often a daemon with a leader is polled for its status. Its end shows at once, without that.
const POLL: Duration = Duration::from_millis(500);

/// How often a daemon is polled that is absent, not ready, or without a leader.
pub(crate) const POLL_EAGER: Duration = Duration::from_millis(50);

/// A daemon never waits for a disk or a peer before it reports its status. After this time it
/// hangs.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// A node that has been cut off counts as leaderless for this much longer, in case it lacks little.
const RETURN_GRACE: Duration = Duration::from_millis(500);

/// How often to try again to publish the client URLs.
const PUBLISH_PAUSE: Duration = Duration::from_secs(2);

/// The daemon serves for 2 s after its notice. A later write would wait for it until it is cut off.
const WRITES_AFTER_NOTICE: Duration = Duration::from_millis(1_500);

/// The id of the wait for `stopping`. No other request of this connection has one.
const STOP_NOTICE: u64 = 1;

/// A connection to a daemon that serves. One that is told to stop waits until this is dropped.
#[derive(Debug)]
pub(crate) struct DaemonConnection {
    lines: NodeLineReader,
    writer: OwnedWriteHalf,
    is_stopping: bool,
    /// Whether it accepts frames. One that does not also counts each watch as an open request.
    pub(crate) has_frames: bool,
    pub(crate) has_binary_keys: bool,
    /// Whether it checks the permissions of etcd users.
    pub(crate) has_auth: bool,
    /// Whether it is an agent, which has no client URLs.
    pub(crate) is_agent: bool,
    /// Since when it has been catching up with a leader that it has met again.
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
        daemon.has_binary_keys = hello.features.iter().any(|it| it == common::key::FEATURE);
        daemon.is_agent = status.role == AGENT;
        // Where there can be users, a daemon that can't check them must refuse the requests.
        daemon.has_auth = hello.features.iter().any(|feature| feature == etcd_auth::FEATURE)
            || status.raft.as_ref().is_some_and(|raft| raft.cluster_version >= 3);
        Ok((daemon, status))
    }

    /// Waits until the node has all that is committed. That of 0.3.0 is ready before then.
    async fn catch_up(&mut self) -> Result<(), Error> {
        use ErrorCode::{Denied, ModeMismatch, UnknownOp};
        match self.read(Read::Linearizable).await {
            Err(error) if matches!(error.code(), Some(Denied | ModeMismatch | UnknownOp)) => Ok(()),
            outcome => outcome,
        }
    }

    /// Waits until the daemon has ended. Notifies `node` if it announces that.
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

    /// Whether the daemon exempts this process from its limits for users.
    pub(crate) fn is_trusting(&self) -> bool {
        let ours = nix::unistd::geteuid();
        ours.is_root() || self.writer.as_ref().peer_cred().is_ok_and(|it| it.uid() == ours.as_raw())
    }

    /// Keeps `node` up to date. Returns why the daemon no longer serves.
    pub(crate) async fn follow(&mut self, node: &NodeHandle) -> Error {
        loop {
            let status = match self.status().await {
                Ok(status) => status,
                // Our own clients have taken all requests that the daemon allows this user.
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

    /// The status of a daemon that still serves. One without a leader does, if it answers local
    /// reads; one that was removed from its cluster does not.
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

    /// Reads an empty range.
    async fn read(&mut self, read: Read) -> Result<(), Error> {
        let mut scan = Scan::new(Span::Range { start: String::new(), end: Some(String::new()) });
        scan.read = Some(read);
        self.request::<Page>(Request::Scan(scan)).await.map(drop)
    }

    async fn send(&mut self, call: &Call) {
        // If this fails, there may still be a line that says why.
        let _ = self.writer.write_all(&call.to_line()).await;
    }

    /// The next line; `None` for the answer to the wait, which a daemon of 0.3.0 refuses.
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

/// Whether the node is not ready for a reason of its own, so that another may serve better.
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

/// Transactions, and so all writes, need cluster version 2.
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

/// Publishes where clients reach this gateway. It tries until that is done, since a
/// missing permission may be granted later.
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
