//! The key-value pairs of a response, which are kept in their protobuf encoding.
//!
//! A range read encodes each page as it arrives from the daemon. So no later step has to move,
//! measure or free a million pairs at once, which would stall all other calls.

use bytes::{Buf, BufMut};
use prost::DecodeError;
use prost::encoding::{DecodeContext, WireType, decode_key, message};
use serde_json::Value;

use crate::proto::chunked::{ChunkedProtobufEncode, PIECE_BYTES};
use crate::proto::field::{ProtobufField, ProtobufFieldElement};
use crate::proto::{Json, KeyValue, Message};

/// A protobuf field of repeated [`KeyValue`]s. `TAG` must be the number of that field.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeyValueList<const TAG: u32>(Vec<EncodedPairs<TAG>>);

impl<const TAG: u32> KeyValueList<TAG> {
    /// Encodes `pairs`, and appends them to the list. Returns the length of their encoding.
    pub(crate) fn append(&mut self, mut pairs: &[KeyValue]) -> usize {
        let mut bytes = 0;
        while !pairs.is_empty() {
            let encoded = EncodedPairs::take_from(&mut pairs);
            bytes += encoded.0.len();
            self.0.push(encoded);
        }
        bytes
    }

    /// Decodes the pairs, one at a time.
    pub fn iter(&self) -> impl Iterator<Item = KeyValue> {
        self.0.iter().flat_map(EncodedPairs::iter)
    }
}

impl<const TAG: u32> From<&[KeyValue]> for KeyValueList<TAG> {
    fn from(pairs: &[KeyValue]) -> Self {
        let mut list = Self::default();
        list.append(pairs);
        list
    }
}

impl<const TAG: u32> ProtobufField for KeyValueList<TAG> {
    type Element = EncodedPairs<TAG>;
    const IS_LIST: bool = true;

    fn elements(&self) -> &[EncodedPairs<TAG>] {
        &self.0
    }

    fn into_elements(self) -> Vec<EncodedPairs<TAG>> {
        self.0
    }

    fn slot(&mut self) -> &mut EncodedPairs<TAG> {
        self.0.slot()
    }
}

/// One or more consecutive pairs of a [`KeyValueList`], each with its tag and length.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct EncodedPairs<const TAG: u32>(Vec<u8>);

impl<const TAG: u32> EncodedPairs<TAG> {
    /// Removes up to [`PIECE_BYTES`], but at least one pair, from the start of `pairs`, and encodes
    /// them. The allocator would round a slightly longer piece up by a quarter.
    fn take_from(pairs: &mut &[KeyValue]) -> Self {
        let mut count = 0;
        let mut length = 0;
        for pair in *pairs {
            let longer = length + message::encoded_len(TAG, pair);
            if longer > PIECE_BYTES && count > 0 {
                break;
            }
            length = longer;
            count += 1;
        }
        let mut bytes = Vec::with_capacity(length);
        message::encode_repeated(TAG, &pairs[..count], &mut bytes);
        *pairs = &pairs[count..];
        Self(bytes)
    }

    fn iter(&self) -> impl Iterator<Item = KeyValue> {
        let mut rest = self.0.as_slice();
        std::iter::from_fn(move || {
            decode_key(&mut rest).ok()?;
            Some(KeyValue::decode_length_delimited(&mut rest).expect("it was encoded here"))
        })
    }
}

impl<const TAG: u32> ChunkedProtobufEncode for EncodedPairs<TAG> {}

impl<const TAG: u32> ProtobufFieldElement for EncodedPairs<TAG> {
    const IS_PACKED: bool = false;

    fn encode_as(&self, _: u32, to: &mut impl BufMut) {
        to.put_slice(&self.0);
    }

    fn length_as(&self, tag: u32) -> usize {
        assert_eq!(tag, TAG, "the list's type names another field");
        self.0.len()
    }

    fn into_encoded(self) -> Result<Vec<u8>, Self> {
        Ok(self.0)
    }

    fn merge_from(
        &mut self,
        wire: WireType,
        from: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        let mut pair = KeyValue::default();
        pair.merge_from(wire, from, context)?;
        *self = Self::take_from(&mut [pair].as_slice());
        Ok(())
    }
}

impl<const TAG: u32> Json for EncodedPairs<TAG> {
    /// Writes the pairs with commas between them, as a part of a JSON array.
    fn write_json(&self, to: &mut Vec<u8>) {
        for (index, pair) in self.iter().enumerate() {
            to.extend((index > 0).then_some(b','));
            pair.write_json(to);
        }
    }

    fn from_json(value: &Value) -> Result<Self, String> {
        Ok(Self::take_from(&mut [KeyValue::from_json(value)?].as_slice()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::{DeleteRangeResponse, RangeResponse};

    #[test]
    fn a_list_has_the_encodings_of_a_repeated_field() {
        let pair = |size| KeyValue { value: vec![7; size].into(), ..KeyValue::default() };
        let pairs = [0, 1, PIECE_BYTES, 2, 3].map(pair);
        let range = RangeResponse { kvs: pairs[..].into(), ..Default::default() };
        let deletion = DeleteRangeResponse { prev_kvs: pairs[..].into(), ..Default::default() };
        for (tag, bytes) in [(2, range.encode_to_vec()), (3, deletion.encode_to_vec())] {
            let mut expected = Vec::new();
            message::encode_repeated(tag, &pairs, &mut expected);
            assert!(bytes == expected);
        }
        let mut text = Vec::new();
        range.write_json(&mut text);
        let from_json = RangeResponse::from_json(&serde_json::from_slice(&text).expect("JSON"));
        let from_protobuf = RangeResponse::decode(&range.encode_to_vec()[..]);
        for read in [from_json.expect("a response"), from_protobuf.expect("a response")] {
            assert!(read.kvs.iter().eq(pairs.clone()));
        }
    }

    #[test]
    fn only_a_single_pair_makes_a_piece_longer_than_the_limit() {
        let pair = |size| KeyValue { value: vec![7; size].into(), ..KeyValue::default() };
        let third = PIECE_BYTES / 3;
        let pairs = [third, third, third, PIECE_BYTES, 1].map(pair);
        let list = KeyValueList::<2>::from(&pairs[..]);
        let counts: Vec<_> = list.0.iter().map(|piece| piece.iter().count()).collect();
        assert_eq!(counts, [2, 1, 1, 1]);
    }
}
