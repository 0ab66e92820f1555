//! The records that causal mode adds to the write-ahead log, one for each commit.

use std::sync::Arc;

use distdb_protocol::clock::VectorClock;
use distdb_protocol::sizes::DOT_BYTES;
use distdb_store::causal::patch::Patch;
use distdb_store::causal::write::Write;
use serde::{Deserialize, Serialize};

/// A WAL record of causal mode: all changes of one commit, in order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The WAL position of this record's last change. A node numbers its changes consecutively
    /// from 1. The record is obsolete once a snapshot covers this position.
    pub position: u64,
    /// The record's timestamp in milliseconds, on a clock that stops while the node is down. The
    /// node remembers the results of requests so that it can recognise retries. This clock decides
    /// when they expire.
    pub log_ms: u64,
    pub steps: Vec<Step>,
}

/// One change of the persistent state. This is a stored format, so add variants only at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    /// Applies a write, made by this node or by a peer, to this node's store.
    Apply(Arc<Write>),
    /// A state transfer from a peer begins. This node makes a working copy of its keys, into which
    /// the peer's versions will be merged.
    BeginSync {
        /// The vector clock of the node that sends its state.
        theirs: VectorClock,
        /// The Lamport clock of the node that sends its state.
        lamport: u64,
    },
    /// One chunk of a state transfer was merged. The patch applies to the transfer's working copy
    /// of the keys, which replaces the live store at `EndSync`.
    Stage(Patch),
    /// A state transfer is complete. Its merged copy of the keys replaces the live store, and the
    /// writes that arrived during the transfer are applied on top.
    EndSync,
    /// The node has a complete state from now on, and serves clients.
    Ready,
}

impl Step {
    /// An upper bound for the encoded size of this change in a WAL record, in bytes.
    pub fn weight(&self) -> usize {
        match self {
            Self::Apply(write) => write.weight(),
            Self::BeginSync { theirs, .. } => (theirs.len() + 1) * DOT_BYTES,
            Self::Stage(patch) => patch.weight(),
            Self::EndSync | Self::Ready => 1,
        }
    }
}

impl Record {
    /// Returns the WAL position of this record's last change. The record can be deleted once a
    /// snapshot covers that position.
    pub fn mark(&self) -> u64 {
        self.position
    }
}
