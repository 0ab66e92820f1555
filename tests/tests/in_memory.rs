//! Real nodes in memory, and the daemon's part around them: dialling, joining, snapshots and
//! surveys. Links and disks take no time, unless a test makes them slow.
//!
//! With `SHOW_EVENTS=1`, a test prints what the nodes observe.

mod broadcast_repair;
mod faults;
mod thin_link;

pub(super) use faults::StopKind;
pub(super) use thin_link::ThinLink;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use common::cluster::hello::{Hello, HelloError, Purpose, Relation};
use common::cluster::members::Member;
use common::cluster::survey::{Response, Survey};
use common::config::{Policy, Seating};
use common::consensus::Raft;
use common::modes::broadcast::message::Message as Broadcast;
use common::modes::causal::message::Message as Causal;
use common::node::{Input, Message, Node, Snapshot, Submitted, Task};
use common::step::{Answer, Group, Outbox, Protocol, RequestId};
use common::storage::snapshot::Content;
use distdb_protocol::identity::{ClusterId, NodeId};
use distdb_protocol::invitation::{Ticket, Verifier};
use distdb_protocol::modes::Mode;
use distdb_protocol::ops::failure::Failure;
use distdb_protocol::ops::reply::Reply;
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::ops::trust::Invite;
use distdb_protocol::time::Time;
use tests::describe::Names;
use tests::host::{HeartbeatTiming, Host, Setup, key_of};
use tests::sim::dice::Dice;
use thin_link::{Route, Transfer};

const BEAT: Duration = Duration::from_millis(100);

/// Nodes that answer each other this often without a pause never stop.
const DELIVERIES_MAX: usize = 100_000;

/// Machines `n0`, `n1` and so on, by their numbers.
pub(super) struct Fleet {
    pub(super) now: Time,
    pub(super) dice: Dice,
    pub(super) hosts: Vec<Host>,
    /// The machines that are cut off from all others.
    pub(super) isolated: BTreeSet<usize>,
    /// The machines that reach only each other.
    pub(super) island: BTreeSet<usize>,
    /// The pairs that do not reach each other, the smaller number first.
    cut: BTreeSet<(usize, usize)>,
    /// The machines whose nodes have stopped because they were removed.
    pub(super) retired: BTreeSet<usize>,
    /// The member that `--join` names on a machine that has data.
    pub(super) introduced: BTreeMap<usize, usize>,
    /// What the nodes on these machines start with.
    pub(super) policies: BTreeMap<usize, Policy>,
    pub(super) thin_link: Option<ThinLink>,
    /// How long the syncs take that begin from now on.
    pub(super) sync_time: Duration,
    /// The machines whose syncs take another time.
    slow_disks: BTreeMap<usize, Duration>,
    /// The daemons that have got their signal, and when they exit at the latest.
    pub(super) stopping: BTreeMap<usize, Time>,
    /// How the next member stops that the leader promotes, before it hears of that.
    pub(super) ambush: Option<StopKind>,
    /// The machines whose start is not on their disks yet. Like daemons, they have no links.
    starting: BTreeSet<usize>,
    /// The running syncs, and when they end.
    syncing: BTreeMap<usize, (Group, Time)>,
    pub(super) snapshots_sent: usize,
    /// How many causal writes were sent by another node than their writer.
    pub(super) writes_relayed: usize,
    /// How many messages of incremental repairs were sent.
    repair_messages: usize,
    /// The bytes of all messages, by sender and receiver; `None` unless a test counts them.
    bytes_sent: Option<BTreeMap<Route, usize>>,
    /// Whether `SHOW_EVENTS` is set.
    shows_events: bool,
    setup: Setup,
    tickets: BTreeMap<usize, Ticket>,
    /// Both directions of each link.
    links: BTreeSet<(usize, usize)>,
    /// Inputs under way: the other end if they come over a link, and the receiver.
    queue: VecDeque<(Option<usize>, usize, Input)>,
    requests: u64,
    /// The reply to the last request.
    pub(super) reply: Option<Reply>,
    /// Why the last request has failed.
    pub(super) failure: Option<Failure>,
}

impl Fleet {
    /// A cluster of one node.
    pub(super) fn new(seed: u64, seating: Seating, snapshot_every: u64) -> Self {
        Self::keeping_log(seed, seating, snapshot_every, 0)
    }

    /// The same, with nodes that keep so much of the log after a snapshot.
    pub(super) fn keeping_log(
        seed: u64,
        seating: Seating,
        snapshot_every: u64,
        log_kept_bytes: usize,
    ) -> Self {
        let pace = HeartbeatTiming { heartbeat_interval: BEAT, election_timeout: BEAT * 4 };
        Self::at_pace(seed, seating, snapshot_every, log_kept_bytes, pace)
    }

    /// The same, with other timeouts. Time still passes in steps of 100 ms.
    pub(super) fn at_pace(
        seed: u64,
        seating: Seating,
        snapshot_every: u64,
        log_kept_bytes: usize,
        pace: HeartbeatTiming,
    ) -> Self {
        let setup = Setup {
            pace,
            mode: Mode::Raft,
            seating,
            snapshot_every,
            log_kept_bytes,
            causal_log_bytes: 100_000,
            segment_bytes: 16 * 1_024,
            is_traced: false,
            reads_every: 1,
        };
        let mut fleet = Self {
            now: Time::default(),
            dice: Dice::new(seed),
            hosts: Vec::new(),
            isolated: BTreeSet::new(),
            island: BTreeSet::new(),
            retired: BTreeSet::new(),
            introduced: BTreeMap::new(),
            thin_link: None,
            sync_time: Duration::ZERO,
            cut: BTreeSet::new(),
            slow_disks: BTreeMap::new(),
            stopping: BTreeMap::new(),
            ambush: None,
            starting: BTreeSet::new(),
            syncing: BTreeMap::new(),
            snapshots_sent: 0,
            writes_relayed: 0,
            repair_messages: 0,
            bytes_sent: None,
            shows_events: std::env::var_os("SHOW_EVENTS").is_some(),
            setup,
            policies: BTreeMap::new(),
            tickets: BTreeMap::new(),
            links: BTreeSet::new(),
            queue: VecDeque::new(),
            requests: 0,
            reply: None,
            failure: None,
        };
        let first = fleet.add_machine();
        fleet.hosts[first].bootstrap(NodeId(fleet.dice.draw()), ClusterId(7));
        fleet.start(first);
        fleet.run(2);
        fleet
    }

    pub(super) fn add_machine(&mut self) -> usize {
        let name = format!("n{}", self.hosts.len());
        let address = format!("{name}:7101");
        self.hosts.push(Host::new(name.parse().expect("a name"), address, self.setup));
        self.hosts.len() - 1
    }

    pub(super) fn node(&self, machine: usize) -> &Node {
        self.hosts[machine].node().expect("it runs")
    }

    pub(super) fn raft(&self, machine: usize) -> Option<&Raft> {
        self.hosts[machine].node()?.raft()
    }

    pub(super) fn running(&self) -> Vec<usize> {
        (0..self.hosts.len()).filter(|machine| self.hosts[*machine].node().is_some()).collect()
    }

    /// The leader with the highest term.
    pub(super) fn leader(&self) -> Option<usize> {
        let terms = self.running().into_iter().filter_map(|machine| {
            self.raft(machine).filter(|raft| raft.leads()).map(|raft| (raft.term(), machine))
        });
        terms.max().map(|(_, machine)| machine)
    }

    /// Reads a machine's disk without starting its node, as `distdbd recover` does.
    pub(super) fn open(&mut self, machine: usize) {
        let fresh = NodeId(self.dice.draw());
        let seed = self.dice.draw();
        self.hosts[machine].start(fresh, seed).expect("its disk is intact");
    }

    pub(super) fn start(&mut self, machine: usize) {
        if let Some(policy) = self.policies.get(&machine) {
            self.hosts[machine].set_policy(policy.clone());
        }
        self.open(machine);
        self.starting.insert(machine);
        self.step(machine, Input::Start);
    }

    pub(super) fn stop(&mut self, machine: usize) {
        self.unlink_all(machine);
        self.queue.retain(|(_, to, _)| *to != machine);
        self.hosts[machine].end();
        self.syncing.remove(&machine);
        self.stopping.remove(&machine);
    }

    /// Restarts the fleet's only member, so that its policy takes effect.
    pub(super) fn restart_founder(&mut self) {
        self.stop(0);
        self.start(0);
        self.run(2);
    }

    /// The first half of a clean stop.
    pub(super) fn retire(&mut self, machine: usize) {
        self.step(machine, Input::Retire);
    }

    /// The second half: what the node has sent still arrives.
    pub(super) fn exit(&mut self, machine: usize) {
        let (mut sent, others): (VecDeque<_>, _) =
            self.queue.drain(..).partition(|(from, ..)| *from == Some(machine));
        self.queue = others;
        self.stop(machine);
        sent.append(&mut self.queue);
        self.queue = sent;
    }

    /// Puts an empty machine with a new name in the place of one that is off.
    pub(super) fn exchange(&mut self, machine: usize, name: &str) {
        let address = format!("{name}:7101");
        self.hosts[machine] = Host::new(name.parse().expect("a name"), address, self.setup);
    }

    pub(super) fn isolate(&mut self, machine: usize) {
        self.isolated.insert(machine);
        self.unlink_all(machine);
    }

    pub(super) fn split(&mut self, island: BTreeSet<usize>) {
        self.island = island;
        for (one, other) in self.links.clone() {
            if !self.can_talk(one, other) {
                self.unlink(one, other);
            }
        }
    }

    /// Starts an empty machine with a cluster secret.
    pub(super) fn install(&mut self, machine: usize, secret: Verifier) {
        self.tickets.insert(machine, Ticket { invitation: secret.id(), index: 0, is_proven: true });
        self.hosts[machine].wipe();
        self.start(machine);
    }

    /// Starts an empty machine with a token for its name, if the leader makes one.
    pub(super) fn invite(&mut self, machine: usize, observer: bool) -> bool {
        let Some(leader) = self.leader() else { return false };
        let name = Some(self.hosts[machine].name().clone());
        let verifier = Verifier(key_of(self.dice.draw()).0);
        self.ask(
            leader,
            Request::MemberInvite(Invite { name, verifier, observer, ..Invite::new() }),
        );
        self.settle();
        let Some(Reply::Invited(invited)) = &self.reply else { return false };
        let ticket =
            Ticket { invitation: invited.invitation, index: invited.index, is_proven: true };
        self.tickets.insert(machine, ticket);
        self.retired.remove(&machine);
        self.hosts[machine].wipe();
        self.start(machine);
        true
    }

    pub(super) fn ask(&mut self, machine: usize, request: Request) {
        self.call(machine, Call::new(request));
    }

    pub(super) fn call(&mut self, machine: usize, call: Call) {
        self.requests += 1;
        self.reply = None;
        self.failure = None;
        let id = RequestId { connection: 1, sequence: self.requests };
        self.step(machine, Input::Request { id, call: call.into() });
    }

    /// Lets so many heartbeats pass.
    pub(super) fn run(&mut self, beats: usize) {
        for _ in 0..beats {
            self.now = self.now + BEAT;
            self.pass_thin_link();
            for machine in 0..self.hosts.len() {
                self.end_sync(machine);
                self.exit_if_allowed(machine);
                self.look_around(machine);
                let deadline = self.hosts[machine].node().and_then(Node::deadline);
                if deadline.is_some_and(|deadline| deadline <= self.now) {
                    self.step(machine, Input::Tick);
                }
                self.settle();
            }
        }
    }

    fn end_sync(&mut self, machine: usize) {
        if let Some((group, _)) = self.syncing.get(&machine).copied().filter(|it| it.1 <= self.now)
        {
            self.syncing.remove(&machine);
            self.hosts[machine].disk_mut().work(usize::MAX).expect("its disk works");
            self.step(machine, Input::Durable(group));
        }
    }

    fn pass_thin_link(&mut self) {
        let Some(link) = &mut self.thin_link else { return };
        for ((from, to), transfer) in link.flow() {
            match transfer {
                _ if !self.links.contains(&(from, to)) => {}
                None => self.step(to, Input::Receiving(self.hosts[from].id())),
                Some(Transfer::Message(message)) => {
                    let from = self.hosts[from].id();
                    self.step(to, Input::Message { from, message: *message });
                }
                Some(Transfer::Snapshot(index, frames)) => {
                    self.install_snapshot(to, &frames);
                    let sent = Input::SnapshotSent { to: self.hosts[to].id(), index: Some(index) };
                    self.queue.push_back((None, from, sent));
                }
            }
        }
    }

    /// Lets the leader begin its next heartbeat, and delivers nothing.
    pub(super) fn begin_beat(&mut self) {
        self.now = self.now + BEAT;
        if let Some(leader) = self.leader() {
            self.step(leader, Input::Tick);
        }
    }

    pub(super) fn settle(&mut self) {
        self.deliver(DELIVERIES_MAX);
        assert!(self.queue.is_empty(), "the nodes never stop talking");
    }

    pub(super) fn deliver(&mut self, most: usize) {
        for _ in 0..most {
            let Some((_, to, input)) = self.queue.pop_front() else { return };
            self.step(to, input);
        }
    }

    /// What the node on a machine finds out. If it `listens`, it is not started.
    pub(super) fn survey(&self, machine: usize, listens: bool) -> Survey {
        let node = self.node(machine);
        let hello = self.node(machine).hello();
        let mut survey = Survey::new(&node.knowledge());
        let mut strangers = Vec::new();
        let callers = self.running().into_iter().filter(|other| {
            self.can_talk(machine, *other)
                && self.node(*other).other_members().any(|member| member.id == hello.node)
        });
        for caller in callers {
            let Hello { node: id, name, address, epoch, keys, .. } = self.node(caller).hello();
            let member = Member { id, name, address, epoch, keys };
            match node.relation(id) {
                Relation::Stranger => strangers.push(member),
                Relation::Member(_) if listens => survey.add_caller(member),
                Relation::Member(_) | Relation::Removed => {}
            }
        }
        survey.set_strangers(strangers);
        while let unasked @ [_, ..] = survey.take_unasked().as_slice() {
            for member in unasked {
                let Some(other) = self.reach(machine, member.id) else { continue };
                let response = match self.node(other).check(&hello) {
                    Ok(()) => Response::Knows(Box::new(self.node(other).knowledge())),
                    Err(HelloError::Removed) => Response::Removed,
                    Err(HelloError::Stranger) => Response::Unacquainted,
                    Err(_) => Response::Silent,
                };
                survey.record(member.clone(), response);
            }
        }
        survey
    }

    fn can_talk(&self, one: usize, other: usize) -> bool {
        one != other
            && !self.isolated.contains(&one)
            && !self.isolated.contains(&other)
            && !self.cut.contains(&(one.min(other), one.max(other)))
            && self.island.contains(&one) == self.island.contains(&other)
    }

    /// The machine on which `node` runs, if `from` can talk to it.
    fn reach(&self, from: usize, node: NodeId) -> Option<usize> {
        self.machine_of(node).filter(|other| self.can_talk(from, *other))
    }

    /// The machine on which `node` runs.
    pub(super) fn machine_of(&self, node: NodeId) -> Option<usize> {
        self.hosts.iter().position(|host| host.id() == node && host.node().is_some())
    }

    /// Dials the missing members, and asks where `--join` says.
    fn look_around(&mut self, machine: usize) {
        let Some(node) = self.hosts[machine].node() else { return };
        let hello = Hello { purpose: Purpose::Join, ..node.hello() };
        let missing = node.other_members().filter(|member| node.is_member(member.id));
        let missing = missing.filter_map(|member| self.reach(machine, member.id));
        let missing: Vec<_> = missing.filter(|it| !self.links.contains(&(machine, *it))).collect();
        let seed = match hello.cluster {
            None => self.leader(),
            Some(_) => self.introduced.remove(&machine),
        };
        if let Some(seed) = seed.filter(|seed| self.can_talk(machine, *seed)) {
            let ticket = self.tickets.get(&machine).copied();
            self.queue.push_back((None, seed, Input::Newcomer(Box::new(hello), ticket)));
        }
        for other in missing {
            self.dial(machine, other);
        }
    }

    fn dial(&mut self, from: usize, to: usize) {
        if self.starting.contains(&from) || self.starting.contains(&to) {
            return;
        }
        let ours = self.node(from).hello();
        let theirs = self.node(to).hello();
        match (self.node(to).check(&ours), self.node(from).check(&theirs)) {
            (Ok(()), Ok(())) => {
                self.links.extend([(from, to), (to, from)]);
                self.queue.push_back((Some(to), from, Input::PeerUp(Box::new(theirs))));
                self.queue.push_back((Some(from), to, Input::PeerUp(Box::new(ours))));
            }
            (Err(HelloError::Removed), _) => self.queue.push_back((None, from, Input::Removed)),
            (_, _) => {}
        }
    }

    fn unlink_all(&mut self, machine: usize) {
        for other in 0..self.hosts.len() {
            self.unlink(machine, other);
        }
    }

    pub(super) fn unlink(&mut self, one: usize, other: usize) {
        for (from, to) in [(one, other), (other, one)] {
            if self.links.remove(&(from, to)) {
                self.queue.retain(|(sender, receiver, _)| (*sender, *receiver) != (Some(from), to));
                if let Some(link) = &mut self.thin_link {
                    link.drop_messages((from, to));
                }
                self.queue.push_back((None, to, Input::PeerDown(self.hosts[from].id())));
            }
        }
    }

    pub(super) fn step(&mut self, machine: usize, input: Input) {
        if self.hosts[machine].node().is_none() {
            return;
        }
        let voters = self.ambush.map(|_| self.voters_at(machine));
        let sync_time = self.slow_disks.get(&machine).copied().unwrap_or(self.sync_time);
        let host = &mut self.hosts[machine];
        let outbox = if sync_time.is_zero() && !self.syncing.contains_key(&machine) {
            host.submit_and_sync(self.now, [input]).expect("its disk works")
        } else {
            let (Submitted { outbox, group, .. }, _) =
                host.submit(self.now, [input]).expect("it works");
            self.syncing.extend(group.map(|group| (machine, (group, self.now + sync_time))));
            outbox
        };
        if self.node(machine).is_identity_durable() {
            self.starting.remove(&machine);
        }
        for task in self.send(machine, outbox) {
            if self.hosts[machine].node().is_some() {
                self.work(machine, task);
            }
        }
        if let Some(voters) = voters {
            self.stop_promoted(machine, &voters);
        }
        self.exit_if_allowed(machine);
    }

    fn send(&mut self, machine: usize, outbox: Outbox<Node>) -> Vec<Task> {
        let from = self.hosts[machine].id();
        if self.shows_events {
            self.show_events(machine, &outbox);
        }
        for envelope in outbox.messages {
            if let Message::Causal(Causal::Writes { writes, .. }) = &envelope.message {
                self.writes_relayed += writes.iter().filter(|it| it.dot.node != from).count();
            }
            for peer in envelope.to.as_slice() {
                let to = self.reach(machine, *peer);
                if let Some(to) = to.filter(|to| self.links.contains(&(machine, *to))) {
                    let message = envelope.message.clone();
                    let route = (machine, to);
                    self.count(route, &message);
                    let link = self.thin_link.as_mut().filter(|link| link.carries(route));
                    match link.and_then(|it| Some((it.delays(route, &message)?, it))) {
                        Some((bytes, link)) => {
                            link.send(route, bytes, Transfer::Message(message.into()));
                        }
                        None => {
                            let input = Input::Message { from, message };
                            self.queue.push_back((Some(machine), to, input));
                        }
                    }
                }
            }
        }
        for peer in outbox.disconnects {
            if let Some(other) = self.machine_of(peer) {
                self.unlink(machine, other);
            }
        }
        for (id, answer) in outbox.answers {
            if let Answer::Reply(_, outcome) = answer
                && id.sequence == self.requests
            {
                match outcome {
                    Ok(reply) => self.reply = Some(reply),
                    Err(failure) => self.failure = Some(failure),
                }
            }
        }
        outbox.tasks
    }

    fn count(&mut self, route: Route, message: &Message) {
        self.repair_messages +=
            usize::from(matches!(message, Message::Broadcast(Broadcast::Repair(_))));
        if let Some(bytes_sent) = &mut self.bytes_sent {
            let encoded = postcard::to_stdvec(message).expect("it has no unsized part");
            *bytes_sent.entry(route).or_default() += encoded.len();
        }
    }

    #[expect(clippy::print_stdout, reason = "it shows how a seed fails")]
    fn show_events(&self, machine: usize, outbox: &Outbox<Node>) {
        let mut names = Names::default();
        for host in &self.hosts {
            names.insert(host.id(), host.name().to_string());
        }
        for event in outbox.events() {
            println!("{:?} n{machine}: {}", self.now.0, names.event(event));
        }
    }

    fn work(&mut self, machine: usize, task: Task) {
        let done = match task {
            Task::WriteSnapshot(Snapshot::Raft(snapshot)) => self.write(machine, &*snapshot),
            Task::WriteSnapshot(Snapshot::Causal(snapshot)) => self.write(machine, &*snapshot),
            Task::SendSnapshot(to) => {
                self.snapshots_sent += 1;
                if let Some(route) = self.reach(machine, to).map(|target| (machine, target))
                    && let Some(link) = self.thin_link.as_mut().filter(|it| it.carries(route))
                {
                    let (index, frames) =
                        self.hosts[machine].newest_snapshot().expect("it has one");
                    return link.send(route, frames.len(), Transfer::Snapshot(index, frames));
                }
                Input::SnapshotSent { to, index: self.transfer(machine, to) }
            }
            Task::Verify(node, ..) => {
                let outcome = self.reach(machine, node).map(drop).ok_or("no answer".to_owned());
                Input::Verified { node, outcome }
            }
            Task::Receive(node, reception) => {
                let asker = self.reach(machine, node);
                return self.queue.extend(asker.map(|it| (None, it, Input::Reception(reception))));
            }
            Task::Release(kind, mark) => {
                return self.hosts[machine].release(kind, mark).expect("its disk works");
            }
            Task::Retire => {
                self.retired.insert(machine);
                return self.stop(machine);
            }
            Task::MakeKey => unreachable!("nobody rotates a key"),
        };
        self.queue.push_back((None, machine, done));
    }

    fn write<C: Content>(&mut self, machine: usize, snapshot: &C) -> Input {
        self.hosts[machine].write_snapshot(snapshot).expect("its disk works");
        Input::written(C::KIND, Some(snapshot.mark()))
    }

    fn transfer(&mut self, from: usize, to: NodeId) -> Option<u64> {
        let to = self.reach(from, to)?;
        let (index, frames) = self.hosts[from].newest_snapshot()?;
        self.install_snapshot(to, &frames);
        Some(index)
    }

    fn install_snapshot(&mut self, machine: usize, frames: &[u8]) {
        let snapshot = self.hosts[machine].receive_snapshot(frames).expect("its disk works");
        self.step(machine, Input::SnapshotReceived(Snapshot::Raft(Box::new(snapshot))));
    }
}
