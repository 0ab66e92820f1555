//! The records that causal mode adds to the write-ahead log, one for each commit.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::causal::patch::Patch;
use crate::causal::write::Write;
use crate::clock::VectorClock;
use crate::sizes::DOT_BYTES;

/// All changes of a commit, in order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// Numbers the steps of this node, up to the last one here. A snapshot that covers this
    /// position replaces the record.
    pub position: u64,
    /// The log's clock, which only advances while the node runs.
    pub log_ms: u64,
    pub steps: Vec<Step>,
}

/// A change of the persistent state. Add variants only at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    /// A write was applied.
    Apply(Arc<Write>),
    /// A state transfer from a donor begins.
    BeginSync {
        /// The writes that the donor has seen.
        theirs: VectorClock,
        /// The donor's Lamport clock.
        lamport: u64,
    },
    /// A part of the merged state.
    Stage(Patch),
    /// The staged state, with the writes applied meanwhile, replaces the live one.
    EndSync,
    /// The node is ready.
    Ready,
}

impl Step {
    /// The most bytes that it takes in a record.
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
    /// The record can be deleted once a snapshot covers this position.
    pub fn mark(&self) -> u64 {
        self.position
    }
}
