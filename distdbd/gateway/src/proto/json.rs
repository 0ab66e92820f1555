//! The JSON form of messages: protobuf's canonical mapping, with the fields' original names.

use base64::engine::DecodePaddingMode;
use base64::engine::general_purpose::{GeneralPurpose, GeneralPurposeConfig, STANDARD};
use base64::{Engine, alphabet};
use bytes::Bytes;
use serde::Serialize;
use serde_json::Value;

use crate::proto::field::ProtobufField;

/// A message or value that can be converted to and from the format of etcd's JSON gateway.
pub trait Json: Sized {
    /// Appends the value's JSON to `to`. Fields that have their default value are omitted.
    fn write_json(&self, to: &mut Vec<u8>);

    /// Reads a value from JSON. Null and unknown fields are ignored. An error names the invalid
    /// field.
    fn from_json(value: &Value) -> Result<Self, String>;
}

/// Appends a field to the unfinished JSON object in `to`, unless the field has no value.
pub(super) fn write<F: ProtobufField>(field: &F, name: &str, to: &mut Vec<u8>) {
    let Some((first, others)) = field.elements().split_first() else { return };
    begin::<F>(name, to);
    first.write_json(to);
    for element in others {
        to.push(b',');
        element.write_json(to);
    }
    to.extend(F::IS_LIST.then_some(b']'));
}

/// Appends what precedes a field's first value: a comma if needed, the name, and `[` for a list.
pub(super) fn begin<F: ProtobufField>(name: &str, to: &mut Vec<u8>) {
    if to.last() != Some(&b'{') {
        to.push(b',');
    }
    append(name, to);
    to.extend_from_slice(if F::IS_LIST { b":[" } else { b":" });
}

/// Decodes one entry of a JSON object, with the key `given`, into the protobuf `field`. Does
/// nothing unless `given` matches the field's `name`, ignoring case and underscores.
pub(super) fn read<F: ProtobufField>(
    field: &mut F,
    name: &str,
    given: &str,
    value: &Value,
) -> Result<(), String> {
    if value.is_null() || !normalized_name(name).eq(normalized_name(given)) {
        return Ok(());
    }
    let values = if F::IS_LIST {
        value.as_array().ok_or_else(|| format!("{name}: expected a list"))?.as_slice()
    } else {
        std::slice::from_ref(value)
    };
    for value in values {
        *field.slot() = Json::from_json(value).map_err(|error| format!("{name}: {error}"))?;
    }
    Ok(())
}

/// Normalizes a field name by dropping underscores and case, so that `range_end` matches
/// `rangeEnd`.
fn normalized_name(name: &str) -> impl Iterator<Item = u8> {
    name.bytes().filter(|byte| *byte != b'_').map(|byte| byte.to_ascii_lowercase())
}

pub(super) fn write_enumeration(number: i32, names: &[(i32, &str)], to: &mut Vec<u8>) {
    match names.iter().find(|(known, _)| *known == number) {
        Some((_, name)) => append(name, to),
        None => append(number, to),
    }
}

pub(super) fn read_enumeration(value: &Value, names: &[(i32, &str)]) -> Result<i32, String> {
    let named = names.iter().find(|(_, name)| value == name).map(|(number, _)| *number);
    named.or_else(|| integer(value).ok()).ok_or_else(|| {
        let names: Vec<_> = names.iter().map(|(_, name)| *name).collect();
        format!("expected one of {}", names.join(", "))
    })
}

fn integer<T: std::str::FromStr>(value: &Value) -> Result<T, String> {
    let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    // Accept a trailing ".0": Python clients write a computed TTL as a float, such as 30.0.
    text.strip_suffix(".0").unwrap_or(&text).parse().map_err(|_| "expected an integer".to_owned())
}

fn append(value: impl Serialize, to: &mut Vec<u8>) {
    serde_json::to_writer(to, &value).expect("strings and numbers serialize");
}

macro_rules! quoted_integers {
    ($($type:ty),*) => {$(
        impl Json for $type {
            fn write_json(&self, to: &mut Vec<u8>) {
                to.push(b'"');
                append(self, to);
                to.push(b'"');
            }

            fn from_json(value: &Value) -> Result<Self, String> {
                integer(value)
            }
        }
    )*};
}

quoted_integers!(i64, u64);

impl Json for u32 {
    fn write_json(&self, to: &mut Vec<u8>) {
        append(self, to);
    }

    fn from_json(value: &Value) -> Result<Self, String> {
        integer(value)
    }
}

impl Json for bool {
    fn write_json(&self, to: &mut Vec<u8>) {
        append(self, to);
    }

    fn from_json(value: &Value) -> Result<Self, String> {
        value.as_bool().ok_or_else(|| "expected true or false".to_owned())
    }
}

impl Json for String {
    fn write_json(&self, to: &mut Vec<u8>) {
        append(self, to);
    }

    fn from_json(value: &Value) -> Result<Self, String> {
        value.as_str().map(str::to_owned).ok_or_else(|| "expected a string".to_owned())
    }
}

impl Json for Bytes {
    fn write_json(&self, to: &mut Vec<u8>) {
        to.push(b'"');
        to.extend_from_slice(STANDARD.encode(self).as_bytes());
        to.push(b'"');
    }

    /// Decodes base64 leniently: in the standard or the URL alphabet, with or without padding, and
    /// with the line breaks that base64(1) inserts.
    fn from_json(value: &Value) -> Result<Self, String> {
        const LENIENT: GeneralPurposeConfig = GeneralPurposeConfig::new()
            .with_decode_padding_mode(DecodePaddingMode::Indifferent)
            .with_decode_allow_trailing_bits(true);
        const ENGINE: GeneralPurpose = GeneralPurpose::new(&alphabet::STANDARD, LENIENT);
        let plain = |text: &str| text.replace(['\r', '\n'], "").replace('-', "+").replace('_', "/");
        let decode = |text| ENGINE.decode(text).or_else(|_| ENGINE.decode(plain(text))).ok();
        value.as_str().and_then(decode).map(Self::from).ok_or_else(|| "expected base64".to_owned())
    }
}

impl<T: Json> Json for Box<T> {
    fn write_json(&self, to: &mut Vec<u8>) {
        T::write_json(self, to);
    }

    fn from_json(value: &Value) -> Result<Self, String> {
        T::from_json(value).map(Self::new)
    }
}
