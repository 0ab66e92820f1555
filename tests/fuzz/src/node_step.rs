//! Fuzzes a node with messages from hostile members, client lines, time and crashes. Peers pass the
//! handshake as real ones do, and may send anything afterwards.
//!
//! It runs the whole node, with its log and snapshots on a simulated disk. It does not check how
//! long a hostile member can deny service to others.

use std::collections::VecDeque;
use std::time::Duration;

use common::cluster::hello::{Hello, Purpose};
use common::cluster::joining::{Reception, Welcome};
use common::cluster::members::Member;
use common::modes::raft;
use common::node::{Message, Node, Snapshot, Task};
use common::peer::frame;
use common::step::{Answer, Group, Input, Outbox, Protocol, RequestId};
use common::storage::snapshot::Content;
use distdb_protocol::access::{Actor, User};
use distdb_protocol::identity::{ClusterId, Incarnation, InvitationId, NodeId};
use distdb_protocol::invitation::Ticket;
use distdb_protocol::modes::Mode;
use distdb_protocol::ops::reply::ReplyLine;
use distdb_protocol::ops::request::Call;
use distdb_protocol::time::Time;

use crate::host::{HeartbeatTiming, Host, Setup, key_of};
use crate::sealed;
use crate::source::Source;

/// Steps of a history: more of them are another history.
const STEPS_MAX: usize = 200;

const CLUSTER: ClusterId = ClusterId(7);

/// Lets a node live through what `bytes` tell.
pub fn run(bytes: &[u8]) {
    let mut source = Source::new(bytes);
    let mut life = Life::begin(source.byte());
    for _ in 0..STEPS_MAX {
        let Some(kind) = source.next() else { break };
        if life.step(kind, &mut source).is_none() {
            break;
        }
    }
    life.restart();
}

/// A node, and what its driver knows.
struct Life {
    host: Host,
    own: NodeId,
    now: Time,
    /// For the next commit.
    inbox: Vec<common::node::Input>,
    requests: u64,
    starts: u64,
    syncing: Option<Group>,
    /// The running sync does not end, and the node goes on.
    is_disk_hung: bool,
}

impl Life {
    /// The node founds a cluster, or has yet to join one.
    fn begin(kind: u8) -> Self {
        let own = NodeId(u64::from(kind >> 3 & 7) + 1);
        let mode = match kind & 3 {
            0 => Mode::Raft,
            1 => Mode::Causal,
            2 => Mode::Broadcast,
            _ => Mode::Raft,
        };
        let pace = HeartbeatTiming {
            heartbeat_interval: Duration::from_millis(50),
            election_timeout: Duration::from_millis(500),
        };
        let setup = Setup {
            pace,
            mode,
            snapshot_every: 4,
            log_kept_bytes: 256,
            causal_log_bytes: 4_096,
            segment_bytes: 4_096,
            is_traced: kind & 8 == 0,
            reads_every: 1,
            seating: common::config::Seating::ALL,
        };
        let name = "own".parse().expect("a name");
        let mut host = Host::new(name, "own:7101".to_owned(), setup);
        if kind & 4 == 0 {
            host.bootstrap(own, CLUSTER);
        }
        let mut life = Self {
            host,
            own,
            now: Time::default(),
            inbox: Default::default(),
            requests: 0,
            starts: 0,
            syncing: None,
            is_disk_hung: false,
        };
        life.start();
        life
    }

    /// What a node has written it can start from, whatever its peers have said.
    fn start(&mut self) {
        self.starts += 1;
        if let Err(error) = self.host.start(self.own, self.starts) {
            panic!("it can't start: {error:?}");
        }
        self.inbox = vec![Input::Start];
        assert!(self.commit().is_some(), "nothing ends a node at its start");
    }

    fn restart(&mut self) {
        self.host.end();
        self.host.disk_mut().set_capacity(u64::MAX);
        self.inbox.clear();
        self.syncing = None;
        self.is_disk_hung = false;
        self.start();
    }

    fn node(&self) -> &Node {
        self.host.node().expect("it runs")
    }

    /// None when the node has ended, or the input is over.
    fn step(&mut self, kind: u8, source: &mut Source<'_>) -> Option<()> {
        let peer = u64::from(kind >> 4 & 7) + 1;
        let from = NodeId(peer);
        match kind & 15 {
            0 => self.wait(Duration::from_millis(source.word() as u64)),
            1 => self.greet(hello_of(peer, source)),
            2 => self.inbox.push(Input::PeerDown(from)),
            3..=6 => self.inbox.push(Input::Message { from, message: source.postcard()? }),
            7 | 8 => self.ask(source.line()),
            9 => self.take_snapshot(source),
            10 | 11 => {
                let id = RequestId { connection: peer, sequence: source.byte().into() };
                self.inbox.push(Input::Abandoned(id));
            }
            12 => self.greet(serde_json::from_slice(source.line()).ok()?),
            13 => self.restart(),
            14 => self.inbox.push(driver_report(from, source)?),
            _ => self.turn(source.byte()),
        }
        // What comes at once goes into one commit.
        if kind & 128 == 0 { self.commit() } else { Some(()) }
    }

    fn wait(&mut self, time: Duration) {
        self.now = self.now + time;
        if self.node().deadline().is_some_and(|deadline| deadline <= self.now) {
            self.inbox.push(Input::Tick);
        }
    }

    fn greet(&mut self, theirs: Hello) {
        let Hello { node: id, name, address, epoch, mode, keys, .. } = theirs.clone();
        let input = match theirs.purpose {
            _ if self.node().cluster().is_none() => {
                let host = Member { id, name, address, epoch, keys };
                let welcome = Welcome { cluster: CLUSTER, mode, host };
                Input::Reception(Reception::Welcome(Box::new(welcome)))
            }
            Purpose::Join => {
                self.ask(br#"{"op":"member_invite","uses":9}"#);
                let ticket = Ticket { invitation: InvitationId(0), index: 0, is_proven: true };
                Input::Newcomer(Box::new(theirs), Some(ticket))
            }
            Purpose::Messages | Purpose::Snapshot => Input::PeerUp(Box::new(theirs)),
            Purpose::Report | Purpose::Activity => return, // The daemon answers it without the core.
        };
        self.inbox.push(input);
    }

    fn ask(&mut self, line: &[u8]) {
        if let Ok(call) = Call::parse(line) {
            self.requests += 1;
            let id = RequestId { connection: 1 + self.requests % 4, sequence: self.requests };
            let actor = Actor::new(1_000, "u", self.host.name());
            let user =
                User { actor, names: vec!["u".to_owned()], is_privileged: id.connection > 1 };
            self.inbox
                .push(Input::Request { id, call: Call { user: Some(user.into()), ..call }.into() });
        }
    }

    /// A member sends a snapshot, with right checksums.
    fn take_snapshot(&mut self, source: &mut Source<'_>) {
        let mut frames = Vec::new();
        for _ in 0..source.byte() % 4 {
            let length = source.word();
            frames.extend(sealed::snapshot_frame(source.take(length)));
        }
        frames.extend(sealed::snapshot_end(source.byte().into()));
        let has_log = self.node().raft().is_some() && self.node().is_identity_durable();
        if has_log && raft::snapshot::Snapshot::read(&mut frames.as_slice()).is_ok() {
            let snapshot = self.host.receive_snapshot(&frames).expect("it was just read");
            self.inbox.push(Input::SnapshotReceived(Snapshot::Raft(Box::new(snapshot))));
        }
    }

    /// A turn of what surrounds the node.
    fn turn(&mut self, kind: u8) {
        match kind {
            0..32 => self.host.disk_mut().set_capacity(0),
            32..64 => self.is_disk_hung = true,
            64..96 => self.host.disk_mut().set_capacity(u64::MAX),
            96..128 => self.is_disk_hung = false,
            128..160 => self.inbox.push(Input::AnnounceStop),
            160..192 => self.inbox.push(Input::Retire),
            192.. => self.inbox.push(Input::Stop),
        }
    }

    /// One turn of the driver's loop. None when the process has ended.
    fn commit(&mut self) -> Option<()> {
        let mut tasks = VecDeque::new();
        loop {
            let inputs = std::mem::take(&mut self.inbox);
            let (submitted, _) = self.host.submit(self.now, inputs).ok()?;
            tasks.extend(deliver(submitted.outbox));
            self.syncing = self.syncing.or(submitted.group);
            if let Some(group) = self.syncing.take_if(|_| !self.is_disk_hung) {
                self.host.disk_mut().work(usize::MAX).ok()?;
                self.inbox.push(Input::Durable(group));
                continue;
            }
            let Some(task) = tasks.pop_front() else { return Some(()) };
            self.undertake(task)?;
        }
    }

    fn undertake(&mut self, task: Task) -> Option<()> {
        match task {
            Task::WriteSnapshot(Snapshot::Raft(snapshot)) => self.write(&*snapshot),
            Task::WriteSnapshot(Snapshot::Causal(snapshot)) => self.write(&*snapshot),
            Task::SendSnapshot(to) => {
                let index = self.host.newest_snapshot().map(|(index, _)| index);
                self.inbox.push(Input::SnapshotSent { to, index });
            }
            Task::MakeKey => self.inbox.push(Input::KeyMade(key_of(self.requests))),
            Task::Verify(node, ..) => self.inbox.push(Input::Verified { node, outcome: Ok(()) }),
            Task::Receive(node, reception) if node == self.own => {
                self.inbox.push(Input::Reception(reception));
            }
            Task::Receive(..) => {}
            Task::Release(kind, mark) => self.host.release(kind, mark).ok()?,
            Task::Retire => return None,
        }
        Some(())
    }

    fn write<C: Content>(&mut self, snapshot: &C) {
        // One for which there is no space is written again later, here never.
        if self.host.write_snapshot(snapshot).is_ok() {
            self.inbox.push(Input::written(C::KIND, Some(snapshot.mark())));
        }
    }
}

fn hello_of(peer: u64, source: &mut Source<'_>) -> Hello {
    let kind = source.byte();
    Hello {
        cluster: (kind & 1 == 0).then_some(CLUSTER),
        incarnation: Incarnation(u64::from(kind >> 1 & 3)),
        epoch: u64::from(kind >> 3 & 3),
        mode: [Mode::Raft, Mode::Causal, Mode::Broadcast][usize::from(kind >> 5) % 3],
        purpose: if kind & 1 == 0 { Purpose::Messages } else { Purpose::Join },
        // Of a liar, the last of all numbers.
        heartbeat: Duration::from_secs(u64::MAX * u64::from(kind >> 7)),
        clock: u64::MAX * u64::from(kind >> 7),
        ..Hello::new(
            NodeId(peer),
            format!("n{peer}").parse().expect("a name"),
            format!("n{peer}:7101"),
        )
    }
}

/// What a driver tells unasked.
fn driver_report(peer: NodeId, source: &mut Source<'_>) -> Option<common::node::Input> {
    let kind = source.byte();
    let number = u64::from(kind >> 4);
    Some(match kind & 15 {
        0 => Input::SnapshotSent { to: peer, index: None },
        1 | 5 | 9 | 13 => Input::SnapshotSent { to: peer, index: Some(u64::from(kind >> 2)) },
        2 | 14 => Input::Verified { node: peer, outcome: Ok(()) },
        3 => Input::Verified { node: peer, outcome: Err("nobody answers".to_owned()) },
        4 => Input::OwnAddress(format!("own:{}", 7101 + number)),
        6 => Input::SnapshotProgress { to: peer, bytes: source.postcard()? },
        7 => Input::Enrol(Box::new(source.postcard()?)),
        8 | 10 => Input::AgentLink { index: number, is_up: kind & 2 == 0 },
        11 => Input::PortClosed(peer),
        12 => Input::KeepChangesAfter(number.checked_sub(1)),
        _ => Input::LastBackup(source.postcard()?),
    })
}

/// Looks at what leaves the node, and returns what is to be done.
fn deliver(outbox: Outbox<Node>) -> Vec<Task> {
    for envelope in &outbox.messages {
        let is_plausible = match &envelope.message {
            Message::Broadcast(message) => message.is_plausible(),
            Message::Raft(message) => message.is_plausible(),
            Message::Causal(message) => message.is_plausible(),
            Message::Probe(probe) => probe.is_plausible(),
            Message::Notice(_) => true,
        };
        assert!(is_plausible, "a sound node sends {:?}", envelope.message);
        // It fits in a frame, or this panics.
        frame::encode(&envelope.message, &mut Vec::new());
    }
    for (_, answer) in outbox.answers {
        let line = match answer {
            Answer::Reply(header, outcome) => {
                serde_json::to_vec(&ReplyLine::new(None, header, outcome))
            }
            Answer::Watch(line) => serde_json::to_vec(&line),
        };
        line.expect("strings and numbers serialize");
    }
    outbox.tasks
}
