//! The machines of a script in raft or causal mode. The harness does the daemon's work for each
//! node: it delivers messages, syncs the disk and runs tasks.

mod bootstrap;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bootstrap::JoinProgress;
use common::config::Seating;
use common::consensus::Raft;
use common::node::{Input as NodeInput, Node, Snapshot, Submitted, Task};
use common::step::{Answer, Group, Input, Outbox, Protocol};
use common::storage::snapshot::Content;
use distdb_protocol::identity::NodeId;
use distdb_protocol::modes::Mode;
use distdb_protocol::time::Time;

use super::Outcome;
use super::clients::ScriptClients;
use super::network::{DurablePacket, ScriptNetwork};
use super::transcript::Transcript;
use crate::check::causal::CausalChecks;
use crate::check::raft::RaftChecks;
use crate::host::{HeartbeatTiming, Host, Setup};

const TIMING: HeartbeatTiming = HeartbeatTiming {
    heartbeat_interval: Duration::from_millis(100),
    election_timeout: Duration::from_millis(500),
};

/// The time between two requests in causal mode. So no write waits for company, and each has a
/// later timestamp than the one before.
const REQUEST_PAUSE: Duration = Duration::from_millis(5);

/// Nodes that exchange more rounds of messages than this answer each other for ever.
const ROUNDS_MAX: usize = 1_000;

/// A candidate may need one attempt to learn the current term.
const ELECTIONS_MAX: usize = 2;

#[derive(Debug)]
pub(super) struct DurableHarness {
    pub(super) network: ScriptNetwork,
    pub(super) transcript: Transcript,
    setup: Setup,
    now: Time,
    machines: BTreeMap<String, ScriptMachine>,
    clients: ScriptClients,
    joining: JoinProgress,
    starts: u64,
    raft_checks: RaftChecks,
    /// Only in causal mode.
    causal_checks: Option<CausalChecks>,
}

#[derive(Debug)]
struct ScriptMachine {
    host: Host,
    /// How far `timeout` has put its clock ahead.
    ahead: Duration,
    is_stalled: bool,
    syncing: Option<Group>,
}

impl DurableHarness {
    pub(super) fn new(mode: Mode) -> Self {
        let setup = Setup {
            pace: TIMING,
            mode,
            seating: Seating::ALL,
            snapshot_every: 1_000,
            log_kept_bytes: 0,
            causal_log_bytes: 1_000_000,
            segment_bytes: 65_536,
            is_traced: false,
            reads_every: 1,
        };
        Self {
            network: ScriptNetwork::default(),
            transcript: Transcript::default(),
            setup,
            now: Time::default(),
            machines: BTreeMap::new(),
            clients: ScriptClients::default(),
            joining: JoinProgress::default(),
            starts: 0,
            raft_checks: RaftChecks::new(mode),
            causal_checks: None,
        }
    }

    pub(super) fn start(&mut self, name: &str) -> Outcome {
        self.starts += 1;
        let id = id_of(name)?;
        let seed = self.starts;
        self.machine(name)?.host.start(id, seed).map_err(|error| format!("{error:?}"))?;
        let node = self.machines[name].host.node().expect("it has just started");
        self.transcript.on_start(id, node);
        self.raft_checks.on_start(id, node).map_err(|violation| violation.to_string())?;
        if let Some(checks) = &mut self.causal_checks {
            checks.on_start(id, node).map_err(|violation| violation.to_string())?;
        }
        self.step(name, Input::Start)?;
        self.connect_members()
    }

    pub(super) fn crash(&mut self, name: &str) -> Outcome {
        self.node(name)?;
        self.machine(name)?.host.cut_power(|| false);
        self.forget_process(name)?;
        self.others(name).iter().try_for_each(|other| self.close(name, other))
    }

    fn forget_process(&mut self, name: &str) -> Outcome {
        let id = id_of(name)?;
        let machine = self.machine(name)?;
        machine.is_stalled = false;
        machine.syncing = None;
        self.raft_checks.on_crash(id);
        if let Some(checks) = &mut self.causal_checks {
            checks.on_crash(id);
        }
        Ok(())
    }

    pub(super) fn stall(&mut self, name: &str) -> Outcome {
        self.machine(name).map(|machine| machine.is_stalled = true)
    }

    pub(super) fn sync(&mut self, name: &str) -> Outcome {
        let durable = self.end_sync(name)?.ok_or("no sync is running")?;
        self.step(name, durable)
    }

    pub(super) fn resume(&mut self, name: &str) -> Outcome {
        self.machine(name)?.is_stalled = false;
        self.sync(name)
    }

    pub(super) fn disconnect(&mut self, one: &str, other: &str) -> Outcome {
        self.network.cut(one, other);
        self.close(one, other)
    }

    pub(super) fn isolate(&mut self, name: &str) -> Outcome {
        self.others(name).iter().try_for_each(|other| self.disconnect(name, other))
    }

    pub(super) fn connect(&mut self, one: &str, other: &str) -> Outcome {
        self.network.repair(one, other);
        self.connect_members()?;
        Ok(self.network.is_open(one, other).then_some(()).ok_or("they refuse each other")?)
    }

    pub(super) fn heal(&mut self) -> Outcome {
        self.network.repair_all();
        self.connect_members()
    }

    /// Connects all running nodes that accept each other, unless the script has cut them apart.
    fn connect_members(&mut self) -> Outcome {
        for one in self.machines.keys().cloned().collect::<Vec<_>>() {
            for other in self.others(&one) {
                let (Ok(ours), Ok(theirs)) = (self.node(&one), self.node(&other)) else { continue };
                let accepts = |host: &Node, guest: &Node| {
                    host.is_member(guest.hello().node) && host.check(&guest.hello()).is_ok()
                };
                let is_accepted = accepts(ours, theirs) && accepts(theirs, ours);
                let ours = Box::new(ours.hello());
                let theirs = Box::new(theirs.hello());
                if is_accepted && self.network.open(&one, &other) {
                    self.step(&one, Input::PeerUp(theirs))?;
                    self.step(&other, Input::PeerUp(ours))?;
                }
            }
        }
        Ok(())
    }

    fn close(&mut self, one: &str, other: &str) -> Outcome {
        if self.network.close(one, other) {
            self.step(one, Input::PeerDown(id_of(other)?))?;
            self.step(other, Input::PeerDown(id_of(one)?))?;
        }
        Ok(())
    }

    pub(super) fn deliver(&mut self, from: &str, to: &str) -> Outcome {
        let packets = self.network.take(from, to)?;
        self.receive(from, to, packets)
    }

    pub(super) fn deliver_late(&mut self, from: &str, to: &str) -> Outcome {
        let packets = self.network.take_late(from, to)?;
        self.receive(from, to, packets)
    }

    fn receive(&mut self, from: &str, to: &str, packets: Vec<DurablePacket>) -> Outcome {
        for packet in packets {
            match packet {
                DurablePacket::Message(message) => {
                    self.step(to, Input::Message { from: id_of(from)?, message: *message })?;
                }
                DurablePacket::Snapshot(frames) => {
                    let snapshot = Box::new(self.machine(to)?.host.receive_snapshot(&frames)?);
                    self.network.send(
                        to,
                        from,
                        DurablePacket::SnapshotTaken(snapshot.last.index.0),
                    );
                    self.step(to, Input::SnapshotReceived(Snapshot::Raft(snapshot)))?;
                }
                DurablePacket::SnapshotTaken(index) => {
                    self.step(to, Input::SnapshotSent { to: id_of(from)?, index: Some(index) })?;
                }
                DurablePacket::Close => return self.close(from, to),
            }
        }
        Ok(())
    }

    /// Delivers once on each route that `is_wanted`. Returns whether anything was in flight.
    fn deliver_round(&mut self, is_wanted: impl Fn(&str, &str) -> bool) -> Outcome<bool> {
        let mut routes = self.network.busy();
        routes.retain(|(from, to)| is_wanted(from, to));
        for (from, to) in &routes {
            if self.network.is_open(from, to) {
                self.deliver(from, to)?;
            }
        }
        Ok(!routes.is_empty())
    }

    pub(super) fn settle(&mut self) -> Outcome {
        for _ in 0..ROUNDS_MAX {
            if !self.deliver_round(|_, _| true)? {
                return Ok(());
            }
        }
        Err("the nodes do not settle".into())
    }

    pub(super) fn live(&mut self, time: Duration) -> Outcome {
        let until = self.now + time;
        self.settle()?;
        while let Some((at, name)) = self.next_deadline().filter(|(at, _)| *at <= until) {
            self.now = self.now.max(at);
            self.step(&name, Input::Tick)?;
            self.settle()?;
        }
        self.now = until;
        Ok(())
    }

    fn next_deadline(&self) -> Option<(Time, String)> {
        let deadlines = self.machines.iter().filter_map(|(name, machine)| {
            let deadline = machine.host.node()?.deadline()?;
            Some((Time(deadline.0.saturating_sub(machine.ahead)), name.clone()))
        });
        deadlines.min()
    }

    pub(super) fn time_out(&mut self, name: &str) -> Outcome {
        // Longer than any timeout that a node draws.
        self.machine(name)?.ahead += TIMING.election_timeout * 2;
        self.step(name, Input::Tick)?;
        // Its peers were not silent: no time has passed for them.
        for other in self.others(name) {
            if self.network.is_open(name, &other) {
                self.step(name, Input::Receiving(id_of(&other)?))?;
            }
        }
        Ok(())
    }

    pub(super) fn elect(&mut self, name: &str) -> Outcome {
        for _ in 0..ELECTIONS_MAX {
            self.time_out(name)?;
            for _ballot in ["pre-vote", "vote"] {
                self.deliver_round(|from, _| from == name)?;
                self.deliver_round(|_, to| to == name)?;
            }
            if self.node(name)?.raft().is_some_and(Raft::leads) {
                return Ok(());
            }
        }
        Err(format!("{name} can't win an election").into())
    }

    pub(super) fn request(&mut self, command: &goldenscript::Command) -> Outcome {
        let (name, id, call) = self.clients.ask(command)?;
        self.node(&name)?;
        if self.setup.mode == Mode::Causal {
            self.now = self.now + REQUEST_PAUSE;
        }
        self.step(&name, Input::Request { id, call: call.into() })
    }

    /// One line for each running node.
    pub(super) fn show(&self, line: fn(&Transcript, NodeId, &Node) -> Option<String>) -> String {
        let hosts = self.machines.values().map(|machine| &machine.host);
        let lines = hosts.filter_map(|host| line(&self.transcript, host.id(), host.node()?));
        lines.map(|line| line + "\n").collect()
    }

    /// Gives a node an input, and then the results of its own syncs and tasks. A node that is down
    /// gets nothing.
    fn step(&mut self, name: &str, input: NodeInput) -> Outcome {
        let mut inputs = VecDeque::from([input]);
        while let Some(input) = inputs.pop_front().filter(|_| self.node(name).is_ok()) {
            let outbox = self.submit(name, input)?;
            self.carry_out(name, outbox, &mut inputs)?;
            if !self.machine(name)?.is_stalled
                && let Some(durable) = self.end_sync(name)?
            {
                inputs.push_front(durable);
            }
        }
        Ok(())
    }

    fn submit(&mut self, name: &str, input: NodeInput) -> Outcome<Outbox<Node>> {
        let machine = self.machines.get_mut(name).ok_or("there is no such node")?;
        let now = self.now + machine.ahead;
        let inputs = [input];
        let (Submitted { outbox, group, .. }, records) =
            machine.host.submit(now, inputs.clone())?;
        machine.syncing = machine.syncing.or(group);
        let id = machine.host.id();
        let node = machine.host.node().expect("it has just run");
        let mut verdict = self.raft_checks.on_round(id, &inputs, &records, &outbox, node);
        if let Some(checks) = &mut self.causal_checks {
            verdict = verdict.and_then(|()| checks.on_round(id, &inputs, &records, &outbox, node));
        }
        verdict.map_err(|violation| violation.to_string())?;
        self.transcript.on_step(id, node, outbox.events());
        Ok(outbox)
    }

    /// Ends the running sync, if there is one. The node has yet to get the input that says so.
    fn end_sync(&mut self, name: &str) -> Outcome<Option<NodeInput>> {
        let id = id_of(name)?;
        let machine = self.machine(name)?;
        let Some(group) = machine.syncing.take() else { return Ok(None) };
        machine.host.disk_mut().work(usize::MAX)?;
        self.raft_checks.on_synced(id);
        if let Some(checks) = &mut self.causal_checks {
            checks.on_synced(id).map_err(|violation| violation.to_string())?;
        }
        Ok(Some(Input::Durable(group)))
    }

    fn carry_out(
        &mut self,
        name: &str,
        outbox: Outbox<Node>,
        results: &mut VecDeque<NodeInput>,
    ) -> Outcome {
        let id = id_of(name)?;
        for envelope in outbox.messages {
            for peer in envelope.to.as_slice() {
                let packet = DurablePacket::Message(Box::new(envelope.message.clone()));
                if self.network.send(name, &self.transcript.names.of(*peer), packet) {
                    self.transcript.on_message(id, *peer, &envelope.message);
                }
            }
        }
        for peer in outbox.disconnects {
            self.network.send(name, &self.transcript.names.of(peer), DurablePacket::Close);
        }
        for (request, answer) in outbox.answers {
            if let Answer::Reply(_, Ok(reply)) = &answer {
                self.joining.on_reply(reply);
            }
            self.transcript.on_answer(id, self.clients.on_answer(request, answer)?);
        }
        for task in outbox.tasks {
            if self.node(name).is_ok() {
                results.extend(self.run_task(name, task)?);
            }
        }
        Ok(())
    }

    /// Returns the input that reports its result.
    fn run_task(&mut self, name: &str, task: Task) -> Outcome<Option<NodeInput>> {
        let host = &mut self.machine(name)?.host;
        match task {
            Task::WriteSnapshot(Snapshot::Raft(snapshot)) => {
                return write_snapshot(host, &*snapshot).map(Some);
            }
            Task::WriteSnapshot(Snapshot::Causal(snapshot)) => {
                return write_snapshot(host, &*snapshot).map(Some);
            }
            Task::SendSnapshot(to) => {
                let (_, frames) = host.newest_snapshot().ok_or("there is no snapshot")?;
                let packet = DurablePacket::Snapshot(frames);
                if !self.network.send(name, &self.transcript.names.of(to), packet) {
                    return Ok(Some(Input::SnapshotSent { to, index: None }));
                }
            }
            Task::Verify(node, ..) => return Ok(Some(Input::Verified { node, outcome: Ok(()) })),
            Task::Receive(_, reception) => self.joining.on_reception(reception),
            Task::Release(kind, mark) => host.release(kind, mark)?,
            Task::MakeKey => return Err("scripts rotate no keys".into()),
            Task::Retire => {
                host.end();
                self.forget_process(name)?;
                for other in self.others(name) {
                    self.network.send(name, &other, DurablePacket::Close);
                }
            }
        }
        Ok(None)
    }

    fn machine(&mut self, name: &str) -> Outcome<&mut ScriptMachine> {
        self.machines.get_mut(name).ok_or_else(|| format!("there is no node {name}").into())
    }

    fn node(&self, name: &str) -> Outcome<&Node> {
        let node = self.machines.get(name).and_then(|machine| machine.host.node());
        node.ok_or_else(|| format!("{name} is down").into())
    }

    fn others(&self, name: &str) -> Vec<String> {
        self.machines.keys().filter(|other| *other != name).cloned().collect()
    }
}

fn write_snapshot<C: Content>(host: &mut Host, snapshot: &C) -> Outcome<NodeInput> {
    host.write_snapshot(snapshot)?;
    Ok(Input::written(C::KIND, Some(snapshot.mark())))
}

/// `n7` is node 7.
fn id_of(name: &str) -> Outcome<NodeId> {
    Ok(NodeId(name.strip_prefix('n').ok_or("nodes are n1, n2, ...")?.parse()?))
}
