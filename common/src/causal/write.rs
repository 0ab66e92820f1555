//! Writes: changes of keys, as nodes send them to each other.

use serde::{Deserialize, Serialize};

use crate::access::Actor;
use crate::causal::hybrid::Timestamp;
use crate::clock::{COUNTER_MAX, Dot, NODES_MAX};
use crate::key::Key;
use crate::kv::command::Tag;
use crate::kv::outcome::Outcome;
use crate::sizes::{DOT_BYTES, FRAME_BYTES_MAX, KEY_BYTES_MAX, VALUE_BYTES_MAX};
use crate::value::Value;

/// The largest Lamport clock that is accepted from a peer. The range above it allows more writes
/// than a node will ever make.
pub const LAMPORT_PEER_MAX: u64 = 1 << 52;

/// The largest valid Lamport clock: JSON readers know it exactly.
pub const LAMPORT_MAX: u64 = (1 << 53) - 1;

/// The most versions that a write replaces. A client can add at most a thousand to a key, but many
/// nodes may do so at the same time.
pub const REPLACES_MAX: usize = 16_384;

/// The longest write, in bytes.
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
    /// Names the write: its writer, and its number.
    pub dot: Dot,
    /// Writes of other nodes that the writer has seen since its previous write.
    pub past: Vec<Dot>,
    /// Above that of every write that the writer had seen (Lamport 1978).
    pub lamport: u64,
    /// By the writer's hybrid clock.
    pub time: Timestamp,
    pub key: Key,
    /// The versions of the key that it replaces.
    pub replaces: Vec<Dot>,
    /// The version that it adds; `None` for a deletion.
    pub value: Option<Value>,
    /// The Lamport clock of the write that created the key.
    pub created: u64,
    /// The number of writes since then, as far as the writer knew.
    pub writes: u64,
    /// The client's request, if it has a tag; only on its last write.
    pub request: Option<Tagged>,
    pub actor: Option<Actor>,
}

/// A client's request with a tag, and its outcome. Any node that has the write can answer a retry,
/// without doing it again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tagged {
    /// The client's tag.
    pub tag: Tag,
    /// The hash of the request.
    pub hash: u64,
    pub outcome: Outcome,
}

impl Write {
    /// Whether its values are within bounds, as they are from every correct node.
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

    /// Whether a request can have this outcome by this write.
    fn is_outcome(&self, outcome: &Outcome) -> bool {
        let Outcome::Originated { dot, revision, .. } = outcome else { return false };
        *dot == self.dot && *revision == self.lamport
    }

    /// The write's approximate size in memory, and the most bytes that it takes in a message or a
    /// record.
    pub fn weight(&self) -> usize {
        let value = self.value.as_ref().map_or(0, |value| value.as_bytes().len());
        let actor = self.actor.as_ref().map_or(0, Actor::bytes);
        Self::weight_of(&self.key, value + actor, self.past.len() + self.replaces.len())
    }

    /// The size of a write with value and actor of so many bytes, and so many dots.
    pub(super) fn weight_of(key: &Key, value_bytes: usize, dots: usize) -> usize {
        size_of::<Self>() + key.as_str().len() + value_bytes + dots * DOT_BYTES
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in crate::causal) fn write(dot: Dot) -> Write {
        Write {
            dot,
            past: Vec::new(),
            lamport: 1,
            time: Timestamp::of_ms(1),
            key: Key::try_from("k").expect("a key"),
            replaces: Vec::new(),
            value: Some(Value::default()),
            created: 1,
            writes: 1,
            request: None,
            actor: None,
        }
    }
}
