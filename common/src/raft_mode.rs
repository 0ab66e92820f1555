//! Lab 3, raft mode: the part that serves clients, above the consensus of [`crate::raft`].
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
//! [`RaftMode`] coordinates three parts. Each owns its state, and calls only those below it:
//!
//! - `leadership` is what a leader does for the clients of all nodes: admission of writes,
//!   proposals, read rounds, leadership transfer, joining, membership changes, unlogged leases,
//!   and maintenance.
//! - `clients` has the requests of this node's clients: their order, their forwarding, and the
//!   reads and claims that wait for the state.
//! - `replica` has consensus and the state. Only it applies entries.
//!
//! Long entries and reads run beside the loop, as `background_jobs`.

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

#[doc(hidden)]
pub use RaftMode as Desk;
#[doc(hidden)]
pub use background_jobs::BackgroundJob;
pub use failures::{awaits, has_keys};
pub(crate) use log_replay::RaftModeLogReplay;
pub(crate) use partial_reply::{RaftReplyPart, RaftReplyPartContent};
pub(crate) use refused_commands::refused;
pub(crate) use state_reads::compacted;

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

use crate::cluster::joining::Refusal;
use crate::config::{Config, Policy};
use crate::identity::NodeId;
use crate::key::Key;
use crate::kv::agents::AgentEnrolRequest;
use crate::kv::command::{Command, Origin};
use crate::kv::journal::Journal;
use crate::kv::state::{Applied, State};
use crate::kv::watch::Watches;
use crate::modes::change::ModeChange;
use crate::observe::Event;
use crate::ops::Id;
use crate::ops::request::Call;
use crate::protocol::{self, Input, Protocol, RequestId};
use crate::raft::record::Record;
use crate::raft::{self, Raft, RecoverError, SendTiming, Standing};
use crate::raft_mode::clients::ClientRequests;
use crate::raft_mode::leadership::{LeaderStepContext, Leadership, holds_all_writes};
use crate::raft_mode::message::{Answered, LeasePoll, LeaseQuestion, Message, Newcomer};
use crate::raft_mode::partial_reply::FullOrPartialReply;
use crate::raft_mode::replica::Replica;
use crate::raft_mode::responder::{LeaderRequestOrigin, RaftResponder};
use crate::raft_mode::snapshot::Snapshot;
use crate::time::{Time, Timers};

type Effects = protocol::Effects<RaftMode>;

/// The pause before the next part of old history is removed from memory.
const SWEEP_PAUSE: Duration = Duration::from_millis(2);

/// When a node repeats its report: a lost leader may have lost it, too.
const REPORT_AGAIN: Duration = Duration::from_millis(300);

/// A node's part in raft mode.
#[derive(Debug)]
pub struct RaftMode {
    replica: Replica,
    clients: ClientRequests,
    leadership: Leadership,
    timers: Timers<RaftModeTimer>,
    /// The term and the leader that the parts were last notified of.
    led: (u64, Option<NodeId>),
    /// When this node last reported whether it holds keys that change their mode.
    holds_reported_at: Option<Time>,
    /// The connection that has last used up the budget for copies. Its turn comes last.
    copier: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum RaftModeTimer {
    /// The regular work of a leader.
    Maintenance,
    /// Old history can be removed from memory.
    Sweep,
    /// Work that the last batch had no space for continues.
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
                self.leading(effects).on_verified(now, node, outcome);
            }
            Input::Stop => {
                self.leading(effects).await_successor();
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
                self.replica.on_peer_up(hello.node, hello.protocol_max);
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
        if self.clients.may_go() {
            self.dispatch(now, effects);
        }
        self.leading(effects).begin_reads();
        self.clients.forward_reads(&mut RaftResponder::early(&self.replica, effects));
        self.leading(effects).maintain_if_urgent();
        self.leading(effects).maintain_leases();
        self.replica.release_history(now, |_| true);
        if self.replica.sweep() {
            self.timers.set_first(RaftModeTimer::Sweep, now + SWEEP_PAUSE);
        }
        self.leading(effects).end_trials(now);
        let is_over_quota = self.raft().leads() && self.leadership.is_over_quota(&self.replica);
        self.replica.raft_mut().note_quota(is_over_quota);
        self.replica.with_raft(effects, |raft, inner| raft.flush(now, inner));
        self.follow_raft(now, SendTiming::after_save(effects.saving), effects);
        self.replica.note_contact(now);
        if self.leadership.has_work(now, &self.replica) {
            self.timers.set_by(RaftModeTimer::Continue, now);
        }
        if self.raft().lacking() > 0 && self.raft().may_lag(now) {
            self.clients.on_lag(now, &mut RaftResponder::early(&self.replica, effects));
        }
        self.clients.reading.go_on(&mut self.replica, effects);
        self.replica.take_snapshot(now, effects);
        self.plan_maintenance(now);
        self.report_agents(now, effects);
        self.trace_state(before, effects);
    }

    fn deadline(&self) -> Option<Time> {
        let own = [self.timers.next(), self.clients.deadline()];
        own.into_iter().chain([self.replica.raft().deadline()]).flatten().min()
    }
}

impl RaftMode {
    /// Restores a node's part from the newest snapshot and the records of its log. If there are
    /// none, it is the first member of a new cluster if it `bootstraps` one; if not, it has yet to
    /// join.
    ///
    /// # Errors
    ///
    /// The files do not belong together.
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
        Ok(Self::over(replica))
    }

    /// An instance without clients.
    fn over(replica: Replica) -> Self {
        let draw = ChaCha8Rng::seed_from_u64(replica.config().seed).next_u64();
        Self {
            replica,
            clients: ClientRequests::new(draw),
            leadership: Leadership::default(),
            timers: Timers::default(),
            led: (0, None),
            holds_reported_at: None,
            copier: u64::MAX,
        }
    }

    /// Consensus alone.
    pub fn raft(&self) -> &Raft {
        self.replica.raft()
    }

    /// The state after all entries applied here.
    pub fn state(&self) -> &State {
        self.replica.state()
    }

    /// The state for a watch that continues at a revision, which may be compacted by now.
    pub(crate) fn state_with(&self, revision: u64) -> &State {
        self.replica.state_with(revision)
    }

    /// Drops the compacted history at whose revisions no watch and no list continues.
    pub(crate) fn release_history(&mut self, now: Time, watches: &Watches) {
        if watches.may_pause() {
            self.replica.retention().on_watched(now, |it| watches.lags_within(it));
        }
        let reading = &self.clients.reading;
        self.replica
            .release_history(now, |it| reading.continues_within(it) || watches.lags_within(it));
    }

    /// See `Node::take_jobs`.
    pub(crate) fn take_jobs(&mut self, cost_max: u64) -> Vec<BackgroundJob> {
        self.replica.jobs().take(cost_max)
    }

    /// The state's recent changes, for continuous backups.
    pub(crate) fn journal(&mut self) -> &mut Journal {
        self.replica.journal()
    }

    /// A step with a list, a backup or an invitation whose reply the caller builds. Its success
    /// comes from [`Self::take_partial_replies`].
    pub(crate) fn request_partial_reply(
        &mut self,
        now: Time,
        id: RequestId,
        call: Call,
        effects: &mut Effects,
    ) {
        self.replica.begin_step(now);
        let before = effects.observed();
        self.on_request(now, id, call, FullOrPartialReply::Partial, effects);
        self.trace_state(before, effects);
    }

    pub(crate) fn take_partial_replies(&mut self) -> Vec<RaftReplyPart> {
        self.clients.reading.take_partial_replies()
    }

    fn on_request(
        &mut self,
        now: Time,
        id: RequestId,
        call: Call,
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

    /// A node asks this member to join the cluster.
    ///
    /// # Errors
    ///
    /// The reason why its last request was refused, or why this one can't be accepted.
    pub fn receive(
        &mut self,
        now: Time,
        newcomer: Newcomer,
        effects: &mut Effects,
    ) -> Result<(), Refusal> {
        self.replica.begin_step(now);
        self.leading(effects).on_newcomer(newcomer)
    }

    /// The change that this node has not agreed to yet. It is on the disk that the change has
    /// begun: from then on the node refuses writes to these keys, even after a restart.
    pub fn change_to_answer(&self) -> Option<&ModeChange> {
        let node = self.replica.config().node;
        let is_due = |at| self.replica.now().since(at) >= REPORT_AGAIN;
        self.replica.state().modes.open_change().filter(|change| {
            !change.agreed.contains(&node)
                && self.replica.raft().saved_commit().0 >= change.index
                && self.holds_reported_at.is_none_or(is_due)
        })
    }

    /// Reports whether this node holds keys that are to change their mode.
    pub fn tell_holds(&mut self, change: u64, has_keys: bool, effects: &mut Effects) {
        self.holds_reported_at = Some(self.replica.now());
        let holds = Command::Holds { change, node: self.replica.config().node, has_keys };
        self.submit_own(&holds, effects);
    }

    /// Sends a command of this node to the leader, once. Nobody waits for its outcome.
    pub(crate) fn submit_own(&mut self, command: &Command, effects: &mut Effects) {
        let command = command.encode(&Origin::default());
        if self.raft().leads() {
            self.leading(effects).on_write(command, LeaderRequestOrigin::Itself);
        } else if let Some(leader) = self.raft().leader() {
            self.clients.forward_own(
                leader,
                command,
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

    /// Proposes to enrol an agent, to renew its enrolment, or to let it replace its namesake.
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
        for it in peers {
            out.send(it, Message::ConnectedAgents(agents.clone()));
        }
        if let Some(due) = self.replica.presence_mut().deadline() {
            self.timers.set_by(RaftModeTimer::Continue, due);
        }
    }

    /// Whether another node waits for the outcome of an entry that this one has proposed.
    pub(crate) fn owes_answers(&self) -> bool {
        self.leadership.owes_answers()
    }

    /// The leader that has yet to answer a forwarded request.
    pub(crate) fn awaited_leader(&self) -> Option<NodeId> {
        self.clients.awaited_leader()
    }

    /// The former members, if there are new ones since the last call.
    pub fn take_removed(&mut self) -> Option<BTreeSet<NodeId>> {
        self.replica.raft_mut().take_removed()
    }

    pub(crate) fn set_policy(&mut self, policy: Policy) {
        self.replica.raft_mut().set_policy(policy);
    }

    pub(crate) fn on_snapshot_progress(&mut self, now: Time, to: NodeId, bytes: u64) {
        self.replica.raft_mut().on_snapshot_progress(now, to, bytes);
    }

    pub(crate) fn announce_stop(&mut self, effects: &mut Effects) {
        self.replica.with_raft(effects, Raft::announce_stop);
    }

    /// If this node leads: shuts out a node that the log does not have.
    pub(crate) fn expel(&mut self, now: Time, node: NodeId, effects: &mut Effects) {
        self.replica.with_raft(effects, |raft, inner| raft.expel(now, node, inner));
    }

    /// Ends a read or a claim as its deadline would. Returns whether there is one of that name.
    pub(crate) fn cancel(&mut self, now: Time, connection: u64, name: &Id) -> bool {
        self.clients.cancel(now, connection, name)
    }

    /// The state after the whole log, whether that is committed or not.
    pub(crate) fn into_last_state(self) -> State {
        self.replica.into_last_state()
    }

    fn on_message(&mut self, now: Time, from: NodeId, message: Message, effects: &mut Effects) {
        match message {
            Message::Raft(message) => {
                self.step_raft(now, Input::Message { from, message }, effects);
            }
            // The answer may inform a client that this node was removed, as requested.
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
                self.leading(effects).on_polled(from, term, number, &ages_ms);
            }
            Message::ConnectedAgents(agents) => {
                self.replica.presence_mut().on_report(now, from, agents);
            }
            Message::ReplaceAgent(request, after_ms) => {
                if self.raft().leads() && !self.raft().has_removed(from) {
                    self.replace_agent(*request, after_ms, effects);
                }
            }
            Message::Join(newcomer) => self.leading(effects).on_join(from, newcomer),
            Message::JoinRefused(newcomer, refusal) => {
                self.leadership.on_join_refused(*newcomer, refusal);
            }
            // Consensus notifies the peer that it was removed.
            Message::Ask { .. }
                if self.replica.raft().standing() == Standing::Removed
                    || self.replica.raft().has_removed(from) => {}
            Message::Ask { ask, term, what } => {
                self.leading(effects).on_forwarded(now, from, ask, term, what);
            }
        }
    }

    /// Reports to a node that lags whether a claim was decided. That is committed, whoever leads by
    /// now.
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
            // The term must be on the disk, or a former leader could be heard after a restart.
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
                    self.leading(effects).repeat_renewals();
                    self.leading(effects).maintain();
                    self.dispatch(now, effects);
                }
                RaftModeTimer::Sweep | RaftModeTimer::Continue => {} // Each batch ends with this work.
            }
        }
    }

    /// A node that does not lead sleeps, unless requests or a change of modes wait for another try.
    fn plan_maintenance(&mut self, now: Time) {
        let is_waiting =
            self.clients.deadline().is_some() || self.state().modes.open_change().is_some();
        if self.raft().leads() || is_waiting {
            let next = now.next_beat(self.replica.config().heartbeat_interval);
            self.timers.set_first(RaftModeTimer::Maintenance, next);
        }
    }

    /// A snapshot has arrived, and is on the disk.
    fn on_snapshot(&mut self, now: Time, snapshot: Snapshot, effects: &mut Effects) {
        let last = snapshot.last;
        if self.replica.install(now, snapshot, effects) {
            self.leading(effects).on_skipped(last);
            self.clients.on_snapshot(&mut RaftResponder::early(&self.replica, effects));
            self.follow_raft(now, SendTiming::Now, effects);
        }
    }

    fn step_raft(
        &mut self,
        now: Time,
        input: Input<raft::message::Message, Infallible>,
        effects: &mut Effects,
    ) {
        self.replica.with_raft(effects, |raft, inner| raft.step(now, input, inner));
        self.follow_raft(now, SendTiming::Now, effects);
    }

    /// Acts on what consensus has found: entries are committed, reads are confirmed, or another
    /// node leads.
    fn follow_raft(&mut self, now: Time, when: SendTiming, effects: &mut Effects) {
        self.apply(when, effects);
        self.leading(effects).answer_reads(when);
        self.follow_leader(now, effects);
        self.leading(effects).answer_leases(when);
        if self.leading(effects).end_handover() {
            self.dispatch(now, effects);
        }
    }

    /// Applies what is committed, and answers those who have waited for it.
    fn apply(&mut self, when: SendTiming, effects: &mut Effects) {
        let before = self.raft().applied_index();
        let now = self.replica.now();
        let held_writes = self.replica.copies_much();
        let mut spent = 0;
        while let Some((id, applied)) = self.replica.apply_next(&mut spent) {
            let result = applied.map(|Applied { outcome, duplicate, turns }| {
                self.clients.on_decided(turns);
                for rest in outcome.cut_at() {
                    self.clients.reading.expect_rest(now, rest);
                }
                (outcome, duplicate)
            });
            self.leading(effects).on_applied(id, result, when);
        }
        if self.replica.end_applying() {
            self.timers.set_by(RaftModeTimer::Continue, now);
        }
        if held_writes && !self.replica.copies_much() {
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

    /// Notifies the parts of a new leader, and of the end of this node's own leadership.
    fn follow_leader(&mut self, now: Time, effects: &mut Effects) {
        let own = self.replica.config().node;
        let led = (self.raft().term(), self.raft().leader());
        let before = std::mem::replace(&mut self.led, led);
        if led == before {
            return;
        }
        if before.1 == Some(own) {
            self.leading(effects).resign();
        }
        let (term, Some(leader)) = led else { return };
        if leader == own {
            self.replica.on_elected(now);
            self.leadership.on_elected(now, &self.replica);
            self.timers.set(RaftModeTimer::Maintenance, now);
        } else {
            self.leading(effects).on_successor(leader);
        }
        self.replica.presence_mut().on_new_leader(now);
        self.clients.on_new_leader(term);
        self.dispatch(now, effects);
    }

    /// Routes the waiting requests, if there is a leader, and as far as this batch has space.
    fn dispatch(&mut self, now: Time, effects: &mut Effects) {
        if self.raft().leader().is_none() {
            return;
        }
        let mut last = self.clients.take_waiting();
        let first = last.split_off(&RequestId { connection: self.copier, sequence: u64::MAX });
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
            let had_budget = !self.replica.copies_much();
            self.leading(effects).on_task(now, id, task);
            if had_budget && self.replica.copies_much() {
                self.copier = id.connection;
            }
        }
    }

    fn leading<'a>(&'a mut self, effects: &'a mut Effects) -> LeaderStepContext<'a> {
        self.leadership.over(&mut self.replica, &mut self.clients, effects)
    }

    /// Records the node's state, if there were any events since `before`.
    fn trace_state(&self, before: usize, effects: &mut Effects) {
        if self.replica.config().is_traced && effects.observed() > before {
            effects.observe(self.replica.raft().observed_state());
        }
    }
}
