//! Versions: the concurrent values of a key.

use std::sync::Arc;

use bytes::Bytes;
use distdb_protocol::clock::{COUNTER_MAX, Dot};
use distdb_protocol::key::Key;
use distdb_protocol::resolver::Resolvable;
use distdb_protocol::sizes::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use distdb_protocol::value::Value;
use serde::{Deserialize, Serialize};

use crate::bytes_shared;
use crate::causal::hybrid::Timestamp;
use crate::causal::write::{LAMPORT_MAX, Write};

/// The most bytes that a [`Version`], one of a key's concurrent values, takes together with its
/// key.
pub const VERSION_BYTES_MAX: usize = size_of::<Version>() + KEY_BYTES_MAX + VALUE_BYTES_MAX;

/// One current value of a key, which no write has replaced. Concurrent writes leave a key with
/// several versions.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Version {
    /// The id of the write that created this version.
    pub dot: Dot,
    /// The Lamport clock of the write that created this version.
    pub lamport: u64,
    /// The hybrid-clock timestamp of the write that created this version.
    pub time: Timestamp,
    /// The Lamport clock of the write that created the key.
    pub created: u64,
    /// The number of writes to the key since its creation, as far as the writer knew.
    pub writes: u64,
    /// The value's bytes. An `Arc<[u8]>` has less overhead than a [`Value`], which matters for
    /// millions of keys.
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

    /// The most bytes that the version and its key take in a message or a WAL record.
    pub fn weight(&self, key: &Key) -> usize {
        key.as_str().len() + self.value.len() + size_of::<Self>()
    }

    /// Whether the version's numbers and size are within their limits. Only a faulty node sends a
    /// version that is not.
    pub fn is_plausible(&self) -> bool {
        let numbers = [self.lamport, self.created, self.writes];
        (1..COUNTER_MAX).contains(&self.dot.counter)
            && numbers.iter().all(|number| *number <= LAMPORT_MAX)
            && self.time.is_plausible()
            && self.value.len() <= VALUE_BYTES_MAX
    }

    /// Returns the version's value, without copying its bytes.
    pub fn value(&self) -> Value {
        let bytes = Bytes::from_owner(Arc::clone(&self.value));
        Value::try_from(bytes).expect("what is stored was a value")
    }

    /// Returns the sort key of this version, so that all nodes put a key's concurrent values in the
    /// same order. The timestamp is compared first, and the id of the write breaks ties.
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
