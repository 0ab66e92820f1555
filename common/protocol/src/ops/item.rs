//! A key with its value and metadata, as answers report it.

use serde::{Deserialize, Serialize};

use crate::identity::LeaseId;
use crate::key::Key;
use crate::ops::bytes::{self, Base64Bytes, TextBytes};
use crate::value::Value;

/// A key and its value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Item {
    /// The name under which the value is stored.
    pub key: Key,
    /// The key's value, if it is UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<TextBytes>,
    /// The key's value in base64, if it is not UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value_b64: Option<Base64Bytes>,
    /// The revision that created the key.
    pub create_revision: u64,
    /// The revision of the key's last write.
    pub mod_revision: u64,
    /// The number of writes since the key was created.
    pub version: u64,
    /// In raft mode: the lease that the key is attached to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease: Option<LeaseId>,
}

impl Item {
    /// Creates an item without a lease. If `value` is `None`, the item has only the key and its
    /// metadata.
    pub fn new(key: Key, value: Option<Value>, create: u64, modified: u64, version: u64) -> Self {
        let (text, base64) = value.map_or((None, None), bytes::split);
        Self {
            key,
            value: text,
            value_b64: base64,
            create_revision: create,
            mod_revision: modified,
            version,
            lease: None,
        }
    }

    /// Returns the value, whether it is text or not. It is empty if the item has only metadata.
    pub fn value_bytes(&self) -> &[u8] {
        let text = self.value.as_ref().map(TextBytes::as_bytes);
        text.or(self.value_b64.as_ref().map(Base64Bytes::as_bytes)).unwrap_or_default()
    }
}
