//! The messages of broadcast mode.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use crate::modes::broadcast::repair::message::{
    RepairChunk, RepairChunkId, RepairContent, RepairMessage, RepairQuery, RepairRequest,
};

use distdb_protocol::clock::version::CLOCK_PEER_MAX;
use distdb_protocol::identity::{Incarnation, NodeId};
use distdb_protocol::key::Key;
use distdb_store::broadcast::{CopyHashes, Write};

use crate::cluster::hello::PROTOCOL;
use crate::cluster::members::Members;
use crate::modes::broadcast::doubt::Doubt;

/// A message between two nodes in broadcast mode.
///
/// It is encoded by postcard, so add variants only at the end, and add a new variant instead of
/// changing a struct. `tests/wire.rs` checks the bytes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Message {
    /// A write that the sender has made for one of its clients.
    Write {
        /// The write's sequence number, counted from 1 since the sender started.
        number: u64,
        write: Write,
    },
    /// Reports the sender's state, including the number of its latest write. The first heartbeat on
    /// a connection also marks where the stream of writes starts: all writes with higher numbers
    /// are sent on this connection.
    Heartbeat(Heartbeat),
    /// All members that the sender knows, and all that were removed.
    Members(Members),
    /// Requests a chunk of the receiver's keys.
    SyncRequest {
        /// Identifies the transfer of keys that this request belongs to. The answer repeats this
        /// number.
        session: u64,
        /// The position of the requested chunk within this transfer of keys, counted from 0.
        chunk: u64,
        /// The requested chunk starts after this key, the last one of the previous chunk. `None`
        /// for the first chunk.
        after: Option<Key>,
    },
    /// A chunk of the sender's keys, in answer to a `SyncRequest`.
    SyncChunk(SyncChunk),
    /// Refuses a request for keys, because the sender is not ready.
    SyncRefused {
        /// The `session` number of the refused `SyncRequest`.
        session: u64,
    },
    /// An operator has requested that the receiver replace the key with which it authenticates.
    RotateKey,
    /// Announces the cluster version, in a cluster without a Raft log.
    Version(u32),
    /// A heartbeat, plus the hashes with which nodes check that they have equal keys. A node sends
    /// it instead of `Heartbeat` once it serves clients and has seen a write.
    Compare(Heartbeat, ComparisonReport),
    /// A message of an incremental repair, in which a node fetches only the groups of keys that
    /// differ from a peer's.
    Repair(RepairMessage),
}

/// The state that a node regularly reports to its peers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Heartbeat {
    /// The sequence number of the sender's latest write, counted since the sender last started.
    pub number: u64,
    /// The sender's Lamport clock.
    pub clock: u64,
    /// Whether the sender serves clients.
    pub ready: bool,
    /// A hash of the members that the sender knows. If it differs from the receiver's, the receiver
    /// sends back its own members.
    pub members: u64,
    /// A hash of the ids and incarnations (start counts) of the sender and its connected peers. If
    /// all nodes report the same hash, each is connected with all others.
    pub mesh: u64,
    pub disk_full: bool,
    /// Set if the sender's copy of the keys may be incomplete. That happens when a node begins to
    /// serve clients while a member that may have had the keys is absent.
    pub doubt: Option<Doubt>,
}

/// The hashes of a node's keys, and its progress in comparing them with the other members'. It is
/// sent with a heartbeat, so that peers can detect differing copies.
///
/// Until a node has seen a write, its report equals `default()`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ComparisonReport {
    /// The current hashes of the sender's copy.
    pub hashes: CopyHashes,
    /// Whether the sender has yet to merge a peer's keys, because it may lack some writes.
    pub is_repairing: bool,
    /// The highest round number that the sender knows of. In each round, the members take a
    /// consistent snapshot of their keys and compare the hashes.
    pub round: u64,
    /// Whether the sender is still completing its snapshot of the keys for `round`. The snapshot is
    /// complete once each peer has sent a heartbeat with that round number.
    pub is_open: bool,
    /// The sender's result of its last finished round of comparing keys; `None` if it abandoned
    /// that round.
    pub outcome: Option<RoundOutcome>,
}

/// One node's result of a round in which the members compare their copies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoundOutcome {
    pub round: u64,
    /// The hashes of the node's keys in a consistent snapshot (Chandy-Lamport). Every member's
    /// snapshot covers the same writes, so the live keys differ only if a write was missed.
    pub hashes: CopyHashes,
    /// The node's Lamport clock when it joined this round of comparing keys.
    pub clock: u64,
    /// The hash of the node's member list; `None` if some member did not take part in this round of
    /// comparing keys.
    pub members: Option<u64>,
}

/// A chunk of a node's entries, in key order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SyncChunk {
    /// The `session` number of the `SyncRequest` that this chunk answers.
    pub session: u64,
    /// The `chunk` number of the `SyncRequest` that this chunk answers.
    pub chunk: u64,
    /// The sender's Lamport clock.
    pub clock: u64,
    /// For each node, including the sender: how many of its writes the sender had received or
    /// missed when it built this chunk. The receiver uses this to tell which writes the transfer
    /// covers. Filled only in the first chunk of a transfer.
    pub heard: BTreeMap<NodeId, Heard>,
    /// The peers that the sender was connected with, other than the receiver. Filled only in the
    /// first chunk of a transfer.
    pub connected: BTreeMap<NodeId, Incarnation>,
    pub entries: Vec<Write>,
    pub done: bool,
}

/// A node's record of the writes from one peer: how many the peer has made, and how many of those
/// never arrived. The peer numbers its writes, so a skipped number reveals a loss.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Heard {
    /// Which run of the writing node the counts refer to. A node numbers its writes from 1 again
    /// after each restart.
    pub incarnation: Incarnation,
    /// The sequence number of the writing node's latest known write. Writes are never resent, so
    /// each one up to this number has either arrived or is lost.
    pub number: u64,
    /// How many of the writer's first `number` writes never arrived.
    pub missed: u64,
}

impl Message {
    /// Whether the clocks and counters in this message are small enough to be real. Only a faulty
    /// peer sends larger ones, and the receiver must not adopt them into its Lamport clock.
    pub fn is_plausible(&self) -> bool {
        match self {
            Self::Write { number, write } => *number < CLOCK_PEER_MAX && is_plausible(write),
            Self::Heartbeat(beat) => beat.is_plausible(),
            Self::Compare(beat, report) => beat.is_plausible() && report.round < CLOCK_PEER_MAX,
            Self::SyncChunk(chunk) => {
                chunk.clock < CLOCK_PEER_MAX
                    && chunk.heard.values().all(Heard::is_plausible)
                    && chunk.entries.iter().all(is_plausible)
            }
            Self::Repair(message) => message.is_plausible(),
            Self::Members(members) => members.is_plausible(),
            Self::Version(version) => *version <= PROTOCOL,
            Self::SyncRequest { .. } | Self::SyncRefused { .. } | Self::RotateKey => true,
        }
    }
}

impl Heard {
    pub(super) fn is_plausible(&self) -> bool {
        self.number < CLOCK_PEER_MAX && self.missed <= self.number
    }
}

impl Heartbeat {
    fn is_plausible(&self) -> bool {
        self.clock < CLOCK_PEER_MAX && self.number < CLOCK_PEER_MAX
    }
}

pub(super) fn is_plausible(write: &Write) -> bool {
    write.entry.version.clock < CLOCK_PEER_MAX
        && write.entry.writes < CLOCK_PEER_MAX
        && !write.key.is_binary()
}
