//! Watches that survive the loss of their connection or their node.
//!
//! All watches of a [`Watches`] share one connection. Once the node has taken the first, the others
//! are requested together. When the connection fails, each is resumed from the first revision that
//! it has not completely delivered. In modes without history the node sends all current keys
//! instead, and only those that differ from what was delivered are passed on.
//!
//! Spec: NoGap, Unique, Ordered and Atomic of `spec/Watch.tla`.

mod delivered_keys;
mod position;

pub use position::Changes;

use std::collections::VecDeque;
use std::time::Duration;

use serde::Deserialize;

use crate::client::watch::position::WatchPosition;
use crate::client::{Error, Machine, Output, Patience, Policy, decode};
use crate::key::{Key, text_prefix};
use crate::ops::Id;
use crate::ops::admin::{Cancel, FilteredWatch};
use crate::ops::failure::{ErrorCode, Failure};
use crate::ops::keys::{Range, Read, Selection};
use crate::ops::reply::ReplyLine;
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
    all: Vec<(Request, WatchPosition)>,
    policy: Policy,
    /// See [`Self::replay`].
    is_replay: bool,
    /// See [`Self::skipped_to`].
    skipped_to: u64,
    phase: WatchPhase,
    heard_at: Time,
    is_silent: bool,
    outputs: VecDeque<Output<Event>>,
}

#[derive(Debug, Clone, Copy)]
enum WatchPhase {
    /// There is no connection until then.
    Resting(Time),
    /// So many watches have begun, and the next reply is awaited since then.
    Requested(usize, Time),
    Running,
    /// A replay waits for so many replies, and has heard nothing since then.
    Awaiting(usize, Time),
}

/// What tells the lines of several watches apart.
#[derive(Deserialize)]
struct WatchLineEnvelope {
    id: Option<Id>,
    ok: Option<bool>,
}

impl Watches {
    /// Begins these `watch` requests. One of them should ask for [`PROGRESS`], or a quiet node
    /// counts as silent.
    pub fn new(now: Time, requests: Vec<Request>, policy: Policy) -> Self {
        let all = requests.into_iter().map(|request| (request, WatchPosition::default())).collect();
        let phase = WatchPhase::Resting(now);
        Self {
            all,
            policy,
            is_replay: false,
            skipped_to: 0,
            phase,
            heard_at: now,
            is_silent: false,
            outputs: VecDeque::new(),
        }
    }

    /// Takes over one watch that has just begun on the driver's connection.
    pub fn begun(now: Time, request: Request, begun: &WatchBegun, policy: Policy) -> Self {
        let mut watches =
            Self { phase: WatchPhase::Running, ..Self::new(now, vec![request], policy) };
        let position = &mut watches.all[0].1;
        position.on_begun(begun).expect("it has seen no other cluster");
        position.on_shown(begun.revision.unwrap_or(0));
        watches
    }

    /// Watches that read as much of one node's history as it keeps: they skip compacted changes.
    ///
    /// The watches race against compaction, so they begin together, and one that is compacted, too
    /// slow or cancelled resumes alone, on the same connection.
    pub fn replay(now: Time, requests: Vec<Request>, mut policy: Policy) -> Self {
        policy.has_others = false;
        Self { is_replay: true, ..Self::new(now, requests, policy) }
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
        matches!(self.phase, WatchPhase::Running)
    }

    /// Forgets how far the watches have come, and begins them anew `at` that time.
    pub fn start_over(&mut self, at: Time) {
        for (_, position) in &mut self.all {
            *position = WatchPosition::default();
        }
        let is_connected = !matches!(self.phase, WatchPhase::Resting(_));
        self.outputs.retain(|output| matches!(output, Output::Disconnect));
        self.outputs.extend(is_connected.then_some(Output::Disconnect));
        self.phase = WatchPhase::Resting(at);
        self.heard_at = at;
        self.is_silent = false;
    }

    /// Whether all changes of raft mode up to this revision have been output.
    pub fn has_delivered(&self, revision: u64) -> bool {
        self.all.iter().all(|(_, position)| position.resume() > Some(revision))
            && !self.outputs.iter().any(|it| matches!(it, Output::Event(Event::Changes(..))))
    }

    /// A replay has skipped no change from this revision on.
    pub fn skipped_to(&self) -> u64 {
        self.skipped_to
    }

    /// Brings [`Self::resume`] of a replay up to date at a node that reports no progress, such as
    /// one without a leader. The last line of a watch says how far it has come, so running watches
    /// are cancelled and resumed.
    pub fn ask_for_positions(&mut self, now: Time) {
        if !self.is_replay || !self.is_running() {
            return;
        }
        for watch in 0..self.all.len() {
            let cancel = Request::Cancel(Cancel::new(Id::Unsigned(watch as u64)));
            self.send(now, self.all.len() + watch, cancel);
        }
    }

    fn begin(&mut self, now: Time) {
        self.request_watch(now, 0);
        if self.is_replay {
            self.request_others(now);
        }
    }

    /// Requests all watches but the first.
    fn request_others(&mut self, now: Time) {
        for watch in 1..self.all.len() {
            self.request_watch(now, watch);
        }
    }

    fn request_watch(&mut self, now: Time, watch: usize) {
        let Some((request, position)) = self.all.get(watch) else {
            self.phase = WatchPhase::Running;
            return;
        };
        let mut request = request.clone();
        if let Some(from) = start_of(&mut request) {
            *from = position.resume().or(*from);
        }
        self.send(now, watch, request);
    }

    fn send(&mut self, now: Time, id: usize, request: Request) {
        let call = Call { id: Some(Id::Unsigned(id as u64)), ..Call::new(request) };
        if self.is_replay {
            self.outputs.push_back(Output::Send(Box::new(call), self.policy.timeout));
            self.await_replies(now, self.awaited() + 1);
        } else {
            // Only the first one has to connect. The others may wait for space in the socket.
            let within = if id == 0 { CONNECT_MAX } else { self.policy.timeout };
            self.outputs.push_back(Output::Send(Box::new(call), within));
            self.phase = WatchPhase::Requested(0, now);
        }
    }

    /// The node has taken a watch, after `earlier` others.
    fn on_confirmed(
        &mut self,
        now: Time,
        earlier: usize,
        reply: ReplyLine<WatchBegun>,
    ) -> Result<(), Error> {
        let watch = match reply.id {
            Some(Id::Unsigned(id)) => usize::try_from(id).ok(),
            Some(Id::Signed(_) | Id::Text(_)) | None => Some(earlier),
        };
        let watch = watch.filter(|it| *it < self.all.len()).ok_or_else(decode::contradictory)?;
        self.on_begun(now, watch, reply.result.expect("a success has a result"))?;
        if earlier == 0 {
            self.request_others(now);
        }
        self.phase = if earlier + 1 < self.all.len() {
            WatchPhase::Requested(earlier + 1, now)
        } else {
            WatchPhase::Running
        };
        Ok(())
    }

    fn awaited(&self) -> usize {
        if let WatchPhase::Awaiting(count, _) = self.phase { count } else { 0 }
    }

    fn await_replies(&mut self, now: Time, count: usize) {
        self.phase =
            if count == 0 { WatchPhase::Running } else { WatchPhase::Awaiting(count, now) };
    }

    fn on_replay_reply(&mut self, now: Time, id: Option<&Id>, line: &[u8]) -> Result<(), Error> {
        let Some(Id::Unsigned(id)) = id else {
            let refusal = decode::result::<WatchBegun>(line).err();
            return self.on_error(now, refusal.unwrap_or_else(decode::contradictory));
        };
        // The reply to a cancellation says nothing that the last line of its watch does not.
        let Some(watch) = usize::try_from(*id).ok().filter(|it| *it < self.all.len()) else {
            return Ok(());
        };
        match decode::result(line) {
            Ok(begun) => self.on_begun(now, watch, begun),
            Err(error) => self.on_replay_end(now, watch, Some(error)),
        }
    }

    /// A watch of a replay was refused, or has ended.
    fn on_replay_end(&mut self, now: Time, watch: usize, why: Option<Error>) -> Result<(), Error> {
        if let Some(error) = why.filter(|it| it.code() != Some(ErrorCode::SlowConsumer)) {
            let Some(floor) = error.compact_revision() else { return self.on_error(now, error) };
            self.skipped_to = self.skipped_to.max(floor);
            self.all[watch].1.skip_to(floor);
        }
        self.request_watch(now, watch);
        Ok(())
    }

    fn leave(&mut self, until: Time) {
        // Each of these would open a new connection.
        self.outputs.retain(|output| !matches!(output, Output::Send(..)));
        self.outputs.push_back(Output::Disconnect);
        self.phase = WatchPhase::Resting(until);
    }

    fn emit(&mut self, event: Event) {
        self.outputs.push_back(Output::Event(event));
    }

    fn on_begun(&mut self, now: Time, watch: usize, begun: WatchBegun) -> Result<(), Error> {
        if self.resume(watch).is_none() {
            self.heard_at = now;
            self.is_silent = false;
        }
        self.all[watch].1.on_begun(&begun)?;
        if let Some(revision) = begun.revision {
            self.on_shown(watch, revision);
        }
        self.emit(Event::Begun(watch, begun));
        Ok(())
    }

    fn on_shown(&mut self, watch: usize, revision: u64) {
        if let Some(seen) = self.all[watch].1.on_shown(revision) {
            self.emit(Event::Behind(watch, seen));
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
                if let Some(changes) = changes {
                    self.emit(Event::Changes(watch, changes));
                }
            }
            WatchLine::Progress { progress, .. } => {
                position.advance(progress + 1);
                self.on_shown(watch, progress);
                self.emit(Event::Progress(watch, progress));
            }
            WatchLine::End { resume, error, .. } => {
                if position.on_end(resume, error.as_ref()) {
                    self.leave(now);
                    return Ok(());
                }
                if self.is_replay {
                    return self.on_replay_end(now, watch, error.map(Error::from));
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
        let outline = || serde_json::from_slice::<WatchLineEnvelope>(line).map_err(unreadable);
        if self.is_replay {
            let WatchLineEnvelope { id, ok } = outline()?;
            // Each line restarts the timeout: a reply may be queued behind megabytes of history.
            self.await_replies(now, self.awaited().saturating_sub(usize::from(ok.is_some())));
            if ok.is_some() {
                return self.on_replay_reply(now, id.as_ref(), line);
            }
        }
        if let WatchPhase::Requested(earlier, _) = self.phase
            && (earlier == 0 || outline()?.ok.is_some())
        {
            return match decode::reply(line) {
                Ok(reply) => self.on_confirmed(now, earlier, reply),
                Err(error) => self.on_error(now, error),
            };
        }
        self.heard_at = now;
        if std::mem::take(&mut self.is_silent) {
            self.emit(Event::Responding);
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
            self.emit(Event::Interrupted(error));
        }
        Ok(())
    }

    fn on_idle(&mut self, now: Time) -> Result<(), Error> {
        match self.phase {
            WatchPhase::Resting(until) if now >= until => self.begin(now),
            WatchPhase::Requested(_, at) | WatchPhase::Awaiting(_, at)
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
                    self.emit(Event::Silent);
                }
            }
            WatchPhase::Resting(_)
            | WatchPhase::Requested(..)
            | WatchPhase::Running
            | WatchPhase::Awaiting(..) => {}
        }
        Ok(())
    }

    fn output(&mut self) -> Option<Output<Event>> {
        self.outputs.pop_front()
    }

    fn wake_at(&self) -> Option<Time> {
        let next = match self.phase {
            WatchPhase::Resting(until) => Some(until),
            WatchPhase::Requested(_, at) | WatchPhase::Awaiting(_, at) => {
                Some(at + self.policy.timeout)
            }
            WatchPhase::Running => None,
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
        Selection::Key(key) => text_prefix(key.as_bytes()).to_owned(),
        Selection::Prefix(prefix) => prefix.clone(),
    };
    let limit = Some(1);
    let read = Some(Read::Seen);
    let min_revision = Some(revision);
    Request::List(Range { prefix, limit, keys_only: true, read, min_revision, ..Range::default() })
}
