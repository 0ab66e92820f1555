//! Watches: which clients follow which keys, and what they are sent.
//!
//! A *live* watch has been sent every change that its node has applied, and gets each new one as it
//! is applied. In raft mode, a watch may begin in the past. It is then *catching up*: it gets
//! changes from history, as fast as its client reads, and always in whole revisions. A watch may
//! also begin in the future, and then gets nothing before that revision.
//!
//! Watches of the same keys with the same options get the same lines, which are encoded only once.
//!
//! # Invariants
//!
//! - A live watch has been sent all its changes up to `position`, each once and in order. A watch
//!   that is catching up has been sent those before its `next`. Spec: NoGap, Unique, Ordered.
//! - The changes of a revision are sent in one line, or in several if that would be too long; all
//!   but the last of these set `more`. A resumed watch continues with whole revisions. Spec:
//!   Atomic.
//! - A progress line never names a revision that may still get changes. Spec: ProgressNeverAhead.

mod catch_up_plan;
mod groups;
mod lagging;
pub mod newest;

use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use distdb_protocol::modes::Mode;
use distdb_protocol::ops::access::By;
use distdb_protocol::ops::failure::Failure;
use distdb_protocol::ops::keys::Selection;
use distdb_protocol::ops::span::Span;
use distdb_protocol::ops::watching::{EventKinds, Events, KeyMetaChange, WatchEvent, WatchLine};
use distdb_protocol::ops::{Id, bytes};
use distdb_protocol::time::{Time, Timers};
use distdb_store::kv::history::{Event, History};
use distdb_store::kv::store::Item;

use crate::step::{Answer, Change, RequestId};
use crate::watch::catch_up_plan::{HistoryPosition, WatchCatchUpPlan};
pub use crate::watch::groups::LIVE_BYTES_MAX;
use crate::watch::groups::{WatchFanOut, WatchFilter, WatchGroups};
use crate::watch::newest::{UnreadWatchOutput, UnsentWatchKeyQueue};

/// The keys and options of a client's watch.
#[derive(Debug, Clone)]
pub struct Watch {
    /// The id that the client chose for its watch request. Every message of the watch repeats it.
    pub id: Option<Id>,
    pub selection: Selection,
    /// The replication modes that the watched keys are in; a prefix can span several. Each mode has
    /// its own revision counter. The revision that the watch reports as its progress is that of
    /// `modes[0]`.
    pub modes: Vec<Mode>,
    /// Whether events have the previous value.
    pub previous: bool,
    /// If the watch has no events for this long, it sends a progress line with its revision.
    pub progress: Option<Duration>,
}

#[derive(Debug)]
struct OpenWatch {
    watch: Watch,
    filter: Arc<WatchFilter>,
    /// Where this watch continues in raft mode's history, if it is catching up or starts at a
    /// future revision. `None` if it is up to date, and gets each change as it is applied.
    next: Option<HistoryPosition>,
    plan: Option<Box<WatchCatchUpPlan>>,
    /// The output that this watch's client may not have read yet, counted for backpressure. Only
    /// events in causal and broadcast mode are counted.
    unread: UnreadWatchOutput,
}

/// All watches of a node.
#[derive(Debug, Default)]
pub struct Watches {
    /// All open watches, by the request that started them. Boxing saves memory: inserting ascending
    /// ids leaves B-tree nodes half empty, and an empty slot then wastes only a pointer.
    all: BTreeMap<RequestId, Box<OpenWatch>>,
    names: BTreeMap<(u64, Id), RequestId>,
    live: BTreeMap<Mode, WatchGroups>,
    catching_up: BTreeSet<RequestId>,
    /// The keys whose changes slow watches have missed, for causal and broadcast mode. These modes
    /// have no history to replay, so a slow watch is later sent the current values of these keys.
    unsent: BTreeMap<Mode, UnsentWatchKeyQueue>,
    /// The watches that have sent a lot of output since their client was last known to have read it
    /// all. The node asks to be notified when these clients have caught up, and then resets the
    /// watches' backpressure counters.
    awaiting_read: BTreeSet<RequestId>,
    /// When each watch's next progress line is due.
    progress: Timers<RequestId>,
    /// The number of watches that were started with `watch_range`.
    ranges: usize,
    /// The watches whose start revision does not exist yet, as `(start revision, watch)`.
    future: BTreeSet<(u64, RequestId)>,
    /// The raft-mode revision up to which changes have been sent to all watches that are not
    /// lagging.
    position: u64,
}

impl Watches {
    /// Starts a watch that gets every change from now on, without replaying history.
    pub fn begin(&mut self, now: Time, request: RequestId, watch: Watch) {
        self.begin_filtered(now, request, watch, EventKinds::ALL, None);
    }

    /// Starts a watch that gets changes from now on, but only events of the given `kinds`. `span`
    /// is the key range of a `watch_range` request, and `None` for a plain `watch`. It must lie
    /// within the key or prefix in `watch.selection`.
    pub(crate) fn begin_filtered(
        &mut self,
        now: Time,
        request: RequestId,
        watch: Watch,
        kinds: EventKinds,
        span: Option<Span>,
    ) {
        if let Some(interval) = watch.progress {
            self.progress.set(request, progress_at(now, interval));
        }
        if let Some(id) = &watch.id {
            self.names.insert((request.connection, id.clone()), request);
        }
        self.ranges += usize::from(span.is_some());
        let filter = Arc::new(WatchFilter { previous: watch.previous, kinds, span });
        let open = OpenWatch {
            watch,
            filter,
            next: None,
            plan: None,
            unread: UnreadWatchOutput::default(),
        };
        for mode in &open.watch.modes {
            self.live.entry(*mode).or_default().add(request, &open);
        }
        self.all.insert(request, Box::new(open));
    }

    /// Starts a watch in raft mode at the revision `from`, which may be in the past or the future.
    #[cfg(test)]
    pub(crate) fn begin_at(&mut self, now: Time, request: RequestId, watch: Watch, from: u64) {
        self.begin(now, request, watch);
        self.move_to(request, from);
    }

    /// Makes a newly started raft-mode watch begin at the revision `from`, instead of the next one.
    /// For a past revision it replays history. For a future revision it stays silent until then.
    pub(crate) fn move_to(&mut self, request: RequestId, from: u64) {
        if from == self.position + 1 {
            return;
        }
        let Some(open) = self.all.get_mut(&request) else { return };
        self.live.entry(Mode::Raft).or_default().remove(request, open);
        open.next = Some(HistoryPosition::at(from));
        if from <= self.position {
            self.catching_up.insert(request);
        } else {
            self.future.insert((from, request));
        }
    }

    /// Finds the watch to which the client on `connection` gave the id `id`.
    pub fn find(&self, connection: u64, id: &Id) -> Option<RequestId> {
        self.names.get(&(connection, id.clone())).copied()
    }

    /// Removes a watch, if it exists.
    pub fn forget(&mut self, request: RequestId) {
        let Some(open) = self.all.remove(&request) else { return };
        self.ranges -= usize::from(open.filter.span.is_some());
        let OpenWatch { watch, next, .. } = &*open;
        for mode in &watch.modes {
            self.live.entry(*mode).or_default().remove(request, &open);
        }
        for unsent in self.unsent.values_mut() {
            unsent.remove_backlog(request);
        }
        if let Some(id) = &watch.id {
            self.names.remove(&(request.connection, id.clone()));
        }
        self.catching_up.remove(&request);
        self.awaiting_read.remove(&request);
        self.progress.cancel(request);
        if let Some(next) = next {
            self.future.remove(&(next.revision, request));
        }
    }

    /// Ends a watch, and returns its final message, which names the revision at which to resume.
    /// For an up-to-date watch that is `revision + 1`, so the caller must already have sent it all
    /// changes up to `revision`.
    pub fn end(
        &mut self,
        request: RequestId,
        revision: u64,
        error: Option<Failure>,
    ) -> Option<Answer> {
        let open = self.all.get(&request)?;
        let resume = open.next.map_or(revision + 1, |next| next.revision);
        let id = open.watch.id.clone();
        self.forget(request);
        Some(Answer::Watch(WatchLine::End { id, end: true, resume, error }))
    }

    /// Whether no client has an open watch on this node.
    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Whether any open watch was started by `watch_range`.
    ///
    /// The client of such a watch may pause it, by ending it and resuming shortly afterwards. To
    /// allow for that, the node keeps compacted history a little longer.
    pub(crate) fn may_pause(&self) -> bool {
        self.ranges > 0
    }

    /// Returns the request ids of all watches.
    pub fn requests(&self) -> Vec<RequestId> {
        self.all.keys().copied().collect()
    }

    /// Returns the watch that `request` started, if it is still open.
    pub fn get(&self, request: RequestId) -> Option<&Watch> {
        self.all.get(&request).map(|open| &open.watch)
    }

    /// Whether the watch `request` was started by `watch_range`. Such a watch reports only changes
    /// in raft mode. If its keys move to another replication mode, it does not follow them there.
    pub(crate) fn is_of_range(&self, request: RequestId) -> bool {
        self.all.get(&request).is_some_and(|open| open.filter.span.is_some())
    }

    /// Returns the raft-mode revision up to which the given watches of `connection` have been sent
    /// all their changes. If `ids` is `None`, all watches of the connection are considered.
    pub(crate) fn sent_up_to(&self, connection: u64, ids: Option<&[Id]>) -> u64 {
        let id = |sequence| RequestId { connection, sequence };
        let behind =
            self.catching_up.range(id(0)..=id(u64::MAX)).map(|request| &*self.all[request]);
        let is_meant = |open: &&OpenWatch| {
            ids.is_none_or(|ids| open.watch.id.as_ref().is_some_and(|id| ids.contains(id)))
        };
        let next = behind.filter(is_meant).filter_map(|open| open.next);
        next.map(|next| next.revision.saturating_sub(1)).fold(self.position, u64::min)
    }

    /// Returns the raft-mode revision up to which changes have been sent to all watches, except
    /// those that are still catching up.
    pub fn position(&self) -> u64 {
        self.position
    }

    /// Sends `changes` in causal or broadcast mode to the watches of their keys. A watch that hits
    /// its output limit misses the remaining changes. It is later sent the current values of those
    /// keys instead.
    pub fn publish(
        &mut self,
        mode: Mode,
        changes: impl IntoIterator<Item = impl Borrow<Change>>,
        mut send: impl FnMut(RequestId, Answer),
    ) {
        if self.is_empty() {
            return;
        }
        let Self { all, live, unsent, awaiting_read, .. } = self;
        let groups = live.entry(mode).or_default();
        let unsent = unsent.entry(mode).or_default();
        if groups.is_empty() && unsent.lagging_watches().next().is_none() {
            return;
        }
        let begun = unsent.end();
        let mut full = BTreeMap::new();
        let mut fan_out = WatchFanOut::new(groups, |to, events: Events, revision| {
            let OpenWatch { watch, unread, .. } = &mut **all.get_mut(&to).expect("it is live");
            unread.add(&events);
            if unread.needs_read_check() {
                awaiting_read.insert(to);
            }
            if unread.is_at_limit() {
                full.insert(to, None);
            }
            send(to, watch.line(mode, events, revision, false));
        });
        for change in changes {
            unsent.add(&change.borrow().key);
            fan_out.take(change.borrow(), KeyMetaChange::default());
        }
        let behind = fan_out.end();
        full.extend(behind.into_iter().map(|(request, start)| (request, Some(start.passed))));
        for (request, passed) in full {
            groups.remove(request, &all[&request]);
            unsent.start_backlog(
                request,
                passed.map_or(unsent.end(), |passed| begun + passed as u64),
            );
        }
        unsent.clear_if_unneeded();
    }

    /// Sends the new raft-mode changes, up to `revision`, to all up-to-date watches. If that is too
    /// much for one watch, it is marked as lagging, and replays the rest from history later. So it
    /// does not delay the other watches.
    pub fn advance(
        &mut self,
        revision: u64,
        history: &History,
        mut send: impl FnMut(RequestId, Answer),
    ) {
        if revision == self.position {
            return;
        }
        let from = self.position + 1;
        self.start_future_watches(revision);
        self.position = revision;
        let live = self.live.get(&Mode::Raft).filter(|groups| !groups.is_empty());
        let Some(groups) = live else { return };
        let behind: Vec<_> = if is_jump(history, from - 1) {
            groups.requests().map(|request| (request, from)).collect()
        } else {
            let mut fan_out = WatchFanOut::new(groups, |to, events, revision| {
                send(to, self.all[&to].watch.line(Mode::Raft, events, revision, false));
            });
            for event in history.since(from) {
                fan_out.take(&Change::of(event), metas_of(event));
            }
            let behind = fan_out.end().into_iter();
            behind.map(|(request, start)| (request, start.revision)).collect()
        };
        for (request, from) in behind {
            self.fall_behind(request, from);
        }
    }

    /// When the next progress line is due.
    pub fn deadline(&self) -> Option<Time> {
        self.progress.next()
    }

    /// Returns the watches that are due for a progress line, and restarts their timers. Watches
    /// that still have changes to be sent are omitted.
    pub(crate) fn take_quiet(&mut self, now: Time) -> Vec<RequestId> {
        let mut quiet = Vec::new();
        while let Some(request) = self.progress.take_due(now) {
            let interval = self.all[&request].watch.progress.expect("it has a timer");
            self.progress.set(request, progress_at(now, interval));
            let has_backlog = self.unsent.values().any(|unsent| unsent.has_backlog(request));
            if !has_backlog && !self.catching_up.contains(&request) {
                quiet.push(request);
            }
        }
        quiet
    }

    /// Returns the revision that a progress line of the watch `request` may name, given `latest`,
    /// the revision of the watch's main mode. Returns `None` if no revision is certain.
    pub(crate) fn reached(&self, request: RequestId, latest: u64) -> Option<u64> {
        let open = self.all.get(&request)?;
        let has_backlog = self.unsent.values().any(|unsent| unsent.has_backlog(request));
        if has_backlog && open.watch.modes[0] != Mode::Raft {
            return None;
        }
        Some(open.next.map_or(latest, |next| next.revision.saturating_sub(1).min(latest)))
    }

    /// Builds the progress line that tells a watch's client that all changes up to `revision` were
    /// sent.
    pub fn progress(&self, request: RequestId, revision: u64) -> Option<Answer> {
        let open = self.all.get(&request)?;
        let id = open.watch.id.clone();
        Some(Answer::Watch(WatchLine::Progress { id, progress: revision, omitted: None }))
    }

    /// Panics if the bookkeeping of the keys that slow watches have missed is inconsistent. Debug
    /// builds call this after each batch of inputs. It can't verify what the watches were actually
    /// sent.
    pub(crate) fn check_invariants(&self) {
        for unsent in self.unsent.values() {
            unsent.check_invariants();
        }
    }
}

/// Whether the changes after `revision` are too many to process in one go, or are partly compacted.
/// In either case they can't be pushed to watches directly, and each watch must catch up from
/// history on its own.
pub(crate) fn is_jump(history: &History, revision: u64) -> bool {
    const CHANGES_MAX: usize = 32_768;
    revision + 1 < history.floor() || history.len_after(revision) > CHANGES_MAX
}

/// Returns when the next progress line is due, rounded up to 10 ms. So thousands of idle watches
/// wake the node at most a hundred times a second.
fn progress_at(now: Time, interval: Duration) -> Time {
    const TOGETHER_MS: u128 = 10;
    let Time(at) = now + interval;
    let rounds = at.as_micros().div_ceil(TOGETHER_MS * 1_000);
    Time(Duration::from_millis(u64::try_from(rounds * TOGETHER_MS).unwrap_or(u64::MAX)))
}

impl Watch {
    fn line(&self, mode: Mode, events: Events, revision: u64, more: bool) -> Answer {
        let id = self.id.clone();
        let mode = Some(mode).filter(|mode| *mode != Mode::Raft);
        Answer::Watch(WatchLine::Events { id, events, revision, more, mode, omitted: None })
    }
}

fn metas_of(event: &Event) -> KeyMetaChange {
    [&event.after, &event.before].map(|item| item.as_ref().map(Item::meta))
}

impl Change {
    fn of(event: &Event) -> Self {
        let Event { key, kind, revision, before, after, .. } = event;
        let [before, after] = [before, after].map(|item| item.as_ref().map(Item::value));
        Self {
            key: key.clone(),
            kind: *kind,
            revision: *revision,
            before,
            after,
            actor: event.author.actor.clone(),
        }
    }

    fn to_event(&self, with_previous: bool) -> WatchEvent {
        let (value, value_b64) = self.after.clone().map_or((None, None), bytes::split);
        let before = if with_previous { self.before.clone() } else { None };
        let (previous, previous_b64) = before.map_or((None, None), bytes::split);
        WatchEvent {
            kind: self.kind,
            key: self.key.clone(),
            value,
            value_b64,
            previous,
            previous_b64,
            revision: self.revision,
            by: By::of(self.actor.as_ref()),
        }
    }
}

#[cfg(test)]
mod tests;
