//! The messages that nodes exchange in causal mode.

use std::sync::Arc;

use distdb_protocol::clock::{Dot, VectorClock};
use distdb_protocol::identity::NodeId;
use distdb_protocol::key::Key;
use distdb_store::causal::patch::Cursor;
use distdb_store::causal::version::Version;
use distdb_store::causal::write::{LAMPORT_MAX, Write};
use distdb_store::hash_tree::BucketSet;
use serde::{Deserialize, Serialize};

/// A message of causal mode from one node to another.
///
/// The postcard encoding is a wire format: add variants only at the end, and add a new variant
/// rather than change a struct. `tests/wire_causal.rs` checks the bytes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Message {
    /// A batch of writes, in order, all made by the same node. Another node may relay them.
    Writes {
        writes: Vec<Arc<Write>>,
        /// Whether the receiver must acknowledge these writes at once, because a client is waiting
        /// for that.
        is_urgent: bool,
    },
    /// Acknowledges the writes that the sender has received.
    Ack(Ack),
    /// A heartbeat. The first one on a connection reports which writes the sender has, so that the
    /// receiver can begin to send the missing ones.
    Beat(Beat),
    /// Asks the receiver for all writes that the sender lacks, including those made by other nodes.
    /// Sent when a client is waiting for missing writes. The `Ack` says what the sender already
    /// has.
    Want(Ack),
    /// The receiver lacks writes that the sender no longer keeps: it needs a state transfer.
    Behind,
    /// Begins a state transfer, in which the sender fetches the receiver's keys.
    SyncAsk {
        /// Identifies the transfer. The sender increments it for each transfer that it begins.
        session: u64,
    },
    /// Answers `SyncAsk`: describes the snapshot from which the sender serves this transfer.
    SyncTree {
        /// The `session` of the `SyncAsk` that began the transfer.
        session: u64,
        /// The vector clock of the snapshot.
        clock: VectorClock,
        /// The sender's Lamport clock.
        lamport: u64,
        /// The hashes of the 256 branches of the snapshot's hash tree.
        tops: Vec<u64>,
    },
    /// Requests the leaf hashes of those branches of the hash tree in which the two nodes differ.
    SyncBranches {
        /// The `session` of the `SyncAsk` that began the transfer.
        session: u64,
        branches: Vec<u8>,
    },
    /// Answers `SyncBranches` with the leaf hashes.
    SyncLeaves {
        /// The `session` of the `SyncAsk` that began the transfer.
        session: u64,
        /// For each hash tree branch that the `SyncBranches` message asked for: its index and its
        /// leaf hashes. An empty branch has an empty list.
        leaves: Vec<(u8, Vec<u64>)>,
    },
    /// Requests the next chunk of a state transfer: versions of the keys in the hash tree buckets
    /// where the two nodes differ.
    SyncFetch {
        /// The `session` of the `SyncAsk` that began the transfer.
        session: u64,
        /// The buckets to fetch. Only the transfer's first `SyncFetch` has them.
        buckets: Option<BucketSet>,
        /// The last version that the requesting node has merged; the next chunk begins after it.
        /// `None` requests the first chunk.
        after: Option<Cursor>,
    },
    /// Answers `SyncFetch` with the next versions, in the order of their keys.
    SyncChunk(SyncChunk),
    /// Ends a state transfer. A donor sends it if it is not ready, serves too many transfers, or no
    /// longer has the session's snapshot. A receiver sends it once it has all that it needs.
    SyncRefused {
        /// The `session` of the `SyncAsk` that began the transfer.
        session: u64,
    },
}

/// An acknowledgement: the writes that a node has received.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ack {
    /// The cumulative acknowledgement: all writes in this clock are applied and durable.
    pub clock: VectorClock,
    /// The selective acknowledgement: writes that the node has received but can't apply yet. They
    /// are only in memory, so a crash loses them.
    pub beyond: Vec<Dot>,
}

/// A heartbeat, which also acknowledges writes and summarises the sender's state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Beat {
    /// The writes that the sender has.
    pub ack: Ack,
    /// The sender's wall clock, in milliseconds since 1970.
    pub wall_ms: u64,
    /// Whether the sender serves clients.
    pub ready: bool,
    /// The heartbeat's sequence number. Peers confirm receipt by echoing it in the `hears` field of
    /// their own heartbeats.
    pub number: u64,
    /// The nodes that the sender is connected to and does not suspect, each with the number of the
    /// last heartbeat received from it. A heartbeat that accompanies a probe lists only the
    /// receiver and the nodes that have made writes.
    pub hears: Vec<(NodeId, u64)>,
    /// The hash of the sender's keys and versions. Nodes with equal clocks should have equal
    /// hashes.
    pub hash: u64,
    pub disk_full: bool,
}

/// One part of a state transfer: the next range of the sender's keys, with their versions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SyncChunk {
    /// The `session` of the `SyncAsk` that began the transfer.
    pub session: u64,
    /// The position at which this chunk starts, echoed from the `SyncFetch` request. The receiver
    /// uses it to recognise a duplicate chunk.
    pub after: Option<Cursor>,
    /// The versions in the requested buckets.
    pub entries: Vec<(Key, Version)>,
    /// The last version that the sender scanned for this chunk; the next chunk begins after it.
    /// `None` in the final chunk.
    pub last: Option<Cursor>,
}

/// The most writes that one acknowledgement lists individually as received but not yet applied
/// ([`Ack::beyond`]).
pub(super) const BEYOND_MAX: usize = 256;

/// The most entries in a heartbeat's list of the nodes that its sender hears from. Must be at least
/// the maximum number of members.
const HEARS_MAX: usize = 1_024;

impl Message {
    /// Whether all values in the message are within their limits. A message that fails this check
    /// comes from a faulty node, and must be dropped before it can advance a clock.
    pub fn is_plausible(&self) -> bool {
        match self {
            Self::Writes { writes, .. } => writes.iter().all(|write| write.is_plausible()),
            Self::Ack(ack) | Self::Want(ack) => ack.is_plausible(),
            Self::Beat(beat) => beat.ack.is_plausible() && beat.hears.len() <= HEARS_MAX,
            Self::SyncTree { clock, lamport, tops, .. } => {
                clock.is_plausible() && *lamport <= LAMPORT_MAX && tops.len() == BRANCHES
            }
            Self::SyncBranches { branches, .. } => branches.len() <= BRANCHES,
            Self::SyncLeaves { leaves, .. } => {
                let is_complete = |leaves: &Vec<u64>| [0, BRANCHES].contains(&leaves.len());
                leaves.len() <= BRANCHES && leaves.iter().all(|(_, leaves)| is_complete(leaves))
            }
            Self::SyncFetch { buckets, .. } => buckets.as_ref().is_none_or(BucketSet::is_plausible),
            Self::SyncChunk(chunk) => {
                let cursor = |(key, version): &'_ (Key, Version)| Cursor::of(key, version);
                let are_sorted = chunk.entries.is_sorted_by(|one, next| cursor(one) < cursor(next));
                are_sorted
                    && chunk
                        .entries
                        .iter()
                        .all(|(key, version)| !key.is_binary() && version.is_plausible())
            }
            Self::Behind | Self::SyncAsk { .. } | Self::SyncRefused { .. } => true,
        }
    }
}

/// The number of branches in a hash tree, and of leaves in each branch.
const BRANCHES: usize = 256;

impl Ack {
    fn is_plausible(&self) -> bool {
        self.clock.is_plausible() && self.beyond.len() <= BEYOND_MAX
    }
}
