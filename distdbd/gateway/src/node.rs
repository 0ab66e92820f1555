//! The gateway's handle to its distdb node, through which handlers send requests. A new handle is
//! made each time the daemon starts serving.

pub(crate) mod batching;
pub(crate) mod caller;
pub(crate) mod leader_monitor;
pub(crate) mod watch_feed;
pub(crate) mod watch_inbox;
mod watch_message;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use distdb_client::Config;
use distdb_client::tokio::Client;
use distdb_protocol::client::Error;
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::put_many::PlainPut;
use distdb_protocol::ops::reply::Served;
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::ops::scan::Scan;
use distdb_protocol::ops::status::{RaftStatus, Status as NodeStatus};
use distdb_protocol::sizes::RAFT_VALUE_BYTES_MAX;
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

/// How long a request to the daemon is retried if the client has set no deadline. This is etcd's
/// default timeout.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(7);

/// How long a call waits for a lagging node to catch up with the leader, if the call can fall back
/// on the node's local, possibly stale state.
pub(crate) const LAG_MAX: Duration = Duration::from_millis(500);

/// The gateway's settings.
#[derive(Debug, Clone)]
pub(crate) struct GatewaySettings {
    pub(crate) config: Config,
    pub(crate) client_urls: Vec<String>,
    pub(crate) token_ttl: Duration,
    pub(crate) txn_ops_max: usize,
    pub(crate) watches_max: usize,
    /// The most Lock and Election calls that may be blocked at a time. The limit exists because
    /// each blocked call holds a watch with its own connection to the daemon. Those watches also
    /// count towards `watches_max`.
    pub(crate) waiters_max: usize,
    pub(crate) progress_interval: Duration,
}

/// The gateway's connections to its node, and what it knows of the node's state.
///
/// Invariant: `term` and `revision` only grow. They are the latest that the daemon has reported.
#[derive(Debug)]
pub(crate) struct NodeHandle {
    pub(crate) settings: GatewaySettings,
    pub(crate) id: u64,
    cluster: u64,
    term: AtomicU64,
    revision: AtomicU64,
    /// Whether the most recent write that stores data has failed because the storage quota was
    /// exceeded.
    was_quota_refused: AtomicBool,
    /// Separate connections to the daemon for different kinds of request, such as lists, lease
    /// renewals and writes; [`lane_of`] picks one. The daemon stops reading from a connection while
    /// many long answers are pending on it. With a single connection, large lists could thus block
    /// all other requests.
    lanes: [Client; 6],
    puts: PendingBatches<PlainPut>,
    reads: PendingBatches<Scan>,
    pub(crate) feed_pool: WatchFeedPool,
    pub(crate) budget: ReadMemoryBudget,
    pub(crate) leader: LeaderMonitor,
    /// Cancelled when the gateway closes its client port.
    pub(crate) stopping: CancellationToken,
    /// The time from which the gateway refuses writes, because the daemon is about to exit. It is
    /// unset until the daemon announces that it is stopping.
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
            was_quota_refused: AtomicBool::new(false),
            // The writes are those of etcd's clients, even if the gateway runs under a lock.
            lanes: std::array::from_fn(|_| Client::new(settings.config.clone()).unfenced()),
            puts: PendingBatches::default(),
            reads: PendingBatches::default(),
            feed_pool: WatchFeedPool::new(settings.config.clone(), settings.progress_interval),
            budget,
            leader: LeaderMonitor::new(),
            stopping: CancellationToken::new(),
            writes_until: OnceLock::new(),
            settings,
        }
    }

    /// The latest revision that a client of this gateway can have seen. The node's store may still
    /// be at an older revision, because a follower acknowledges writes before it applies them.
    pub(crate) fn revision(&self) -> u64 {
        self.revision.load(Ordering::Relaxed)
    }

    pub(crate) fn note_revision(&self, revision: u64) {
        self.revision.fetch_max(revision, Ordering::Relaxed);
    }

    /// Updates the Raft term that the gateway puts in etcd response headers, unless the node's data
    /// may be stale (`is_current` is `false`). Clients such as Patroni treat a response with the
    /// latest term as up to date. So a lagging node must keep reporting its old term.
    pub(crate) fn note_term(&self, term: u64, is_current: bool) {
        if is_current {
            self.term.fetch_max(term, Ordering::Relaxed);
        }
    }

    /// Builds the header of an etcd response at `revision`.
    pub(crate) fn header(&self, revision: u64) -> Option<ResponseHeader> {
        Some(ResponseHeader {
            cluster_id: self.cluster,
            member_id: self.id,
            revision: revision.cast_signed(),
            raft_term: self.term.load(Ordering::Relaxed),
        })
    }

    /// Builds a header with the latest known revision, for a response that has no revision of its
    /// own.
    pub(crate) fn latest_header(&self) -> Option<ResponseHeader> {
        self.header(self.revision())
    }

    /// Whether the node's disk or storage quota is full.
    ///
    /// The daemon refuses a write that would exceed the quota, so usage may never quite reach it.
    /// After such a refusal, the quota therefore counts as full unless a value of the maximum size
    /// would still fit.
    pub(crate) fn lacks_space(&self, status: &NodeStatus) -> bool {
        let margin =
            if self.was_quota_refused.load(Ordering::Relaxed) { RAFT_VALUE_BYTES_MAX } else { 0 };
        let is_full = |raft: &RaftStatus| {
            raft.quota_bytes.is_some_and(|quota| {
                // Raft mode has half of the quota, whatever the other modes hold.
                let has_its_half = status.raft_used_bytes() + margin as u64 >= quota / 2;
                has_its_half && raft.quota_used_bytes + margin as u64 >= quota
            })
        };
        status.disk_full || status.raft.as_ref().is_some_and(is_full)
    }

    pub(crate) fn forget_refusal(&self) {
        self.was_quota_refused.store(false, Ordering::Relaxed);
    }

    /// Counts a watch towards `--max-watches` until the guard is dropped. Fails at the limit.
    pub(crate) fn admit_watch(&self) -> Result<GaugeIncrementGuard, Status> {
        metrics::WATCHES.hold(1, self.settings.watches_max).ok_or(Status::TOO_MANY_REQUESTS)
    }

    /// Admits a Lock or Election call that has to wait. Until the guards are dropped, the call
    /// counts towards `waiters_max`, and its watch towards `watches_max`. Fails at either limit.
    pub(crate) fn admit_waiter(&self) -> Result<[GaugeIncrementGuard; 2], Status> {
        static WAITERS: metrics::AtomicMetric = metrics::AtomicMetric::new();
        let waiter = WAITERS.hold(1, self.settings.waiters_max).ok_or(Status::TOO_MANY_REQUESTS)?;
        Ok([waiter, self.admit_watch()?])
    }

    /// Returns a plain client for the daemon. It is used for health probes, and for the watches
    /// that blocked Lock and Election calls wait on. Each of those watches opens its own
    /// connection.
    pub(crate) fn client(&self) -> &Client {
        &self.lanes[0]
    }
}

/// What the handler of one etcd call needs to send requests to the node.
#[derive(Debug, Clone)]
pub(crate) struct CallContext {
    pub(crate) node: Arc<NodeHandle>,
    /// The timeout of each single request to the daemon.
    pub(crate) timeout: Duration,
    /// When the client stops waiting for the call; `None` if it has set no deadline.
    pub(crate) deadline: Option<Instant>,
    pub(crate) caller: CallPrincipal,
}

impl CallContext {
    /// Makes a context for the gateway's own requests, which belong to no etcd user.
    pub(crate) fn new(node: &Arc<NodeHandle>, timeout: Duration) -> Self {
        Self { node: Arc::clone(node), timeout, deadline: None, caller: CallPrincipal::Gateway }
    }

    pub(crate) fn with_timeout(&self, timeout: Duration) -> Self {
        Self { timeout, ..self.clone() }
    }

    /// Returns a context for requests to which the client's etcd permissions do not apply.
    pub(crate) fn as_gateway(&self) -> Self {
        Self::new(&self.node, self.timeout)
    }

    /// Awaits `wait`, which has no timeout of its own, but fails when the client's deadline passes.
    pub(crate) async fn until_deadline<F: Future>(&self, wait: F) -> Result<F::Output, Status> {
        let Some(deadline) = self.deadline else { return Ok(wait.await) };
        timeout_at(deadline, wait).await.map_err(|_| Status::DEADLINE_EXCEEDED)
    }

    /// Sends a request to the daemon on behalf of the caller, with retries, and returns its result.
    pub(crate) async fn request<R: DeserializeOwned>(&self, request: Request) -> Result<R, Error> {
        self.request_at(request).await.map(|(result, _)| result)
    }

    /// Sends a request to the daemon, and returns its result with the revision of the store that
    /// answered.
    pub(crate) async fn request_at<R: DeserializeOwned>(
        &self,
        request: Request,
    ) -> Result<(R, u64), Error> {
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
            let is_refused =
                outcome.as_ref().is_err_and(|error| error.code() == Some(ErrorCode::Quota));
            self.node.was_quota_refused.store(is_refused, Ordering::Relaxed);
        }
        let (reply, _) = outcome?;
        // Remember the reply's Raft term and revision, for later response headers. A reply about
        // keys that Raft does not replicate has no term. Both numbers are then 0, which changes
        // nothing, because the remembered values only grow.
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
    // Rule out `Denied` first, only to avoid a side effect: `Status::from` would log a warning for
    // it.
    error.code() != Some(ErrorCode::Denied) && Status::from(error.clone()).code == Code::Unavailable
}

pub(crate) fn stopping() -> Error {
    Failure::new(ErrorCode::ShuttingDown, "the daemon is shutting down").into()
}
