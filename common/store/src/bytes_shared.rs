//! Serializes an `Arc<[u8]>` as a byte string, for `#[serde(with = ...)]` with postcard.

use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serializer};

/// Writes `bytes` as one byte string, rather than as a sequence of numbers.
pub(crate) fn serialize<S: Serializer>(bytes: &[u8], to: S) -> Result<S::Ok, S::Error> {
    to.serialize_bytes(bytes)
}

/// Copies a byte string into a shared buffer. The format must be able to lend its input.
pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Arc<[u8]>, D::Error> {
    <&[u8]>::deserialize(from).map(Arc::from)
}
