//! Simulated clients that watch as an etcd gateway does. They add and cancel watches on an open
//! connection, request `progress`, and sometimes stop reading. `check::raft::streams` checks the
//! answers.
//!
//! These clients use their own random generator, and add their requests to rounds of the event loop
//! that happen anyway. So they do not change the faults of a seed.

use std::collections::BTreeMap;

use common::node::{Input, Node};
use common::step::{Answer, RequestId};
use distdb_protocol::key::Key;
use distdb_protocol::ops::Id;
use distdb_protocol::ops::admin::{Cancel, Watch};
use distdb_protocol::ops::failure::ErrorCode;
use distdb_protocol::ops::range_watch::{Progress, WatchRange};
use distdb_protocol::ops::reply::Reply;
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::ops::span::Span;
use distdb_protocol::ops::watching::{EventKind, EventKinds, WatchLine};
use distdb_store::kv::state::State;

use super::dice::Dice;
use super::statistics::Statistics;
use crate::host::Host;

/// Each node has both. No other client counts that far.
const CONNECTIONS: [u64; 2] = [0x6a7e << 32, (0x6a7e << 32) + 1];

/// The ids of the watches of a connection.
const NAMES: [u64; 3] = [0, 1, 2];

/// Where the other clients write. The mode of `b/` changes, and `z/` is for storms.
const FOLDERS: [&str; 9] = ["b/", "e/", "e/", "o/", "r/", "r/", "t/", "x/", "z/"];

/// The gateways of all machines.
#[derive(Debug)]
pub(super) struct Gateways {
    dice: Dice,
    /// The share of rounds in which one does something.
    activity: f64,
    requests: u64,
    /// The last watch of each machine, connection and id. It may have ended.
    watches: BTreeMap<(usize, u64, u64), RequestId>,
    /// The last span, so that watches with different options share one.
    span: Span,
}

impl Gateways {
    pub(super) fn new(seed: u64) -> Self {
        let mut dice = Dice::new(!seed);
        let activity = dice.pick(&[0.03, 0.1, 0.3]);
        Self { dice, activity, requests: 0, watches: BTreeMap::new(), span: Span::prefix("") }
    }

    /// What the gateway of a machine adds to the next round of its node.
    pub(super) fn draw_inputs(&mut self, machine: usize, host: &mut Host) -> Vec<Input> {
        let raft_mode = host.node().and_then(Node::raft_mode);
        let Some(raft_mode) = raft_mode.filter(|_| self.dice.chance(self.activity)) else {
            return Vec::new();
        };
        let connection = self.dice.pick(&CONNECTIONS);
        let mut inputs = Vec::new();
        if self.dice.chance(0.4) {
            let name = self.dice.pick(&NAMES);
            if let Some(old) = self.watches.remove(&(machine, connection, name)) {
                let cancel = Request::Cancel(Cancel::new(Id::Unsigned(name)));
                inputs.push(if self.dice.chance(0.8) {
                    self.ask(connection, None, cancel).1
                } else {
                    Input::Abandoned(old)
                });
            }
            let watch = self.draw_watch(raft_mode.state());
            let (id, input) = self.ask(connection, Some(name), watch);
            self.watches.insert((machine, connection, name), id);
            inputs.push(input);
        }
        if self.dice.chance(0.7) {
            let progress = self.draw_progress();
            inputs.push(self.ask(connection, None, progress).1);
        }
        if self.dice.chance(0.2) {
            host.set_stalled_client(self.dice.chance(0.6).then_some(connection));
        }
        inputs
    }

    fn ask(&mut self, connection: u64, name: Option<u64>, request: Request) -> (RequestId, Input) {
        self.requests += 1;
        let id = RequestId { connection, sequence: self.requests };
        (
            id,
            Input::Request {
                id,
                call: Call { id: name.map(Id::Unsigned), ..Call::new(request) }.into(),
            },
        )
    }

    fn draw_progress(&mut self) -> Request {
        let mut progress = Progress::new();
        if self.dice.chance(0.5) {
            let names = NAMES.into_iter().filter(|_| self.dice.chance(0.5));
            progress.watches = Some(names.map(Id::Unsigned).collect());
        }
        Request::Progress(progress)
    }

    fn draw_watch(&mut self, state: &State) -> Request {
        if self.dice.chance(0.7) {
            self.span = self.draw_span();
        }
        let from = self.draw_start(state);
        let previous = self.dice.chance(0.5);
        let kinds = [EventKind::Put, EventKind::Delete, EventKind::Expire];
        let events: EventKinds = kinds.into_iter().filter(|_| self.dice.chance(0.6)).collect();
        if self.dice.chance(0.15) {
            let plain = Watch::new(self.span.cover());
            return Request::Watch(Watch { from, previous, events: Some(events), ..plain });
        }
        let mut watch = WatchRange::new(self.span.clone());
        watch.from = from;
        watch.previous = previous;
        watch.events = self.dice.chance(0.4).then_some(events);
        Request::WatchRange(watch)
    }

    /// Around the compaction revision, within history, around the present, or in the future.
    fn draw_start(&mut self, state: &State) -> Option<u64> {
        let floor = state.history.floor();
        let latest = state.revision;
        let (least, most) = match self.dice.below(5) {
            0 => return None,
            1 => (floor.saturating_sub(1), floor + 1),
            2 => (floor, latest.max(floor)),
            3 => (latest.saturating_sub(2), latest + 2),
            _ => (latest, latest + 20),
        };
        Some((least + self.dice.draw() % (most - least + 1)).max(1))
    }

    fn draw_span(&mut self) -> Span {
        let folder = self.dice.pick(&FOLDERS);
        let other = if self.dice.chance(0.6) { folder } else { self.dice.pick(&FOLDERS) };
        let mut bounds = [folder, other].map(|prefix| format!("{prefix}{}", self.dice.below(4)));
        bounds.sort();
        let [start, end] = bounds;
        match self.dice.below(10) {
            0..2 => Span::Key(Key::try_from(start.as_str()).expect("a short text")),
            2..4 => Span::prefix(folder),
            4 => Span::prefix(self.dice.pick(&["", start.as_str()])),
            5 => Span::Range { start, end: None },
            _ => Span::Range { start, end: Some(end) },
        }
    }
}

/// Counts an answer, if it is for a gateway.
pub(super) fn count(statistics: &mut Statistics, id: RequestId, answer: &Answer) {
    match answer {
        _ if !CONNECTIONS.contains(&id.connection) => {}
        Answer::Watch(WatchLine::Events { events, .. }) => {
            let of_ranges = events.complete().filter(|event| event.meta.is_some());
            statistics.range_puts += of_ranges.count() as u64;
        }
        Answer::Watch(WatchLine::End { error: Some(failure), .. }) => {
            statistics.watches_compacted += u64::from(failure.code == ErrorCode::Compacted);
        }
        Answer::Reply(_, Ok(Reply::Progressed(progress))) => {
            statistics.watches_behind += u64::from(progress.revision < progress.latest);
        }
        Answer::Reply(..) | Answer::Watch(_) => {}
    }
}
