//! The records that causal mode adds to the write-ahead log, one for each commit.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::causal::patch::Patch;
use crate::causal::write::Write;
use crate::clock::VectorClock;
use crate::sizes::DOT_BYTES;

/// A WAL record of causal mode: all changes of one commit, in order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The position of the record's last step; a node numbers its steps consecutively from 1. A
    /// snapshot that covers this position makes the record obsolete.
    pub position: u64,
    /// The log's clock, in milliseconds. It advances only while the node runs, and decides when the
    /// remembered outcomes of requests expire.
    pub log_ms: u64,
    pub steps: Vec<Step>,
}

/// One change of the persistent state. This is a stored format, so add variants only at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    /// A write was applied.
    Apply(Arc<Write>),
    /// A state transfer from a peer, the donor, begins. The node's keys are copied as the staged
    /// state, into which the donor's versions are merged.
    BeginSync {
        /// The vector clock of the node that sends its state.
        theirs: VectorClock,
        /// The Lamport clock of the node that sends its state.
        lamport: u64,
    },
    /// One chunk of a state transfer was merged, which changed the staged state by this patch.
    Stage(Patch),
    /// The state transfer ends: its staged state, plus the writes applied since it began, replaces
    /// the live state.
    EndSync,
    /// The node has a complete state from now on, and serves clients.
    Ready,
}

impl Step {
    /// The most bytes that the step takes in a WAL record.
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
    /// Returns the position that a snapshot must cover before the record can be deleted.
    pub fn mark(&self) -> u64 {
        self.position
    }
}
