//! The answer to `trace`, which reads a node's recent events from its memory.

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// A node's recent events.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Trace {
    /// The events, as the JSON objects that `distdbd --trace` writes. They are sorted by their
    /// field `lc`, the node's Lamport clock.
    pub events: Vec<Value>,
    /// When the node produced this trace, in microseconds since the daemon started. Each event's
    /// `at_us` field uses the same clock.
    pub now_us: u64,
    /// The number of older events since the daemon's start that are no longer kept.
    pub forgotten: u64,
}
