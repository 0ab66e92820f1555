//! Formats inputs, events, messages and answers as text, for the simulator's log and the output of
//! scripts.

mod causal;
mod raft;
mod repair;

use std::collections::BTreeMap;
use std::fmt::Write as _;

use common::cluster::joining::Reception;
use common::cluster::probing::{Probe, Rumor};
use common::modes::broadcast::message::{self, Heartbeat, SyncChunk};
use common::node::{Message, Snapshot};
use common::observe::Event;
use common::step::{Answer, Input};
use distdb_protocol::clock::version::Version;
use distdb_protocol::identity::{Incarnation, NodeId, NodeName};
use distdb_protocol::ops::keys::Selection;
use distdb_protocol::ops::reply::{Get, List, Reply};
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::watching::WatchLine;
use distdb_protocol::value::Value;
use distdb_store::broadcast::{Entry, Write};

/// Values are cut to this for people; a seed tells the rest.
const VALUE_BYTES_SHOWN: usize = 12;

/// Maps node ids to readable names, and formats events and messages with those names.
#[derive(Debug, Default, Clone)]
pub struct Names {
    names: BTreeMap<NodeId, String>,
}

impl Names {
    /// Registers `name` for the node `id`.
    pub fn insert(&mut self, id: NodeId, name: String) {
        self.names.insert(id, name);
    }

    /// Returns the name of the node `id`, or the id as text if it has no name.
    pub fn of(&self, id: NodeId) -> String {
        self.names.get(&id).cloned().unwrap_or_else(|| id.to_string())
    }

    /// Formats a version as clock and writer, such as `5.n1`. A write from the second start of n1
    /// is shown as `5.n1/2`.
    pub fn version(&self, version: Version) -> String {
        let Version { clock, node, incarnation } = version;
        let node = self.of(node);
        if incarnation == Incarnation(1) {
            format!("{clock}.{node}")
        } else {
            format!("{clock}.{node}/{}", incarnation.0)
        }
    }

    /// Formats an entry with its version, as `value@5.n1` or `deleted@5.n1`.
    pub fn entry(&self, entry: &Entry) -> String {
        let held = entry.value.as_ref().map_or("deleted".to_owned(), value);
        format!("{held}@{}", self.version(entry.version))
    }

    /// Describes an input of a node.
    pub fn input(&self, input: &common::node::Input) -> String {
        match input {
            Input::Start => "start".to_owned(),
            Input::Tick => "tick".to_owned(),
            Input::PeerUp(hello) => format!("{} is connected", self.of(hello.node)),
            Input::Receiving(peer) => format!("{} is still sending", self.of(*peer)),
            Input::Knocked(peer) => format!("{} has dialled again", self.of(*peer)),
            Input::PeerDown(peer) => format!("{} is not connected", self.of(*peer)),
            Input::Message { from, message } => {
                format!("from {}: {}", self.of(*from), self.message(message))
            }
            Input::Request { call, .. } => request(&call.request),
            Input::Abandoned(id) => format!("nobody waits for {}.{}", id.connection, id.sequence),
            Input::Stop => "stop".to_owned(),
            Input::AnnounceStop => "about to stop".to_owned(),
            Input::OwnAddress(address) => format!("has moved to {address}"),
            Input::SnapshotProgress { to, bytes } => format!("{} has {bytes} bytes", self.of(*to)),
            Input::Enrol(request) => format!("the agent {} asks to be enrolled", request.name),
            Input::AgentLink { index, is_up } => format!("agent {index} is connected: {is_up}"),
            Input::PortClosed(member) => format!("the port of {} is closed", self.of(*member)),
            Input::KeepChangesAfter(revision) => format!("backups have reached {revision:?}"),
            Input::LastBackup(last) => format!("the last backup was {} ms ago", last.age_ms),
            Input::Retire => "retire".to_owned(),
            Input::Durable(_) => "the sync has ended".to_owned(),
            Input::Disk(free_space) => format!("free space on the disk: {free_space:?}"),
            Input::SnapshotWritten(index) => format!("snapshot {index} is written"),
            Input::SnapshotLacking(kind) => format!("no space for a snapshot of {kind:?}"),
            Input::CausalWritten(position) => format!("causal snapshot {position} is written"),
            Input::SnapshotReceived(Snapshot::Causal(_)) => "a snapshot of causal mode".to_owned(),
            Input::SnapshotReceived(Snapshot::Raft(snapshot)) => {
                format!("snapshot {} has come", raft::id(snapshot.last))
            }
            Input::SnapshotSent { to, index: Some(index) } => {
                format!("snapshot {index} has arrived at {}", self.of(*to))
            }
            Input::SnapshotSent { to, index: None } => {
                format!("no snapshot has arrived at {}", self.of(*to))
            }
            Input::Writable { connection } => {
                format!("client {connection} has read what it was told")
            }
            Input::Wall(unix_ms) => format!("the wall clock is {unix_ms}"),
            Input::Newcomer(hello, ticket) => {
                format!("{} wants to join: {ticket:?}", self.of(hello.node))
            }
            Input::Forming(step) => format!("takes the step {step:?}"),
            Input::KeyMade(key) => format!("has the new key {key}"),
            Input::Reception(Reception::Welcome(welcome)) => {
                format!("welcome by {}", welcome.host.name)
            }
            Input::Reception(Reception::Wait) => "told to wait".to_owned(),
            Input::Reception(Reception::Removed) => "told that it was removed".to_owned(),
            Input::Reception(Reception::Refused(refusal)) => {
                format!("not taken in: {}", refusal.reason)
            }
            Input::Removed => "removed, says a member".to_owned(),
            Input::Verified { node, outcome } => {
                format!("{} answers at its address: {}", self.of(*node), outcome.is_ok())
            }
        }
    }

    /// Describes a message between nodes.
    pub fn message(&self, message: &Message) -> String {
        let message = match message {
            Message::Broadcast(message) => message,
            Message::Raft(message) => return raft::message(message),
            Message::Causal(message) => return self.causal_message(message),
            Message::Notice(notice) => return format!("{notice:?}"),
            Message::Probe(probe) => return self.probe(probe),
        };
        match message {
            message::Message::Write { number, write } => {
                format!("Write #{number} {}", self.write(write))
            }
            message::Message::Heartbeat(beat) | message::Message::Compare(beat, _) => {
                let Heartbeat { number, clock, ready, doubt, .. } = beat;
                let ready = match (*ready, doubt) {
                    (false, _) => "not ready",
                    (true, None) => "ready",
                    (true, Some(_)) => "ready in doubt",
                };
                format!("Heartbeat #{number}, clock {clock}, {ready}")
            }
            message::Message::Members(members) => {
                let names: Vec<_> = members.iter().map(|m| m.name.as_str()).collect();
                format!("Members {}", names.join(" "))
            }
            message::Message::SyncRequest { session, chunk, .. } => {
                format!("SyncRequest {session}.{chunk}")
            }
            message::Message::SyncChunk(chunk) => self.chunk(chunk),
            message::Message::Repair(message) => repair::message(message),
            message::Message::RotateKey => "RotateKey".to_owned(),
            message::Message::Version(version) => format!("Version {version}"),
            message::Message::SyncRefused { session } => format!("SyncRefused {session}"),
        }
    }

    fn probe(&self, probe: &Probe) -> String {
        let Probe { number, answers, is_deaf, rumors, .. } = probe;
        let rumors = rumors.iter().map(|rumor| match rumor {
            Rumor::Overdue { node, .. } => format!(", {} is overdue", self.of(*node)),
            Rumor::Silent(node) => format!(", {} is silent", self.of(*node)),
            Rumor::MissedBy(node) => format!(", missed by {}", self.of(*node)),
        });
        let deaf = if *is_deaf { ", hears nothing" } else { "" };
        format!("Probe #{number}, answers #{answers}{deaf}{}", rumors.collect::<String>())
    }

    fn chunk(&self, chunk: &SyncChunk) -> String {
        let SyncChunk { session, chunk: number, heard, entries, done, .. } = chunk;
        let mut text = format!("SyncChunk {session}.{number}");
        let keys = entries.len();
        match entries.as_slice() {
            [] => text.push_str(" empty"),
            few if keys <= 4 => {
                for w in few {
                    text = format!("{text} {}", self.write(w));
                }
            }
            _ => write!(text, " of {keys} keys").expect("a string takes all"),
        }
        for (node, heard) in heard {
            write!(text, ", heard {}#{}", self.of(*node), heard.number).expect("as above");
        }
        text + if *done { ", done" } else { "" }
    }

    fn write(&self, write: &Write) -> String {
        format!("{}={}", write.key, self.entry(&write.entry))
    }

    /// Describes an event that a node has reported.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the rest is Raft's")]
    pub fn event(&self, event: &Event) -> String {
        match event {
            Event::Start { incarnation } => format!("Start {}", incarnation.0),
            Event::Link { peer, incarnation, .. } => {
                format!("Link {}, start {}", self.of(*peer), incarnation.0)
            }
            Event::Unlink { peer, reason } => format!("Unlink {}: {reason}", self.of(*peer)),
            Event::Write { number, key, version, deleted } => {
                let what = if *deleted { "delete" } else { "put" };
                format!("Write #{number} {what} {key}@{}", self.version(*version))
            }
            Event::Deliver { from, number, key, version, won } => {
                let won = if *won { "won" } else { "lost" };
                let version = self.version(*version);
                format!("Deliver {}#{number} {key}@{version} {won}", self.of(*from))
            }
            Event::Miss { from, writes } => format!("Miss {writes} of {}", self.of(*from)),
            Event::ImplausibleWallClock { unix_us } => format!("ImplausibleWallClock {unix_us}"),
            Event::RequestSync { donor, session, chunk } => {
                format!("RequestSync {session}.{chunk} of {}", self.of(*donor))
            }
            Event::ServeSync { to, session, entries, done, .. } => {
                let done = if *done { ", done" } else { "" };
                format!("ServeSync {session} to {}: {entries} keys{done}", self.of(*to))
            }
            Event::MergeChunk { donor, session, entries, won, done } => {
                let done = if *done { ", done" } else { "" };
                let donor = self.of(*donor);
                format!("MergeChunk {session} of {donor}: {won} of {entries} keys new{done}")
            }
            Event::DonorBehind { donor } => format!("DonorBehind {}", self.of(*donor)),
            Event::BecomeReady { how, keys } => format!("BecomeReady {how:?}, {keys} keys"),
            Event::Repair { changed } => format!("Repair, {changed} changed"),
            Event::Member { id, name, .. } => format!("Member {name} is {id}"),
            Event::NameTaken { id, name } => format!("NameTaken {name} by {id}"),
            Event::Broadcast(event) => format!("{event:?}"),
            event => self.raft_event(event),
        }
    }

    /// Describes an answer to a client.
    pub fn answer(&self, answer: &Answer) -> String {
        match answer {
            Answer::Reply(_, Ok(reply)) => self.reply(reply),
            Answer::Reply(_, Err(failure)) => format!("{}: {failure}", failure.code),
            Answer::Watch(line) => watch_line(line),
        }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the others are short")]
    fn reply(&self, reply: &Reply) -> String {
        match reply {
            Reply::Put(put) => {
                let how = done(put.sent_to, put.duplicate);
                format!("ok, revision {}{how}", put.revision)
            }
            Reply::Get(get) => got(get),
            Reply::Delete(delete) => {
                let how = done(delete.written.sent_to, delete.written.duplicate);
                format!("{} deleted{how}", delete.deleted)
            }
            Reply::List(List { items, count, .. }) => {
                let keys: Vec<_> = items.iter().map(|item| item.key.as_str()).collect();
                format!("{count} keys: {}", keys.join(" "))
            }
            Reply::Count(count) => format!("ok, at {}", count.value),
            Reply::Conflicts(conflicts) => format!("{} conflicts", conflicts.items.len()),
            Reply::Watch(begun) => format!("watching from {}", begun.from),
            Reply::Cancel(done) => format!("cancelled: {}", done.cancelled),
            Reply::Status(status) => {
                let ready = status.ready;
                let keys = status.keys;
                let mut text =
                    format!("ready: {ready}, {keys} keys, {} deleted", status.tombstones);
                for peer in &status.peers {
                    let name = &peer.name;
                    let state = peer.state.as_str();
                    write!(text, "; {name} {state}, lag {}", peer.lag).expect("as above");
                }
                text
            }
            Reply::MemberList(all) => {
                let names: Vec<_> = all.members.iter().map(|m| m.member.name.as_str()).collect();
                format!("members {}", names.join(" "))
            }
            Reply::Wait(waited) => format!("{} is so", waited.became),
            Reply::Check(check) => format!("{}: {}", check.ok, check.reason),
            Reply::Sync(done) => {
                let from: Vec<_> = done.from.iter().map(NodeName::as_str).collect();
                format!("{} changed, from {}", done.changed, from.join(" "))
            }
            Reply::Hello(hello) => format!("hello of {}", hello.node),
            Reply::Fault(_) => "faults".to_owned(),
            Reply::Trace(told) => format!("{} events", told.events.len()),
            Reply::MemberChanged(told) => told.summary.clone(),
            Reply::Settings(told) => format!("version {}, changed: {}", told.version, told.changed),
            Reply::Transferred(told) => format!("{} leads", told.leader),
            Reply::Modes(told) => {
                let rows = told.modes.iter();
                let rows = rows.map(|row| format!("{:?} {}", row.prefix, row.mode.as_str()));
                format!("modes {}", rows.collect::<Vec<_>>().join(", "))
            }
            Reply::Explain(told) => told.verdict.clone(),
            other => format!("{other:?}"),
        }
    }
}

/// How a write was done.
fn done(sent_to: Option<usize>, is_duplicate: bool) -> String {
    let sent = sent_to.map_or(String::new(), |peers| format!(", sent to {peers}"));
    sent + if is_duplicate { ", executed before" } else { "" }
}

fn got(get: &Get) -> String {
    let Some(item) = &get.item else {
        return "not found".to_owned();
    };
    let joined = distdb_protocol::ops::bytes::join(item.value.clone(), item.value_b64.clone());
    let held = joined.ok().flatten().as_ref().map_or("nothing".to_owned(), value);
    format!("{held}, revision {}", item.mod_revision)
}

fn watch_line(line: &WatchLine) -> String {
    match line {
        WatchLine::Events { events, .. } => {
            let texts = events.iter().map(|event| {
                let joined =
                    distdb_protocol::ops::bytes::join(event.value.clone(), event.value_b64.clone());
                let held = joined.ok().flatten().as_ref().map_or(String::new(), value);
                format!("{} {} {held}", event.kind.as_str(), event.key).trim_end().to_owned()
            });
            format!("event: {}", texts.collect::<Vec<_>>().join(", "))
        }
        WatchLine::Progress { progress, .. } => format!("progress: {progress}"),
        WatchLine::End { .. } => "the watch ends".to_owned(),
    }
}

/// What is asked, of which keys, with which value.
fn request(request: &Request) -> String {
    let keys: Vec<_> = request.selections().iter().map(selected).collect();
    if keys.is_empty() {
        return format!("{request:?}");
    }
    let held = request.value().map_or(String::new(), |held| format!(" {}", value(held)));
    format!("{} {}{held}", request.name(), keys.join(" "))
}

fn selected(selection: &Selection) -> String {
    match selection {
        Selection::Key(key) => key.to_string(),
        Selection::Prefix(prefix) => format!("{prefix}*"),
    }
}

/// The beginning of a value.
pub(crate) fn value(value: &Value) -> String {
    let bytes = value.as_bytes();
    let shown = String::from_utf8_lossy(&bytes[..bytes.len().min(VALUE_BYTES_SHOWN)]);
    if bytes.len() > VALUE_BYTES_SHOWN {
        return format!("{}...", shown.trim_end_matches('.'));
    }
    shown.into_owned()
}
