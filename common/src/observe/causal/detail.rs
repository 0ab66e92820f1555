//! Events of causal mode that only `spec/TraceCausal.tla` needs. They are emitted only if the node
//! is traced.

use serde::Serialize;

use crate::clock::context::Context;
use crate::clock::{Dot, VectorClock};
use crate::identity::NodeId;
use crate::key::Key;

/// Keys, each with the dots of versions.
pub type KeyDots = Vec<(Key, Vec<Dot>)>;

/// Something that a step did, or the state after it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "ev")]
pub enum CausalDetail {
    /// What was found on the disk at the start.
    Recover {
        /// The last step.
        position: u64,
        /// The writes that it has seen.
        clock: VectorClock,
        lamport: u64,
        ready: bool,
        /// Of each writer, the last write that the log no longer keeps.
        behind: Vec<Dot>,
        /// All keys.
        held: KeyDots,
        /// The steps of the last record.
        last: Vec<Redone>,
    },
    /// Who belongs to the cluster, as far as this node knows.
    CausalMembers { members: Vec<NodeId> },
    /// A client has read a key.
    SessionRead {
        key: Key,
        /// What the client had seen.
        context: Option<Context>,
        /// The versions that the client gets.
        dots: Vec<Dot>,
    },
    /// A member has acknowledged more writes.
    HandleAck {
        peer: NodeId,
        /// All writes that it has.
        clock: VectorClock,
    },
    /// A reply names the members that have the client's write.
    Answer {
        dot: Dot,
        /// The number of members that must have it.
        needed: usize,
        /// The members that have it.
        holders: Vec<NodeId>,
    },
    /// Writes that all members have were removed from the log.
    Collect {
        /// Of each writer, the last write that the log no longer keeps.
        behind: Vec<Dot>,
    },
    /// The log was too long, and was cut.
    Trim {
        /// Of each writer, the last write that the log no longer keeps.
        behind: Vec<Dot>,
    },
    /// A donor has announced its state, and this node's is copied.
    StageState {
        donor: NodeId,
        session: u64,
        /// The writes that the donor has seen.
        clock: VectorClock,
        lamport: u64,
    },
    /// A part of a donor's state was merged.
    MergeStateChunk {
        /// The keys that have changed.
        changed: KeyDots,
    },
    /// All steps up to this one are on the disk.
    Sync {
        /// The last step.
        position: u64,
    },
    /// The node's state at the end of a commit.
    CausalState {
        /// The last step.
        position: u64,
        /// The writes that it has seen.
        clock: VectorClock,
        lamport: u64,
        ready: bool,
        /// Of each writer, the last write that the log no longer keeps.
        behind: Vec<Dot>,
        /// The writes that wait for those they depend on.
        waiting: Vec<Dot>,
        /// The number of keys.
        keys: u64,
        /// The keys that may have changed.
        held: KeyDots,
    },
    /// The steps so far are given to the log writer. [`Self::Sync`] follows when they are durable.
    SaveRecord {
        /// The last step.
        position: u64,
    },
    /// The state that is reported next has steps that are not durable yet.
    Unsynced,
    /// The read that was just reported is answered without waiting for the disk.
    ReadDurable {
        /// The context that the client gets.
        clock: VectorClock,
    },
    /// The answer that was just reported leaves without waiting for the disk.
    AnswerDurable {
        /// The context that the client gets, unless it keeps its own.
        clock: VectorClock,
    },
}

/// What a trace records of a write beyond the log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Made {
    /// What its writer has seen since its previous write.
    pub past: Vec<Dot>,
    pub lamport: u64,
    /// Whether it adds no version.
    pub deleted: bool,
    /// How it was decided which versions it replaces.
    pub basis: Basis,
    /// What its client had seen.
    pub context: Option<Context>,
    /// The tag of the client's request.
    pub tag: Option<String>,
}

/// The versions that a write replaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Basis {
    /// All that this node has.
    All,
    /// The versions that the client has seen.
    Context,
    /// This node's share of a counter.
    Share,
    /// Some that were chosen otherwise.
    Some,
}

/// Where a write came from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Arrival {
    /// A client of this node.
    Own,
    /// A peer.
    From(NodeId),
    /// A peer; it had waited for the writes it depends on.
    Waited,
}

/// A step that was read back from the disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Redone {
    /// A write was applied.
    Apply {
        dot: Dot,
        key: Key,
        /// The versions that it replaces.
        replaces: Vec<Dot>,
        /// What its writer had seen since its previous write.
        past: Vec<Dot>,
        lamport: u64,
        /// Whether it adds no version.
        deleted: bool,
        /// The tag of the client's request.
        tag: Option<String>,
    },
    /// A state transfer began.
    BeginSync {
        /// The writes that the donor had seen.
        clock: VectorClock,
        lamport: u64,
    },
    /// A part of the donor's state was merged.
    Stage(KeyDots),
    /// The state transfer ended.
    EndSync,
    /// The node serves.
    Ready,
}
