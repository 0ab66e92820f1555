//! Fences the writes of a `distdbctl` that runs under a lock, so that none takes effect after the
//! lock has passed to another holder.
//!
//! 1. `lock`, `elect` and `once` name their lock in the environment ([`inherited_locks`]).
//! 2. Before its first write, a client finds out which cluster its node is in. It uses the token of
//!    the innermost lock in that cluster, if there is one.
//! 3. [`plan`] puts the token into the request, and [`reply`] restores the form of the answer.
//! 4. If the node refuses the fenced form only, as for a key in causal mode, the original is sent.
//! 5. A process that has outlived its job drops that job's lock: at its start, or else when the
//!    token is refused. It then plans the write again.
//!
//! # Not done
//!
//! A write with an idempotency key can't carry a token ([`FencePlan::CheckFirst`]). A request has
//! room for one token, so the outer locks in a cluster fence nothing.

pub(crate) mod inherited_locks;
mod plan;
mod reply;

use std::thread;
use std::time::Duration;

use distdb_client::raw::{Channel, Deadline, Link};
use distdb_protocol::client::Patience;
use distdb_protocol::client::retry::{Awaits, modes_of};
use distdb_protocol::identity::ClusterId;
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::fenced::FencedTransaction;
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::ops::status::{Hello, Members, Status};
use distdb_protocol::ops::transaction::Transaction;
use serde::de::{DeserializeOwned, IgnoredAny};

use crate::connect::client::fence::inherited_locks::{InheritedLock, LockLocation};
use crate::connect::client::fence::plan::ClusterFacts;
use crate::connect::client::route::NodeConnector;
use crate::error::CliError;

pub(crate) use plan::FencePlan;
pub(super) use plan::after_refusal;
pub(super) use reply::in_original_form;

/// How often to ask a node that is still joining for the id of its cluster.
const JOIN_POLL: Duration = Duration::from_millis(50);

/// The locks that this process runs under, and what a client has learned about its cluster.
#[derive(Debug, Clone)]
pub(super) struct WriteFence {
    locks: Vec<InheritedLock>,
    cluster: Option<ClusterId>,
    facts: ClusterFacts,
    has_read_status: bool,
    has_dropped_lock: bool,
}

impl WriteFence {
    pub(super) fn inherited() -> Self {
        let locks = inherited_locks::of_this_session();
        let facts = ClusterFacts::assumed();
        Self { locks, cluster: None, facts, has_read_status: false, has_dropped_lock: false }
    }

    /// Whether writes may need a token: this process is under a lock, and that lock is not known to
    /// be in another cluster.
    pub(super) fn may_apply(&self) -> bool {
        !self.locks.is_empty() && (self.cluster.is_none() || self.token().is_some())
    }

    /// Decides how to send `call`, after asking the node for what that depends on.
    pub(super) fn plan(
        &mut self,
        link: &mut Link<NodeConnector>,
        call: &Call,
        deadline: Deadline,
    ) -> Result<FencePlan, CliError> {
        if !self.may_apply() {
            return Ok(FencePlan::Unfenced);
        }
        if matches!(call.request, Request::ModeSet(_)) {
            self.facts.modes = ClusterFacts::assumed().modes;
        }
        if !plan::lacks_fence(&call.request) {
            return Ok(FencePlan::Unfenced);
        }
        // Most writes need no `status`. But over ssh, a wrong assumption about the key's mode would
        // cost a second login, because a refusal closes the connection.
        if plan::needs_modes(call) || link.policy().is_relayed {
            self.read_status(link, deadline)?;
        }
        if self.cluster.is_none() {
            let socket = local_socket_id(link, deadline);
            let lock = self.locks.iter().find(|lock| Some(lock.location.socket) == socket);
            self.cluster = Some(match lock {
                Some(lock) => lock.location.cluster,
                None => cluster_id(link, deadline)?,
            });
        }
        let Some(token) = self.token() else { return Ok(FencePlan::Unfenced) };
        if self.facts.majority.is_none() && plan::needs_majority(&call.request, &self.facts) {
            let Members { members } = read(link, Request::Members, deadline)?;
            let roles = ["leader", "follower", "candidate"];
            let voters = members.iter().filter(|member| roles.contains(&&*member.role)).count();
            self.facts.majority = Some(voters / 2 + 1);
        }
        Ok(plan::of(call, token, &self.facts))
    }

    /// Learns the cluster's id and modes, unless that is done or not needed.
    pub(super) fn read_status(
        &mut self,
        link: &mut Link<NodeConnector>,
        deadline: Deadline,
    ) -> Result<(), CliError> {
        if self.has_read_status || !self.may_apply() {
            return Ok(());
        }
        let status: Status = read(link, Request::Status, deadline)?;
        self.has_read_status = true;
        self.cluster = status.cluster;
        if let Some(modes) = modes_of(&status) {
            self.facts.modes = modes;
        }
        Ok(())
    }

    /// Fails if the lock has had a later holder. This is a linearizable read, without a log entry.
    pub(super) fn check(
        &mut self,
        link: &mut Link<NodeConnector>,
        deadline: Deadline,
    ) -> Result<(), CliError> {
        loop {
            let mut empty = FencedTransaction::new(Transaction::new());
            empty.fence = self.token();
            match read::<IgnoredAny>(link, Request::TransactFenced(empty), deadline) {
                Err(error) if self.drop_freed_after(&error) => {}
                outcome => return outcome.map(drop),
            }
        }
    }

    /// If `error` is the refusal of a token, drops the locks of jobs that have ended without a
    /// stop. Returns whether there were any, so that the write is worth another attempt.
    pub(super) fn drop_freed_after(&mut self, error: &CliError) -> bool {
        let count = self.locks.len();
        if error.fenced {
            self.locks.retain(|lock| !lock.is_freed());
        }
        self.has_dropped_lock |= self.locks.len() < count;
        self.locks.len() < count
    }

    pub(super) fn has_dropped_lock(&self) -> bool {
        self.has_dropped_lock
    }

    fn token(&self) -> Option<u64> {
        let lock = self.locks.iter().rfind(|lock| Some(lock.location.cluster) == self.cluster)?;
        Some(lock.token)
    }
}

/// Returns where the locks are that `link` acquires.
pub(super) fn locate(
    link: &mut Link<NodeConnector>,
    deadline: Deadline,
) -> Result<LockLocation, CliError> {
    let cluster = cluster_id(link, deadline)?;
    Ok(LockLocation { cluster, socket: local_socket_id(link, deadline).unwrap_or(0) })
}

/// Identifies the socket that `link` uses; `None` with `--host`, or if no daemon is listening.
fn local_socket_id(link: &mut Link<NodeConnector>, deadline: Deadline) -> Option<u64> {
    if link.policy().is_relayed {
        return None;
    }
    inherited_locks::socket_id(link.connect(Awaits::Nobody, deadline).ok()?.connection().path())
}

/// Returns the id of the node's cluster, and waits for the node to join one if necessary.
fn cluster_id(link: &mut Link<NodeConnector>, deadline: Deadline) -> Result<ClusterId, CliError> {
    loop {
        let Hello { cluster, node, .. } = read(link, Request::Hello, deadline)?;
        if let Some(cluster) = cluster {
            return Ok(cluster);
        }
        if deadline.remaining() <= JOIN_POLL * 2 {
            let message = format!("{node} has not joined a cluster yet");
            let failure = Failure::new(ErrorCode::NotReady, message);
            return Err(failure.with_hint("distdbctl explain shows why").into());
        }
        thread::sleep(JOIN_POLL);
        link.leave();
    }
}

/// Sends a read on behalf of a write, and retries it for as long as it would retry the write.
fn read<R: DeserializeOwned>(
    link: &mut Link<NodeConnector>,
    request: Request,
    deadline: Deadline,
) -> Result<R, CliError> {
    let patience = if link.policy().is_lasting { Patience::Lasting } else { Patience::Failover };
    let attempts = link.attempts(Call::new(request), deadline).with_patience(patience);
    Ok(link.run(attempts)?.0.result.expect("a success has a result"))
}
