//! The state transfers in which a node takes part, as the receiver or as a donor.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use distdb_protocol::identity::NodeId;
use distdb_protocol::key::Key;
use distdb_protocol::time::Time;
use distdb_store::causal::store::Store;
use distdb_store::causal::write::Write;

use crate::modes::causal::transfer::incoming::IncomingTransfer;
use crate::modes::causal::transfer::pinned::PinnedSnapshot;
use crate::modes::causal::transfer::staged_state::StagedTransferState;

/// The memory limit for the writes that a node applies during an incoming state transfer, in bytes.
/// They are kept until the transfer ends, to apply them to its result as well.
const INTERIM_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The most snapshots that a node keeps for peers that fetch its state. Each keeps in memory the
/// versions that have been overwritten since it was taken.
const PINNED_SNAPSHOTS_MAX: usize = 8;

/// A node's state transfers: at most one incoming, and at most one to each peer.
///
/// Invariant: the snapshot kept for a peer belongs to the last transfer that the peer has
/// requested.
#[derive(Debug)]
pub(in crate::modes::causal) struct Transfers {
    incoming: Option<IncomingTransfer>,
    /// The session number of the last transfer that this node has requested.
    last_session: u64,
    /// The keys that completed state transfers have changed. Watches have yet to be notified of
    /// them.
    changed_keys: Vec<Key>,
    /// For each peer that fetches this node's state, the snapshot that the peer is served from.
    pinned: BTreeMap<NodeId, PinnedSnapshot>,
    /// For each peer, the number of the last state transfer that it has requested on its current
    /// connection. Used to recognise outdated requests.
    peer_sessions: BTreeMap<NodeId, u64>,
}

impl Transfers {
    /// Creates the state with no transfer running. The first transfer that this node requests gets
    /// the session number after `last_session`.
    pub(in crate::modes::causal) fn new(last_session: u64) -> Self {
        Self {
            incoming: None,
            last_session,
            changed_keys: Vec::new(),
            pinned: BTreeMap::new(),
            peer_sessions: BTreeMap::new(),
        }
    }

    /// Allocates the session number for a new transfer to this node.
    pub(super) fn next_session(&mut self) -> u64 {
        self.last_session = self.last_session.wrapping_add(1);
        self.last_session
    }

    pub(super) fn begin_incoming(&mut self, transfer: IncomingTransfer) {
        self.incoming = Some(transfer);
    }

    pub(super) fn take_incoming(&mut self) -> Option<IncomingTransfer> {
        self.incoming.take()
    }

    pub(super) fn incoming_mut(&mut self) -> Option<&mut IncomingTransfer> {
        self.incoming.as_mut()
    }

    /// Returns the incoming state transfer, if it comes from the peer `donor` and has the number
    /// `session`.
    pub(super) fn incoming_of(
        &mut self,
        donor: NodeId,
        session: u64,
    ) -> Option<&mut IncomingTransfer> {
        self.incoming.as_mut().filter(|transfer| transfer.is_of(donor, session))
    }

    pub(in crate::modes::causal) fn is_receiving(&self) -> bool {
        self.incoming.is_some()
    }

    /// The peer whose state this node is fetching, if any.
    pub(in crate::modes::causal) fn donor(&self) -> Option<NodeId> {
        self.incoming.as_ref().map(IncomingTransfer::donor)
    }

    /// The working copy of the keys into which an incoming state transfer is merged. `None` if no
    /// transfer is running, or the peer has not answered yet.
    pub(in crate::modes::causal) fn staged_store(&self) -> Option<&Store> {
        self.staged().map(StagedTransferState::store)
    }

    fn staged(&self) -> Option<&StagedTransferState> {
        self.incoming.as_ref()?.staged()
    }

    /// If this node is receiving a state transfer, remembers a write that it has applied meanwhile.
    /// The write would otherwise be lost when the transfer's result replaces the live store.
    pub(in crate::modes::causal) fn keep_interim_write(&mut self, write: &Arc<Write>) {
        if let Some(staged) = self.incoming.as_mut().and_then(IncomingTransfer::staged_mut) {
            staged.keep_interim_write(write);
        }
    }

    /// Whether this node has the memory to apply another write from a peer. During an incoming
    /// state transfer, applied writes are also kept in memory, up to [`INTERIM_BYTES_MAX`]. Beyond
    /// that, a new write is dropped instead of applied, and the peer resends it later.
    pub(in crate::modes::causal) fn admits_peer_writes(&self) -> bool {
        self.staged().is_none_or(|staged| staged.interim_bytes() < INTERIM_BYTES_MAX)
    }

    /// Whether this node has the memory to accept another write from a client.
    ///
    /// During an incoming state transfer, each applied write is also buffered until the transfer
    /// ends. Peers' writes are refused once that buffer reaches `INTERIM_BYTES_MAX`. Clients get
    /// twice as much, so that they are refused last.
    pub(in crate::modes::causal) fn admits_client_writes(&self) -> bool {
        self.staged().is_none_or(|staged| staged.interim_bytes() < 2 * INTERIM_BYTES_MAX)
    }

    pub(super) fn add_changed_keys(&mut self, keys: Vec<Key>) {
        self.changed_keys.extend(keys);
    }

    pub(in crate::modes::causal) fn take_changed_keys(&mut self) -> Vec<Key> {
        std::mem::take(&mut self.changed_keys)
    }

    /// Registers a new state transfer to `receiver`, and drops the snapshot kept for its previous
    /// one. Returns `false` and changes nothing if the request is a duplicate or outdated:
    /// `session` is not later than the receiver's last one.
    pub(super) fn begin_outgoing(&mut self, receiver: NodeId, session: u64) -> bool {
        let last = self.peer_sessions.get(&receiver);
        if last.is_some_and(|last| !is_later(session, *last)) {
            return false;
        }
        self.peer_sessions.insert(receiver, session);
        self.pinned.remove(&receiver);
        true
    }

    pub(super) fn can_pin(&self) -> bool {
        self.pinned.len() < PINNED_SNAPSHOTS_MAX
    }

    /// Drops the snapshot of the transfer `session` to `receiver`. Returns whether there was one.
    pub(super) fn unpin(&mut self, receiver: NodeId, session: u64) -> bool {
        self.pinned_for(receiver, session).is_some() && self.pinned.remove(&receiver).is_some()
    }

    pub(super) fn pin(&mut self, receiver: NodeId, snapshot: PinnedSnapshot) {
        self.pinned.insert(receiver, snapshot);
    }

    /// Returns the snapshot from which this node serves the state transfer `session` to `receiver`,
    /// if it still has one.
    pub(super) fn pinned_for(
        &mut self,
        receiver: NodeId,
        session: u64,
    ) -> Option<&mut PinnedSnapshot> {
        self.pinned.get_mut(&receiver).filter(|pinned| pinned.session() == session)
    }

    /// Extends the life of the snapshot that `receiver` is fetching, while a slow link may still be
    /// delivering this node's last answer.
    ///
    /// `beat` is the last of this node's heartbeats that `receiver` has confirmed. If that
    /// heartbeat was sent before the answer, the answer may not have arrived yet.
    pub(in crate::modes::causal) fn keep_pinned_while_in_transit(
        &mut self,
        now: Time,
        receiver: NodeId,
        beat: u64,
    ) {
        if let Some(pinned) = self.pinned.get_mut(&receiver) {
            pinned.note_beat_confirmed(now, beat);
        }
    }

    /// Drops the snapshots of outgoing state transfers that have been idle for longer than
    /// `idle_max`.
    pub(super) fn drop_idle_snapshots(&mut self, now: Time, idle_max: Duration) {
        self.pinned.retain(|_, pinned| pinned.idle_time(now) <= idle_max);
    }

    /// Forgets the outgoing state transfer to `peer`, which has disconnected: drops its snapshot
    /// and its session number.
    pub(in crate::modes::causal) fn forget_receiver(&mut self, peer: NodeId) {
        self.pinned.remove(&peer);
        self.peer_sessions.remove(&peer);
    }
}

/// Whether the state transfer number `session` was issued after `other`. The numbers start at a
/// random value and wrap around, so both must come from the same run of one node.
fn is_later(session: u64, other: u64) -> bool {
    (1..=u64::MAX / 2).contains(&session.wrapping_sub(other))
}
