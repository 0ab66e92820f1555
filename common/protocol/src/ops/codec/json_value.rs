//! A JSON value that borrows from the request line, so that strings are copied only if they are
//! kept.

#![expect(clippy::wildcard_enum_match_arm, reason = "JSON gets no more kinds of values")]

use std::borrow::Cow;
use std::cell::Cell;
use std::fmt;

use serde::de::value::{self, MapDeserializer, SeqDeserializer};
use serde::de::{
    DeserializeSeed, Error, IgnoredAny, IntoDeserializer, MapAccess, SeqAccess, Unexpected, Visitor,
};
use serde::{Deserialize, Deserializer, forward_to_deserialize_any};

use crate::ops::codec::JsonFieldReader;
use crate::sizes::TRANSACTION_STEPS_MAX;

/// The maximum number of JSON values (strings, numbers, objects and so on) in one request. It
/// bounds memory, because a parsed value is many times larger than its text. It allows six values
/// for each step of the largest transaction, plus a reserve.
const VALUES_MAX: usize = 6 * TRANSACTION_STEPS_MAX + 8_192;

#[derive(Debug)]
pub(super) enum JsonValue<'a> {
    Null,
    Bool(bool),
    Unsigned(u64),
    Signed(i64),
    Float(f64),
    Text(Cow<'a, str>),
    List(Vec<Self>),
    Object(JsonFieldReader<'a>),
}

impl JsonValue<'_> {
    /// Returns the total length of all strings and field names in this value.
    pub(super) fn text_bytes(&self) -> usize {
        match self {
            Self::Text(text) => text.len(),
            Self::List(all) => all.iter().map(Self::text_bytes).sum(),
            Self::Object(object) => {
                object.unread.iter().map(|(name, json)| name.len() + json.text_bytes()).sum()
            }
            _ => 0,
        }
    }

    pub(super) fn nesting(&self) -> usize {
        match self {
            Self::List(all) => 1 + all.iter().map(Self::nesting).max().unwrap_or(0),
            Self::Object(members) => members.nesting(),
            Self::Null
            | Self::Bool(_)
            | Self::Unsigned(_)
            | Self::Signed(_)
            | Self::Float(_)
            | Self::Text(_) => 0,
        }
    }
}

impl<'de> Deserialize<'de> for JsonFieldReader<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let values_left = Cell::new(VALUES_MAX);
        match deserializer.deserialize_map(BoundedJsonSeed(&values_left))? {
            JsonValue::Object(members) => {
                Ok(JsonFieldReader { is_truncated: values_left.get() == 0, ..members })
            }
            _ => Err(D::Error::custom("expected an object")),
        }
    }
}

/// A serde seed that limits how many JSON values are parsed from one request. The cell holds how
/// many are still allowed. Once it reaches 0, further values are skipped.
#[derive(Clone, Copy)]
struct BoundedJsonSeed<'r>(&'r Cell<usize>);

impl<'de> DeserializeSeed<'de> for BoundedJsonSeed<'_> {
    type Value = JsonValue<'de>;

    fn deserialize<D: Deserializer<'de>>(
        self,
        deserializer: D,
    ) -> Result<JsonValue<'de>, D::Error> {
        match self.0.get() {
            0 => IgnoredAny::deserialize(deserializer).map(|_| JsonValue::Null),
            left => {
                self.0.set(left - 1);
                deserializer.deserialize_any(self)
            }
        }
    }
}

impl<'de> Visitor<'de> for BoundedJsonSeed<'_> {
    type Value = JsonValue<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_unit<E>(self) -> Result<JsonValue<'de>, E> {
        Ok(JsonValue::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<JsonValue<'de>, E> {
        Ok(JsonValue::Bool(value))
    }

    fn visit_u64<E>(self, number: u64) -> Result<JsonValue<'de>, E> {
        Ok(JsonValue::Unsigned(number))
    }

    fn visit_i64<E>(self, number: i64) -> Result<JsonValue<'de>, E> {
        Ok(JsonValue::Signed(number))
    }

    fn visit_f64<E>(self, number: f64) -> Result<JsonValue<'de>, E> {
        Ok(JsonValue::Float(number))
    }

    fn visit_borrowed_str<E>(self, text: &'de str) -> Result<JsonValue<'de>, E> {
        Ok(JsonValue::Text(Cow::Borrowed(text)))
    }

    fn visit_str<E>(self, text: &str) -> Result<JsonValue<'de>, E> {
        Ok(JsonValue::Text(Cow::Owned(text.to_owned())))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<JsonValue<'de>, A::Error> {
        let mut all = Vec::new();
        while let Some(one) = list.next_element_seed(self)? {
            if self.0.get() > 0 {
                all.push(one);
            }
        }
        Ok(JsonValue::List(all))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<JsonValue<'de>, A::Error> {
        #[derive(Deserialize)]
        struct JsonFieldName<'a>(#[serde(borrow)] Cow<'a, str>);
        // Preallocate only for the top-level object, because a request may have very many nested
        // ones. It is the first value parsed, so the budget of values has dropped by exactly one.
        let mut unread = Vec::with_capacity(if self.0.get() == VALUES_MAX - 1 { 8 } else { 0 });
        while let Some(JsonFieldName(name)) = map.next_key()? {
            match map.next_value_seed(self)? {
                JsonValue::Null => {} // Counts as missing.
                json => unread.push((name, json)),
            }
        }
        Ok(JsonValue::Object(JsonFieldReader { unread, ..JsonFieldReader::default() }))
    }
}

impl<'de> Deserializer<'de> for JsonValue<'de> {
    type Error = value::Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, value::Error> {
        match self {
            Self::Null => visitor.visit_unit(),
            Self::Bool(value) => visitor.visit_bool(value),
            Self::Unsigned(number) => visitor.visit_u64(number),
            Self::Signed(number) => visitor.visit_i64(number),
            Self::Float(number) => visitor.visit_f64(number),
            Self::Text(Cow::Borrowed(text)) => visitor.visit_borrowed_str(text),
            Self::Text(Cow::Owned(text)) => visitor.visit_string(text),
            Self::List(all) => SeqDeserializer::new(all.into_iter()).deserialize_any(visitor),
            Self::Object(members) => {
                MapDeserializer::new(members.unread.into_iter()).deserialize_any(visitor)
            }
        }
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        words: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, value::Error> {
        match self {
            Self::Text(text) => {
                let known = words.iter().find(|word| word.eq_ignore_ascii_case(&text));
                visitor
                    .visit_enum(known.map_or(text, |word| Cow::Borrowed(*word)).into_deserializer())
            }
            _ => Err(value::Error::invalid_type(Unexpected::Other("non-string value"), &visitor)),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, value::Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, value::Error> {
        match self {
            Self::Null => visitor.visit_none(),
            some => visitor.visit_some(some),
        }
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit
        unit_struct seq tuple tuple_struct map struct identifier ignored_any
    }
}

impl<'de> IntoDeserializer<'de> for JsonValue<'de> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}
