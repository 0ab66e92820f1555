//! Answers about siblings: concurrent values of one key.

use serde::{Deserialize, Serialize};

use crate::clock::Dot;
use crate::identity::NodeId;
use crate::key::Key;
use crate::ops::bytes::{self, Base64Bytes, TextBytes};
use crate::value::Value;

/// One of the concurrent values that a key can have in causal mode.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sibling {
    /// This concurrent value as text. If it is not UTF-8, `value_b64` holds it instead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<TextBytes>,
    /// This concurrent value in base64, if it is not UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value_b64: Option<Base64Bytes>,
    /// The node that accepted the write of this value from a client.
    pub node: NodeId,
    /// The sequence number of the write that stored this value. Each node numbers the writes that
    /// it accepts from clients.
    pub counter: u64,
    /// When this value was written, in Unix milliseconds, by the hybrid logical clock of `node`.
    pub time_ms: u64,
}

impl Sibling {
    /// Creates one of a key's concurrent values. `dot` identifies the write that stored it, by node
    /// and sequence number, and `time_ms` is the time of that write.
    pub fn new(value: Value, dot: Dot, time_ms: u64) -> Self {
        let (value, value_b64) = bytes::split(value);
        Self { value, value_b64, node: dot.node, counter: dot.counter, time_ms }
    }

    /// Returns the id of the write that stored this value: its node and sequence number.
    pub fn dot(&self) -> Dot {
        Dot { node: self.node, counter: self.counter }
    }
}

/// The result of `conflicts`: a page of the keys whose concurrent values a client has to resolve.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Conflicts {
    /// The keys that have concurrent values, in byte order.
    pub items: Vec<ConflictingKey>,
    /// Whether another page of conflicting keys may follow.
    pub more: bool,
    /// The key to send as `start` to get the next page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<Key>,
    /// The causal context, which identifies the writes that the answering node has seen (its vector
    /// clock).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub context: Option<String>,
}

/// A key in causal mode that has concurrent values (siblings).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConflictingKey {
    pub key: Key,
    /// The number of the key's concurrent values; `get` shows them.
    pub siblings: u64,
}
