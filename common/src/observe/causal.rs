//! The events of causal mode. Each action of `spec/Causal.tla` has a variant, except those that
//! only move a message. The other variants are for operators.

mod detail;

pub use detail::{Arrival, Basis, CausalDetail, KeyDots, Made, Redone};

use distdb_protocol::clock::Dot;
use distdb_protocol::identity::NodeId;
use distdb_protocol::key::Key;
use serde::Serialize;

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
        /// Further details of the write, such as the writes that it depends on. `None` unless
        /// tracing is on.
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
        /// The number of this node's keys that the state transfer has changed.
        keys: u64,
    },
    /// The transfer of a member's state to this node was abandoned.
    AbandonStateSync { donor: NodeId, reason: &'static str },
    /// In causal mode, this starting node begins to serve clients without first copying a peer's
    /// state. No peer can supply one: all members are connected, and all are still starting too.
    ServeWithoutDonor,
    /// This node starts to transfer its state to a peer.
    GiveState {
        to: NodeId,
        /// The id of this state transfer, chosen by the receiver `to`.
        session: u64,
    },
    /// A peer has applied the same writes as this node, so their states should be equal, but they
    /// differ.
    StatesDiffer { peer: NodeId },
    /// The failure detector suspects that a peer has failed.
    Suspect { peer: NodeId },
    /// A peer is no longer suspected.
    Trust { peer: NodeId },
    /// A snapshot of causal mode's state is about to be written to the disk.
    TakeCausalSnapshot {
        /// The write-ahead log position of the last change that the snapshot includes.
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
    /// Whether the daemon or simulator may have to react to this event. That is the case if it
    /// changes the node's readiness, or the set of peers that are suspected to have failed.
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
