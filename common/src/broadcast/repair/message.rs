//! The messages of an incremental repair. They may be sent only to a node whose greeting announces
//! that it understands them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::broadcast::message::{Heard, is_plausible};
use crate::broadcast::store::Write;
use crate::clock::version::CLOCK_PEER_MAX;
use crate::hash_tree::Bucket;
use crate::identity::NodeId;
use crate::key::Key;

/// The number of branches of a hash tree, and the number of its buckets.
const BRANCHES_MAX: usize = 1 << u8::BITS;
const BUCKETS_MAX: usize = 1 << u16::BITS;

/// A message between the node that repairs its copy, the *requester*, and the peer that supplies
/// the keys, the *donor*.
///
/// It is encoded by postcard, like the message that contains it. `tests/wire.rs` checks the bytes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RepairMessage {
    /// Requests a chunk, and acknowledges the previous chunk.
    Request(RepairRequest),
    /// The donor's answer to a request.
    Chunk(RepairChunk),
    /// Reports that the requester still waits for this chunk. The donor answers with a `Status`.
    Poll(RepairChunkId),
    /// Answers a `Poll`, in which the repairing node asks about a late chunk. This answer never
    /// overtakes a chunk, so the repairing node can tell whether the chunk was lost.
    Status {
        id: RepairChunkId,
        /// Whether the request is in the donor's queue. If not, the donor has already answered the
        /// request, or has never received it.
        is_queued: bool,
    },
    /// The requester needs no more chunks of this session.
    End { session: u64 },
}

/// Identifies a request and the chunk that answers it. A later request has a higher id.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RepairChunkId {
    /// The number of the requester's session.
    pub session: u64,
    /// The number of the chunk within the session, counted from 0.
    pub chunk: u64,
}

/// A request for the next chunk of a repair.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepairRequest {
    pub id: RepairChunkId,
    /// The hash tree buckets that the sender found to differ in the previous chunk, each with the
    /// sender's own hash. The receiver collects these lists to know which entries to send later.
    pub differing: Vec<(Bucket, u64)>,
    pub query: RepairQuery,
}

/// The content that a repair requests for its next chunk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RepairQuery {
    /// The hashes of all branches of the donor's hash tree.
    Branches,
    /// The hashes of the leaves of these branches, which are in ascending order.
    Leaves(Vec<u8>),
    /// The entries in the differing buckets that follow the key `after`, in key order. `None`
    /// begins at the first key.
    Entries { after: Option<Key> },
}

/// A part of the donor's hash tree, or of its entries.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepairChunk {
    pub id: RepairChunkId,
    /// The donor's Lamport clock.
    pub clock: u64,
    pub content: RepairContent,
}

/// The payload of a repair chunk. Each variant answers the [`RepairQuery`] variant of the same
/// name. Hashes of empty branches and leaves of the hash tree are omitted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RepairContent {
    Branches {
        /// For each node, the sender included: how many of its writes the sender had received or
        /// knew to be lost.
        heard: BTreeMap<NodeId, Heard>,
        hashes: Vec<(u8, u64)>,
    },
    Leaves {
        /// The chunk has the leaf hashes of the requested hash tree branches up to and including
        /// this one. Later branches must be requested again.
        through: u8,
        hashes: Vec<(Bucket, u64)>,
    },
    Entries {
        entries: Vec<Write>,
        /// The key after which the next request for entries must continue; `None` if the sender has
        /// scanned all its keys.
        continues_after: Option<Key>,
    },
}

impl RepairMessage {
    /// Whether the message's numbers, lists and keys are within the bounds that every correct node
    /// keeps.
    pub(in crate::broadcast) fn is_plausible(&self) -> bool {
        match self {
            Self::Request(request) => {
                request.differing.len() <= BUCKETS_MAX && request.query.is_plausible()
            }
            Self::Chunk(chunk) => chunk.clock < CLOCK_PEER_MAX && chunk.content.is_plausible(),
            Self::Poll(_) | Self::Status { .. } | Self::End { .. } => true,
        }
    }
}

impl RepairQuery {
    fn is_plausible(&self) -> bool {
        match self {
            Self::Branches => true,
            Self::Leaves(branches) => branches.len() <= BRANCHES_MAX,
            Self::Entries { after } => !after.as_ref().is_some_and(Key::is_binary),
        }
    }
}

impl RepairContent {
    fn is_plausible(&self) -> bool {
        match self {
            Self::Branches { heard, hashes } => {
                hashes.len() <= BRANCHES_MAX && heard.values().all(Heard::is_plausible)
            }
            Self::Leaves { hashes, .. } => hashes.len() <= BUCKETS_MAX,
            Self::Entries { entries, continues_after } => {
                entries.iter().all(is_plausible)
                    && !continues_after.as_ref().is_some_and(Key::is_binary)
            }
        }
    }
}
