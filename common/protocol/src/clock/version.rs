//! Versions, which decide which of two writes to a key is the later one.

use serde::{Deserialize, Serialize};

use crate::identity::{Incarnation, NodeId};

/// The largest value of a Lamport clock. Up to this value, a revision stays exact in JSON parsers
/// that use doubles for all numbers.
pub const CLOCK_MAX: u64 = (1 << 53) - 1;

/// The largest Lamport clock value that is accepted from a peer. It is about half of [`CLOCK_MAX`],
/// which leaves a node that adopts a peer's value room for more writes than it will ever make.
pub const CLOCK_PEER_MAX: u64 = 1 << 52;

/// A write's position in logical time: a Lamport clock, with ties broken by node id (Lamport 1978).
///
/// Remaining ties are broken by `incarnation`, the number of times that the node has started. It is
/// needed because a restarted node may reuse clock values: it has forgotten its writes that reached
/// no peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Version {
    /// The Lamport timestamp, which is higher than every timestamp that the writer had seen.
    pub clock: u64,
    pub node: NodeId,
    pub incarnation: Incarnation,
}
