//! What a node does as the leader, for its own clients and for those of other nodes.
//!
//! Each submodule has its own state and one job, and sends no replies. [`LeaderStepContext`]
//! connects them with Raft, and sends each outcome to its requester.

mod admission;
mod handover;
mod join_requests;
mod leases;
mod logged_renewals;
mod maintenance;
mod members;
mod open_batch;
mod pending_voter_changes;
mod proposals;
mod read_rounds;

use std::collections::BTreeMap;

use bytes::Bytes;
use distdb_protocol::identity::NodeId;
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::request::Request;
use distdb_protocol::term::{EntryId, Index, Term};
use distdb_protocol::time::Time;
use distdb_store::kv::batch;
use distdb_store::kv::command::{Command, Origin};

use crate::cluster::joining::Refusal;
use crate::consensus::configuration::Configuration;
use crate::consensus::log::Entry;
use crate::consensus::{Raft, SendTiming};
use crate::modes::raft::Effects;
use crate::modes::raft::clients::ClientRequests;
use crate::modes::raft::failures::leader_lost;
use crate::modes::raft::leadership::admission::WriteAdmission;
use crate::modes::raft::leadership::handover::LeaderHandoverQueue;
use crate::modes::raft::leadership::join_requests::JoinRequests;
use crate::modes::raft::leadership::leases::UnloggedLeaseTracker;
use crate::modes::raft::leadership::logged_renewals::UnappliedRenewals;
use crate::modes::raft::leadership::maintenance::LeaderMaintenanceTimes;
use crate::modes::raft::leadership::members::MembershipChangePlan;
use crate::modes::raft::leadership::open_batch::OpenBatch;
use crate::modes::raft::leadership::pending_voter_changes::{
    PendingVoterChange, PendingVoterChanges,
};
use crate::modes::raft::leadership::proposals::{PendingProposal, PendingProposals};
use crate::modes::raft::leadership::read_rounds::{QueuedRead, ReadIndexRounds};
use crate::modes::raft::message::{Answered, Ask, Message, Newcomer};
use crate::modes::raft::renewal_priority::{may_overtake, renewed_lease};
use crate::modes::raft::replica::Replica;
use crate::modes::raft::request_action::LeaderRequestWork;
use crate::modes::raft::responder::{LeaderRequestOrigin, RaftResponder};
use crate::observe::Event;
use crate::step::RequestId;
use crate::storage::MAINTENANCE_BYTES;

/// Everything that a node tracks to serve requests as the Raft leader. Its pending proposals are
/// kept after it steps down, because the next leader may still commit them.
#[derive(Debug, Default)]
pub(super) struct Leadership {
    admission: WriteAdmission,
    batch: OpenBatch,
    proposals: PendingProposals,
    rounds: ReadIndexRounds,
    handover: LeaderHandoverQueue,
    joining: JoinRequests,
    trials: PendingVoterChanges,
    maintenance: LeaderMaintenanceTimes,
    leases: UnloggedLeaseTracker,
    renewals: UnappliedRenewals,
    /// The number of the last request that each peer has forwarded. Connections keep their order,
    /// so a request without a higher number is a duplicate, and is ignored (R26).
    last_forwarded: BTreeMap<NodeId, u64>,
}

impl Leadership {
    /// Bundles the leader's state with the other parts of the node that are needed to handle one
    /// event. The leader's operations are methods of the returned value.
    pub(super) fn step_context<'a>(
        &'a mut self,
        replica: &'a mut Replica,
        clients: &'a mut ClientRequests,
        effects: &'a mut Effects,
    ) -> LeaderStepContext<'a> {
        LeaderStepContext { parts: self, replica, clients, effects }
    }

    pub(super) fn on_elected(&mut self, now: Time, replica: &Replica) {
        self.leases = UnloggedLeaseTracker::new(replica);
        self.renewals = UnappliedRenewals::default();
        self.maintenance = LeaderMaintenanceTimes::new(now);
        self.admission.on_elected();
    }

    /// Resets duplicate detection for a peer that has connected or disconnected.
    pub(super) fn forget_peer(&mut self, peer: NodeId) {
        self.last_forwarded.remove(&peer);
    }

    /// Stores the leader's refusal of a join request that this member forwarded. The joining node
    /// gets the refusal when it asks again.
    pub(super) fn on_join_refused(&mut self, newcomer: Newcomer, refusal: Refusal) {
        self.joining.on_refused(newcomer, refusal);
    }

    pub(super) fn owes_answers(&self) -> bool {
        self.proposals.has_forwarded()
    }

    /// Whether the leader has one of these things to do right now:
    /// - approve or reject a pending membership change;
    /// - ask the voters when leases were last renewed;
    /// - expire leases.
    pub(super) fn has_work(&self, now: Time, replica: &Replica) -> bool {
        self.trials.first_ended(now, replica.raft()).is_some() || self.leases.has_work(replica)
    }

    /// Whether this node's quota is used up, so that it refuses writes as the leader.
    pub(super) fn is_over_quota(&self, replica: &Replica) -> bool {
        self.admission.is_over_quota(replica)
    }

    /// The total size of the writes that this leader has accepted, but not yet put into its log.
    pub(super) fn held_bytes(&self) -> u64 {
        self.handover.held_bytes() + self.batch.bytes as u64
    }
}

/// Whether the leader is delaying at least some new writes instead of proposing them.
///
/// It delays all writes during a leadership transfer (R27), before it shuts down, and while its
/// disk lags. It delays writes that copy a key's stored value (`keep_value`) while too many bytes
/// are waiting to be copied.
pub(super) fn holds_writes(replica: &Replica) -> bool {
    replica.has_copy_backlog() || holds_all_writes(replica.raft())
}

/// Whether a leader delays new writes of any kind: it is transferring leadership, is about to stop,
/// or has too many log bytes waiting for its disk.
pub(super) fn holds_all_writes(raft: &Raft) -> bool {
    raft.is_transferring() || raft.is_retiring() || raft.is_backlog_full()
}

/// The Raft leader's state, with the other parts of the node that it borrows to handle one event.
/// Its methods are the leader's operations.
pub(super) struct LeaderStepContext<'a> {
    parts: &'a mut Leadership,
    replica: &'a mut Replica,
    clients: &'a mut ClientRequests,
    effects: &'a mut Effects,
}

impl LeaderStepContext<'_> {
    /// Executes, as the leader, a request of one of this node's own clients.
    pub(super) fn on_task(&mut self, now: Time, id: RequestId, task: LeaderRequestWork) {
        let requester = LeaderRequestOrigin::Client(id);
        let term = self.replica.raft().term();
        match task {
            LeaderRequestWork::Read(leases) => {
                self.parts.rounds.queue(QueuedRead(requester, leases));
            }
            LeaderRequestWork::Lead(request) => {
                self.clients.on_accepted(id, term);
                self.lead(now, requester, *request, None);
            }
            LeaderRequestWork::Write(command) => {
                if self.parts.leases.renew(self.replica, &command, requester) {
                    return self.clients.on_accepted(id, term);
                }
                let Err(failure) = self.admit(&command) else {
                    self.clients.on_accepted(id, term);
                    self.propose(command, requester);
                    return;
                };
                let out = &mut RaftResponder::early(self.replica, self.effects);
                match self.replica.state().recall(&command) {
                    Some(outcome) => self.clients.complete(id, outcome, true, out),
                    None => self.clients.fail_attempt(id, failure, out),
                }
            }
        }
    }

    /// Executes a request that `node` has forwarded. Answers `NotLeader` if this node is not the
    /// leader in `term`.
    pub(super) fn on_forwarded(
        &mut self,
        now: Time,
        node: NodeId,
        ask: u64,
        term: Term,
        what: Ask,
    ) {
        let last = self.parts.last_forwarded.entry(node).or_default();
        if ask <= *last {
            return;
        }
        *last = ask;
        let requester = LeaderRequestOrigin::Peer { node, ask };
        if !self.replica.raft().leads() || term.0 != self.replica.raft().term() {
            return self.respond(requester, Answered::NotLeader, SendTiming::Now);
        }
        match what {
            Ask::ProposeUnder { rules, command } if rules != self.replica.rules_digest() => {
                let message =
                    "the access rules have changed, and the node has not applied that yet";
                let failure = Failure::new(ErrorCode::NotReady, message).retry_after_ms(200);
                self.refuse_write(&command, requester, failure.with_hint("use another node"));
            }
            Ask::Propose(command) | Ask::ProposeUnder { command, .. } => {
                self.on_write(command, requester);
            }
            Ask::Read => match self.replica.raft().read_index_without_round(node) {
                Some(index) => {
                    self.replica.raft_mut().tell_commit(node);
                    self.respond(requester, Answered::ReadAt(index), SendTiming::Now);
                }
                None => self.parts.rounds.queue(QueuedRead(requester, None)),
            },
            Ask::LeaseTimes(leases) => self.parts.rounds.queue(QueuedRead(requester, Some(leases))),
            Ask::Lead(request) => self.lead(now, requester, *request, None),
        }
    }

    /// Handles a write that a peer has forwarded or this node has issued itself. Checks it against
    /// limits such as the quota, and proposes it. The write is queued instead while the leader
    /// can't append it, as during a leadership transfer.
    pub(super) fn on_write(&mut self, command: Bytes, requester: LeaderRequestOrigin) {
        let holds_all = holds_all_writes(self.replica.raft());
        let copies = || {
            admission::request_unless_put(&command)
                .is_some_and(|request| request.view().any(|access| access.copies()))
        };
        let is_behind = holds_all
            || self.parts.handover.holds_user_of(&command)
            || self.replica.has_copy_backlog() && copies();
        let is_held = is_behind && !may_overtake(self.replica, &command);
        if !is_held && self.parts.leases.renew(self.replica, &command, requester) {
            return;
        }
        if let Err(failure) = self.admit(&command) {
            self.refuse_write(&command, requester, failure);
        } else if is_held {
            self.parts.handover.hold(command, requester);
        } else {
            self.propose(command, requester);
        }
    }

    /// Refuses a write with `failure`. But if the write is a retry of one that was already applied,
    /// replies with the stored outcome of the original.
    fn refuse_write(&mut self, command: &Bytes, requester: LeaderRequestOrigin, failure: Failure) {
        let state = self.replica.state();
        let answered = match state.recall(command) {
            Some(outcome) => {
                Answered::Applied { outcome, duplicate: true, revision: state.revision }
            }
            None => Answered::refused(failure),
        };
        self.respond(requester, answered, SendTiming::Now);
    }

    /// Does the leader's periodic work. Resends its unanswered messages to the voters about lease
    /// renewals, and proposes a maintenance entry, such as a compaction, if one is due.
    pub(super) fn maintain(&mut self) {
        self.parts.leases.repeat(&mut RaftResponder::early(self.replica, self.effects));
        let Some(command) = self.parts.maintenance.due(self.replica) else { return };
        if let Some(index) = self.propose_own(&command, 0) {
            self.parts.maintenance.on_proposed(index);
        }
    }

    /// Proposes a second copy of each lease renewal that has waited in the log, unapplied, for half
    /// of the TTL. The client sends no new renewal until it has an answer, so the lease could
    /// otherwise expire.
    pub(super) fn repeat_renewals(&mut self) {
        let Self { parts, replica, effects, .. } = self;
        let has_space = |command: &Bytes| {
            may_overtake(replica, command)
                && admission::check_free_space(replica, command, MAINTENANCE_BYTES).is_ok()
                && effects.may_add(Entry::OVERHEAD + command.len())
        };
        for command in parts.renewals.due(replica, has_space) {
            self.append(command, LeaderRequestOrigin::Itself);
        }
    }

    /// Frees memory without waiting for the next heartbeat, if a size limit is exceeded. Proposes
    /// to compact the history, or to shrink the replies that are stored for retried writes.
    pub(super) fn maintain_if_urgent(&mut self) {
        if maintenance::is_urgent(self.replica) {
            self.maintain();
        }
    }

    /// Does the leader's work for the leases whose renewals bypass the Raft log. Replicates new
    /// renewals to the voters' memory, collects earlier ones after an election, and proposes a log
    /// entry that ends the expired leases.
    pub(super) fn maintain_leases(&mut self) {
        self.parts.leases.poll(&mut RaftResponder::early(self.replica, self.effects));
        let Some(command) = self.parts.leases.due(self.replica) else { return };
        let mut proposed = self.propose_own(&command, MAINTENANCE_BYTES / 2);
        // If the disk is too full for an entry that lists the expired leases, propose the tiny
        // `LogLeases` entry instead. It moves all in-memory leases to the log, where they run out
        // after one more TTL. Propose it only if all of them have expired: a live lease would
        // afterwards need a log entry for each renewal, which a full disk refuses.
        if proposed.is_none() && self.parts.leases.are_all_due(self.replica) {
            proposed = self.propose_own(&Command::LogLeases, 0);
        }
        if let Some(index) = proposed {
            self.parts.leases.on_proposed(self.replica.running_time(), index);
        }
    }

    pub(super) fn on_polled(&mut self, voter: NodeId, term: Term, number: u64, ages_ms: &[u64]) {
        self.parts.leases.on_polled(voter, term, number, ages_ms);
        self.answer_leases(SendTiming::Now);
    }

    /// Answers the lease renewals that a majority has confirmed, and the reads of leases' remaining
    /// times.
    pub(super) fn answer_leases(&mut self, when: SendTiming) {
        while let Some((requester, answered)) = self.parts.leases.next_answer(self.replica) {
            self.respond(requester, answered, when);
        }
    }

    /// Answers the proposals whose outcome is known now that the log entry `id` is applied.
    /// `results` has an answer for each proposal in that entry.
    pub(super) fn on_applied(&mut self, id: EntryId, mut results: Vec<Answered>, when: SendTiming) {
        self.parts.admission.on_applied(id.index);
        self.parts.leases.on_applied(self.replica, !results.is_empty());
        while let Some((proposed, PendingProposal { requesters, change })) =
            self.parts.proposals.take_up_to(id.index)
        {
            let answers = match change {
                // Another entry was committed at this index, so the proposal will never be applied
                // (R12).
                _ if proposed != id => Vec::new(),
                Some(change) => vec![*change],
                None => std::mem::take(&mut results),
            };
            self.effects.reserve_early_answers(answers.len());
            let mut answers = answers.into_iter();
            for requester in requesters {
                self.respond(requester, answers.next().unwrap_or(Answered::NotLeader), when);
            }
        }
        self.pass_back_outdated(id, when);
    }

    /// Called after this node has installed a snapshot that ends at the entry `last`. The snapshot
    /// does not show what became of this node's proposals up to there, so they are treated as lost,
    /// with an unknown outcome.
    pub(super) fn on_skipped(&mut self, last: EntryId) {
        let proposals = std::iter::from_fn(|| self.parts.proposals.take_up_to(last.index));
        let lost: Vec<_> = proposals.flat_map(|(_, proposal)| proposal.requesters).collect();
        for requester in lost {
            if let LeaderRequestOrigin::Client(id) = requester {
                self.clients.on_lost(id, &mut RaftResponder::early(self.replica, self.effects));
            } else {
                self.respond(requester, Answered::refused(leader_lost()), SendTiming::Now);
            }
        }
        self.pass_back_outdated(last, SendTiming::Now);
    }

    pub(super) fn begin_reads(&mut self) {
        if let Some(round) = self.parts.rounds.begin(self.replica.raft_mut()) {
            self.effects.observe(Event::BeginRead { round: round.number, index: round.index.0 });
        }
    }

    /// Answers the reads for which a majority has confirmed that this node still leads.
    pub(super) fn answer_reads(&mut self, when: SendTiming) {
        while let Some((round, readers)) = self.parts.rounds.next_confirmed(self.replica.raft()) {
            self.effects.observe(Event::ServeRead { round: round.number, index: round.index.0 });
            for QueuedRead(reader, leases) in readers {
                if let LeaderRequestOrigin::Peer { node, .. } = reader {
                    // Send the commit index to the follower, which needs it to apply the entries
                    // that its read waits for.
                    self.replica.raft_mut().tell_commit(node);
                }
                match leases {
                    Some(leases) => self.parts.leases.read(reader, leases),
                    None => self.respond(reader, Answered::ReadAt(round.index), when),
                }
            }
        }
    }

    /// Answers the waiting reads and lease renewals with `NotLeader`, after this node has lost its
    /// leadership. They are safe to repeat at the next leader.
    pub(super) fn resign(&mut self) {
        let readers = self.parts.rounds.take_all().map(|QueuedRead(reader, _)| reader);
        for requester in readers.chain(self.parts.leases.resign()) {
            self.respond(requester, Answered::NotLeader, SendTiming::Now);
        }
        self.await_successor();
    }

    /// Called when this node stops leading or shuts down. Answers `NotLeader` to the writes and
    /// membership changes that it has not proposed yet, so that they are sent to the next leader.
    pub(super) fn await_successor(&mut self) {
        self.parts.handover.on_resigned();
        let held = self.parts.handover.take_held().into_iter().map(|(_, requester)| requester);
        for requester in held.chain(self.parts.trials.take_requesters()) {
            self.respond(requester, Answered::NotLeader, SendTiming::Now);
        }
    }

    /// Answers the requests for a leadership transfer, now that `leader` has taken over.
    pub(super) fn on_successor(&mut self, leader: NodeId) {
        let Some(member) = self.replica.raft().configuration().get(leader) else { return };
        let name = member.name.clone();
        for requester in self.parts.handover.on_successor() {
            self.respond(requester, Answered::Transferred(name.clone()), SendTiming::Now);
        }
    }

    /// Resumes the writes that the leader has delayed, if it can accept writes again. Returns
    /// whether it did. Does nothing during a leadership transfer, or if this node no longer leads.
    ///
    /// If a transfer has failed, whoever requested it gets a timeout error.
    pub(super) fn end_handover(&mut self) -> bool {
        let raft = self.replica.raft();
        if self.parts.handover.is_idle() || !raft.leads() || raft.is_transferring() {
            return false;
        }
        for requester in self.parts.handover.on_failed() {
            let message = "the other node did not take over within an election timeout";
            let outcome = Answered::refused(Failure::new(ErrorCode::Timeout, message));
            self.respond(requester, outcome, SendTiming::Now);
        }
        if holds_writes(self.replica) {
            return false;
        }
        for (command, requester) in self.parts.handover.take_held() {
            self.on_write(command, requester);
        }
        true
    }

    /// Handles a join request that a new node has sent to this member, by passing it to the leader.
    pub(super) fn on_newcomer(&mut self, newcomer: Newcomer) -> Result<(), Refusal> {
        if let Some(refusal) = self.parts.joining.take_refusal(&newcomer) {
            return Err(refusal);
        }
        match self.replica.raft().leader() {
            Some(leader) if leader == self.replica.config().node => self.on_join(leader, newcomer),
            Some(leader) if newcomer.is_observer => {
                self.send(leader, Message::JoinAsObserver(newcomer));
            }
            Some(leader) => self.send(leader, Message::Join(newcomer)),
            None => return Err(Refusal::for_now("the contacted node knows of no leader")),
        }
        Ok(())
    }

    /// Validates, at the leader, a join request that came through the member `via`. If it is
    /// acceptable, starts checking the newcomer's address.
    pub(super) fn on_join(&mut self, via: NodeId, newcomer: Newcomer) {
        match join_requests::next_step(self.replica, &newcomer) {
            Ok(Some(_)) => {
                if let Some(task) = self.parts.joining.verify(newcomer, via) {
                    self.effects.task(task);
                }
            }
            Ok(None) => {}
            Err(refusal) => self.refuse_join(via, newcomer, refusal),
        }
    }

    /// Continues a join after the newcomer's address was checked: proposes the new configuration,
    /// or refuses the newcomer.
    pub(super) fn on_verified(&mut self, now: Time, node: NodeId, outcome: Result<(), String>) {
        let Some((newcomer, via)) = self.parts.joining.on_verified(node) else { return };
        let outcome = outcome.map_err(Refusal::for_now);
        match outcome.and_then(|()| join_requests::next_step(self.replica, &newcomer)) {
            Ok(Some(next)) => {
                let invitation = newcomer.ticket.invitation;
                let used = Command::Redeem { invitation, node, key: newcomer.key };
                self.propose(used.encode(&Origin::default()), LeaderRequestOrigin::Itself);
                self.configure(now, next);
            }
            Ok(None) => {}
            Err(refusal) => self.refuse_join(via, newcomer, refusal),
        }
    }

    fn refuse_join(&mut self, via: NodeId, who: Newcomer, why: Refusal) {
        if via == self.replica.config().node {
            self.parts.joining.on_refused(who, why);
        } else {
            self.send(via, Message::JoinRefused(Box::new(who), why));
        }
    }

    /// Continues the membership changes that were waiting for a trial of the new voters. In a
    /// trial, a majority of the new voters must store an empty log entry in time. Once the trial is
    /// over, the change is validated again, and is either made or refused.
    pub(super) fn end_trials(&mut self, now: Time) {
        while let Some(trial) = self.parts.trials.take_ended(now, self.replica.raft()) {
            self.lead(now, trial.requester, trial.request, Some(trial.entry));
        }
    }

    /// Validates and executes an administrative request, such as a membership change.
    ///
    /// A change of the voters may take two calls. In the first, `trial` is `None`, and an empty log
    /// entry is appended to test that the new voters can store it. In the second, `trial` is that
    /// entry's index.
    fn lead(
        &mut self,
        now: Time,
        requester: LeaderRequestOrigin,
        request: Request,
        trial: Option<Index>,
    ) {
        self.close_batch();
        let plan = members::plan(self.replica, now, &request, trial);
        if let Err(failure) = plan.and_then(|plan| self.carry_out(now, requester, request, plan)) {
            self.respond(requester, Answered::refused(failure), SendTiming::Now);
        }
    }

    fn carry_out(
        &mut self,
        now: Time,
        requester: LeaderRequestOrigin,
        request: Request,
        plan: MembershipChangePlan,
    ) -> Result<(), Failure> {
        match plan {
            MembershipChangePlan::Answer(answered) => {
                self.respond(requester, answered, SendTiming::AfterSync);
            }
            MembershipChangePlan::Configure(next, answered) => {
                let entry = self.configure(now, next);
                self.parts.proposals.add(entry, vec![requester], Some(answered));
            }
            MembershipChangePlan::Try(next) => {
                self.parts.trials.check_limit()?;
                let entry = self.replica.with_raft(self.effects, Raft::append_trial);
                self.parts.trials.add(PendingVoterChange {
                    requester,
                    request,
                    next,
                    entry,
                    since: now,
                });
            }
            MembershipChangePlan::Transfer(target) => {
                let chosen = self.hand_over(now, target)?;
                if target.is_some_and(|target| target != chosen) {
                    let message = "leadership is already being transferred to another node";
                    return Err(Failure::new(ErrorCode::Busy, message).retry_after_ms(500));
                }
                self.parts.handover.on_requested(requester);
            }
            MembershipChangePlan::Leave => {
                self.hand_over(now, None)?;
                self.respond(requester, Answered::NotLeader, SendTiming::Now);
            }
        }
        Ok(())
    }

    /// Starts a leadership transfer to `target`, or to any suitable voter. Returns the chosen
    /// member.
    fn hand_over(&mut self, now: Time, target: Option<NodeId>) -> Result<NodeId, Failure> {
        let chosen = self
            .replica
            .with_raft(self.effects, |raft, inner| raft.begin_transfer(now, target, inner));
        chosen.ok_or_else(|| {
            let message =
                "no voter that could take over has responded recently, or all are stalled";
            if self.replica.raft().is_yet_to_hear(now) {
                return Failure::new(ErrorCode::NotReady, message).retry_after_ms(100);
            }
            Failure::new(ErrorCode::NoQuorum, message)
        })
    }

    fn admit(&mut self, command: &Bytes) -> Result<(), Failure> {
        self.parts.admission.check(self.replica, command, self.parts.held_bytes())
    }

    /// Appends a command to the Raft log, and updates the counters by which the leader admits or
    /// delays later writes. This node must be the leader.
    fn propose(&mut self, command: Bytes, requester: LeaderRequestOrigin) {
        if OpenBatch::admits(&command, self.replica.raft().configuration().version()) {
            if !self.parts.batch.has_space_for(&command) {
                self.close_batch();
            }
            let index = self.replica.raft().log().last().index.next();
            self.parts.admission.count_client(self.replica, index, &command);
            return self.parts.batch.add(command, requester);
        }
        let index = self.append(command.clone(), requester);
        self.parts.admission.count_client(self.replica, index, &command);
        self.parts.admission.on_proposed(index, &command);
        let Some(request) = admission::request_unless_put(&command) else { return };
        self.replica.on_proposed(index, &request);
        if let Some(lease) = renewed_lease(&request) {
            self.parts.renewals.on_proposed(lease, index, command, self.replica.stamp().log_ms);
        }
    }

    /// Appends the puts that have been collected, as one log entry.
    pub(super) fn close_batch(&mut self) {
        if !self.parts.batch.puts.is_empty() {
            assert!(self.replica.raft().leads(), "a batch is closed before its leader steps down");
            let OpenBatch { puts, requesters, .. } = std::mem::take(&mut self.parts.batch);
            self.append_entry(batch::encode(&puts), requesters);
        }
    }

    fn append(&mut self, command: Bytes, requester: LeaderRequestOrigin) -> Index {
        self.close_batch();
        self.append_entry(command, vec![requester])
    }

    fn append_entry(&mut self, command: Bytes, requesters: Vec<LeaderRequestOrigin>) -> Index {
        let stamp = self.replica.stamp();
        let entry = self.replica.raft_mut().propose(stamp, command);
        self.effects.observe(Event::Propose { entry });
        self.parts.proposals.add(entry, requesters, None);
        entry.index
    }

    /// Proposes a command of the leader itself. Returns `None` if the disks can't store it with
    /// `spare` bytes left over.
    fn propose_own(&mut self, command: &Command, spare: u64) -> Option<Index> {
        let command = command.encode(&Origin::default());
        admission::check_free_space(self.replica, &command, spare).ok()?;
        self.propose(command, LeaderRequestOrigin::Itself);
        Some(self.replica.raft().log().last().index)
    }

    fn configure(&mut self, now: Time, next: Configuration) -> EntryId {
        self.replica
            .with_raft(self.effects, |raft, inner| raft.propose_configuration(now, next, inner))
    }

    fn pass_back_outdated(&mut self, applied: EntryId, when: SendTiming) {
        for requester in self.parts.proposals.take_outdated(applied) {
            self.respond(requester, Answered::NotLeader, when);
        }
    }

    /// Sends a request's outcome to the local client or the peer that is waiting for it.
    fn respond(&mut self, requester: LeaderRequestOrigin, outcome: Answered, when: SendTiming) {
        let version = self.replica.raft().version();
        let out = &mut RaftResponder::new(self.replica, when, self.effects);
        match requester {
            LeaderRequestOrigin::Client(id) => self.clients.on_outcome(id, outcome, out),
            LeaderRequestOrigin::Peer { node, ask } => {
                out.send(node, Message::Answer { ask, outcome: outcome.for_version(version) });
            }
            LeaderRequestOrigin::Itself => {}
        }
    }

    fn send(&mut self, to: NodeId, message: Message) {
        RaftResponder::early(self.replica, self.effects).send(to, message);
    }
}
