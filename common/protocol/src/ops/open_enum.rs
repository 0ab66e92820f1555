//! Deserialization of enums in answers, to which a later version may add variants.

use serde::{Deserialize, Deserializer};

/// A known variant of the enum `T`, or the name of a variant that this version does not know.
#[derive(Debug, Deserialize)]
#[serde(untagged)]
pub(super) enum KnownOrUnknown<T> {
    Known(T),
    Unknown(String),
}

impl<T> KnownOrUnknown<T> {
    pub(super) fn known(self) -> Option<T> {
        match self {
            Self::Known(value) => Some(value),
            Self::Unknown(_) => None,
        }
    }
}

/// Deserializes an optional enum field, treating an unknown variant as missing.
pub(super) fn if_known<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<Option<T>, D::Error> {
    Ok(Option::<KnownOrUnknown<T>>::deserialize(deserializer)?.and_then(KnownOrUnknown::known))
}
