//! Events of broadcast mode that trace validation needs, but that are too frequent or too minor for
//! a log. They are emitted only if the node is traced.

use serde::Serialize;

use crate::identity::{Incarnation, NodeId};
use crate::key::Key;
use crate::observe::Event;

/// Something that a step did, or the state after it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "ev")]
pub enum BroadcastEvent {
    /// A heartbeat brought something new.
    Hear {
        from: NodeId,
        /// The number of its latest write.
        number: u64,
        /// The sender's Lamport clock, which orders its versions.
        clock: u64,
        ready: bool,
        /// A hash of the peers that it is connected with.
        mesh: u64,
    },
    /// Writes of a peer will not arrive, and need not: this node does not serve yet, and its donor
    /// must have them.
    Skip {
        from: NodeId,
        /// The number of writes.
        writes: u64,
    },
    /// A peer asked for the state of this node, which does not serve yet.
    RefuseSync { to: NodeId, session: u64 },
    /// A donor has failed: a node that does not serve yet drops what it got.
    AbandonSync { donor: NodeId, session: u64 },
    /// The state after a step that did anything.
    BroadcastState {
        /// The Lamport clock.
        clock: u64,
        /// The number of this node's writes.
        number: u64,
        ready: bool,
        /// The number of keys.
        keys: u64,
        /// The number of deletions that it remembers.
        tombstones: u64,
        donor: Option<NodeId>,
        members: Vec<NodeId>,
        linked: Vec<NodeId>,
        /// The last write that it has heard of each node.
        seen: Vec<(NodeId, Incarnation, u64)>,
    },
    /// The tombstones up to this clock were dropped.
    DropTombstones { through: u64 },
    /// The next `ServeSync` is a chunk of an incremental repair.
    SelectRepairKeys {
        /// The keys of the chunk's entries. A chunk of hashes has none.
        keys: Vec<Key>,
        /// Whether the donor has reached the end of its keys.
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
