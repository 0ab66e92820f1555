//! The nodes of a large simulated cluster, their connections, and the loop that advances virtual
//! time.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use common::consensus::Raft;
use common::node::{Input, Message, Node, Record, Submitted};
use common::observe::{CausalEvent, Event};
use common::step::{Effects, Outbox, Protocol, RequestId};
use common::storage::Save;
use distdb_protocol::identity::NodeId;
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::ops::status::Status;
use distdb_protocol::time::Time;

use crate::sim::dice::Dice;
use crate::sim::event_queue::EventQueue;

/// How long a packet takes.
const DELAY: Duration = Duration::from_micros(500);

/// How often members dial those that they are not connected with.
const DIAL_INTERVAL: Duration = Duration::from_millis(250);

/// The most links that come back at once: each begins with two lists of all members.
const DIALS_MAX: usize = 1_024;

pub(super) fn id_of(index: usize) -> NodeId {
    NodeId(index as u64 + 1)
}

fn index_of(id: NodeId) -> usize {
    usize::try_from(id.0 - 1).expect("a few hundred")
}

#[derive(Debug)]
pub(super) struct LargeCluster {
    now: Time,
    dice: Dice,
    event_queue: EventQueue<LargeClusterEvent>,
    machines: Vec<LargeClusterNode>,
    connections: u64,
    /// The pairs whose connection is closed at one end or both, the smaller index first.
    broken: BTreeSet<(usize, usize)>,
    /// From, to.
    pub(super) blocked: BTreeSet<(usize, usize)>,
    /// How likely a message is lost.
    pub(super) loss: f64,
    counts: TrafficCounts,
}

#[derive(Debug)]
struct LargeClusterNode {
    node: Node,
    /// How far its clock is ahead, so that the members' timers are not in step.
    offset: Duration,
    /// The number of its connection with each member, if that is open at this end.
    ends: Vec<Option<u64>>,
    is_paused: bool,
    inbox: Vec<Input>,
    wake_at: Option<Time>,
}

#[derive(Debug)]
enum LargeClusterEvent {
    Wake(usize),
    Dial,
    /// Messages on a connection; `None` is its end.
    Packet {
        from: usize,
        to: usize,
        connection: u64,
        messages: Option<Vec<Message>>,
    },
}

/// What has happened since the last look.
#[derive(Debug, Default)]
pub(super) struct TrafficCounts {
    /// The messages of each member.
    pub(super) sent: Vec<u64>,
    pub(super) probes: u64,
    pub(super) suspicions: u64,
    pub(super) closed: u64,
}

struct NoDisk;

impl Save<Record> for NoDisk {
    fn save(&mut self, _: &[Record]) -> io::Result<()> {
        Ok(())
    }
}

impl LargeCluster {
    /// Starts the nodes, without any links.
    pub(super) fn new(nodes: Vec<Node>, seed: u64) -> Self {
        let mut dice = Dice::new(seed);
        let members = nodes.len();
        let machine = |node| LargeClusterNode {
            node,
            offset: dice.between(Duration::from_secs(60), Duration::from_secs(120)),
            ends: vec![None; members],
            is_paused: false,
            inbox: vec![Input::Start],
            wake_at: None,
        };
        let machines = nodes.into_iter().map(machine).collect();
        let now = Time::default();
        let event_queue = EventQueue::new();
        let mut sim = Self {
            now,
            dice,
            event_queue,
            machines,
            connections: 0,
            broken: BTreeSet::new(),
            blocked: BTreeSet::new(),
            loss: 0.0,
            counts: TrafficCounts::default(),
        };
        sim.take_counts();
        sim.event_queue.put(now, LargeClusterEvent::Dial);
        for at in 0..members {
            sim.step(at);
        }
        sim
    }

    pub(super) fn connect_all(&mut self) {
        for later in 1..self.len() {
            for earlier in 0..later {
                self.connect(earlier, later);
            }
            self.pass(DELAY * 2);
        }
    }

    pub(super) fn len(&self) -> usize {
        self.machines.len()
    }

    pub(super) fn node(&self, at: usize) -> &Node {
        &self.machines[at].node
    }

    pub(super) fn status(&self, at: usize) -> Status {
        self.node(at).status(self.now + self.machines[at].offset)
    }

    /// The leader; without one, the first member.
    pub(super) fn leader(&self) -> usize {
        self.node(0).raft().and_then(Raft::leader).map_or(0, index_of)
    }

    pub(super) fn is_linked(&self, at: usize, peer: usize) -> bool {
        self.node(at).is_connected(id_of(peer))
    }

    /// Whether all are connected and ready.
    pub(super) fn is_whole(&self) -> bool {
        self.broken.is_empty() && self.machines.iter().all(|machine| machine.node.is_ready())
    }

    pub(super) fn draw_member(&mut self) -> usize {
        self.dice.below(self.machines.len())
    }

    pub(super) fn draw_time(&mut self, most: Duration) -> Duration {
        self.dice.between(Duration::ZERO, most)
    }

    pub(super) fn take_counts(&mut self) -> TrafficCounts {
        let fresh = TrafficCounts { sent: vec![0; self.len()], ..TrafficCounts::default() };
        std::mem::replace(&mut self.counts, fresh)
    }

    /// A member gets its only request. Nobody reads the answer.
    pub(super) fn request(&mut self, at: usize, request: Request) {
        let id = RequestId { connection: 1, sequence: 1 };
        self.give(at, [Input::Request { id, call: Call::new(request).into() }]);
    }

    pub(super) fn pause(&mut self, at: usize) {
        self.machines[at].is_paused = true;
    }

    /// Resumes a paused node. Its timers fire before it has read what has come meanwhile.
    pub(super) fn resume(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        machine.is_paused = false;
        machine.wake_at = None;
        machine.inbox.insert(0, Input::Tick);
        self.step(at);
    }

    pub(super) fn pass(&mut self, time: Duration) {
        let until = self.now + time;
        while let Some((at, scheduled)) = self.event_queue.take(until) {
            self.now = at;
            match scheduled {
                LargeClusterEvent::Wake(at) if self.machines[at].wake_at == Some(self.now) => {
                    self.machines[at].wake_at = None;
                    self.step(at);
                }
                LargeClusterEvent::Wake(_) => {}
                LargeClusterEvent::Dial => self.dial(),
                LargeClusterEvent::Packet { from, to, connection, messages } => {
                    self.on_packet((from, to), connection, messages);
                }
            }
        }
        self.now = until;
    }

    fn dial(&mut self) {
        let can_talk = |from: usize, to: usize| {
            !self.machines[from].is_paused && !self.blocked.contains(&(from, to))
        };
        let pairs = self.broken.iter().filter(|(a, b)| can_talk(*a, *b) && can_talk(*b, *a));
        let pairs: Vec<_> = pairs.copied().take(DIALS_MAX).collect();
        let pause = if pairs.len() == DIALS_MAX { DELAY * 2 } else { DIAL_INTERVAL };
        self.event_queue.put(self.now + pause, LargeClusterEvent::Dial);
        for (one, other) in pairs {
            let mut ends = [(one, other), (other, one)].into_iter();
            match ends.find(|(at, peer)| self.machines[*at].ends[*peer].is_some()) {
                Some((at, peer)) => self.give(at, [Input::Knocked(id_of(peer))]),
                None => self.connect(one, other),
            }
        }
    }

    fn connect(&mut self, one: usize, other: usize) {
        self.connections += 1;
        self.broken.remove(&(one, other));
        for (at, peer) in [(one, other), (other, one)] {
            self.machines[at].ends[peer] = Some(self.connections);
            self.give(at, [Input::PeerUp(Box::new(self.node(peer).hello()))]);
        }
    }

    /// Closes one end of a connection, and returns its number.
    fn close(&mut self, at: usize, peer: usize) -> Option<u64> {
        let connection = self.machines[at].ends[peer].take()?;
        self.broken.insert((at.min(peer), at.max(peer)));
        Some(connection)
    }

    fn on_packet(
        &mut self,
        (from, to): (usize, usize),
        connection: u64,
        messages: Option<Vec<Message>>,
    ) {
        match (self.machines[to].ends[from] == Some(connection), messages) {
            (true, Some(messages)) => {
                let input = |message| Input::Message { from: id_of(from), message };
                self.give(to, messages.into_iter().map(input));
            }
            (true, None) => {
                self.close(to, from);
                self.give(to, [Input::PeerDown(id_of(from))]);
            }
            // The kernel resets a connection that it does not know.
            (false, Some(_)) => self.send((to, from), connection, None),
            (false, None) => {}
        }
    }

    fn send(
        &mut self,
        (from, to): (usize, usize),
        connection: u64,
        messages: Option<Vec<Message>>,
    ) {
        if !self.blocked.contains(&(from, to)) {
            self.event_queue.put(
                self.now + DELAY,
                LargeClusterEvent::Packet { from, to, connection, messages },
            );
        }
    }

    fn give(&mut self, at: usize, inputs: impl IntoIterator<Item = Input>) {
        self.machines[at].inbox.extend(inputs);
        self.step(at);
    }

    /// One round of a daemon's loop.
    fn step(&mut self, at: usize) {
        let LargeClusterNode { node, offset, is_paused: false, inbox, wake_at, .. } =
            &mut self.machines[at]
        else {
            return;
        };
        let now = self.now + *offset;
        let mut effects = Effects::default();
        for input in inbox.drain(..) {
            node.step(now, input, &mut effects);
        }
        if node.deadline().is_some_and(|deadline| deadline <= now) {
            node.step(now, Input::Tick, &mut effects);
        }
        let outbox = submit_and_sync(node, now, effects);
        let due = node.deadline().map(|deadline| self.now + deadline.since(now));
        if let Some(due) = due.filter(|due| wake_at.is_none_or(|planned| *due < planned)) {
            *wake_at = Some(due);
            self.event_queue.put(due, LargeClusterEvent::Wake(at));
        }
        self.deliver(at, &outbox);
    }

    fn deliver(&mut self, from: usize, outbox: &Outbox<Node>) {
        for event in outbox.events() {
            let is_suspicion = matches!(event, Event::Causal(CausalEvent::Suspect { .. }));
            self.counts.suspicions += u64::from(is_suspicion);
            self.counts.closed += u64::from(matches!(event, Event::Unlink { .. }));
        }
        let mut packets: BTreeMap<usize, Vec<Message>> = BTreeMap::new();
        for envelope in &outbox.messages {
            let is_question =
                matches!(&envelope.message, Message::Probe(probe) if probe.number > 0);
            for to in envelope.to.as_slice() {
                self.counts.sent[from] += 1;
                self.counts.probes += u64::from(is_question);
                if self.loss == 0.0 || !self.dice.chance(self.loss) {
                    packets.entry(index_of(*to)).or_default().push(envelope.message.clone());
                }
            }
        }
        for (to, messages) in packets {
            if let Some(connection) = self.machines[from].ends[to] {
                self.send((from, to), connection, Some(messages));
            }
        }
        for to in outbox.disconnects.iter().map(|peer| index_of(*peer)) {
            if let Some(connection) = self.close(from, to) {
                self.send((from, to), connection, None);
            }
        }
    }
}

/// Ends a round as the daemon does, with syncs that take no time.
fn submit_and_sync(node: &mut Node, now: Time, effects: Effects<Node>) -> Outbox<Node> {
    let Submitted { mut outbox, group, .. } =
        node.submit(now, effects, &mut NoDisk).expect("nothing can fail");
    if let Some(group) = group {
        let mut effects = Effects::default();
        node.step(now, Input::Durable(group), &mut effects);
        outbox.append(submit_and_sync(node, now, effects));
    }
    outbox
}
