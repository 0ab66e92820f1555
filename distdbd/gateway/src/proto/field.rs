//! The fields of messages, and their encoding in protobuf.

use bytes::{Buf, BufMut, Bytes};
use prost::DecodeError;
use prost::encoding::{DecodeContext, WireType, merge_loop};

use crate::proto::chunked::ChunkedProtobufEncode;
use crate::proto::{DeleteRangeRequest, Json, PutRequest, RangeRequest, TxnRequest};
use crate::proto::{DeleteRangeResponse, PutResponse, RangeResponse, TxnResponse};

/// A type that a protobuf field can hold: a scalar, an enumeration or a message.
pub(super) trait ProtobufFieldElement:
    Default + PartialEq + Json + ChunkedProtobufEncode
{
    /// Whether a repeated field of this type may arrive in protobuf's packed encoding.
    const IS_PACKED: bool;

    fn encode_as(&self, tag: u32, to: &mut impl BufMut);

    fn length_as(&self, tag: u32) -> usize;

    /// Returns the element's protobuf if the element already holds it, which saves a copy. Any
    /// other element is returned as the error.
    fn into_encoded(self) -> Result<Vec<u8>, Self> {
        Err(self)
    }

    fn merge_from(
        &mut self,
        wire: WireType,
        from: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError>;
}

element!(bool: bool);
element!(int64: i64);
element!(uint32: u32);
element!(uint64: u64);
element!(bytes: Bytes);
element!(string: String);
element!(message: Box<RangeRequest>);
element!(message: Box<PutRequest>);
element!(message: Box<DeleteRangeRequest>);
element!(message: Box<TxnRequest>);
element!(message: Box<RangeResponse>);
element!(message: Box<PutResponse>);
element!(message: Box<DeleteRangeResponse>);
element!(message: Box<TxnResponse>);

/// A field of a protobuf message: plain, optional or repeated.
pub(super) trait ProtobufField {
    type Element: ProtobufFieldElement;
    const IS_LIST: bool = false;

    /// The values that are encoded for this protobuf field. The slice is empty for a field that is
    /// neither optional nor repeated, if it has its default value.
    fn elements(&self) -> &[Self::Element];

    /// Consumes the protobuf field, and returns its values.
    ///
    /// Protobuf omits a plain field that has its default value, such as 0. This method still
    /// returns that value, so skip the field first if `elements()` is empty.
    fn into_elements(self) -> Vec<Self::Element>;

    /// Returns the element into which the field's next value is decoded. A repeated field appends a
    /// new element, and returns that.
    fn slot(&mut self) -> &mut Self::Element;
}

impl<E: ProtobufFieldElement> ProtobufField for E {
    type Element = E;

    fn elements(&self) -> &[E] {
        if *self == E::default() { &[] } else { std::slice::from_ref(self) }
    }

    fn into_elements(self) -> Vec<E> {
        vec![self]
    }

    fn slot(&mut self) -> &mut E {
        self
    }
}

impl<E: ProtobufFieldElement> ProtobufField for Option<E> {
    type Element = E;

    fn elements(&self) -> &[E] {
        self.as_slice()
    }

    fn into_elements(self) -> Vec<E> {
        self.into_iter().collect()
    }

    fn slot(&mut self) -> &mut E {
        self.get_or_insert_default()
    }
}

impl<E: ProtobufFieldElement> ProtobufField for Vec<E> {
    type Element = E;
    const IS_LIST: bool = true;

    fn elements(&self) -> &[E] {
        self
    }

    fn into_elements(self) -> Self {
        self
    }

    fn slot(&mut self) -> &mut E {
        self.push(E::default());
        self.last_mut().expect("one was just added")
    }
}

pub(super) fn encode(field: &impl ProtobufField, tag: u32, to: &mut impl BufMut) {
    for element in field.elements() {
        element.encode_as(tag, to);
    }
}

pub(super) fn encoded_len(field: &impl ProtobufField, tag: u32) -> usize {
    field.elements().iter().map(|element| element.length_as(tag)).sum()
}

pub(super) fn merge<F: ProtobufField>(
    field: &mut F,
    wire: WireType,
    from: &mut impl Buf,
    context: DecodeContext,
) -> Result<(), DecodeError> {
    if F::IS_LIST && F::Element::IS_PACKED && wire == WireType::LengthDelimited {
        return merge_loop(field, from, context, |field, from, context| {
            field.slot().merge_from(WireType::Varint, from, context)
        });
    }
    field.slot().merge_from(wire, from, context)
}
