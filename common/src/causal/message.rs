//! The messages of causal mode.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::causal::patch::Cursor;
use crate::causal::tree::BucketSet;
use crate::causal::version::Version;
use crate::causal::write::{LAMPORT_MAX, Write};
use crate::clock::{Dot, VectorClock};
use crate::identity::NodeId;
use crate::key::Key;

/// Encoded by postcard: add variants only at the end, and never change a struct but add a new
/// variant. `tests/wire_causal.rs` checks the bytes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Message {
    /// Writes of one writer, in order: of the sender, or relayed by it.
    Writes {
        writes: Vec<Arc<Write>>,
        /// Whether a client waits for the acknowledgement.
        is_urgent: bool,
    },
    /// All writes that the sender has on its disk.
    Ack(Ack),
    /// The sender is alive. The first heartbeat on a connection tells which writes to send next.
    Beat(Beat),
    /// A client of the sender waits for writes that the sender lacks.
    Want(Ack),
    /// The receiver lacks writes that the sender no longer keeps: it needs a state transfer.
    Behind,
    /// Asks for the receiver's state.
    SyncAsk {
        /// Numbers the asker's sessions.
        session: u64,
    },
    /// Describes the sender's state, which is kept unchanged for the session.
    SyncTree {
        /// The session of the request.
        session: u64,
        /// The writes that the state has seen.
        clock: VectorClock,
        /// The sender's Lamport clock.
        lamport: u64,
        /// The hashes of the branches of its hash tree.
        tops: Vec<u64>,
    },
    /// Asks for the leaves of some branches.
    SyncBranches {
        /// The session of the first request.
        session: u64,
        branches: Vec<u8>,
    },
    /// The hashes of the requested leaves.
    SyncLeaves {
        /// The session of the request.
        session: u64,
        /// Each branch with its leaves; without any if the branch is empty.
        leaves: Vec<(u8, Vec<u64>)>,
    },
    /// Asks for the next keys of some buckets.
    SyncFetch {
        /// The session of the first request.
        session: u64,
        /// The buckets; only in the first of these requests.
        buckets: Option<BucketSet>,
        /// The last position that the asker has.
        after: Option<Cursor>,
    },
    /// A part of the sender's state, in the order of keys.
    SyncChunk(SyncChunk),
    /// The sender can't give its state.
    SyncRefused {
        /// The session of the request.
        session: u64,
    },
}

/// The writes that a node has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ack {
    /// All of these are applied and durable: the cumulative acknowledgement.
    pub clock: VectorClock,
    /// Writes that have arrived but wait for others, and are not durable: the selective
    /// acknowledgement.
    pub beyond: Vec<Dot>,
}

/// A heartbeat.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Beat {
    /// The writes that the sender has.
    pub ack: Ack,
    /// The sender's wall clock, in milliseconds since 1970.
    pub wall_ms: u64,
    /// Whether the sender serves clients.
    pub ready: bool,
    /// Numbers the sender's heartbeats.
    pub number: u64,
    /// The nodes that the sender hears, with the number of the last heartbeat from each.
    pub hears: Vec<(NodeId, u64)>,
    /// A hash of the sender's state; equal for equal states.
    pub hash: u64,
    pub disk_full: bool,
}

/// A part of a donor's state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SyncChunk {
    /// The session of the request.
    pub session: u64,
    /// The cursor of the request, to recognise duplicates.
    pub after: Option<Cursor>,
    /// The versions in the requested buckets.
    pub entries: Vec<(Key, Version)>,
    /// The last position that was checked; `None` in the last part.
    pub last: Option<Cursor>,
}

/// The most single writes that an acknowledgement names beyond its clock.
pub(super) const BEYOND_MAX: usize = 256;

/// The most nodes in `hears`: at least as many as there may be members.
const HEARS_MAX: usize = 1_024;

impl Message {
    /// Whether its values are within bounds. Only a faulty node sends others, and these must not
    /// reach a clock.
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
                let is_whole = |leaves: &Vec<u64>| [0, BRANCHES].contains(&leaves.len());
                leaves.len() <= BRANCHES && leaves.iter().all(|(_, leaves)| is_whole(leaves))
            }
            Self::SyncFetch { buckets, .. } => buckets.as_ref().is_none_or(BucketSet::is_plausible),
            Self::SyncChunk(chunk) => {
                let cursor = |(key, version): &'_ (Key, Version)| Cursor::of(key, version);
                let are_sorted = chunk.entries.is_sorted_by(|one, next| cursor(one) < cursor(next));
                are_sorted
                    && chunk.entries.iter().all(|(key, it)| !key.is_binary() && it.is_plausible())
            }
            Self::Behind | Self::SyncAsk { .. } | Self::SyncRefused { .. } => true,
        }
    }
}

/// Branches in a tree, and leaves in a branch.
const BRANCHES: usize = 256;

impl Ack {
    fn is_plausible(&self) -> bool {
        self.clock.is_plausible() && self.beyond.len() <= BEYOND_MAX
    }
}
