//! The events of causal mode. Each action of `spec/Causal.tla` has a variant, except those that
//! only move a message. The other variants are for operators.

mod detail;

pub use detail::{Arrival, Basis, CausalDetail, KeyDots, Made, Redone};

use serde::Serialize;

use crate::clock::Dot;
use crate::identity::NodeId;
use crate::key::Key;
use crate::observe::Event;

/// An event of causal mode.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "ev")]
pub enum CausalEvent {
    /// This node has accepted a write from one of its clients.
    Originate {
        dot: Dot,
        key: Key,
        /// The versions of the key that the write replaces.
        replaces: Vec<Dot>,
        /// Further details of the write, present only if the node is traced.
        #[serde(skip_serializing_if = "Option::is_none")]
        made: Option<Box<Made>>,
    },
    /// A write was applied to this node's state.
    ApplyWrite {
        dot: Dot,
        key: Key,
        /// Whether the write is a deletion, which adds no version.
        deleted: bool,
        way: Arrival,
    },
    /// A received write is held back until the writes that it depends on have arrived.
    Hold { dot: Dot, from: NodeId },
    /// A transfer of the state of the member `donor` to this node begins.
    BeginStateSync { donor: NodeId },
    /// The transfer of a member's state to this node has completed.
    EndStateSync {
        donor: NodeId,
        /// The number of keys that changed.
        keys: u64,
    },
    /// The transfer of a member's state to this node was abandoned.
    AbandonStateSync { donor: NodeId, reason: &'static str },
    /// All members are connected and none serves yet, so this node starts to serve with its own
    /// state.
    ServeWithoutDonor,
    /// This node starts to transfer its state to a peer.
    GiveState {
        to: NodeId,
        /// The number that `to` has given this transfer.
        session: u64,
    },
    /// A peer has seen the same writes, but its state differs.
    StatesDiffer { peer: NodeId },
    /// The failure detector suspects that a peer has failed.
    Suspect { peer: NodeId },
    /// A peer is no longer suspected.
    Trust { peer: NodeId },
    /// A snapshot is about to be written.
    TakeCausalSnapshot {
        /// The position of the last logged step that the snapshot covers.
        position: u64,
    },
    /// A detailed event that only traces need.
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
    /// Whether the event reports a change that the daemon or simulator may have to react to: of the
    /// node's readiness, or of which peers are suspected to have failed.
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
