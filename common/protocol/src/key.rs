//! Keys. A key is one line of text, so it fits into one cell of a table or one line of a list.

use std::borrow::Borrow;
use std::fmt;

use serde::{Deserialize, Serialize};
use smol_str::SmolStr;

use crate::sizes::KEY_BYTES_MAX;

/// The name of a value: UTF-8, 1 to 1,024 bytes, no control characters. Ordered by its bytes.
///
/// Invariant: it keeps to that. A short text is stored in place; clones share a long one.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "SmolStr")]
pub struct Key(SmolStr);

/// An invalid key or prefix.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    #[error("key is empty; expected 1 to 1,024 bytes")]
    Empty,
    /// Longer than [`KEY_BYTES_MAX`].
    #[error("key is {0} bytes long; the limit is 1,024")]
    TooLong(usize),
    /// A tab or a newline, for example: it would break a line of `list` in two.
    #[error("key contains the control character {0:?}")]
    Control(char),
}

impl Key {
    /// The key as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<SmolStr> for Key {
    type Error = KeyError;

    fn try_from(text: SmolStr) -> Result<Self, KeyError> {
        if text.is_empty() {
            return Err(KeyError::Empty);
        }
        check_prefix(&text)?;
        Ok(Self(text))
    }
}

impl TryFrom<&str> for Key {
    type Error = KeyError;

    fn try_from(text: &str) -> Result<Self, KeyError> {
        Self::try_from(SmolStr::new(text))
    }
}

/// Whether `text` is a valid prefix; the empty one is.
///
/// # Errors
///
/// [`KeyError`] says what is wrong with it.
pub fn check_prefix(text: &str) -> Result<(), KeyError> {
    if text.len() > KEY_BYTES_MAX {
        return Err(KeyError::TooLong(text.len()));
    }
    if text.bytes().all(|byte| matches!(byte, b' '..=b'~')) {
        return Ok(());
    }
    match text.chars().find(|c| c.is_control()) {
        Some(control) => Err(KeyError::Control(control)),
        None => Ok(()),
    }
}

impl Borrow<str> for Key {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_one_line_of_text() {
        for good in ["a", "-", "--help", "ключ", "鍵", "a b", "🔑", &"k".repeat(KEY_BYTES_MAX)]
        {
            assert!(Key::try_from(good).is_ok(), "{good:?}");
        }
        assert_eq!(Key::try_from(""), Err(KeyError::Empty));
        assert_eq!(Key::try_from("a\tb"), Err(KeyError::Control('\t')));
        assert_eq!(Key::try_from("a\u{85}"), Err(KeyError::Control('\u{85}')));
        assert_eq!(Key::try_from("k".repeat(1_025).as_str()), Err(KeyError::TooLong(1_025)));
    }
}
