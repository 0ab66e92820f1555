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
    /// In broadcast mode, this node has received a heartbeat that told it something new about the
    /// peer `from`.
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
    /// This node will miss some writes that the peer `from` has broadcast. That is harmless,
    /// because the node does not serve clients yet. Before it does, it copies a peer's keys, and
    /// that copy must include these writes.
    Skip {
        from: NodeId,
        /// How many of the peer's writes this node will not receive.
        writes: u64,
    },
    /// This node has refused to send a copy of its keys to the peer `to`, because it is not ready
    /// to serve clients itself.
    RefuseSync { to: NodeId, session: u64 },
    /// Copying the keys of the peer `donor` has failed. If this node does not serve clients yet, it
    /// drops the keys received so far.
    AbandonSync { donor: NodeId, session: u64 },
    /// The node's state at the end of a step that emitted other events.
    BroadcastState {
        /// The Lamport clock.
        clock: u64,
        /// The sequence number of this node's latest write.
        number: u64,
        ready: bool,
        /// The number of keys that the node holds in broadcast mode.
        keys: u64,
        /// The number of deleted keys that the node still remembers.
        tombstones: u64,
        donor: Option<NodeId>,
        members: Vec<NodeId>,
        linked: Vec<NodeId>,
        /// For each peer and incarnation (one run of its process), the sequence number of the
        /// peer's last write that this node knows of.
        seen: Vec<(NodeId, Incarnation, u64)>,
    },
    /// The node dropped its tombstones up to the Lamport clock value `through`.
    DropTombstones { through: u64 },
    /// In an incremental repair of broadcast mode, this node has chosen the keys of the next chunk
    /// to send to a peer. The `ServeSync` event for that chunk follows.
    SelectRepairKeys {
        /// The keys that the chunk carries. Empty if the chunk carries only hashes.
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
