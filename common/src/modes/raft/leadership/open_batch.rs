//! Collects the plain puts of one round of the event loop, so that they share a log entry.

use bytes::Bytes;
use distdb_protocol::identity::NodeId;
use distdb_store::kv::batch;

use crate::modes::raft::responder::LeaderRequestOrigin;

/// The most bytes of the puts in a batch. It is what one message to a follower carries anyway.
const BYTES_MAX: usize = 64 * 1024;

/// The most puts in a batch, which bounds the time to apply it.
const PUTS_MAX: usize = 256;

/// A larger put gets its own entry, because copying it costs more than an entry.
const PUT_BYTES_MAX: usize = BYTES_MAX / 8;

/// The puts that the leader has admitted, and that are not in its log yet.
///
/// Invariant: the leader appends them before any other entry, and before it handles an input that
/// could end its leadership.
#[derive(Debug, Default)]
pub(super) struct OpenBatch {
    pub(super) puts: Vec<Bytes>,
    /// Who waits for each of `puts`.
    pub(super) requesters: Vec<LeaderRequestOrigin>,
    pub(super) bytes: usize,
    last_sender: Option<Sender>,
}

/// Tells the clients apart, as far as the leader can.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Sender {
    /// The client's part of the request id.
    Client(u128),
    Connection(u64),
    Peer(NodeId),
}

impl OpenBatch {
    /// Returns the sender of `proposal` if it may be part of a batch.
    pub(super) fn admit(proposal: &[u8], by: LeaderRequestOrigin) -> Option<Sender> {
        if proposal.len() > PUT_BYTES_MAX {
            return None;
        }
        match (batch::origin_of_plain_put(proposal)?.tag, by) {
            (Some(tag), _) => Some(Sender::Client(tag.client)),
            (None, LeaderRequestOrigin::Client(id)) => Some(Sender::Connection(id.connection)),
            (None, LeaderRequestOrigin::Peer { node, .. }) => Some(Sender::Peer(node)),
            (None, LeaderRequestOrigin::Itself) => None,
        }
    }

    /// Whether `put` can join this batch. Two successive puts of one client don't share one. So
    /// while a single client writes, the log's index in `status` still rises by one for each put.
    pub(super) fn can_take(&self, put: &[u8], sender: Sender) -> bool {
        self.last_sender != Some(sender)
            && self.puts.len() < PUTS_MAX
            && self.bytes + put.len() <= BYTES_MAX
    }

    pub(super) fn add(&mut self, put: Bytes, sender: Sender, requester: LeaderRequestOrigin) {
        self.last_sender = Some(sender);
        self.bytes += put.len();
        self.puts.push(put);
        self.requesters.push(requester);
    }
}
