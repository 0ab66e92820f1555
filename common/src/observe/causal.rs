//! The events of causal mode. Each action of `spec/Causal.tla` has a variant, except those that
//! only move a message. The other variants are for operators.

mod detail;

pub use detail::{Arrival, Basis, CausalDetail, KeyDots, Made, Redone};

use serde::Serialize;

use crate::clock::Dot;
use crate::identity::NodeId;
use crate::key::Key;
use crate::observe::Event;

/// Something that a step did.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "ev")]
pub enum CausalEvent {
    /// A client's write was made here.
    Originate {
        dot: Dot,
        key: Key,
        /// The versions that it replaces.
        replaces: Vec<Dot>,
        /// Details for a trace.
        #[serde(skip_serializing_if = "Option::is_none")]
        made: Option<Box<Made>>,
    },
    /// A write took effect here.
    ApplyWrite {
        dot: Dot,
        key: Key,
        /// Whether it adds no version.
        deleted: bool,
        way: Arrival,
    },
    /// A write waits for the writes it depends on.
    Hold { dot: Dot, from: NodeId },
    /// A transfer of a member's state to this node begins.
    BeginStateSync { donor: NodeId },
    /// The transfer of a member's state has ended.
    EndStateSync {
        donor: NodeId,
        /// The number of keys that changed.
        keys: u64,
    },
    /// The transfer of a member's state was given up.
    AbandonStateSync { donor: NodeId, reason: &'static str },
    /// No member serves, and all are connected: this node serves with the state it has.
    ServeWithoutDonor,
    /// This node gives its state to a peer.
    GiveState {
        to: NodeId,
        /// Numbers the sessions of `to`.
        session: u64,
    },
    /// A peer has seen the same writes, but its state differs.
    StatesDiffer { peer: NodeId },
    /// A peer has most likely failed.
    Suspect { peer: NodeId },
    /// A peer is no longer suspected.
    Trust { peer: NodeId },
    /// A snapshot is about to be written.
    TakeCausalSnapshot {
        /// The last step that the snapshot covers.
        position: u64,
    },
    /// Only for traces.
    #[serde(untagged)]
    Detail(CausalDetail),
}

impl From<CausalEvent> for Event {
    fn from(event: CausalEvent) -> Self {
        Self::Causal(event)
    }
}

impl From<CausalDetail> for Event {
    fn from(detail: CausalDetail) -> Self {
        Self::Causal(CausalEvent::Detail(detail))
    }
}

impl CausalEvent {
    /// Whether the node's surroundings may have to react.
    pub(super) fn is_news(&self) -> bool {
        match self {
            Self::EndStateSync { .. }
            | Self::ServeWithoutDonor
            | Self::Suspect { .. }
            | Self::Trust { .. } => true,
            Self::Originate { .. }
            | Self::ApplyWrite { .. }
            | Self::Hold { .. }
            | Self::BeginStateSync { .. }
            | Self::AbandonStateSync { .. }
            | Self::GiveState { .. }
            | Self::StatesDiffer { .. }
            | Self::TakeCausalSnapshot { .. }
            | Self::Detail(_) => false,
        }
    }
}
