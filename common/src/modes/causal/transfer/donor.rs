//! The donor's side of a state transfer: answers the requests of a peer that fetches this node's
//! keys.

use distdb_protocol::identity::NodeId;
use distdb_protocol::time::Time;
use distdb_store::causal::patch::Cursor;
use distdb_store::hash_tree::BucketSet;

use crate::modes::causal::message::Message;
use crate::modes::causal::transfer::pinned::PinnedSnapshot;
use crate::modes::causal::{Causal, Effects};
use crate::observe::CausalEvent;

/// A node keeps a snapshot for each peer that is fetching its state. It drops the snapshot after
/// this many election timeouts without a request from that peer.
const IDLE_TIMEOUTS_MAX: u32 = 60;

impl Causal {
    /// Handles a peer's request to begin a state transfer. Takes a snapshot from which to serve the
    /// whole transfer, and answers with its clocks and its top-level hashes.
    pub(in crate::modes::causal) fn on_sync_ask(
        &mut self,
        now: Time,
        from: NodeId,
        session: u64,
        effects: &mut Effects,
    ) {
        let last_beat = self.heartbeats.last_number();
        // A repeated request must be answered from the same snapshot, or refused: the receiver must
        // not mix parts of different snapshots.
        if let Some(pinned) = self.transfers.pinned_for(from, session) {
            pinned.note_request(now, last_beat);
            effects.send(from, pinned.tree_message());
            return;
        }
        let is_new_session = self.transfers.begin_outgoing(from, session);
        if !is_new_session || !self.ready || !self.transfers.can_pin() {
            effects.send(from, Message::SyncRefused { session });
            return;
        }
        let clocks = (self.clock.clone(), self.lamport);
        let pinned = PinnedSnapshot::new(now, session, last_beat, clocks, self.store.clone());
        effects.observe(CausalEvent::GiveState { to: from, session });
        self.request_state_trace();
        effects.send(from, pinned.tree_message());
        self.transfers.pin(from, pinned);
    }

    pub(in crate::modes::causal) fn on_sync_branches(
        &mut self,
        now: Time,
        from: NodeId,
        session: u64,
        branches: Vec<u8>,
        effects: &mut Effects,
    ) {
        let Some(pinned) = self.pinned_or_refuse(now, from, session, effects) else { return };
        effects.send(from, pinned.leaves_message(branches));
    }

    pub(in crate::modes::causal) fn on_sync_fetch(
        &mut self,
        now: Time,
        from: NodeId,
        session: u64,
        (buckets, after): (Option<BucketSet>, Option<Cursor>),
        effects: &mut Effects,
    ) {
        let Some(pinned) = self.pinned_or_refuse(now, from, session, effects) else { return };
        if let Some(buckets) = buckets {
            pinned.select_buckets(buckets);
        }
        effects.send(from, Message::SyncChunk(pinned.chunk(after)));
    }

    /// Returns the snapshot from which this node serves the state transfer `session` of the peer
    /// `from`, and resets the snapshot's idle time. If there is no such snapshot, sends the peer a
    /// refusal.
    fn pinned_or_refuse(
        &mut self,
        now: Time,
        from: NodeId,
        session: u64,
        effects: &mut Effects,
    ) -> Option<&mut PinnedSnapshot> {
        let Some(pinned) = self.transfers.pinned_for(from, session) else {
            effects.send(from, Message::SyncRefused { session });
            return None;
        };
        pinned.note_request(now, self.heartbeats.last_number());
        Some(pinned)
    }

    /// Drops the snapshots kept for outgoing state transfers whose receivers have stopped sending
    /// requests.
    pub(in crate::modes::causal) fn expire_pinned_snapshots(&mut self, now: Time) {
        self.transfers.drop_idle_snapshots(now, self.config.election_timeout * IDLE_TIMEOUTS_MAX);
    }
}
