//! Bytes in JSON: `"value":"text"` where they are UTF-8, else `"value_b64":"..."`.
//!
//! A wire struct has both fields; [`split`] fills one of them, and [`join`] reads the one that is
//! present. In a [`frame`], either may have the number of an attachment instead of its string.

use std::fmt;
use std::sync::LazyLock;

use base64::{Engine, engine};
use bytes::Bytes;
use serde::de::{Error, Unexpected, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::key::Key;
use crate::ops::failure::{ErrorCode, Failure};
use crate::ops::frame;
use crate::sizes::{self, VALUE_JSON_BYTES_MAX};
use crate::value::Value;

/// The base64 codec. It uses SIMD instructions on the processors for which the library has them.
#[cfg(any(target_arch = "x86_64", all(target_arch = "aarch64", target_feature = "neon")))]
static BASE64: LazyLock<engine::Simd> =
    LazyLock::new(|| engine::Simd::standard(engine::general_purpose::PAD));
#[cfg(not(any(target_arch = "x86_64", all(target_arch = "aarch64", target_feature = "neon"))))]
static BASE64: LazyLock<engine::GeneralPurpose> =
    LazyLock::new(|| engine::general_purpose::STANDARD);

/// A value whose bytes are valid UTF-8. It is serialized as a JSON string.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TextBytes(Bytes);

/// Any bytes, as a JSON string of base64 (RFC 4648 §4, padded).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Base64Bytes(Bytes);

impl TextBytes {
    /// Returns the size of the text in UTF-8, before any JSON escaping.
    pub fn byte_count(&self) -> usize {
        self.0.len()
    }

    pub(super) fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Attaches the value as raw bytes to the binary message that this thread is serializing, which
    /// avoids JSON escaping. Returns the attachment's index, to be written in the JSON in place of
    /// the value. Returns `None`, and attaches nothing, if the value is short or the message is
    /// plain JSON.
    pub(super) fn attach(&self) -> Option<usize> {
        frame::attach(&self.0)
    }

    /// Returns the bytes as a string slice.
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
    /// Attaches the value as raw bytes to the binary message that this thread is serializing, which
    /// avoids base64. Returns the attachment's index, to be written in the JSON in place of the
    /// value. Returns `None`, and attaches nothing, if the value is short or the message is plain
    /// JSON.
    pub(super) fn attach(&self) -> Option<usize> {
        frame::attach(&self.0)
    }

    /// Appends the bytes to `line` as a quoted base64 string.
    pub(super) fn append_to(&self, line: &mut Vec<u8>) {
        let start = line.len() + 1;
        let end = start + sizes::base64(self.0.len());
        line.resize(end + 1, b'"');
        BASE64.encode_slice(&self.0, &mut line[start..end]).expect("it has that length");
    }

    /// Returns the raw bytes, not their base64.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns the number of raw bytes.
    pub fn byte_count(&self) -> usize {
        self.0.len()
    }
}

/// Converts `value` to the pair of JSON fields `value` and `value_b64`. Exactly one of the two is
/// `Some`.
pub fn split(value: Value) -> (Option<TextBytes>, Option<Base64Bytes>) {
    let bytes = Bytes::from(value);
    if is_sent_as_text(&bytes) {
        (Some(TextBytes(bytes)), None)
    } else {
        (None, Some(Base64Bytes(bytes)))
    }
}

/// Chooses whether a request sends `value` as text or as base64. Exactly one result is `Some`.
///
/// To keep requests small, this picks base64 in two more cases than [`split`]:
/// - The value is text of over 128 bytes, and JSON escaping would more than double it.
/// - The value will be sent as raw bytes outside the JSON, so checking for text would be wasted.
pub(super) fn split_shortest(value: Value) -> (Option<TextBytes>, Option<Base64Bytes>) {
    const SHORT_BYTES_MAX: usize = 128;
    let bytes = value.as_bytes();
    let is_bad_text = || !is_text(bytes) || escaped_bytes(bytes) > 2 * bytes.len();
    if frame::would_attach(bytes.len()) || bytes.len() > SHORT_BYTES_MAX && is_bad_text() {
        return (None, Some(Base64Bytes(value.into())));
    }
    split(value)
}

/// Returns whether a value is sent as a JSON string rather than as base64.
///
/// The value must be valid UTF-8, and JSON escaping must not make it too long. The limit is about
/// 1.33 MiB (`VALUE_JSON_BYTES_MAX`), or the value's length in base64 if that is more.
///
/// This rule must never change, because the encoded length decides whether a transaction is refused
/// as too large.
fn is_sent_as_text(bytes: &[u8]) -> bool {
    let is_short = bytes.len() * ESCAPE_BYTES <= VALUE_JSON_BYTES_MAX;
    let longest = VALUE_JSON_BYTES_MAX.max(sizes::base64(bytes.len()));
    is_text(bytes) && (is_short || escaped_bytes(bytes) <= longest)
}

fn is_text(bytes: &[u8]) -> bool {
    // Most values are ASCII, and that check is faster.
    bytes.is_ascii() || std::str::from_utf8(bytes).is_ok()
}

/// Returns an upper bound of the bytes that `value` occupies in a JSON line.
#[doc(hidden)]
pub fn line_bytes(value: &[u8]) -> usize {
    if is_sent_as_text(value) { escaped_bytes(value) } else { sizes::base64(value.len()) }
}

/// Returns an upper bound of the bytes that `key` occupies in a JSON line.
#[doc(hidden)]
pub fn key_line_bytes(key: &Key) -> usize {
    if key.is_binary() {
        return sizes::base64(key.as_bytes().len()) + sizes::BINARY_KEY_ENVELOPE_BYTES;
    }
    escaped_bytes(key.as_bytes())
}

/// Converts the pair of JSON fields `value` and `value_b64` to a value. Returns `None` if both are
/// missing.
///
/// # Errors
///
/// `bad_request` if both fields are present, `too_large` if the value is too long.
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

/// The length of the longest JSON escape for one byte, such as `\u0001`.
#[doc(hidden)]
pub const ESCAPE_BYTES: usize = 6;

/// Returns the length of `text` after JSON escaping. This runs for every value that is read, so it
/// must be fast.
pub(super) fn escaped_bytes(text: &[u8]) -> usize {
    // Computes how many bytes JSON escaping adds for one byte. The closure has no branches, and its
    // sum over a 32-byte block fits in a `u8`, so the compiler can vectorize the loop.
    let added = |&byte: &u8| {
        let has_letter = (byte.wrapping_sub(0x08) < 6) & (byte != 0x0b); // \b \t \n \f \r
        let is_quoted = (byte == b'"') | (byte == b'\\');
        u8::from(is_quoted) + 5 * u8::from(byte < 0x20) - 4 * u8::from(has_letter)
    };
    let of_block = |block: &[u8]| usize::from(block.iter().map(added).sum::<u8>());
    if !needs_escape(text) {
        return text.len();
    }
    let (blocks, rest) = text.as_chunks::<32>();
    text.len() + blocks.iter().map(|block| of_block(block)).sum::<usize>() + of_block(rest)
}

/// Whether JSON has to escape any byte of a text.
pub(super) fn needs_escape(text: &[u8]) -> bool {
    let is_escaped =
        |byte: u8| u8::from(byte < 0x20) | u8::from(byte == b'"') | u8::from(byte == b'\\');
    // A fold has no early exit, unlike `any`, so the compiler can vectorize it.
    text.iter().fold(0, |found, byte| found | is_escaped(*byte)) != 0
}

impl Serialize for TextBytes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.attach() {
            Some(number) => number.serialize(serializer),
            None => serializer.serialize_str(self.as_str()),
        }
    }
}

impl Serialize for Base64Bytes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.attach() {
            Some(number) => number.serialize(serializer),
            None => serializer.serialize_str(&BASE64.encode(&self.0)),
        }
    }
}

impl<'de> Deserialize<'de> for TextBytes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        ValueEncoding::Text.read(deserializer).map(Self)
    }
}

impl<'de> Deserialize<'de> for Base64Bytes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        ValueEncoding::Base64.read(deserializer).map(Self)
    }
}

/// The serde visitor that decodes a value from a JSON string, which holds either plain text or
/// base64. It copies the bytes only once, into the buffer that the store keeps.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ValueEncoding {
    Text,
    Base64,
}

impl ValueEncoding {
    fn read<'de, D: Deserializer<'de>>(self, from: D) -> Result<Bytes, D::Error> {
        if frame::is_open() { from.deserialize_any(self) } else { from.deserialize_str(self) }
    }
}

impl Visitor<'_> for ValueEncoding {
    type Value = Bytes;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Bytes, E> {
        match self {
            Self::Text => Ok(Bytes::copy_from_slice(text.as_bytes())),
            Self::Base64 => BASE64.decode(text).map(Bytes::from).map_err(E::custom),
        }
    }

    fn visit_string<E: Error>(self, text: String) -> Result<Bytes, E> {
        if self == Self::Text { Ok(Bytes::from(text)) } else { self.visit_str(&text) }
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<Bytes, E> {
        let wrong = |why| Err(E::custom(format_args!("attachment {number} {why}")));
        match frame::detach(number) {
            Some(bytes) if self == Self::Base64 || is_text(&bytes) => Ok(bytes),
            Some(_) => wrong("is not UTF-8; use the field that ends in `_b64`"),
            None if frame::is_open() => wrong("is missing, or is used twice"),
            None => Err(E::invalid_type(Unexpected::Unsigned(number), &self)),
        }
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
            let counted = line_bytes(value.as_bytes());
            let (text, base64) = split(value.clone());
            let json = serde_json::to_string(&(text, base64)).expect("serializes");
            prop_assert_eq!(json.len(), counted + "[\"\",null]".len());
            let (text, base64) = serde_json::from_str(&json).expect("parses");
            prop_assert_eq!(join(text, base64), Ok(Some(value)));
        }

        #[test]
        fn a_text_is_as_long_as_it_is_written(text in prop::collection::vec(0..0x80_u8, 0..100)) {
            let json = serde_json::to_string(&TextBytes(text.clone().into())).expect("serializes");
            prop_assert_eq!(json.len(), escaped_bytes(&text) + "\"\"".len());
        }
    }

    /// Replicas use this length to decide on a transaction, so it must be the same in all versions.
    #[test]
    fn each_character_counts_as_it_is_written() {
        for text in ('\0'..='\u{ff}').map(|letter| letter.to_string().repeat(95)) {
            let json = serde_json::to_string(&text).expect("serializes");
            assert_eq!(line_bytes(text.as_bytes()) + "\"\"".len(), json.len(), "{json}");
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
