//! What the driver and the connections report to the dialler ([`crate::connect::dial`]).

use common::identity::{Incarnation, NodeId};

use crate::peers::handshake::HandshakeError;

/// Events for the dialler.
#[derive(Debug)]
pub(crate) enum DialEvent {
    /// A peer is connected, with this incarnation.
    Linked(NodeId, Incarnation),
    /// A peer is no longer connected.
    Unlinked(NodeId),
    /// A peer with a larger id wants to be dialled back.
    Knocked { node: NodeId, incarnation: Incarnation, address: String },
    /// An attempt has ended. If it led to a link, the driver reports that.
    Tried(DialTarget, Result<(), HandshakeError>),
}

/// Whom to dial.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum DialTarget {
    /// Any node at this address.
    Seed(String),
    /// This member.
    Member(NodeId),
}
