//! Converts keys, ranges and pairs between etcd's form and distdb's.

use bytes::Bytes;
use common::identity::LeaseId;
use common::key::Key;
use common::ops::bytes::{Base64Bytes, TextBytes, join};
use common::ops::reply::Item;
use common::ops::span::Span;
use common::sizes::BINARY_KEY_BYTES_MAX;

use crate::proto::KeyValue;
use crate::status::{Code, Status};

/// As a key, it stands for the first of all keys; as the end of a range, for none.
pub(super) const ZERO: &[u8] = b"\0";

/// A key that distdb can hold.
pub(super) fn key(bytes: &[u8]) -> Result<Key, Status> {
    if bytes.is_empty() {
        return Err(Status::EMPTY_KEY);
    }
    Key::from_bytes(bytes).map_err(|error| Status::own(Code::InvalidArgument, error))
}

/// The keys that `key` and `range_end` name. The bounds of a range may be any bytes.
pub(super) fn span(start: &[u8], end: &[u8]) -> Result<Span, Status> {
    if end.is_empty() {
        return key(start).map(Span::Key);
    }
    // No key is long enough to tell the rest apart.
    let cut = |bound: &[u8]| bound[..bound.len().min(BINARY_KEY_BYTES_MAX + 1)].to_vec();
    Ok(Span::Bytes { start: cut(start), end: (end != ZERO).then(|| cut(end)) })
}

/// A range without keys.
pub(super) fn nothing() -> Span {
    Span::Range { start: String::new(), end: Some(String::new()) }
}

/// Ids are signed in etcd, and 0 means no lease.
pub(super) fn lease(id: i64) -> Option<LeaseId> {
    LeaseId(id.cast_unsigned()).or_none()
}

pub(super) fn lease_id(lease: Option<LeaseId>) -> i64 {
    lease.map_or(0, |lease| lease.0.cast_signed())
}

pub(super) fn key_bytes(key: &Key) -> Bytes {
    Bytes::copy_from_slice(key.as_bytes())
}

/// The value in the two fields of an answer.
fn value(text: Option<TextBytes>, base64: Option<Base64Bytes>) -> Bytes {
    join(text, base64).ok().flatten().map(Bytes::from).unwrap_or_default()
}

pub(super) fn pair(item: Item) -> KeyValue {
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
