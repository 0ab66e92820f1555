//! Groups of live watches that get the same lines.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::key::Key;
use crate::kv::watch::OpenWatch;
use crate::ops::keys::Selection;
use crate::ops::span::Span;
use crate::ops::watching::{EventKind, EventKinds, Events, KeyMetaChange, Piece};
use crate::protocol::Change;
use crate::protocol::RequestId;

/// The most changes that a live watch gets at once. If there are more, it has to catch up.
pub(super) const LIVE_EVENTS_MAX: usize = 4_096;

/// The most bytes that a live watch gets at once. If there are more, it has to catch up.
pub const LIVE_BYTES_MAX: usize = 1024 * 1024;

/// The options that decide which lines a watch gets.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct WatchFilter {
    pub(super) previous: bool,
    pub(super) kinds: EventKinds,
    /// Only for `watch_range`, whose events also have the revisions and leases of their keys.
    pub(super) span: Option<Span>,
}

/// The watches of the same keys, sorted by their options. Most have one entry, and a map would
/// have room for eleven.
type WatchGroup = Vec<(Arc<WatchFilter>, BTreeSet<RequestId>)>;

/// All groups of a mode.
#[derive(Debug, Default)]
pub(super) struct WatchGroups {
    of_keys: BTreeMap<Key, WatchGroup>,
    of_prefixes: BTreeMap<String, WatchGroup>,
    /// The lengths of the prefixes, with the number of prefixes of each length.
    lengths: BTreeMap<usize, usize>,
}

/// Identifies watches with the same lines: the key or prefix, whether it is a prefix, and their
/// options.
type WatchGroupKey<'a> = (&'a str, bool, &'a WatchFilter);

/// The beginning of a revision.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct FanOutRevisionStart {
    pub(super) revision: u64,
    /// The number of changes before it.
    pub(super) passed: usize,
}

/// Sends changes to live watches, revision by revision. Watches with too many at once have to get
/// them later.
pub(super) struct WatchFanOut<'a, T> {
    groups: &'a WatchGroups,
    send: T,
    /// The revision of the last change, and the number of its changes so far.
    begun: FanOutRevisionStart,
    taken: usize,
    /// The watches that get changes of this revision.
    concerned: Vec<WatchGroupKey<'a>>,
    batches: BTreeMap<WatchGroupKey<'a>, WatchGroupBatch<'a>>,
}

/// The changes for some watches.
struct WatchGroupBatch<'a> {
    requests: &'a BTreeSet<RequestId>,
    /// The changes of this revision.
    piece: Piece,
    /// The number of changes of earlier revisions, and their size.
    events: usize,
    bytes: usize,
    /// From here on they have to get the changes later.
    waits_from: Option<FanOutRevisionStart>,
}

impl WatchFilter {
    /// Whether it gets this change of a key in its selection.
    pub(super) fn wants(&self, kind: EventKind, key: &Key) -> bool {
        self.kinds.contains(kind) && self.span.as_ref().map_or(!key.is_binary(), |it| it.has(key))
    }

    /// Adds a change to a line. Returns whether it fits.
    pub(super) fn add_to(
        &self,
        piece: &mut Piece,
        change: &Change,
        [after, before]: KeyMetaChange,
    ) -> bool {
        let metas = self.span.is_some().then(|| [after, before.filter(|_| self.previous)]);
        piece.push_with(change.to_event(self.previous), metas).is_ok()
    }
}

impl WatchGroups {
    pub(super) fn add(&mut self, request: RequestId, open: &OpenWatch) {
        let group = match &open.watch.selection {
            Selection::Key(key) => self.of_keys.entry(key.clone()).or_default(),
            Selection::Prefix(prefix) => {
                if !self.of_prefixes.contains_key(prefix) {
                    *self.lengths.entry(prefix.len()).or_default() += 1;
                }
                self.of_prefixes.entry(prefix.clone()).or_default()
            }
        };
        match group.binary_search_by(|(filter, _)| filter.cmp(&open.filter)) {
            Ok(at) => group[at].1.extend([request]),
            Err(at) => {
                group.reserve_exact(usize::from(group.is_empty()));
                group.insert(at, (Arc::clone(&open.filter), [request].into()));
            }
        }
    }

    pub(super) fn remove(&mut self, request: RequestId, open: &OpenWatch) {
        let filter = &open.filter;
        match &open.watch.selection {
            Selection::Key(key) => {
                let Some(group) = self.of_keys.get_mut(key) else { return };
                if leave(group, filter, request) {
                    self.of_keys.remove(key);
                }
            }
            Selection::Prefix(prefix) => {
                let Some(group) = self.of_prefixes.get_mut(prefix) else { return };
                if leave(group, filter, request) {
                    self.of_prefixes.remove(prefix);
                    let count = self.lengths.get_mut(&prefix.len()).expect("it was counted");
                    *count -= 1;
                    if *count == 0 {
                        self.lengths.remove(&prefix.len());
                    }
                }
            }
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.of_keys.is_empty() && self.of_prefixes.is_empty()
    }

    pub(super) fn requests(&self) -> impl Iterator<Item = RequestId> {
        let groups = self.of_keys.values().chain(self.of_prefixes.values());
        groups.flatten().flat_map(|(_, requests)| requests).copied()
    }

    /// The groups that follow a key, each with its key or prefix.
    fn of<'a>(&'a self, key: &Key) -> impl Iterator<Item = (&'a str, bool, &'a WatchGroup)> {
        let one = self.of_keys.get_key_value(key).map(|(key, group)| (key.as_str(), false, group));
        let text = key.as_str();
        let prefixes = self.lengths.range(..=text.len()).filter_map(move |(length, _)| {
            let (prefix, group) = self.of_prefixes.get_key_value(text.get(..*length)?)?;
            Some((prefix.as_str(), true, group))
        });
        one.into_iter().chain(prefixes)
    }
}

/// Returns whether the group is empty now.
fn leave(group: &mut WatchGroup, filter: &WatchFilter, request: RequestId) -> bool {
    if let Ok(at) = group.binary_search_by(|(other, _)| (**other).cmp(filter)) {
        let (_, requests) = &mut group[at];
        requests.remove(&request);
        if requests.is_empty() {
            group.remove(at);
        }
    }
    group.is_empty()
}

impl<'a, T: FnMut(RequestId, Events, u64)> WatchFanOut<'a, T> {
    /// `send` sends the events of a line, and their revision, to requests.
    pub(super) fn new(groups: &'a WatchGroups, send: T) -> Self {
        Self {
            groups,
            send,
            begun: FanOutRevisionStart::default(),
            taken: 0,
            concerned: Vec::new(),
            batches: BTreeMap::new(),
        }
    }

    /// Adds a change to the lines of all watches of its key.
    pub(super) fn take(&mut self, change: &Change, metas: KeyMetaChange) {
        if change.revision != self.begun.revision {
            self.end_revision();
            self.begun = FanOutRevisionStart { revision: change.revision, passed: self.taken };
        }
        self.taken += 1;
        for (text, is_prefix, group) in self.groups.of(&change.key) {
            for (filter, requests) in
                group.iter().filter(|(it, _)| it.wants(change.kind, &change.key))
            {
                self.add((text, is_prefix, &**filter), requests, change, metas);
            }
        }
    }

    fn add(
        &mut self,
        group_key: WatchGroupKey<'a>,
        requests: &'a BTreeSet<RequestId>,
        change: &Change,
        metas: KeyMetaChange,
    ) {
        let batch = self.batches.entry(group_key).or_insert_with(|| WatchGroupBatch {
            requests,
            piece: Piece::default(),
            events: 0,
            bytes: 0,
            waits_from: None,
        });
        if batch.waits_from.is_some() {
            return;
        }
        if batch.piece.is_empty() {
            if batch.is_enough() {
                batch.waits_from = Some(self.begun);
                return;
            }
            self.concerned.push(group_key);
        }
        if !group_key.2.add_to(&mut batch.piece, change, metas) {
            batch.piece.take();
            batch.waits_from = Some(self.begun);
        }
    }

    fn end_revision(&mut self) {
        for group_key in self.concerned.drain(..) {
            let batch = self.batches.get_mut(&group_key).expect("it is concerned");
            if batch.piece.is_empty() {
                continue;
            }
            batch.bytes += batch.piece.bytes();
            let events = batch.piece.take();
            batch.events += events.len();
            for request in batch.requests {
                (self.send)(*request, events.clone(), self.begun.revision);
            }
        }
    }

    /// Ends the last revision. Returns the watches that have to wait, and the first revision that
    /// they lack.
    pub(super) fn end(mut self) -> Vec<(RequestId, FanOutRevisionStart)> {
        self.end_revision();
        let waiting = self
            .batches
            .into_values()
            .filter_map(|batch| Some((batch.requests, batch.waits_from?)));
        waiting.flat_map(|(requests, from)| requests.iter().map(move |id| (*id, from))).collect()
    }
}

impl WatchGroupBatch<'_> {
    fn is_enough(&self) -> bool {
        self.events >= LIVE_EVENTS_MAX || self.bytes >= LIVE_BYTES_MAX
    }
}
