//! Answers about siblings: concurrent values of one key.

use serde::{Deserialize, Serialize};

use crate::clock::Dot;
use crate::identity::NodeId;
use crate::key::Key;
use crate::ops::bytes::{self, Base64Bytes, TextBytes};
use crate::value::Value;

/// One of the values of a key in causal mode.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sibling {
    /// The value, if it is UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<TextBytes>,
    /// The value, if it is not UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value_b64: Option<Base64Bytes>,
    /// The node that accepted the write.
    pub node: NodeId,
    /// The write's sequence number on that node.
    pub counter: u64,
    /// The time of the write, in Unix milliseconds, by that node's hybrid clock.
    pub time_ms: u64,
}

impl Sibling {
    /// Creates the sibling for the write `dot`, which stored `value` at `time_ms`.
    pub fn new(value: Value, dot: Dot, time_ms: u64) -> Self {
        let (value, value_b64) = bytes::split(value);
        Self { value, value_b64, node: dot.node, counter: dot.counter, time_ms }
    }

    /// Returns the id of the write that created this sibling.
    pub fn dot(&self) -> Dot {
        Dot { node: self.node, counter: self.counter }
    }
}

/// A page of keys with siblings that a client has to resolve.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Conflicts {
    /// The conflicting keys, in byte order.
    pub items: Vec<ConflictingKey>,
    /// Whether there may be more after this page.
    pub more: bool,
    /// The `start` of the next page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<Key>,
    /// The writes that the node has seen.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub context: Option<String>,
}

/// A key with siblings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConflictingKey {
    pub key: Key,
    /// The number of siblings; `get` shows them.
    pub siblings: u64,
}
