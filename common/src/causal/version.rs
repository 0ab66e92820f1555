//! Versions: the concurrent values of a key.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::causal::hybrid::Timestamp;
use crate::causal::resolver::Resolvable;
use crate::causal::write::{LAMPORT_MAX, Write};
use crate::clock::{COUNTER_MAX, Dot};
use crate::key::Key;
use crate::kv::bytes_shared;
use crate::sizes::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use crate::value::Value;

/// The longest version with its key, in bytes.
pub const VERSION_BYTES_MAX: usize = size_of::<Version>() + KEY_BYTES_MAX + VALUE_BYTES_MAX;

/// A value of a key that no write has replaced.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Version {
    /// The write that made it.
    pub dot: Dot,
    /// The Lamport clock of that write.
    pub lamport: u64,
    /// The time of that write.
    pub time: Timestamp,
    /// The Lamport clock of the write that created the key.
    pub created: u64,
    /// The number of writes since then.
    pub writes: u64,
    /// In as little memory as possible: there may be millions.
    #[serde(with = "bytes_shared")]
    pub value: Arc<[u8]>,
}

impl Version {
    /// The version that a write adds; `None` for a deletion.
    pub fn of(write: &Write) -> Option<Self> {
        let value = write.value.as_ref()?;
        Some(Self {
            dot: write.dot,
            lamport: write.lamport,
            time: write.time,
            created: write.created,
            writes: write.writes,
            value: Arc::from(value.as_bytes()),
        })
    }

    /// The most bytes that it takes in a message or a record, with its key.
    pub fn weight(&self, key: &Key) -> usize {
        key.as_str().len() + self.value.len() + size_of::<Self>()
    }

    /// Whether its values are within bounds, as they are from every correct node.
    pub fn is_plausible(&self) -> bool {
        let numbers = [self.lamport, self.created, self.writes];
        (1..COUNTER_MAX).contains(&self.dot.counter)
            && numbers.iter().all(|number| *number <= LAMPORT_MAX)
            && self.time.is_plausible()
            && self.value.len() <= VALUE_BYTES_MAX
    }

    /// The value, which shares the bytes.
    pub fn value(&self) -> Value {
        let bytes = Bytes::from_owner(Arc::clone(&self.value));
        Value::try_from(bytes).expect("what is stored was a value")
    }

    /// Orders versions, with the same result on all nodes: by hybrid clock, then by dot.
    pub fn rank(&self) -> (Timestamp, Dot) {
        (self.time, self.dot)
    }
}

impl Resolvable for Version {
    fn bytes(&self) -> &Arc<[u8]> {
        &self.value
    }

    fn order(&self) -> (u64, Dot) {
        (self.time.bits(), self.dot)
    }

    fn counters(&self) -> (u64, u64, u64) {
        (self.created, self.lamport, self.writes)
    }
}
