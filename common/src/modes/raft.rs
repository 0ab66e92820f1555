//! Raft mode (Lab 3): the part that serves clients, above the consensus of [`crate::consensus`].
//!
//! Every node accepts requests, and answers its clients itself. Writes go to the leader, which
//! proposes them. A client's writes keep their order, even if the leader changes, and a write with
//! a request id is executed once, however often it is sent (Raft §8). Reads are linearizable on
//! every node. A lock request waits at the node that received it.
//!
//! ```text
//!  client      leader                       follower
//!    │── put ───▶│ propose ── consensus ───────▶│
//!    │           │ apply                        │ apply
//!    │◀── ok ────│                              │
//! ```
//!
//! [`RaftMode`] coordinates three parts. Each owns its state, and calls only those listed after it:
//!
//! - `leadership` is what a leader does for the clients of all nodes: admission of writes,
//!   proposals, read rounds, leadership transfer, joining, membership changes, unlogged leases,
//!   and maintenance.
//! - `clients` holds the requests of this node's clients: their order, their forwarding, and the
//!   reads and lock claims that wait for the state.
//! - `replica` holds the Raft instance and the key-value state. Only it applies entries.
//!
//! Expensive entries and reads run outside the event loop, as `background_jobs`.

mod agent_presence;
mod background_jobs;
mod clients;
mod clock;
mod compacted_history;
mod failures;
mod leadership;
mod lease_renewals;
mod log_replay;
pub mod message;
mod old_version;
mod partial_reply;
mod query;
mod read_executor;
mod refused_commands;
mod renewal_priority;
mod replica;
mod request_action;
mod responder;
pub mod snapshot;
mod state_reads;
mod status;
#[cfg(test)]
mod tests;

pub use background_jobs::BackgroundJob;
pub use failures::{awaits, has_keys};
pub(crate) use log_replay::RaftModeLogReplay;
pub(crate) use partial_reply::{RaftReplyPart, RaftReplyPartContent};
pub(crate) use refused_commands::refused;

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use distdb_protocol::identity::NodeId;
use distdb_protocol::key::Key;
use distdb_protocol::modes::change::ModeChange;
use distdb_protocol::ops::Id;
use distdb_protocol::ops::request::Call;
use distdb_protocol::time::{Time, Timers};
use distdb_store::kv::agents::AgentEnrolRequest;
use distdb_store::kv::command::{Command, Origin};
use distdb_store::kv::journal::Journal;
use distdb_store::kv::state::{Applied, State};
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

use crate::cluster::joining::Refusal;
use crate::config::Config;
use crate::consensus::record::Record;
use crate::consensus::{self, Raft, RecoverError, SendTiming, Standing};
use crate::modes::raft::clients::ClientRequests;
use crate::modes::raft::leadership::{LeaderStepContext, Leadership, holds_all_writes};
use crate::modes::raft::message::{Answered, Ask, LeasePoll, LeaseQuestion, Message, Newcomer};
use crate::modes::raft::partial_reply::FullOrPartialReply;
use crate::modes::raft::replica::Replica;
use crate::modes::raft::responder::{LeaderRequestOrigin, RaftResponder};
use crate::modes::raft::snapshot::Snapshot;
use crate::observe::Event;
use crate::step::{self, Input, Protocol, RequestId};
use crate::watch::Watches;

type Effects = step::Effects<RaftMode>;

/// The pause between two steps that each free a part of the compacted history.
const SWEEP_PAUSE: Duration = Duration::from_millis(2);

/// How often a node repeats its report on a mode change, since a failing leader may lose it.
const HOLDS_REPORT_INTERVAL: Duration = Duration::from_millis(300);

/// The raft mode of one node: it serves client requests from a state that Raft replicates.
#[derive(Debug)]
pub struct RaftMode {
    replica: Replica,
    clients: ClientRequests,
    leadership: Leadership,
    timers: Timers<RaftModeTimer>,
    /// The term and the leader when `follow_leader` last ran, so that it can detect a change.
    known_leader: (u64, Option<NodeId>),
    /// When this node last reported whether it holds keys of a prefix that is changing its mode.
    holds_reported_at: Option<Time>,
    /// The last connection whose `keep_value` writes have used up the budget for copying values.
    /// Its requests are routed last, so that it can't starve the others.
    last_copier: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum RaftModeTimer {
    /// Fires each heartbeat interval while the node leads or has something to retry.
    Maintenance,
    /// Triggers a flush, which frees more of the compacted history.
    Sweep,
    /// Triggers a flush, which continues the work that the last batch left unfinished.
    Continue,
}

impl Protocol for RaftMode {
    type Message = Message;
    type Record = Record;
    type Snapshot = Box<Snapshot>;

    #[expect(clippy::wildcard_enum_match_arm, reason = "all others are for consensus")]
    fn step(&mut self, now: Time, input: Input<Message, Self::Snapshot>, effects: &mut Effects) {
        self.replica.begin_step(now);
        let before = effects.observed();
        match input {
            Input::Message { from, message } => self.on_message(now, from, message, effects),
            Input::Request { id, call } => {
                self.on_request(now, id, call, FullOrPartialReply::Reply, effects);
            }
            Input::Abandoned(request) => self.clients.on_abandoned(request),
            Input::Wall(unix_ms) => self.replica.on_wall(now, unix_ms),
            Input::SnapshotReceived(snapshot) => self.on_snapshot(now, *snapshot, effects),
            Input::Verified { node, outcome } => {
                self.as_leader(effects).on_verified(now, node, outcome);
            }
            Input::Stop => {
                self.as_leader(effects).await_successor();
                self.clients.on_stop(&mut RaftResponder::early(&self.replica, effects));
            }
            Input::Start => {
                self.step_raft(now, Input::Start, effects);
            }
            Input::Tick => {
                self.step_raft(now, Input::Tick, effects);
                self.on_tick(now, effects);
            }
            Input::Durable(group) => {
                if self.replica.raft().is_backlog_full() {
                    self.clients.wake();
                }
                self.step_raft(now, Input::Durable(group), effects);
            }
            Input::PeerDown(peer) => {
                self.leadership.forget_peer(peer);
                self.replica.on_peer_down(peer);
                self.step_raft(now, Input::PeerDown(peer), effects);
                self.clients
                    .on_unreachable(peer, &mut RaftResponder::early(&self.replica, effects));
                self.dispatch(now, effects);
            }
            Input::PeerUp(hello) => {
                self.leadership.forget_peer(hello.node);
                self.replica.on_peer_up(&hello);
                self.step_raft(now, Input::PeerUp(hello), effects);
            }
            other => {
                if let Some(input) = other.inward() {
                    self.step_raft(now, input, effects);
                }
            }
        }
        self.trace_state(before, effects);
    }

    fn flush(&mut self, now: Time, effects: &mut Effects) {
        let before = effects.observed();
        self.propose_raise(now, effects);
        if self.clients.needs_routing() {
            self.dispatch(now, effects);
        }
        self.as_leader(effects).begin_reads();
        self.clients.forward_reads(&mut RaftResponder::early(&self.replica, effects));
        self.as_leader(effects).maintain_if_urgent();
        self.as_leader(effects).maintain_leases();
        self.replica.release_history(now, |_| true);
        if self.replica.sweep() {
            self.timers.set_first(RaftModeTimer::Sweep, now + SWEEP_PAUSE);
        }
        self.as_leader(effects).end_trials(now);
        self.as_leader(effects).close_batch();
        let is_over_quota = self.raft().leads() && self.leadership.is_over_quota(&self.replica);
        self.replica.raft_mut().note_quota(is_over_quota);
        self.replica.with_raft(effects, |raft, inner| raft.flush(now, inner));
        self.follow_raft(now, SendTiming::after_save(effects.saving), effects);
        self.as_leader(effects).close_batch();
        self.replica.note_contact(now);
        if self.clients.take_resumed() || self.leadership.has_work(now, &self.replica) {
            self.timers.set_by(RaftModeTimer::Continue, now);
        }
        if self.raft().lacking() > 0 && self.raft().may_lag(now) {
            self.clients.on_lag(now, &mut RaftResponder::early(&self.replica, effects));
        }
        self.clients.executor.advance_jobs(&mut self.replica, effects);
        self.replica.take_snapshot(now, effects);
        self.plan_maintenance(now);
        self.report_agents(now, effects);
        self.trace_state(before, effects);
        if cfg!(debug_assertions) {
            self.state().check_cheap_invariants();
            self.journal().check_cheap_invariants();
        }
    }

    fn deadline(&self) -> Option<Time> {
        let own = [self.timers.next(), self.clients.deadline()];
        own.into_iter().chain([self.replica.raft().deadline()]).flatten().min()
    }
}

impl RaftMode {
    /// Restores raft mode from the newest snapshot and the log's records. With neither, the node
    /// creates a new cluster if `bootstraps` is set, and otherwise has yet to join one.
    ///
    /// # Errors
    ///
    /// The snapshot and the log records are inconsistent.
    pub fn recover(
        config: Config,
        bootstraps: bool,
        snapshot: Option<Snapshot>,
        records: Vec<Record>,
    ) -> Result<Self, RecoverError> {
        let (covered, state) = Snapshot::split(snapshot, config.mode);
        let raft = Raft::recover(config.clone(), bootstraps, covered, records)?;
        let mut replica = Replica::new(config, raft, state);
        replica.apply_silently();
        Ok(Self::from_replica(replica))
    }

    fn from_replica(replica: Replica) -> Self {
        let random = ChaCha8Rng::seed_from_u64(replica.config().seed).next_u64();
        Self {
            replica,
            clients: ClientRequests::new(random),
            leadership: Leadership::default(),
            timers: Timers::default(),
            known_leader: (0, None),
            holds_reported_at: None,
            last_copier: u64::MAX,
        }
    }

    /// Returns the underlying Raft instance.
    pub fn raft(&self) -> &Raft {
        self.replica.raft()
    }

    /// Returns the key-value state after all entries that this node has applied.
    pub fn state(&self) -> &State {
        self.replica.state()
    }

    /// Returns the state for a watch that resumes at `revision`, which may be compacted by now.
    pub(crate) fn state_with(&self, revision: u64) -> &State {
        self.replica.state_with(revision)
    }

    /// Frees the compacted history that no open watch and no paginated list still needs.
    pub(crate) fn release_history(&mut self, now: Time, watches: &Watches) {
        if watches.may_pause() {
            self.replica.retention().on_watched(now, |revisions| watches.lags_within(revisions));
        }
        let executor = &self.clients.executor;
        self.replica.release_history(now, |range| {
            executor.continues_within(range) || watches.lags_within(range)
        });
    }

    /// Returns the queued background jobs. From now on, work above `cost_max` becomes a job.
    pub(crate) fn take_jobs(&mut self, cost_max: u64) -> Vec<BackgroundJob> {
        self.replica.jobs().take(cost_max)
    }

    /// Returns the journal of the state's recent changes, which continuous backups read.
    pub(crate) fn journal(&mut self) -> &mut Journal {
        self.replica.journal()
    }

    /// Handles a list, backup or invitation request whose reply the caller completes. If the
    /// request succeeds, [`Self::take_partial_replies`] returns its result.
    pub(crate) fn request_partial_reply(
        &mut self,
        now: Time,
        id: RequestId,
        call: Box<Call>,
        effects: &mut Effects,
    ) {
        self.replica.begin_step(now);
        let before = effects.observed();
        self.on_request(now, id, call, FullOrPartialReply::Partial, effects);
        self.trace_state(before, effects);
    }

    pub(crate) fn take_partial_replies(&mut self) -> Vec<RaftReplyPart> {
        self.clients.executor.take_partial_replies()
    }

    fn on_request(
        &mut self,
        now: Time,
        id: RequestId,
        call: Box<Call>,
        form: FullOrPartialReply,
        effects: &mut Effects,
    ) {
        if self.clients.on_request(
            id,
            call,
            form,
            &mut RaftResponder::early(&self.replica, effects),
        ) {
            self.route(now, id, effects);
        }
    }

    /// Handles a new node's request to join the cluster. A follower forwards it to the leader.
    ///
    /// # Errors
    ///
    /// The leader has refused the same request before, or this member knows of no leader.
    pub fn receive(
        &mut self,
        now: Time,
        newcomer: Newcomer,
        effects: &mut Effects,
    ) -> Result<(), Refusal> {
        self.replica.begin_step(now);
        self.as_leader(effects).on_newcomer(newcomer)
    }

    /// Returns the open mode change, if this node must now report whether it holds affected keys.
    /// It does so only once the change's commit is on disk, so that the node refuses writes to
    /// those keys even after a restart.
    pub(crate) fn change_to_answer(&self) -> Option<&ModeChange> {
        let node = self.replica.config().node;
        let is_due = |at| self.replica.now().since(at) >= HOLDS_REPORT_INTERVAL;
        self.replica.state().modes.open_change().filter(|change| {
            !change.agreed.contains(&node)
                && self.replica.raft().saved_commit().0 >= change.index
                && self.holds_reported_at.is_none_or(is_due)
        })
    }

    /// Reports to the leader whether this node holds keys that the mode change `change` affects.
    pub(crate) fn tell_holds(&mut self, change: u64, has_keys: bool, effects: &mut Effects) {
        self.holds_reported_at = Some(self.replica.now());
        let holds = Command::Holds { change, node: self.replica.config().node, has_keys };
        self.submit_own(&holds, effects);
    }

    /// Submits this node's own command to the leader, without retrying or awaiting the outcome.
    pub(crate) fn submit_own(&mut self, command: &Command, effects: &mut Effects) {
        let command = command.encode(&Origin::default());
        if self.raft().leads() {
            self.as_leader(effects).on_write(command, LeaderRequestOrigin::Itself);
        } else if let Some(leader) = self.raft().leader() {
            self.clients.forward_own(
                leader,
                Ask::Propose(command),
                &mut RaftResponder::early(&self.replica, effects),
            );
        }
    }

    pub(crate) fn on_agent_link(&mut self, now: Time, index: u64, is_up: bool) {
        self.replica.presence_mut().on_own_link(now, index, is_up);
    }

    pub(crate) fn on_port_closed(&mut self, now: Time, peer: NodeId) {
        self.replica.presence_mut().on_peer_ended(now, peer);
    }

    /// Proposes to enrol an agent, renew its enrolment, or replace an absent agent of the same
    /// name.
    pub(crate) fn enrol(
        &mut self,
        request: AgentEnrolRequest,
        after_ms: u64,
        effects: &mut Effects,
    ) {
        match self.state().agents.replaceable(&request, self.replica.read_stamp()) {
            None => self.submit_own(&Command::Enrol(request), effects),
            Some(_) => self.replace_agent(request, after_ms, effects),
        }
    }

    fn replace_agent(&mut self, request: AgentEnrolRequest, after_ms: u64, effects: &mut Effects) {
        let Some(replaced) = self.replica.presence().absent_namesake(&request, after_ms) else {
            return;
        };
        if self.raft().leads() {
            self.submit_own(&Command::ReplaceAgent(request, replaced), effects);
        } else if let Some(leader) = self.raft().leader() {
            let message = Message::ReplaceAgent(Box::new(request), after_ms);
            RaftResponder::early(&self.replica, effects).send(leader, message);
        }
    }

    fn report_agents(&mut self, now: Time, effects: &mut Effects) {
        let (peers, agents) = self.replica.presence_mut().take_report(now).unwrap_or_default();
        let out = &mut RaftResponder::early(&self.replica, effects);
        for peer in peers {
            out.send(peer, Message::ConnectedAgents(agents.clone()));
        }
        if let Some(due) = self.replica.presence_mut().deadline() {
            self.timers.set_by(RaftModeTimer::Continue, due);
        }
    }

    /// Returns all removed members, if any member was removed since the last call.
    pub fn take_removed(&mut self) -> Option<BTreeSet<NodeId>> {
        self.replica.raft_mut().take_removed()
    }

    pub(crate) fn on_snapshot_progress(&mut self, now: Time, to: NodeId, bytes: u64) {
        self.replica.raft_mut().on_snapshot_progress(now, to, bytes);
    }

    pub(crate) fn announce_stop(&mut self, effects: &mut Effects) {
        self.as_leader(effects).close_batch();
        self.replica.with_raft(effects, Raft::announce_stop);
    }

    /// If this node leads, bans a node that others treat as a member although the log lacks it.
    pub(crate) fn expel(&mut self, now: Time, node: NodeId, effects: &mut Effects) {
        self.as_leader(effects).close_batch();
        self.replica.with_raft(effects, |raft, inner| raft.expel(now, node, inner));
    }

    /// Cancels the read or lock claim with the client's id `name`. Returns whether it exists.
    pub(crate) fn cancel(&mut self, now: Time, connection: u64, name: &Id) -> bool {
        self.clients.cancel(now, connection, name)
    }

    /// Applies the whole log, including uncommitted entries, and returns the resulting state.
    pub(crate) fn into_last_state(self) -> State {
        self.replica.into_last_state()
    }

    fn on_message(&mut self, now: Time, from: NodeId, message: Message, effects: &mut Effects) {
        match message {
            Message::Raft(message) => {
                self.step_raft(now, Input::Message { from, message }, effects);
            }
            // Accept answers even if this node was removed: one may confirm that very removal.
            Message::Answer { ask, outcome } => {
                if let Answered::ReadAt(index) | Answered::LeaseTimes(index, _) = outcome {
                    self.replica.raft_mut().expect_commit(index);
                }
                self.clients.on_answer(
                    ask,
                    &outcome,
                    &mut RaftResponder::early(&self.replica, effects),
                );
            }
            Message::AskClaim { name, token } => self.answer_claim(from, &name, token, effects),
            Message::ClaimDecided { token, is_granted, revision } => {
                let out = &mut RaftResponder::early(&self.replica, effects);
                self.clients.on_claim_decided(token, is_granted, revision, out);
            }
            Message::LeasePoll(poll) => self.on_lease_poll(from, &poll, effects),
            Message::LeasePolled { term, number, ages_ms } => {
                self.as_leader(effects).on_polled(from, term, number, &ages_ms);
            }
            Message::ConnectedAgents(agents) => {
                self.replica.presence_mut().on_report(now, from, agents);
            }
            Message::ReplaceAgent(request, after_ms) => {
                if self.raft().leads() && !self.raft().has_removed(from) {
                    self.replace_agent(*request, after_ms, effects);
                }
            }
            Message::Join(newcomer) => self.as_leader(effects).on_join(from, newcomer),
            Message::JoinAsObserver(newcomer) => {
                self.as_leader(effects).on_join(from, Newcomer { is_observer: true, ..newcomer });
            }
            Message::JoinRefused(newcomer, refusal) => {
                self.leadership.on_join_refused(*newcomer, refusal);
            }
            // Ignore requests from or to a removed node. The Raft layer reports the removal.
            Message::Ask { .. }
                if self.replica.raft().standing() == Standing::Removed
                    || self.replica.raft().has_removed(from) => {}
            Message::Ask { ask, term, what } => {
                self.as_leader(effects).on_forwarded(now, from, ask, term, what);
            }
        }
    }

    /// Reports to a lagging node that its lock claim was granted or has ended, if so. The state has
    /// only committed entries, so the answer holds even if this node is no longer the leader.
    fn answer_claim(&self, to: NodeId, name: &Key, token: u64, effects: &mut Effects) {
        if let Some(is_granted) = clients::is_granted(self.state(), name, token)
            && self.is_in_good_standing()
        {
            let decided =
                Message::ClaimDecided { token, is_granted, revision: self.state().revision };
            RaftResponder::early(&self.replica, effects).send(to, decided);
        }
    }

    fn on_lease_poll(&mut self, from: NodeId, poll: &LeasePoll, effects: &mut Effects) {
        if !self.is_in_good_standing() || self.raft().has_removed(from) {
            return;
        }
        let Some(ages_ms) = self.replica.on_lease_poll(poll) else { return };
        let when = match poll.question {
            LeaseQuestion::Remember => SendTiming::Now,
            // Sync the term first, or after a restart this node could answer a deposed leader.
            LeaseQuestion::Recall { .. } => SendTiming::AfterSync,
        };
        let answer = Message::LeasePolled { term: poll.term, number: poll.number, ages_ms };
        RaftResponder::new(&self.replica, when, effects).send(from, answer);
    }

    fn on_tick(&mut self, now: Time, effects: &mut Effects) {
        while self.clients.expire(now, &mut RaftResponder::early(&self.replica, effects)) {
            self.dispatch(now, effects);
        }
        while let Some(timer) = self.timers.take_due(now) {
            match timer {
                RaftModeTimer::Maintenance => {
                    self.as_leader(effects).repeat_renewals();
                    self.as_leader(effects).maintain();
                    self.request_raise(effects);
                    self.dispatch(now, effects);
                }
                RaftModeTimer::Sweep | RaftModeTimer::Continue => {} // Each batch ends with this work.
            }
        }
    }

    /// Sets the maintenance timer. A follower needs it only to retry requests, a mode change, or the
    /// raise of an old cluster version.
    fn plan_maintenance(&mut self, now: Time) {
        let is_waiting =
            self.clients.deadline().is_some() || self.state().modes.open_change().is_some();
        if self.raft().leads() || is_waiting || self.replica.has_old_version() {
            let next = now.next_beat(self.replica.config().heartbeat_interval);
            self.timers.set_first(RaftModeTimer::Maintenance, next);
        }
    }

    /// Installs a snapshot that a peer has sent, and that is already on the disk.
    fn on_snapshot(&mut self, now: Time, snapshot: Snapshot, effects: &mut Effects) {
        let last = snapshot.last;
        self.as_leader(effects).close_batch();
        if self.replica.install(now, snapshot, effects) {
            self.as_leader(effects).on_skipped(last);
            self.clients.on_snapshot(&mut RaftResponder::early(&self.replica, effects));
            self.follow_raft(now, SendTiming::Now, effects);
        }
    }

    fn step_raft(
        &mut self,
        now: Time,
        input: Input<consensus::message::Message, Infallible>,
        effects: &mut Effects,
    ) {
        self.as_leader(effects).close_batch();
        self.replica.with_raft(effects, |raft, inner| raft.step(now, input, inner));
        self.follow_raft(now, SendTiming::Now, effects);
    }

    /// Reacts to Raft's progress: newly committed entries, confirmed reads, or a new leader.
    fn follow_raft(&mut self, now: Time, when: SendTiming, effects: &mut Effects) {
        self.apply(when, effects);
        self.as_leader(effects).answer_reads(when);
        self.follow_leader(now, effects);
        self.as_leader(effects).answer_leases(when);
        if self.as_leader(effects).end_handover() {
            self.dispatch(now, effects);
        }
    }

    /// Applies the committed entries, and answers the requests that have waited for them.
    fn apply(&mut self, when: SendTiming, effects: &mut Effects) {
        let before = self.raft().applied_index();
        let now = self.replica.now();
        let held_writes = self.replica.has_copy_backlog();
        let mut spent = 0;
        while let Some((id, applied)) = self.replica.apply_next(&mut spent) {
            let answer = |(Applied { outcome, duplicate, turns }, revision)| {
                self.clients.on_decided(turns);
                for rest in outcome.cut_at() {
                    self.clients.executor.expect_rest(now, rest);
                }
                Answered::Applied { outcome, duplicate, revision }
            };
            let results = applied.into_iter().map(answer).collect();
            self.as_leader(effects).on_applied(id, results, when);
        }
        if self.replica.end_applying() {
            self.timers.set_by(RaftModeTimer::Continue, now);
        }
        if held_writes && !self.replica.has_copy_backlog() {
            self.clients.wake();
            self.timers.set_by(RaftModeTimer::Continue, now);
        }
        let index = self.raft().applied_index();
        if index != before {
            let hash = self.replica.describe_state();
            effects.observe(Event::Apply { index, hash });
            self.clients.on_applied(&mut RaftResponder::new(&self.replica, when, effects));
        }
    }

    /// If the term or the leader has changed, notifies `leadership`, `replica` and `clients`.
    fn follow_leader(&mut self, now: Time, effects: &mut Effects) {
        let own = self.replica.config().node;
        let led = (self.raft().term(), self.raft().leader());
        let before = std::mem::replace(&mut self.known_leader, led);
        if led == before {
            return;
        }
        if before.1 == Some(own) {
            self.as_leader(effects).resign();
        }
        let (term, Some(leader)) = led else { return };
        if leader == own {
            self.replica.on_elected(now);
            self.leadership.on_elected(now, &self.replica);
            self.timers.set(RaftModeTimer::Maintenance, now);
        } else {
            self.as_leader(effects).on_successor(leader);
        }
        self.replica.presence_mut().on_new_leader(now);
        self.clients.on_new_leader(term);
        self.dispatch(now, effects);
    }

    /// Routes the waiting requests, if there is a leader. A write that does not fit into this
    /// batch's log space waits for the next batch.
    fn dispatch(&mut self, now: Time, effects: &mut Effects) {
        if self.raft().leader().is_none() {
            return;
        }
        let mut last = self.clients.take_waiting();
        let first = last.split_off(&RequestId { connection: self.last_copier, sequence: u64::MAX });
        for id in first.into_iter().chain(last) {
            let raft = self.raft();
            let bytes = || self.clients.log_bytes(id, holds_all_writes(raft), &self.replica);
            if raft.leads() && !raft.free_space().is_full() && !effects.may_add(bytes()) {
                self.clients.defer(id);
                self.timers.set_by(RaftModeTimer::Continue, now);
            } else {
                self.route(now, id, effects);
            }
        }
    }

    fn route(&mut self, now: Time, id: RequestId, effects: &mut Effects) {
        let out = &mut RaftResponder::early(&self.replica, effects);
        if let Some(task) = self.clients.route(id, holds_all_writes(self.replica.raft()), out) {
            let had_budget = !self.replica.has_copy_backlog();
            self.as_leader(effects).on_task(now, id, task);
            if had_budget && self.replica.has_copy_backlog() {
                self.last_copier = id.connection;
            }
        }
    }

    fn as_leader<'a>(&'a mut self, effects: &'a mut Effects) -> LeaderStepContext<'a> {
        self.leadership.step_context(&mut self.replica, &mut self.clients, effects)
    }

    /// Adds the Raft state to the trace, if the step has emitted events. `before` is the number of
    /// events at its start.
    fn trace_state(&self, before: usize, effects: &mut Effects) {
        if self.replica.config().is_traced && effects.observed() > before {
            effects.observe(self.replica.raft().observed_state());
        }
    }
}
