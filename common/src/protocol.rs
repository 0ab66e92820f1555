//! The common interface of all protocols: a deterministic `step` from an input to effects.
//!
//! A protocol has no clock, socket, file or thread. Its driver (the daemon, the simulator, a
//! script) calls it with inputs and the time, and carries out the [`Effects`]. These can't be read
//! until [`Effects::commit`] has made durable what they promise; then they become an [`Outbox`]
//! that can be delivered. A driver that must not wait for its disk calls
//! [`crate::node::Node::submit`] instead: then the node holds the effects until [`Input::Durable`].

pub mod allowance;
mod delegated_replies;
pub(crate) mod held_effects;
mod input;
mod nested;
pub(crate) mod waiting_requests;

pub use delegated_replies::{Delegated, ReplyFacts};
pub use held_effects::Group;
pub use input::Input;

use std::io;
use std::sync::Arc;

use crate::access::Actor;
use crate::cluster::joining::Reception;
use crate::identity::{NodeId, PublicKey};
use crate::key::Key;
use crate::observe::{Event, Observed};
use crate::ops::failure::Failure;
use crate::ops::reply::{Header, Reply};
use crate::ops::watching::EventKind;
use crate::ops::watching::WatchLine;
use crate::protocol::allowance::BatchLogSpaceBudget;
use crate::protocol::held_effects::{DurabilityRequirement, FlushSaveMode};
use crate::storage::Save;
use crate::storage::snapshot::Kind;
use crate::time::Time;
use crate::value::Value;

/// A replication protocol, or the node that combines several.
pub trait Protocol: Sized {
    /// A message to a peer.
    type Message;
    /// A log record: what a restart reads back.
    type Record;
    /// A complete state, for the disk or for a peer.
    type Snapshot;

    /// Takes one input. The same record, inputs and times give the same effects, byte for byte.
    fn step(
        &mut self,
        now: Time,
        input: Input<Self::Message, Self::Snapshot>,
        effects: &mut Effects<Self>,
    );

    /// Does work that is cheaper once for many steps; called before each [`Effects::commit`].
    fn flush(&mut self, now: Time, effects: &mut Effects<Self>);

    /// When the next [`Input::Tick`] is due. Drivers need not poll.
    fn deadline(&self) -> Option<Time>;
}

/// Identifies a request of a client connection; never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId {
    pub connection: u64,
    /// Numbers the requests of the connection.
    pub sequence: u64,
}

impl RequestId {
    /// Less than all others.
    pub const FIRST: Self = Self { connection: 0, sequence: 0 };
}

/// The receivers of a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Recipients {
    One(NodeId),
    Each(Arc<[NodeId]>),
}

impl Recipients {
    /// All of them.
    pub fn as_slice(&self) -> &[NodeId] {
        match self {
            Self::One(node) => std::slice::from_ref(node),
            Self::Each(nodes) => nodes,
        }
    }
}

/// A message to one or more peers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Envelope<M> {
    pub to: Recipients,
    pub message: M,
}

/// An answer to a client.
#[derive(Debug, Clone, PartialEq)]
pub enum Answer {
    /// The reply. Only for `watch`, more answers follow.
    Reply(Header, Result<Reply, Failure>),
    /// A line of a watch after its reply.
    Watch(WatchLine),
}

impl Answer {
    /// Whether it is the last answer to its request.
    pub fn is_last(&self) -> bool {
        match self {
            Self::Reply(_, outcome) => !matches!(outcome, Ok(Reply::Watch(_))),
            Self::Watch(line) => matches!(line, WatchLine::End { .. }),
        }
    }
}

/// Work for the driver, done while the node goes on.
#[derive(Debug)]
pub enum Task<S> {
    /// Write the snapshot to the disk. Answered by [`Input::SnapshotWritten`] or
    /// [`Input::CausalWritten`].
    WriteSnapshot(S),
    /// Send the snapshot on the disk to a connected peer. Answered by [`Input::SnapshotSent`].
    SendSnapshot(NodeId),
    /// Check whether the node with this key is at this address. Answered by [`Input::Verified`].
    Verify(NodeId, PublicKey, String),
    /// Store a new key beside the one in use. Answered by [`Input::KeyMade`].
    MakeKey,
    /// Answer a node that has asked to join. They are answered in the order of their requests.
    Receive(NodeId, Reception),
    /// The log up to here is covered by this kind of snapshot, and can be deleted.
    Release(Kind, u64),
    /// The node is no longer a member: stop it.
    Retire,
}

/// A change of a key's value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    pub key: Key,
    pub kind: EventKind,
    /// Of the change.
    pub revision: u64,
    /// The old value; `None` if the key did not exist.
    pub before: Option<Value>,
    /// The new value; `None` if the key does not exist any more.
    pub after: Option<Value>,
    /// Who made it, if that is known.
    pub actor: Option<Actor>,
}

/// What one or more steps want done. Can't be read before [`Effects::commit`].
#[derive(Debug)]
pub struct Effects<P: Protocol> {
    records: Vec<P::Record>,
    early: Outbox<P>,
    tasks: Vec<(DurabilityRequirement, Task<P::Snapshot>)>,
    messages: Vec<(DurabilityRequirement, Envelope<P::Message>)>,
    disconnects: Vec<(DurabilityRequirement, NodeId)>,
    answers: Vec<(RequestId, Answer)>,
    /// One for each of `answers`. Kept apart, so that watch lines can leave without a copy.
    answer_needs: Vec<DurabilityRequirement>,
    changes: Vec<Change>,
    events: Vec<Observed>,
    /// The Lamport clock of the current step.
    clock: u64,
    pub(crate) allowance: BatchLogSpaceBudget,
    /// Of the effects that are added next.
    needs: DurabilityRequirement,
    pub(crate) saving: FlushSaveMode,
}

impl<P: Protocol> Default for Effects<P> {
    fn default() -> Self {
        Self {
            records: Vec::new(),
            early: Outbox::default(),
            tasks: Vec::new(),
            messages: Vec::new(),
            disconnects: Vec::new(),
            answers: Vec::new(),
            answer_needs: Vec::new(),
            changes: Vec::new(),
            events: Vec::new(),
            clock: 0,
            allowance: BatchLogSpaceBudget::default(),
            needs: DurabilityRequirement::default(),
            saving: FlushSaveMode::default(),
        }
    }
}

impl<P: Protocol> Effects<P> {
    /// No effects yet, with the memory of an earlier [`Outbox::answers`].
    pub fn reusing(mut answers: Vec<(RequestId, Answer)>) -> Self {
        answers.clear();
        Self { answers, ..Self::default() }
    }

    /// Adds a record to the log.
    pub fn persist(&mut self, record: P::Record) {
        self.records.push(record);
    }

    /// The records that the commit will write.
    pub fn records(&self) -> &[P::Record] {
        &self.records
    }

    /// Sends `message` before the commit, since it promises nothing about this node's disk: so a
    /// leader's sync and its followers' overlap (Raft thesis §10.2.1). The events so far leave with
    /// it, or a trace could show the message's effect before its cause.
    pub fn send_early(&mut self, to: Recipients, message: P::Message) {
        self.release_early_events();
        self.early.messages.push(Envelope { to, message });
    }

    /// The effects that `add` adds wait only until this part of the state is durable.
    pub(crate) fn needing<T>(
        &mut self,
        needs: DurabilityRequirement,
        add: impl FnOnce(&mut Self) -> T,
    ) -> T {
        let before = std::mem::replace(&mut self.needs, needs);
        let result = add(self);
        self.needs = before;
        result
    }

    /// A sync has ended, so the events that say what the disk has may leave in their order.
    pub(crate) fn release_durable_events(&mut self) {
        self.early.events.append(&mut self.events);
    }

    /// Releases the events so far, except those that say what the disk has.
    fn release_early_events(&mut self) {
        let released = self.events.extract_if(.., |observed| !observed.event.tells_of_disk());
        self.early.events.extend(released);
    }

    /// Answers a request before the commit: a majority already has the write, so the answer holds
    /// whatever this node's disk does.
    pub fn answer_early(&mut self, to: RequestId, answer: Answer) {
        self.early.answers.push((to, answer));
    }

    /// Calls `amend` with all answers so far, which it may change.
    pub fn amend_answers(&mut self, mut amend: impl FnMut(RequestId, &mut Answer)) {
        let answers = self.early.answers.iter_mut().chain(&mut self.answers);
        for (request, answer) in answers {
            amend(*request, answer);
        }
    }

    /// Like [`Self::amend_answers`], but drops the answers for which `keep` returns false.
    pub fn retain_answers(&mut self, mut keep: impl FnMut(RequestId, &mut Answer) -> bool) {
        self.early.answers.retain_mut(|(request, answer)| keep(*request, answer));
        let mut needs = std::mem::take(&mut self.answer_needs).into_iter();
        self.answers.retain_mut(|(request, answer)| {
            let is_kept = keep(*request, answer);
            self.answer_needs.extend(needs.next().filter(|_| is_kept));
            is_kept
        });
    }

    /// Takes what may leave before the commit.
    pub fn take_early(&mut self) -> Outbox<P> {
        std::mem::take(&mut self.early)
    }

    /// Adds work for the driver.
    pub fn task(&mut self, task: Task<P::Snapshot>) {
        let only_reads = matches!(task, Task::SendSnapshot(_) | Task::Verify(..));
        self.tasks
            .push((if only_reads { DurabilityRequirement::Nothing } else { self.needs }, task));
    }

    /// Sends `message` to a connected peer.
    pub fn send(&mut self, to: NodeId, message: P::Message) {
        self.messages.push((self.needs, Envelope { to: Recipients::One(to), message }));
    }

    /// Sends `message` to several peers; it is encoded only once.
    pub fn send_each(&mut self, to: &Arc<[NodeId]>, message: P::Message) {
        if !to.is_empty() {
            let to = Recipients::Each(Arc::clone(to));
            self.messages.push((self.needs, Envelope { to, message }));
        }
    }

    /// Closes the connection to a peer.
    pub fn disconnect(&mut self, peer: NodeId) {
        self.disconnects.push((self.needs, peer));
    }

    /// Answers a request.
    pub fn answer(&mut self, to: RequestId, answer: Answer) {
        self.answers.push((to, answer));
        self.answer_needs.push(self.needs);
    }

    /// Reports a change of a key's value, for watches.
    pub fn change(&mut self, change: Change) {
        self.changes.push(change);
    }

    /// Sets the Lamport clock of the events that follow.
    pub fn set_clock(&mut self, clock: u64) {
        self.clock = clock;
    }

    /// Records an event.
    pub fn observe(&mut self, event: impl Into<Event>) {
        self.events.push(Observed { lamport: self.clock, event: event.into() });
    }

    /// The number of events so far. If a step does not change it, the step has observed nothing.
    pub fn observed(&self) -> usize {
        self.early.events.len() + self.events.len()
    }

    /// Makes the records durable, if there are any, and only then returns what may leave the node.
    ///
    /// # Errors
    ///
    /// The disk has failed: nothing may leave, and the node must not go on.
    pub fn commit(self, storage: &mut impl Save<P::Record>) -> io::Result<Outbox<P>> {
        if !self.records.is_empty() {
            storage.save(&self.records)?;
        }
        Ok(Outbox {
            messages: all(self.messages),
            disconnects: all(self.disconnects),
            answers: self.answers,
            tasks: all(self.tasks),
            events: self.events,
        })
    }
}

fn all<T>(effects: Vec<(DurabilityRequirement, T)>) -> Vec<T> {
    effects.into_iter().map(|(_, effect)| effect).collect()
}

/// What may leave the node.
#[derive(Debug)]
pub struct Outbox<P: Protocol> {
    /// In the order in which to send them.
    pub messages: Vec<Envelope<P::Message>>,
    /// Connections to close after the messages were sent.
    pub disconnects: Vec<NodeId>,
    /// In the order in which to send them.
    pub answers: Vec<(RequestId, Answer)>,
    /// Work for the driver.
    pub tasks: Vec<Task<P::Snapshot>>,
    /// For logs, traces and checkers, in order.
    pub events: Vec<Observed>,
}

impl<P: Protocol> Outbox<P> {
    /// The events without their times.
    pub fn events(&self) -> impl Iterator<Item = &Event> {
        self.events.iter().map(|observed| &observed.event)
    }
}

impl<P: Protocol> Default for Outbox<P> {
    fn default() -> Self {
        Self {
            messages: Vec::new(),
            disconnects: Vec::new(),
            answers: Vec::new(),
            tasks: Vec::new(),
            events: Vec::new(),
        }
    }
}
