//! Versions, which decide which of two writes to a key is the later one.

use serde::{Deserialize, Serialize};

use crate::identity::{Incarnation, NodeId};

/// The largest value of a Lamport clock. Up to this value, a revision stays exact in JSON parsers
/// that use doubles for all numbers.
pub const CLOCK_MAX: u64 = (1 << 53) - 1;

/// The largest Lamport clock value that is accepted from a peer. The gap up to [`CLOCK_MAX`] leaves
/// room for more writes than a node will ever make.
pub const CLOCK_PEER_MAX: u64 = 1 << 52;

/// A write's position in logical time: a Lamport clock, with ties broken by node id (Lamport 1978).
///
/// Versions compare by `clock`, then `node`, then `incarnation`. The incarnation keeps versions
/// unique: a restarted node has forgotten the clock values of writes that reached no peer, and
/// could use those values again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Version {
    /// The Lamport timestamp, which is higher than every timestamp that the writer had seen.
    pub clock: u64,
    pub node: NodeId,
    pub incarnation: Incarnation,
}
