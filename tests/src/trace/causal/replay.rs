//! Reconstructs the nodes' states from a causal trace, and produces the specification's steps.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use super::super::Behaviour;
use super::disk::Disk;
use super::events::{
    CausalTraceEvent, CausalTraceLine, Dot, TracedState, VersionsByKey, WriteDetails, WriteSource,
};
use super::names::Names;

/// A clock, by the ids of nodes.
pub(super) type Clock = BTreeMap<String, u64>;

/// A node.
#[derive(Debug, Default)]
pub(super) struct Replica {
    pub(super) clock: Clock,
    pub(super) disk: Disk,
    /// The step of its last read or answer.
    shown: Value,
    /// Of each writer, the last that its log does not keep.
    pub(super) bases: Clock,
    /// The clock of the state that it takes over.
    pub(super) pull: Option<Vec<Dot>>,
}

/// A state that a donor has pinned.
#[derive(Debug)]
struct DonorPin {
    donor: String,
    to: String,
    session: u64,
    clock: Clock,
}

#[derive(Debug, Default)]
pub(super) struct CausalTraceReplay {
    pub(super) names: Names,
    pub(super) replicas: BTreeMap<String, Replica>,
    /// The node that each machine had last.
    pub(super) machines: BTreeMap<String, String>,
    /// The tag of each write.
    tags: Vec<usize>,
    /// The index of each, from 1 on.
    pub(super) indexes: BTreeMap<Dot, usize>,
    pins: Vec<DonorPin>,
    /// The least that any client has waited for.
    copies: BTreeMap<Dot, u64>,
    pub(super) steps: Vec<Value>,
    /// Whether the nodes wait for their disks.
    pub(super) is_blocking: bool,
    lc: u64,
}

/// The steps of these events.
pub(super) fn replay(entries: &[CausalTraceLine]) -> Result<Behaviour, String> {
    let mut replay = CausalTraceReplay::default();
    replay.look_ahead(entries)?;
    for entry in entries {
        replay.lc = entry.lc;
        replay.take(entry)?;
    }
    let mut header = Map::new();
    header.insert("nodes".to_owned(), replay.names.nodes());
    header.insert("keys".to_owned(), replay.names.keys());
    Ok(Behaviour { header, steps: replay.steps })
}

pub(super) fn clock_of(dots: &[Dot]) -> Clock {
    dots.iter().map(|dot| (dot.node.clone(), dot.counter)).collect()
}

pub(super) fn has(clock: &Clock, dot: &Dot) -> bool {
    clock.get(&dot.node).is_some_and(|counter| dot.counter <= *counter)
}

fn advance(clock: &mut Clock, dot: &Dot) {
    let entry = clock.entry(dot.node.clone()).or_default();
    *entry = (*entry).max(dot.counter);
}

impl CausalTraceReplay {
    /// Who has founded the cluster, and for how many copies clients wait.
    fn look_ahead(&mut self, entries: &[CausalTraceLine]) -> Result<(), String> {
        self.is_blocking =
            !entries.iter().any(|entry| matches!(entry.event, CausalTraceEvent::SaveRecord { .. }));
        let is_founder = |entry: &&CausalTraceLine| matches!(&entry.event, CausalTraceEvent::Recover(shown) if shown.ready);
        let founder = entries.iter().find(is_founder).ok_or("nobody has founded a cluster")?;
        self.names.node(&founder.id);
        for entry in entries {
            if let CausalTraceEvent::Answer { dot, needed, .. } = &entry.event {
                let least = self.copies.entry(dot.clone()).or_insert(*needed);
                *least = (*needed).min(*least);
            }
        }
        Ok(())
    }

    /// A donor that has restarted may have pinned several states for a session.
    fn pin(&self, donor: &str, to: &str, session: u64, clock: &Clock) -> usize {
        let is_it = |pin: &DonorPin| {
            (&*pin.donor, &*pin.to, pin.session, &pin.clock) == (donor, to, session, clock)
        };
        self.pins.iter().rposition(is_it).map_or(0, |index| index + 1)
    }

    fn take(&mut self, entry: &CausalTraceLine) -> Result<(), String> {
        let id = entry.id.as_str();
        if let CausalTraceEvent::Recover(shown) = &entry.event {
            self.recover(&entry.machine, id, shown);
            return Ok(());
        }
        if !self.replicas.contains_key(id) {
            return Err(format!("{id} has not begun: {entry:?}"));
        }
        match &entry.event {
            CausalTraceEvent::Originate { dot, key, replaces, made } => {
                self.write(id, dot, key, replaces, made);
            }
            CausalTraceEvent::ApplyWrite { dot, key, deleted, way } => {
                self.apply(id, dot, (key, *deleted), way);
            }
            CausalTraceEvent::Hold { dot, from } => {
                let from = self.names.node(from);
                let i = self.index(dot);
                self.step(id, "Hold", json!({"from": from, "i": i}));
            }
            CausalTraceEvent::HandleAck { peer, clock } => {
                let peer = self.names.node(peer);
                let clock = self.names.clock(clock);
                self.step(id, "HandleAck", json!({"peer": peer, "clock": clock}));
            }
            CausalTraceEvent::Collect { behind } => self.forget(id, "Collect", behind),
            CausalTraceEvent::Trim { behind } => self.forget(id, "Trim", behind),
            CausalTraceEvent::SaveRecord { position } => self.save(id, *position),
            CausalTraceEvent::Sync { position } => return self.end_save(id, *position),
            CausalTraceEvent::Unsynced => self.of(id).disk.is_behind = true,
            CausalTraceEvent::CausalState(shown) => self.show(id, shown),
            CausalTraceEvent::ServeWithoutDonor => self.step(id, "Found", json!({})),
            CausalTraceEvent::GiveState { .. }
            | CausalTraceEvent::StageState { .. }
            | CausalTraceEvent::MergeStateChunk { .. }
            | CausalTraceEvent::EndStateSync {}
            | CausalTraceEvent::AbandonStateSync {} => self.take_transfer(id, &entry.event),
            CausalTraceEvent::SessionRead { .. }
            | CausalTraceEvent::ReadDurable { .. }
            | CausalTraceEvent::Answer { .. }
            | CausalTraceEvent::AnswerDurable { .. }
            | CausalTraceEvent::CausalMembers { .. } => {
                return self.take_of_clients(id, &entry.event);
            }
            CausalTraceEvent::Recover(_) | CausalTraceEvent::Other => {}
        }
        Ok(())
    }

    /// What clients are told, and who counts for that.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the others are no clients' matter")]
    fn take_of_clients(&mut self, id: &str, event: &CausalTraceEvent) -> Result<(), String> {
        match event {
            CausalTraceEvent::SessionRead { key, context, dots } => {
                let k = self.names.key(key);
                let versions = self.indexes_of(dots);
                let context = self.names.context(context.as_deref())?;
                let read = json!({"k": k, "context": context, "versions": versions});
                self.of(id).shown = read.clone();
                self.step(id, "SessionRead", read);
            }
            CausalTraceEvent::ReadDurable { clock } => self.show_durable(id, "ReadDurable", clock),
            CausalTraceEvent::AnswerDurable { clock } => {
                self.show_durable(id, "AnswerDurable", clock);
            }
            CausalTraceEvent::Answer { dot, needed, holders } => {
                let holders: Vec<_> = holders.iter().map(|id| self.names.node(id)).collect();
                let i = self.index(dot);
                let answer = json!({"i": i, "needed": needed, "holders": holders});
                self.of(id).shown = answer.clone();
                self.answer(id, dot, answer);
            }
            CausalTraceEvent::CausalMembers { members } => {
                let members: Vec<_> = members.iter().map(|id| self.names.node(id)).collect();
                self.step(id, "Members", json!({"members": members}));
            }
            _ => {}
        }
        Ok(())
    }

    /// The last read or answer leaves at once, with this clock.
    fn show_durable(&mut self, id: &str, ev: &str, clock: &[Dot]) {
        let mut step = self.of(id).shown.take();
        step["clock"] = self.names.clock(clock);
        self.step(id, ev, step);
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the others are of no transfer")]
    fn take_transfer(&mut self, id: &str, event: &CausalTraceEvent) {
        match event {
            CausalTraceEvent::GiveState { to, session } => {
                let clock = self.of(id).clock.clone();
                let donor = id.to_owned();
                let to = to.clone();
                let name = self.names.node(&to);
                self.pins.push(DonorPin { donor, to, session: *session, clock });
                self.step(id, "Pin", json!({"to": name}));
            }
            CausalTraceEvent::StageState { donor, session, clock, lamport } => {
                let pin = self.pin(donor, id, *session, &clock_of(clock));
                self.begin_sync(id, donor, pin, (clock, *lamport));
            }
            CausalTraceEvent::MergeStateChunk { changed } => self.merge(id, changed),
            CausalTraceEvent::EndStateSync {} => self.end_sync(id),
            CausalTraceEvent::AbandonStateSync {} if self.of(id).pull.take().is_some() => {
                self.step(id, "Abandon", json!({}));
            }
            _ => {}
        }
    }

    pub(super) fn of(&mut self, id: &str) -> &mut Replica {
        self.replicas.entry(id.to_owned()).or_default()
    }

    /// Adds a step of a node.
    pub(super) fn step(&mut self, id: &str, ev: &str, fields: Value) {
        let mut step = Map::new();
        step.insert("ev".to_owned(), ev.into());
        step.insert("n".to_owned(), self.names.node(id).into());
        step.insert("lc".to_owned(), self.lc.into());
        if let Value::Object(fields) = fields {
            step.extend(fields);
        }
        self.steps.push(Value::Object(step));
    }

    /// The index of a write among all.
    pub(super) fn index(&self, dot: &Dot) -> usize {
        self.indexes.get(dot).copied().unwrap_or(0)
    }

    pub(super) fn indexes_of(&self, dots: &[Dot]) -> Vec<usize> {
        dots.iter().map(|dot| self.index(dot)).collect()
    }

    fn write(&mut self, id: &str, dot: &Dot, key: &str, replaces: &[Dot], made: &WriteDetails) {
        let WriteDetails { past, lamport, deleted, basis, context, tag } = made;
        let replaces = self.indexes_of(replaces);
        let key = self.names.key(key);
        let tag = self.names.tag(tag.as_deref());
        self.tags.push(tag);
        self.indexes.insert(dot.clone(), self.tags.len());
        let copies = self.copies.get(dot).copied().unwrap_or(1);
        let context = self.names.context(context.as_deref()).unwrap_or_default();
        let past = self.names.clock(past);
        advance(&mut self.of(id).clock, dot);
        let step = json!({
            "k": key, "deletes": deleted, "copies": copies, "replaces": replaces, "by": basis,
            "context": context, "past": past, "counter": dot.counter, "lamport": lamport,
            "tag": tag,
        });
        self.step(id, "Write", step);
    }

    fn apply(&mut self, id: &str, dot: &Dot, (key, deleted): (&str, bool), way: &WriteSource) {
        let (ev, from) = match way {
            WriteSource::Own => return, // That is part of the Write.
            WriteSource::From(from) => ("Deliver", Some(self.names.node(from))),
            WriteSource::Waited => ("DeliverWaiting", None),
        };
        let k = self.names.key(key);
        let i = self.index(dot);
        let tag = i.checked_sub(1).map_or(0, |index| self.tags[index]);
        advance(&mut self.of(id).clock, dot);
        let mut step = json!({"i": i, "k": k, "deletes": deleted, "tag": tag});
        if let Some(from) = from {
            step["from"] = from.into();
        }
        self.step(id, ev, step);
    }

    /// The log keeps what is behind these.
    fn forget(&mut self, id: &str, ev: &str, behind: &[Dot]) {
        let before = self.of(id).bases.clone();
        let after = clock_of(behind);
        let is_gone = |dot: &&Dot| has(&after, dot) && !has(&before, dot);
        let done: Vec<usize> =
            self.indexes.iter().filter(|(dot, _)| is_gone(dot)).map(index).collect();
        self.of(id).bases = after;
        self.step(id, ev, json!({"done": done}));
    }

    /// What a log with these bases has of a clock.
    pub(super) fn log(&self, clock: &[Dot], behind: &[Dot]) -> Vec<usize> {
        let clock = clock_of(clock);
        let behind = clock_of(behind);
        let is_kept = |dot: &&Dot| has(&clock, dot) && !has(&behind, dot);
        self.indexes.iter().filter(|(dot, _)| is_kept(dot)).map(index).collect()
    }

    fn show(&mut self, id: &str, shown: &TracedState) {
        let clock = self.names.clock(&shown.clock);
        let held: Vec<Value> = shown
            .held
            .iter()
            .map(|(key, dots)| json!([self.names.key(key), self.indexes_of(dots)]))
            .collect();
        let step = json!({
            "clock": clock, "lamport": shown.lamport, "ready": shown.ready,
            "log": self.log(&shown.clock, &shown.behind),
            "waiting": self.indexes_of(&shown.waiting), "keys": shown.keys, "held": held,
            "unsynced": std::mem::take(&mut self.of(id).disk.is_behind),
        });
        self.step(id, "State", step);
    }

    fn begin_sync(&mut self, id: &str, donor: &str, pin: usize, (clock, lamport): (&[Dot], u64)) {
        self.of(id).pull = Some(clock.to_vec());
        let donor = self.names.node(donor);
        let clock = self.names.clock(clock);
        let step = json!({"donor": donor, "pin": pin, "clock": clock, "lamport": lamport});
        self.step(id, "BeginSync", step);
    }

    fn merge(&mut self, id: &str, changed: &VersionsByKey) {
        for (key, dots) in changed {
            let k = self.names.key(key);
            let versions = self.indexes_of(dots);
            self.step(id, "MergeChunk", json!({"k": k, "versions": versions}));
        }
    }

    fn end_sync(&mut self, id: &str) {
        let replica = self.of(id);
        let Some(pull) = replica.pull.take() else { return };
        let news: Vec<Dot> = pull.into_iter().filter(|dot| !has(&replica.clock, dot)).collect();
        for dot in &news {
            advance(&mut replica.clock, dot);
            replica.bases.insert(dot.node.clone(), dot.counter);
        }
        let writers: Vec<_> = news.iter().map(|dot| self.names.node(&dot.node)).collect();
        self.step(id, "MergeRest", json!({}));
        self.step(id, "EndSync", json!({}));
        self.step(id, "Restart", json!({"writers": writers}));
    }
}

fn index((_, index): (&Dot, &usize)) -> usize {
    *index
}
