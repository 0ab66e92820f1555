//! Values: any bytes, shared between store, peers and replies without a copy.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::sizes::RAFT_VALUE_BYTES_MAX;

/// The value of a key: any bytes, at most 1.5 MiB. Causal and broadcast mode accept 1 MiB.
///
/// Invariant: no longer than [`RAFT_VALUE_BYTES_MAX`]. A clone shares the bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Bytes")]
pub struct Value(Bytes);

/// The error for a value longer than [`RAFT_VALUE_BYTES_MAX`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("value is {0} bytes long; the limit is 1,572,864")]
pub struct ValueTooLong(usize);

impl Value {
    /// Returns the value's bytes.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

impl TryFrom<Bytes> for Value {
    type Error = ValueTooLong;

    fn try_from(bytes: Bytes) -> Result<Self, ValueTooLong> {
        if bytes.len() > RAFT_VALUE_BYTES_MAX {
            Err(ValueTooLong(bytes.len()))
        } else {
            Ok(Self(bytes))
        }
    }
}

impl TryFrom<Vec<u8>> for Value {
    type Error = ValueTooLong;

    fn try_from(bytes: Vec<u8>) -> Result<Self, ValueTooLong> {
        Self::try_from(Bytes::from(bytes))
    }
}

impl From<Value> for Bytes {
    fn from(value: Value) -> Self {
        value.0
    }
}
