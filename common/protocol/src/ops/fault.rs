//! Faults that a node injects on request: into its own links, its disk and its clock.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// A request to change the injected faults.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fault {
    pub kind: FaultKind,
    /// The names of the peers whose links get the fault; empty means all peers.
    pub peers: Vec<String>,
    pub direction: Direction,
}

/// A kind of fault to inject.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum FaultKind {
    /// Cuts this node's links to all peers.
    Isolate,
    /// Cuts the links to the named peers.
    Partition,
    /// Drops each message on a peer link with this probability, from 0 to 1.
    Drop(f64),
    /// Delays each message on a peer link by this duration.
    Delay(Duration),
    /// Duplicates each message on a peer link with this probability, from 0 to 1.
    Duplicate(f64),
    /// Adds this delay to each sync of this node's disk. Takes no list of peers.
    Disk(Duration),
    /// Moves this node's wall clock by this many milliseconds, backwards if negative. Takes no list
    /// of peers.
    Clock(i64),
    /// Ends all faults, including those of the disk and the clock.
    Heal,
    /// Limits what this node sends on each peer connection to this many bytes per second.
    Rate(u32),
}

// `Eq` is sound despite the `f64` probabilities: the parser checks their range, so none is NaN.
impl Eq for FaultKind {}

/// Whether an injected network fault affects the messages that this node receives, sends, or both.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Direction {
    #[default]
    Both,
    /// The fault affects the messages that this node receives from the peer.
    In,
    /// The fault affects the messages that this node sends to the peer.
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
    /// The name of the peer whose link has the fault; `*` for all peers, and for a disk or clock
    /// fault.
    pub peer: String,
    pub direction: Direction,
    /// The size of the fault: a probability for `drop` and `duplicate`, bytes per second for
    /// `rate`, and milliseconds for `delay`, `disk` and `clock` (where it may be negative). `None`
    /// for a partition.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub amount: Option<f64>,
}
