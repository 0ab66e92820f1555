//! The environment of a script in broadcast mode: its hosts, and the messages in flight between
//! them.

mod inspect;
mod link;

use std::collections::{BTreeMap, VecDeque};
use std::error::Error;
use std::fmt::Write as _;
use std::time::Duration;

use bytes::Bytes;
use common::cluster::joining::Reception;
use common::node::{Message, Node};
use common::step::{Input, Outbox, Protocol, RequestId, Task};
use distdb_protocol::identity::{ClusterId, NodeId};
use distdb_protocol::key::Key;
use distdb_protocol::modes::Mode;
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::time::Time;
use distdb_protocol::value::Value;

use crate::check::{Checks, Network, convergence};
use crate::describe::Names;
use crate::host::{HeartbeatTiming, Host, Setup};

/// The pace of scripts: round numbers.
const TIMING: HeartbeatTiming = HeartbeatTiming {
    heartbeat_interval: Duration::from_millis(100),
    election_timeout: Duration::from_millis(500),
};

/// How nodes are set up: as broadcast mode needs it.
const SETUP: Setup = Setup {
    pace: TIMING,
    mode: Mode::Broadcast,
    snapshot_every: 1_000,
    log_kept_bytes: 0,
    causal_log_bytes: 0,
    segment_bytes: 4_096,
    is_traced: false,
    seating: common::config::Seating::ALL,
    reads_every: 1,
};

/// A settled stage settles in no more deliveries than this; else nodes answer each other for ever.
const SETTLE_MAX: usize = 100_000;

/// What comes of a command: the lines for the script.
type ScriptOutput = Result<String, Box<dyn Error>>;

/// What is in flight.
#[derive(Debug)]
enum BroadcastPacket {
    Message(Message),
    /// The end of the connection, behind all else.
    Close,
}

/// Whether a script's output shows messages. It always shows events and answers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verbosity {
    All,
    NoMessages,
}

/// Hosts by name.
#[derive(Debug)]
pub(super) struct BroadcastHarness {
    now: Time,
    hosts: BTreeMap<String, Host>,
    names: Names,
    /// From, to; there is one while `from` believes to be connected.
    streams: BTreeMap<(String, String), VecDeque<BroadcastPacket>>,
    late: BTreeMap<(String, String), Vec<Message>>,
    /// What the last node that asked to join is answered.
    reception: Option<Reception>,
    /// Who is to answer at his address.
    verifying: Option<NodeId>,
    requests: u64,
    wipes: u64,
    checks: Checks,
}

impl Default for BroadcastHarness {
    fn default() -> Self {
        Self {
            now: Time::default(),
            hosts: BTreeMap::new(),
            names: Names::default(),
            streams: BTreeMap::new(),
            late: BTreeMap::new(),
            reception: None,
            verifying: None,
            requests: 0,
            wipes: 0,
            checks: Checks::new(Network::Lossy),
        }
    }
}

impl BroadcastHarness {
    pub(super) fn cluster(&mut self, nodes: &[String]) -> ScriptOutput {
        for (index, node) in nodes.iter().enumerate() {
            if index == 0 {
                self.bootstrap(node)?;
            } else {
                self.start(node)?;
            }
            for earlier in &nodes[..index] {
                self.connect(earlier, node)?;
            }
            self.settle()?;
        }
        let ready = |node: &&String| self.hosts[*node].node().is_some_and(Node::is_ready);
        let ready: Vec<&str> = nodes.iter().filter(ready).map(String::as_str).collect();
        Ok(format!("ready: {}\n", ready.join(" ")))
    }

    pub(super) fn bootstrap(&mut self, name: &str) -> ScriptOutput {
        let id = id_of(name)?;
        self.host(name)?.bootstrap(id, ClusterId(0xc1));
        self.start(name)
    }

    pub(super) fn start(&mut self, name: &str) -> ScriptOutput {
        let fresh = NodeId(id_of(name)?.0 + 100 * self.wipes);
        let host = self.host(name)?;
        host.start(fresh, fresh.0).map_err(|error| format!("{error:?}"))?;
        let id = host.id();
        self.names.insert(id, name.to_owned());
        self.step(name, vec![Input::Start], Verbosity::All)
    }

    pub(super) fn crash(&mut self, name: &str) -> ScriptOutput {
        let host = self.host(name)?;
        let id = host.id();
        host.end();
        self.checks.on_crash(id);
        for ((from, to), packets) in &mut self.streams {
            if from == name {
                packets.push_back(BroadcastPacket::Close);
            } else if to == name {
                packets.clear();
            }
        }
        Ok(String::new())
    }

    pub(super) fn wipe(&mut self, name: &str) -> ScriptOutput {
        self.host(name)?.wipe();
        self.wipes += 1;
        Ok(String::new())
    }

    pub(super) fn deliver(&mut self, from: &str, to: &str, count: usize) -> ScriptOutput {
        let stream = self.streams.get(&pair(from, to)).ok_or("there is no connection")?;
        let count = count.min(stream.len());
        if count == 0 {
            return Err("nothing is on its way".into());
        }
        let mut output = String::new();
        for _ in 0..count {
            output += &self.deliver_first(from, to, Verbosity::All)?;
        }
        Ok(output)
    }

    fn deliver_first(&mut self, from: &str, to: &str, verbosity: Verbosity) -> ScriptOutput {
        let sender = self.hosts[from].id();
        let stream = self.streams.get_mut(&pair(from, to)).ok_or("there is no connection")?;
        let input = match stream.pop_front().ok_or("nothing is on its way")? {
            BroadcastPacket::Message(message) => Input::Message { from: sender, message },
            BroadcastPacket::Close => {
                self.streams.remove(&pair(from, to));
                self.streams.remove(&pair(to, from));
                Input::PeerDown(sender)
            }
        };
        if self.hosts[to].node().is_none() {
            return Ok(String::new());
        }
        self.step(to, vec![input], verbosity)
    }

    pub(super) fn drop_first(&mut self, from: &str, to: &str) -> ScriptOutput {
        let stream = self.streams.get_mut(&pair(from, to)).ok_or("there is no connection")?;
        let packet = stream.pop_front().ok_or("nothing is on its way")?;
        Ok(format!("lost: {}\n", self.packet(&packet)))
    }

    pub(super) fn copy_first(&mut self, from: &str, to: &str) -> ScriptOutput {
        let stream = self.streams.get(&pair(from, to)).ok_or("there is no connection")?;
        let Some(BroadcastPacket::Message(message)) = stream.front() else {
            return Err("no message is on its way".into());
        };
        let message = message.clone();
        let output = format!("copied: {}\n", self.names.message(&message));
        self.late.entry(pair(from, to)).or_default().push(message);
        Ok(output)
    }

    pub(super) fn deliver_late(&mut self, from: &str, to: &str) -> ScriptOutput {
        let messages = self.late.remove(&pair(from, to)).ok_or("there are no copies")?;
        let mut output = String::new();
        for message in messages {
            let from = self.hosts[from].id();
            let input = Input::Message { from, message };
            output += &self.step(to, vec![input], Verbosity::All)?;
        }
        Ok(output)
    }

    pub(super) fn settle(&mut self) -> ScriptOutput {
        let mut output = String::new();
        for _ in 0..SETTLE_MAX {
            let next = self.streams.iter().find(|(_, packets)| !packets.is_empty());
            let Some(((from, to), _)) = next else {
                return Ok(output);
            };
            let from = from.clone();
            let to = to.clone();
            output += &self.deliver_first(&from, &to, Verbosity::NoMessages)?;
        }
        Err("it does not settle".into())
    }

    pub(super) fn advance(&mut self, by: Duration) -> ScriptOutput {
        let until = self.now + by;
        let mut output = String::new();
        while let Some(line) = self.tick_next(until)? {
            output += &line;
        }
        self.now = until;
        Ok(output)
    }

    pub(super) fn live(&mut self, by: Duration) -> ScriptOutput {
        let until = self.now + by;
        let mut output = self.settle()?;
        while let Some(line) = self.tick_next(until)? {
            output += &line;
            output += &self.settle()?;
        }
        self.now = until;
        Ok(output)
    }

    /// Ticks the node that wants it first, if one does up to `until`.
    fn tick_next(&mut self, until: Time) -> Result<Option<String>, Box<dyn Error>> {
        let due = self
            .hosts
            .iter()
            .filter_map(|(name, host)| Some((host.node()?.deadline()?, name.clone())));
        let Some((at, name)) = due.min().filter(|(at, _)| *at <= until) else {
            return Ok(None);
        };
        self.now = self.now.max(at);
        self.step(&name, vec![Input::Tick], Verbosity::NoMessages).map(Some)
    }

    pub(super) fn ask(&mut self, name: &str, request: Request) -> ScriptOutput {
        self.requests += 1;
        let id = RequestId { connection: 1, sequence: self.requests };
        let call = Call::new(request);
        self.step(name, vec![Input::Request { id, call: call.into() }], Verbosity::All)
    }

    pub(super) fn fill(&mut self, name: &str, keys: usize, bytes: usize) -> ScriptOutput {
        for index in 0..keys {
            let mut value = format!("{index}").into_bytes();
            value.resize(bytes, b'.');
            let key = Key::try_from(format!("fill/{index:03}").as_str())?;
            let value = Value::try_from(Bytes::from(value))?;
            self.ask(name, Request::put(key, value))?;
        }
        Ok(format!("{keys} keys of {bytes} bytes\n"))
    }

    /// One commit of one node, judged and told.
    fn step(
        &mut self,
        name: &str,
        inputs: Vec<common::node::Input>,
        verbosity: Verbosity,
    ) -> ScriptOutput {
        let host = self.hosts.get_mut(name).ok_or("there is no such node")?;
        if host.node().is_none() {
            return Err(format!("{name} is down").into());
        }
        let outbox = host.submit_and_sync(self.now, inputs.clone())?;
        let node = host.node().expect("it has just run");
        let judged = self.checks.on_batch(host.id(), &inputs, &outbox, node);
        judged.map_err(|violation| violation.to_string())?;
        let output = self.tell(name, &outbox, verbosity);
        self.carry_out(name, outbox)?;
        Ok(output)
    }

    fn tell(&self, name: &str, outbox: &Outbox<Node>, verbosity: Verbosity) -> String {
        let mut lines = String::new();
        for event in outbox.events() {
            lines += &format!("{name}: {}\n", self.names.event(event));
        }
        for envelope in outbox.messages.iter().filter(|_| verbosity == Verbosity::All) {
            let to = envelope.to.as_slice().iter().map(|peer| self.names.of(*peer));
            let to: Vec<String> = to.collect();
            let message = self.names.message(&envelope.message);
            lines += &format!("{name} -> {}: {message}\n", to.join(" "));
        }
        for (_, answer) in &outbox.answers {
            lines += &format!("{name} = {}\n", self.names.answer(answer));
        }
        lines
    }

    fn carry_out(&mut self, name: &str, outbox: Outbox<Node>) -> Result<(), Box<dyn Error>> {
        for envelope in outbox.messages {
            for peer in envelope.to.as_slice() {
                let to = self.names.of(*peer);
                if let Some(stream) = self.streams.get_mut(&pair(name, &to)) {
                    stream.push_back(BroadcastPacket::Message(envelope.message.clone()));
                }
            }
        }
        for task in outbox.tasks {
            if let Task::Receive(_, reception) = task {
                self.reception = Some(reception);
            } else if let Task::Verify(node, ..) = task {
                self.verifying = Some(node);
            }
        }
        for peer in outbox.disconnects {
            let to = self.names.of(peer);
            if let Some(stream) = self.streams.get_mut(&pair(name, &to)) {
                stream.push_back(BroadcastPacket::Close);
            }
        }
        Ok(())
    }

    fn host(&mut self, name: &str) -> Result<&mut Host, Box<dyn Error>> {
        if !self.hosts.contains_key(name) {
            let address = format!("{name}:7101");
            let host = Host::new(name.parse()?, address, SETUP);
            self.hosts.insert(name.to_owned(), host);
        }
        Ok(self.hosts.get_mut(name).expect("it is there, or was just put there"))
    }

    fn node(&self, name: &str) -> Result<&Node, Box<dyn Error>> {
        let node = self.hosts.get(name).and_then(Host::node);
        node.ok_or_else(|| format!("{name} is down").into())
    }
}

fn pair(from: &str, to: &str) -> (String, String) {
    (from.to_owned(), to.to_owned())
}

/// `n7` is node 7.
fn id_of(name: &str) -> Result<NodeId, Box<dyn Error>> {
    let digits = name.strip_prefix('n').ok_or("nodes are n1, n2, ...")?;
    Ok(NodeId(digits.parse()?))
}
