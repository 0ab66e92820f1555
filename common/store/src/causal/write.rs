//! Writes: changes of keys, as nodes send them to each other.

use distdb_protocol::access::Actor;
use distdb_protocol::clock::{COUNTER_MAX, Dot, NODES_MAX};
use distdb_protocol::key::Key;
use distdb_protocol::sizes::{DOT_BYTES, FRAME_BYTES_MAX, KEY_BYTES_MAX, VALUE_BYTES_MAX};
use distdb_protocol::value::Value;
use serde::{Deserialize, Serialize};

use crate::causal::hybrid::Timestamp;
use crate::kv::command::Tag;
use crate::kv::outcome::Outcome;

/// The highest value to which a peer can raise this node's Lamport clock. The cap keeps a faulty
/// peer from exhausting the clock: this node's own writes can still count up to [`LAMPORT_MAX`].
pub const LAMPORT_PEER_MAX: u64 = 1 << 52;

/// The largest valid Lamport clock: the largest integer that all JSON readers represent exactly.
pub const LAMPORT_MAX: u64 = (1 << 53) - 1;

/// The most concurrent values of a key that one write can replace.
///
/// A node stops adding values to a key at about a thousand. A key can still collect many more,
/// because several nodes may add values at the same time.
pub const REPLACES_MAX: usize = 16_384;

/// The most bytes that a write takes in a message or a WAL record.
pub const WRITE_BYTES_MAX: usize = size_of::<Write>()
    + Actor::BYTES_MAX
    + KEY_BYTES_MAX
    + VALUE_BYTES_MAX
    + (NODES_MAX + REPLACES_MAX) * DOT_BYTES;

const _: () = assert!(WRITE_BYTES_MAX + DOT_BYTES < FRAME_BYTES_MAX);

/// A change of one key. Concurrent writes commute: nodes may apply them in any order that respects
/// causality.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Write {
    /// The write's id: its writer, and the writer's counter.
    pub dot: Dot,
    /// The writes that a node must apply before this one: the latest write that the writer had
    /// applied from each other node. Only entries that changed since the writer's previous write
    /// are listed.
    pub past: Vec<Dot>,
    /// The write's Lamport clock, which is above that of every write that the writer had seen
    /// (Lamport 1978).
    pub lamport: u64,
    /// The timestamp from the writer's hybrid clock.
    pub time: Timestamp,
    pub key: Key,
    /// The key's values that this write removes, each identified by the id (dot) of the write that
    /// stored it.
    pub replaces: Vec<Dot>,
    /// The value of the version that this write adds; `None` for a deletion.
    pub value: Option<Value>,
    /// The Lamport clock of the write that created the key.
    pub created: u64,
    /// The number of writes to the key since its creation, as far as the writer knew.
    pub writes: u64,
    /// The id and outcome of the client request that caused this write, for answering a retry.
    /// `None` if the request has no id. If a request causes several writes, only the last write has
    /// this field set.
    pub request: Option<Tagged>,
    pub actor: Option<Actor>,
}

/// The id and the outcome of a client's request. They travel with the write, so any node that has
/// the write can answer a retry without executing it again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tagged {
    /// The id that the client gave the request.
    pub tag: Tag,
    /// The hash of the request, to detect that an id is reused for a different request.
    pub hash: u64,
    pub outcome: Outcome,
}

impl Write {
    /// Whether the write's values are within their limits and consistent. Only a faulty node sends
    /// a write that fails this check.
    pub fn is_plausible(&self) -> bool {
        let dots = self.past.iter().chain(&self.replaces).chain([&self.dot]);
        self.dot.counter > 0
            && dots.into_iter().all(|dot| dot.counter < COUNTER_MAX)
            && self.actor.as_ref().is_none_or(|actor| actor.bytes() <= Actor::BYTES_MAX)
            && self.time.is_plausible()
            && !self.key.is_binary()
            && self.past.len() <= NODES_MAX
            && self.replaces.len() <= REPLACES_MAX
            && self.past.iter().all(|dot| dot.node != self.dot.node)
            && [self.lamport, self.created, self.writes].iter().all(|n| *n <= LAMPORT_MAX)
            && self.request.as_ref().is_none_or(|request| self.is_outcome(&request.outcome))
    }

    /// Whether a request's `outcome` refers to this write: it must have the write's id (`dot`), and
    /// the write's Lamport clock as its revision.
    fn is_outcome(&self, outcome: &Outcome) -> bool {
        let Outcome::Originated { dot, revision, .. } = outcome else { return false };
        *dot == self.dot && *revision == self.lamport
    }

    /// Estimates the write's size in memory, in bytes. The estimate is also an upper bound on its
    /// encoded size in a message or a WAL record.
    pub fn weight(&self) -> usize {
        let value = self.value.as_ref().map_or(0, |value| value.as_bytes().len());
        let actor = self.actor.as_ref().map_or(0, Actor::bytes);
        Self::weight_of(&self.key, value + actor, self.past.len() + self.replaces.len())
    }

    /// Computes a write's size in bytes ([`Self::weight`]) from its parts.
    ///
    /// - `value_bytes`: the size of the value, plus the size of the writing user's identity.
    /// - `dots`: the number of other writes that this write depends on or replaces.
    pub fn weight_of(key: &Key, value_bytes: usize, dots: usize) -> usize {
        size_of::<Self>() + key.as_str().len() + value_bytes + dots * DOT_BYTES
    }
}
