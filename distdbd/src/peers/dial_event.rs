//! What the driver and the connections report to the dialler ([`crate::connect::dial`]).

use common::identity::{Incarnation, NodeId};

use crate::peers::handshake::HandshakeError;

/// An input to the dialler, the task that connects to members and seeds.
#[derive(Debug)]
pub(crate) enum DialEvent {
    /// A link to a peer is up. The incarnation tells the peer's current run from those before a
    /// restart.
    Linked(NodeId, Incarnation),
    /// A peer is no longer connected.
    Unlinked(NodeId),
    /// A peer with a larger id asks this node to dial it, since the node with the smaller id opens
    /// the link.
    Knocked { node: NodeId, incarnation: Incarnation, address: String },
    /// An attempt to dial has ended. If it led to a link, the driver also sends `Linked`.
    Tried(DialTarget, Result<(), HandshakeError>),
}

/// A seed or a member that the dialler connects to.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum DialTarget {
    /// Any node at this address.
    Seed(String),
    /// The member with this id.
    Member(NodeId),
}
