//! The staged state, which holds the merge of two states until it replaces the live one.

use std::sync::Arc;

use crate::causal::Causal;
use crate::causal::message::SyncChunk;
use crate::causal::patch::{Cursor, Patch};
use crate::causal::store::Store;
use crate::causal::tree::{Bucket, BucketSet};
use crate::causal::version::Version;
use crate::causal::write::Write;
use crate::clock::VectorClock;
use crate::key::Key;
use crate::sizes::DOT_BYTES;

/// The most versions of this node that are merged in one step, so that other work is not delayed.
const JOIN_VERSIONS: usize = 10_000;

/// The most bytes of versions that one step may remove.
pub(super) const JOIN_BYTES: usize = 1024 * 1024;

/// The merged state, as far as it is complete.
#[derive(Debug)]
pub(super) struct StagedTransferState {
    /// This node's clock when staging began.
    pub(super) ours: VectorClock,
    pub(super) theirs: VectorClock,
    /// The donor's.
    pub(super) lamport: u64,
    pub(super) buckets: BucketSet,
    pub(super) store: Store,
    /// All versions up to here were merged.
    pub(super) cursor: Option<Cursor>,
    /// Writes applied since then that the donor has not seen.
    pub(super) meanwhile: Vec<Arc<Write>>,
    pub(super) meanwhile_bytes: usize,
    /// The keys that have changed, in order.
    pub(super) changed: Vec<Key>,
}

/// The result of merging a chunk.
pub(super) struct MergedTransferChunk {
    pub(super) patch: Patch,
    /// The keys that have changed and had not changed by an earlier chunk.
    pub(super) changed: Vec<Key>,
    /// Whether it was the last chunk.
    pub(super) done: bool,
}

impl Causal {
    /// Replaces this state by `store`, with the writes of `meanwhile` applied to it. The result has
    /// seen everything that this state has, and `theirs`.
    pub(super) fn adopt(
        &mut self,
        mut store: Store,
        theirs: &VectorClock,
        meanwhile: &[Arc<Write>],
    ) {
        for write in meanwhile {
            store.apply(write);
        }
        self.store = store;
        let missing = theirs.iter().filter(|dot| !self.clock.contains(*dot));
        for dot in missing.collect::<Vec<_>>() {
            self.clock.advance(dot);
            self.log.restart(dot);
            self.parked.see(dot);
        }
        self.incoming.forget(&self.clock);
        self.is_pump_due = true;
    }
}

impl StagedTransferState {
    /// Begins with this node's clock and store, and the donor's vector clock and Lamport clock.
    pub(super) fn begin(
        (ours, store): (VectorClock, Store),
        (theirs, lamport): (VectorClock, u64),
    ) -> Self {
        Self {
            ours,
            theirs,
            lamport,
            buckets: BucketSet::default(),
            store,
            cursor: None,
            meanwhile: Vec::new(),
            meanwhile_bytes: 0,
            changed: Vec::new(),
        }
    }

    /// Merges the requested chunk. `None` if a correct node can't have sent it.
    pub(super) fn take(&mut self, chunk: SyncChunk) -> Option<MergedTransferChunk> {
        let SyncChunk { mut entries, mut last, .. } = chunk;
        let has_moved = last.is_none() || last > self.cursor;
        let is_behind = |cursor: &Option<Cursor>, key: &Key, version: &Version| {
            cursor.as_ref().is_none_or(|cursor| !cursor.reaches(key, version))
        };
        let is_sound = |(key, version): &(Key, Version)| {
            let is_within = last.as_ref().is_none_or(|last| last.reaches(key, version));
            is_within && is_behind(&self.cursor, key, version)
        };
        if !has_moved || !entries.iter().all(is_sound) {
            return None;
        }
        if let Some(limit) = self.limit(last.as_ref()) {
            // The rest of the chunk is requested again.
            entries.retain(|(key, version)| limit.reaches(key, version));
            last = Some(limit);
        }
        let patch = self.join(entries, last.as_ref());
        self.store.change(&patch);
        let mut changed = patch.keys();
        changed.retain(|key| self.changed.last() != Some(key));
        self.changed.extend_from_slice(&changed);
        let done = last.is_none();
        self.cursor = last;
        Some(MergedTransferChunk { patch, changed, done })
    }

    /// This node's versions up to `last` that were not merged yet.
    fn held(&self, last: Option<&Cursor>) -> impl Iterator<Item = (&Key, &Version)> {
        let held = self.store.behind(self.cursor.as_ref());
        held.take_while(move |(key, version)| last.is_none_or(|last| last.reaches(key, version)))
    }

    /// Where to stop merging if this node has too many versions up to `last`.
    fn limit(&self, last: Option<&Cursor>) -> Option<Cursor> {
        let mut bytes = 0;
        let is_enough = |(count, (key, _)): &(usize, (&Key, &Version))| {
            bytes += key.as_str().len() + 2 * DOT_BYTES;
            count + 1 >= JOIN_VERSIONS || bytes >= JOIN_BYTES
        };
        let found = self.held(last).enumerate().find(is_enough);
        found.map(|(_, (key, version))| Cursor::of(key, version))
    }

    /// Merges the donor's versions up to `last` in the buckets that differ.
    fn join(&self, entries: Vec<(Key, Version)>, last: Option<&Cursor>) -> Patch {
        // If both have seen the same writes, the one with fewer versions has lost some.
        let nothing = VectorClock::default();
        let is_same = self.ours == self.theirs;
        let (ours, theirs) =
            if is_same { (&nothing, &nothing) } else { (&self.ours, &self.theirs) };
        let held = self.held(last).filter(|(key, _)| self.buckets.contains(Bucket::of(key)));
        Patch::join((held, ours), (entries, theirs))
    }
}
