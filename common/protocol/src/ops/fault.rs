//! Faults that a node injects on request: into its own links, its disk and its clock.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// A request to change the injected faults.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fault {
    pub kind: FaultKind,
    /// The names of the affected peers; empty for all peers.
    pub peers: Vec<String>,
    pub direction: Direction,
}

/// A kind of fault to inject.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum FaultKind {
    /// Cuts all links.
    Isolate,
    /// Cuts the links to the named peers.
    Partition,
    /// Drops each frame with this probability, 0 to 1.
    Drop(f64),
    /// Delays each frame.
    Delay(Duration),
    /// Sends each frame twice with this probability, 0 to 1.
    Duplicate(f64),
    /// Adds this delay to each sync of this node's disk. Takes no list of peers.
    Disk(Duration),
    /// Moves this node's wall clock by this many milliseconds, backwards if negative. Takes no list
    /// of peers.
    Clock(i64),
    /// Ends all faults, including those of the disk and the clock.
    Heal,
    /// Limits what this node sends on each connection to this many bytes per second.
    Rate(u32),
}

// `Eq` holds despite the `f64` fields: parsing checks each amount against a range, so none is NaN.
impl Eq for FaultKind {}

/// The direction of the affected frames, as seen from this node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Direction {
    #[default]
    Both,
    /// Frames from the peer.
    In,
    /// Frames to the peer.
    Out,
}

/// The active faults of this node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Faults {
    pub faults: Vec<ActiveFault>,
}

/// One active fault.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ActiveFault {
    /// `partition`, `drop`, `delay`, `duplicate`, `rate`, `disk` or `clock`.
    pub fault: String,
    /// The peer's name; `*` for all, and for disk and clock.
    pub peer: String,
    pub direction: Direction,
    /// A probability, bytes per second, or milliseconds, which may be negative for a clock; `None`
    /// for a partition.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub amount: Option<f64>,
}
