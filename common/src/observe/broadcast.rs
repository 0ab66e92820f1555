//! Events of broadcast mode that trace validation needs, but that are too frequent or too minor for
//! a log. They are emitted only if the node is traced.

use serde::Serialize;

use crate::identity::{Incarnation, NodeId};
use crate::key::Key;
use crate::observe::Event;

/// A trace event of broadcast mode: an action within a step, or the node's state after the step.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "ev")]
pub enum BroadcastEvent {
    /// A peer's heartbeat carried new information.
    Hear {
        from: NodeId,
        /// The sequence number of the sender's latest write.
        number: u64,
        /// The sender's Lamport clock, which orders its versions.
        clock: u64,
        ready: bool,
        /// A hash of the set of peers to which the sender is connected.
        mesh: u64,
    },
    /// Some writes of a peer will not arrive. That is harmless: this node does not serve yet, and
    /// the state that it copies first must contain them.
    Skip {
        from: NodeId,
        /// The number of skipped writes.
        writes: u64,
    },
    /// This node refused to send its state to a peer, because it does not serve yet itself.
    RefuseSync { to: NodeId, session: u64 },
    /// The sync from `donor` has failed. A node that does not serve yet drops what it has received.
    AbandonSync { donor: NodeId, session: u64 },
    /// The node's state at the end of a step that emitted other events.
    BroadcastState {
        /// The Lamport clock.
        clock: u64,
        /// The number of this node's writes.
        number: u64,
        ready: bool,
        /// The number of keys.
        keys: u64,
        /// The number of deleted keys that the node still remembers.
        tombstones: u64,
        donor: Option<NodeId>,
        members: Vec<NodeId>,
        linked: Vec<NodeId>,
        /// For each peer and its incarnation, the number of its last write known to this node.
        seen: Vec<(NodeId, Incarnation, u64)>,
    },
    /// The node dropped its tombstones up to the Lamport clock value `through`.
    DropTombstones { through: u64 },
    /// Lists the keys that the next `ServeSync` event sends, if that is part of an incremental
    /// repair.
    SelectRepairKeys {
        /// The keys of the chunk's entries. A chunk of hashes has none.
        keys: Vec<Key>,
        /// Whether this node, the sender, has reached the end of its keys.
        done: bool,
    },
    /// A restarted node has raised its Lamport clock to the wall clock, before its first write.
    RaiseClock { clock: u64 },
}

impl From<BroadcastEvent> for Event {
    fn from(event: BroadcastEvent) -> Self {
        Self::Broadcast(event)
    }
}
