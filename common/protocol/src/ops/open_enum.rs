//! Enumerated values in answers, to which a later version may add new ones.

use serde::{Deserialize, Deserializer};

/// A value of an enum, or a word that this version does not know.
#[derive(Debug, Deserialize)]
#[serde(untagged)]
pub(super) enum KnownOrUnknown<T> {
    Known(T),
    Unknown(String),
}

impl<T> KnownOrUnknown<T> {
    pub(super) fn known(self) -> Option<T> {
        match self {
            Self::Known(it) => Some(it),
            Self::Unknown(_) => None,
        }
    }
}

/// Reads an optional field. An unknown word counts as missing.
pub(super) fn if_known<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<Option<T>, D::Error> {
    Ok(Option::<KnownOrUnknown<T>>::deserialize(deserializer)?.and_then(KnownOrUnknown::known))
}
