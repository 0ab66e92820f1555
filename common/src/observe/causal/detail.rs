//! Events of causal mode that only `spec/TraceCausal.tla` needs. They are emitted only if the node
//! is traced.

use distdb_protocol::clock::context::Context;
use distdb_protocol::clock::{Dot, VectorClock};
use distdb_protocol::identity::NodeId;
use distdb_protocol::key::Key;
use serde::Serialize;

/// A list of keys, each with the dots (write ids) of its versions.
pub type KeyDots = Vec<(Key, Vec<Dot>)>;

/// An event of causal mode that only traces record, so that they can be checked against the TLA+
/// specification. It reports an action of the node, or the resulting state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "ev")]
pub enum CausalDetail {
    /// The state that the node has recovered from its disk at startup.
    Recover {
        /// The write-ahead log position of causal mode's last change.
        position: u64,
        /// The vector clock of all writes that the node has seen, as recovered from its disk.
        clock: VectorClock,
        lamport: u64,
        ready: bool,
        /// For each writing node, the id of its newest write that this node no longer keeps for
        /// resending to other members.
        behind: Vec<Dot>,
        /// All keys, with their versions.
        held: KeyDots,
        /// The last changes to causal mode's state that reached the disk before this start. They
        /// are the content of the final record that the node has replayed from its write-ahead log.
        last: Vec<Redone>,
    },
    /// The members of the cluster, as far as this node knows.
    CausalMembers { members: Vec<NodeId> },
    /// A client has read a key.
    SessionRead {
        key: Key,
        /// The causal context that the client sent with its read: the writes that it had already
        /// seen. `None` if it sent none.
        context: Option<Context>,
        /// The ids of the key's versions that the read returns to the client.
        dots: Vec<Dot>,
    },
    /// The member `peer` has acknowledged that it has more writes on its disk.
    HandleAck {
        peer: NodeId,
        /// A vector clock that covers all writes that `peer` has acknowledged so far.
        clock: VectorClock,
    },
    /// This node replies to a client's write. `dot` is the id of that write.
    Answer {
        dot: Dot,
        /// The number of members that must have the write before the client gets its reply.
        needed: usize,
        /// The members that have the write.
        holders: Vec<NodeId>,
    },
    /// Writes that all members have received were dropped from the log that causal mode keeps for
    /// resending.
    Collect {
        /// For each writing node, the id of its newest write that this node no longer keeps for
        /// resending to other members.
        behind: Vec<Dot>,
    },
    /// The log of writes that causal mode keeps for resending has exceeded its size limit, so its
    /// oldest writes were dropped.
    Trim {
        /// For each writing node, the id of its newest write that this node no longer keeps for
        /// resending to other members.
        behind: Vec<Dot>,
    },
    /// A state transfer from `donor` has begun. This node has made a copy of its own state, into
    /// which it will merge the donor's chunks.
    StageState {
        donor: NodeId,
        session: u64,
        /// The vector clock of the state being copied: all writes that its sender has seen.
        clock: VectorClock,
        lamport: u64,
    },
    /// This node is copying a peer's state, and has merged one more chunk of it.
    MergeStateChunk {
        /// The keys that the chunk has changed, with their versions.
        changed: KeyDots,
    },
    /// A disk sync has made causal mode's changes durable, up to `position` in the write-ahead log.
    Sync {
        /// The write-ahead log position of causal mode's last durable change.
        position: u64,
    },
    /// The node's state in causal mode, after a batch of inputs has been handled.
    CausalState {
        /// The write-ahead log position of causal mode's last change.
        position: u64,
        /// This node's vector clock, which covers all writes that it has seen.
        clock: VectorClock,
        lamport: u64,
        ready: bool,
        /// For each writing node, the id of its newest write that this node no longer keeps for
        /// resending to other members.
        behind: Vec<Dot>,
        /// The received writes that wait for the writes on which they depend.
        waiting: Vec<Dot>,
        /// The number of keys that the node holds in causal mode.
        keys: u64,
        /// The keys that may have changed since the previous `CausalState` event, with their
        /// versions.
        held: KeyDots,
    },
    /// Causal mode's unsaved changes are handed to the writer of the write-ahead log, as one
    /// record. [`Self::Sync`] follows when they are durable.
    SaveRecord {
        /// The write-ahead log position of the last change in this record.
        position: u64,
    },
    /// A marker before a `CausalState` event: the state in that event includes changes that are not
    /// on the disk yet.
    Unsynced,
    /// The node answers a client's read at once, because the data that it returns is already
    /// durable. The preceding `SessionRead` event describes the read.
    ReadDurable {
        /// The causal context that the client gets with the reply.
        clock: VectorClock,
    },
    /// The node replies to a client's write at once, because the write is already durable. The
    /// preceding `Answer` event describes the reply.
    AnswerDurable {
        /// The vector clock of the writes that are on this node's disk. The reply uses it as the
        /// causal context if the client sent no context, or if a deletion found nothing to delete.
        clock: VectorClock,
    },
}

/// Extra fields for the trace event of a client's write, such as its dependencies and its causal
/// context. Ordinary logs omit them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Made {
    /// The ids of the writes that this write depends on, which every node must apply first. Lists
    /// only those that the writing node has seen since its own previous write.
    pub past: Vec<Dot>,
    pub lamport: u64,
    /// Whether the write is a deletion, which adds no version.
    pub deleted: bool,
    /// How the write chose which existing versions of its key to replace.
    pub basis: Basis,
    /// The causal context that the client sent with the write: the writes that it had already seen.
    /// `None` if it sent none.
    pub context: Option<Context>,
    /// The client's request id.
    pub tag: Option<String>,
}

/// How a write chooses the versions of its key that it replaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Basis {
    /// The write replaces all versions of the key that this node has.
    All,
    /// The write replaces the versions of the key that the client has seen.
    Context,
    /// The write increments a counter. A counter has one version per node, with that node's
    /// subtotal, and the write replaces only this node's version.
    Share,
    /// The write replaces only some versions of the key. For example, a set stores each element as
    /// a version, so removing an element replaces only the versions with that value.
    Some,
}

/// How a write reached this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Arrival {
    /// The write came from a client of this node.
    Own,
    /// The write came from this peer, and was applied at once.
    From(NodeId),
    /// The write came from a peer, and was held back until the writes that it depends on had
    /// arrived.
    Waited,
}

/// A change of causal mode's state that the node has replayed from its write-ahead log at startup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Redone {
    /// A write was applied.
    Apply {
        dot: Dot,
        key: Key,
        /// The versions of the key that the write replaces.
        replaces: Vec<Dot>,
        /// The ids of the writes that every node must apply before this one. Dependencies of the
        /// same node's previous write are omitted, because that write is always applied first.
        past: Vec<Dot>,
        lamport: u64,
        /// Whether the write is a deletion, which adds no version.
        deleted: bool,
        /// The id that the client gave to the request which made this write.
        tag: Option<String>,
    },
    /// The node began to copy a peer's state.
    BeginSync {
        /// The writes that the sender of the state had seen.
        clock: VectorClock,
        lamport: u64,
    },
    /// The node merged one chunk of a peer's state into a staging copy, which goes live at
    /// `EndSync`. Lists the keys that changed, each with its versions in that copy.
    Stage(KeyDots),
    /// The node finished copying a peer's state.
    EndSync,
    /// The node began to serve clients.
    Ready,
}
