//! Watches of modes without history: causal and broadcast mode.
//!
//! Such a watch gets each change as long as its client keeps reading. After some lines, the node
//! checks whether the client has read them. If many more changes arrive before the client has, only
//! their keys are queued. Once the client has caught up, it gets the current values of these keys.
//!
//! A watch that is resumed on another node first gets all existing keys, because that node does not
//! know what the watch has missed.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use distdb_protocol::key::Key;
use distdb_protocol::modes::Mode;
use distdb_protocol::ops::keys::Selection;
use distdb_protocol::ops::watching::{EventKind, Events, Piece};
use distdb_protocol::sizes::{
    CONTENTS_BYTES_MAX, KEY_BYTES_MAX, NOTED_BYTES_MAX, VALUE_JSON_BYTES_MAX,
};
use distdb_protocol::value::Value;

use crate::step::{Answer, Change, RequestId};
use crate::watch::Watches;
use crate::watch::groups::{LIVE_BYTES_MAX, LIVE_EVENTS_MAX};
use crate::watch::lagging::{CATCH_UP_BYTES, CATCH_UP_EVENTS};

// A lagging watch is sent up to `CATCH_UP_BYTES` at a time, plus the change that crosses that
// limit. All of this must fit into one message.
const _: () =
    assert!(CATCH_UP_BYTES + VALUE_JSON_BYTES_MAX + 2 * KEY_BYTES_MAX + 1_024 < CONTENTS_BYTES_MAX);

/// The approximate memory for a queued key, not counting its text.
const NOTE_BYTES: usize = 32;

/// Lets watches read the current keys of causal or broadcast mode. These modes keep no history, so
/// a lagging watch is sent current values instead of the changes that it missed.
pub trait Holder {
    const MODE: Mode;

    /// Returns the current value of `key` (`None` if it does not exist), and its revision.
    fn held(&self, key: &Key) -> (Option<Value>, u64);

    /// Returns the current state of `key`, as a change to send to a watch.
    fn newest(&self, key: &Key) -> Change {
        let (after, revision) = self.held(key);
        let key = key.clone();
        let kind = EventKind::of(after.as_ref());
        Change { key, kind, revision, before: None, after, actor: None }
    }

    /// Returns the existing keys with `prefix` that sort after `after`.
    fn behind<'a>(
        &'a self,
        prefix: &'a str,
        after: Option<&'a Key>,
    ) -> Box<dyn Iterator<Item = &'a Key> + 'a>;
}

/// The most messages of one watch that can be waiting for its client to read them. Sending pauses
/// at `LIVE_EVENTS_MAX` messages, but only between batches, and one batch can have that many too.
/// Hence the factor 2.
pub const UNREAD_LINES_MAX: usize = 2 * LIVE_EVENTS_MAX;

/// The number and size of the messages that a watch was sent since its client was last known to
/// have read everything. It is used for backpressure.
#[derive(Debug, Default)]
pub(super) struct UnreadWatchOutput {
    lines: usize,
    bytes: usize,
}

impl UnreadWatchOutput {
    pub(super) fn add(&mut self, events: &Events) {
        self.lines += 1;
        self.bytes += events.bytes();
    }

    /// Whether this watch has sent enough that the node should find out if the client has read it.
    /// This threshold is well below the one at which sending pauses.
    pub(super) fn needs_read_check(&self) -> bool {
        self.lines >= LIVE_EVENTS_MAX / 4 || self.bytes >= LIVE_BYTES_MAX
    }

    /// Whether the watch has so much unread output that sending must pause until its client has
    /// read it.
    pub(super) fn is_at_limit(&self) -> bool {
        self.lines >= LIVE_EVENTS_MAX || self.bytes >= 3 * LIVE_BYTES_MAX
    }
}

/// The keys that a lagging watch has yet to be sent.
#[derive(Debug, Clone)]
enum WatchBacklog {
    /// The watch is getting its initial listing of all existing keys. The fields are the last key
    /// that was sent (`None` at the start), and the position in the [`UnsentWatchKeyQueue`] from
    /// which it gets changed keys afterwards.
    State(Option<Key>, u64),
    /// The watch has missed changes, whose keys wait in the [`UnsentWatchKeyQueue`]. The number is
    /// the queue position of the first key that the watch still needs.
    Noted(u64),
}

/// The keys of causal or broadcast mode that changed while some watch was lagging, in order of
/// change. Lagging watches are later sent the current values of these keys.
///
/// Invariant: the queue is empty if no watch is lagging.
#[derive(Debug, Default)]
pub(super) struct UnsentWatchKeyQueue {
    keys: VecDeque<Key>,
    /// The queue position of the front of `keys`. Positions count every key that was ever queued,
    /// so they stay valid when old keys are dropped.
    first: u64,
    bytes: usize,
    backlogs: BTreeMap<RequestId, WatchBacklog>,
}

impl UnsentWatchKeyQueue {
    pub(super) fn end(&self) -> u64 {
        self.first + self.keys.len() as u64
    }

    /// Queues a changed key. Beyond the memory limit, the oldest keys are dropped, and the watches
    /// that still need them can't continue.
    pub(super) fn add(&mut self, key: &Key) {
        self.bytes += key.as_str().len() + NOTE_BYTES;
        self.keys.push_back(key.clone());
        while self.bytes > NOTED_BYTES_MAX
            && let Some(key) = self.keys.pop_front()
        {
            self.first += 1;
            self.bytes -= key.as_str().len() + NOTE_BYTES;
        }
    }

    pub(super) fn start_backlog(&mut self, request: RequestId, from: u64) {
        self.backlogs.insert(request, WatchBacklog::Noted(from));
    }

    /// Removes the backlog of a watch that has caught up or ended.
    pub(super) fn remove_backlog(&mut self, request: RequestId) {
        self.backlogs.remove(&request);
        self.clear_if_unneeded();
    }

    /// Empties the queue of changed keys if no lagging watch needs it.
    pub(super) fn clear_if_unneeded(&mut self) {
        if self.backlogs.is_empty() {
            self.first = self.end();
            self.bytes = 0;
            self.keys = VecDeque::new();
        }
    }

    pub(super) fn lagging_watches(&self) -> impl Iterator<Item = RequestId> {
        self.backlogs.keys().copied()
    }

    pub(super) fn has_backlog(&self, request: RequestId) -> bool {
        self.backlogs.contains_key(&request)
    }

    /// Returns the keys that a lagging watch must be sent next, according to its `backlog`. Keys
    /// from the queue of changed keys may lie outside `selection`, so the caller must filter them.
    fn keys_for<'a>(
        &'a self,
        backlog: &'a WatchBacklog,
        selection: &'a Selection,
        holder: &'a impl Holder,
    ) -> Box<dyn Iterator<Item = &'a Key> + 'a> {
        match (backlog, selection) {
            (WatchBacklog::Noted(from), _) => {
                let passed = usize::try_from(from - self.first).expect("they are in memory");
                Box::new(self.keys.range(passed..))
            }
            (WatchBacklog::State(after, _), Selection::Prefix(prefix)) => {
                holder.behind(prefix, after.as_ref())
            }
            (WatchBacklog::State(after, _), Selection::Key(key)) => {
                let is_due = after.is_none() && holder.held(key).0.is_some();
                Box::new(is_due.then_some(key).into_iter())
            }
        }
    }

    /// Panics if the queue keeps keys that no watch needs.
    pub(super) fn check_invariants(&self) {
        let is_needed = !self.backlogs.is_empty();
        assert!(is_needed || self.keys.is_empty(), "keys are queued only for a backlog");
        assert_eq!(self.keys.is_empty(), self.bytes == 0, "only an empty queue has no size");
    }
}

impl Watches {
    /// Makes a watch get all existing keys of `mode` first, and only then their changes.
    pub(crate) fn begin_with_state(&mut self, request: RequestId, mode: Mode) {
        self.live.entry(mode).or_default().remove(request, &self.all[&request]);
        let unsent = self.unsent.entry(mode).or_default();
        unsent.backlogs.insert(request, WatchBacklog::State(None, unsent.end()));
    }

    /// Extends a watch to further `modes`, after the mode of some of its keys has changed.
    pub(crate) fn widen(&mut self, request: RequestId, modes: &[Mode]) {
        for mode in modes {
            let Some(open) = self.all.get_mut(&request) else { return };
            if !open.watch.modes.contains(mode) {
                open.watch.modes.push(*mode);
                self.begin_with_state(request, *mode);
            }
        }
    }

    /// Records that the client on `connection` has read all lines that its watches were sent.
    pub fn on_read(&mut self, connection: u64) {
        let is_of_connection = |request: &RequestId| request.connection == connection;
        for request in self.awaiting_read.extract_if(.., is_of_connection) {
            self.all.entry(request).and_modify(|open| open.unread = UnreadWatchOutput::default());
        }
    }

    /// Sends the lagging watches of `connection` the current values of the keys whose changes they
    /// missed. `holder` has the keys of causal or broadcast mode, and `revision` is its current
    /// revision.
    ///
    /// Returns the watches that can't continue, because the queue of changed keys has overflowed.
    pub(crate) fn tell_newest<H: Holder>(
        &mut self,
        connection: u64,
        (holder, revision): (&H, u64),
        mut send: impl FnMut(RequestId, Answer),
    ) -> Vec<RequestId> {
        let Some(unsent) = self.unsent.get(&H::MODE) else { return Vec::new() };
        let id = |sequence| RequestId { connection, sequence };
        let of_connection = unsent.backlogs.range(id(0)..=id(u64::MAX));
        let mut lost = Vec::new();
        let mut bytes = 0;
        for (request, backlog) in
            of_connection.map(|(id, backlog)| (*id, backlog.clone())).collect::<Vec<_>>()
        {
            let (WatchBacklog::State(_, from) | WatchBacklog::Noted(from)) = backlog;
            if from < self.unsent[&H::MODE].first {
                lost.push(request);
            } else if bytes < CATCH_UP_BYTES {
                bytes += self.send_backlog(request, &backlog, (holder, revision), &mut send);
            }
        }
        lost
    }

    /// Sends a lagging watch one message with the current values of keys that it has missed. If no
    /// such keys remain, the watch gets new changes directly again. Returns the number of bytes
    /// sent.
    fn send_backlog<H: Holder>(
        &mut self,
        request: RequestId,
        backlog: &WatchBacklog,
        (holder, revision): (&H, u64),
        send: &mut impl FnMut(RequestId, Answer),
    ) -> usize {
        let open = self.all.get_mut(&request).expect("who lacks something is there");
        let unsent = self.unsent.get_mut(&H::MODE).expect("it lacks some");
        let watch = &open.watch;
        let mut keys = unsent.keys_for(backlog, &watch.selection, holder);
        let mut piece = Piece::default();
        let mut sent = BTreeSet::new();
        let mut passed = 0;
        let mut last = None;
        while passed < CATCH_UP_EVENTS && piece.bytes() < CATCH_UP_BYTES {
            last = keys.next();
            let Some(key) = last else { break };
            passed += 1;
            if watch.selection.contains(key) && sent.insert(key) {
                let change = holder.newest(key);
                if open.filter.kinds.contains(change.kind) {
                    piece.push(change.to_event(false)).expect("it fits in a line");
                }
            }
        }
        let is_state = matches!(backlog, WatchBacklog::State(..));
        let has_more = last.is_some();
        let rest = match (backlog, last.cloned()) {
            (WatchBacklog::State(_, from), Some(last)) => {
                Some(WatchBacklog::State(Some(last), *from))
            }
            (WatchBacklog::State(_, from), None) => Some(WatchBacklog::Noted(*from)),
            (WatchBacklog::Noted(from), Some(_)) => Some(WatchBacklog::Noted(from + passed as u64)),
            (WatchBacklog::Noted(_), None) => None,
        };
        drop(keys);
        let bytes = piece.bytes();
        if bytes > 0 || is_state && !has_more {
            let more = is_state && has_more;
            send(request, watch.line(H::MODE, piece.take(), revision, more));
        }
        if let Some(rest) = rest {
            unsent.backlogs.insert(request, rest);
        } else {
            unsent.remove_backlog(request);
            open.unread = UnreadWatchOutput::default();
            self.live.entry(H::MODE).or_default().add(request, open);
        }
        bytes
    }
}
