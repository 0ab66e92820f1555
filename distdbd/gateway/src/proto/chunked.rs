//! Encodes a long message piece by piece. Other calls run between the pieces, and each part of the
//! message is freed when it is encoded.

use std::pin::Pin;

use bytes::Bytes;
use prost::encoding::{WireType, encode_key, encode_varint};

use crate::proto::field::{ProtobufField, ProtobufFieldElement};
use crate::proto::{Message, json};

/// The approximate size of one piece of a long message. Encoding it takes less than a millisecond.
pub(crate) const PIECE_BYTES: usize = 256 * 1024;

pub(crate) type ProtobufEncodeFuture<'a> = Pin<Box<dyn Future<Output = ()> + Send + 'a>>;

/// A protobuf value that can be encoded in chunks, so that a long response does not block other
/// tasks. Only messages are ever split; scalar types keep the default methods.
pub(crate) trait ChunkedProtobufEncode: Sized + Send + 'static {
    /// The encoded length in protobuf, if this is a message longer than [`PIECE_BYTES`]; `None` if
    /// it should be encoded in one step.
    fn long_length(&self) -> Option<usize> {
        None
    }

    /// Encodes a long message's fields piece by piece, so that other tasks can run in between. Call
    /// it only if `long_length` returns `Some`.
    ///
    /// Message types override this method. The default panics: it is for scalar types, which are
    /// never split.
    fn split(self, _to: &mut ChunkedProtobufEncoder) -> ProtobufEncodeFuture<'_> {
        unreachable!("only a message is long")
    }
}

impl ChunkedProtobufEncode for bool {}
impl ChunkedProtobufEncode for i64 {}
impl ChunkedProtobufEncode for u32 {}
impl ChunkedProtobufEncode for u64 {}
impl ChunkedProtobufEncode for Bytes {}
impl ChunkedProtobufEncode for String {}

impl<T: ChunkedProtobufEncode + Message> ChunkedProtobufEncode for Box<T> {
    fn long_length(&self) -> Option<usize> {
        T::long_length(self)
    }

    fn split(self, to: &mut ChunkedProtobufEncoder) -> ProtobufEncodeFuture<'_> {
        T::split(*self, to)
    }
}

/// Collects the pieces of a long message while it is encoded, as protobuf or as JSON.
#[derive(Debug)]
pub(crate) struct ChunkedProtobufEncoder {
    is_json: bool,
    done: Vec<Vec<u8>>,
    current: Vec<u8>,
}

impl ChunkedProtobufEncoder {
    /// Encodes a long message as JSON or protobuf, and returns the encoding as a list of non-empty
    /// buffers. The first buffer begins with `prefix`.
    pub(crate) async fn of(
        message: impl ChunkedProtobufEncode,
        is_json: bool,
        prefix: Vec<u8>,
    ) -> Vec<Vec<u8>> {
        let mut pieces = Self { is_json, done: Vec::new(), current: prefix };
        pieces.message(message).await;
        pieces.end_piece();
        pieces.done
    }

    async fn message(&mut self, message: impl ChunkedProtobufEncode) {
        self.current.extend(self.is_json.then_some(b'{'));
        message.split(self).await;
        self.current.extend(self.is_json.then_some(b'}'));
    }

    pub(super) async fn field<F: ProtobufField>(&mut self, field: F, tag: u32, name: &str) {
        if field.elements().is_empty() {
            return;
        }
        if self.is_json {
            json::begin::<F>(name, &mut self.current);
        }
        for (index, element) in field.into_elements().into_iter().enumerate() {
            self.current.extend((self.is_json && index > 0).then_some(b','));
            self.element(element, tag).await;
        }
        self.current.extend((self.is_json && F::IS_LIST).then_some(b']'));
    }

    async fn element(&mut self, element: impl ProtobufFieldElement, tag: u32) {
        match (element.long_length(), self.is_json) {
            (None, true) => element.write_json(&mut self.current),
            (None, false) => match element.into_encoded() {
                Ok(piece) => {
                    self.end_piece();
                    self.done.push(piece);
                }
                Err(element) => element.encode_as(tag, &mut self.current),
            },
            (Some(_), true) => self.message(element).await,
            (Some(length), false) => {
                encode_key(tag, WireType::LengthDelimited, &mut self.current);
                encode_varint(length as u64, &mut self.current);
                self.message(element).await;
            }
        }
        // Start a new buffer when the current one is nearly full (15/16 of `PIECE_BYTES`). Filling
        // it completely would often overflow its capacity, and cause a reallocation.
        if self.current.len() >= PIECE_BYTES - PIECE_BYTES / 16 {
            self.end_piece();
            self.current.reserve_exact(PIECE_BYTES);
            tokio::task::yield_now().await;
        }
    }

    fn end_piece(&mut self) {
        if !self.current.is_empty() {
            self.done.push(std::mem::take(&mut self.current));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use super::*;
    use crate::proto::{Json, KeyValue, RangeResponse, ResponseOp, TxnResponse};

    #[test]
    fn pieces_add_up_to_the_message_and_each_step_makes_one() {
        let pair = |size| KeyValue { value: vec![7; size].into(), lease: 1, ..Default::default() };
        let pairs: Vec<_> = (0..1_000).chain([PIECE_BYTES, 0, PIECE_BYTES]).map(pair).collect();
        let kvs = pairs[..].into();
        let range = RangeResponse { kvs, count: 9, header: Some(Default::default()), more: false };
        let op = ResponseOp { response_range: Some(range.into()), ..ResponseOp::default() };
        let responses = vec![op.clone(), ResponseOp::default(), op];
        let message = TxnResponse { responses, ..Default::default() };
        let mut json = Vec::new();
        message.write_json(&mut json);
        for (is_json, whole) in [(true, json), (false, message.encode_to_vec())] {
            let mut writing =
                pin!(ChunkedProtobufEncoder::of(message.clone(), is_json, Vec::new()));
            let mut steps = 1;
            let pieces = loop {
                match writing.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                    Poll::Ready(pieces) => break pieces,
                    Poll::Pending => steps += 1,
                }
            };
            // In protobuf, the pairs are encoded already, so their pieces need no step.
            assert!(pieces.concat() == whole && (steps >= pieces.len() || !is_json));
            assert!(pieces.iter().all(|piece| piece.len() < 3 * PIECE_BYTES));
        }
    }
}
