//! Events of broadcast mode that trace validation needs, but that are too frequent or too minor for
//! a log. They are emitted only if the node is traced.

use distdb_protocol::identity::{Incarnation, NodeId};
use distdb_protocol::key::Key;
use serde::Serialize;

use crate::observe::Event;

/// A trace event of broadcast mode: an action within a step, or the node's state after the step.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "ev")]
pub enum BroadcastEvent {
    /// In broadcast mode, this node has received a heartbeat from the peer `from`. It is reported
    /// only if the peer's state has changed, such as its latest write or its readiness.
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
    /// In broadcast mode, a starting node has found that it missed `writes` writes of the peer
    /// `from`. That is harmless: it will get them with the copy of a peer's keys that it fetches
    /// before it serves clients.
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
    /// The node's broadcast-mode state after it has handled an input. It is reported only if that
    /// input caused at least one event.
    BroadcastState {
        /// The node's Lamport clock after it has handled the input.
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
    /// In broadcast mode, this node is sending a peer an incremental repair, and has chosen the
    /// keys for the next chunk. A `ServeSync` event for that chunk follows.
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
