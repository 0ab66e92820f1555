//! Sends changes to live watches. Watches that get the same lines are grouped, so that each line is
//! encoded only once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use distdb_protocol::key::Key;
use distdb_protocol::ops::keys::Selection;
use distdb_protocol::ops::span::Span;
use distdb_protocol::ops::watching::{EventKind, EventKinds, Events, KeyMetaChange, Piece};

use crate::step::{Change, RequestId};
use crate::watch::OpenWatch;

/// The most changes that an up-to-date watch is sent at once. If more arrive, the watch falls
/// behind, and catches up at the pace at which its client reads.
pub(super) const LIVE_EVENTS_MAX: usize = 4_096;

/// The most bytes that an up-to-date watch is sent at once. If more arrive, the watch falls behind,
/// and catches up at the pace at which its client reads.
pub const LIVE_BYTES_MAX: usize = 1024 * 1024;

/// The options of a watch that decide which events it gets, and what they contain.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct WatchFilter {
    pub(super) previous: bool,
    pub(super) kinds: EventKinds,
    /// The range of a `watch_range`, whose events also carry their keys' revisions and leases;
    /// `None` for a plain `watch`.
    pub(super) span: Option<Span>,
}

/// All watches of one key or prefix, as a sorted list of `(options, watches with these options)`.
/// The list usually has one entry, so a `Vec` is smaller than a `BTreeMap`, which allocates eleven
/// slots.
type WatchGroup = Vec<(Arc<WatchFilter>, BTreeSet<RequestId>)>;

/// The up-to-date watches of one replication mode, indexed by the key or prefix that they watch.
#[derive(Debug, Default)]
pub(super) struct WatchGroups {
    of_keys: BTreeMap<Key, WatchGroup>,
    of_prefixes: BTreeMap<String, WatchGroup>,
    /// Maps a prefix length to the number of watched prefixes with that length. To find the watches
    /// of a changed key, only its prefixes of these lengths need to be looked up.
    lengths: BTreeMap<usize, usize>,
}

/// Identifies a group of watches that get identical events. The fields are the watched key or
/// prefix, `true` for a prefix, and the watches' options.
type WatchGroupKey<'a> = (&'a str, bool, &'a WatchFilter);

/// Marks where a revision begins in the batch of changes that a [`WatchFanOut`] is sending to
/// watches. A watch that falls behind resumes from such a mark.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct FanOutRevisionStart {
    pub(super) revision: u64,
    /// How many changes of the batch come before the first change of `revision`.
    pub(super) passed: usize,
}

/// Sends a batch of changes to the up-to-date watches, one revision at a time. When a watch reaches
/// its output limit, the rest of the batch is withheld from it. [`Self::end`] returns those
/// watches, so that they can catch up later.
pub(super) struct WatchFanOut<'a, T> {
    groups: &'a WatchGroups,
    send: T,
    /// The revision whose changes are being buffered, and where it begins in the batch.
    begun: FanOutRevisionStart,
    /// How many changes of the batch have been processed so far.
    taken: usize,
    /// The groups of watches that get changes of the current revision.
    affected: Vec<WatchGroupKey<'a>>,
    batches: BTreeMap<WatchGroupKey<'a>, WatchGroupBatch<'a>>,
}

/// The output that one [`WatchFanOut`] produces for a group of watches that get identical events.
struct WatchGroupBatch<'a> {
    requests: &'a BTreeSet<RequestId>,
    /// The next message for this group of watches. It collects the events of one revision, and is
    /// sent when that revision is complete.
    piece: Piece,
    /// How many events this group of watches has been sent so far from the current batch of
    /// changes. `bytes` is their total size.
    events: usize,
    bytes: usize,
    /// Set once this group of watches has hit its output limit: the first revision that was
    /// withheld, from which the group must catch up later.
    waits_from: Option<FanOutRevisionStart>,
}

impl WatchFilter {
    /// Whether a watch with this filter gets an event of `kind` for `key`. The caller must already
    /// have matched `key` against the watched key or prefix. A watch without a range (`span`) never
    /// gets binary keys.
    pub(super) fn wants(&self, kind: EventKind, key: &Key) -> bool {
        self.kinds.contains(kind)
            && self.span.as_ref().map_or(!key.is_binary(), |span| span.has(key))
    }

    /// Appends `change` as an event to `piece`, the next message for the watches with this filter.
    /// Returns `false` if the message has no space for it.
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
                if remove_from_group(group, filter, request) {
                    self.of_keys.remove(key);
                }
            }
            Selection::Prefix(prefix) => {
                let Some(group) = self.of_prefixes.get_mut(prefix) else { return };
                if remove_from_group(group, filter, request) {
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

    /// Returns the groups of watches that cover `key`. Each item has the watched key or prefix,
    /// `true` if it is a prefix, and the group.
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

/// Removes a watch from `group`. Returns whether the group is now empty.
fn remove_from_group(group: &mut WatchGroup, filter: &WatchFilter, request: RequestId) -> bool {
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
    /// Creates a sender of changes to the watches in `groups`. It calls
    /// `send(watch, events, revision)` once for each message.
    pub(super) fn new(groups: &'a WatchGroups, send: T) -> Self {
        Self {
            groups,
            send,
            begun: FanOutRevisionStart::default(),
            taken: 0,
            affected: Vec::new(),
            batches: BTreeMap::new(),
        }
    }

    /// Buffers `change` for every watch of its key. If it starts a new revision, the previous
    /// revision's events are sent first.
    pub(super) fn take(&mut self, change: &Change, metas: KeyMetaChange) {
        if change.revision != self.begun.revision {
            self.end_revision();
            self.begun = FanOutRevisionStart { revision: change.revision, passed: self.taken };
        }
        self.taken += 1;
        for (text, is_prefix, group) in self.groups.of(&change.key) {
            for (filter, requests) in
                group.iter().filter(|(filter, _)| filter.wants(change.kind, &change.key))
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
            if batch.is_full() {
                batch.waits_from = Some(self.begun);
                return;
            }
            self.affected.push(group_key);
        }
        if !group_key.2.add_to(&mut batch.piece, change, metas) {
            batch.piece.take();
            batch.waits_from = Some(self.begun);
        }
    }

    fn end_revision(&mut self) {
        for group_key in self.affected.drain(..) {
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

    /// Sends the changes of the final revision, which are still buffered. Returns the watches that
    /// were cut off for getting too much at once, each with the first revision that it missed.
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
    fn is_full(&self) -> bool {
        self.events >= LIVE_EVENTS_MAX || self.bytes >= LIVE_BYTES_MAX
    }
}
