//! Scenarios that have gone wrong in other systems. Messages are delivered by hand.
//!
//! Ids such as `L2` and `L18` refer to the cases in `spec/PROPERTIES.md`; tests quote the
//! requirement.

mod bounds;
mod clients;
mod invariants;
mod links;
mod order;
mod requests;
mod transfers;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use distdb_protocol::clock::Dot;
use distdb_protocol::clock::context::Context;
use distdb_protocol::identity::{ClusterId, Incarnation};
use distdb_protocol::key::Key;
use distdb_protocol::modes::{Mode, Resolver, Rule};
use distdb_protocol::ops::acks::Acks;
use distdb_protocol::ops::failure::Failure;
use distdb_protocol::ops::keys::{
    Conflicts, Delete, Element, Get, Incr, Put, Read, Resolve, Selection,
};
use distdb_protocol::ops::reply::Reply;
use distdb_protocol::ops::request::{Call, Request, RequestTag};
use distdb_protocol::value::Value;
use distdb_store::causal::Snapshot;
use distdb_store::causal::hybrid::Timestamp;
use distdb_store::causal::write::Write;

use super::*;
use crate::cluster::hello::Hello;
use crate::observe::{CausalDetail, CausalEvent, Event};
use crate::step::{Answer, RequestId};
use crate::storage::{FreeSpace, MAINTENANCE_BYTES, Save};

const HEARTBEAT: Duration = Duration::from_millis(100);
const ELECTION: Duration = Duration::from_millis(500);

/// The initial time of the wall clocks.
const WALL_MS: u64 = 1_700_000_000_000;

/// A log that is large enough for all tests that do not limit it.
const LOG_BYTES: usize = 1_000_000;

/// The content of a node's disk.
#[derive(Debug, Clone, Default)]
struct SavedCausalRecords(Vec<Record>);

impl Save<Record> for SavedCausalRecords {
    fn save(&mut self, records: &[Record]) -> io::Result<()> {
        for record in records {
            bounds::check_record(record);
        }
        self.0.extend_from_slice(records);
        Ok(())
    }
}

/// Members, and the messages between them. Messages arrive and time passes only when a test says
/// so: see [`Self::pass`].
struct CausalTestCluster {
    now: Time,
    nodes: BTreeMap<u64, Causal>,
    disks: BTreeMap<u64, SavedCausalRecords>,
    /// The pairs of connected nodes.
    links: BTreeSet<(u64, u64)>,
    /// Sender, receiver, message.
    pool: Vec<(u64, u64, Message)>,
    answers: Vec<(RequestId, Answer)>,
    events: Vec<(u64, Event)>,
    requests: u64,
    starts: u64,
    log_bytes: usize,
    /// The error of each wall clock, in milliseconds.
    skews: BTreeMap<u64, u64>,
}

impl CausalTestCluster {
    /// Members without any writes, which know of each other.
    fn of(members: u64) -> Self {
        Self::with_logs(members, LOG_BYTES)
    }

    /// Members without any writes, whose logs are limited to `log_bytes`.
    fn with_logs(members: u64, log_bytes: usize) -> Self {
        let mut cluster = Self {
            now: Time::default(),
            nodes: BTreeMap::new(),
            disks: BTreeMap::new(),
            links: BTreeSet::new(),
            pool: Vec::new(),
            answers: Vec::new(),
            events: Vec::new(),
            requests: 0,
            starts: 0,
            log_bytes,
            skews: BTreeMap::new(),
        };
        for node in 1..=members {
            cluster.start(node, true);
        }
        cluster.connect_all();
        cluster.settle();
        cluster
    }

    /// Starts a node from its disk.
    fn start(&mut self, node: u64, founds: bool) {
        self.starts += 1;
        let config = Config {
            node: NodeId(node),
            key: Default::default(),
            name: name(node),
            address: format!("n{node}:7101"),
            heartbeat_interval: HEARTBEAT,
            election_timeout: ELECTION,
            mode: Mode::Causal,
            seating: crate::config::Seating::ALL,
            snapshot_every: 1_000_000,
            log_kept_bytes: 0,
            causal_log_bytes: self.log_bytes,
            keeping: Default::default(),
            seed: self.starts,
            is_traced: true,
            policy: Default::default(),
        };
        let disk = self.disks.entry(node).or_default().clone();
        let causal = Causal::recover(config, founds, None, disk.0).expect("records of one node");
        self.nodes.insert(node, causal);
        self.set_members();
        self.step(node, Input::Start);
    }

    /// Makes all existing nodes members.
    fn set_members(&mut self) {
        let names: Vec<(NodeId, NodeName)> =
            self.nodes.keys().map(|node| (NodeId(*node), name(*node))).collect();
        let mut modes = ModeTable::new(Mode::Causal);
        modes.set("n/".to_owned(), Rule::Causal(Resolver::Counter));
        modes.set("l/".to_owned(), Rule::Causal(Resolver::Lww));
        modes.set("s/".to_owned(), Rule::Causal(Resolver::Set));
        for causal in self.nodes.values_mut() {
            causal.set_members(names.iter().map(|(id, name)| (*id, name)));
            causal.set_modes(&modes, 1);
        }
    }

    fn connect_all(&mut self) {
        let all: Vec<u64> = self.nodes.keys().copied().collect();
        for one in &all {
            for other in all.iter().filter(|other| *other > one) {
                self.connect(*one, *other);
            }
        }
    }

    fn connect(&mut self, one: u64, other: u64) {
        for (node, peer) in [(one, other), (other, one)] {
            if self.links.insert((node, peer)) {
                self.step(node, Input::PeerUp(Box::new(hello(peer))));
            }
        }
    }

    /// Cuts a connection: messages under way are lost, and both nodes notice.
    fn cut(&mut self, one: u64, other: u64) {
        self.lose(one, other);
        self.lose(other, one);
        for (node, peer) in [(one, other), (other, one)] {
            if self.links.remove(&(node, peer)) {
                self.step(node, Input::PeerDown(NodeId(peer)));
            }
        }
    }

    /// Cuts a node off from all others.
    fn isolate(&mut self, node: u64) {
        let others: Vec<u64> = self.nodes.keys().copied().filter(|other| *other != node).collect();
        for other in others {
            self.cut(node, other);
        }
    }

    /// Restarts a node from its disk. Afterwards it has no connections.
    fn restart(&mut self, node: u64) {
        self.isolate(node);
        self.start(node, true);
    }

    fn node(&self, node: u64) -> &Causal {
        &self.nodes[&node]
    }

    fn step(&mut self, node: u64, input: Input<Message, Box<Snapshot>>) {
        let effects = self.run(node, input);
        let disk = self.disks.get_mut(&node).expect("each has one");
        let outbox = effects.commit(disk).expect("in memory");
        for envelope in outbox.messages {
            bounds::check_message(&envelope.message);
            for to in envelope.to.as_slice() {
                if self.links.contains(&(node, to.0)) {
                    self.pool.push((node, to.0, envelope.message.clone()));
                }
            }
        }
        self.answers.extend(outbox.answers);
        self.events.extend(outbox.events.into_iter().map(|observed| (node, observed.event)));
    }

    /// A step without its commit.
    fn run(&mut self, node: u64, input: Input<Message, Box<Snapshot>>) -> Effects {
        let skew = self.skews.get(&node).copied().unwrap_or(0);
        let wall = WALL_MS + skew + u64::try_from(self.now.0.as_millis()).expect("short");
        let causal = self.nodes.get_mut(&node).expect("it is up");
        let mut effects = Effects::default();
        causal.step(self.now, Input::Wall(wall), &mut effects);
        causal.step(self.now, input, &mut effects);
        causal.flush(self.now, &mut effects);
        effects
    }

    fn receive(&mut self, from: u64, to: u64, message: Message) {
        self.step(to, Input::Message { from: NodeId(from), message });
    }

    /// Removes the messages from one node to another.
    fn take(&mut self, from: u64, to: u64) -> Vec<Message> {
        let is_match = |(f, t, _): &mut (u64, u64, Message)| (*f, *t) == (from, to);
        self.pool.extract_if(.., is_match).map(|(_, _, message)| message).collect()
    }

    /// Loses the messages from one node to another.
    fn lose(&mut self, from: u64, to: u64) {
        self.take(from, to);
    }

    /// Delivers the messages from one node to another, but not the answers.
    fn deliver(&mut self, from: u64, to: u64) {
        for message in self.take(from, to) {
            self.receive(from, to, message);
        }
    }

    /// Delivers all messages, and the answers to them.
    fn settle(&mut self) {
        while !self.pool.is_empty() {
            let (from, to, message) = self.pool.remove(0);
            self.receive(from, to, message);
        }
    }

    /// Delivers all messages and their answers, except that nothing arrives at one node.
    fn settle_without(&mut self, node: u64) {
        while !self.pool.is_empty() {
            let (from, to, message) = self.pool.remove(0);
            if to != node {
                self.receive(from, to, message);
            }
        }
    }

    /// Lets time pass. Nodes handle their deadlines; their messages are not delivered yet.
    fn pass(&mut self, time: Duration) {
        let end = self.now + time;
        loop {
            let due =
                self.nodes.iter().filter_map(|(node, causal)| Some((causal.deadline()?, *node)));
            let Some((at, node)) = due.min().filter(|(at, _)| *at <= end) else { break };
            self.now = self.now.max(at);
            self.step(node, Input::Tick);
        }
        self.now = end;
    }

    /// Lets some heartbeats pass, and delivers all messages.
    fn live(&mut self, heartbeats: u32) {
        for _ in 0..heartbeats * 4 {
            self.pass(HEARTBEAT / 4);
            self.settle();
        }
    }

    fn assert_invariants(&self) {
        for (id, node) in &self.nodes {
            assert_eq!(node.check_invariants(), Ok(()), "node {id}");
        }
    }

    /// Checks that all nodes have seen the same writes, and have the same consistent state.
    fn assert_equal(&self) {
        self.assert_invariants();
        let states =
            self.nodes.values().map(|node| (node.clock().to_string(), node.store().hash()));
        let states: BTreeSet<_> = states.collect();
        assert_eq!(states.len(), 1, "{states:?}");
    }

    fn count(&self, node: u64, is_match: impl Fn(&CausalEvent) -> bool) -> usize {
        let is_match = |(at, event): &&(u64, Event)| {
            *at == node && matches!(event, Event::Causal(event) if is_match(event))
        };
        self.events.iter().filter(is_match).count()
    }
}

fn is_transfer(event: &CausalEvent) -> bool {
    matches!(event, CausalEvent::EndStateSync { .. })
}

fn name(node: u64) -> NodeName {
    format!("n{node}").parse().expect("a name")
}

fn hello(peer: u64) -> Hello {
    Hello {
        cluster: Some(ClusterId(7)),
        incarnation: Incarnation(1),
        epoch: 1,
        mode: Mode::Causal,
        heartbeat: Duration::from_millis(100),
        ..Hello::new(NodeId(peer), name(peer), format!("n{peer}:7101"))
    }
}

/// A write of the key `k` that depends on no other.
pub(super) fn write(dot: Dot) -> Write {
    Write {
        dot,
        past: Vec::new(),
        lamport: 1,
        time: Timestamp::of_ms(1),
        key: Key::try_from("k").expect("a key"),
        replaces: Vec::new(),
        value: Some(Value::default()),
        created: 1,
        writes: 1,
        request: None,
        actor: None,
    }
}
