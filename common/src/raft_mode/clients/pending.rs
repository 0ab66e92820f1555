//! The requests that are not answered yet, and the order of a client's writes.
//!
//! The writes of a connection take effect in the order in which the client sent them, even if the
//! leader changes. Two rules ensure that:
//!
//! 1. A write is given to a leader only if the same leader got the previous write in the same term,
//!    or if that one was answered. If not, it waits.
//! 2. A leader returns no writes while it leads, and accepts none that were meant for another term.
//!    So a node that gets a write back also gets all later ones back.
//!
//! So a returned write is again ahead of the later ones: these wait here, or have yet to come back.
//! A write that was lost with its leader may be in the next leader's log, and is then ahead of
//! everything that the next leader is given.
//!
//! The one exception is a renewal, which overtakes the writes that a busy leader holds back.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::identity::LeaseId;
use crate::key::Key;
use crate::kv::command::{Command, Origin, Proposal};
use crate::ops::Id;
use crate::ops::etcd_auth::EtcdUser;
use crate::ops::reply::Header;
use crate::ops::version::VersionGatedFeature;
use crate::protocol::RequestId;
use crate::protocol::waiting_requests::WaitingRequests;
use crate::raft::log::Entry;
use crate::raft_mode::partial_reply::FullOrPartialReply;
use crate::raft_mode::query::StateQuery;
use crate::raft_mode::renewal_priority::may_overtake;
use crate::raft_mode::replica::Replica;
use crate::raft_mode::request_action::RequestDispatch;
use crate::term::Index;
use crate::time::Time;

/// The most requests that wait for an answer. Further ones are refused.
const PENDING_MAX: usize = 20_000;

/// The requests that are not answered yet. Only these methods change one.
///
/// Invariant: each request in `waiting` is in `all`.
#[derive(Debug, Default)]
pub(super) struct PendingRequests {
    all: WaitingRequests<PendingRequest>,
    /// The requests that no leader has.
    waiting: BTreeSet<RequestId>,
    /// Whether any of them may have become ready to go since the last check.
    may_go: bool,
}

#[derive(Debug)]
pub(super) struct PendingRequest {
    /// What its client calls it.
    name: Option<Id>,
    /// A cancelled claim is withdrawn as soon as it is in the log.
    pub(super) is_cancelled: bool,
    pub(super) action: RequestDispatch,
    pub(super) form: FullOrPartialReply,
    /// What it uses that version 1 lacks.
    pub(super) feature: Option<&'static VersionGatedFeature>,
    /// If rules can limit its user: the digest of those that have allowed it.
    pub(super) rules: Option<u64>,
    pub(super) etcd_user: Option<EtcdUser>,
    /// Whether it is the write of an etcd user, in the form that version 2 has.
    pub(super) omits_user: bool,
    /// For a session's read: the revision that the state must reach.
    pub(super) session: Option<u64>,
    /// For a read: the entry that the state must have.
    pub(super) index: Option<Index>,
    /// For a claim: its lock and its lease.
    pub(super) lock: Option<(Key, LeaseId)>,
    /// For a claim: its time was over, and it is being withdrawn.
    pub(super) is_withdrawn: bool,
    /// The term of the leader that has the request.
    given: Option<u64>,
    /// Whether it may have gone ahead of earlier writes of its connection.
    has_overtaken: bool,
    /// The revision of the state to which the leader applied it.
    pub(super) judged_at: u64,
    /// Whether an earlier leader may have applied it. It is only tried again if that is harmless.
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
            omits_user: false,
            session,
            index: None,
            lock,
            is_withdrawn: false,
            given: None,
            has_overtaken: false,
            judged_at: 0,
            is_uncertain: false,
        }
    }

    /// The bytes that it takes in the log.
    pub(super) fn log_bytes(&self) -> usize {
        let RequestDispatch::Write { command, .. } = &self.action else { return 0 };
        Entry::OVERHEAD + command.len()
    }

    pub(super) fn may_overtake(&self, replica: &Replica) -> bool {
        matches!(&self.action, RequestDispatch::Write { command, .. } if may_overtake(replica, command))
    }

    /// Whether it is a write that stores copies of values.
    pub(super) fn copies(&self) -> bool {
        let RequestDispatch::Write { command, .. } = &self.action else { return false };
        let request = Proposal::read(command).and_then(|it| it.command.into_request());
        request.is_some_and(|it| it.view().any(|access| access.copies()))
    }

    /// The leader may report the outcome of a write before this node has applied it; the header's
    /// revision must then still be at least that of the reply.
    pub(super) fn reply_header(&self, replica: &Replica) -> Header {
        let header = replica.header(None);
        Header { revision: header.revision.max(Some(self.judged_at)), ..header }
    }

    pub(super) fn may_be_applied(&self) -> bool {
        self.action.changes() && (self.given.is_some() || self.is_uncertain)
    }
}

/// The timeout for withdrawing a claim.
const WITHDRAWAL: Duration = Duration::from_secs(5);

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
        // The next write may have waited for this one.
        self.may_go |= matches!(pending.action, RequestDispatch::Write { .. });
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

    /// Whether [`Self::take_waiting`] is due.
    pub(super) fn may_go(&self) -> bool {
        self.may_go
    }

    pub(super) fn wake(&mut self) {
        self.may_go = true;
    }

    /// The requests that no leader has. The caller routes each, or lets it [`Self::wait`] again.
    pub(super) fn take_waiting(&mut self) -> BTreeSet<RequestId> {
        self.may_go = false;
        std::mem::take(&mut self.waiting)
    }

    pub(super) fn wait(&mut self, id: RequestId) {
        self.waiting.insert(id);
    }

    /// Whether the leader of `term` got the previous write, if that is not answered.
    pub(super) fn follows(&self, request: RequestId, term: u64) -> bool {
        let is_in_order = |it: &PendingRequest| !it.has_overtaken || it.given != Some(term);
        let mut before = self.all.before(request).rev().filter(|(_, it)| is_in_order(it));
        let write =
            before.find(|(_, pending)| matches!(pending.action, RequestDispatch::Write { .. }));
        write.is_none_or(|(_, pending)| pending.given == Some(term))
    }

    /// If a request `overtakes`, later writes don't follow it, but the write before it.
    pub(super) fn note_order(&mut self, id: RequestId, overtakes: bool) {
        if overtakes {
            self.change(id, |pending| pending.has_overtaken = true);
        }
    }

    /// The leader of `term` gets a request.
    pub(super) fn give(&mut self, id: RequestId, term: u64) {
        self.change(id, |pending| pending.given = Some(term));
    }

    /// Lets a request wait for the next leader. Returns the term of the leader that had it.
    pub(super) fn retry(&mut self, request: RequestId) -> Option<u64> {
        let pending = self.all.get_mut(request)?;
        self.waiting.insert(request);
        pending.given.take()
    }

    /// Like [`Self::retry`], if the leader that had it may have carried it out.
    pub(super) fn retry_uncertain(&mut self, id: RequestId) {
        self.change(id, |pending| pending.is_uncertain = true);
        self.retry(id);
    }

    /// The leader has applied a write at this revision.
    pub(super) fn on_applied(&mut self, id: RequestId, revision: u64) {
        self.change(id, |pending| pending.judged_at = revision);
    }

    /// A read waits for the state to have this entry.
    pub(super) fn await_index(&mut self, id: RequestId, index: Index) {
        self.change(id, |pending| pending.index = Some(index));
    }

    /// The leader has reported the remaining times of the leases that a read shows.
    pub(super) fn on_lease_times(&mut self, id: RequestId, times: Vec<(LeaseId, u64)>) {
        self.change(id, |pending| {
            if let RequestDispatch::Read(StateQuery::Client(request)) = &pending.action {
                pending.action = RequestDispatch::Read(StateQuery::Timed(request.clone(), times));
            }
        });
    }

    /// A write was applied, and its answer is the result of a query.
    pub(super) fn become_read(&mut self, id: RequestId, query: StateQuery) {
        self.change(id, |pending| {
            pending.action = RequestDispatch::Read(query);
            pending.is_uncertain = true; // Then a failure never says that nothing was done.
        });
    }

    /// A claim was applied, and waits for its lock. Returns the name of that.
    pub(super) fn await_grant(&mut self, now: Time, id: RequestId, token: u64) -> Option<Key> {
        let pending = self.all.get_mut(id)?;
        let (name, _) = pending.lock.clone()?;
        pending.given = None;
        pending.is_uncertain = true; // A failure must not say that nothing was done.
        pending.action = RequestDispatch::Await(token);
        if pending.is_cancelled {
            self.all.postpone(id, now);
        }
        Some(name)
    }

    /// If the request waits for a lock, it becomes the write that withdraws the claim. Returns the
    /// token of that.
    pub(super) fn withdraw(&mut self, now: Time, id: RequestId) -> Option<u64> {
        let pending = self.all.get_mut(id)?;
        let (&RequestDispatch::Await(token), Some((name, _))) =
            (&pending.action, pending.lock.clone())
        else {
            return None;
        };
        let command = Command::Withdraw { name, token }.encode(&Origin::default());
        // Withdrawing a claim twice is harmless.
        pending.action = RequestDispatch::Write { command, is_tagged: true };
        pending.is_withdrawn = true;
        pending.rules = None;
        self.all.postpone(id, now + WITHDRAWAL);
        self.retry(id);
        Some(token)
    }

    /// Ends a read or a claim as its deadline would. Returns whether there is one of that name.
    pub(super) fn cancel(&mut self, now: Time, connection: u64, name: &Id) -> bool {
        let all = &mut self.all;
        let waits =
            |it: &PendingRequest| !it.is_cancelled && (it.lock.is_some() || !it.action.changes());
        let found = all.find(connection, |it| it.name.as_ref() == Some(name) && waits(it));
        let Some((id, pending)) = found else { return false };
        pending.is_cancelled = true;
        let is_under_way =
            matches!(pending.action, RequestDispatch::Write { .. }) && pending.may_be_applied();
        all.postpone(id, if is_under_way { now + WITHDRAWAL } else { now });
        true
    }

    fn change(&mut self, id: RequestId, change: impl FnOnce(&mut PendingRequest)) {
        if let Some(pending) = self.all.get_mut(id) {
            change(pending);
        }
    }
}
