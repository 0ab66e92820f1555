//! Lab 3, raft mode: the part that serves clients, above the consensus of [`crate::raft`].
//!
//! Every node accepts requests, and answers its clients itself:
//!
//! - **Writes** go to the leader, which proposes them (`order`, `forward`). Each node applies what
//!   is committed to its copy of the state (`apply`), and tells the client the outcome (`outcome`).
//!   A client's writes keep their order, even if the leader changes. A write with a `request` tag
//!   is executed once, however often it is sent (Raft §8).
//! - **Reads** are linearizable on every node (`read`, `query`, `look_up`).
//! - **Locks** are waited for at the node that was asked (`turns`).
//! - **Members and leaders** change at the leader (`joining`, `members`, `handover`).
//! - **Upkeep** are the leader's own proposals: the time, and the end of old history (`upkeep`).
//!
//! ```text
//!  client      leader                       follower
//!    │── put ───▶│ propose ── consensus ───────▶│
//!    │           │ apply                        │ apply
//!    │◀── ok ────│                              │
//! ```

mod answer;
mod apply;
mod clock;
mod forward;
mod handover;
mod joining;
mod look_up;
mod members;
pub mod message;
mod modes;
mod order;
mod outcome;
mod query;
mod read;
mod replay;
mod report;
mod request;
mod room;
mod settings;
pub mod snapshot;
#[cfg(test)]
mod tests;
mod turns;
mod upkeep;
mod work;

#[doc(hidden)]
pub use RaftMode as Desk;
pub use answer::has_keys;
pub(crate) use look_up::compacted;
pub use modes::awaits;
pub(crate) use outcome::refused;
pub(crate) use replay::Replay;

use std::collections::BTreeMap;
use std::convert::Infallible;

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

use crate::config::Config;
use crate::identity::NodeId;
use crate::kv::journal::Journal;
use crate::kv::state::State;
use crate::ops::failure::Refusals;
use crate::protocol::{self, Input, Protocol};
use crate::raft::record::Record;
use crate::raft::{self, Raft, RecoverError, Standing, Way};
use crate::raft_mode::apply::Proposed;
use crate::raft_mode::clock::Clock;
use crate::raft_mode::handover::Handover;
use crate::raft_mode::joining::Joining;
use crate::raft_mode::message::Message;
use crate::raft_mode::read::Reads;
use crate::raft_mode::request::Requests;
use crate::raft_mode::snapshot::Snapshot;
use crate::raft_mode::upkeep::Upkeep;
use crate::time::{Time, Timers};

type Effects = protocol::Effects<RaftMode>;

/// A node's part in raft mode.
#[derive(Debug)]
pub struct RaftMode {
    config: Config,
    raft: Raft,
    /// The result of all applied entries.
    state: State,
    journal: Journal,
    clock: Clock,
    timers: Timers<Timer>,
    requests: Requests,
    /// Each peer's last request: duplicates are ignored (R26), since connections keep the order.
    asked: BTreeMap<NodeId, u64>,
    /// The newest version that each connected peer knows.
    versions: BTreeMap<NodeId, u32>,
    proposed: Proposed,
    reads: Reads,
    handover: Handover,
    joining: Joining,
    upkeep: Upkeep,
    refusals: Refusals,
    /// The term and the leader that the requests were last told of.
    led: (u64, Option<NodeId>),
    /// When this node last reported whether it holds keys that change their mode.
    holds_told: Option<Time>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Timer {
    /// The regular work of a leader.
    Upkeep,
    /// Old history can be removed from memory.
    Sweep,
    /// Work that the last commit had no room for continues.
    Rest,
}

impl Protocol for RaftMode {
    type Message = Message;
    type Record = Record;
    type Snapshot = Box<Snapshot>;

    #[expect(clippy::wildcard_enum_match_arm, reason = "all others are for consensus")]
    fn step(&mut self, now: Time, input: Input<Message, Self::Snapshot>, effects: &mut Effects) {
        self.clock.now = now;
        let before = effects.observed();
        match input {
            Input::Message { from, message } => self.on_message(now, from, message, effects),
            Input::Request { id, call } => self.on_request(now, id, call, effects),
            Input::Abandoned(request) => drop(self.requests.take(request)),
            Input::Wall(unix_ms) => self.clock.tell(now, unix_ms),
            Input::SnapshotReceived(snapshot) => self.on_snapshot(now, *snapshot, effects),
            Input::Verified { node, outcome } => self.on_verified(now, node, outcome, effects),
            Input::Stop => self.on_stop(effects),
            Input::Start => {
                self.timers.set(Timer::Upkeep, now.next_beat(self.config.heartbeat_interval));
                self.step_raft(now, Input::Start, effects);
            }
            Input::Tick => {
                self.step_raft(now, Input::Tick, effects);
                self.on_tick(now, effects);
            }
            Input::Durable(group) => {
                self.requests.may_go |= self.raft.is_backlog_full();
                self.step_raft(now, Input::Durable(group), effects);
            }
            Input::PeerDown(peer) => {
                self.versions.remove(&peer);
                self.step_raft(now, Input::PeerDown(peer), effects);
                let lost = self.requests.on_unreachable(peer);
                self.on_lost(lost, effects);
                self.dispatch(now, effects);
            }
            Input::PeerUp(hello) => {
                self.asked.remove(&hello.node);
                self.versions.insert(hello.node, hello.protocol_max);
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
        if self.requests.may_go {
            self.dispatch(now, effects);
        }
        self.begin_reads(effects);
        self.ask_leader(effects);
        if self.is_history_long() || self.tells_too_much() {
            self.look_after_state(effects);
        }
        self.sweep(now);
        self.with_raft(effects, |raft, inner| raft.flush(now, inner));
        self.heed_raft(now, Way::after_save(effects.saving), effects);
        self.take_snapshot(effects);
        self.trace_state(before, effects);
    }

    fn deadline(&self) -> Option<Time> {
        let own = [self.timers.next(), self.requests.pending.deadline()];
        own.into_iter().chain([self.raft.deadline()]).flatten().min()
    }
}

impl RaftMode {
    /// Restores a node's part from the newest snapshot and the records of its log. If there are
    /// none, it is the first member of a new cluster if it `founds` one; if not, it has yet to join.
    ///
    /// # Errors
    ///
    /// The files do not belong together.
    pub fn recover(
        config: Config,
        founds: bool,
        snapshot: Option<Snapshot>,
        records: Vec<Record>,
    ) -> Result<Self, RecoverError> {
        let (covered, state) = Snapshot::split(snapshot, config.mode);
        let raft = Raft::recover(config.clone(), founds, covered, records)?;
        let mut raft_mode = Self::over(config, raft, state);
        raft_mode.apply_silently();
        Ok(raft_mode)
    }

    /// An instance without clients; `state` is the result of the entries that `raft` has applied.
    fn over(config: Config, raft: Raft, state: State) -> Self {
        let draw = ChaCha8Rng::seed_from_u64(config.seed).next_u64();
        Self {
            journal: Journal::new(raft.applied_index(), &state),
            config,
            raft,
            state,
            clock: Clock::default(),
            timers: Timers::default(),
            requests: Requests::new(draw),
            asked: BTreeMap::new(),
            versions: BTreeMap::new(),
            proposed: Proposed::default(),
            reads: Reads::default(),
            handover: Handover::default(),
            joining: Joining::default(),
            upkeep: Upkeep::default(),
            refusals: Refusals::default(),
            led: (0, None),
            holds_told: None,
        }
    }

    /// Consensus alone.
    pub fn raft(&self) -> &Raft {
        &self.raft
    }

    /// The state after all entries applied here.
    pub fn state(&self) -> &State {
        &self.state
    }

    /// Its recent changes, for continuous backups.
    pub(crate) fn journal(&mut self) -> &mut Journal {
        &mut self.journal
    }

    fn with_raft<T>(
        &mut self,
        effects: &mut Effects,
        act: impl FnOnce(&mut Raft, &mut protocol::Effects<Raft>) -> T,
    ) -> T {
        let act = |inner: &mut _| act(&mut self.raft, inner);
        effects.nested(Message::Raft, |record| record, |none| match none {}, act).0
    }

    fn step_raft(
        &mut self,
        now: Time,
        input: Input<raft::message::Message, Infallible>,
        effects: &mut Effects,
    ) {
        self.with_raft(effects, |raft, inner| raft.step(now, input, inner));
        self.heed_raft(now, Way::Early, effects);
    }

    /// Acts on what consensus has found: entries are committed, reads are confirmed, or another
    /// node leads.
    fn heed_raft(&mut self, now: Time, way: Way, effects: &mut Effects) {
        self.apply(way, effects);
        self.answer_reads(way, effects);
        self.heed_leader(now, effects);
        self.end_handover(now, effects);
    }

    /// Tells waiting requests of a new leader, and of the end of this node's own leadership.
    fn heed_leader(&mut self, now: Time, effects: &mut Effects) {
        let led = (self.raft.term(), self.raft.leader());
        let before = std::mem::replace(&mut self.led, led);
        if led == before {
            return;
        }
        if before.1 == Some(self.config.node) {
            self.resign(effects);
        }
        let Some(leader) = led.1 else { return };
        if leader == self.config.node {
            self.clock.begin_office(now, self.last_log_ms());
            self.upkeep = Upkeep::new(now);
            self.timers.set(Timer::Upkeep, now);
        } else {
            self.tell_successor(leader, effects);
        }
        self.on_new_leader(now, effects);
    }

    /// This node has lost its leadership. The next leader may still commit its proposals.
    fn resign(&mut self, effects: &mut Effects) {
        for reader in self.reads.take_all() {
            self.read_again(reader, effects);
        }
        self.await_successor(effects);
    }

    /// Records the node's state, if there were any events since `before`.
    fn trace_state(&self, before: usize, effects: &mut Effects) {
        if self.config.is_traced && effects.observed() > before {
            effects.observe(self.raft.observed_state());
        }
    }

    fn on_message(&mut self, now: Time, from: NodeId, message: Message, effects: &mut Effects) {
        match message {
            Message::Raft(message) => {
                self.step_raft(now, Input::Message { from, message }, effects);
            }
            // It may tell a client that this node was removed, as requested.
            Message::Answer { ask, outcome } => self.on_answer(ask, outcome, effects),
            Message::Join(newcomer) => self.on_join(from, newcomer, effects),
            Message::JoinRefused(newcomer, refusal) => self.joining.on_refused(*newcomer, refusal),
            // Consensus tells the peer that it was removed.
            Message::Ask { .. }
                if self.raft.standing() == Standing::Removed || self.raft.has_removed(from) => {}
            Message::Ask { ask, term, what } => {
                self.on_ask(now, from, (ask, term), what, effects);
            }
        }
    }

    fn on_tick(&mut self, now: Time, effects: &mut Effects) {
        self.end_late_requests(now, effects);
        while let Some(timer) = self.timers.take_due(now) {
            match timer {
                Timer::Upkeep => {
                    self.timers.set(Timer::Upkeep, now.next_beat(self.config.heartbeat_interval));
                    self.look_after_state(effects);
                    self.dispatch(now, effects);
                }
                Timer::Sweep | Timer::Rest => {} // It is done before each commit.
            }
        }
    }
}
