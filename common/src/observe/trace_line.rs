//! The format of trace lines. Each line has an event and the node's Lamport clock, `lc`.
//!
//! To merge the traces of several nodes, sort the lines by `lc`, then by node, keeping each node's
//! own order. Every cause then precedes its effect (Lamport 1978). A process begins with `Start`.
//! If it crashed, the next line of its node is another `Start`.

use distdb_protocol::identity::{NodeId, NodeName};
use serde::Serialize;

use crate::observe::Event;

/// An event, with the Lamport clock at which it happened.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Observed {
    /// The node's Lamport clock. Any event that this one causes on another node has a higher value.
    pub lamport: u64,
    pub event: Event,
}

/// One line of a trace, as a JSON object. The event's fields are flattened into the same object, so
/// no event may have a field that is named like one of this struct's.
#[derive(Debug, Serialize)]
pub struct Line<'a> {
    v: u32,
    lab: u32,
    lc: u64,
    seq: u64,
    node: &'a NodeName,
    node_id: NodeId,
    at_us: u64,
    #[serde(flatten)]
    event: &'a Event,
}

impl<'a> Line<'a> {
    /// The version of the trace format, written as `v` in each line.
    pub const VERSION: u32 = 2;

    /// Creates the line with the sequence number `seq` within its process, for an event `at_us`
    /// microseconds after the process started.
    pub fn new(
        (node, node_id): (&'a NodeName, NodeId),
        seq: u64,
        at_us: u64,
        observed: &'a Observed,
    ) -> Self {
        let Observed { lamport, event } = observed;
        Self { v: Self::VERSION, lab: event.lab(), lc: *lamport, seq, node, node_id, at_us, event }
    }
}
