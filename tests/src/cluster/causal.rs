//! Clients that keep a cluster in causal mode busy during faults, and the final check of their
//! writes.
//!
//! A failed write is classified by its answer: with `applied: no` it must be absent, with
//! `applied: yes` it must be present, and otherwise its outcome is unknown. A write with a request
//! id is retried at its node until the outcome is known.
//!
//! Values are unique, so each can be accounted for at the end: it is present, or was replaced by a
//! write whose client had seen it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use distdb_protocol::ops::acks::Acks;
use distdb_protocol::ops::failure::Applied;
use distdb_protocol::ops::keys::{self, Element, Incr};
use distdb_protocol::ops::reply::{self, Count, Get};
use distdb_protocol::ops::request::{Call, Request, RequestTag};
use serde::de::DeserializeOwned;

use crate::cluster::client::{Client, Outcome, key, text};
use crate::cluster::slowness::scaled;
use crate::cluster::{SetOnDrop, WAIT_TIME_MAX, eventually};
use crate::sim::dice::Dice;

/// Of each request. Causal mode waits for nobody, unless it is asked to.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Of those that ask for more acknowledgements than they may get.
const ACKS_TIMEOUT: Duration = Duration::from_millis(50);

/// How long a client leaves nodes alone of which one has failed it.
const PAUSE: Duration = Duration::from_millis(5);

/// Keys that all clients read and write.
const SHARED: usize = 5;

/// What a client knows of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WriteOutcome {
    /// The write was executed, and lasts.
    Kept,
    Unknown,
    Refused,
}

/// What clients have written.
#[derive(Debug, Default)]
pub struct Written {
    /// Of the run: part of the name of each key.
    pub(super) number: u64,
    /// Keys that are written once, with themselves as their values.
    pub(super) single: BTreeMap<String, WriteOutcome>,
    /// Of keys that are written by all: each value, and which ones its client had seen there.
    pub(super) shared: BTreeMap<String, BTreeMap<String, (WriteOutcome, BTreeSet<String>)>>,
    /// The elements of one set.
    pub(super) elements: BTreeMap<String, WriteOutcome>,
    /// What was counted, each with a tag.
    pub(super) counted: i64,
}

impl Written {
    /// How many writes were kept.
    pub fn count(&self) -> usize {
        let is_kept = |write_outcome: &&WriteOutcome| **write_outcome == WriteOutcome::Kept;
        let shared =
            self.shared.values().flat_map(BTreeMap::values).map(|(write_outcome, _)| write_outcome);
        let all = self.single.values().chain(self.elements.values()).chain(shared);
        all.filter(is_kept).count()
    }

    fn merge(&mut self, other: Self) {
        self.single.extend(other.single);
        for (key, values) in other.shared {
            self.shared.entry(key).or_default().extend(values);
        }
        self.elements.extend(other.elements);
        self.counted += other.counted;
    }
}

/// Writes that go on, for those who do harm meanwhile.
#[derive(Debug, Default)]
pub struct Progress {
    kept: AtomicU64,
    doors: Mutex<Doors>,
}

/// Which nodes are asked.
#[derive(Debug, Default)]
struct Doors {
    shut: BTreeSet<usize>,
    inside: BTreeMap<usize, usize>,
}

impl Progress {
    /// Keeps clients away from a node, and waits until none is there: what it alone has may get
    /// lost with its disk.
    pub fn shut(&self, node: usize) {
        self.doors().shut.insert(node);
        eventually("the last client has left", || {
            self.doors().inside.get(&node).is_none_or(|clients| *clients == 0)
        });
    }

    /// Lets them in again.
    pub fn open(&self, node: usize) {
        self.doors().shut.remove(&node);
    }

    fn enter(&self, node: usize) -> bool {
        let mut doors = self.doors();
        let is_open = !doors.shut.contains(&node);
        *doors.inside.entry(node).or_default() += usize::from(is_open);
        is_open
    }

    fn leave(&self, node: usize) {
        *self.doors().inside.get_mut(&node).expect("somebody has entered") -= 1;
    }

    /// A client that panics ends the test by itself; the others need not follow.
    fn doors(&self) -> MutexGuard<'_, Doors> {
        self.doors.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until so many more writes are kept.
    pub fn wait_for(&self, more: u64) {
        let count = || self.kept.load(Ordering::Relaxed);
        let aim = count() + more;
        eventually("writes go on", || count() >= aim);
    }
}

/// Clients write while `meanwhile` does harm. Runs on one cluster have different numbers.
pub fn write_during(
    sockets: &[PathBuf],
    clients: usize,
    number: u64,
    meanwhile: impl FnOnce(&Progress),
) -> Written {
    let is_over = AtomicBool::new(false);
    let progress = Progress::default();
    thread::scope(|scope| {
        let runs = (0..clients).map(|client| {
            let writer = Writer::new(sockets, number, client as u64);
            let is_over = &is_over;
            let progress = &progress;
            scope.spawn(move || writer.run(is_over, progress))
        });
        let runs: Vec<_> = runs.collect();
        let end = SetOnDrop(&is_over);
        meanwhile(&progress);
        drop(end);
        let mut written = Written { number, ..Written::default() };
        for run in runs {
            written.merge(run.join().expect("a client comes to its end"));
        }
        written
    })
}

/// One client, with a connection to each node that it has asked.
struct Writer {
    sockets: Vec<PathBuf>,
    connections: Vec<Option<Client>>,
    dice: Dice,
    name: String,
    tag: RequestTag,
    count: u64,
    number: u64,
    written: Written,
}

impl Writer {
    fn new(sockets: &[PathBuf], number: u64, client: u64) -> Self {
        let stream = number << 16 | client;
        Self {
            sockets: sockets.to_owned(),
            connections: sockets.iter().map(|_| None).collect(),
            dice: Dice::new(stream),
            name: format!("{number}.{client}"),
            tag: RequestTag { client: format!("{stream:032x}"), seq: 0 },
            count: 0,
            number,
            written: Written::default(),
        }
    }

    fn run(mut self, is_over: &AtomicBool, progress: &Progress) -> Written {
        while !is_over.load(Ordering::Relaxed) {
            self.at_any_node(progress, |writer, node| match writer.dice.below(5) {
                0 => writer.incr(node, is_over, progress),
                _ => writer.write(node),
            });
        }
        self.written
    }

    /// Makes one write at a random node, and pauses unless it is confirmed.
    fn at_any_node(
        &mut self,
        progress: &Progress,
        write: impl FnOnce(&mut Self, usize) -> Option<WriteOutcome>,
    ) {
        let node = self.dice.below(self.sockets.len());
        if !progress.enter(node) {
            return thread::park_timeout(PAUSE);
        }
        self.count += 1;
        let write_outcome = write(self, node);
        progress.leave(node);
        match write_outcome {
            Some(WriteOutcome::Kept) => _ = progress.kept.fetch_add(1, Ordering::Relaxed),
            Some(WriteOutcome::Unknown | WriteOutcome::Refused) | None => {
                thread::park_timeout(PAUSE);
            }
        }
    }

    /// One of the writes that are never repeated.
    fn write(&mut self, node: usize) -> Option<WriteOutcome> {
        match self.dice.below(4) {
            0..2 => self.write_shared(node),
            2 => self.write_single(node),
            _ => self.add(node),
        }
    }

    /// Reads a key and puts another value in the place of what it was shown.
    fn write_shared(&mut self, node: usize) -> Option<WriteOutcome> {
        let name = format!("shared/{}/{}", self.number, self.dice.below(SHARED));
        let got: Get = self.ask(node, Request::get(key(&name), None), TIMEOUT)?.ok()?.ok()?;
        let seen = values_of(&got);
        let value = format!("{}.{}", self.name, self.count);
        let context = Some(got.context.as_deref().unwrap_or_default().parse().expect("one"));
        let put = keys::Put { context, ..keys::Put::new(key(&name), text(&value)) };
        let write_outcome =
            outcome_of(&self.ask::<reply::Written>(node, Request::Put(put), TIMEOUT)?);
        self.written.shared.entry(name).or_default().insert(value, (write_outcome, seen));
        Some(write_outcome)
    }

    /// Writes a key of its own. Some want more than one node to have it.
    fn write_single(&mut self, node: usize) -> Option<WriteOutcome> {
        let name = format!("single/{}/{}.{}", self.number, self.name, self.count);
        let (acks, timeout) = match self.dice.below(4) {
            0 => (Acks::All, ACKS_TIMEOUT),
            _ => (Acks::default(), TIMEOUT),
        };
        let put = keys::Put { acks, ..keys::Put::new(key(&name), text(&name)) };
        let write_outcome =
            outcome_of(&self.ask::<reply::Written>(node, Request::Put(put), timeout)?);
        self.written.single.insert(name, write_outcome);
        Some(write_outcome)
    }

    fn add(&mut self, node: usize) -> Option<WriteOutcome> {
        let element = format!("{}.{}", self.name, self.count);
        let add = Request::Add(Element::new(key(&set(self.number)), text(&element)));
        let write_outcome = outcome_of(&self.ask::<reply::Written>(node, add, TIMEOUT)?);
        self.written.elements.insert(element, write_outcome);
        Some(write_outcome)
    }

    /// Counts, and repeats that at the same node until it is known to have been done (L2).
    fn incr(
        &mut self,
        node: usize,
        is_over: &AtomicBool,
        progress: &Progress,
    ) -> Option<WriteOutcome> {
        let delta = 1 + i64::try_from(self.dice.below(3)).expect("a small number");
        let request = Request::Incr(Incr { delta, ..Incr::new(key(&counter(self.number))) });
        self.tag.seq += 1;
        let mut was_sent = false;
        let began = Instant::now();
        loop {
            if let Some(outcome) = self.ask::<Count>(node, request.clone(), TIMEOUT) {
                was_sent = true;
                if outcome_of(&outcome) == WriteOutcome::Kept {
                    self.written.counted += delta;
                    return Some(WriteOutcome::Kept);
                }
            } else if !was_sent
                || is_over.load(Ordering::Relaxed) && began.elapsed() > scaled(WAIT_TIME_MAX)
            {
                assert!(!was_sent, "an incr was not answered for {WAIT_TIME_MAX:?}");
                return None;
            }
            thread::park_timeout(PAUSE);
            // All writers may be here, while the test waits for writes before it restarts the node.
            self.at_any_node(progress, Self::write);
        }
    }

    /// Asks a node; none where it takes no connection, and so nothing was sent.
    fn ask<R: DeserializeOwned>(
        &mut self,
        node: usize,
        request: Request,
        timeout: Duration,
    ) -> Option<io::Result<Outcome<R>>> {
        if self.connections[node].is_none() {
            self.connections[node] =
                Client::connect_with(&self.sockets[node], scaled(WAIT_TIME_MAX)).ok();
        }
        let tag = matches!(request, Request::Incr(_)).then(|| self.tag.clone());
        let call = Call { timeout: Some(scaled(timeout)), tag, ..Call::new(request) };
        let outcome = self.connections[node].as_mut()?.try_ask(&call);
        if outcome.is_err() {
            self.connections[node] = None;
        }
        Some(outcome)
    }
}

/// The set of a run.
pub(super) fn set(number: u64) -> String {
    format!("set/{number}")
}

/// The counter of a run.
pub(super) fn counter(number: u64) -> String {
    format!("count/{number}")
}

fn outcome_of<R>(outcome: &io::Result<Outcome<R>>) -> WriteOutcome {
    match outcome {
        Ok(Ok(_)) => WriteOutcome::Kept,
        Ok(Err(failure)) => match failure.applied {
            Some(Applied::Yes) => WriteOutcome::Kept,
            Some(Applied::No) => WriteOutcome::Refused,
            Some(Applied::Unknown) | None => WriteOutcome::Unknown,
        },
        Err(_) => WriteOutcome::Unknown,
    }
}

/// All that stands side by side under a key.
pub(super) fn values_of(got: &Get) -> BTreeSet<String> {
    let json = serde_json::to_value(got).expect("an answer serializes");
    let text = |value: &serde_json::Value| value["value"].as_str().map(str::to_owned);
    match json["siblings"].as_array() {
        Some(siblings) => siblings.iter().filter_map(text).collect(),
        None => text(&json).into_iter().collect(),
    }
}
