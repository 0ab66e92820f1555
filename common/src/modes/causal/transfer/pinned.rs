//! The snapshot from which a donor serves one state transfer.

use std::time::Duration;

use distdb_protocol::clock::VectorClock;
use distdb_protocol::sizes::FRAME_BYTES_MAX;
use distdb_protocol::time::Time;
use distdb_store::causal::patch::Cursor;
use distdb_store::causal::store::Store;
use distdb_store::causal::version::VERSION_BYTES_MAX;
use distdb_store::hash_tree::{Bucket, BucketSet};

use crate::modes::causal::message::{Message, SyncChunk};

/// The target size of a chunk, in bytes. A chunk ends with the version that reaches this size.
const CHUNK_BYTES: usize = 384 * 1024;

const _: () = assert!(CHUNK_BYTES + 2 * VERSION_BYTES_MAX < FRAME_BYTES_MAX);

/// The most versions that are scanned for one chunk, so that other work is not delayed.
const CHUNK_VERSIONS: usize = 10_000;

/// A snapshot of this node's keys and clocks, taken when a peer began to fetch them. All requests
/// of that state transfer are answered from this snapshot.
#[derive(Debug)]
pub(super) struct PinnedSnapshot {
    session: u64,
    clock: VectorClock,
    lamport: u64,
    store: Store,
    /// The hash tree buckets that the receiver of the state transfer has requested. Only keys in
    /// these buckets are sent.
    buckets: BucketSet,
    last_used_at: Time,
    /// The number of the last heartbeat that this node created before its latest answer to the
    /// fetching peer. Messages arrive in order. So once the peer confirms a higher number, that
    /// answer is no longer in transit.
    beat_before_answer: u64,
}

impl PinnedSnapshot {
    /// Keeps `store` and its vector and Lamport clocks as the snapshot from which one state
    /// transfer is served. `last_beat` is the number of this node's newest heartbeat.
    pub(super) fn new(
        now: Time,
        session: u64,
        last_beat: u64,
        (clock, lamport): (VectorClock, u64),
        store: Store,
    ) -> Self {
        let buckets = BucketSet::default();
        Self {
            session,
            clock,
            lamport,
            store,
            buckets,
            last_used_at: now,
            beat_before_answer: last_beat,
        }
    }

    pub(super) fn session(&self) -> u64 {
        self.session
    }

    /// Records that the fetching peer has sent a request, which resets the snapshot's idle time.
    ///
    /// `last_beat` is the number of this node's newest heartbeat. Later heartbeats are sent after
    /// the answer to this request. So when the peer confirms one, the answer is no longer in
    /// transit.
    pub(super) fn note_request(&mut self, now: Time, last_beat: u64) {
        self.last_used_at = now;
        self.beat_before_answer = last_beat;
    }

    /// Keeps the snapshot from expiring while a slow link is still delivering this node's last
    /// answer.
    ///
    /// `beat` is the last heartbeat that the fetching peer has received. If it was sent before the
    /// answer, the answer may not have arrived yet.
    pub(super) fn note_beat_confirmed(&mut self, now: Time, beat: u64) {
        if beat <= self.beat_before_answer {
            self.last_used_at = now;
        }
    }

    pub(super) fn idle_time(&self, now: Time) -> Duration {
        now.since(self.last_used_at)
    }

    /// Builds the first answer of a state transfer: the snapshot's clocks, and the top-level hashes
    /// of its hash tree.
    pub(super) fn tree_message(&self) -> Message {
        let session = self.session;
        let clock = self.clock.clone();
        let lamport = self.lamport;
        Message::SyncTree { session, clock, lamport, tops: self.store.tree().tops() }
    }

    /// Builds the answer with the hashes of all leaves of `branches`.
    pub(super) fn leaves_message(&self, branches: Vec<u8>) -> Message {
        let leaves = |branch| {
            let leaves = self.store.tree().leaves(branch);
            (branch, leaves.map_or(Vec::new(), |leaves| leaves.to_vec()))
        };
        let leaves = branches.into_iter().map(leaves).collect();
        Message::SyncLeaves { session: self.session, leaves }
    }

    pub(super) fn select_buckets(&mut self, buckets: BucketSet) {
        self.buckets = buckets;
    }

    /// Builds the next chunk of a state transfer: the versions after the cursor `after`, limited to
    /// the hash tree buckets that the receiver has requested.
    pub(super) fn chunk(&self, after: Option<Cursor>) -> SyncChunk {
        let mut entries = Vec::new();
        let mut bytes = 0;
        let mut last = None;
        let mut left = self.store.behind(after.as_ref());
        for (key, version) in left.by_ref().take(CHUNK_VERSIONS) {
            last = Some((key, version));
            if self.buckets.contains(Bucket::of(key)) {
                bytes += version.weight(key);
                entries.push((key.clone(), version.clone()));
            }
            if bytes >= CHUNK_BYTES {
                break;
            }
        }
        let last = left.next().and(last).map(|(key, version)| Cursor::of(key, version));
        drop(left);
        SyncChunk { session: self.session, after, entries, last }
    }
}
