//! The messages of an incremental repair.

use std::collections::BTreeMap;

use distdb_protocol::clock::version::CLOCK_PEER_MAX;
use distdb_protocol::identity::NodeId;
use distdb_protocol::key::Key;
use distdb_store::broadcast::Write;
use distdb_store::hash_tree::Bucket;
use serde::{Deserialize, Serialize};

use crate::modes::broadcast::message::{Heard, is_plausible};

/// The size of the hash tree that repairs compare: 256 branches, with 65,536 leaves (buckets) in
/// all.
const BRANCHES_MAX: usize = 1 << u8::BITS;
const BUCKETS_MAX: usize = 1 << u16::BITS;

/// A message between the node that repairs its copy, the *requester*, and the peer that supplies
/// the keys, the *donor*.
///
/// It is encoded by postcard, like the message that contains it. `tests/wire.rs` checks the bytes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RepairMessage {
    /// Asks a peer for the next chunk of a repair, and acknowledges the previous chunk.
    Request(RepairRequest),
    /// Answers a `Request` with hashes or entries from the sender's store.
    Chunk(RepairChunk),
    /// Tells the peer that the sender is still waiting for this repair chunk. The peer answers with
    /// a `Status`.
    Poll(RepairChunkId),
    /// Answers a `Poll`, which asks why a requested repair chunk has not arrived yet.
    ///
    /// Messages arrive in order. So if the chunk was sent and is still missing when this answer
    /// arrives, it was lost.
    Status {
        id: RepairChunkId,
        /// Whether the polled repair request is still waiting in the sender's queue. If not, the
        /// sender has already answered the request, or never received it.
        is_queued: bool,
    },
    /// Ends the repair `session`. The node that is fetching keys sends this when it needs no more
    /// chunks.
    End { session: u64 },
}

/// Identifies a repair request and the chunk of data that answers it. A later request has a higher
/// id.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RepairChunkId {
    /// Identifies one transfer of keys from a peer. The fetching node increments this number each
    /// time it requests a first chunk.
    pub session: u64,
    /// The position of the chunk within its transfer of keys, counted from 0.
    pub chunk: u64,
}

/// A request for the next chunk of a repair.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepairRequest {
    pub id: RepairChunkId,
    /// The hash tree buckets whose entries the requesting node wants, because their hashes in the
    /// previous chunk differed from its own. Each is paired with the requesting node's hash. The
    /// answering peer collects these buckets, and sends their entries in later chunks.
    pub differing: Vec<(Bucket, u64)>,
    pub query: RepairQuery,
}

/// The data that a node asks a peer for during a repair: hashes to compare, or entries to merge.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RepairQuery {
    /// The hashes of all branches of the donor's hash tree.
    Branches,
    /// Requests the leaf hashes below these branches of the hash tree. The branch indexes are in
    /// ascending order.
    Leaves(Vec<u8>),
    /// Requests the entries of the hash tree buckets that earlier requests have reported as
    /// different. The entries come in key order, starting after the key `after`, or at the first
    /// key if it is `None`.
    Entries { after: Option<Key> },
}

/// The answer to one repair request: some hashes of the sender's hash tree, or some of its entries.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepairChunk {
    pub id: RepairChunkId,
    /// The Lamport clock of the node that sends the chunk.
    pub clock: u64,
    pub content: RepairContent,
}

/// The payload of a repair chunk. Each variant answers the [`RepairQuery`] variant of the same
/// name. Hashes of empty branches and leaves of the hash tree are omitted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RepairContent {
    Branches {
        /// How up to date the sender's store is. For each writing node, including the sender: the
        /// sequence number up to which its writes have reached the sender or are known to be lost.
        heard: BTreeMap<NodeId, Heard>,
        hashes: Vec<(u8, u64)>,
    },
    Leaves {
        /// The last hash tree branch whose leaf hashes are in this chunk. If the request named
        /// later branches, they must be requested again.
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
    pub(in crate::modes::broadcast) fn is_plausible(&self) -> bool {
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
