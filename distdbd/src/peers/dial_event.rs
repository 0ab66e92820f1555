//! What the driver and the connections report to the dialler ([`crate::connect::dial`]).

use distdb_protocol::identity::{Incarnation, NodeId};

use crate::peers::handshake::HandshakeError;

/// An input to the dialler, the task that connects to members and seeds.
#[derive(Debug)]
pub(crate) enum DialEvent {
    /// A peer has connected. The `Incarnation` counts the peer's starts, and so distinguishes its
    /// current run from earlier ones.
    Linked(NodeId, Incarnation),
    /// A peer is no longer connected.
    Unlinked(NodeId),
    /// A peer with a larger id asks this node to dial it, since the node with the smaller id opens
    /// the link.
    Knocked { node: NodeId, incarnation: Incarnation, address: String },
    /// A connection attempt has ended, with this result. If it established a link, a separate
    /// `Linked` event reports that.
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
