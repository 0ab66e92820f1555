//! Converts keys and range bounds, which are bytes in etcd and text in distdb.

use bytes::Bytes;
use common::identity::LeaseId;
use common::key::Key;
use common::ops::bytes::{Base64Bytes, TextBytes, join};
use common::ops::reply::Item;
use common::ops::span::Span;
use common::sizes::KEY_BYTES_MAX;

use crate::proto::KeyValue;
use crate::status::{Code, Status};

/// As a key, it stands for the first of all keys; as the end of a range, for none.
pub(super) const ZERO: &[u8] = b"\0";

/// A key that distdb can hold.
pub(super) fn key(bytes: &[u8]) -> Result<Key, Status> {
    if bytes.is_empty() {
        return Err(Status::EMPTY_KEY);
    }
    let text = std::str::from_utf8(bytes).map_err(|_| "key is not UTF-8".to_owned());
    text.and_then(|text| Key::try_from(text).map_err(|error| error.to_string())).map_err(|why| {
        let rule = "keys are UTF-8 without control characters, up to 1,024 bytes";
        Status::own(Code::InvalidArgument, format!("{why} ({rule})"))
    })
}

/// The keys that `key` and `range_end` name. The bounds of a range may be any bytes.
pub(super) fn span(start: &[u8], end: &[u8]) -> Result<Span, Status> {
    if end.is_empty() && start != ZERO {
        return key(start).map(Span::Key);
    }
    let Some(start) = text_from(start) else { return Ok(nothing()) };
    Ok(Span::Range { start, end: if end == ZERO { None } else { text_from(end) } })
}

/// A range without keys.
pub(super) fn nothing() -> Span {
    Span::Range { start: String::new(), end: Some(String::new()) }
}

/// A text that divides the possible keys as `bound` does; `None` if all are below it.
fn text_from(bound: &[u8]) -> Option<String> {
    // No key is long enough to tell the rest apart.
    let bound = &bound[..bound.len().min(KEY_BYTES_MAX + 1)];
    let valid = bound.utf8_chunks().next().map_or("", |chunk| chunk.valid());
    match &bound[valid.len()..] {
        [] => Some(valid.to_owned()),
        rest => match first_letter_above(rest) {
            Some(letter) => Some(format!("{valid}{letter}")),
            None => match Span::prefix(valid) {
                Span::Range { end, .. } => end,
                Span::Key(_) => unreachable!("a prefix is a range"),
            },
        },
    }
}

/// A binary search: UTF-8 keeps the order of characters.
fn first_letter_above(bytes: &[u8]) -> Option<char> {
    // The numbers of surrogates stand for the first character after them.
    let letter = |number| char::from_u32(number).unwrap_or('\u{e000}');
    let (mut low, mut high) = (0, u32::from(char::MAX) + 1);
    while low < high {
        let middle = low.midpoint(high);
        match letter(middle).encode_utf8(&mut [0; 4]).as_bytes() > bytes {
            true => high = middle,
            false => low = middle + 1,
        }
    }
    (low <= u32::from(char::MAX)).then(|| letter(low))
}

/// Ids are signed in etcd, and 0 means no lease.
pub(super) fn lease(id: i64) -> Option<LeaseId> {
    LeaseId(id.cast_unsigned()).or_none()
}

pub(super) fn lease_id(lease: Option<LeaseId>) -> i64 {
    lease.map_or(0, |lease| lease.0.cast_signed())
}

pub(super) fn key_bytes(key: &Key) -> Bytes {
    Bytes::copy_from_slice(key.as_str().as_bytes())
}

/// The value in the two fields of an answer.
pub(super) fn value(text: Option<TextBytes>, base64: Option<Base64Bytes>) -> Bytes {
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
    fn a_range_has_the_keys_that_are_between_its_bytes() {
        let letters = ["", "a", "b", "\u{80}", "é", "\u{d7ff}", "\u{e000}", "\u{10ffff}"];
        let keys: Vec<_> =
            letters.iter().flat_map(|a| letters.map(|b| format!("{a}{b}"))).collect();
        let bytes = [b'a', 0x80, 0x8f, 0xa0, 0xbf, 0xc0, 0xc3, 0xed, 0xf4, 0xff];
        let pairs = bytes.iter().flat_map(|a| bytes.map(|b| [*a, b]));
        for whole in pairs.flat_map(|[a, b]| bytes.map(|c| [a, b, c])) {
            for bound in [&whole[..1], &whole[..2], &whole] {
                let (below, from) = (span(ZERO, bound), span(bound, ZERO));
                let (below, from) = (below.expect("a range"), from.expect("a range"));
                for key in &keys[1..] {
                    let is_below = key.as_bytes() < bound;
                    let found = (below.contains(key), from.contains(key));
                    assert_eq!(found, (is_below, !is_below), "{key:?} and {bound:x?}");
                }
            }
        }
    }

    #[test]
    fn a_bound_may_be_longer_than_any_key() {
        let from = span(&[b'a'; 100_000], ZERO).expect("a range");
        assert!(!from.contains(&"a".repeat(KEY_BYTES_MAX)) && from.contains("b"));
    }

    #[test]
    fn the_zero_byte_alone_is_a_key_that_does_not_exist() {
        assert!(!span(ZERO, b"").expect("a range").contains("a"));
        assert_eq!(key(ZERO).map_err(|status| status.code), Err(Code::InvalidArgument));
    }
}
