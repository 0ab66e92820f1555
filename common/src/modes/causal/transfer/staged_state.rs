//! Merges a donor's keys into a copy of this node's keys, which later replaces the live state.

use std::sync::Arc;

use distdb_protocol::clock::VectorClock;
use distdb_protocol::key::Key;
use distdb_protocol::sizes::DOT_BYTES;
use distdb_store::causal::patch::{Cursor, Patch};
use distdb_store::causal::store::Store;
use distdb_store::causal::version::Version;
use distdb_store::causal::write::Write;
use distdb_store::hash_tree::{Bucket, BucketSet};

use crate::modes::causal::message::SyncChunk;

/// Limits how many of this node's versions are compared with one chunk of a state transfer. This
/// keeps the merge of a chunk from delaying other work.
const JOIN_VERSIONS: usize = 10_000;

/// Limits how many bytes the merge (join) of one state transfer chunk adds to the WAL for removals.
/// The WAL record must list each local version that the merge removes.
pub(in crate::modes::causal) const JOIN_BYTES: usize = 1024 * 1024;

/// A working copy of this node's keys, into which a state transfer merges a peer's versions chunk
/// by chunk.
#[derive(Debug)]
pub(super) struct StagedTransferState {
    /// This node's vector clock at the moment when its keys were copied for the state transfer.
    ours: VectorClock,
    /// The vector clock of the snapshot that the peer is sending.
    theirs: VectorClock,
    /// The Lamport clock of the snapshot that the peer is sending.
    lamport: u64,
    /// The buckets of the hash tree in which the two nodes differ; empty until they are known.
    buckets: BucketSet,
    store: Store,
    /// The last version that the state transfer has covered so far; `None` before the first chunk.
    cursor: Option<Cursor>,
    /// The writes that this node has applied during the state transfer and that the peer's snapshot
    /// lacks. They are applied to the merged keys when the transfer ends.
    interim_writes: Vec<Arc<Write>>,
    interim_bytes: usize,
    /// The keys that the state transfer has changed so far, sorted.
    changed: Vec<Key>,
}

/// The result of a complete transfer, which replaces the node's live state.
pub(super) struct MergedState {
    pub(super) store: Store,
    pub(super) donor_clock: VectorClock,
    pub(super) donor_lamport: u64,
    /// The writes that this node applied while the state transfer was running. They went only to
    /// the node's live store, so the caller must apply them to the merged `store` too.
    pub(super) interim_writes: Vec<Arc<Write>>,
    /// The keys that the state transfer has changed, sorted.
    pub(super) changed: Vec<Key>,
}

/// The result of merging a chunk.
pub(super) struct MergedTransferChunk {
    pub(super) patch: Patch,
    /// The keys that merging this chunk has changed. A key whose versions span two chunks is listed
    /// only the first time that it changes.
    pub(super) changed: Vec<Key>,
    /// Whether the merge is complete.
    pub(super) done: bool,
}

impl StagedTransferState {
    /// Begins the merge for a state transfer. `ours` and `store` are this node's vector clock and a
    /// copy of its keys. `theirs` and `lamport` are the sending peer's vector and Lamport clocks.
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
            interim_writes: Vec::new(),
            interim_bytes: 0,
            changed: Vec::new(),
        }
    }

    pub(super) fn store(&self) -> &Store {
        &self.store
    }

    pub(super) fn cursor(&self) -> Option<&Cursor> {
        self.cursor.as_ref()
    }

    pub(super) fn interim_bytes(&self) -> usize {
        self.interim_bytes
    }

    /// Remembers a write that this node has applied during the state transfer, to apply it to the
    /// merged keys at the end. Skips a write that the peer's snapshot already includes.
    pub(super) fn keep_interim_write(&mut self, write: &Arc<Write>) {
        if !self.theirs.contains(write.dot) {
            self.interim_bytes += write.weight();
            self.interim_writes.push(Arc::clone(write));
        }
    }

    /// Compares the peer's hash tree `leaves` with this node's, and stores and returns the buckets
    /// that differ, which the transfer must fetch. Returns `None` for a duplicate message: buckets
    /// have already been selected.
    pub(super) fn select_differing_buckets(
        &mut self,
        leaves: &[(u8, Vec<u64>)],
    ) -> Option<BucketSet> {
        if !self.buckets.is_empty() {
            return None;
        }
        for (branch, hashes) in leaves {
            for bucket in self.store.tree().differing_leaves(*branch, hashes) {
                self.buckets.insert(bucket);
            }
        }
        Some(self.buckets.clone())
    }

    pub(super) fn finish(self) -> MergedState {
        let Self { store, theirs, lamport, interim_writes, changed, .. } = self;
        MergedState { store, donor_clock: theirs, donor_lamport: lamport, interim_writes, changed }
    }

    /// Merges the next chunk of a state transfer into the working copy of the keys. Returns `None`
    /// if the chunk is invalid: it does not advance the cursor, or has versions outside the range
    /// that it claims to cover.
    pub(super) fn merge_chunk(&mut self, chunk: SyncChunk) -> Option<MergedTransferChunk> {
        let SyncChunk { mut entries, mut last, .. } = chunk;
        let has_moved = last.is_none() || last > self.cursor;
        let is_after = |cursor: &Option<Cursor>, key: &Key, version: &Version| {
            cursor.as_ref().is_none_or(|cursor| !cursor.reaches(key, version))
        };
        let is_in_range = |(key, version): &(Key, Version)| {
            let is_within = last.as_ref().is_none_or(|last| last.reaches(key, version));
            is_within && is_after(&self.cursor, key, version)
        };
        if !has_moved || !entries.iter().all(is_in_range) {
            return None;
        }
        if let Some(limit) = self.step_limit(last.as_ref()) {
            // The chunk's key range holds too many local versions to merge at once. Merge only up
            // to `limit`; the next request fetches the rest again.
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

    /// Iterates over the local versions that the state transfer has not merged yet, up to `last`,
    /// or to the end if `last` is `None`.
    fn unmerged(&self, last: Option<&Cursor>) -> impl Iterator<Item = (&Key, &Version)> {
        let held = self.store.behind(self.cursor.as_ref());
        held.take_while(move |(key, version)| last.is_none_or(|last| last.reaches(key, version)))
    }

    /// Decides whether a state transfer chunk, which ends at `last`, is too much work to merge at
    /// once. If so, returns the position at which to stop.
    ///
    /// The work depends on how many versions this node has in the chunk's key range.
    /// [`JOIN_VERSIONS`] and [`JOIN_BYTES`] limit their number and size.
    fn step_limit(&self, last: Option<&Cursor>) -> Option<Cursor> {
        let mut bytes = 0;
        let is_enough = |(count, (key, _)): &(usize, (&Key, &Version))| {
            bytes += key.as_str().len() + 2 * DOT_BYTES;
            count + 1 >= JOIN_VERSIONS || bytes >= JOIN_BYTES
        };
        let found = self.unmerged(last).enumerate().find(is_enough);
        found.map(|(_, (key, version))| Cursor::of(key, version))
    }

    /// Merges (joins) one chunk of a peer's versions with this node's, and returns the changes to
    /// make here. `entries` are the peer's versions up to the position `last`. Keys in hash tree
    /// buckets that are equal on both nodes are skipped.
    fn join(&self, entries: Vec<(Key, Version)>, last: Option<&Cursor>) -> Patch {
        // Normally, if a node has applied a write but lacks its version, the merge drops that
        // version as overwritten. But nodes with equal vector clocks have applied the same
        // overwrites. If they still differ, one has lost data. Pass empty clocks then, so that the
        // merge keeps all versions.
        let nothing = VectorClock::default();
        let is_same = self.ours == self.theirs;
        let (ours, theirs) =
            if is_same { (&nothing, &nothing) } else { (&self.ours, &self.theirs) };
        let held = self.unmerged(last).filter(|(key, _)| self.buckets.contains(Bucket::of(key)));
        Patch::join((held, ours), (entries, theirs))
    }
}
