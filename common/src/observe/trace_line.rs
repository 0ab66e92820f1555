//! The lines of traces, each with the node's Lamport clock.
//!
//! Sorted by `lc`, then by node, then in each node's own order, the lines of several nodes have
//! every cause before its effect (Lamport 1978). A process begins with `Start`. If it crashed, the
//! next line of its node is another `Start`.

use serde::Serialize;

use crate::identity::{NodeId, NodeName};
use crate::observe::Event;

/// An event and its time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Observed {
    /// The node's Lamport clock. Whatever another node did because of this event has a higher one.
    pub lamport: u64,
    pub event: Event,
}

/// A line of a trace: a JSON object. No event may have a member with one of these names.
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
    /// The version of the format.
    pub const VERSION: u32 = 2;

    /// Line `seq` of a process of this node, `at_us` microseconds after its start.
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
