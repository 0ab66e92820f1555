//! Bounds a transaction before it is decoded. An empty comparison takes two or three bytes in a
//! request, but hundreds in memory, so the limit on a request's length is not enough.

use distdb_protocol::ops::transaction::PLAIN_STEPS_MAX;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

/// The most comparisons and operations that any valid transaction has together.
const PARTS_MAX: usize = 2 * PLAIN_STEPS_MAX;

/// The most objects and arrays in a JSON request. A comparison is one object, and an operation two.
pub(super) const JSON_OBJECTS_MAX: usize = 4 * PLAIN_STEPS_MAX;

/// The most values in a JSON request. A client may spell out all fields of each part.
pub(super) const JSON_VALUES_MAX: usize = 8 * PARTS_MAX;

/// The field of a `TxnRequest` with its comparisons. Its other fields hold operations.
const COMPARE_TAG: u32 = 1;

/// The field of a `RequestOp` with a nested transaction.
const NESTED_TAG: u32 = 4;

/// Whether the encoded `TxnRequest` has more parts than any valid one, counting nested ones.
pub(super) fn is_excessive(request: &[u8]) -> bool {
    let mut unread = vec![request];
    let mut parts = 0;
    while let Some(transaction) = unread.pop() {
        for (tag, part) in messages_in(transaction) {
            parts += 1;
            if parts + unread.len() > PARTS_MAX {
                return true;
            }
            if tag != COMPARE_TAG {
                let nested = messages_in(part).filter(|(tag, _)| *tag == NESTED_TAG);
                unread.extend(nested.map(|(_, transaction)| transaction).take(PARTS_MAX + 1));
            }
        }
    }
    false
}

/// The length-delimited fields of a message, with their tags. It ends at a malformed field, which
/// the decoder then reports.
fn messages_in(mut bytes: &[u8]) -> impl Iterator<Item = (u32, &[u8])> {
    std::iter::from_fn(move || {
        loop {
            let (tag, wire) = decode_key(&mut bytes).ok()?;
            if wire == WireType::LengthDelimited {
                let length = usize::try_from(decode_varint(&mut bytes).ok()?).ok()?;
                return Some((tag, bytes.split_off(..length)?));
            }
            skip_field(wire, tag, &mut bytes, DecodeContext::default()).ok()?;
        }
    })
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;
    use crate::proto::{Compare, RequestOp, TxnRequest};

    #[test]
    fn the_parts_of_nested_transactions_count_together() {
        let nested = |count| {
            let inner =
                TxnRequest { compare: vec![Compare::default(); count], ..Default::default() };
            let operation = RequestOp { request_txn: Some(Box::new(inner)), ..Default::default() };
            TxnRequest { failure: vec![operation; 2], ..Default::default() }.encode_to_vec()
        };
        assert!(!is_excessive(&nested(PARTS_MAX / 2 - 1)));
        assert!(is_excessive(&nested(PARTS_MAX / 2)));
        assert!(!is_excessive(b"\x0a\xff"), "the decoder reports what is malformed");
    }
}
