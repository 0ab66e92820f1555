//! The messages of etcd's v3 API, with etcd's names and field numbers. Each implements [`Message`]
//! for protobuf, and [`Json`] for the format of etcd's JSON gateway.
//!
//! The members of a protobuf `oneof` are separate optional fields, as they are in JSON.

/// Defines message structs with their protobuf and JSON encodings. A field is written
/// `NUMBER name: Type`, or `NUMBER name as "jsonName": Type` if its name differs in JSON.
macro_rules! messages {
    ($($(#[$about:meta])* $name:ident {
        $($(#[$of:meta])* $tag:literal $field:ident $(as $json:literal)?: $type:ty,)*
    })*) => {$(
        $(#[$about])*
        #[derive(Debug, Clone, Default, PartialEq, Eq)]
        pub struct $name {
            $($(#[$of])* pub $field: $type,)*
        }

        #[allow(unused, reason = "a message may have no fields")]
        const _: () = {
            use prost::bytes::{Buf, BufMut};
            use prost::encoding::{DecodeContext, WireType, skip_field};

            use crate::proto::{chunked, field, json};

            impl prost::Message for $name {
                fn encode_raw(&self, to: &mut impl BufMut) {
                    $(field::encode(&self.$field, $tag, to);)*
                }

                fn merge_field(
                    &mut self,
                    tag: u32,
                    wire: WireType,
                    from: &mut impl Buf,
                    context: DecodeContext,
                ) -> Result<(), prost::DecodeError> {
                    match tag {
                        $($tag => field::merge(&mut self.$field, wire, from, context),)*
                        _ => skip_field(wire, tag, from, context),
                    }
                }

                fn encoded_len(&self) -> usize {
                    0 $(+ field::encoded_len(&self.$field, $tag))*
                }

                fn clear(&mut self) {
                    *self = Self::default();
                }
            }

            impl json::Json for $name {
                fn write_json(&self, to: &mut Vec<u8>) {
                    to.push(b'{');
                    $(json::write(&self.$field, json_name!($field $($json)?), to);)*
                    to.push(b'}');
                }

                fn from_json(value: &serde_json::Value) -> Result<Self, String> {
                    let mut message = Self::default();
                    for (name, value) in value.as_object().ok_or("expected an object")? {
                        $(
                            let own = json_name!($field $($json)?);
                            json::read(&mut message.$field, own, name, value)?;
                        )*
                    }
                    Ok(message)
                }
            }

            impl chunked::ChunkedProtobufEncode for $name {
                #[inline]
                fn long_length(&self) -> Option<usize> {
                    let length = prost::Message::encoded_len(self);
                    (length > chunked::PIECE_BYTES).then_some(length)
                }

                // `#[inline]` is here to save code, not time: rustc then generates `split` only for
                // the message types that call it, which are the responses.
                #[inline]
                fn split(self, to: &mut chunked::ChunkedProtobufEncoder) -> chunked::ProtobufEncodeFuture<'_> {
                    Box::pin(async move {
                        $(to.field(self.$field, $tag, json_name!($field $($json)?)).await;)*
                    })
                }
            }

            element!(message: $name);
        };
    )*};
}

macro_rules! json_name {
    ($field:ident) => {
        stringify!($field)
    };
    ($field:ident $json:literal) => {
        $json
    };
}

/// Defines protobuf enumerations. Each wraps an `i32`, because a client may send any number.
macro_rules! enumerations {
    ($($(#[$about:meta])* $name:ident { $($value:ident = $number:literal),* })*) => {$(
        $(#[$about])*
        #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
        pub struct $name(pub i32);

        impl $name {
            $(pub const $value: Self = Self($number);)*
            const NAMES: &[(i32, &str)] = &[$(($number, stringify!($value))),*];
        }

        impl crate::proto::Json for $name {
            fn write_json(&self, to: &mut Vec<u8>) {
                crate::proto::json::write_enumeration(self.0, Self::NAMES, to);
            }

            fn from_json(value: &serde_json::Value) -> Result<Self, String> {
                crate::proto::json::read_enumeration(value, Self::NAMES).map(Self)
            }
        }

        impl crate::proto::chunked::ChunkedProtobufEncode for $name {}

        element!(int32: $name, .0);
    )*};
}

/// Implements `ProtobufFieldElement` for a type, using the named module of `prost::encoding`.
macro_rules! element {
    ($module:ident: $type:ty $(, .$inner:tt)?) => {
        impl crate::proto::field::ProtobufFieldElement for $type {
            const IS_PACKED: bool = matches!(stringify!($module).as_bytes(), b"int32");

            fn encode_as(&self, tag: u32, to: &mut impl prost::bytes::BufMut) {
                prost::encoding::$module::encode(tag, &(*self)$(.$inner)?, to);
            }

            fn length_as(&self, tag: u32) -> usize {
                prost::encoding::$module::encoded_len(tag, &(*self)$(.$inner)?)
            }

            fn merge_from(
                &mut self,
                wire: prost::encoding::WireType,
                from: &mut impl prost::bytes::Buf,
                context: prost::encoding::DecodeContext,
            ) -> Result<(), prost::DecodeError> {
                prost::encoding::$module::merge(wire, &mut (*self)$(.$inner)?, from, context)
            }
        }
    };
}

mod auth;
pub(crate) mod chunked;
mod cluster;
mod concurrency;
mod field;
mod health;
mod json;
mod kv;
mod lease;
mod pair_list;
mod watch;

pub use auth::*;
pub use cluster::*;
pub use concurrency::*;
pub use health::*;
pub use json::Json;
pub use kv::*;
pub use lease::*;
pub use pair_list::KeyValueList;
pub use prost::Message;
pub use watch::*;

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use serde_json::json;

    use super::*;

    #[test]
    fn protobuf_leaves_out_defaults_but_not_the_member_of_a_oneof() {
        let compare = Compare {
            target: CompareTarget::MOD,
            key: "k".into(),
            mod_revision: Some(0),
            range_end: "l".into(),
            ..Compare::default()
        };
        let bytes = b"\x10\x02\x1a\x01k\x30\x00\x82\x04\x01l";
        assert_eq!(compare.encode_to_vec(), bytes);
        assert_eq!(Compare::decode(&bytes[..]), Ok(compare));
    }

    #[test]
    fn filters_are_read_packed_or_not_and_unknown_fields_are_skipped() {
        for bytes in [&b"\x2a\x02\x00\x01"[..], b"\x28\x00\x78\x07\x28\x01"] {
            let filters = WatchCreateRequest::decode(bytes).map(|request| request.filters);
            assert_eq!(filters, Ok(vec![FilterType::NOPUT, FilterType::NODELETE]));
        }
    }

    #[test]
    fn json_is_read_in_every_spelling() {
        let expected = RangeRequest {
            key: Bytes::from_static(b"\xff\xef"),
            limit: 3,
            sort_order: SortOrder::DESCEND,
            ..RangeRequest::default()
        };
        for text in [
            json!({ "key": "/+8=", "limit": "3", "sort_order": "DESCEND", "range_end": null }),
            json!({ "key": "_-8", "limit": 3, "sortOrder": 2, "unknown": [] }),
        ] {
            assert_eq!(RangeRequest::from_json(&text).as_ref(), Ok(&expected));
        }
        let wrong = RangeRequest::from_json(&json!({ "key": "!" }));
        assert_eq!(wrong, Err("key: expected base64".to_owned()));
    }

    #[test]
    fn json_has_numbers_as_strings_and_no_defaults() {
        let kv = KeyValue { key: "k".into(), mod_revision: 7, ..KeyValue::default() };
        let event = Event { kind: EventType::DELETE, kv: Some(kv), prev_kv: None };
        let header = Some(ResponseHeader::default());
        let mut text = Vec::new();
        WatchResponse { header, events: vec![event], ..Default::default() }.write_json(&mut text);
        assert_eq!(
            String::from_utf8_lossy(&text),
            r#"{"header":{},"events":[{"type":"DELETE","kv":{"key":"aw==","mod_revision":"7"}}]}"#
        );
    }
}
