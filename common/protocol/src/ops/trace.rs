//! The answer to `trace`, which reads a node's recent events from its memory.

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// A node's recent events.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Trace {
    /// Lines like those of `distdbd --trace`, in the order of the node's Lamport clock `lc`.
    pub events: Vec<Value>,
    /// The time of the answer, in microseconds since the daemon's start, like `at_us` in the
    /// events.
    pub now_us: u64,
    /// The number of older events since the daemon's start that are no longer kept.
    pub forgotten: u64,
}
