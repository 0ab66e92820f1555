//! Collects the puts of one round of the event loop, so that they share a log entry.

use bytes::Bytes;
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
}

impl OpenBatch {
    /// Whether `proposal` may be part of a batch in a cluster at `version`.
    pub(super) fn admits(proposal: &[u8], version: u32) -> bool {
        proposal.len() <= PUT_BYTES_MAX && batch::admits(proposal, version)
    }

    pub(super) fn has_space_for(&self, put: &[u8]) -> bool {
        self.puts.len() < PUTS_MAX && self.bytes + put.len() <= BYTES_MAX
    }

    pub(super) fn add(&mut self, put: Bytes, requester: LeaderRequestOrigin) {
        self.bytes += put.len();
        self.puts.push(put);
        self.requesters.push(requester);
    }
}
