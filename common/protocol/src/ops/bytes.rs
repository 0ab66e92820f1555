//! Bytes in JSON: `"value":"text"` where they are UTF-8, else `"value_b64":"..."`.
//!
//! A wire struct has both fields; [`split`] fills one of them, and [`join`] reads the one that is
//! present.

use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::de::{Error as _, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::ops::failure::{ErrorCode, Failure};
use crate::sizes::{self, VALUE_JSON_BYTES_MAX};
use crate::value::Value;

/// Bytes that are UTF-8, as a JSON string.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TextBytes(Bytes);

/// Any bytes, as a JSON string of base64 (RFC 4648 §4, padded).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Base64Bytes(Bytes);

impl TextBytes {
    /// Its length in bytes.
    pub fn byte_count(&self) -> usize {
        self.0.len()
    }

    pub(super) fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// The text.
    pub fn as_str(&self) -> &str {
        std::str::from_utf8(&self.0).expect("it came from a text, or split checked that")
    }
}

impl From<String> for TextBytes {
    fn from(text: String) -> Self {
        Self(text.into())
    }
}

impl From<Vec<u8>> for Base64Bytes {
    fn from(bytes: Vec<u8>) -> Self {
        Self(bytes.into())
    }
}

impl Base64Bytes {
    /// The bytes themselves.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Its length in bytes.
    pub fn byte_count(&self) -> usize {
        self.0.len()
    }
}

/// The two members for `value`, exactly one of them filled.
pub fn split(value: Value) -> (Option<TextBytes>, Option<Base64Bytes>) {
    let bytes = Bytes::from(value);
    if is_told_as_text(&bytes) {
        (Some(TextBytes(bytes)), None)
    } else {
        (None, Some(Base64Bytes(bytes)))
    }
}

/// The same for a request, which may have many values: a text that is mostly escapes, and not
/// short, is sent as base64.
pub(super) fn split_shortest(value: Value) -> (Option<TextBytes>, Option<Base64Bytes>) {
    const SHORT_BYTES_MAX: usize = 128;
    let bytes = value.as_bytes();
    if bytes.len() > SHORT_BYTES_MAX && escaped_bytes(bytes) > 2 * bytes.len() {
        return (None, Some(Base64Bytes(value.into())));
    }
    split(value)
}

/// Text uses base64 if JSON's escapes would make it longer than that, and longer than a mebibyte in
/// base64. The length decides whether a transaction is refused, so this rule must stay as it is.
fn is_told_as_text(bytes: &[u8]) -> bool {
    let is_short = bytes.len() * ESCAPE_BYTES <= VALUE_JSON_BYTES_MAX;
    let longest = VALUE_JSON_BYTES_MAX.max(sizes::base64(bytes.len()));
    // Most values are ASCII, and that check is faster.
    let is_text = bytes.is_ascii() || std::str::from_utf8(bytes).is_ok();
    is_text && (is_short || escaped_bytes(bytes) <= longest)
}

/// The most bytes that a value takes in a line.
#[doc(hidden)]
pub fn line_bytes(value: &[u8]) -> usize {
    if is_told_as_text(value) { escaped_bytes(value) } else { sizes::base64(value.len()) }
}

/// The value in the two members, if there is one.
///
/// # Errors
///
/// `bad_request` if both are there, `too_large` if the value is too long.
pub fn join(
    text: Option<TextBytes>,
    base64: Option<Base64Bytes>,
) -> Result<Option<Value>, Failure> {
    let bytes = match (text, base64) {
        (Some(_), Some(_)) => {
            return Err(Failure::bad_request("`value` and `value_b64` can't be used together"));
        }
        (Some(TextBytes(bytes)), None) | (None, Some(Base64Bytes(bytes))) => bytes,
        (None, None) => return Ok(None),
    };
    let value = Value::try_from(bytes);
    value.map(Some).map_err(|error| Failure::new(ErrorCode::TooLarge, error.to_string()))
}

/// The longest escape of a byte in JSON: `\u0001`.
#[doc(hidden)]
pub const ESCAPE_BYTES: usize = 6;

/// The length of a text in JSON. It is measured for each long value that is read, and few need
/// escapes, so eight bytes are checked at a time.
fn escaped_bytes(text: &[u8]) -> usize {
    let added = |byte: &u8| match byte {
        b'"' | b'\\' | b'\n' | b'\r' | b'\t' | 0x08 | 0x0c => 1,
        0..0x20 => ESCAPE_BYTES - 1,
        _ => 0,
    };
    let (words, rest) = text.as_chunks();
    let escaped = words.iter().filter(|word| has_escape(u64::from_ne_bytes(**word))).flatten();
    text.len() + escaped.chain(rest).map(added).sum::<usize>()
}

/// Whether JSON has to escape any byte of a text.
pub(super) fn needs_escape(text: &[u8]) -> bool {
    let is_escaped =
        |byte: u8| u8::from(byte < 0x20) | u8::from(byte == b'"') | u8::from(byte == b'\\');
    // Without an early end, the compiler checks many bytes at a time.
    text.iter().fold(0, |found, byte| found | is_escaped(*byte)) != 0
}

/// Whether any of eight bytes is a control character, a quote or a backslash.
fn has_escape(bytes: u64) -> bool {
    const EACH: u64 = u64::MAX / 0xff;
    // A byte is less than the bound if its highest bit is set here ("Bit Twiddling Hacks",
    // Anderson).
    let less = |bytes: u64, than: u64| bytes.wrapping_sub(EACH * than) & !bytes & (EACH << 7);
    let is = |byte: u8| less(bytes ^ (EACH * u64::from(byte)), 1);
    less(bytes, 0x20) | is(b'"') | is(b'\\') != 0
}

impl Serialize for TextBytes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

impl Serialize for Base64Bytes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&STANDARD.encode(&self.0))
    }
}

impl<'de> Deserialize<'de> for TextBytes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_str(StrVisitor).map(Self)
    }
}

impl<'de> Deserialize<'de> for Base64Bytes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = deserializer.deserialize_str(StrVisitor)?;
        STANDARD.decode(&text).map(|bytes| Self(Bytes::from(bytes))).map_err(D::Error::custom)
    }
}

/// Copies a JSON string only once, from the line into the bytes that the store keeps.
struct StrVisitor;

impl Visitor<'_> for StrVisitor {
    type Value = Bytes;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string")
    }

    fn visit_str<E>(self, text: &str) -> Result<Bytes, E> {
        Ok(Bytes::copy_from_slice(text.as_bytes()))
    }

    fn visit_string<E>(self, text: String) -> Result<Bytes, E> {
        Ok(Bytes::from(text))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn any_bytes_come_back_as_they_were(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
            let value = Value::try_from(bytes).expect("short");
            let told = line_bytes(value.as_bytes());
            let (text, base64) = split(value.clone());
            let json = serde_json::to_string(&(text, base64)).expect("serializes");
            prop_assert_eq!(json.len(), told + "[\"\",null]".len());
            let (text, base64) = serde_json::from_str(&json).expect("parses");
            prop_assert_eq!(join(text, base64), Ok(Some(value)));
        }

        #[test]
        fn a_text_is_as_long_as_it_is_written(text in prop::collection::vec(0..0x80_u8, 0..50)) {
            let json = serde_json::to_string(&TextBytes(text.clone().into())).expect("serializes");
            prop_assert_eq!(json.len(), escaped_bytes(&text) + "\"\"".len());
        }
    }

    /// The longest value must fit into a line, whatever its bytes are.
    #[test]
    fn a_text_of_control_characters_goes_as_base64() {
        let value = Value::try_from(vec![1_u8; 1024 * 1024]).expect("just allowed");
        let (text, base64) = split(value);
        assert!(text.is_none() && base64.is_some());
    }
}
