//! Simulated clients that watch keys through the client library, `distdb_protocol::client::watch`.
//! The simulator drives the library, and sometimes closes its connection.
//! [`crate::check::raft::watches`] checks the events that the clients receive.

use std::time::Duration;

use common::step::{Answer, Input, RequestId};
use distdb_protocol::client::watch::{Changes, Event, Watches};
use distdb_protocol::client::{Error, ErrorKind, Machine, Output};
use distdb_protocol::ops::admin::Watch;
use distdb_protocol::ops::keys::Selection;
use distdb_protocol::ops::range_watch::WatchRange;
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::ops::span::Span;
use distdb_protocol::ops::watching::Events;
use distdb_protocol::time::Time;

use super::raft_clients::{line_of, policy};
use super::world::{ScheduledEvent, World};
use crate::check::raft::watches::WatchSegment;

/// What they follow.
const PREFIXES: [&str; 4] = ["", "r/", "e/", "t/"];

/// The prefixes that are followed with `watch_range`.
const RANGES: [&str; 2] = ["r/", "t/"];

/// About how often one looks after its watch.
const LOOK_PERIOD: Duration = Duration::from_millis(300);

/// All of them.
#[derive(Debug, Default)]
pub(super) struct WatchClients {
    all: [WatchClient; PREFIXES.len()],
}

#[derive(Debug, Default)]
struct WatchClient {
    prefix: &'static str,
    segments: Vec<WatchSegment>,
    server: Option<WatchTarget>,
    /// `None` if it is to begin anew, at whatever revision a node is.
    watches: Option<Watches>,
    /// Whether these have a stretch.
    has_begun: bool,
}

/// Where it follows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct WatchTarget {
    machine: usize,
    life: u64,
    id: RequestId,
}

impl WatchClients {
    pub(super) fn on_crash(&mut self, now: Time, machine: usize) {
        for follower in &mut self.all {
            if follower.server.is_some_and(|server| server.machine == machine) {
                follower.cut_off(now);
            }
        }
    }

    /// What they were told.
    pub(super) fn segments(&self) -> impl Iterator<Item = &WatchSegment> {
        self.all.iter().flat_map(|follower| &follower.segments)
    }
}

impl WatchClient {
    fn leave(&mut self) {
        self.server = None;
        if let Some(segment) = self.segments.last_mut() {
            segment.leave();
        }
    }

    fn cut_off(&mut self, now: Time) {
        let closed = Error::new(ErrorKind::Disconnected, "the connection is closed");
        self.step(|watches| watches.on_error(now, closed));
    }

    /// Gives the watch an input, and carries out what it wants. Returns the call to send, if any.
    fn step(&mut self, input: impl FnOnce(&mut Watches) -> Result<(), Error>) -> Option<Call> {
        let mut watches = self.watches.take()?;
        let outcome = input(&mut watches);
        let mut call = None;
        while let Some(output) = watches.output() {
            match output {
                Output::Send(sent, _) => call = Some(*sent),
                Output::Disconnect => self.leave(),
                Output::Event(event) => self.hear(event),
            }
        }
        match outcome {
            Ok(()) => self.watches = Some(watches),
            Err(error) => {
                let segment = self.segments.last_mut().filter(|_| self.has_begun);
                if let Some((segment, at)) = segment.zip(error.compact_revision()) {
                    segment.refuse(at);
                }
                self.has_begun = false;
                self.leave();
            }
        }
        call
    }

    fn hear(&mut self, event: Event) {
        if let Event::Begun(_, begun) = &event
            && !std::mem::replace(&mut self.has_begun, true)
        {
            self.segments.push(WatchSegment::new(self.prefix, begun.from));
        }
        let Some(segment) = self.segments.last_mut() else { return };
        match event {
            Event::Begun(..) => segment.is_live = true,
            Event::Changes(_, Changes { events, mode: None, .. }) => {
                let revision = events.first().expect("a line has a change").revision;
                segment.hear(revision, &Events::new(events), false);
            }
            Event::Progress(_, revision) => segment.reach(revision + 1),
            Event::Changes(..) | Event::Behind(..) | Event::Interrupted(_) => {}
            Event::Omitted(..) | Event::Silent | Event::Responding => {}
        }
    }
}

impl World {
    pub(super) fn plan_followers(&mut self) {
        for (follower, prefix) in PREFIXES.into_iter().enumerate() {
            self.followers.all[follower].prefix = prefix;
            self.plan_look(follower);
        }
    }

    fn plan_look(&mut self, follower: usize) {
        let at = self.now + self.dice.about(LOOK_PERIOD);
        self.event_queue.put(at, ScheduledEvent::Follow(follower));
    }

    /// A follower that follows nowhere begins somewhere; another one goes elsewhere now and then.
    pub(super) fn look_after_watch(&mut self, follower: usize) {
        self.plan_look(follower);
        let now = self.now;
        let before = self.followers.all[follower].server;
        let is_cut_off = before.is_some() && self.is_chaos && self.dice.chance(0.3);
        let state = &mut self.followers.all[follower];
        state.watches.get_or_insert_with(|| begin(now, PREFIXES[follower]));
        if is_cut_off {
            state.cut_off(now);
        }
        let call = state.step(|watches| watches.on_idle(now));
        if let Some(server) = before.filter(|_| state.server.is_none()) {
            self.give(server.machine, Input::Abandoned(server.id));
        }
        let Some(call) = call else { return };
        let index = self.draw_machine();
        let machine = &self.machines[index];
        if !machine.is_up() || !machine.has_begun() {
            return self.followers.all[follower].cut_off(now);
        }
        let life = machine.life;
        let id = self.callers.connect();
        self.followers.all[follower].server = Some(WatchTarget { machine: index, life, id });
        self.give(index, Input::Request { id, call: call.into() });
    }

    /// Tells whether an answer is for one that follows.
    pub(super) fn follow(&mut self, index: usize, id: RequestId, answer: &Answer) -> bool {
        let server = Some(WatchTarget { machine: index, life: self.machines[index].life, id });
        let found = self.followers.all.iter().position(|follower| follower.server == server);
        let Some(follower) = found else { return false };
        let now = self.now;
        let line = line_of(None, answer);
        self.followers.all[follower].step(|watches| watches.on_line(now, &line));
        true
    }
}

fn begin(now: Time, prefix: &str) -> Watches {
    let previous = true;
    let progress = Some(Duration::from_millis(100));
    let request = if RANGES.contains(&prefix) {
        let mut watch = WatchRange::new(Span::prefix(prefix));
        watch.previous = previous;
        watch.progress = progress;
        Request::WatchRange(watch)
    } else {
        let selection = Selection::Prefix(prefix.to_owned());
        Request::Watch(Watch { previous, progress, ..Watch::new(selection) })
    };
    Watches::new(now, vec![request], policy(prefix.len() as u64))
}
