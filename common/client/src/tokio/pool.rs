//! Sends and retries the requests of the tokio client. It holds the connections and the request ids
//! that a client's clones share.

use std::ops::Deref;
use std::path::Path;
use std::sync::{Arc, Mutex};

use distdb_protocol::client::retry::{Attempts, Awaits, RequestIds, Step};
use distdb_protocol::client::{Error, Patience, Policy};
use distdb_protocol::ops::failure::{Applied, ErrorCode};
use distdb_protocol::ops::reply::ReplyLine;
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::ops::{Id, OUTSTANDING_MAX, frame};
use distdb_protocol::sizes::LINE_BYTES_MAX;
use serde::de::DeserializeOwned;

use crate::config::Config;
use crate::key_value::invalid;
use crate::raw::{self, Clock, Deadline};
use crate::shared_methods::lock;
use crate::tokio::lease_connections::LeaseConnections;
use crate::tokio::link::{Link, NodeLineReader};
use crate::tokio::multiplexer::RequestMultiplexer;

#[derive(Debug)]
pub(super) struct ConnectionPool {
    pub(super) config: Config,
    /// Until this deadline, dropping a lease skips the blocking request that would revoke it. The
    /// deadline is set after one such request has failed. Without it, a program that drops many
    /// leases while the cluster has no quorum would block for one timeout per lease.
    pub(super) skip_revocations_until: Mutex<Option<Deadline>>,
    pub(super) leases: LeaseConnections,
    current: Mutex<ActivePoolConnection>,
    /// The request id generators that are not in use; each has its own client id.
    ///
    /// To recognize a retried write, a node remembers only the latest writes of each client id.
    /// With one shared id, thousands of concurrent writes could make it forget a write before its
    /// retry arrives. So each request in flight borrows a generator for itself.
    idle_ids: Mutex<Vec<RequestIds>>,
}

#[derive(Debug, Default)]
struct ActivePoolConnection {
    /// The index of the connected node's socket, or of the next socket to try.
    at: usize,
    connection: Option<Arc<RequestMultiplexer>>,
}

/// A request id generator that returns to the pool on drop, even if the request is cancelled.
#[derive(Debug)]
pub(super) struct BorrowedRequestIds<P: Deref<Target = ConnectionPool>>(P, pub(super) RequestIds);

impl<P: Deref<Target = ConnectionPool>> BorrowedRequestIds<P> {
    pub(super) fn of(pool: P) -> Self {
        let idle = lock(&pool.idle_ids).pop();
        Self(pool, idle.unwrap_or_else(raw::request_ids))
    }
}

impl<P: Deref<Target = ConnectionPool>> Drop for BorrowedRequestIds<P> {
    fn drop(&mut self) {
        let mut idle = lock(&self.0.idle_ids);
        if idle.len() < OUTSTANDING_MAX {
            idle.push(self.1.clone());
        }
    }
}

impl ConnectionPool {
    pub(super) fn new(config: Config) -> Self {
        Self {
            config,
            skip_revocations_until: Mutex::default(),
            leases: LeaseConnections::default(),
            current: Mutex::default(),
            idle_ids: Mutex::default(),
        }
    }

    pub(super) fn link(&self) -> Link {
        Link::new(self.config.clone(), self.node())
    }

    /// Returns the index of the socket that the next request tries first.
    pub(super) fn node(&self) -> usize {
        lock(&self.current).at
    }

    /// Returns the connection of ordinary requests, if it is open and leads to `socket`.
    pub(super) fn connection_to(&self, socket: &Path) -> Option<Arc<RequestMultiplexer>> {
        let current = lock(&self.current);
        let connection = current.connection.as_ref().filter(|connection| connection.is_open())?;
        (self.config.sockets()[current.at] == socket).then(|| Arc::clone(connection))
    }

    /// Sends a request, and retries until the timeout if that is safe and may help.
    pub(super) async fn run<R: DeserializeOwned>(
        &self,
        call: Call,
        policy: Policy,
    ) -> Result<(ReplyLine<R>, Vec<u8>), Error> {
        let clock = Clock::Monotonic;
        let mut ids = BorrowedRequestIds::of(self);
        let now = clock.now();
        let deadline = Deadline::after(policy.timeout);
        let mut attempts = Attempts::new(now, call, now + deadline.remaining(), policy, &mut ids.1);
        loop {
            let (at, line) = match self.connect(attempts.awaits(), deadline).await {
                Ok((at, ordinary)) => {
                    let connection = self.reserved_for(attempts.call(), at).unwrap_or(ordinary);
                    (at, self.exchange(at, &connection, &mut attempts, policy).await)
                }
                Err(error) => (usize::MAX, Err(error)),
            };
            let pause = match line {
                Ok(mut line) => match on_answer(&mut attempts, &mut line, &mut ids.1) {
                    Step::Done(reply) => return Ok((reply, line)),
                    step @ (Step::Continue | Step::Retry(_) | Step::Failed(_)) => {
                        self.pause_after(step, at, policy)?
                    }
                },
                Err(error) => self.pause_after(
                    attempts.on_error::<R>(clock.now(), error, &mut ids.1),
                    at,
                    policy,
                )?,
            };
            if let Some(pause) = pause {
                tokio::time::sleep(pause).await;
            }
        }
    }

    /// Returns the connection to the node `at` on which `call` overtakes ordinary requests, if
    /// there is one. Only a revocation does, because other clients may be waiting for its locks.
    fn reserved_for(&self, call: &Call, at: usize) -> Option<Arc<RequestMultiplexer>> {
        if !matches!(call.request, Request::LeaseRevoke(_)) {
            return None;
        }
        self.leases.for_revocation(&self.config.sockets()[at])
    }

    /// Returns how long to sleep before retrying a request (`None`: no sleep), or the request's
    /// final error. `step` is the outcome of its last attempt, on the node with the index `at`. If
    /// that node has failed, later requests go to the next node.
    fn pause_after<R>(
        &self,
        step: Step<R>,
        at: usize,
        policy: Policy,
    ) -> Result<Option<std::time::Duration>, Error> {
        match step {
            Step::Done(_) | Step::Continue => Ok(None),
            Step::Retry(pause) => {
                self.switch_node(at);
                Ok(Some(pause))
            }
            Step::Failed(error) => {
                if policy.may_pass(&error, Patience::Failover) {
                    self.switch_node(at);
                }
                Err(error)
            }
        }
    }

    async fn exchange(
        &self,
        at: usize,
        connection: &RequestMultiplexer,
        attempts: &mut Attempts,
        policy: Policy,
    ) -> Result<Vec<u8>, Error> {
        let sockets = self.config.sockets();
        let request = &attempts.call().request;
        let deadline = Deadline { node: Clock::Monotonic.instant(attempts.deadline()) };
        while connection.is_open()
            && let Some(pause) =
                raw::pause_before_sending(request, &sockets[at], sockets, deadline)?
        {
            tokio::time::sleep(pause).await;
        }
        let id = connection.next_id();
        let now = Clock::Monotonic.now();
        let (call, due) = attempts.next_call(now, Some(Id::Unsigned(id)));
        let line = self.config.encode(call);
        let may_change = call.request.may_change();
        if line.len() > LINE_BYTES_MAX {
            // Don't send an oversized request: the node would close the connection, and so fail the
            // other requests that share it.
            let message =
                format!("the request has {} bytes; the limit is {LINE_BYTES_MAX}", line.len());
            return Err(invalid(ErrorCode::TooLarge, message));
        }
        let answer = connection.exchange(id, line, None, Deadline::after(due.since(now))).await;
        answer.map_err(|(lost, applied)| {
            let error = connection.error(lost, &sockets[at], policy.timeout);
            // A node that shuts down cleanly has answered every request that it executed, so an
            // unanswered request was not applied.
            let is_settled = error.code() == Some(ErrorCode::ShuttingDown);
            error.with_applied(if may_change && !is_settled { applied } else { Applied::No })
        })
    }

    /// Returns the index of the current socket and its connection, reconnecting if necessary.
    pub(super) async fn connect(
        &self,
        awaits: Awaits,
        deadline: Deadline,
    ) -> Result<(usize, Arc<RequestMultiplexer>), Error> {
        let mut pauses = raw::connect_pauses();
        loop {
            let error = match self.open() {
                Err(error) if awaits.is_worth_it(&error) => error,
                outcome => return outcome,
            };
            let pause = pauses.next().filter(|pause| *pause < deadline.remaining());
            tokio::time::sleep(pause.ok_or(error)?).await;
        }
    }

    fn open(&self) -> Result<(usize, Arc<RequestMultiplexer>), Error> {
        let ActivePoolConnection { at, connection } = &mut *lock(&self.current);
        let count = self.config.sockets().len().max(1);
        if connection.take_if(|current| count > 1 && current.is_silent()).is_some() {
            *at = (*at + 1) % count;
        }
        if let Some(open) = connection.as_ref().filter(|current| current.is_open()) {
            return Ok((*at, Arc::clone(open)));
        }
        if connection.take().is_some() {
            let socket = &self.config.sockets()[*at];
            let closed = raw::ReceiveError::Closed.error(socket, self.config.timeout);
            (self.config.on_connection)(socket, Some(&closed));
        }
        let opened = NodeLineReader::open(&self.config, at);
        let (lines, writer) = opened.inspect_err(|_| *at = (*at + 1) % count)?;
        Ok((*at, Arc::clone(connection.insert(Arc::new(RequestMultiplexer::spawn(lines, writer))))))
    }

    /// Sends later requests to the node after `from`, unless another request has already switched
    /// nodes. Requests in flight keep the old connection.
    fn switch_node(&self, from: usize) {
        let mut current = lock(&self.current);
        let count = self.config.sockets().len();
        if current.at == from && count > 1 {
            *current = ActivePoolConnection { at: (from + 1) % count, connection: None };
        }
    }
}

/// Passes the JSON of a node's answer to `attempts`, which decides whether to retry. If `answer` is
/// a binary frame, it is reduced to its JSON in place. A malformed frame is treated like malformed
/// JSON.
fn on_answer<R: DeserializeOwned>(
    attempts: &mut Attempts,
    answer: &mut Vec<u8>,
    ids: &mut RequestIds,
) -> Step<R> {
    let mut on_line = |json: &[u8]| attempts.on_line(Clock::Monotonic.now(), json, ids);
    frame::take(answer, &mut on_line).unwrap_or_else(|_| on_line(b""))
}
