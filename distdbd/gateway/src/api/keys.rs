//! Converts keys, ranges and key-value pairs between etcd's form and distdb's.

use bytes::Bytes;
use distdb_protocol::identity::LeaseId;
use distdb_protocol::key::Key;
use distdb_protocol::ops::bytes::{Base64Bytes, TextBytes, join};
use distdb_protocol::ops::reply::Item;
use distdb_protocol::ops::span::Span;
use distdb_protocol::sizes::BINARY_KEY_BYTES_MAX;

use crate::proto::KeyValue;
use crate::status::{Code, Status};

/// A single zero byte. As the start of a range it means the smallest key, and as the end of a range
/// it means that the range is unbounded.
pub(super) const ZERO: &[u8] = b"\0";

/// Converts an etcd key to a distdb key. Fails if the key is empty or too long.
pub(super) fn key(bytes: &[u8]) -> Result<Key, Status> {
    if bytes.is_empty() {
        return Err(Status::EMPTY_KEY);
    }
    Key::from_bytes(bytes).map_err(|error| Status::own(Code::InvalidArgument, error))
}

/// Converts a request's `key` and `range_end` to a span. An empty `end` means the single key
/// `start`. The bounds of a range need not be valid keys.
pub(super) fn span(start: &[u8], end: &[u8]) -> Result<Span, Status> {
    if end.is_empty() {
        return key(start).map(Span::Key);
    }
    // Truncate each bound to one byte more than the longest key. The remaining bytes can't change
    // how the bound compares with any key.
    let cut = |bound: &[u8]| bound[..bound.len().min(BINARY_KEY_BYTES_MAX + 1)].to_vec();
    Ok(Span::Bytes { start: cut(start), end: (end != ZERO).then(|| cut(end)) })
}

/// An empty range, for reads that only check a revision or wait for the node to catch up.
pub(super) fn nothing() -> Span {
    Span::Range { start: String::new(), end: Some(String::new()) }
}

/// Converts an etcd lease id, which is signed. The id 0 means no lease, and gives `None`.
pub(super) fn lease(id: i64) -> Option<LeaseId> {
    LeaseId(id.cast_unsigned()).or_none()
}

pub(super) fn lease_id(lease: Option<LeaseId>) -> i64 {
    lease.map_or(0, |lease| lease.0.cast_signed())
}

pub(super) fn key_bytes(key: &Key) -> Bytes {
    Bytes::copy_from_slice(key.as_bytes())
}

/// Takes a value from whichever of its two fields the daemon has set: text or base64.
fn value(text: Option<TextBytes>, base64: Option<Base64Bytes>) -> Bytes {
    join(text, base64).ok().flatten().map(Bytes::from).unwrap_or_default()
}

pub(super) fn pairs(items: impl IntoIterator<Item = Item>) -> Vec<KeyValue> {
    items.into_iter().map(pair).collect()
}

fn pair(item: Item) -> KeyValue {
    KeyValue {
        key: key_bytes(&item.key),
        create_revision: item.create_revision.cast_signed(),
        mod_revision: item.mod_revision.cast_signed(),
        version: item.version.cast_signed(),
        value: value(item.value, item.value_b64),
        lease: lease_id(item.lease),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bound_may_be_longer_than_any_key() {
        let from = span(&[b'a'; 100_000], ZERO).expect("a range");
        assert!(!from.contains(&"a".repeat(BINARY_KEY_BYTES_MAX)) && from.contains("b"));
    }
}
