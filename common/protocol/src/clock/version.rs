//! Versions, which decide which of two writes to a key is the later one.

use serde::{Deserialize, Serialize};

use crate::identity::{Incarnation, NodeId};

/// The largest clock, so that a revision is exact in JSON readers that know only doubles.
pub const CLOCK_MAX: u64 = (1 << 53) - 1;

/// The largest clock that is accepted from a peer. The range above it allows more writes than a
/// node will ever make.
pub const CLOCK_PEER_MAX: u64 = 1 << 52;

/// A write's position in logical time: Lamport's clock, ties broken by the node (Lamport 1978).
///
/// Ordered by the fields from the top. The incarnation keeps versions unique: a node that restarts
/// has forgotten the clock of writes that no peer got, and could give it out again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Version {
    /// Lamport's: above every clock that the writer had seen.
    pub clock: u64,
    pub node: NodeId,
    pub incarnation: Incarnation,
}
