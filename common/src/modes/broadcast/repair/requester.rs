//! The requester's side of an incremental repair: it merges chunks, and polls while it waits.

use std::collections::BTreeMap;

use distdb_protocol::identity::NodeId;
use distdb_protocol::time::Time;

use crate::modes::broadcast::message::Message;
use crate::modes::broadcast::repair::message::{
    RepairChunk, RepairChunkId, RepairContent, RepairMessage,
};
use crate::modes::broadcast::repair::search::SearchProgress;
use crate::modes::broadcast::sync::TRIES_MAX;
use crate::modes::broadcast::{BroadcastReplica, BroadcastTimer, Effects};

impl BroadcastReplica {
    /// Handles a chunk of an incremental repair: compares its hashes with this node's, or merges
    /// its entries into the store. Then requests the next chunk, if any. Spec: TMergeChunk.
    pub(super) fn on_repair_chunk(
        &mut self,
        now: Time,
        from: NodeId,
        chunk: RepairChunk,
        effects: &mut Effects,
    ) {
        let Some(session) = self.sync.session_awaiting(from, chunk.id) else { return };
        let Some(search) = &mut session.search else { return };
        let progress = search.advance(&chunk.content, self.store.tree());
        if progress == SearchProgress::Stuck {
            return self.on_donor_failed(now, effects);
        }
        let (heard, entries) = match chunk.content {
            RepairContent::Branches { heard, .. } => (heard, Vec::new()),
            RepairContent::Leaves { .. } => (BTreeMap::new(), Vec::new()),
            RepairContent::Entries { entries, .. } => (BTreeMap::new(), entries),
        };
        session.theirs.extend(heard);
        let is_complete = progress == SearchProgress::Complete;
        self.merge_chunk(chunk.clock, entries, is_complete, effects);
        if is_complete {
            self.finish_session(now, effects);
        } else {
            self.request_chunk(now, effects);
        }
    }

    /// Called when a requested repair chunk is late: asks the peer whether the request is still in
    /// its queue. Gives up on the peer after too many unanswered polls.
    ///
    /// The request itself is not repeated, because the peer would then send a second chunk while
    /// the first may still be in flight.
    pub(in crate::modes::broadcast) fn poll_donor(&mut self, now: Time, effects: &mut Effects) {
        let Some(session) = &mut self.sync.session else { return };
        let Some(search) = &mut session.search else { return };
        // Don't count this timeout against the peer if its writes are still arriving. On a slow
        // link, the repair chunk and the answers to polls may be queued behind those writes.
        let writes = self.links.latest_write(session.donor);
        session.tries = if writes == session.donor_writes { session.tries + 1 } else { 0 };
        session.donor_writes = writes;
        if session.tries > TRIES_MAX {
            return self.on_donor_failed(now, effects);
        }
        search.has_polled = true;
        effects.send(session.donor, Message::Repair(RepairMessage::Poll(session.chunk_id())));
        self.timers.set(BroadcastTimer::Retry, now + session.wait);
    }

    /// Handles a peer's answer to this node's question why a repair chunk has not arrived yet.
    ///
    /// If the peer still has the request queued, this node keeps waiting. If not, the request or
    /// the chunk was lost, and this node repeats the request. The chunk can't still be in transit,
    /// because it would have arrived before this answer.
    pub(super) fn on_repair_status(
        &mut self,
        now: Time,
        from: NodeId,
        id: RepairChunkId,
        is_queued: bool,
        effects: &mut Effects,
    ) {
        let Some(session) = self.sync.session_awaiting(from, id) else { return };
        let has_polled = session.search.as_ref().is_some_and(|search| search.has_polled);
        if is_queued {
            session.tries = 0;
        } else if has_polled {
            self.request_chunk(now, effects);
        }
    }
}
