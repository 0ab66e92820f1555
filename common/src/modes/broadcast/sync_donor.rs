//! The donor's side of a sync: how a node sends its whole copy of the keys to a peer.

use std::collections::BTreeMap;

use distdb_protocol::identity::NodeId;
use distdb_protocol::key::Key;
use distdb_protocol::sizes::{FRAME_BYTES_MAX, KEY_BYTES_MAX, VALUE_BYTES_MAX};
use distdb_store::broadcast::{Entry, Write};

use crate::modes::broadcast::message::{Heard, Message, SyncChunk};
use crate::modes::broadcast::{BroadcastReplica, Effects};
use crate::observe::{BroadcastEvent, Event};

/// The target size of a chunk of keys sent to a syncing peer, in bytes. The last entry may exceed
/// it. The size is large enough to need few round trips, and small enough not to delay heartbeats.
pub(super) const CHUNK_BYTES_MAX: usize = 256 * 1024;

/// The maximum encoded size of an entry in a sync message, not counting its key and value.
const ENTRY_BYTES: usize = 80;

const _: () =
    assert!(CHUNK_BYTES_MAX + ENTRY_BYTES + KEY_BYTES_MAX + VALUE_BYTES_MAX < FRAME_BYTES_MAX / 2);

impl BroadcastReplica {
    /// Serves a full sync: sends the peer `to` the next chunk of entries, beginning after the key
    /// `after`. Spec: ServeSync.
    ///
    /// Each chunk is read from the live store, without a snapshot. That suffices because writes
    /// made during the sync reach the peer directly from their writers.
    pub(super) fn serve_sync(
        &mut self,
        to: NodeId,
        session: u64,
        chunk: u64,
        after: Option<&Key>,
        effects: &mut Effects,
    ) {
        if !self.ready {
            return self.refuse_sync(to, session, effects);
        }
        let mut left = self.store.entries_after(after);
        let mut entries = Vec::new();
        let mut bytes = 0;
        while bytes < CHUNK_BYTES_MAX {
            let Some((key, entry)) = left.next() else { break };
            bytes += bytes_in_chunk(key, entry);
            entries.push(Write { key: key.clone(), entry: entry.clone() });
        }
        let done = left.next().is_none();
        let mut heard = BTreeMap::new();
        let mut connected = BTreeMap::new();
        if chunk == 0 {
            heard = self.heard_with_own();
            connected = self.links.connected();
            connected.remove(&to);
        }
        effects.observe(Event::ServeSync { to, session, chunk, entries: entries.len(), done });
        let clock = self.clock;
        let chunk = SyncChunk { session, chunk, clock, heard, connected, entries, done };
        effects.send(to, Message::SyncChunk(chunk));
    }

    /// Refuses the peer `to` a sync or repair from this node's keys, because this node is not
    /// ready.
    pub(super) fn refuse_sync(&self, to: NodeId, session: u64, effects: &mut Effects) {
        if self.config.is_traced {
            effects.observe(BroadcastEvent::RefuseSync { to, session });
        }
        effects.send(to, Message::SyncRefused { session });
    }

    /// For each node, this one included: how many of its writes this node has received or knows to
    /// be lost.
    pub(super) fn heard_with_own(&self) -> BTreeMap<NodeId, Heard> {
        let own = Heard { incarnation: self.incarnation, number: self.number, missed: 0 };
        let mut heard = self.links.heard().clone();
        heard.insert(self.config.node, own);
        heard
    }
}

/// An upper bound for the encoded size of `key` and `entry` in a sync or repair message.
pub(super) fn bytes_in_chunk(key: &Key, entry: &Entry) -> usize {
    let value_bytes = entry.value.as_ref().map_or(0, |value| value.as_bytes().len());
    key.as_str().len() + value_bytes + ENTRY_BYTES
}
