//! Scenarios from the paper, and bugs of other systems. Messages are delivered by hand.
//!
//! Ids such as `R6` and `M1` refer to the cases in `spec/PROPERTIES.md`; tests quote the
//! requirement. The tests of [`crate::modes::raft`] use the same [`TestCluster`].

mod disks;
mod elections;
mod invariants;
mod load;
mod logs;
mod observers;
mod voter_count;

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use distdb_protocol::identity::{ClusterId, Incarnation, NodeName};
use distdb_protocol::modes::Mode;
use distdb_protocol::term::{Ballot, EntryId, Match, Stamp};

use super::*;
use crate::cluster::hello::{Hello, PROTOCOL};
use crate::config::Keeping;
use crate::consensus::configuration::{Change, Configuration};
use crate::consensus::log::{Entry, Payload};
use crate::consensus::message::{Append, Appended};
use crate::consensus::record::Tail;
use crate::node;
use crate::observe::Event;
use crate::peer::frame;
use crate::step::allowance::BatchLogSpaceBudget;
use crate::step::{Answer, Outbox, RequestId, Task};
use crate::storage::Save;

pub(crate) const HEARTBEAT: Duration = Duration::from_millis(100);
pub(crate) const ELECTION: Duration = Duration::from_millis(500);

/// Consensus alone, or raft mode above it.
pub(crate) trait TestMember: Protocol<Record = Record> {
    fn restart(config: Config, records: Vec<Record>) -> Self;

    fn consensus(&self) -> &Raft;

    fn to_frame(message: Self::Message) -> node::Message;
}

impl TestMember for Raft {
    fn restart(config: Config, records: Vec<Record>) -> Self {
        Self::recover(config, false, None, records).expect("records of one node")
    }

    fn consensus(&self) -> &Raft {
        self
    }

    fn to_frame(message: Message) -> node::Message {
        node::Message::Raft(message.into())
    }
}

/// The content of a node's disk.
#[derive(Debug, Clone, Default)]
pub(crate) struct MemoryDisk(pub(crate) Vec<Record>);

impl Save<Record> for MemoryDisk {
    fn save(&mut self, records: &[Record]) -> io::Result<()> {
        self.0.extend_from_slice(records);
        Ok(())
    }
}

/// Members, and the messages between them. Messages arrive and time passes only when a test says
/// so: see [`Self::time_out`] and [`Self::tick`].
pub(crate) struct TestCluster<P: TestMember> {
    pub(crate) now: Time,
    pub(crate) nodes: BTreeMap<u64, P>,
    pub(crate) disks: BTreeMap<u64, MemoryDisk>,
    slow: BTreeMap<u64, disks::SlowDisk<P>>,
    /// Sender, receiver, message.
    pub(crate) pool: Vec<(u64, u64, P::Message)>,
    pub(crate) events: Vec<(u64, Event)>,
    pub(crate) answers: Vec<(RequestId, Answer)>,
    pub(crate) tasks: Vec<(u64, Task<P::Snapshot>)>,
    pub(crate) requests: u64,
    /// Makes each start use a different seed.
    starts: u64,
    /// For nodes that start from now on.
    pub(crate) keeping: Keeping,
    /// How much a node may add to its log on its own in one batch, in bytes.
    pub(crate) free_bytes: u64,
}

impl<P: TestMember<Message: Clone + From<Message>>> TestCluster<P> {
    /// A cluster with one voter for each log. A log is a list of terms. Its first entry, of term 1,
    /// has the members, and is committed; the others are no-ops.
    pub(crate) fn with_logs(logs: &[&[u64]]) -> Self {
        let mut cluster = Self {
            now: Time::default(),
            nodes: BTreeMap::new(),
            disks: BTreeMap::new(),
            slow: BTreeMap::new(),
            pool: Vec::new(),
            events: Vec::new(),
            answers: Vec::new(),
            tasks: Vec::new(),
            requests: 0,
            starts: 0,
            keeping: Keeping::default(),
            free_bytes: u64::MAX,
        };
        let voters = logs.len() as u64;
        for (node, log) in (1..).zip(logs) {
            let members = Payload::Configuration(Box::new(voters_up_to(voters)));
            let mut entries = vec![Entry { term: Term(1), payload: members }];
            entries
                .extend(log[1..].iter().map(|t| Entry { term: Term(*t), payload: Payload::Noop }));
            let tail = Some(Tail { prev: EntryId::default(), entries });
            let term = Term(*log.last().expect("there is a first entry"));
            let record = Record { term, voted_for: None, commit_index: Index(1), tail };
            cluster.disks.insert(node, MemoryDisk(vec![record]));
            cluster.start(node);
        }
        for node in 1..=voters {
            for peer in (1..=voters).filter(|peer| *peer != node) {
                cluster.connect(node, peer);
            }
        }
        cluster.settle();
        cluster
    }

    /// Voters whose logs have only the first configuration.
    pub(crate) fn of(voters: usize) -> Self {
        Self::with_logs(&vec![[1].as_slice(); voters])
    }

    /// A cluster of `voters`, with node 1 as leader in term 2. Its no-op is committed everywhere.
    pub(crate) fn led(voters: usize) -> Self {
        let mut cluster = Self::of(voters);
        cluster.elect(1);
        cluster.beat(1);
        cluster.events.clear();
        cluster
    }

    /// Starts a node from its disk.
    pub(crate) fn start(&mut self, node: u64) {
        self.starts += 1;
        let config = Config { keeping: self.keeping.clone(), seed: self.starts, ..config(node) };
        let disk = self.disks.entry(node).or_default().clone();
        self.nodes.insert(node, P::restart(config, disk.0));
        self.step(node, Input::Start);
    }

    pub(crate) fn connect(&mut self, node: u64, peer: u64) {
        self.connect_at(node, peer, HEARTBEAT);
    }

    /// Notifies `node` that `peer` is connected, with this heartbeat interval.
    pub(crate) fn connect_at(&mut self, node: u64, peer: u64, heartbeat: Duration) {
        let hello = Hello {
            cluster: Some(ClusterId(7)),
            incarnation: Incarnation(1),
            epoch: 1,
            heartbeat,
            ..Hello::new(NodeId(peer), name(peer), format!("n{peer}:7101"))
        };
        self.step(node, Input::PeerUp(Box::new(hello)));
    }

    /// Restarts a node from its disk; the others notice.
    pub(crate) fn restart(&mut self, node: u64) {
        let peers: Vec<u64> = self.nodes.keys().copied().filter(|peer| *peer != node).collect();
        self.pool.retain(|(from, to, _)| *from != node && *to != node);
        for peer in &peers {
            self.step(*peer, Input::PeerDown(NodeId(node)));
        }
        self.start(node);
        for peer in peers {
            self.connect(node, peer);
            self.connect(peer, node);
        }
    }

    pub(crate) fn node(&self, node: u64) -> &P {
        &self.nodes[&node]
    }

    pub(crate) fn raft(&self, node: u64) -> &Raft {
        self.node(node).consensus()
    }

    /// The terms of a node's log.
    pub(crate) fn log(&self, node: u64) -> Vec<u64> {
        let log = self.raft(node).log();
        (log.base().index.0 + 1..=log.last().index.0)
            .filter_map(|index| log.term_at(Index(index)))
            .map(|term| term.0)
            .collect()
    }

    pub(crate) fn step(&mut self, node: u64, input: Input<P::Message, P::Snapshot>) {
        self.step_all(node, vec![input]);
    }

    /// Several inputs in one batch.
    pub(crate) fn step_all(&mut self, node: u64, inputs: Vec<Input<P::Message, P::Snapshot>>) {
        for outbox in self.run_batch(node, inputs) {
            for envelope in outbox.messages {
                let message = P::to_frame(envelope.message.clone());
                frame::encode(&message, &mut Vec::new()); // It fits into one.
                for to in envelope.to.as_slice() {
                    self.pool.push((node, to.0, envelope.message.clone()));
                }
            }
            self.answers.extend(outbox.answers);
            self.events.extend(outbox.events.into_iter().map(|observed| (node, observed.event)));
            self.tasks.extend(outbox.tasks.into_iter().map(|task| (node, task)));
        }
    }

    /// Runs a batch at a node. Returns what leaves before its sync, and what leaves after it.
    pub(crate) fn run_batch(
        &mut self,
        node: u64,
        inputs: Vec<Input<P::Message, P::Snapshot>>,
    ) -> [Outbox<P>; 2] {
        let raft = self.nodes.get_mut(&node).expect("it is up");
        let mut effects = crate::step::Effects::default();
        effects.allowance = BatchLogSpaceBudget::of(self.free_bytes);
        for input in inputs {
            raft.step(self.now, input, &mut effects);
        }
        if let Some(disk) = self.slow.get_mut(&node) {
            return [disk.submit(self.now, raft, effects), Outbox::default()];
        }
        raft.flush(self.now, &mut effects);
        let early = effects.take_early();
        let disk = self.disks.get_mut(&node).expect("each has one");
        [early, effects.commit(disk).expect("in memory")]
    }

    pub(crate) fn receive(&mut self, from: u64, to: u64, message: impl Into<P::Message>) {
        self.step(to, Input::Message { from: NodeId(from), message: message.into() });
    }

    /// Removes the messages from one node to another.
    pub(crate) fn take(&mut self, from: u64, to: u64) -> Vec<P::Message> {
        let is_it = |(f, t, _): &mut (u64, u64, P::Message)| (*f, *t) == (from, to);
        self.pool.extract_if(.., is_it).map(|(_, _, message)| message).collect()
    }

    /// Delivers all messages between some nodes, and the answers to them. Messages to others are
    /// lost.
    pub(crate) fn settle_among(&mut self, nodes: &[u64]) {
        while !self.pool.is_empty() {
            let (from, to, message) = self.pool.remove(0);
            if nodes.contains(&from) && nodes.contains(&to) {
                self.receive(from, to, message);
            }
        }
    }

    /// Delivers all messages between these nodes; the others stay under way.
    pub(crate) fn settle_between(&mut self, nodes: &[u64]) {
        let is_it =
            |(from, to, _): &(u64, u64, P::Message)| nodes.contains(from) && nodes.contains(to);
        while let Some(next) = self.pool.iter().position(is_it) {
            let (from, to, message) = self.pool.remove(next);
            self.receive(from, to, message);
        }
    }

    /// A node wins an election, but its messages are not delivered yet.
    pub(crate) fn elect_silently(&mut self, node: u64) {
        self.time_out(node);
        while !self.raft(node).leads() {
            let (from, to, message) = self.pool.remove(0);
            self.receive(from, to, message);
        }
    }

    pub(crate) fn settle(&mut self) {
        let all: Vec<u64> = self.nodes.keys().copied().collect();
        self.settle_among(&all);
    }

    /// Lets time pass until a node's next deadline.
    pub(crate) fn tick(&mut self, node: u64) {
        let deadline = self.node(node).deadline().expect("there is always one");
        self.now = self.now.max(deadline);
        self.step(node, Input::Tick);
    }

    /// Lets a heartbeat interval pass for a node.
    pub(crate) fn live(&mut self, node: u64) {
        while self.node(node).deadline().is_some_and(|deadline| deadline <= self.now) {
            self.step(node, Input::Tick);
        }
    }

    /// Lets time pass until a node takes its leader for dead.
    pub(crate) fn time_out(&mut self, node: u64) {
        self.now = self.now + ELECTION * 2;
        self.events.clear();
        let is_over = |(_, event): &(u64, Event)| matches!(event, Event::BecomePreCandidate { .. });
        while !self.events.iter().any(is_over) {
            self.tick(node);
        }
    }

    /// A node wins an election. Only `nodes` get its entries.
    pub(crate) fn elect_among(&mut self, node: u64, nodes: &[u64]) {
        self.time_out(node);
        self.settle_among(nodes);
        assert!(self.raft(node).leads(), "{node} can win");
    }

    pub(crate) fn elect(&mut self, node: u64) {
        let all: Vec<u64> = self.nodes.keys().copied().collect();
        self.elect_among(node, &all);
    }

    /// A leader sends heartbeats, and gets all answers.
    pub(crate) fn beat(&mut self, leader: u64) {
        let all: Vec<u64> = self.nodes.keys().copied().collect();
        self.beat_among(leader, &all);
    }

    pub(crate) fn beat_among(&mut self, leader: u64, nodes: &[u64]) {
        self.now = self.now + HEARTBEAT;
        self.tick(leader);
        self.settle_among(nodes);
    }
}

impl Raft {
    pub(crate) fn take_snapshots_often(&mut self) {
        self.config.snapshot_every = 1;
    }
}

type Cluster = TestCluster<Raft>;

impl Cluster {
    fn propose(&mut self, node: u64) {
        let raft = self.nodes.get_mut(&node).expect("it is up");
        raft.propose(Stamp::default(), Bytes::from_static(b"command"));
        self.step_all(node, Vec::new());
    }
}

/// The settings of a node.
fn config(node: u64) -> Config {
    Config {
        node: NodeId(node),
        key: Default::default(),
        name: name(node),
        address: format!("n{node}:7101"),
        heartbeat_interval: HEARTBEAT,
        election_timeout: ELECTION,
        mode: Mode::Raft,
        seating: crate::config::Seating::ALL,
        snapshot_every: 1_000,
        log_kept_bytes: 0,
        causal_log_bytes: 1_000_000,
        keeping: Keeping::default(),
        seed: 1,
        is_traced: false,
        policy: Default::default(),
    }
}

/// A node without a cluster.
pub(super) fn recover(node: u64) -> Raft {
    Raft::restart(config(node), Vec::new())
}

pub(crate) fn name(node: u64) -> NodeName {
    format!("n{node}").parse().expect("a name")
}

pub(crate) fn voters_up_to(voters: u64) -> Configuration {
    let key = Default::default();
    let alone = Configuration::alone(NodeId(1), name(1), key);
    (2..=voters).fold(alone, |configuration, n| {
        let add = Change::Add { node: NodeId(n), name: name(n), key, is_observer: false };
        let learning = configuration.after(&add).expect("it is new");
        learning.after(&Change::Promote(NodeId(n))).expect("it learns")
    })
}

/// An append of no-ops after `prev`, a term and an index.
pub(crate) fn append(term: u64, prev: (u64, u64), terms: &[u64], commit: u64) -> Message {
    let prev = EntryId { term: Term(prev.0), index: Index(prev.1) };
    let entry = |term: &u64| Entry { term: Term(*term), payload: Payload::Noop };
    let entries = terms.iter().map(entry).collect();
    let term = Term(term);
    let commit = Index(commit);
    Message::Append(Append { term, prev, entries, commit, round: 0, has_space: true })
}

pub(crate) fn appended(term: u64, outcome: Match, round: u64) -> Message {
    let term = Term(term);
    Message::Appended(Appended {
        term,
        round,
        outcome,
        checkpoint: None,
        free_space: FreeSpace::Free,
    })
}
