//! The lock claims (requests to acquire a lock) that wait until the lock is free.
//!
//! A claim goes through the log like any write. If the lock is not free, the request waits at the
//! node that received it. This node sees in its own state when the claim is granted, so a release
//! wakes only the next holders. At the claim's deadline, it is first withdrawn through the log, and
//! then the client is told that the lock is busy: no client holds a lock without knowing it. If the
//! claim got the lock meanwhile, the client keeps it, and is told so.
//!
//! A node that lags or is stalled would see the grant late or never, so it polls its leader.

use std::collections::BTreeSet;
use std::time::Duration;

use distdb_protocol::identity::LeaseId;
use distdb_protocol::key::Key;
use distdb_protocol::ops::request::Request;
use distdb_protocol::time::Time;
use distdb_store::kv::lock::GrantEvent;
use distdb_store::kv::state::State;

use crate::step::RequestId;

/// How often a lagging node asks the leader whether its clients' waiting lock requests were
/// granted. This bounds how long a client holds a lock without being told.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The requests of this node's clients that are waiting to acquire a lock. Each is also stored in
/// `PendingRequests`.
#[derive(Debug, Default)]
pub(super) struct LockWaiters {
    /// The waiting lock requests, as `(fencing token, request)`. The token identifies a place in
    /// the lock's queue. Two requests can share one: a client may reconnect and repeat its request
    /// before its old connection is closed.
    waiting: BTreeSet<(u64, RequestId)>,
    /// The lock requests that were granted or ended since the last call of `take_decisions`,
    /// including those of other nodes' clients.
    decisions: Vec<GrantEvent>,
    next_poll_at: Time,
}

impl LockWaiters {
    pub(super) fn wait(&mut self, id: RequestId, token: u64) {
        self.waiting.insert((token, id));
    }

    pub(super) fn forget(&mut self, id: RequestId, token: u64) {
        self.waiting.remove(&(token, id));
    }

    pub(super) fn on_decided(&mut self, decisions: Vec<GrantEvent>) {
        self.decisions.extend(decisions);
    }

    pub(super) fn take_decisions(&mut self) -> Vec<GrantEvent> {
        std::mem::take(&mut self.decisions)
    }

    /// Returns all waiting lock requests, with their fencing tokens, if it is time to ask the
    /// leader whether they were granted. Otherwise returns an empty set.
    pub(super) fn take_due(&mut self, now: Time) -> BTreeSet<(u64, RequestId)> {
        if self.waiting.is_empty() || now < self.next_poll_at {
            return BTreeSet::new();
        }
        self.next_poll_at = now + POLL_INTERVAL;
        self.waiting.clone()
    }

    /// Returns the waiting lock requests that have the fencing token `token`. A request gets its
    /// token when it joins the lock's queue, before the lock is granted.
    pub(super) fn of(&self, token: u64) -> Vec<RequestId> {
        let id = |number| RequestId { connection: number, sequence: number };
        self.waiting.range((token, id(0))..=(token, id(u64::MAX))).map(|(_, id)| *id).collect()
    }

    /// Called after a snapshot was installed. Returns all waiting lock requests, with their fencing
    /// tokens. The caller must look each up in the new state, because the snapshot may have skipped
    /// the entry that granted or ended it.
    pub(super) fn on_snapshot(&mut self) -> BTreeSet<(u64, RequestId)> {
        self.decisions.clear();
        self.waiting.clone()
    }
}

/// Looks up the request for the lock `name` that has the fencing `token`. Returns `Some(true)` if
/// it holds the lock, and `Some(false)` if it has ended. Returns `None` if it still waits, or
/// `state` does not include it yet.
pub(in crate::modes::raft) fn is_granted(state: &State, name: &Key, token: u64) -> Option<bool> {
    match state.locks.is_held(name, token) {
        Some(true) => Some(true),
        None if state.revision >= token => Some(false),
        Some(false) | None => None,
    }
}

/// Returns the lock's name and the lease of a `lock` or `elect` request; `None` for other requests.
pub(super) fn claim_of(request: &Request) -> Option<(Key, LeaseId)> {
    let (Request::Lock(lock) | Request::Elect(lock)) = request else { return None };
    Some((lock.name.clone(), lock.lease))
}
