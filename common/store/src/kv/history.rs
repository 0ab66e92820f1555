//! The history of keys: the changes of the replicated state, in order, as far back as they are
//! kept.
//!
//! ```text
//!            floor                                    revision
//!              │                                          │
//!   forgotten  │ change, change, change, ...       change  │  the store: current values
//! ─────────────┴──────────────────────────────────────────┴──
//! ```
//!
//! Every change has the values of its key before and after it, and the revision of the key's
//! previous change. A sparse index has every eighth change of each key. To find a key's value at a
//! revision, we start at its next indexed change, and follow the links back. So a lookup takes
//! logarithmic time, and most writes only append to a list.
//!
//! The *floor* is the compaction revision. It is part of the replicated state, and a log entry
//! raises it. Reads below the floor are refused at once. Each node then *sweeps*: it removes the
//! older changes from memory in small steps. The last change at or before the floor stays, because
//! it tells the time of the state at the floor. Answers do not depend on how far a node has swept.

mod index;
mod saved;

pub use saved::Kept;

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::num::NonZeroU64;

use distdb_protocol::access::Actor;
use distdb_protocol::key::Key;
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::status::ClockSetBack;
use distdb_protocol::ops::watching::EventKind;
use imbl::Vector;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::key_map::{KeyMap, KeyMapSubtreeSummary, SummarizedMapValue};
use crate::kv::history::index::{HistoryChangeLocation, HistoryKeyIndex, SEARCHED_MAX, is_sampled};
use crate::kv::revision_jump::UnchangedRun;
use crate::kv::store::{Item, Store};

/// The approximate memory for one change, not counting the value that it replaced.
const CHANGE_BYTES: u64 = 256;

/// If a change's timestamp is more than this many ms before the previous change's, the wall clock
/// is reported as having been set back. Smaller steps are normal clock skew between successive
/// leaders.
pub(crate) const SET_BACK_MS_MAX: u64 = 10_000;

/// Who made a change, and when.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Author {
    /// The user who made the change; `None` if a lease expired.
    pub actor: Option<Actor>,
    /// The time of the change in milliseconds since 1970, by the leader's clock.
    pub unix_ms: u64,
}

/// A change of a key.
#[derive(Debug, Clone)]
pub struct Event {
    pub key: Key,
    pub kind: EventKind,
    pub revision: u64,
    pub author: Author,
    /// The time of the change by the Raft log's clock, which never goes back, and stops while the
    /// cluster is down.
    pub log_ms: u64,
    /// The key's value before the change; `None` if the key did not exist.
    pub before: Option<Item>,
    /// The key's value after the change; `None` if the change removed the key.
    pub after: Option<Item>,
    /// The revision of the key's previous change; 0 if unknown.
    previous: u64,
    location: HistoryChangeLocation,
}

/// The revision at which a key was removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct DeletionRevision(u64);

impl SummarizedMapValue for DeletionRevision {
    fn summary(&self) -> KeyMapSubtreeSummary {
        KeyMapSubtreeSummary { modified: self.0, ..KeyMapSubtreeSummary::ONE }
    }
}

/// The history of changes to Raft-replicated keys, oldest first. It reaches back to the compaction
/// revision, `floor`.
///
/// Invariants:
///
/// - `events` is sorted by revision, and by the Raft log's clock (`log_ms`).
/// - `deleted` maps each key whose last change is a deletion to that change's revision.
/// - `bytes` is the total size of `events`.
#[derive(Debug, Clone)]
pub struct History {
    events: Vector<Event>,
    deleted: KeyMap<DeletionRevision>,
    index: HistoryKeyIndex,
    /// An index for finding the revision that was current at a given wall-clock time. It holds
    /// `(unix_ms, revision)` pairs, in ascending order of both. The times come from the leaders'
    /// clocks.
    ///
    /// The newest revisions may be missing: a revision is added only when a change with a later
    /// time follows it.
    times: Vector<(u64, u64)>,
    /// The compaction revision: the oldest revision that can be read.
    floor: u64,
    bytes: u64,
    /// The part of `bytes` that snapshots leave out. For the oldest readable revision (`floor`), a
    /// snapshot omits the keys' previous values and who changed them.
    unsaved_bytes: u64,
    /// A running hash of all changes so far, including compacted ones.
    digest: u64,
    set_back: Option<ClockSetBack>,
    /// A cached copy of the cluster version. It comes from the log, and is not part of the state.
    cluster_version: u32,
}

/// Equality ignores the link to the key's previous change (`previous`). Nodes free compacted
/// changes at different times, so that link can differ between equal histories.
impl PartialEq for Event {
    fn eq(&self, other: &Self) -> bool {
        let what = |event: &Self| (event.kind, event.revision, event.author.clone(), event.log_ms);
        self.key == other.key
            && what(self) == what(other)
            && (&self.before, &self.after) == (&other.before, &other.after)
    }
}

impl Eq for History {}

impl Default for History {
    fn default() -> Self {
        Self {
            events: Vector::default(),
            deleted: KeyMap::default(),
            index: HistoryKeyIndex::default(),
            times: Default::default(),
            floor: 1,
            bytes: 0,
            unsaved_bytes: 0,
            digest: 0,
            set_back: None,
            cluster_version: 0,
        }
    }
}

impl History {
    /// Records a change of `key`. Revisions must not decrease from call to call.
    pub fn push(
        &mut self,
        key: Key,
        kind: EventKind,
        revision: u64,
        (author, log_ms): (Author, u64),
        (before, after): (Option<Item>, Option<Item>),
    ) {
        let previous = match &before {
            Some(item) => item.mod_revision,
            None => self.set_deleted(&key, None).unwrap_or(0),
        };
        self.digest = xxh3_64_with_seed(key.as_bytes(), self.digest ^ revision);
        if previous == revision {
            return self.amend(&key, kind, revision, after);
        }
        if after.is_none() {
            self.set_deleted(&key, Some(revision));
        }
        let last = self.events.back();
        let set_back =
            last.and_then(|last| set_back_between(last.author.unix_ms, author.unix_ms, revision));
        self.set_back = set_back.or(self.set_back);
        // If several revisions have the same timestamp, the index `times` stores only the last one.
        // A revision is known to be the last only when a later timestamp arrives. So this indexes
        // the previous change, not the new one.
        let is_later =
            |last: &&Event| last.revision < revision && last.author.unix_ms < author.unix_ms;
        if let Some(last) = last.filter(is_later) {
            index_by_time(&mut self.times, last);
        }
        let last = last.filter(|last| last.revision == revision);
        let location = last.map(|last| last.location.next(key < last.key)).unwrap_or_default();
        let mut event =
            Event { key, kind, revision, author, log_ms, before, after, previous, location };
        event.add_to_index(&mut self.index);
        self.bytes += event.weight();
        self.events.push_back(event);
    }

    /// Merges a second change of `key` at the same revision into the first: a transaction that
    /// changes a key twice makes one change in history.
    fn amend(&mut self, key: &Key, kind: EventKind, revision: u64, after: Option<Item>) {
        let at = self.position_among(self.position(revision), key, revision);
        let at = at.expect("it was changed at this revision");
        let event = self.events.get_mut(at).expect("it was just seen");
        event.kind = kind;
        event.after = after;
        // Index this change, which now combines two writes to the key in one transaction. Normally
        // only every eighth version of a key is indexed, to keep lookups short. Combining writes
        // skips a version number, or resets it after a delete, so that eighth version could be
        // missed.
        self.index.add(key, revision, &mut event.location);
        if event.after.is_some() {
            return;
        }
        let previous = if event.before.is_some() { revision } else { event.previous };
        if event.before.is_none() {
            let nothing = self.events.remove(at);
            self.index.remove(key, revision, nothing.location);
            self.bytes -= nothing.weight();
        }
        if previous != 0 {
            self.set_deleted(key, Some(previous));
        }
    }

    /// Records that `key` was deleted at `revision`, or clears that record for `None`. Returns the
    /// revision that was recorded before.
    fn set_deleted(&mut self, key: &Key, revision: Option<u64>) -> Option<u64> {
        self.deleted.set(key, |_| revision.map(DeletionRevision)).map(|deletion| deletion.0)
    }

    /// Returns the compaction revision: the oldest revision that can be read.
    pub fn floor(&self) -> u64 {
        self.floor
    }

    /// If a restore from a backup has skipped `revision`, returns the next revision that has a
    /// change, or `latest` if there is none. `revision` must not be compacted.
    ///
    /// A restore makes the revision jump ahead. A client may still know a skipped revision from
    /// before the restore, but that revision's changes are lost.
    pub(crate) fn end_of_gap(&self, revision: u64, latest: u64) -> Option<u64> {
        let is_gap =
            |previous, next| UnchangedRun { previous, revision, next }.is_gap(self.cluster_version);
        // Fast path: a restore skips many revisions. If the whole history spans fewer, it has no
        // such gap.
        if !is_gap(self.floor, latest) {
            return None;
        }
        let at = self.position(revision);
        let change = |at| self.events.get(at).map(|event| event.revision);
        // A restore shows only as a long run of revisions without a change, starting after the
        // backup's last change. No marker is needed, so backups of older releases work too.
        let previous = at.checked_sub(1).and_then(change).unwrap_or(0).max(self.floor);
        let next = change(at).unwrap_or(latest);
        is_gap(previous, next).then_some(next)
    }

    pub(super) fn set_cluster_version(&mut self, version: u32) {
        self.cluster_version = version;
    }

    /// Returns the latest backward jump of the leaders' wall clock. Returns `None` if there was
    /// none, or if it happened before the compaction revision.
    pub fn set_back(&self) -> Option<ClockSetBack> {
        self.set_back.filter(|set_back| set_back.revision >= self.floor)
    }

    /// Compacts the history, so that `floor` becomes the oldest readable revision. [`Self::sweep`]
    /// frees the memory later.
    pub fn compact(&mut self, floor: u64) {
        if floor > self.floor {
            self.floor = floor;
            // Snapshots omit the values that were replaced at revision `floor`. Those could fill
            // most of a snapshot, for example if that revision deleted all keys. They stay in
            // memory, because lagging watches need them.
            let at_floor = self.since(floor).take_while(|event| event.revision == floor);
            self.unsaved_bytes = at_floor.map(|event| event.weight() - event.base_weight()).sum();
        }
    }

    /// Undoes a compaction, by setting the compaction revision back to `floor`. Call this only
    /// before [`Self::sweep`] has removed the compacted changes from memory.
    pub fn lower_floor(&mut self, floor: u64) {
        self.floor = floor;
    }

    /// Removes at most `count` compacted changes from memory. Returns whether more remain to
    /// remove.
    pub fn sweep(&mut self, count: usize) -> bool {
        for _ in 0..count {
            if !self.has_forgotten() {
                return false;
            }
            let event = self.events.pop_front().expect("it was just seen");
            self.bytes -= event.weight();
            self.index.remove(&event.key, event.revision, event.location);
            if self.deleted.get(&event.key) == Some(&DeletionRevision(event.revision)) {
                self.set_deleted(&event.key, None);
            }
            let first = self.events.front().map_or(0, |event| event.revision);
            while self.times.front().is_some_and(|(_, revision)| *revision < first) {
                self.times.pop_front();
            }
        }
        self.has_forgotten()
    }

    /// Whether compacted changes remain for [`Self::sweep`] to remove.
    pub fn has_forgotten(&self) -> bool {
        let is_behind = self.events.front().is_some_and(|event| event.revision < self.floor);
        is_behind && self.events.get(1).is_some_and(|next| next.revision <= self.floor)
    }

    /// The number of changes in memory, including compacted ones that [`Self::sweep`] has not freed
    /// yet.
    #[expect(clippy::len_without_is_empty, reason = "no caller asks that")]
    pub fn len(&self) -> usize {
        self.events.len()
    }

    /// The number of changes after a revision.
    pub fn len_after(&self, revision: u64) -> usize {
        self.len() - self.position(revision.saturating_add(1))
    }

    /// The approximate size of the changes in memory, in bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The part of [`Self::bytes`] that a snapshot contains.
    pub fn saved_bytes(&self) -> u64 {
        self.bytes - self.unsaved_bytes
    }

    /// Returns a hash that is equal for histories with the same changes and compaction revision.
    pub fn digest(&self) -> u64 {
        xxh3_64_with_seed(&self.floor.to_le_bytes(), self.digest)
    }

    /// Returns the changes from `revision` on, in order, omitting compacted ones.
    pub fn since(&self, revision: u64) -> impl Iterator<Item = &Event> {
        self.since_amid(revision, 0)
    }

    /// Returns the changes that are not compacted, newest first. With `before`, only those older
    /// than that key's change at that revision; there are none if that change is compacted or unknown.
    pub fn backwards(&self, before: Option<(u64, &Key)>) -> impl Iterator<Item = &Event> {
        let first = self.position(self.floor);
        let end = before.map_or(Some(self.len()), |(revision, key)| {
            let of_revision = Some(self.position(revision)).filter(|at| *at < self.len())?;
            self.position_among(of_revision, key, revision)
        });
        let events = self.events.focus().narrow(first..end.unwrap_or(0).max(first));
        events.into_iter().rev().inspect(|_| crate::work_counter::add(1))
    }

    /// Returns the changes after `revision` that are still in memory, even if they are compacted.
    pub(crate) fn unswept_after(&self, revision: u64) -> impl Iterator<Item = &Event> {
        self.events.focus().narrow(self.position(revision + 1)..).into_iter()
    }

    /// The wall-clock time of the last change at or before `revision`, if that is still in memory.
    pub(crate) fn time_at(&self, revision: u64) -> Option<u64> {
        let last = self.position(revision + 1).checked_sub(1)?;
        self.events.get(last).map(|event| event.author.unix_ms)
    }

    /// Returns the changes from `revision` on, in order, omitting compacted ones. Skips the first
    /// `passed` changes, so that a reader can resume in the middle of a revision that changed
    /// several keys.
    pub fn since_amid(&self, revision: u64, passed: usize) -> impl Iterator<Item = &Event> {
        let from = self.position(revision.max(self.floor)) + passed;
        self.events.focus().narrow(from..).into_iter()
    }

    /// Returns the revision of the first change after the wall-clock time `unix_ms`, or `None` if
    /// there is none. If that change is compacted, returns some revision below the compaction
    /// revision.
    ///
    /// If the clock was set back, the time `unix_ms` may have occurred more than once. This uses
    /// its latest occurrence.
    pub fn first_behind(&self, unix_ms: u64) -> Option<u64> {
        self.events.back().filter(|newest| newest.author.unix_ms > unix_ms)?;
        let earlier = partition_point(&self.times, |(time, _)| *time <= unix_ms);
        let last = earlier.checked_sub(1).and_then(|at| self.times.get(at));
        let behind = self.position(last.map_or(0, |(_, revision)| revision + 1));
        self.events.get(behind).map(|event| event.revision)
    }

    /// Finds the last change made before the time `log_ms`, by the Raft log's clock, and returns
    /// its revision plus one. Returns 1 if no change is that old.
    pub fn first_since(&self, log_ms: u64) -> u64 {
        let older = partition_point(&self.events, |event| event.log_ms < log_ms);
        let last = older.checked_sub(1).and_then(|at| self.events.get(at));
        last.map_or(1, |event| event.revision + 1)
    }

    /// Returns the revision of the `count`th newest change, where 1 is the newest.
    pub fn nth_from_end(&self, count: usize) -> Option<u64> {
        let at = self.events.len().checked_sub(count)?;
        self.events.get(at).map(|event| event.revision)
    }

    /// Returns the value that `key` had at `revision`, which must not be older than the compaction
    /// revision.
    pub fn at<'a>(&'a self, store: &'a Store, key: &Key, revision: u64) -> Option<&'a Item> {
        let held = store.get(key);
        let last = self.last_change(key, held);
        if last <= revision {
            return held;
        }
        self.first_changes_since(key, revision + 1, last).last()?.before.as_ref()
    }

    /// Returns the changes of `key`, newest first.
    pub fn of<'a>(&'a self, store: &Store, key: &'a Key) -> impl Iterator<Item = &'a Event> {
        self.chain(key, 0, self.last_change(key, store.get(key))).map(|(_, event)| event)
    }

    /// Returns the changes of `key` from the revision `from` on, oldest first.
    pub fn of_since<'a>(
        &'a self,
        store: &Store,
        key: &'a Key,
        mut from: u64,
    ) -> impl Iterator<Item = &'a Event> {
        let last = self.last_change(key, store.get(key));
        let stretches = std::iter::from_fn(move || {
            let events: Vec<_> = self.first_changes_since(key, from, last).collect();
            from = events.first()?.revision + 1;
            Some(events.into_iter().rev())
        });
        stretches.flatten()
    }

    /// Locates the changes of `key` from the revision `from` on, newest first. Yields
    /// `(revision, offset)` for [`Self::since_amid`]. One revision can change several keys, and
    /// `offset` is this change's position among them.
    pub fn positions_of(
        &self,
        store: &Store,
        key: &Key,
        from: u64,
    ) -> impl Iterator<Item = (u64, usize)> {
        let last = self.last_change(key, store.get(key));
        self.chain(key, from, last).map(|(passed, event)| (event.revision, passed))
    }

    /// Returns the deleted keys that begin with `prefix`, in key order from `start` on. Only keys
    /// whose deletion is still in the history are included.
    pub fn deleted<'a>(
        &'a self,
        prefix: &'a str,
        start: Option<&str>,
    ) -> impl Iterator<Item = &'a Key> {
        self.deleted.range(prefix, start).map(|(key, _)| key)
    }

    pub(super) fn deletions(&self) -> &KeyMap<DeletionRevision> {
        &self.deleted
    }

    /// The revision of the last change of `key`, or 0 if it is unknown. `held` is the key's current
    /// value in the store, or `None` if the key does not exist.
    fn last_change(&self, key: &Key, held: Option<&Item>) -> u64 {
        held.map_or_else(
            || self.deleted.get(key).map_or(0, |deletion| deletion.0),
            |item| item.mod_revision,
        )
    }

    /// Finds the earliest few changes of `key` from the revision `from` on, and yields them in
    /// reverse order. `last` is the revision of the key's latest change.
    fn first_changes_since<'a>(
        &'a self,
        key: &Key,
        from: u64,
        last: u64,
    ) -> impl Iterator<Item = &'a Event> {
        let from = from.max(self.floor);
        // Each change links to the key's previous change. Follow those links back, from the key's
        // next indexed change, or from its latest change if none is indexed.
        self.chain(key, from, self.index.next(key, from).unwrap_or(last)).map(|(_, event)| event)
    }

    /// Iterates over the changes of `key`, newest first, from the revision `last` back to the
    /// revision `from`. Each change comes with its position among the changes of the same revision.
    fn chain<'a>(
        &'a self,
        key: &Key,
        from: u64,
        mut last: u64,
    ) -> impl Iterator<Item = (usize, &'a Event)> {
        std::iter::from_fn(move || {
            let first = (last >= from.max(self.floor)).then(|| self.position(last))?;
            let at = self.position_among(first, key, last)?;
            last = self.events[at].previous;
            Some((at - first, &self.events[at]))
        })
    }

    /// The position in `events` of the change of `key` at `revision`. `first` is the position of
    /// that revision's first change.
    fn position_among(&self, first: usize, key: &Key, revision: u64) -> Option<usize> {
        crate::work_counter::add(1);
        let is_wanted = |event: &Event| event.key == *key && event.revision == revision;
        let of_revision = self.events.focus().narrow(first..).into_iter();
        if let Some(passed) = of_revision.take(SEARCHED_MAX.into()).position(is_wanted) {
            return Some(first + passed);
        }
        let wanted = (revision, self.index.run_of(key, revision), key);
        let at = partition_point(&self.events, |event| {
            (event.revision, event.location.run, &event.key) < wanted
        });
        self.events.get(at).is_some_and(is_wanted).then_some(at)
    }

    /// The position in `events` of the first change at or after `revision`. Revisions tend to have
    /// similar numbers of changes, so the search starts at an interpolated guess, and widens.
    fn position(&self, revision: u64) -> usize {
        let Some(first) = self.events.front().filter(|event| event.revision < revision) else {
            return 0;
        };
        let Some(last) = self.events.back().filter(|event| event.revision >= revision) else {
            return self.len();
        };
        let share = u128::from(revision - first.revision) * self.len() as u128;
        let guess = share / u128::from(last.revision - first.revision + 1);
        let mut at = usize::try_from(guess).expect("it is a position");
        let mut stride = 1_usize;
        // Loop invariant: the change at `low` is before `revision`, and that at `high` is not.
        let mut events = self.events.focus();
        let mut low = 0;
        let mut high = self.len() - 1;
        while high - low > 1 {
            at = at.clamp(low + 1, high - 1);
            if events.index(at).revision < revision {
                low = at;
                at = at + stride.min((high - at) / 2);
            } else {
                high = at;
                at = at - stride.min((at - low) / 2);
            }
            stride = stride.saturating_mul(16);
        }
        high
    }

    /// Panics if an invariant of this type is broken. Reads every change.
    pub(super) fn check_invariants(&self) {
        self.check_cheap_invariants();
        assert!(
            self.events.iter().is_sorted_by_key(|event| event.revision),
            "revisions never fall"
        );
        assert!(self.events.iter().is_sorted_by_key(|event| event.log_ms), "`log_ms` never falls");
        let bytes: u64 = self.events.iter().map(Event::weight).sum();
        assert_eq!(self.bytes, bytes, "`bytes` is the size of all changes");
        let mut deleted = BTreeMap::new();
        for event in &self.events {
            if event.after.is_none() {
                deleted.insert(&event.key, event.revision);
            } else {
                deleted.remove(&event.key);
            }
        }
        assert_eq!(self.deleted.len(), deleted.len(), "`deleted` has only deleted keys");
        for (key, revision) in deleted {
            let known = self.deleted.get(key).map(|deletion| deletion.0);
            assert_eq!(known, Some(revision), "`deleted` has the last change of each deleted key");
        }
    }

    /// Checks the invariants that take constant time.
    pub(super) fn check_cheap_invariants(&self) {
        assert_eq!(self.events.is_empty(), self.bytes == 0, "only an empty history has no size");
        assert!(self.deleted.len() <= self.events.len(), "each deleted key has a change");
    }
}

impl Event {
    /// Adds this change to the index of changes by key, if lookups need it there.
    ///
    /// About every eighth change of a key is indexed, and lookups follow links from those to the
    /// others. A change in a very large revision is also indexed if a binary search of that
    /// revision would miss it.
    fn add_to_index(&mut self, index: &mut HistoryKeyIndex) {
        let [before, after] =
            [&self.before, &self.after].map(|item| item.as_ref().map(|item| item.version));
        if self.location.is_hard_to_find() || self.previous != 0 && is_sampled(before, after) {
            index.add(&self.key, self.revision, &mut self.location);
        }
    }

    /// The estimated size of a change in bytes, without its user and the key's old value.
    ///
    /// The length of a text key is left out, so that all releases compute the same size. The length
    /// of a binary key is added, because such a key can be long.
    fn base_weight(&self) -> u64 {
        CHANGE_BYTES + if self.key.is_binary() { self.key.as_bytes().len() as u64 } else { 0 }
    }

    fn weight(&self) -> u64 {
        let actor = self.author.actor.as_ref().map_or(0, Actor::bytes) as u64;
        self.base_weight()
            + actor
            + self.before.as_ref().map_or(0, |item| item.bytes().len() as u64)
    }
}

/// Detects a clock that was set back between two consecutive changes, made at `first_ms` and
/// `second_ms`. `revision` is that of the second change.
pub(crate) fn set_back_between(
    first_ms: u64,
    second_ms: u64,
    revision: u64,
) -> Option<ClockSetBack> {
    let by_ms = first_ms.saturating_sub(second_ms);
    (by_ms > SET_BACK_MS_MAX).then(|| ClockSetBack::from_fields(revision, by_ms))
}

/// Appends the time and revision of `event` to `times`. First removes the entries whose time is not
/// earlier, as after a clock was set back, so that the times keep increasing.
fn index_by_time(times: &mut Vector<(u64, u64)>, event: &Event) {
    let unix_ms = event.author.unix_ms;
    while times.back().is_some_and(|(time, _)| *time >= unix_ms) {
        times.pop_back();
    }
    times.push_back((unix_ms, event.revision));
}

/// Like `slice::partition_point`: the number of leading rows for which `is_before` is true.
fn partition_point<T: Clone>(rows: &Vector<T>, is_before: impl Fn(&T) -> bool) -> usize {
    let order = |row: &T| if is_before(row) { Ordering::Less } else { Ordering::Greater };
    let found = rows.binary_search_by(order);
    found.unwrap_or_else(|position| position)
}

/// The failure for a read of a compacted revision. `floor` is the oldest revision that is kept.
pub fn compacted(floor: u64) -> Failure {
    let message = format!("history begins at revision {floor}; earlier revisions were compacted");
    let hint = "read the current values, or use a later revision";
    let failure = Failure::new(ErrorCode::Compacted, message).with_hint(hint);
    Failure { floor: NonZeroU64::new(floor), ..failure }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::kv::store::Head;

    proptest! {
        /// The clock may stand still or go back, and a transaction may undo its own change.
        #[test]
        fn a_time_is_found_whatever_the_clock_does(
            changes in prop::collection::vec((0..8_u64, prop::bool::weighted(0.2)), 1..24)
        ) {
            let (mut history, mut kept) = (History::default(), Vec::new());
            for (revision, (unix_ms, is_undone)) in (2..).zip(changes) {
                let key = Key::try_from(format!("k{revision}").as_str()).expect("a key");
                let head =
                    Head { create_revision: revision, mod_revision: revision, version: 1, lease: None };
                let (item, by) = (Some(Item::new(head, b"")), (Author { actor: None, unix_ms }, 0));
                history.push(key.clone(), EventKind::Put, revision, by.clone(), (None, item.clone()));
                if is_undone {
                    history.push(key, EventKind::Delete, revision, by, (item, None));
                } else {
                    kept.push((unix_ms, revision));
                }
                history.check_invariants();
                for limit in 0..8 {
                    let behind = kept.iter().rev().take_while(|(time, _)| *time > limit).last();
                    prop_assert_eq!(history.first_behind(limit), behind.map(|change| change.1));
                }
            }
        }
    }
}
