//! Watches of modes without history: causal and broadcast mode.
//!
//! Such a watch gets each change while its client reads. After some lines it asks whether the
//! client has read them. If many more changes arrive before that, only their keys are recorded.
//! Once the client has caught up, it gets the current values of these keys. A watch that is resumed
//! on another node first gets all existing keys, because that node does not know what it has
//! missed.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::key::Key;
use crate::kv::watch::Watches;
use crate::kv::watch::groups::{LIVE_BYTES_MAX, LIVE_EVENTS_MAX};
use crate::kv::watch::lagging::{CATCH_UP_BYTES, CATCH_UP_EVENTS};
use crate::modes::Mode;
use crate::ops::keys::Selection;
use crate::ops::watching::{EventKind, Events, Piece};
use crate::protocol::Change;
use crate::protocol::{Answer, RequestId};
use crate::sizes::{CONTENTS_BYTES_MAX, KEY_BYTES_MAX, NOTED_BYTES_MAX, VALUE_JSON_BYTES_MAX};
use crate::value::Value;

// A line has the changes sent at once, and the one that exceeds the limit.
const _: () =
    assert!(CATCH_UP_BYTES + VALUE_JSON_BYTES_MAX + 2 * KEY_BYTES_MAX + 1_024 < CONTENTS_BYTES_MAX);

/// The size of a noted key beyond its text.
const NOTE_BYTES: usize = 32;

/// The keys of a node in one mode.
pub trait Holder {
    const MODE: Mode;

    /// The value of a key, and its revision.
    fn held(&self, key: &Key) -> (Option<Value>, u64);

    /// The current value of a key, as a change.
    fn newest(&self, key: &Key) -> Change {
        let (after, revision) = self.held(key);
        let key = key.clone();
        let kind = EventKind::of(after.as_ref());
        Change { key, kind, revision, before: None, after, actor: None }
    }

    /// The existing keys with `prefix` after `after`.
    fn behind<'a>(
        &'a self,
        prefix: &'a str,
        after: Option<&'a Key>,
    ) -> Box<dyn Iterator<Item = &'a Key> + 'a>;
}

/// The most lines that a watch gets before its client has read: the limit, and what is sent at
/// once.
pub const UNREAD_LINES_MAX: usize = 2 * LIVE_EVENTS_MAX;

/// What a watch was sent since its client last read.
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

    /// Whether to ask if the client reads.
    pub(super) fn is_much(&self) -> bool {
        self.lines >= LIVE_EVENTS_MAX / 4 || self.bytes >= LIVE_BYTES_MAX
    }

    /// Whether to send nothing more until the client has read.
    pub(super) fn is_enough(&self) -> bool {
        self.lines >= LIVE_EVENTS_MAX || self.bytes >= 3 * LIVE_BYTES_MAX
    }
}

/// What a watch has yet to be sent.
#[derive(Debug, Clone)]
enum WatchBacklog {
    /// All existing keys after this one; then the keys that were noted from this position on.
    State(Option<Key>, u64),
    /// The keys that were noted from this position on.
    Noted(u64),
}

/// The keys of a mode that have changed while a watch could not be sent them, in order.
///
/// Invariant: empty if no watch lacks any.
#[derive(Debug, Default)]
pub(super) struct UnsentWatchKeyQueue {
    keys: VecDeque<Key>,
    /// The position of the first one.
    first: u64,
    bytes: usize,
    lacks: BTreeMap<RequestId, WatchBacklog>,
}

impl UnsentWatchKeyQueue {
    pub(super) fn end(&self) -> u64 {
        self.first + self.keys.len() as u64
    }

    /// If there are too many keys, the watches that lack the first ones are lost.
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

    pub(super) fn lack(&mut self, request: RequestId, from: u64) {
        self.lacks.insert(request, WatchBacklog::Noted(from));
    }

    /// The watch lacks nothing any more, or has ended.
    pub(super) fn settle(&mut self, request: RequestId) {
        self.lacks.remove(&request);
        self.tidy();
    }

    /// Removes the keys that no watch lacks.
    pub(super) fn tidy(&mut self) {
        if self.lacks.is_empty() {
            self.first = self.end();
            self.bytes = 0;
            self.keys = VecDeque::new();
        }
    }

    /// The watches that lack something.
    pub(super) fn lacking(&self) -> impl Iterator<Item = RequestId> {
        self.lacks.keys().copied()
    }

    pub(super) fn is_lacked_by(&self, request: RequestId) -> bool {
        self.lacks.contains_key(&request)
    }

    /// The next keys for a watch.
    fn lacked<'a>(
        &'a self,
        lack: &'a WatchBacklog,
        selection: &'a Selection,
        holder: &'a impl Holder,
    ) -> Box<dyn Iterator<Item = &'a Key> + 'a> {
        match (lack, selection) {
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
}

impl Watches {
    /// Makes a watch get all existing keys of a mode before their changes.
    pub fn begin_with_state(&mut self, request: RequestId, mode: Mode) {
        self.live.entry(mode).or_default().remove(request, &self.all[&request]);
        let notes = self.notes.entry(mode).or_default();
        notes.lacks.insert(request, WatchBacklog::State(None, notes.end()));
    }

    /// Adds modes to a watch; its keys were in none of them before.
    pub fn widen(&mut self, request: RequestId, modes: &[Mode]) {
        for mode in modes {
            let Some(open) = self.all.get_mut(&request) else { return };
            if !open.watch.modes.contains(mode) {
                open.watch.modes.push(*mode);
                self.begin_with_state(request, *mode);
            }
        }
    }

    /// The client of a connection has read the lines of its watches.
    pub fn on_read(&mut self, connection: u64) {
        let is_its = |request: &RequestId| request.connection == connection;
        for request in self.awaiting_read.extract_if(.., is_its) {
            self.all.entry(request).and_modify(|open| open.unread = UnreadWatchOutput::default());
        }
    }

    /// Sends the watches of a connection the keys of `holder` that they lack; its revision is
    /// `revision`. Returns those that can't go on because too many keys were to be noted.
    pub fn tell_newest<H: Holder>(
        &mut self,
        connection: u64,
        (holder, revision): (&H, u64),
        mut send: impl FnMut(RequestId, Answer),
    ) -> Vec<RequestId> {
        let Some(notes) = self.notes.get(&H::MODE) else { return Vec::new() };
        let id = |sequence| RequestId { connection, sequence };
        let of_it = notes.lacks.range(id(0)..=id(u64::MAX));
        let mut lost = Vec::new();
        let mut bytes = 0;
        for (request, lack) in of_it.map(|(id, lack)| (*id, lack.clone())).collect::<Vec<_>>() {
            let (WatchBacklog::State(_, from) | WatchBacklog::Noted(from)) = lack;
            if from < self.notes[&H::MODE].first {
                lost.push(request);
            } else if bytes < CATCH_UP_BYTES {
                bytes += self.send_backlog(request, &lack, (holder, revision), &mut send);
            }
        }
        lost
    }

    /// Returns how many bytes were sent.
    fn send_backlog<H: Holder>(
        &mut self,
        request: RequestId,
        lack: &WatchBacklog,
        (holder, revision): (&H, u64),
        send: &mut impl FnMut(RequestId, Answer),
    ) -> usize {
        let open = self.all.get_mut(&request).expect("who lacks something is there");
        let notes = self.notes.get_mut(&H::MODE).expect("it lacks some");
        let watch = &open.watch;
        let mut keys = notes.lacked(lack, &watch.selection, holder);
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
        let is_state = matches!(lack, WatchBacklog::State(..));
        let has_more = last.is_some();
        let rest = match (lack, last.cloned()) {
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
            notes.lacks.insert(request, rest);
        } else {
            notes.settle(request);
            open.unread = UnreadWatchOutput::default();
            self.live.entry(H::MODE).or_default().add(request, open);
        }
        bytes
    }
}
