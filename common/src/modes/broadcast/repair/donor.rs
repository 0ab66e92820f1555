//! The donor's side of an incremental repair: it queues its peers' requests, and answers them one
//! at a time.

use distdb_protocol::identity::NodeId;
use distdb_protocol::key::Key;
use distdb_protocol::time::Time;
use distdb_store::broadcast::{Store, Write};
use distdb_store::hash_tree::{Bucket, HashTree};

use crate::modes::broadcast::message::Message;
use crate::modes::broadcast::repair::differing_buckets::DifferingBuckets;
use crate::modes::broadcast::repair::message::{
    RepairChunk, RepairChunkId, RepairContent, RepairMessage, RepairQuery, RepairRequest,
};
use crate::modes::broadcast::repair::turns::CHUNK_BYTES_MIN;
use crate::modes::broadcast::sync_donor::bytes_in_chunk;
use crate::modes::broadcast::{BroadcastReplica, BroadcastTimer, Effects};
use crate::observe::{BroadcastEvent, Event};

/// The most keys that a node scans to build one chunk of a repair, so that the scan takes only a
/// few milliseconds. A scan is needed because the store has no index by hash tree bucket: such an
/// index would slow down every write and cost memory.
const EXAMINED_KEYS_MAX: usize = 50_000;

/// The maximum encoded size of one hash tree hash and its index in a repair message.
const HASH_BYTES: usize = 13;

impl BroadcastReplica {
    pub(super) fn on_repair_request(
        &mut self,
        now: Time,
        from: NodeId,
        request: RepairRequest,
        effects: &mut Effects,
    ) {
        if self.ready {
            self.turns.enqueue(now, from, request, self.config.heartbeat_interval);
        } else {
            self.refuse_sync(from, request.id.session, effects);
        }
    }

    pub(super) fn on_repair_poll(
        &mut self,
        now: Time,
        from: NodeId,
        id: RepairChunkId,
        effects: &mut Effects,
    ) {
        self.turns.on_poll(now, from);
        let is_queued = self.turns.is_queued(from, id);
        effects.send(from, Message::Repair(RepairMessage::Status { id, is_queued }));
    }

    /// Sends a chunk to the next peer that waits for a repair from this node. Only one chunk is in
    /// flight at a time, so this first waits until the previous chunk is acknowledged or times out.
    /// Called whenever that may have happened. Spec: TServeRepair.
    pub(in crate::modes::broadcast) fn serve_next_repair(
        &mut self,
        now: Time,
        effects: &mut Effects,
    ) {
        let timeout = self.config.election_timeout;
        if self.turns.deadline(timeout).is_none_or(|deadline| deadline <= now) {
            self.begin_next_turn(now, effects);
        }
        match self.turns.deadline(timeout) {
            Some(deadline) => self.timers.set(BroadcastTimer::RepairTurn, deadline),
            None => self.timers.cancel(BroadcastTimer::RepairTurn),
        }
    }

    /// Answers the next queued repair request, if any, with a chunk of hashes or entries.
    ///
    /// The chunk must be read from the current store, not from a snapshot. Suppose a key is deleted
    /// after the snapshot is taken. This node's heartbeats report the deletion, so the peers drop
    /// the key's tombstone. A chunk from the snapshot would then bring the deleted key back.
    fn begin_next_turn(&mut self, now: Time, effects: &mut Effects) {
        let Some(turn) = self.turns.take_next() else { return };
        let content = match &turn.query {
            RepairQuery::Branches => {
                let hashes = nonzero_hashes(&self.store.tree().tops()).collect();
                RepairContent::Branches { heard: self.heard_with_own(), hashes }
            }
            RepairQuery::Leaves(branches) => read_leaves(self.store.tree(), branches),
            RepairQuery::Entries { after } => {
                read_entries(&self.store, &turn.differing, after.as_ref(), turn.chunk_bytes)
            }
        };
        self.turns.on_sent(now, turn.requester, bytes_of(&content));
        self.observe_repair_chunk(turn.requester, turn.id, &content, effects);
        let chunk = RepairChunk { id: turn.id, clock: self.clock, content };
        effects.send(turn.requester, Message::Repair(RepairMessage::Chunk(chunk)));
    }

    fn observe_repair_chunk(
        &self,
        to: NodeId,
        RepairChunkId { session, chunk }: RepairChunkId,
        content: &RepairContent,
        effects: &mut Effects,
    ) {
        let (entries, done) = match content {
            RepairContent::Branches { .. } | RepairContent::Leaves { .. } => (&[][..], false),
            RepairContent::Entries { entries, continues_after } => {
                (entries.as_slice(), continues_after.is_none())
            }
        };
        if self.config.is_traced {
            let keys = entries.iter().map(|write| write.key.clone()).collect();
            effects.observe(BroadcastEvent::SelectRepairKeys { keys, done });
        }
        effects.observe(Event::ServeSync { to, session, chunk, entries: entries.len(), done });
    }
}

/// Returns the hashes that are not zero, each with its index.
fn nonzero_hashes(hashes: &[u64]) -> impl Iterator<Item = (u8, u64)> {
    (0..=u8::MAX).zip(hashes.iter().copied()).filter(|(_, hash)| *hash != 0)
}

/// Builds a repair chunk with the leaf hashes of the hash tree's `branches`.
///
/// The chunk is deliberately small: it ends once it reaches the smallest chunk size,
/// [`CHUNK_BYTES_MIN`]. The peer's next request lists each of these leaves that differs, and
/// nothing else limits that request's bandwidth.
fn read_leaves(tree: &HashTree, branches: &[u8]) -> RepairContent {
    let mut hashes = Vec::new();
    let mut through = 0;
    for branch in branches.iter().copied() {
        if hashes.len() * HASH_BYTES >= CHUNK_BYTES_MIN {
            break;
        }
        through = branch;
        if let Some(leaves) = tree.leaves(branch) {
            hashes.extend(
                nonzero_hashes(&*leaves).map(|(leaf, hash)| (Bucket::at(branch, leaf), hash)),
            );
        }
    }
    RepairContent::Leaves { through, hashes }
}

/// Builds a repair chunk with the entries in the `differing` hash tree buckets, beginning after the
/// key `after`. Stops once the chunk has `chunk_bytes` bytes, or [`EXAMINED_KEYS_MAX`] keys have
/// been scanned.
fn read_entries(
    store: &Store,
    differing: &DifferingBuckets,
    after: Option<&Key>,
    chunk_bytes: usize,
) -> RepairContent {
    let mut left = store.entries_after(after);
    let mut entries = Vec::new();
    let mut bytes = 0;
    let mut last_examined = None;
    for (key, entry) in left.by_ref().take(EXAMINED_KEYS_MAX) {
        last_examined = Some(key);
        if differing.contains(Bucket::of(key), store.tree()) {
            bytes += bytes_in_chunk(key, entry);
            entries.push(Write { key: key.clone(), entry: entry.clone() });
        }
        if bytes >= chunk_bytes {
            break;
        }
    }
    let continues_after = left.next().and(last_examined).cloned();
    RepairContent::Entries { entries, continues_after }
}

fn bytes_of(content: &RepairContent) -> usize {
    match content {
        RepairContent::Branches { hashes, .. } => hashes.len() * HASH_BYTES,
        RepairContent::Leaves { hashes, .. } => hashes.len() * HASH_BYTES,
        RepairContent::Entries { entries, .. } => {
            entries.iter().map(|write| bytes_in_chunk(&write.key, &write.entry)).sum()
        }
    }
}
