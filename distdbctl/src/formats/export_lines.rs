//! The JSON lines that `export` and `backup export` write, and that `import` reads.

use distdb_protocol::identity::LeaseId;
use distdb_protocol::key::Key;
use distdb_protocol::modes::Mode;
use distdb_protocol::ops::bytes::{self, Base64Bytes, TextBytes};
use distdb_protocol::value::Value;
use serde::{Deserialize, Serialize, Serializer};

/// The smallest TTL that an export gives a key, even if its lease is about to expire.
pub(crate) const TTL_MS_MIN: u64 = 1_000;

/// One line of an export: a key with its value, one of its siblings, or one element of its set. The
/// value is in `value` if it is text, and otherwise in `value_b64`.
#[derive(Debug, Serialize)]
pub(crate) struct ExportLine {
    #[serde(flatten, serialize_with = "key_field")]
    pub(crate) key: Key,
    /// The key's replication mode, such as raft. If `import` sees this field, it knows that its
    /// input is an export, and requires the closing `ExportTrailer` line.
    pub(crate) mode: Mode,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) element: bool,
    /// Whether the value is one of several concurrent values of the key. The latest comes last.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) sibling: bool,
    /// The remaining time of the key's lease; `None` if the key has no lease.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) ttl_ms: Option<u64>,
    /// The lease of a key whose TTL is hidden from the user, so that `import` refuses the key.
    #[serde(skip_serializing_if = "Option::is_none")]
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
        Self { key, mode, element, sibling: false, ttl_ms, lease: None, value, value_b64 }
    }
}

/// Serializes a text key as `key`, and a binary key as `key_b64`, because scripts expect `key` to
/// be a plain string.
fn key_field<S: Serializer>(key: &Key, to: S) -> Result<S::Ok, S::Error> {
    if key.is_binary() {
        return to.collect_map([("key_b64", Base64Bytes::from(key.as_bytes().to_vec()))]);
    }
    to.collect_map([("key", key)])
}

/// The last line of an export, which shows that the export is complete.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ExportTrailer {
    pub(crate) end: bool,
    /// The number of lines in the export before this last line.
    pub(crate) lines: u64,
}
