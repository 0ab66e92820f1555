//! The messages of broadcast mode.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use crate::broadcast::repair::message::{
    RepairChunk, RepairChunkId, RepairContent, RepairMessage, RepairQuery, RepairRequest,
};

use crate::broadcast::doubt::Doubt;
use crate::broadcast::store::Write;
use crate::clock::version::CLOCK_PEER_MAX;
use crate::cluster::hello::PROTOCOL;
use crate::cluster::members::Members;
use crate::identity::{Incarnation, NodeId};
use crate::key::Key;

/// Encoded by postcard: add variants only at the end, and never change a struct but add a new
/// variant. `tests/wire.rs` checks the bytes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Message {
    /// A write of the sender.
    Write {
        /// Numbers the sender's writes of this incarnation.
        number: u64,
        write: Write,
    },
    /// The sender is alive. The first one on a connection tells from which write on the receiver
    /// gets all.
    Heartbeat(Heartbeat),
    /// All members that the sender knows, and all that were removed.
    Members(Members),
    /// Asks for a chunk of the receiver's state.
    SyncRequest {
        /// Numbers the asker's sessions.
        session: u64,
        /// Counted from 0.
        chunk: u64,
        /// The last key of the previous chunk.
        after: Option<Key>,
    },
    /// A part of the sender's state.
    SyncChunk(SyncChunk),
    /// The sender is not ready, so it can't give its state.
    SyncRefused {
        /// The session of the request.
        session: u64,
    },
    /// An operator wants the receiver to replace its key.
    RotateKey,
    /// A cluster without a log is at this version. Only for peers that know version 2.
    Version(u32),
    /// The heartbeat of a ready node that has seen a write. Only for peers that know version 5.
    Compare(Heartbeat, ComparisonReport),
    /// A part of an incremental repair. Only for peers that have announced it in their greeting.
    Repair(RepairMessage),
}

/// The state of the sender.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Heartbeat {
    /// The number of the sender's latest write in this incarnation.
    pub number: u64,
    /// The sender's Lamport clock.
    pub clock: u64,
    /// Whether the sender serves clients.
    pub ready: bool,
    /// A hash of the members that the sender knows. If it differs from the receiver's, the receiver
    /// sends back its own members.
    pub members: u64,
    /// A hash of the sender and the peers it is connected with, with their incarnations. It is
    /// equal on all nodes only if each is connected with all others.
    pub mesh: u64,
    pub disk_full: bool,
    /// `None` if the sender is not in doubt.
    pub doubt: Option<Doubt>,
}

/// What a node needs to compare its copy with the sender's. The default is that of a node that has
/// never seen a write.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ComparisonReport {
    /// Of the sender's copy now.
    pub hashes: CopyHashes,
    /// Whether the sender has yet to merge the state of a peer.
    pub is_repairing: bool,
    /// The latest round that the sender has heard of.
    pub round: u64,
    /// Whether the sender still waits for marks of that round.
    pub is_open: bool,
    /// Of the last round that the sender has ended; `None` if it has abandoned that.
    pub outcome: Option<RoundOutcome>,
}

/// The two parts of the hash of a copy.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyHashes {
    pub values: u64,
    pub tombstones: u64,
}

/// What a node has found in a round of comparison.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoundOutcome {
    pub round: u64,
    /// Of its copy with all writes from before the marks.
    pub hashes: CopyHashes,
    /// Its Lamport clock at its own mark.
    pub clock: u64,
    /// The hash of its members, if all of them took part.
    pub members: Option<u64>,
}

/// A part of a node's state, in the order of keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SyncChunk {
    /// The session of the request.
    pub session: u64,
    /// The chunk number of the request.
    pub chunk: u64,
    /// The sender's Lamport clock.
    pub clock: u64,
    /// In the first chunk: how many writes of each node, itself included, the sender had heard of.
    /// Empty in the others.
    pub heard: BTreeMap<NodeId, Heard>,
    /// In the first chunk: the peers that the sender was connected with, except the receiver. Empty
    /// in the others.
    pub connected: BTreeMap<NodeId, Incarnation>,
    pub entries: Vec<Write>,
    pub done: bool,
}

/// How many of a node's writes another has heard of.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Heard {
    /// The writer's start.
    pub incarnation: Incarnation,
    /// All writes up to this number have arrived, or never will.
    pub number: u64,
    /// How many of these have not arrived.
    pub missed: u64,
}

impl Message {
    /// Whether its numbers are within bounds. Only a faulty node sends others, and these must not
    /// reach the clock.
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
