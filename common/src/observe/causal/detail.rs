//! Events of causal mode that only `spec/TraceCausal.tla` needs. They are emitted only if the node
//! is traced.

use serde::Serialize;

use crate::clock::context::Context;
use crate::clock::{Dot, VectorClock};
use crate::identity::NodeId;
use crate::key::Key;

/// A list of keys, each with the dots (write ids) of its versions.
pub type KeyDots = Vec<(Key, Vec<Dot>)>;

/// A trace event of causal mode: an action within a step, or the node's state after the step.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "ev")]
pub enum CausalDetail {
    /// The state that the node has recovered from its disk at startup.
    Recover {
        /// The position of the last logged step.
        position: u64,
        /// The writes that the node has seen.
        clock: VectorClock,
        lamport: u64,
        ready: bool,
        /// For each writer, its newest write that has been removed from the log.
        behind: Vec<Dot>,
        /// All keys, with their versions.
        held: KeyDots,
        /// The steps in the last record on the disk.
        last: Vec<Redone>,
    },
    /// The members of the cluster, as far as this node knows.
    CausalMembers { members: Vec<NodeId> },
    /// A client has read a key.
    SessionRead {
        key: Key,
        /// The writes that the client had seen before this read.
        context: Option<Context>,
        /// The versions that the client gets.
        dots: Vec<Dot>,
    },
    /// A member has acknowledged more writes.
    HandleAck {
        peer: NodeId,
        /// All writes that the member has acknowledged.
        clock: VectorClock,
    },
    /// The reply to a client's write, with the members that have the write.
    Answer {
        dot: Dot,
        /// The number of members that must have the write before the client gets its reply.
        needed: usize,
        /// The members that have the write.
        holders: Vec<NodeId>,
    },
    /// Writes that all members have were removed from the log.
    Collect {
        /// For each writer, its newest write that has been removed from the log.
        behind: Vec<Dot>,
    },
    /// The log exceeded its size limit, so its oldest writes were removed.
    Trim {
        /// For each writer, its newest write that has been removed from the log.
        behind: Vec<Dot>,
    },
    /// A state transfer from `donor` has begun. This node has made a copy of its own state, into
    /// which it will merge the donor's chunks.
    StageState {
        donor: NodeId,
        session: u64,
        /// The writes that the donor has seen.
        clock: VectorClock,
        lamport: u64,
    },
    /// A chunk of a state transfer was merged.
    MergeStateChunk {
        /// The keys that the chunk has changed, with their versions.
        changed: KeyDots,
    },
    /// All steps up to `position` are durable on the disk.
    Sync {
        /// The position of the last durable step.
        position: u64,
    },
    /// The node's state at the end of a commit.
    CausalState {
        /// The position of the last logged step.
        position: u64,
        /// The writes that the node has seen.
        clock: VectorClock,
        lamport: u64,
        ready: bool,
        /// For each writer, its newest write that has been removed from the log.
        behind: Vec<Dot>,
        /// The received writes that wait for the writes on which they depend.
        waiting: Vec<Dot>,
        /// The number of keys.
        keys: u64,
        /// The keys that may have changed since the last report, with their versions.
        held: KeyDots,
    },
    /// The unsaved steps are handed to the log writer. [`Self::Sync`] follows when they are
    /// durable.
    SaveRecord {
        /// The position of the last step in the record.
        position: u64,
    },
    /// The next `CausalState` event includes steps that are not durable yet.
    Unsynced,
    /// The read of the preceding `SessionRead` event is answered without waiting for the disk.
    ReadDurable {
        /// The causal context that the client gets with the reply.
        clock: VectorClock,
    },
    /// The reply of the preceding `Answer` event is sent without waiting for the disk.
    AnswerDurable {
        /// The causal context that the client gets with the reply, unless it keeps its own.
        clock: VectorClock,
    },
}

/// The details of a client's write that only a trace records.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Made {
    /// The write's dependencies: what its node has seen since that node's previous write.
    pub past: Vec<Dot>,
    pub lamport: u64,
    /// Whether the write is a deletion, which adds no version.
    pub deleted: bool,
    /// How the versions that the write replaces were chosen.
    pub basis: Basis,
    /// The writes that the client had seen.
    pub context: Option<Context>,
    /// The client's request id.
    pub tag: Option<String>,
}

/// How a write chooses the versions of its key that it replaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Basis {
    /// All versions that this node has.
    All,
    /// The versions that the client has seen.
    Context,
    /// The version that holds this node's share of a counter.
    Share,
    /// The versions that the operation has selected itself, such as the equal elements of a set.
    Some,
}

/// How a write reached this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Arrival {
    /// From a client of this node.
    Own,
    /// From this peer, and applied at once.
    From(NodeId),
    /// From a peer, after it was held back for the writes that it depends on.
    Waited,
}

/// A logged step of causal mode that was replayed from the disk at startup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Redone {
    /// A write was applied.
    Apply {
        dot: Dot,
        key: Key,
        /// The versions of the key that the write replaces.
        replaces: Vec<Dot>,
        /// The write's dependencies: what its node had seen since that node's previous write.
        past: Vec<Dot>,
        lamport: u64,
        /// Whether the write is a deletion, which adds no version.
        deleted: bool,
        /// The client's request id.
        tag: Option<String>,
    },
    /// A state transfer began.
    BeginSync {
        /// The writes that the sender of the state had seen.
        clock: VectorClock,
        lamport: u64,
    },
    /// A chunk of a state transfer was merged, with these keys and versions.
    Stage(KeyDots),
    /// The state transfer ended.
    EndSync,
    /// The node began to serve clients.
    Ready,
}
