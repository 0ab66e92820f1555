//! A JSON object whose fields keep their order and their original text, so that 1.10 does not
//! become 1.1.

use std::collections::BTreeSet;
use std::fmt;

use distdb_protocol::ops::bytes::Base64Bytes;
use serde::de::{Error as _, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use crate::formats::entries::NAMES_MAX;

/// The fields of a JSON object in their original order, with their values still unparsed.
#[derive(Debug)]
pub(crate) struct OrderedJsonObject<'a>(Vec<(String, &'a RawValue)>);

impl<'a> OrderedJsonObject<'a> {
    pub(crate) fn fields(&self) -> impl Iterator<Item = (&str, &'a RawValue)> {
        self.0.iter().map(|(name, value)| (name.as_str(), *value))
    }

    /// Returns the fields, except those whose name occurs again later. The last value wins, as in
    /// jq, Python and JavaScript.
    pub(crate) fn last_fields(&self) -> impl Iterator<Item = (&str, &'a RawValue)> {
        let mut seen = BTreeSet::new();
        let is_last = Vec::from_iter(self.0.iter().rev().map(|(name, _)| seen.insert(name)));
        let fields = self.fields().zip(is_last.into_iter().rev());
        fields.filter_map(|(field, is_last)| is_last.then_some(field))
    }

    /// Returns the value of the field `name`, or `None` unless it is an object.
    pub(crate) fn object(&self, name: &str) -> Option<Self> {
        serde_json::from_str(self.get(name)?.get()).ok()
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.fields().map(|(name, _)| name)
    }

    /// Returns the value of the field `name`, or `None` if it is missing or null.
    pub(crate) fn get(&self, name: &str) -> Option<&'a RawValue> {
        let field = self.fields().find(|(field_name, _)| *field_name == name);
        field.map(|(_, value)| value).filter(|value| value.get() != "null")
    }

    /// Whether the object has a field with one of these names, in any letter case.
    pub(crate) fn has_any(&self, names: &[&str]) -> bool {
        self.names()
            .any(|field_name| names.iter().any(|name| name.eq_ignore_ascii_case(field_name)))
    }

    /// Converts the field names to lower case, because Consul's HTTP API and PowerShell write `Key`
    /// and `Value`. Does nothing if the object already has `key` and either `value` or `value_b64`.
    pub(crate) fn lower_names(&mut self) {
        let has = |name| self.names().any(|field_name| field_name == name);
        if !has("key") || !(has("value") || has("value_b64")) {
            for (name, _) in &mut self.0 {
                name.make_ascii_lowercase();
            }
        }
    }
}

impl<'de> Deserialize<'de> for OrderedJsonObject<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(OrderedJsonObject(Vec::new()))
    }
}

impl<'de> Visitor<'de> for OrderedJsonObject<'de> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(field) = map.next_entry()? {
            if self.0.len() == NAMES_MAX {
                return Err(A::Error::custom(format!("an object has more than {NAMES_MAX} names")));
            }
            self.0.push(field);
        }
        Ok(self)
    }
}

/// Returns a JSON scalar as text: a string's contents, or a number or boolean as it is written. The
/// error is a phrase that completes "the value ...".
pub(crate) fn text(value: &RawValue) -> Result<String, &'static str> {
    match value.get().as_bytes() {
        [b'"', ..] => serde_json::from_str(value.get()).map_err(|_| "has an invalid \\u escape"),
        [b'{', ..] => Err("is an object"),
        [b'[', ..] => Err("is an array"),
        b"null" => Err("is null"),
        _ => Ok(value.get().to_owned()),
    }
}

pub(crate) fn is_nested(value: &RawValue) -> bool {
    value.get().starts_with(['{', '['])
}

/// Decodes a JSON string that holds base64. Returns `None` for any other value.
pub(crate) fn decoded(value: &RawValue) -> Option<Vec<u8>> {
    serde_json::from_str(value.get()).ok().map(|bytes: Base64Bytes| bytes.as_bytes().to_vec())
}
