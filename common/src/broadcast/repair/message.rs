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
    /// The donor's answer to a `Poll`. It arrives after all chunks that the donor has sent before.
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
    /// The buckets that differed in the previous chunk, each with the requester's hash. The donor
    /// collects them during the session.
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

/// The answer to the [`RepairQuery`] of the same name. Empty branches and leaves are left out.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RepairContent {
    Branches {
        /// How many writes of each node, itself included, the donor had heard of.
        heard: BTreeMap<NodeId, Heard>,
        hashes: Vec<(u8, u64)>,
    },
    Leaves {
        /// The last of the requested branches that this chunk covers.
        through: u8,
        hashes: Vec<(Bucket, u64)>,
    },
    Entries {
        entries: Vec<Write>,
        /// The last key that the donor has examined; `None` if it has reached the end of its keys.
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
