//! Runs the renewals of one lease, or its claim to a lock, on connections that others use too.
//!
//! Each link chooses its node by itself. When its request fails, it moves on to the next node, and
//! leaves the connection open, so the trouble of one lease does not disturb the others.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use distdb_protocol::client::{Error, Machine, Output, decode};
use distdb_protocol::ops::Id;
use distdb_protocol::ops::request::Call;
use serde_json::{Map, Value as Json, json};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout_at;

use crate::raw::{Clock, Deadline, open_any};
use crate::tokio::multiplexer::RequestMultiplexer;
use crate::tokio::pool::ConnectionPool;

/// Sends the requests of one state machine, and passes it the answers, like a
/// [`Link`](crate::tokio::Link) without a connection of its own.
pub(super) struct SharedLink {
    pool: Arc<ConnectionPool>,
    purpose: Purpose,
    /// The index of the current node's socket.
    at: usize,
    /// The latest request to each node, by the index of its socket, until it is answered.
    unanswered: BTreeMap<usize, PendingAnswer>,
}

/// What the requests of a [`SharedLink`] do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Renewals,
    Claim,
}

type PendingAnswer = Pin<Box<dyn Future<Output = Result<Vec<u8>, Error>> + Send>>;

impl SharedLink {
    /// Creates a link that tries the client's current node first.
    pub(super) fn new(pool: &Arc<ConnectionPool>, purpose: Purpose) -> Self {
        Self { pool: Arc::clone(pool), purpose, at: pool.node(), unanswered: BTreeMap::new() }
    }

    /// Opens the shared connection now, unless it is open. When the first request is due, the
    /// process may have no free descriptor. A failure is left for that request to handle.
    pub(super) fn connect_early(&mut self) {
        let _ = self.connect();
    }

    /// Sends later requests to the current node of `other`. Returns whether that is another node.
    pub(super) fn follow(&mut self, other: &Self) -> bool {
        std::mem::replace(&mut self.at, other.at) != other.at
    }

    /// Runs `machine`, whose clock is [`Clock::Boot`], until it has an event for the caller.
    ///
    /// This method is cancel safe.
    pub(super) async fn next<M: Machine>(&mut self, machine: &mut M) -> Result<M::Event, Error> {
        let clock = Clock::Boot;
        loop {
            match machine.output() {
                Some(Output::Event(event)) => return Ok(event),
                Some(Output::Send(call, _)) => {
                    self.send(*call).or_else(|error| machine.on_error(clock.now(), error))?;
                }
                Some(Output::Disconnect) => {
                    self.leave_node();
                    // Let the task of a closed connection end, which frees its descriptor.
                    tokio::task::yield_now().await;
                }
                None => {
                    let pause = machine.wake_at().map_or(Duration::MAX, |at| at.since(clock.now()));
                    match self.receive_within(pause).await {
                        Some(Ok(line)) => machine.on_line(clock.now(), &line)?,
                        Some(Err(error)) => machine.on_error(clock.now(), error)?,
                        None => machine.on_idle(clock.now())?,
                    }
                }
            }
        }
    }

    fn send(&mut self, mut call: Call) -> Result<(), Error> {
        // A request can't be taken back from a shared connection. A repeated claim would stay open
        // beside the first, count against the node's limits, and get the same answer.
        if self.purpose == Purpose::Claim && self.unanswered.contains_key(&self.at) {
            return Ok(());
        }
        let (connection, permit) = self.connect()?;
        let id = connection.next_id();
        let machine_id = call.id.replace(Id::Unsigned(id));
        let line = call.to_line();
        let socket = self.pool.config.sockets()[self.at].clone();
        let timeout = self.pool.config.timeout;
        let answer = async move {
            // The state machine has its own timers.
            match connection.exchange(id, line, permit, Deadline::after(Duration::MAX)).await {
                Ok(line) => with_id(&line, machine_id.as_ref()),
                Err((lost, _)) => Err(connection.error(lost, &socket, timeout)),
            }
        };
        self.unanswered.insert(self.at, Box::pin(answer));
        Ok(())
    }

    /// Returns a connection to the first node that has a daemon, and for a claim its permit.
    fn connect(
        &mut self,
    ) -> Result<(Arc<RequestMultiplexer>, Option<OwnedSemaphorePermit>), Error> {
        let ConnectionPool { config, leases, .. } = &*self.pool;
        open_any(config.find_sockets()?, &mut self.at, |socket| match self.purpose {
            Purpose::Renewals => {
                // Without a free descriptor, the client's ordinary connection keeps the lease.
                let renewals = leases.for_renewal(config, socket);
                Ok((renewals.or_else(|error| self.pool.connection_to(socket).ok_or(error))?, None))
            }
            Purpose::Claim => {
                let (connection, permit) = leases.for_claim(config, socket)?;
                Ok((connection, Some(permit)))
            }
        })
    }

    fn leave_node(&mut self) {
        let sockets = self.pool.config.sockets();
        if self.unanswered.remove(&self.at).is_some() {
            self.pool.leases.close_if_hung(&sockets[self.at]);
        }
        self.at = (self.at + 1) % sockets.len().max(1);
    }

    async fn receive_within(&mut self, pause: Duration) -> Option<Result<Vec<u8>, Error>> {
        if !pause.is_zero() {
            return timeout_at(Deadline::after(pause).node.into(), self.receive()).await.ok();
        }
        // A timer of tokio takes up to a millisecond, even if it is already due.
        tokio::select! {
            biased;
            answer = self.receive() => Some(answer),
            () = tokio::task::yield_now() => None,
        }
    }

    /// Waits for the answer of the current node, and discards those of other nodes.
    async fn receive(&mut self) -> Result<Vec<u8>, Error> {
        poll_fn(|context| {
            let mut current = Poll::Pending;
            self.unanswered.retain(|at, answer| {
                let answer = answer.as_mut().poll(context);
                let is_pending = answer.is_pending();
                if *at == self.at {
                    current = answer;
                }
                is_pending
            });
            current
        })
        .await
    }
}

/// Gives the answer `line` the id that the state machine had chosen for its request.
fn with_id(line: &[u8], id: Option<&Id>) -> Result<Vec<u8>, Error> {
    let mut reply: Map<String, Json> =
        serde_json::from_slice(line).map_err(|error| decode::unreadable(&error))?;
    reply.insert("id".to_owned(), json!(id));
    Ok(Json::Object(reply).to_string().into_bytes())
}
