//! The node behind the gateway, for as long as its daemon is serving.

pub(crate) mod batching;
pub(crate) mod caller;
pub(crate) mod leader_monitor;
mod text_only;
pub(crate) mod watch_feed;
pub(crate) mod watch_inbox;
mod watch_message;

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use common::client::Error;
use common::ops::failure::{Applied, ErrorCode, Failure};
use common::ops::put_many::PlainPut;
use common::ops::reply::Served;
use common::ops::request::{Call, Request};
use common::ops::scan::Scan;
use common::ops::span::Span;
use common::ops::status::{RaftStatus, Status as NodeStatus};
use common::sizes::RAFT_VALUE_BYTES_MAX;
use distdb_client::Config;
use distdb_client::tokio::Client;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use crate::metrics::{self, GaugeIncrementGuard};
use crate::node::batching::PendingBatches;
use crate::node::caller::CallPrincipal;
use crate::node::leader_monitor::LeaderMonitor;
use crate::node::watch_feed::WatchFeedPool;
use crate::proto::ResponseHeader;
use crate::status::{Code, Status};
use crate::wire::read_budget::ReadMemoryBudget;

/// How long a request is retried if its client names no deadline. It is etcd's default.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(7);

/// How long a call that needs no majority waits for a follower to catch up.
pub(crate) const LAG_MAX: Duration = Duration::from_millis(500);

/// What the gateway's flags say about its work.
#[derive(Debug, Clone)]
pub(crate) struct GatewaySettings {
    pub(crate) config: Config,
    pub(crate) client_urls: Vec<String>,
    /// Whether the daemon checks the permissions of etcd users. If not, the cluster has none.
    pub(crate) has_auth: bool,
    pub(crate) token_ttl: Duration,
    pub(crate) txn_ops_max: usize,
    pub(crate) watches_max: usize,
    /// How many of them may be for locks and elections, which have a connection each.
    pub(crate) waiters_max: usize,
    pub(crate) progress_interval: Duration,
    /// Whether the daemon lets a paused watch continue after a compaction.
    pub(crate) may_continue: bool,
    /// Whether the daemon accepts binary keys and ranges in bytes.
    pub(crate) has_binary_keys: bool,
}

/// Invariant: term and revision only grow. They are the latest that any answer has shown.
#[derive(Debug)]
pub(crate) struct NodeHandle {
    pub(crate) settings: GatewaySettings,
    pub(crate) id: u64,
    cluster: u64,
    term: AtomicU64,
    revision: AtomicU64,
    cluster_version: AtomicU32,
    /// Whether the last request that would store something was refused for lack of space.
    was_refused: AtomicBool,
    /// The daemon stops reading a connection while many long answers are due on it. So each kind of
    /// request has its own: see [`lane_of`].
    lanes: [Client; 6],
    puts: PendingBatches<PlainPut>,
    reads: PendingBatches<Scan>,
    pub(crate) hub: WatchFeedPool,
    pub(crate) budget: ReadMemoryBudget,
    pub(crate) leader: LeaderMonitor,
    /// Cancelled when the port closes.
    pub(crate) stopping: CancellationToken,
    /// Set when the daemon is stopping: later writes are refused.
    pub(crate) writes_until: OnceLock<Instant>,
}

impl NodeHandle {
    pub(crate) fn new(
        settings: GatewaySettings,
        status: &NodeStatus,
        budget: ReadMemoryBudget,
    ) -> Self {
        Self {
            id: status.id.0,
            cluster: status.cluster.map_or(0, |cluster| cluster.0),
            term: status.term.into(),
            revision: status.revision.into(),
            cluster_version: version_of(status).into(),
            was_refused: AtomicBool::new(false),
            lanes: std::array::from_fn(|_| Client::new(settings.config.clone())),
            puts: PendingBatches::default(),
            reads: PendingBatches::default(),
            hub: WatchFeedPool::new(settings.config.clone(), settings.progress_interval),
            budget,
            leader: LeaderMonitor::new(),
            stopping: CancellationToken::new(),
            writes_until: OnceLock::new(),
            settings,
        }
    }

    /// The latest revision that a client of this gateway can know. A follower answers writes before
    /// it has applied them, so its own state may be older.
    pub(crate) fn revision(&self) -> u64 {
        self.revision.load(Ordering::Relaxed)
    }

    pub(crate) fn note_revision(&self, revision: u64) {
        self.revision.fetch_max(revision, Ordering::Relaxed);
    }

    /// Patroni takes data with the latest term for current, so a node that may lag keeps its old one.
    pub(crate) fn note_term(&self, term: u64, is_current: bool) {
        if is_current {
            self.term.fetch_max(term, Ordering::Relaxed);
        }
    }

    pub(crate) fn note_version(&self, status: &NodeStatus) {
        self.cluster_version.store(version_of(status), Ordering::Relaxed);
    }

    pub(crate) fn cluster_version(&self) -> u32 {
        self.cluster_version.load(Ordering::Relaxed)
    }

    /// Whether the cluster's version allows a request.
    pub(crate) fn supports(&self, request: &Request) -> bool {
        request.version() <= self.cluster_version()
    }

    /// The span for a watch, in a form that the daemon accepts.
    pub(crate) fn to_watch(&self, span: Span) -> Span {
        if self.settings.has_binary_keys { span } else { text_only::span(&span) }
    }

    /// The header of an answer at this revision.
    pub(crate) fn header(&self, revision: u64) -> Option<ResponseHeader> {
        Some(ResponseHeader {
            cluster_id: self.cluster,
            member_id: self.id,
            revision: revision.cast_signed(),
            raft_term: self.term.load(Ordering::Relaxed),
        })
    }

    /// The header of an answer that has no revision of its own.
    pub(crate) fn latest_header(&self) -> Option<ResponseHeader> {
        self.header(self.revision())
    }

    /// Whether the disk or the quota is full. The daemon refuses a write that would exceed the
    /// quota, so a full one may have almost the longest value left.
    pub(crate) fn lacks_space(&self, status: &NodeStatus) -> bool {
        let margin =
            if self.was_refused.load(Ordering::Relaxed) { RAFT_VALUE_BYTES_MAX } else { 0 };
        let is_full = |raft: &RaftStatus| {
            raft.quota_bytes.is_some_and(|quota| raft.quota_used_bytes + margin as u64 >= quota)
        };
        status.disk_full || status.raft.as_ref().is_some_and(is_full)
    }

    pub(crate) fn forget_refusal(&self) {
        self.was_refused.store(false, Ordering::Relaxed);
    }

    /// Counts a watch for as long as the result is kept.
    pub(crate) fn admit_watch(&self) -> Result<GaugeIncrementGuard, Status> {
        metrics::WATCHES.hold(1, self.settings.watches_max).ok_or(Status::TOO_MANY_REQUESTS)
    }

    /// Counts the watch of a lock or an election for as long as the result is kept.
    pub(crate) fn admit_waiter(&self) -> Result<[GaugeIncrementGuard; 2], Status> {
        static WAITERS: metrics::AtomicMetric = metrics::AtomicMetric::new();
        let waiter = WAITERS.hold(1, self.settings.waiters_max).ok_or(Status::TOO_MANY_REQUESTS)?;
        Ok([waiter, self.admit_watch()?])
    }

    /// A client for the watches of locks and elections, which open connections of their own.
    pub(crate) fn client(&self) -> &Client {
        &self.lanes[0]
    }
}

/// What one call needs to send requests to the node.
#[derive(Debug, Clone)]
pub(crate) struct CallContext {
    pub(crate) node: Arc<NodeHandle>,
    /// For each request to the daemon.
    pub(crate) timeout: Duration,
    /// When the client stops waiting, if it has said so.
    pub(crate) deadline: Option<Instant>,
    pub(crate) caller: CallPrincipal,
}

impl CallContext {
    /// For the gateway's own requests.
    pub(crate) fn new(node: &Arc<NodeHandle>, timeout: Duration) -> Self {
        Self { node: Arc::clone(node), timeout, deadline: None, caller: CallPrincipal::Gateway }
    }

    pub(crate) fn with_timeout(&self, timeout: Duration) -> Self {
        Self { timeout, ..self.clone() }
    }

    /// For requests that the client's permissions do not limit.
    pub(crate) fn as_gateway(&self) -> Self {
        Self::new(&self.node, self.timeout)
    }

    /// Limits a wait that has no timeout of its own.
    pub(crate) async fn until_deadline<F: Future>(&self, wait: F) -> Result<F::Output, Status> {
        let Some(deadline) = self.deadline else { return Ok(wait.await) };
        timeout_at(deadline, wait).await.map_err(|_| Status::DEADLINE_EXCEEDED)
    }

    /// Sends a request, with retries.
    pub(crate) async fn request<R: DeserializeOwned>(&self, request: Request) -> Result<R, Error> {
        self.request_at(request).await.map(|(result, _)| result)
    }

    /// Sends a request, and returns its result with the revision of the state that has answered.
    pub(crate) async fn request_at<R: DeserializeOwned>(
        &self,
        request: Request,
    ) -> Result<(R, u64), Error> {
        if self.node.cluster_version.load(Ordering::Relaxed) <= text_only::VERSION_MAX {
            return Box::pin(self.request_of_old_cluster(request)).await;
        }
        self.send(request).await
    }

    /// Only the leader knows whether the cluster still has no binary keys, so it is queried first.
    async fn request_of_old_cluster<R: DeserializeOwned>(
        &self,
        request: Request,
    ) -> Result<(R, u64), Error> {
        if self.node.settings.has_binary_keys {
            if !request.is_binary() {
                return self.send(request).await;
            }
            match self.send(request.clone()).await {
                Err(it) if it.code() == Some(ErrorCode::Version) && it.applied() == Applied::No => {
                }
                outcome => return outcome,
            }
        }
        self.send(text_only::request(request)?).await
    }

    async fn send<R: DeserializeOwned>(&self, request: Request) -> Result<(R, u64), Error> {
        let is_late = self.node.writes_until.get().is_some_and(|until| *until <= Instant::now());
        if is_late && request.may_change() {
            return Err(stopping());
        }
        let client = self.node.lanes[lane_of(&request)].with_timeout(self.timeout);
        let stores = request.stores();
        let write = request.may_change().then(|| metrics::WRITES.hold(1, usize::MAX));
        let outcome = client.request(Call::new(self.caller.wrap(request))).await;
        if write.is_some() && outcome.as_ref().is_err_and(is_unavailable) {
            metrics::WRITES_FAILED.add(1);
        }
        if stores {
            let is_refused = outcome.as_ref().is_err_and(|it| it.code() == Some(ErrorCode::Quota));
            self.node.was_refused.store(is_refused, Ordering::Relaxed);
        }
        let (reply, _) = outcome?;
        // Only raft mode has terms.
        let (term, revision) = reply.header.term.zip(reply.header.revision).unwrap_or_default();
        self.node.note_term(term, reply.header.served != Some(Served::Stale));
        self.node.note_revision(revision);
        Ok((reply.result.expect("a success has a result"), revision))
    }
}

#[expect(clippy::wildcard_enum_match_arm, reason = "it asks for properties")]
fn lane_of(request: &Request) -> usize {
    match request {
        _ if request.is_local() => 0,
        Request::EtcdAuth(query) if query.read.is_some() => 0,
        _ if request.lists() => 1,
        Request::LeaseKeepAlive(_) | Request::LeaseKeepAliveUnlogged(_) => 2,
        _ if !request.may_change() => 3,
        _ if request.view().any(|access| access.copies()) => 4,
        _ => 5,
    }
}

fn is_unavailable(error: &Error) -> bool {
    // Converting a denial would log it.
    error.code() != Some(ErrorCode::Denied) && Status::from(error.clone()).code == Code::Unavailable
}

pub(crate) fn version_of(status: &NodeStatus) -> u32 {
    status.raft.as_ref().map_or(0, |raft| raft.cluster_version)
}

pub(crate) fn stopping() -> Error {
    Failure::new(ErrorCode::ShuttingDown, "the daemon is shutting down").into()
}
