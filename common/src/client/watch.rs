//! Watches that survive the loss of their connection or their node.
//!
//! All watches of a [`Watches`] share one connection, and begin one after the other. When it fails,
//! each is resumed from the first revision that it has not completely delivered. In modes without
//! history the node sends all current keys instead, and only those that differ from what was
//! delivered are passed on.
//!
//! Spec: NoGap, Unique, Ordered and Atomic of `spec/Watch.tla`.

mod known;
mod position;

pub use position::Changes;

use std::collections::VecDeque;
use std::time::Duration;

use serde::Deserialize;
use serde::de::IgnoredAny;

use crate::client::watch::position::Position;
use crate::client::{Error, Machine, Output, Patience, Policy, decode};
use crate::key::Key;
use crate::ops::Id;
use crate::ops::admin::{Cancel, FilteredWatch};
use crate::ops::failure::{ErrorCode, Failure};
use crate::ops::keys::{Range, Read, Selection};
use crate::ops::request::{Call, Request};
use crate::ops::watching::{WatchBegun, WatchLine};
use crate::time::Time;

/// How often a quiet node should be asked to report its revision.
pub const PROGRESS: Duration = Duration::from_secs(1);

/// Silence this long means that the node hangs or, in raft mode, has no leader.
pub const SILENCE_MAX: Duration = PROGRESS.saturating_mul(3);

/// A live node accepts a connection at once. Nothing else is done meanwhile.
pub const CONNECT_MAX: Duration = Duration::from_secs(1);

/// What happens to watches. A watch is named by its position in the list of requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// A node has taken the watch, for the first time or again.
    Begun(usize, WatchBegun),
    Changes(usize, Changes),
    /// All changes up to this revision were delivered.
    Progress(usize, u64),
    /// The node is behind this revision, which another node has shown. If the cluster was restored
    /// from an older copy, its next revisions don't continue ours. [`has_reached`] finds out.
    Behind(usize, u64),
    /// The connection is lost for a transient reason; the watches will resume.
    Interrupted(Error),
    /// There was no sign of life for [`SILENCE_MAX`]: the node may be cut off, and miss changes.
    Silent,
    /// There is a sign of life again.
    Responding,
}

/// The watches of one connection. It fails if one of them can't go on.
#[derive(Debug)]
pub struct Watches {
    all: Vec<(Request, Position)>,
    policy: Policy,
    connect_max: Duration,
    phase: Phase,
    heard_at: Time,
    is_silent: bool,
    outputs: VecDeque<Output<Event>>,
}

#[derive(Debug, Clone, Copy)]
enum Phase {
    /// There is no connection until then.
    Resting(Time),
    /// This watch was asked for then; those before it have begun.
    Asked(usize, Time),
    Running,
    /// All watches were cancelled then. So many replies and last lines have yet to come.
    Cancelled(usize, Time),
}

/// What tells the lines of several watches apart.
#[derive(Deserialize)]
struct Outline {
    ok: Option<bool>,
}

impl Watches {
    /// Begins these `watch` requests. One of them should ask for [`PROGRESS`], or a quiet node
    /// counts as silent.
    pub fn new(now: Time, requests: Vec<Request>, policy: Policy) -> Self {
        let all = requests.into_iter().map(|request| (request, Position::default())).collect();
        let (phase, outputs) = (Phase::Resting(now), VecDeque::new());
        let connect_max = CONNECT_MAX;
        Self { all, policy, connect_max, phase, heard_at: now, is_silent: false, outputs }
    }

    /// Takes over one watch that has just begun on the driver's connection.
    pub fn begun(now: Time, request: Request, begun: &WatchBegun, policy: Policy) -> Self {
        let mut watches = Self { phase: Phase::Running, ..Self::new(now, vec![request], policy) };
        let position = &mut watches.all[0].1;
        position.on_begun(begun).expect("it has seen no other cluster");
        position.on_shown(begun.revision.unwrap_or(0));
        watches
    }

    /// For a driver that has nothing else to do: connecting may take the whole timeout, and silence
    /// is no reason to leave a node.
    #[must_use]
    pub fn patient(mut self) -> Self {
        (self.connect_max, self.policy.has_others) = (self.policy.timeout, false);
        self
    }

    /// The revision from which a watch would resume; `None` before it has begun.
    pub fn resume(&self, watch: usize) -> Option<u64> {
        self.all[watch].1.resume()
    }

    /// Skips the first revision of a watch up to this key, which was handled before.
    pub fn pass_over(&mut self, watch: usize, last: Key) {
        self.all[watch].1.pass_over(last);
    }

    /// Whether all watches have begun on the current connection.
    pub fn is_running(&self) -> bool {
        matches!(self.phase, Phase::Running)
    }

    /// Forgets how far the watches have come, and begins them anew `at` that time.
    pub fn start_over(&mut self, at: Time) {
        self.all.iter_mut().for_each(|(_, position)| *position = Position::default());
        let is_connected = !matches!(self.phase, Phase::Resting(_));
        self.outputs.retain(|output| matches!(output, Output::Disconnect));
        self.outputs.extend(is_connected.then_some(Output::Disconnect));
        (self.phase, self.heard_at, self.is_silent) = (Phase::Resting(at), at, false);
    }

    /// Whether all changes of raft mode up to this revision have been output.
    pub fn has_delivered(&self, revision: u64) -> bool {
        self.all.iter().all(|(_, position)| position.resume() > Some(revision))
            && !self.outputs.iter().any(|it| matches!(it, Output::Event(Event::Changes(..))))
    }

    /// Goes on after the error `compacted`, without the changes before `floor`. The driver must
    /// have closed the connection.
    pub fn skip_to(&mut self, now: Time, floor: u64) {
        for (request, position) in &mut self.all {
            let from = position.resume().or_else(|| *start_of(request)?);
            if from.is_some_and(|from| from < floor) {
                position.skip_to(floor);
            }
        }
        self.phase = Phase::Resting(now);
    }

    /// Brings [`Self::resume`] up to date at a node that reports no progress, such as one without a
    /// leader. The last line of a watch says how far it has come, so running watches are cancelled,
    /// and resumed on the same connection.
    pub fn ask_for_positions(&mut self, now: Time) {
        let count = self.all.len();
        if !self.is_running() || count == 0 {
            return;
        }
        for watch in 0..count {
            self.send(count + watch, Request::Cancel(Cancel::new(Id::Unsigned(watch as u64))));
        }
        self.phase = Phase::Cancelled(2 * count, now);
    }

    /// Counts a line that a cancellation has caused. Returns whether one was expected.
    fn on_cancelled(&mut self, now: Time) -> bool {
        let Phase::Cancelled(left, _) = self.phase else { return false };
        self.phase = Phase::Cancelled(left - 1, now);
        if left == 1 {
            self.ask(now, 0);
        }
        true
    }

    fn ask(&mut self, now: Time, watch: usize) {
        let Some((request, position)) = self.all.get(watch) else {
            self.phase = Phase::Running;
            return;
        };
        let mut request = request.clone();
        if let Some(from) = start_of(&mut request) {
            *from = position.resume().or(*from);
        }
        self.send(watch, request);
        self.phase = Phase::Asked(watch, now);
    }

    fn send(&mut self, id: usize, request: Request) {
        let call = Call { id: Some(Id::Unsigned(id as u64)), ..Call::new(request) };
        self.outputs.push_back(Output::Send(Box::new(call), self.connect_max));
    }

    fn leave(&mut self, until: Time) {
        self.outputs.push_back(Output::Disconnect);
        self.phase = Phase::Resting(until);
    }

    fn tell(&mut self, event: Event) {
        self.outputs.push_back(Output::Event(event));
    }

    fn on_begun(&mut self, now: Time, watch: usize, begun: WatchBegun) -> Result<(), Error> {
        if self.resume(watch).is_none() {
            (self.heard_at, self.is_silent) = (now, false);
        }
        self.all[watch].1.on_begun(&begun)?;
        begun.revision.into_iter().for_each(|revision| self.on_shown(watch, revision));
        self.tell(Event::Begun(watch, begun));
        self.ask(now, watch + 1);
        Ok(())
    }

    fn on_shown(&mut self, watch: usize, revision: u64) {
        if let Some(seen) = self.all[watch].1.on_shown(revision) {
            self.tell(Event::Behind(watch, seen));
        }
    }

    fn on_watch_line(&mut self, now: Time, line: WatchLine, bytes: usize) -> Result<(), Error> {
        let (WatchLine::Events { id, .. }
        | WatchLine::Progress { id, .. }
        | WatchLine::End { id, .. }) = &line;
        let watch =
            if let Some(Id::Unsigned(id)) = id { usize::try_from(*id).ok() } else { Some(0) };
        let watch = watch.filter(|it| *it < self.all.len()).ok_or_else(decode::contradictory)?;
        let position = &mut self.all[watch].1;
        match line {
            WatchLine::Events { events, revision, more, mode, .. } => {
                let changes = match mode {
                    Some(mode) => {
                        Some(position.on_unordered(events.to_vec(), (mode, more, revision), bytes))
                    }
                    None => position.on_ordered(&events, (more, revision), bytes),
                };
                changes.into_iter().for_each(|changes| self.tell(Event::Changes(watch, changes)));
            }
            WatchLine::Progress { progress, .. } => {
                position.advance(progress + 1);
                self.on_shown(watch, progress);
                self.tell(Event::Progress(watch, progress));
            }
            WatchLine::End { resume, error, .. } => {
                if position.on_end(resume, error.as_ref()) {
                    self.leave(now);
                    return Ok(());
                }
                if error.is_none() && self.on_cancelled(now) {
                    return Ok(());
                }
                let ended = || Failure::new(ErrorCode::ShuttingDown, "the node ended the watch");
                self.on_error(now, error.unwrap_or_else(ended).into())?;
            }
        }
        Ok(())
    }

    /// Silence is the only sign that a node is cut off.
    fn silent_at(&self) -> Option<Time> {
        let matters = !self.all.is_empty() && (!self.is_silent || self.policy.has_others);
        matters.then(|| self.heard_at + SILENCE_MAX)
    }
}

impl Machine for Watches {
    type Event = Event;

    fn on_line(&mut self, now: Time, line: &[u8]) -> Result<(), Error> {
        let unreadable = |error| decode::unreadable(&error);
        let is_reply = || serde_json::from_slice(line).map(|it: Outline| it.ok.is_some());
        if matches!(self.phase, Phase::Cancelled(..)) && is_reply().map_err(unreadable)? {
            if let Err(error) = decode::result::<IgnoredAny>(line) {
                return self.on_error(now, error);
            }
            self.on_cancelled(now);
            return Ok(());
        }
        if let Phase::Asked(watch, _) = self.phase
            && (watch == 0 || is_reply().map_err(unreadable)?)
        {
            return match decode::result(line) {
                Ok(begun) => self.on_begun(now, watch, begun),
                Err(error) => self.on_error(now, error),
            };
        }
        self.heard_at = now;
        if std::mem::take(&mut self.is_silent) {
            self.tell(Event::Responding);
        }
        self.on_watch_line(now, serde_json::from_slice(line).map_err(unreadable)?, line.len())
    }

    fn on_error(&mut self, now: Time, error: Error) -> Result<(), Error> {
        if !self.policy.may_pass(&error, Patience::Lasting) {
            return Err(error);
        }
        if error.code() == Some(ErrorCode::SlowConsumer) {
            self.leave(now); // The node is well.
        } else {
            let pause = self.policy.pause_after(now, &error);
            self.leave(now + pause);
            self.tell(Event::Interrupted(error));
        }
        Ok(())
    }

    fn on_idle(&mut self, now: Time) -> Result<(), Error> {
        match self.phase {
            Phase::Resting(until) if now >= until => self.ask(now, 0),
            Phase::Asked(_, at) | Phase::Cancelled(_, at)
                if now.since(at) >= self.policy.timeout =>
            {
                let message = "the node did not confirm the start of the watch";
                self.on_error(now, Failure::new(ErrorCode::Timeout, message).into())?;
            }
            _ if self.silent_at().is_some_and(|at| now >= at) => {
                if self.policy.has_others {
                    self.leave(now);
                    self.heard_at = now;
                }
                if !std::mem::replace(&mut self.is_silent, true) {
                    self.tell(Event::Silent);
                }
            }
            Phase::Resting(_) | Phase::Asked(..) | Phase::Running | Phase::Cancelled(..) => {}
        }
        Ok(())
    }

    fn output(&mut self) -> Option<Output<Event>> {
        self.outputs.pop_front()
    }

    fn wake_at(&self) -> Option<Time> {
        let next = match self.phase {
            Phase::Resting(until) => Some(until),
            Phase::Asked(_, at) | Phase::Cancelled(_, at) => Some(at + self.policy.timeout),
            Phase::Running => None,
        };
        next.into_iter().chain(self.silent_at()).min()
    }
}

/// The `from` of a watch.
#[expect(clippy::wildcard_enum_match_arm, reason = "the others are no watches")]
fn start_of(request: &mut Request) -> Option<&mut Option<u64>> {
    match request {
        Request::Watch(watch) | Request::FilteredWatch(FilteredWatch { watch, .. }) => {
            Some(&mut watch.from)
        }
        Request::WatchRange(watch) => Some(&mut watch.from),
        _ => None,
    }
}

/// A read that fails with `bad_request` if the cluster never had `revision`. Any other failure
/// means that the node is behind or cut off, which a watch waits for.
pub fn has_reached(selection: &Selection, revision: u64) -> Request {
    let prefix = match selection {
        Selection::Key(key) => key.to_string(),
        Selection::Prefix(prefix) => prefix.clone(),
    };
    let (limit, read, min_revision) = (Some(1), Some(Read::Seen), Some(revision));
    Request::List(Range { prefix, limit, keys_only: true, read, min_revision, ..Range::default() })
}
