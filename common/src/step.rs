//! The common interface of all protocols: a deterministic `step` from an input to effects.
//!
//! A protocol has no clock, socket, file or thread. Its *driver* (the daemon, the simulator or a
//! test script) calls it with inputs and the time, and carries out the [`Effects`]. The driver
//! can't read the effects until [`Effects::commit`] has made their log records durable, and turned
//! them into an [`Outbox`]. A driver that must not wait for its disk calls
//! [`crate::node::Node::submit`] instead. The node then holds the effects until [`Input::Durable`].

pub mod allowance;
pub mod by_sequence;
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

use distdb_protocol::access::Actor;
use distdb_protocol::identity::{NodeId, PublicKey};
use distdb_protocol::key::Key;
use distdb_protocol::ops::failure::Failure;
use distdb_protocol::ops::reply::{Header, Reply};
use distdb_protocol::ops::watching::{EventKind, WatchLine};
use distdb_protocol::time::Time;
use distdb_protocol::value::Value;

use crate::cluster::joining::Reception;
use crate::observe::{Event, Observed};
use crate::step::allowance::BatchLogSpaceBudget;
use crate::step::held_effects::{DurabilityRequirement, FlushSaveMode};
use crate::storage::Save;
use crate::storage::snapshot::Kind;

/// A replication protocol, or the node that combines several.
pub trait Protocol: Sized {
    /// A message to a peer.
    type Message;
    /// A record in the write-ahead log, which is read back at a restart.
    type Record;
    /// A copy of the complete state, to be written to the disk or sent to a peer.
    type Snapshot;

    /// Handles one input. The same stored state, inputs and times give the same effects, byte for
    /// byte.
    fn step(
        &mut self,
        now: Time,
        input: Input<Self::Message, Self::Snapshot>,
        effects: &mut Effects<Self>,
    );

    /// Does the work that is cheaper to do once for a whole batch of inputs than in each `step`.
    /// The daemon or simulator calls it before each [`Effects::commit`].
    fn flush(&mut self, now: Time, effects: &mut Effects<Self>);

    /// Returns when the daemon or simulator must send the next [`Input::Tick`]; `None` if no timer
    /// is set.
    fn deadline(&self) -> Option<Time>;
}

/// Identifies a request of a client connection; never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId {
    pub connection: u64,
    /// The request's sequence number within its connection.
    pub sequence: u64,
}

impl RequestId {
    /// The smallest possible id, for use as the start of a range.
    pub const FIRST: Self = Self { connection: 0, sequence: 0 };
}

/// The receivers of a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Recipients {
    One(NodeId),
    Each(Arc<[NodeId]>),
}

impl Recipients {
    /// Returns the receivers as a slice.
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
    /// The reply to a request. Nothing follows it, unless it confirms a `watch`, whose events then
    /// follow.
    Reply(Header, Result<Reply, Failure>),
    /// A line of a watch's stream, which follows the watch's reply.
    Watch(WatchLine),
}

impl Answer {
    /// Whether no further answers to the same request will follow.
    pub fn is_last(&self) -> bool {
        match self {
            Self::Reply(_, outcome) => !matches!(outcome, Ok(Reply::Watch(_))),
            Self::Watch(line) => matches!(line, WatchLine::End { .. }),
        }
    }
}

/// Work that the driver does in the background, while the node keeps running.
#[derive(Debug)]
pub enum Task<S> {
    /// Write the snapshot to the disk. Answered by [`Input::SnapshotWritten`] or
    /// [`Input::CausalWritten`].
    WriteSnapshot(S),
    /// Send the snapshot on the disk to a connected peer. Answered by [`Input::SnapshotSent`].
    SendSnapshot(NodeId),
    /// Check that the node with this id and key answers at this address. Answered by
    /// [`Input::Verified`].
    Verify(NodeId, PublicKey, String),
    /// Generate a new key pair, and store it beside the one in use. Answered by [`Input::KeyMade`].
    MakeKey,
    /// Send the cluster's answer to a node that has asked to join. The answers come in the same
    /// order as the requests to join.
    Receive(NodeId, Reception),
    /// Allow the write-ahead log to delete the records of one protocol (`Kind`: Raft or causal
    /// mode) up to the given position, because a snapshot covers them.
    Release(Kind, u64),
    /// Stop the node, because it is no longer a member.
    Retire,
}

/// A change of a key's value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    pub key: Key,
    pub kind: EventKind,
    /// The revision at which the change was made.
    pub revision: u64,
    /// The old value; `None` if the key did not exist.
    pub before: Option<Value>,
    /// The new value; `None` if the key does not exist any more.
    pub after: Option<Value>,
    /// The user who made the change, if known.
    pub actor: Option<Actor>,
}

/// The output of a protocol's steps: records to save, messages to send, answers to clients, and
/// background tasks. The protocol does no I/O itself; the daemon or simulator carries these out.
///
/// [`Effects::commit`] saves the records, and then returns the rest. [`Effects::take_early`]
/// returns the effects that need not wait for the disk.
#[derive(Debug)]
pub struct Effects<P: Protocol> {
    records: Vec<P::Record>,
    early: Outbox<P>,
    tasks: Vec<(DurabilityRequirement, Task<P::Snapshot>)>,
    messages: Vec<(DurabilityRequirement, Envelope<P::Message>)>,
    disconnects: Vec<(DurabilityRequirement, NodeId)>,
    answers: Vec<(RequestId, Answer)>,
    /// `answer_needs[i]` is the state that must be on the disk before `answers[i]` is sent. The
    /// lists are separate so that `answers`, which may be long, can be passed on without copying.
    answer_needs: Vec<DurabilityRequirement>,
    changes: Vec<Change>,
    events: Vec<Observed>,
    /// The Lamport clock with which newly recorded events are stamped.
    clock: u64,
    pub(crate) allowance: BatchLogSpaceBudget,
    /// The disk sync requirement for each message, answer or task that is added to these effects
    /// from now on. [`Self::needing`] sets it for the duration of a closure.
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
    /// Creates empty effects that reuse the allocation of an earlier [`Outbox::answers`].
    pub fn reusing(mut answers: Vec<(RequestId, Answer)>) -> Self {
        answers.clear();
        Self { answers, ..Self::default() }
    }

    /// Adds a record that [`Self::commit`] will write to the write-ahead log.
    pub fn persist(&mut self, record: P::Record) {
        self.records.push(record);
    }

    /// Returns the records that the commit will write.
    pub fn records(&self) -> &[P::Record] {
        &self.records
    }

    /// Sends `message` without waiting for this node's disk sync. This lets a leader and its
    /// followers sync in parallel (Raft thesis §10.2.1). The message must not claim that unsynced
    /// data is stored.
    ///
    /// The trace events recorded so far also go out at once. Otherwise a trace could show the
    /// peer's reaction to the message before the events that caused it.
    pub fn send_early(&mut self, to: Recipients, message: P::Message) {
        self.release_early_events();
        self.early.messages.push(Envelope { to, message });
    }

    /// Runs the closure `add`. The messages, answers and tasks that it adds are held back only
    /// until the part of the node's state that `needs` names is on the disk.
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

    /// Releases all recorded trace and log events, so that they don't wait for the disk.
    ///
    /// Call this only right after a disk sync has completed. One of the events may say "sync done",
    /// and must not be emitted before that is true.
    pub(crate) fn release_durable_events(&mut self) {
        self.early.events.append(&mut self.events);
    }

    /// Lets the recorded trace and log events go out without waiting for the disk sync. An event
    /// that reports a sync as done is held back, because it is not true yet.
    fn release_early_events(&mut self) {
        let released = self.events.extract_if(.., |observed| !observed.event.tells_of_disk());
        self.early.events.extend(released);
    }

    /// Answers a request without waiting for this node's disk sync. The answer must stay true
    /// whatever happens to this node's disk, for example because a majority already has the write.
    pub(crate) fn answer_early(&mut self, to: RequestId, answer: Answer) {
        self.early.answers.push((to, answer));
    }

    /// Makes space for `count` more calls of [`Self::answer_early`].
    pub(crate) fn reserve_early_answers(&mut self, count: usize) {
        self.early.answers.reserve(count);
    }

    /// Lets `keep` modify each answer added so far, and drops those for which it returns false.
    pub(crate) fn retain_answers(&mut self, mut keep: impl FnMut(RequestId, &mut Answer) -> bool) {
        self.early.answers.retain_mut(|(request, answer)| keep(*request, answer));
        let mut needs = std::mem::take(&mut self.answer_needs).into_iter();
        self.answers.retain_mut(|(request, answer)| {
            let is_kept = keep(*request, answer);
            self.answer_needs.extend(needs.next().filter(|_| is_kept));
            is_kept
        });
    }

    /// Takes the messages, answers and events that may be delivered without waiting for the disk
    /// sync in [`Self::commit`].
    pub fn take_early(&mut self) -> Outbox<P> {
        std::mem::take(&mut self.early)
    }

    /// Adds background work for the driver.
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
    pub(crate) fn send_each(&mut self, to: &Arc<[NodeId]>, message: P::Message) {
        if !to.is_empty() {
            let to = Recipients::Each(Arc::clone(to));
            self.messages.push((self.needs, Envelope { to, message }));
        }
    }

    /// Closes the connection to a peer.
    pub fn disconnect(&mut self, peer: NodeId) {
        self.disconnects.push((self.needs, peer));
    }

    /// Answers a request, once the state that the answer depends on is durable.
    pub fn answer(&mut self, to: RequestId, answer: Answer) {
        self.answers.push((to, answer));
        self.answer_needs.push(self.needs);
    }

    /// Reports a change of a key's value, for watches.
    pub fn change(&mut self, change: Change) {
        self.changes.push(change);
    }

    /// Sets the Lamport clock with which the following events are stamped.
    pub fn set_clock(&mut self, clock: u64) {
        self.clock = clock;
    }

    /// Records an event for logs, traces and checkers.
    pub fn observe(&mut self, event: impl Into<Event>) {
        self.events.push(Observed { lamport: self.clock, event: event.into() });
    }

    /// Returns the number of events so far. Compare it before and after a step to see if it emitted
    /// any.
    pub fn observed(&self) -> usize {
        self.early.events.len() + self.events.len()
    }

    /// Makes the records durable, if there are any, and only then returns the effects to deliver.
    ///
    /// # Errors
    ///
    /// The disk has failed. Nothing may be delivered, and the node must stop.
    pub fn commit(self, storage: &mut impl Save<P::Record>) -> io::Result<Outbox<P>> {
        if !self.records.is_empty() {
            storage.save(&self.records)?;
        }
        Ok(Outbox {
            messages: without_needs(self.messages),
            disconnects: without_needs(self.disconnects),
            answers: self.answers,
            tasks: without_needs(self.tasks),
            events: self.events,
        })
    }
}

fn without_needs<T>(effects: Vec<(DurabilityRequirement, T)>) -> Vec<T> {
    effects.into_iter().map(|(_, effect)| effect).collect()
}

/// The effects that the driver may deliver now, because all that they depend on is durable.
#[derive(Debug)]
pub struct Outbox<P: Protocol> {
    /// The messages to peers, in the order in which to send them.
    pub messages: Vec<Envelope<P::Message>>,
    /// Connections to close after the messages were sent.
    pub disconnects: Vec<NodeId>,
    /// The answers to clients, in the order in which to send them.
    pub answers: Vec<(RequestId, Answer)>,
    /// Background work for the driver.
    pub tasks: Vec<Task<P::Snapshot>>,
    /// The events for logs, traces and checkers, in order.
    pub events: Vec<Observed>,
}

impl<P: Protocol> Outbox<P> {
    /// Returns the events without their Lamport clocks.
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
