//! Watches that survive the loss of their connection or their node.
//!
//! All watches of a [`Watches`] share one connection. Once the node has accepted the first watch,
//! the others are requested together. When the connection fails, each watch resumes from the first
//! revision that it has not completely delivered. In modes without history, the node sends all
//! current keys instead, and the client passes on only those that differ from what it has
//! delivered.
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
use crate::ops::admin::Cancel;
use crate::ops::failure::{ErrorCode, Failure};
use crate::ops::keys::{Range, Read, Selection};
use crate::ops::omitted::Omitted;
use crate::ops::reply::ReplyLine;
use crate::ops::request::{Call, Request};
use crate::ops::watching::{WatchBegun, WatchLine};
use crate::time::Time;

/// How often a client should ask a node to send progress notifications on an idle watch.
pub const PROGRESS: Duration = Duration::from_secs(1);

/// If a watch receives nothing for this long, the client assumes that its node hangs or, in raft
/// mode, has no leader.
pub const SILENCE_MAX: Duration = PROGRESS.saturating_mul(3);

/// The timeout for connecting a watch to a node. It is short, because a live node accepts a
/// connection at once, and the client's event loop is blocked meanwhile.
pub const CONNECT_MAX: Duration = Duration::from_secs(1);

/// An event that [`Watches`] reports. A watch is identified by its index in the list of requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// A node has accepted the watch with this index, for the first time or after a reconnection.
    Begun(usize, WatchBegun),
    /// What the watch with this index leaves out of its range. It precedes each [`Event::Begun`],
    /// and the first event after each change. A daemon of 0.8.0 does not report it.
    Omitted(usize, Omitted),
    Changes(usize, Changes),
    /// The watch with this index has delivered all changes up to this revision.
    Progress(usize, u64),
    /// The node is at an older revision than a watch has already seen. Holds the watch's index and
    /// the revision that it has seen.
    ///
    /// The node may just be lagging. Or the cluster was restored from an older backup, in which
    /// case the watch can't continue. To find out which, send the request that [`has_reached`]
    /// builds.
    Behind(usize, u64),
    /// The connection is lost for a transient reason; the watches will resume.
    Interrupted(Error),
    /// The node has sent nothing for [`SILENCE_MAX`]. It may be partitioned and missing changes.
    Silent,
    /// A node is sending again after [`Event::Silent`].
    Responding,
}

/// A [`Machine`] that runs several watches on one connection. It fails if any of them can't
/// continue.
#[derive(Debug)]
pub struct Watches {
    all: Vec<(Request, WatchPosition)>,
    policy: Policy,
    /// Whether the watches are used to read past changes from one node's history (see
    /// [`Self::replay`]). If so, they skip compacted revisions instead of failing.
    is_replay: bool,
    /// The revision at which reading history continued after skipping compacted revisions; 0 if
    /// none were skipped. With several watches or skips, this is the highest such revision.
    skipped_to: u64,
    phase: WatchPhase,
    last_heard_at: Time,
    is_silent: bool,
    outputs: VecDeque<Output<Event>>,
}

#[derive(Debug, Clone, Copy)]
enum WatchPhase {
    /// The client is not connected to a node. It reconnects and requests its watches at the given
    /// time.
    Disconnected(Time),
    /// The watches are starting. Holds the number of watches that the node has confirmed so far,
    /// and the time since which the client has been waiting for the next confirmation.
    Requested(usize, Time),
    Running,
    /// Watches that replay history have sent `watch` or `cancel` requests, which the node has not
    /// all answered. Holds the number of missing replies, and when the client last sent or received
    /// a line. The timeout counts from that time.
    AwaitingReplies(usize, Time),
}

/// The fields that classify a line on a watch connection. `id` identifies the watch. `ok` is
/// present only in a reply to a request, not in a watch's notifications.
#[derive(Deserialize)]
struct WatchLineEnvelope {
    id: Option<Id>,
    ok: Option<bool>,
}

impl Watches {
    /// Starts the given `watch` requests. At least one should ask for progress notifications every
    /// [`PROGRESS`]. Otherwise, while no key changes, the node sends nothing and appears to hang.
    pub fn new(now: Time, requests: Vec<Request>, policy: Policy) -> Self {
        let all = requests.into_iter().map(|request| (request, WatchPosition::default())).collect();
        let phase = WatchPhase::Disconnected(now);
        Self {
            all,
            policy,
            is_replay: false,
            skipped_to: 0,
            phase,
            last_heard_at: now,
            is_silent: false,
            outputs: VecDeque::new(),
        }
    }

    /// Creates the state machine for a single watch that the caller has already started. `request`
    /// is the watch request, and `begun` is the node's confirmation.
    pub fn begun(now: Time, request: Request, begun: &WatchBegun, policy: Policy) -> Self {
        let mut watches =
            Self { phase: WatchPhase::Running, ..Self::new(now, vec![request], policy) };
        let position = &mut watches.all[0].1;
        position.on_begun(begun).expect("it has seen no other cluster");
        position.on_node_revision(begun.revision.unwrap_or(0));
        watches
    }

    /// Starts watches that read past changes from one node's history. They skip compacted revisions
    /// instead of failing.
    ///
    /// All watches start at once, to read as much as possible before the node compacts more. The
    /// node may end a watch because of compaction, slow reading or a cancellation. That watch then
    /// restarts on the same connection, and the others keep running.
    pub fn replay(now: Time, requests: Vec<Request>, mut policy: Policy) -> Self {
        policy.has_others = false;
        Self { is_replay: true, ..Self::new(now, requests, policy) }
    }

    /// Returns the revision from which the watch with index `watch` would resume after a
    /// reconnection, or `None` if no node has accepted that watch yet.
    pub fn resume(&self, watch: usize) -> Option<u64> {
        self.all[watch].1.resume()
    }

    /// Skips changes that the caller has already handled, when a watch resumes partway through a
    /// revision. In its first revision, the watch with index `watch` omits all changes up to and
    /// including the one to the key `last`.
    pub fn pass_over(&mut self, watch: usize, last: Key) {
        self.all[watch].1.pass_over(last);
    }

    /// Returns whether the node has confirmed all watches on the current connection.
    pub fn is_running(&self) -> bool {
        matches!(self.phase, WatchPhase::Running)
    }

    /// Restarts all watches from their original requests at the time `at`, forgetting which changes
    /// they have already delivered.
    pub fn start_over(&mut self, at: Time) {
        for (_, position) in &mut self.all {
            *position = WatchPosition::default();
        }
        let is_connected = !matches!(self.phase, WatchPhase::Disconnected(_));
        self.outputs.retain(|output| matches!(output, Output::Disconnect));
        self.outputs.extend(is_connected.then_some(Output::Disconnect));
        self.phase = WatchPhase::Disconnected(at);
        self.last_heard_at = at;
        self.is_silent = false;
    }

    /// Returns whether the caller has received all raft-mode changes up to `revision`: every watch
    /// is past that revision, and no changes are waiting in the output queue.
    pub fn has_delivered(&self, revision: u64) -> bool {
        self.all.iter().all(|(_, position)| position.resume() > Some(revision))
            && !self
                .outputs
                .iter()
                .any(|output| matches!(output, Output::Event(Event::Changes(..))))
    }

    /// Returns the revision at which the watches continued after skipping compacted history, or 0
    /// if they skipped nothing. Changes before that revision may be missing. Only watches created
    /// with `replay` skip history.
    pub fn skipped_to(&self) -> u64 {
        self.skipped_to
    }

    /// Asks the node which revision each watch has reached, and updates [`Self::resume`] from the
    /// answers. Use it when the node sends no progress notifications, for example because it has no
    /// leader.
    ///
    /// The node reports that revision when a watch ends. So this cancels each watch, which then
    /// restarts where it stopped. It only affects running watches that were created with `replay`.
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

    /// Sends the requests for all watches except the first, which the caller has already sent.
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
        if let Some(from) = start_revision_mut(&mut request) {
            *from = position.resume().or(*from);
        }
        self.send(now, watch, request);
    }

    fn send(&mut self, now: Time, id: usize, request: Request) {
        let call = Call { id: Some(Id::Unsigned(id as u64)), ..Call::new(request) };
        if self.is_replay {
            self.outputs.push_back(Output::Send(Box::new(call), self.policy.timeout));
            self.await_replies(now, self.awaited_replies() + 1);
        } else {
            // The first watch request opens the connection, so it gets the short connect timeout.
            // Later requests get the full timeout, because they may have to wait for space in the
            // socket's buffer.
            let within = if id == 0 { CONNECT_MAX } else { self.policy.timeout };
            self.outputs.push_back(Output::Send(Box::new(call), within));
            self.phase = WatchPhase::Requested(0, now);
        }
    }

    /// Handles the node's reply that a watch has started. `earlier` is the number of watches that
    /// the node has already confirmed on this connection.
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
        let watch =
            watch.filter(|index| *index < self.all.len()).ok_or_else(decode::contradictory)?;
        if let Some(omitted) = reply.header.omitted {
            self.emit(Event::Omitted(watch, *omitted));
        }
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

    fn awaited_replies(&self) -> usize {
        if let WatchPhase::AwaitingReplies(count, _) = self.phase { count } else { 0 }
    }

    fn await_replies(&mut self, now: Time, count: usize) {
        self.phase =
            if count == 0 { WatchPhase::Running } else { WatchPhase::AwaitingReplies(count, now) };
    }

    fn on_replay_reply(&mut self, now: Time, id: Option<&Id>, line: &[u8]) -> Result<(), Error> {
        let Some(Id::Unsigned(id)) = id else {
            let refusal = decode::result::<WatchBegun>(line).err();
            return self.on_error(now, refusal.unwrap_or_else(decode::contradictory));
        };
        // Watch requests use the watch's index as their id, and `cancel` requests use higher ids.
        // Ignore the reply to a `cancel`: the node reports the watch's end in a separate message.
        let Some(watch) = usize::try_from(*id).ok().filter(|index| *index < self.all.len()) else {
            return Ok(());
        };
        match decode::result(line) {
            Ok(begun) => self.on_begun(now, watch, begun),
            Err(error) => self.on_replay_end(now, watch, Some(error)),
        }
    }

    /// Handles the node refusing or ending a watch that reads past changes. Depending on `why`:
    /// - No error, or `slow_consumer`: restarts the watch where it stopped.
    /// - A compaction error: restarts it at the oldest revision that the node still has.
    /// - Any other error: reconnects or fails, as `on_error` decides.
    fn on_replay_end(&mut self, now: Time, watch: usize, why: Option<Error>) -> Result<(), Error> {
        if let Some(error) = why.filter(|error| error.code() != Some(ErrorCode::SlowConsumer)) {
            let Some(floor) = error.compact_revision() else { return self.on_error(now, error) };
            self.skipped_to = self.skipped_to.max(floor);
            self.all[watch].1.skip_to(floor);
        }
        self.request_watch(now, watch);
        Ok(())
    }

    fn reconnect_at(&mut self, until: Time) {
        // Drop the queued requests. Sending one would reconnect at once, but the client must stay
        // disconnected until the time `until`.
        self.outputs.retain(|output| !matches!(output, Output::Send(..)));
        self.outputs.push_back(Output::Disconnect);
        self.phase = WatchPhase::Disconnected(until);
    }

    fn emit(&mut self, event: Event) {
        self.outputs.push_back(Output::Event(event));
    }

    fn on_begun(&mut self, now: Time, watch: usize, begun: WatchBegun) -> Result<(), Error> {
        if self.resume(watch).is_none() {
            self.last_heard_at = now;
            self.is_silent = false;
        }
        self.all[watch].1.on_begun(&begun)?;
        if let Some(revision) = begun.revision {
            self.on_node_revision(watch, revision);
        }
        self.emit(Event::Begun(watch, begun));
        Ok(())
    }

    fn on_node_revision(&mut self, watch: usize, revision: u64) {
        if let Some(seen) = self.all[watch].1.on_node_revision(revision) {
            self.emit(Event::Behind(watch, seen));
        }
    }

    fn on_watch_line(&mut self, now: Time, line: WatchLine, bytes: usize) -> Result<(), Error> {
        let (WatchLine::Events { id, .. }
        | WatchLine::Progress { id, .. }
        | WatchLine::End { id, .. }) = &line;
        let watch =
            if let Some(Id::Unsigned(id)) = id { usize::try_from(*id).ok() } else { Some(0) };
        let watch =
            watch.filter(|index| *index < self.all.len()).ok_or_else(decode::contradictory)?;
        if let WatchLine::Events { omitted: Some(omitted), .. }
        | WatchLine::Progress { omitted: Some(omitted), .. } = &line
        {
            self.emit(Event::Omitted(watch, Omitted::clone(omitted)));
        }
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
                self.on_node_revision(watch, progress);
                self.emit(Event::Progress(watch, progress));
            }
            WatchLine::End { resume, error, .. } => {
                if position.on_end(resume, error.as_ref()) {
                    self.reconnect_at(now);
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

    /// Returns the time at which the node counts as unresponsive, if it sends nothing until then.
    /// Returns `None` if there would be nothing to do at that time: either there are no watches, or
    /// the silence is already reported and the client has no other node to try.
    fn silent_at(&self) -> Option<Time> {
        let matters = !self.all.is_empty() && (!self.is_silent || self.policy.has_others);
        matters.then(|| self.last_heard_at + SILENCE_MAX)
    }
}

impl Machine for Watches {
    type Event = Event;

    fn on_line(&mut self, now: Time, line: &[u8]) -> Result<(), Error> {
        let unreadable = |error| decode::unreadable(&error);
        let parse_envelope =
            || serde_json::from_slice::<WatchLineEnvelope>(line).map_err(unreadable);
        if self.is_replay {
            let WatchLineEnvelope { id, ok } = parse_envelope()?;
            // A line with the field `ok` is a reply to a request, so one reply fewer is
            // outstanding. Any line restarts the timeout for the remaining replies, because they
            // may be queued behind megabytes of watch events.
            self.await_replies(
                now,
                self.awaited_replies().saturating_sub(usize::from(ok.is_some())),
            );
            if ok.is_some() {
                return self.on_replay_reply(now, id.as_ref(), line);
            }
        }
        if let WatchPhase::Requested(earlier, _) = self.phase
            && (earlier == 0 || parse_envelope()?.ok.is_some())
        {
            return match decode::reply(line) {
                Ok(reply) => self.on_confirmed(now, earlier, reply),
                Err(error) => self.on_error(now, error),
            };
        }
        self.last_heard_at = now;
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
            self.reconnect_at(now); // The node is healthy, so reconnect without a pause.
        } else {
            let pause = self.policy.pause_after(now, &error);
            self.reconnect_at(now + pause);
            self.emit(Event::Interrupted(error));
        }
        Ok(())
    }

    fn on_idle(&mut self, now: Time) -> Result<(), Error> {
        match self.phase {
            WatchPhase::Disconnected(until) if now >= until => self.begin(now),
            WatchPhase::Requested(_, at) | WatchPhase::AwaitingReplies(_, at)
                if now.since(at) >= self.policy.timeout =>
            {
                let message = "the node did not confirm the start of the watch";
                self.on_error(now, Failure::new(ErrorCode::Timeout, message).into())?;
            }
            _ if self.silent_at().is_some_and(|at| now >= at) => {
                if self.policy.has_others {
                    self.reconnect_at(now);
                    self.last_heard_at = now;
                }
                if !std::mem::replace(&mut self.is_silent, true) {
                    self.emit(Event::Silent);
                }
            }
            WatchPhase::Disconnected(_)
            | WatchPhase::Requested(..)
            | WatchPhase::Running
            | WatchPhase::AwaitingReplies(..) => {}
        }
        Ok(())
    }

    fn output(&mut self) -> Option<Output<Event>> {
        self.outputs.pop_front()
    }

    fn wake_at(&self) -> Option<Time> {
        let next = match self.phase {
            WatchPhase::Disconnected(until) => Some(until),
            WatchPhase::Requested(_, at) | WatchPhase::AwaitingReplies(_, at) => {
                Some(at + self.policy.timeout)
            }
            WatchPhase::Running => None,
        };
        next.into_iter().chain(self.silent_at()).min()
    }
}

/// Returns the `from` field of a watch request, or `None` for other requests.
#[expect(clippy::wildcard_enum_match_arm, reason = "the others are no watches")]
fn start_revision_mut(request: &mut Request) -> Option<&mut Option<u64>> {
    match request {
        Request::Watch(watch) => Some(&mut watch.from),
        Request::WatchRange(watch) => Some(&mut watch.from),
        _ => None,
    }
}

/// Builds a read that tests whether the cluster has reached `revision`. A watch sends it when its
/// node is behind a revision that the watch has already seen.
///
/// - Success means that the node has caught up.
/// - `bad_request` means that the cluster never had that revision, as after a restore from an older
///   backup. The watch can't continue.
/// - Any other failure means that the node is lagging or partitioned. The watch should keep
///   waiting.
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
