//! The serialization of keys. In JSON, a text key is a string, and a binary key is `{"b64":"..."}`.
//! Logs, snapshots and backups store both kinds as plain bytes, because postcard encodes a string
//! and a byte array alike.

use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::de::value::MapAccessDeserializer;
use serde::de::{Error, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::Key;

/// The JSON form of a key, prefix or range bound that consists of arbitrary bytes.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Base64Key {
    pub(crate) b64: String,
}

impl Base64Key {
    pub(crate) fn of(bytes: &[u8]) -> Self {
        Self { b64: STANDARD.encode(bytes) }
    }

    pub(crate) fn decode(&self) -> Result<Vec<u8>, base64::DecodeError> {
        STANDARD.decode(&self.b64)
    }
}

impl Serialize for Key {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        if !self.is_binary() {
            to.serialize_str(self.as_str())
        } else if to.is_human_readable() {
            Base64Key::of(self.as_bytes()).serialize(to)
        } else {
            to.serialize_bytes(self.as_bytes())
        }
    }
}

impl<'de> Deserialize<'de> for Key {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        if from.is_human_readable() {
            from.deserialize_any(KeyVisitor)
        } else {
            from.deserialize_bytes(KeyVisitor)
        }
    }
}

struct KeyVisitor;

impl<'de> Visitor<'de> for KeyVisitor {
    type Value = Key;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Key, E> {
        Key::try_from(text).map_err(E::custom)
    }

    fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<Key, E> {
        Key::from_bytes(bytes).map_err(E::custom)
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Key, A::Error> {
        let encoded = Base64Key::deserialize(MapAccessDeserializer::new(map))?;
        self.visit_bytes(&encoded.decode().map_err(A::Error::custom)?)
    }
}
