//! `trace`: recent events of the node, from its memory.

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The recent events.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Trace {
    /// Lines like those of `distdbd --trace`, in the order of the node's Lamport clock `lc`.
    pub events: Vec<Value>,
    /// The time of the answer, in microseconds since the daemon's start, like `at_us` of the lines.
    pub now_us: u64,
    /// The number of older events since the daemon's start that are no longer kept.
    pub forgotten: u64,
}
