//! The lines of JSON that `export` and `backup export` write, and `import` reads.

use common::identity::LeaseId;
use common::key::Key;
use common::modes::Mode;
use common::ops::bytes::{self, Base64Bytes, TextBytes};
use common::value::Value;
use serde::{Deserialize, Serialize, Serializer};

/// The TTL of a key whose lease is about to end.
pub(crate) const TTL_MS_MIN: u64 = 1_000;

/// A key with its value in one of two ways; or one element of a set.
#[derive(Debug, Serialize)]
pub(crate) struct ExportLine {
    #[serde(flatten, serialize_with = "key_field")]
    pub(crate) key: Key,
    /// Only `export` writes it, so it tells `import` that there must be a last line.
    pub(crate) mode: Mode,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) element: bool,
    /// What was left of its lease.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) ttl_ms: Option<u64>,
    #[serde(skip)]
    pub(crate) lease: Option<LeaseId>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) value: Option<TextBytes>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) value_b64: Option<Base64Bytes>,
}

impl ExportLine {
    pub(crate) fn new(
        key: Key,
        mode: Mode,
        element: bool,
        ttl_ms: Option<u64>,
        value: Value,
    ) -> Self {
        let ttl_ms = ttl_ms.map(|ms| ms.max(TTL_MS_MIN));
        let (value, value_b64) = bytes::split(value);
        Self { key, mode, element, ttl_ms, lease: None, value, value_b64 }
    }
}

/// Scripts take `key` for a string, so a binary key has a field of its own.
fn key_field<S: Serializer>(key: &Key, to: S) -> Result<S::Ok, S::Error> {
    if key.is_binary() {
        return to.collect_map([("key_b64", Base64Bytes::from(key.as_bytes().to_vec()))]);
    }
    to.collect_map([("key", key)])
}

/// The last line.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ExportTrailer {
    pub(crate) end: bool,
    /// The number of lines before it.
    pub(crate) lines: u64,
}
