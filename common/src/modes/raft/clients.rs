//! The requests of this node's clients, from their arrival to their answers.
//!
//! ```text
//!             ┌──────────── no leader, or another one ───────────┐
//!             ▼                                                  │
//!  client ─▶ waiting ─┬─ this node leads ──▶ here ───────────────┤
//!                     └─ another leads ────▶ forwarded ──────────┤
//!                                                                └─▶ answered
//! ```
//!
//! The `pending` module keeps each connection's writes in order along these paths.
//!
//! If the leader is lost, a request is retried if it was certainly not executed, or is safe to
//! repeat: a read, or a write with a request id. Others fail with an unknown outcome. A request
//! fails at its deadline; a waiting lock claim is first withdrawn, which takes a little longer.

mod empty_takes;
mod forwarding;
mod lock_replies;
mod lock_waiters;
mod outdated_rules;
mod pending;
mod timeout;
mod waiting_reads;

pub(super) use lock_waiters::is_granted;

use std::collections::BTreeSet;

use distdb_protocol::identity::NodeId;
use distdb_protocol::ops::Id;
use distdb_protocol::ops::cluster::Transferred;
use distdb_protocol::ops::etcd_auth::EtcdUser;
use distdb_protocol::ops::failure::{Applied, ErrorCode, Failure, Reason};
use distdb_protocol::ops::fences::Fences;
use distdb_protocol::ops::reply::{Reply, Served, Unlocked};
use distdb_protocol::ops::request::Call;
use distdb_protocol::ops::version::FENCES;
use distdb_protocol::time::Time;
use distdb_store::kv::lock::GrantEvent;
use distdb_store::kv::outcome::{Outcome, Refused};
use distdb_store::kv::session;

use crate::consensus::ApplyStatus;
use crate::modes::raft::clients::forwarding::ForwardedRequests;
use crate::modes::raft::clients::lock_waiters::LockWaiters;
use crate::modes::raft::clients::outdated_rules::{
    check_rules, depends_on_rules, rules_to_confirm,
};
use crate::modes::raft::clients::pending::{PendingRequest, PendingRequests};
use crate::modes::raft::clients::waiting_reads::WaitingReads;
use crate::modes::raft::failures::{RETRY_AFTER_MS, leader_lost};
use crate::modes::raft::message::{Answered, Ask, Message};
use crate::modes::raft::partial_reply::{FullOrPartialReply, RaftReplyPart, RaftReplyPartContent};
use crate::modes::raft::query::{StateQuery, check_reached};
use crate::modes::raft::read_executor::ReadExecutor;
use crate::modes::raft::refused_commands::{incomparable, refused};
use crate::modes::raft::replica::Replica;
use crate::modes::raft::request_action::{LeaderRequestWork, ReadFreshness, RequestDispatch};
use crate::modes::raft::responder::RaftResponder;
use crate::step::{ReplyFacts, RequestId};

/// The unanswered requests of this node's clients. This type never modifies the replica.
///
/// Invariant: a request is answered at most once, because it is first removed from `requests`.
#[derive(Debug)]
pub(super) struct ClientRequests {
    requests: PendingRequests,
    forwarding: ForwardedRequests,
    reads: WaitingReads,
    grants: LockWaiters,
    /// Whether a read has become a write, which waits for the next round of the event loop.
    has_resumed_take: bool,
    /// Executes a read once this node's state is recent enough for the requested consistency.
    pub(super) executor: ReadExecutor,
}

impl ClientRequests {
    /// Creates an empty set of requests. `random` seeds the ids of messages forwarded to the
    /// leader, so that they differ from those used before a restart.
    pub(super) fn new(random: u64) -> Self {
        Self {
            requests: PendingRequests::default(),
            forwarding: ForwardedRequests::new(random),
            reads: WaitingReads::default(),
            grants: LockWaiters::default(),
            has_resumed_take: false,
            executor: ReadExecutor::default(),
        }
    }

    /// Accepts a new client request: answers it at once if possible, or else stores it as pending.
    /// Returns true if the caller must now route it to the leader.
    pub(super) fn on_request(
        &mut self,
        id: RequestId,
        call: Box<Call>,
        form: FullOrPartialReply,
        out: &mut RaftResponder<'_>,
    ) -> bool {
        self.accept(id, call, form, out).unwrap_or_else(|failure| {
            out.answer(id, out.replica().header(None), Err(failure));
            false
        })
    }

    fn accept(
        &mut self,
        id: RequestId,
        mut call: Box<Call>,
        form: FullOrPartialReply,
        out: &mut RaftResponder<'_>,
    ) -> Result<bool, Failure> {
        let replica = out.replica();
        replica.check_standing()?;
        let etcd_user = call.request.take_etcd_user();
        replica.check_version(&call.request)?;
        let timeout = call.timeout.unwrap_or(timeout::default_for(&call.request));
        let lock = lock_waiters::claim_of(&call.request);
        // The cluster deduplicates a write by its request id only for `REMEMBERED`. Cap the timeout
        // at that, or a late retry could apply the write twice. Lock requests need no cap, because
        // repeating one is harmless.
        let is_remembered = call.tag.is_some() && lock.is_none();
        let timeout = if is_remembered { timeout.min(session::REMEMBERED) } else { timeout };
        let name = call.id.clone();
        let is_fenced = !call.fences.is_empty() && call.request.writes_keys();
        if !is_fenced {
            call.fences = Fences::default();
        }
        let feature = call.request.feature().or(is_fenced.then_some(&FENCES));
        let rules = depends_on_rules(&call).then(|| replica.rules_digest());
        let empty_queue = empty_takes::queue_without_free_item(&call.request, replica);
        let (mut action, freshness) =
            RequestDispatch::of(*call, etcd_user.as_ref(), &replica.state().rules);
        action.check_size()?;
        if let Some(queue) = empty_queue {
            action = empty_takes::as_read(action, queue);
        }
        let session = match freshness {
            ReadFreshness::Stale => {
                self.read_local(id, &action, etcd_user, form, Served::Stale, out);
                return Ok(false);
            }
            ReadFreshness::Session(revision) | ReadFreshness::Seen(revision)
                if replica.has_reached(revision) =>
            {
                self.read_local(id, &action, etcd_user, form, Served::Session, out);
                return Ok(false);
            }
            ReadFreshness::Session(revision) | ReadFreshness::Seen(revision) => Some(revision),
            ReadFreshness::Linearizable => None,
        };
        if !self.requests.admits(id) {
            let message = "too many requests are waiting on this node";
            return Err(Failure::new(ErrorCode::Overloaded, message).retry_after_ms(RETRY_AFTER_MS));
        }
        let mut pending = PendingRequest::new(name, action, form, feature, session, lock);
        pending.rules = rules;
        pending.etcd_user = etcd_user;
        self.requests.add(id, pending, replica.now() + timeout);
        if let Some(revision) = session {
            self.reads.await_revision(id, revision);
        }
        Ok(!matches!(freshness, ReadFreshness::Session(_)))
    }

    /// Forwards a client's request to the leader, or queues it if it can't be sent yet. If this
    /// node is the leader, returns the work for the caller to execute instead.
    ///
    /// If `holds_writes` is set, this leader is not accepting writes for now, so they are queued.
    /// Renewals of leases and agents may still pass.
    pub(super) fn route(
        &mut self,
        id: RequestId,
        holds_writes: bool,
        out: &mut RaftResponder<'_>,
    ) -> Option<LeaderRequestWork> {
        let replica = out.replica();
        let pending = self.requests.get(id)?;
        let term = replica.raft().term();
        let own = replica.config().node;
        let is_write = matches!(pending.action, RequestDispatch::Write { .. });
        let is_held = || holds_writes || replica.has_copy_backlog() && pending.copies();
        let overtakes =
            (holds_writes || replica.has_copy_backlog()) && pending.may_overtake(replica);
        let may_send = |leader: &NodeId| {
            !is_write
                || overtakes
                || self.requests.follows(id, term) && !(*leader == own && is_held())
        };
        let Some(leader) = replica.raft().leader().filter(may_send) else {
            self.requests.wait(id);
            return None;
        };
        let feature = pending.feature.filter(|_| leader != own);
        let checked = feature.map_or(Ok(()), |needed| replica.check_leader(leader, needed));
        if let Err(failure) = checked {
            self.fail_attempt(id, failure, out);
            return None;
        }
        let task = match &pending.action {
            RequestDispatch::Write { command, .. } => LeaderRequestWork::Write(command.clone()),
            RequestDispatch::Read(query) => LeaderRequestWork::Read(query.leases(replica)),
            RequestDispatch::Lead(request) => LeaderRequestWork::Lead(request.clone()),
            RequestDispatch::Await(_) => return None,
        };
        if leader == own {
            self.requests.note_order(id, overtakes);
            return Some(task);
        }
        if matches!(task, LeaderRequestWork::Lead(_))
            && let Err(failure) = check_rules(pending, replica)
        {
            self.fail_attempt(id, failure, out);
            return None;
        }
        let rules = rules_to_confirm(pending, replica);
        self.requests.assign(id, term);
        match task {
            LeaderRequestWork::Write(command) => {
                let ask = match rules {
                    Some(rules) => Ask::ProposeUnder { rules, command },
                    None => Ask::Propose(command),
                };
                self.forwarding.send(leader, vec![id], ask, out);
            }
            LeaderRequestWork::Lead(request) => {
                self.forwarding.send(leader, vec![id], Ask::Lead(request), out);
            }
            LeaderRequestWork::Read(Some(leases)) => {
                self.forwarding.send(leader, vec![id], Ask::LeaseTimes(leases), out);
            }
            LeaderRequestWork::Read(None) => self.forwarding.collect_read(id),
        }
        None
    }

    /// Records that this node, as the leader of `term`, has accepted the request.
    pub(super) fn on_accepted(&mut self, id: RequestId, term: u64) {
        self.requests.assign(id, term);
    }

    /// Whether the queued requests should be tried again, because they may now be able to go to a
    /// leader.
    pub(super) fn needs_routing(&self) -> bool {
        self.requests.needs_routing()
    }

    /// Schedules another attempt to send the queued client requests to the leader. The attempt is
    /// made at the end of the current batch of events.
    pub(super) fn wake(&mut self) {
        self.requests.wake();
    }

    /// Takes all requests out of the queue of those that wait to go to a leader. The caller must
    /// pass each to `route` or `defer`, or it is never sent.
    pub(super) fn take_waiting(&mut self) -> BTreeSet<RequestId> {
        self.requests.take_waiting()
    }

    /// Queues the request again, so that sending it to the leader is retried after the next batch
    /// of events.
    pub(super) fn defer(&mut self, id: RequestId) {
        self.requests.wait(id);
        self.requests.wake();
    }

    /// How many bytes the request would add to the leader's log if it were executed now. Returns 0
    /// for a request that is not a write, and for a write that stays queued because the leader is
    /// delaying writes (`holds_writes`).
    pub(super) fn log_bytes(&self, id: RequestId, holds_writes: bool, replica: &Replica) -> usize {
        let pending =
            self.requests.get(id).filter(|write| !holds_writes || write.may_overtake(replica));
        pending.map_or(0, PendingRequest::log_bytes)
    }

    /// Sends the leader one read-index request for all reads collected since the last call.
    pub(super) fn forward_reads(&mut self, out: &mut RaftResponder<'_>) {
        let replica = out.replica();
        let reads = self.forwarding.take_reads();
        if reads.is_empty() {
            return;
        }
        match replica.raft().leader().filter(|leader| *leader != replica.config().node) {
            Some(leader) => self.forwarding.send(leader, reads, Ask::Read, out),
            None => {
                for id in reads {
                    self.on_passed_back(id, replica);
                }
            }
        }
    }

    /// Forwards a request that this node has issued itself. No client waits for the answer.
    pub(super) fn forward_own(&mut self, leader: NodeId, ask: Ask, out: &mut RaftResponder<'_>) {
        self.forwarding.send(leader, Vec::new(), ask, out);
    }

    pub(super) fn awaited_leader(&self) -> Option<NodeId> {
        self.forwarding.awaited()
    }

    /// Handles the leader's answer to a forwarded message, whose id is `ask`. Applies the `outcome`
    /// to each client request that the message was sent for.
    pub(super) fn on_answer(&mut self, ask: u64, outcome: &Answered, out: &mut RaftResponder<'_>) {
        for id in self.forwarding.on_answer(ask) {
            self.on_outcome(id, outcome.clone(), out);
        }
    }

    /// Handles the leader's answer to a client request: replies to the client, or lets the request
    /// wait or retry. Also used when this node is the leader.
    pub(super) fn on_outcome(
        &mut self,
        id: RequestId,
        outcome: Answered,
        out: &mut RaftResponder<'_>,
    ) {
        match outcome {
            Answered::Applied { outcome: Outcome::ModeSet, duplicate: false, revision } => {
                self.requests.on_applied(id, revision);
                self.read_back(id, StateQuery::ModeSetAt(revision), &mut out.late());
            }
            Answered::Applied { outcome, duplicate, revision } => {
                self.requests.on_applied(id, revision);
                self.complete(id, outcome, duplicate, out);
            }
            Answered::ReadAt(index) if index.0 <= out.replica().raft().applied_index() => {
                self.read_now(id, out);
            }
            Answered::ReadAt(_) if self.requests.get(id).is_none() => {}
            Answered::ReadAt(index) => {
                self.requests.await_index(id, index);
                self.reads.await_index(id, index);
            }
            Answered::LeaseTimes(index, times) => {
                self.requests.on_lease_times(id, times);
                self.on_outcome(id, Answered::ReadAt(index), out);
            }
            Answered::Member(changed) => self.succeed(id, Reply::MemberChanged(changed), out),
            Answered::Transferred(leader) => {
                self.succeed(id, Reply::Transferred(Transferred { leader }), out);
            }
            Answered::Settings(settings) => self.succeed(id, Reply::Settings(settings), out),
            Answered::Pruned(pruned) => self.succeed(id, Reply::Pruned(pruned), out),
            Answered::LeaderZone(zone) => self.succeed(id, Reply::PreferredZone(zone), out),
            Answered::NotLeader => self.on_passed_back(id, out.replica()),
            Answered::AlreadyVoter(message) => {
                let failure = Failure::bad_request(message).because(Reason::AlreadyVoter);
                self.fail_attempt(id, failure, out);
            }
            Answered::Refused { code, applied, message, hint, retry_after_ms } => {
                let applied = Some(applied);
                let failure =
                    Failure { applied, hint, retry_after_ms, ..Failure::new(code, message) };
                self.fail_attempt(id, failure, out);
            }
        }
    }

    /// Queues a request for another attempt, because the node that got it no longer leads and has
    /// not executed it.
    fn on_passed_back(&mut self, id: RequestId, replica: &Replica) {
        // Retry at once only if this node's term has changed since the request was sent. Otherwise
        // wait for the next leader: a retry now would go to the same node, which no longer leads.
        if self.requests.retry(id) != Some(replica.raft().term()) {
            self.requests.wake();
        }
    }

    pub(super) fn on_unreachable(&mut self, node: NodeId, out: &mut RaftResponder<'_>) {
        for id in self.forwarding.on_unreachable(node) {
            self.on_lost(id, out);
        }
    }

    /// Handles a request whose leader is gone: retries it if that is harmless, and fails it if not.
    pub(super) fn on_lost(&mut self, id: RequestId, out: &mut RaftResponder<'_>) {
        if self.requests.get(id).is_some_and(|pending| pending.action.is_repeatable()) {
            self.requests.retry_uncertain(id);
        } else {
            self.fail(id, leader_lost(), out);
        }
    }

    /// Retries the requests that were forwarded to leaders before `term`, if that is harmless.
    pub(super) fn on_new_leader(&mut self, term: u64) {
        let is_repeatable =
            |id: &RequestId| self.requests.get(*id).is_none_or(|sent| sent.action.is_repeatable());
        for id in self.forwarding.on_new_term(term, is_repeatable) {
            self.requests.retry_uncertain(id);
        }
    }

    /// Records which lock requests a log entry has granted or ended. [`Self::on_applied`] later
    /// answers the clients that wait for them.
    pub(super) fn on_decided(&mut self, decisions: Vec<GrantEvent>) {
        self.grants.on_decided(decisions);
    }

    /// Called after log entries were applied. Answers the reads that waited for those entries, and
    /// the lock requests that are now granted or have ended.
    pub(super) fn on_applied(&mut self, out: &mut RaftResponder<'_>) {
        self.serve_reached(out);
        for decision in self.grants.take_decisions() {
            for id in self.grants.of(decision.token) {
                self.decide(id, decision.token, decision.is_granted, out);
            }
            for id in self.reads.take_observers(decision.name) {
                self.read_now(id, out);
            }
        }
    }

    /// Called after a snapshot was installed. Rechecks the waiting reads and lock requests against
    /// the new state, and answers those whose wait is over.
    pub(super) fn on_snapshot(&mut self, out: &mut RaftResponder<'_>) {
        self.serve_reached(out);
        for (token, id) in self.grants.on_snapshot() {
            if let Some((name, _)) = self.requests.get(id).and_then(|claim| claim.lock.clone()) {
                self.check_claim(id, &name, token, out);
            }
        }
        for id in self.reads.take_all_observers() {
            self.read_now(id, out);
        }
    }

    /// Called while this node lags behind the leader, and so would learn late that a lock was
    /// granted. Asks the leader directly about the waiting lock requests. If the node can't apply
    /// entries at all, also fails the reads that wait for a lock to change hands.
    pub(super) fn on_lag(&mut self, now: Time, out: &mut RaftResponder<'_>) {
        let raft = out.replica().raft();
        if let Some(leader) =
            raft.leader().filter(|leader| raft.leads() || raft.is_connected(*leader))
        {
            for (token, id) in self.grants.take_due(now) {
                if let Some((name, _)) = self.requests.get(id).and_then(|claim| claim.lock.clone())
                {
                    out.send(leader, Message::AskClaim { name, token });
                }
            }
        } else if raft.leader().is_some() && raft.applying() == ApplyStatus::Stuck {
            // This node can't apply entries, and can't ask the leader about locks either. So it
            // would never see a grant. Fail the waiting lock requests; the clients' retries will
            // show whether they got the lock.
            for (_, id) in self.grants.take_due(now) {
                self.fail_attempt(id, out.replica().cannot_apply(), out);
            }
        }
        if raft.applying() == ApplyStatus::Stuck {
            for id in self.reads.take_all_observers() {
                self.fail(id, out.replica().cannot_apply(), out);
            }
        }
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.requests.deadline()
    }

    /// Fails the requests whose deadline has passed.
    ///
    /// A request that waits for a lock must first leave the lock's queue, which takes a write to
    /// the log. At such a request, this function queues that write and returns true. The caller
    /// must then route the write to the leader, and call this again.
    pub(super) fn expire(&mut self, now: Time, out: &mut RaftResponder<'_>) -> bool {
        while let Some(id) = self.requests.next_late(now) {
            if let Some(token) = self.requests.withdraw(now, id) {
                self.grants.forget(id, token);
                return true;
            }
            if let Some(pending) = self.requests.get(id) {
                let awaits_holder = self.reads.awaits_holder(id, &pending.action);
                let failure = timeout::failure_for(out.replica(), pending, awaits_holder);
                self.fail(id, failure, out);
            }
        }
        false
    }

    /// Cancels a waiting read or lock request on `connection`. `name` is the id that the client
    /// gave the request. Returns whether the request was found.
    pub(super) fn cancel(&mut self, now: Time, connection: u64, name: &Id) -> bool {
        self.requests.cancel(now, connection, name)
    }

    pub(super) fn on_abandoned(&mut self, id: RequestId) {
        self.take(id);
        self.executor.forget(id);
    }

    pub(super) fn on_stop(&mut self, out: &mut RaftResponder<'_>) {
        self.executor.on_stop(out);
        for (id, pending) in self.requests.take_all() {
            let failure = Failure::new(ErrorCode::ShuttingDown, "the node is shutting down");
            let applied = if pending.may_be_applied() { Applied::Unknown } else { Applied::No };
            let failure = Failure { applied: Some(applied), ..failure };
            out.answer(id, out.replica().header(None), Err(failure));
        }
    }

    /// Replies to the client of a write that the leader has applied with `outcome`. A request for a
    /// lock that is taken gets no reply yet, and keeps waiting for the lock.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the others need nothing but a reply")]
    pub(super) fn complete(
        &mut self,
        id: RequestId,
        outcome: Outcome,
        duplicate: bool,
        out: &mut RaftResponder<'_>,
    ) {
        match outcome {
            // A change of key modes or access rules must still be in effect on this node after a
            // restart. So `out.late()` delays the reply until the commit index is synced to disk.
            Outcome::ModeSet => self.read_back(id, StateQuery::ModesSet(None), &mut out.late()),
            Outcome::RulesSet => self.read_back(id, StateQuery::RulesSet, &mut out.late()),
            Outcome::ModeAwaited { change } => {
                self.read_back(id, StateQuery::ModesSet(Some(change)), &mut out.late());
            }
            Outcome::Refused(why @ Refused::NotANumber) => {
                let action = self.requests.get(id).map(|pending| &pending.action);
                let named = match action {
                    Some(RequestDispatch::Write { command, .. }) => incomparable(command),
                    _ => None,
                };
                let failure = named.unwrap_or_else(|| refused(why));
                self.fail(id, failure, out);
            }
            Outcome::Refused(why) => self.fail(id, refused(why), out),
            Outcome::Claimed { token, is_granted } => {
                self.on_claimed(id, token, is_granted, out);
            }
            Outcome::Unlocked { released } => {
                let reply = Reply::Unlocked(Unlocked { released, duplicate });
                self.on_unlocked(id, reply, out);
            }
            Outcome::Invited(invitation, index) => {
                self.on_facts(id, ReplyFacts::Invited { invitation, index }, out);
            }
            other => match other.into_reply(duplicate) {
                Some(reply) => self.succeed(id, reply, out),
                // The remaining outcomes have no client reply. Only a faulty leader answers a
                // client's write with one of them.
                None => self.fail(id, leader_lost(), out),
            },
        }
    }

    /// Makes sure that a change of key modes or access rules is in effect on this node before the
    /// client gets the reply. To wait for that, the write request is turned into a linearizable
    /// read of `query`.
    fn read_back(&mut self, id: RequestId, query: StateQuery, out: &mut RaftResponder<'_>) {
        if self.requests.get(id).is_none() {
            return;
        }
        self.requests.become_read(id, query);
        if out.replica().raft().leads() {
            self.read_now(id, out);
        } else {
            self.forwarding.collect_read(id);
        }
    }

    fn serve_reached(&mut self, out: &mut RaftResponder<'_>) {
        while let Some(id) = self.reads.next_reached(out.replica()) {
            self.read_now(id, out);
        }
        for id in self.reads.take_decided(out.replica().state()) {
            self.read_now(id, out);
        }
    }

    /// Executes a read, now that this node's state is recent enough for it.
    ///
    /// Two kinds of reads may be put back to wait longer. One waits for a lock to get a new holder.
    /// The other waits for a change of a prefix's replication mode to succeed or fail.
    fn read_now(&mut self, id: RequestId, out: &mut RaftResponder<'_>) {
        let replica = out.replica();
        let Some(PendingRequest { action: RequestDispatch::Read(query), .. }) =
            self.requests.get(id)
        else {
            return;
        };
        if self.reads.await_event(id, query, replica.state()) || self.resume_take(id, out) {
            return;
        }
        let Some(pending) = self.take(id) else { return };
        let RequestDispatch::Read(query) = &pending.action else { return };
        let seen = pending.session.unwrap_or(0);
        let served = if pending.session.is_some() { Served::Session } else { Served::Linearizable };
        let header = replica.header(Some(served));
        let checked = replica.check_standing().and_then(|()| check_reached(replica, seen));
        match checked.and_then(|()| query.authorize(pending.etcd_user.as_ref(), replica.state())) {
            Ok(()) => self.executor.read(id, query, pending.form, header, out),
            // After a write of replication modes or access rules, `read_back` runs a read to
            // confirm that the change is in effect on this node. Here only that read has failed.
            // The write may have taken effect, so report its outcome as unknown.
            Err(failure) if pending.may_be_applied() => {
                out.answer(id, header, Err(Failure { applied: Some(Applied::Unknown), ..failure }));
            }
            Err(failure) => out.answer(id, header, Err(failure)),
        }
    }

    /// Serves a stale or session read from this node's state, without contacting the leader. The
    /// state has only committed entries, so the reply need not wait for the disk.
    fn read_local(
        &mut self,
        id: RequestId,
        action: &RequestDispatch,
        etcd_user: Option<EtcdUser>,
        form: FullOrPartialReply,
        served: Served,
        out: &mut RaftResponder<'_>,
    ) {
        let (replica, RequestDispatch::Read(query)) = (out.replica(), action) else { return };
        let header = replica.header(Some(served));
        if let Err(failure) = query.authorize(etcd_user.as_ref(), replica.state()) {
            out.answer(id, header, Err(failure));
        } else if replica.knows_modes() {
            self.executor.read(id, query, form, header, out);
        } else {
            out.answer(id, header, Err(replica.no_state()));
        }
    }

    fn on_facts(&mut self, request: RequestId, facts: ReplyFacts, out: &mut RaftResponder<'_>) {
        let Some(pending) = self.take(request) else { return };
        let header = pending.reply_header(out.replica());
        let when = out.when();
        match pending.form {
            FullOrPartialReply::Reply => out.answer(request, header, Ok(facts.into_bare_reply())),
            FullOrPartialReply::Partial => {
                let content = RaftReplyPartContent::Facts(facts);
                self.executor.queue_partial_reply(RaftReplyPart { request, header, when, content });
            }
        }
    }

    /// Fails a request whose current attempt was refused. The outcome is reported as unknown if an
    /// earlier attempt, through another leader, may have taken effect.
    pub(super) fn fail_attempt(
        &mut self,
        id: RequestId,
        failure: Failure,
        out: &mut RaftResponder<'_>,
    ) {
        let is_uncertain = self.requests.get(id).is_some_and(|sent| sent.is_uncertain);
        let applied = if is_uncertain { Some(Applied::Unknown) } else { failure.applied };
        self.fail(id, Failure { applied, ..failure }, out);
    }

    fn fail(&mut self, id: RequestId, failure: Failure, out: &mut RaftResponder<'_>) {
        self.reply(id, Err(failure), out);
    }

    fn succeed(&mut self, id: RequestId, reply: Reply, out: &mut RaftResponder<'_>) {
        self.reply(id, Ok(reply), out);
    }

    fn reply(
        &mut self,
        id: RequestId,
        outcome: Result<Reply, Failure>,
        out: &mut RaftResponder<'_>,
    ) {
        if let Some(pending) = self.take(id) {
            out.answer(id, pending.reply_header(out.replica()), outcome);
        }
    }

    fn take(&mut self, id: RequestId) -> Option<PendingRequest> {
        let pending = self.requests.take(id)?;
        self.reads.forget(id, &pending);
        if let RequestDispatch::Await(token) = pending.action {
            self.grants.forget(id, token);
        }
        Some(pending)
    }
}

#[cfg(test)]
impl ClientRequests {
    pub(super) fn last_forward_number(&self) -> u64 {
        self.forwarding.last()
    }

    pub(super) fn waiting_sessions(&self) -> usize {
        self.reads.sessions()
    }
}
