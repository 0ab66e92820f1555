//! The requests that are not answered yet, and the order of a client's writes.
//!
//! The writes of a connection take effect in the order in which the client sent them, even if the
//! leader changes. Two rules ensure that:
//!
//! 1. A write is sent to a leader only if the previous write was answered, or went to the same
//!    leader in the same term. Otherwise the write waits.
//! 2. A leader passes no writes back while it leads, and accepts none that were meant for another
//!    term. So a node that gets a write back also gets all later writes back.
//!
//! So a write that comes back is still ahead of the later writes, which either wait here or have
//! yet to come back. A write that was lost with its leader may be in the next leader's log. It is
//! then ahead of everything that is sent to the next leader.
//!
//! There are two exceptions. The renewal of a lease overtakes the writes that a busy leader holds
//! back. And a `queue_take` that sees no free item begins as a read, which has no place in the order.

use std::collections::BTreeSet;
use std::time::Duration;

use distdb_protocol::identity::LeaseId;
use distdb_protocol::key::Key;
use distdb_protocol::ops::Id;
use distdb_protocol::ops::etcd_auth::EtcdUser;
use distdb_protocol::ops::reply::Header;
use distdb_protocol::ops::version::VersionGatedFeature;
use distdb_protocol::term::Index;
use distdb_protocol::time::Time;
use distdb_store::kv::command::{Command, Origin, Proposal};

use crate::consensus::log::Entry;
use crate::modes::raft::partial_reply::FullOrPartialReply;
use crate::modes::raft::query::StateQuery;
use crate::modes::raft::renewal_priority::may_overtake;
use crate::modes::raft::replica::Replica;
use crate::modes::raft::request_action::RequestDispatch;
use crate::step::RequestId;
use crate::step::waiting_requests::WaitingRequests;

/// A soft limit on the client requests that wait for an answer on this node. Beyond it, only
/// connections with very few waiting requests may add more. So greedy clients can't shut out
/// others.
const PENDING_MAX: usize = 20_000;

/// The unanswered requests of this node's clients, with their deadlines.
///
/// Invariant: each request in `waiting` is in `all`.
#[derive(Debug, Default)]
pub(super) struct PendingRequests {
    all: WaitingRequests<PendingRequest>,
    /// The requests that wait to be sent to a leader.
    waiting: BTreeSet<RequestId>,
    /// Whether a request in `waiting` may have become ready since the last `take_waiting`.
    needs_routing: bool,
}

#[derive(Debug)]
pub(super) struct PendingRequest {
    /// The `id` that the client gave the request, by which it can cancel it.
    name: Option<Id>,
    /// Whether the client has cancelled this request. If it is a lock request that still gets
    /// committed, this node then takes it out of the lock's queue again.
    pub(super) is_cancelled: bool,
    pub(super) action: RequestDispatch,
    pub(super) form: FullOrPartialReply,
    /// The newest protocol feature that the request uses. The leader's release must support it.
    /// `None` if the request needs nothing new.
    pub(super) feature: Option<&'static VersionGatedFeature>,
    /// A hash of the access rules under which this node authorized the request. The request may be
    /// rejected if the rules change before it runs. `None` if it is exempt, as a lease renewal is.
    pub(super) rules: Option<u64>,
    pub(super) etcd_user: Option<EtcdUser>,
    /// For a read with session consistency: the minimum revision that the client asked for. This
    /// node must reach that revision before it serves the read.
    pub(super) session: Option<u64>,
    /// For a linearizable read: the log index that this node must apply first.
    pub(super) index: Option<Index>,
    /// For a `lock` or `elect` request: the lock's name, and the lease under which it is to be
    /// held.
    pub(super) lock: Option<(Key, LeaseId)>,
    /// Whether this is a lock request that has timed out. It has then been turned into a write that
    /// removes it from the lock's queue.
    pub(super) is_withdrawn: bool,
    /// The term of the leader that is handling the request; `None` if no leader is.
    leader_term: Option<u64>,
    /// Whether this write may have been sent to the leader ahead of earlier writes of its
    /// connection. Only renewals, such as those of leases, may do that.
    has_overtaken: bool,
    /// The leader's revision after it applied the write; 0 until the leader has reported that.
    pub(super) applied_revision: u64,
    /// Whether this request may already have taken effect, for example at a leader that was then
    /// lost. If it fails now, the client is told that the outcome is unknown.
    pub(super) is_uncertain: bool,
}

impl PendingRequest {
    pub(super) fn new(
        name: Option<Id>,
        action: RequestDispatch,
        form: FullOrPartialReply,
        feature: Option<&'static VersionGatedFeature>,
        session: Option<u64>,
        lock: Option<(Key, LeaseId)>,
    ) -> Self {
        Self {
            name,
            is_cancelled: false,
            action,
            form,
            feature,
            rules: None,
            etcd_user: None,
            session,
            index: None,
            lock,
            is_withdrawn: false,
            leader_term: None,
            has_overtaken: false,
            applied_revision: 0,
            is_uncertain: false,
        }
    }

    /// The size of the request's log entry; 0 unless it is a write.
    pub(super) fn log_bytes(&self) -> usize {
        let RequestDispatch::Write { command, .. } = &self.action else { return 0 };
        Entry::OVERHEAD + command.len()
    }

    pub(super) fn may_overtake(&self, replica: &Replica) -> bool {
        matches!(&self.action, RequestDispatch::Write { command, .. } if may_overtake(replica, command))
    }

    /// Whether this request is a `keep_value` write, which rewrites a key with a copy of its
    /// current value.
    pub(super) fn copies(&self) -> bool {
        let RequestDispatch::Write { command, .. } = &self.action else { return false };
        let request = Proposal::read(command).and_then(|proposal| proposal.command.into_request());
        request.is_some_and(|request| request.view().any(|access| access.copies()))
    }

    /// Builds the reply's header. The leader may report a write's outcome before this node has
    /// applied it, so the revision is raised to include the client's own write.
    pub(super) fn reply_header(&self, replica: &Replica) -> Header {
        let header = replica.header(None);
        Header { revision: header.revision.max(Some(self.applied_revision)), ..header }
    }

    pub(super) fn may_be_applied(&self) -> bool {
        self.action.changes() && (self.leader_term.is_some() || self.is_uncertain)
    }
}

/// The timeout of the write that withdraws a lock claim from the lock's queue.
const WITHDRAWAL_TIMEOUT: Duration = Duration::from_secs(5);

impl PendingRequests {
    pub(super) fn admits(&self, id: RequestId) -> bool {
        self.all.admits(id, PENDING_MAX)
    }

    pub(super) fn add(&mut self, id: RequestId, pending: PendingRequest, deadline: Time) {
        self.all.add(id, pending, Some(deadline));
    }

    pub(super) fn get(&self, id: RequestId) -> Option<&PendingRequest> {
        self.all.get(id)
    }

    /// Removes a request that was answered or abandoned.
    pub(super) fn take(&mut self, id: RequestId) -> Option<PendingRequest> {
        let pending = self.all.take(id)?;
        // A connection's writes are sent in order, so removing one may unblock the next.
        self.needs_routing |= matches!(pending.action, RequestDispatch::Write { .. });
        self.waiting.remove(&id);
        Some(pending)
    }

    pub(super) fn take_all(&mut self) -> impl Iterator<Item = (RequestId, PendingRequest)> + use<> {
        self.waiting.clear();
        self.all.take_all()
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.all.deadline()
    }

    pub(super) fn next_late(&mut self, now: Time) -> Option<RequestId> {
        self.all.next_late(now)
    }

    /// Whether it is worth trying again to send the waiting requests to the leader, because one of
    /// them may have become unblocked.
    pub(super) fn needs_routing(&self) -> bool {
        self.needs_routing
    }

    pub(super) fn wake(&mut self) {
        self.needs_routing = true;
    }

    /// Removes the requests that wait for a leader. The caller must route each one, or put it back
    /// with [`Self::wait`].
    pub(super) fn take_waiting(&mut self) -> BTreeSet<RequestId> {
        self.needs_routing = false;
        std::mem::take(&mut self.waiting)
    }

    pub(super) fn wait(&mut self, id: RequestId) {
        self.waiting.insert(id);
    }

    /// Whether the write `request` can be sent to the leader of `term` now, without reordering its
    /// connection's writes. It can if the previous unanswered write went to that same leader, or if
    /// there is none.
    ///
    /// A write that jumped the queue to that leader (`has_overtaken`) does not count as the
    /// previous write. The writes that it passed may still be unsent.
    pub(super) fn follows(&self, request: RequestId, term: u64) -> bool {
        let is_in_order =
            |earlier: &PendingRequest| !earlier.has_overtaken || earlier.leader_term != Some(term);
        let mut before = self.all.before(request).rev().filter(|(_, earlier)| is_in_order(earlier));
        let write =
            before.find(|(_, pending)| matches!(pending.action, RequestDispatch::Write { .. }));
        write.is_none_or(|(_, pending)| pending.leader_term == Some(term))
    }

    /// If `overtakes` is true, records that the write `id` jumped its connection's queue, as a
    /// lease renewal may. Later writes must still wait for the writes that it passed.
    pub(super) fn note_order(&mut self, id: RequestId, overtakes: bool) {
        if overtakes {
            self.change(id, |pending| pending.has_overtaken = true);
        }
    }

    /// Records that the leader of `term` is handling the request.
    pub(super) fn assign(&mut self, id: RequestId, term: u64) {
        self.change(id, |pending| pending.leader_term = Some(term));
    }

    /// Queues a request to be sent to a leader again. Returns the term of the leader that it was
    /// last sent to, or `None` if no leader has it.
    pub(super) fn retry(&mut self, request: RequestId) -> Option<u64> {
        let pending = self.all.get_mut(request)?;
        self.waiting.insert(request);
        pending.leader_term.take()
    }

    /// Queues a request to be sent to a leader again ([`Self::retry`]), and records that its
    /// previous leader may already have executed it.
    pub(super) fn retry_uncertain(&mut self, id: RequestId) {
        self.change(id, |pending| pending.is_uncertain = true);
        self.retry(id);
    }

    /// Records the revision at which the leader has applied a write.
    pub(super) fn on_applied(&mut self, id: RequestId, revision: u64) {
        self.change(id, |pending| pending.applied_revision = revision);
    }

    /// Records the log index that this node must apply before it serves a read.
    pub(super) fn await_index(&mut self, id: RequestId, index: Index) {
        self.change(id, |pending| pending.index = Some(index));
    }

    /// Stores, for a read of leases, how many milliseconds each lease has left at the leader.
    pub(super) fn on_lease_times(&mut self, id: RequestId, times: Vec<(LeaseId, u64)>) {
        self.change(id, |pending| {
            if let RequestDispatch::Read(query) = &mut pending.action
                && let StateQuery::Client(request) = &**query
            {
                **query = StateQuery::Timed(request.clone(), times);
            }
        });
    }

    /// Turns the pending write `id` into the read `query`, whose result becomes the write's reply.
    /// The read is linearizable, so it waits until this node has applied the write. The client thus
    /// gets its reply only once the write is in effect here.
    pub(super) fn become_read(&mut self, id: RequestId, query: StateQuery) {
        self.change(id, |pending| {
            pending.action = RequestDispatch::Read(query.into());
            pending.is_uncertain = true; // Then a failure never says that nothing was done.
        });
    }

    /// Turns the pending read `id` into the write `action`, which waits to be sent to the leader.
    pub(super) fn become_write(&mut self, id: RequestId, action: RequestDispatch) {
        self.change(id, |pending| {
            pending.action = action;
            pending.index = None;
            pending.is_uncertain = false; // A read has changed nothing, even if it was lost.
        });
        self.retry(id);
        self.wake();
    }

    /// Records that the lock request `id` has entered the lock's queue with the fencing token
    /// `token`, and now waits to be granted. Returns the lock's name, or `None` if `id` is not a
    /// pending lock request.
    pub(super) fn await_grant(&mut self, now: Time, id: RequestId, token: u64) -> Option<Key> {
        let pending = self.all.get_mut(id)?;
        let (name, _) = pending.lock.clone()?;
        pending.leader_term = None;
        pending.is_uncertain = true; // A failure must not say that nothing was done.
        pending.action = RequestDispatch::Await(token);
        if pending.is_cancelled {
            self.all.postpone(id, now);
        }
        Some(name)
    }

    /// Gives up waiting for a lock: turns the request `id` into a write that removes it from the
    /// lock's queue. Returns its fencing token, or `None` if it was not waiting for a lock.
    pub(super) fn withdraw(&mut self, now: Time, id: RequestId) -> Option<u64> {
        let pending = self.all.get_mut(id)?;
        let (&RequestDispatch::Await(token), Some((name, _))) =
            (&pending.action, pending.lock.clone())
        else {
            return None;
        };
        let command = Command::Withdraw { name, token }.encode(&Origin::default());
        // Leaving a lock's queue twice is harmless, so mark this write as safe to retry
        // (`is_tagged`).
        pending.action = RequestDispatch::Write { command, is_tagged: true };
        pending.is_withdrawn = true;
        pending.rules = None;
        self.all.postpone(id, now + WITHDRAWAL_TIMEOUT);
        self.retry(id);
        Some(token)
    }

    /// Cancels the read or lock request with the client-chosen id `name`, by making it time out
    /// now. Returns whether the request was found.
    ///
    /// A lock request that is still being committed times out a little later. It may yet enter the
    /// lock's queue, and must then be removed from there.
    pub(super) fn cancel(&mut self, now: Time, connection: u64, name: &Id) -> bool {
        let all = &mut self.all;
        let waits = |pending: &PendingRequest| {
            !pending.is_cancelled && (pending.lock.is_some() || !pending.action.changes())
        };
        let found =
            all.find(connection, |pending| pending.name.as_ref() == Some(name) && waits(pending));
        let Some((id, pending)) = found else { return false };
        pending.is_cancelled = true;
        let is_under_way =
            matches!(pending.action, RequestDispatch::Write { .. }) && pending.may_be_applied();
        all.postpone(id, if is_under_way { now + WITHDRAWAL_TIMEOUT } else { now });
        true
    }

    fn change(&mut self, id: RequestId, change: impl FnOnce(&mut PendingRequest)) {
        if let Some(pending) = self.all.get_mut(id) {
            change(pending);
        }
    }
}
