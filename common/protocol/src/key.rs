//! Keys. A *text key* is one line of text, so it fits into one cell of a table or one line of a
//! list. Any other key is a *binary key*, as etcd's clients store them.
//!
//! Binary keys exist only in raft mode. A client that expects text can't parse them, so an answer
//! contains a binary key only if the request names that key or gives a range in bytes.

mod encoding;

pub(crate) use encoding::Base64Key;

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::fmt::{self, Write};
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use smol_str::SmolStr;

use crate::sizes::{BINARY_KEY_BYTES_MAX, KEY_BYTES_MAX};

/// The feature name that a daemon lists in its `hello` answer if it supports binary keys.
#[doc(hidden)]
pub const FEATURE: &str = "binary_keys";

/// A key of the store. Keys are ordered by their bytes.
///
/// A text key has 1 to 1,024 bytes of UTF-8 without control characters. Any other key is a binary
/// key, which [`Key::from_bytes`] creates.
///
/// Invariant: bytes that form a valid text key are never stored as a binary key. Short text keys
/// are stored inline; other keys are reference-counted, so clones are cheap.
#[derive(Clone, PartialEq, Eq)]
pub struct Key(KeyRepr);

#[derive(Clone, PartialEq, Eq)]
enum KeyRepr {
    Text(SmolStr),
    Binary(Arc<BinaryKey>),
}

// A store holds millions of keys, so support for binary keys must not make `Key` larger.
const _: () = assert!(size_of::<Key>() == size_of::<SmolStr>());

#[derive(PartialEq, Eq)]
struct BinaryKey {
    text: Box<str>,
    /// The key's raw bytes if they are not valid UTF-8. Otherwise `None`, and the field `text`
    /// holds the whole key.
    bytes: Option<Box<[u8]>>,
}

/// An invalid key or prefix.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    #[error("key is empty; expected 1 to 1,024 bytes")]
    Empty,
    /// Longer than [`KEY_BYTES_MAX`].
    #[error("key is {0} bytes long; the limit is 1,024")]
    TooLong(usize),
    /// The key contains a control character, such as a tab or a newline, which would break the
    /// output of `list`.
    #[error("key contains the control character {0:?}")]
    Control(char),
    /// The key has this many bytes, which exceeds the limit for binary keys,
    /// [`BINARY_KEY_BYTES_MAX`].
    #[error("key is {0} bytes long; the limit is 16,384")]
    BinaryTooLong(usize),
}

impl Key {
    /// Creates a text key if `bytes` form a valid one, and a binary key otherwise.
    ///
    /// # Errors
    ///
    /// Fails if `bytes` is empty or longer than [`BINARY_KEY_BYTES_MAX`].
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, KeyError> {
        let binary = match str::from_utf8(bytes) {
            Ok("") => return Err(KeyError::Empty),
            Ok(text) if check_prefix(text).is_ok() => return Ok(Self(KeyRepr::Text(text.into()))),
            _ if bytes.len() > BINARY_KEY_BYTES_MAX => {
                return Err(KeyError::BinaryTooLong(bytes.len()));
            }
            Ok(text) => BinaryKey { text: text.into(), bytes: None },
            Err(_) => BinaryKey {
                text: [text_prefix(bytes), "\x1a"].concat().into(),
                bytes: Some(bytes.into()),
            },
        };
        Ok(Self(KeyRepr::Binary(Arc::new(binary))))
    }

    /// The key's bytes.
    #[inline]
    pub fn as_bytes(&self) -> &[u8] {
        match &self.0 {
            KeyRepr::Text(text) => text.as_bytes(),
            KeyRepr::Binary(binary) => binary.as_bytes(),
        }
    }

    /// Returns the key as text, which is lossy if the key is not UTF-8. To compare or sort keys,
    /// use [`Self::as_bytes`] instead.
    ///
    /// The lossy form is the key's leading text plus the control character `\x1a`, so it never
    /// equals a text key. It starts with the same text prefixes as the key, so it is fine for
    /// looking up the key's replication mode and access rules.
    #[inline]
    pub fn as_str(&self) -> &str {
        match &self.0 {
            KeyRepr::Text(text) => text,
            KeyRepr::Binary(binary) => &binary.text,
        }
    }

    /// Returns whether this is a binary key: one that is not UTF-8, has control characters, or is
    /// longer than [`KEY_BYTES_MAX`].
    #[inline]
    pub fn is_binary(&self) -> bool {
        matches!(self.0, KeyRepr::Binary(_))
    }
}

impl BinaryKey {
    #[cold] // Keeps this rare case out of the hot loops that compare keys.
    fn as_bytes(&self) -> &[u8] {
        self.bytes.as_deref().unwrap_or(self.text.as_bytes())
    }
}

impl TryFrom<SmolStr> for Key {
    type Error = KeyError;

    fn try_from(text: SmolStr) -> Result<Self, KeyError> {
        if text.is_empty() {
            return Err(KeyError::Empty);
        }
        check_prefix(&text)?;
        Ok(Self(KeyRepr::Text(text)))
    }
}

impl TryFrom<&str> for Key {
    type Error = KeyError;

    fn try_from(text: &str) -> Result<Self, KeyError> {
        Self::try_from(SmolStr::new(text))
    }
}

/// Checks that `text` is a valid key prefix. The empty prefix is valid.
///
/// # Errors
///
/// Fails if `text` is too long or contains a control character.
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

/// Returns the longest leading part of `bytes` that is a valid text prefix.
#[doc(hidden)]
pub fn text_prefix(bytes: &[u8]) -> &str {
    let mut chunks = bytes[..bytes.len().min(KEY_BYTES_MAX)].utf8_chunks();
    let text = chunks.next().map_or("", |chunk| chunk.valid());
    text.split_once(char::is_control).map_or(text, |(before, _)| before)
}

impl Ord for Key {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        self.as_bytes().cmp(other.as_bytes())
    }
}

impl PartialOrd for Key {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Hash for Key {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.as_str().hash(state);
        if let KeyRepr::Binary(binary) = &self.0
            && let Some(bytes) = &binary.bytes
        {
            bytes.hash(state);
        }
    }
}

/// Allows looking up a `Key` in a map or set by `&str`. This is correct only if all keys in the
/// collection are UTF-8, because the text form of any other key is lossy.
impl Borrow<str> for Key {
    fn borrow(&self) -> &str {
        self.as_str()
    }
}

/// Formats the key on one line. A binary key is written with escapes such as `\x00`, `\n` and `\\`.
impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.is_binary() {
            return f.write_str(self.as_str());
        }
        for chunk in self.as_bytes().utf8_chunks() {
            for letter in chunk.valid().chars() {
                if letter.is_control() || letter == '\\' {
                    write!(f, "{}", letter.encode_utf8(&mut [0; 4]).as_bytes().escape_ascii())?;
                } else {
                    f.write_char(letter)?;
                }
            }
            write!(f, "{}", chunk.invalid().escape_ascii())?;
        }
        Ok(())
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            KeyRepr::Text(text) => fmt::Debug::fmt(text, f),
            KeyRepr::Binary(binary) => write!(f, "\"{}\"", binary.as_bytes().escape_ascii()),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn any_bytes() -> impl Strategy<Value = Vec<u8>> {
        prop::collection::vec(prop::sample::select(&b"\0\x1aa\x85\xbf\xc2\xff"[..]), 1..5)
    }

    proptest! {
        #[test]
        fn any_key_keeps_its_bytes_and_their_order(one in any_bytes(), other in any_bytes()) {
            let [key, other_key] = [&one, &other].map(|bytes| Key::from_bytes(bytes).unwrap());
            prop_assert_eq!((key.cmp(&other_key), key == other_key), (one.cmp(&other), one == other));
            let (json, log) = (serde_json::to_vec(&key).unwrap(), postcard::to_stdvec(&key).unwrap());
            prop_assert_eq!(&serde_json::from_slice::<Key>(&json).unwrap(), &key);
            prop_assert_eq!(&postcard::from_bytes::<Key>(&log).unwrap(), &key);
            prop_assert_eq!(key.as_bytes(), one);
        }

        /// Modes, access rules and watches look at the text.
        #[test]
        fn the_text_of_any_key_has_its_prefixes(bytes in any_bytes(), prefix in "[a¿]{0,2}") {
            let key = Key::from_bytes(&bytes).unwrap();
            prop_assert_eq!(key.as_str().starts_with(&prefix), bytes.starts_with(prefix.as_bytes()));
            prop_assert_eq!(Key::try_from(key.as_str()).is_err(), key.is_binary());
        }
    }

    #[test]
    fn a_long_key_is_binary() {
        let is_binary = |length| Key::from_bytes(&vec![b'k'; length]).map(|key| key.is_binary());
        assert_eq!([1_024, 1_025, 16_384].map(is_binary), [Ok(false), Ok(true), Ok(true)]);
        assert_eq!(is_binary(16_385), Err(KeyError::BinaryTooLong(16_385)));
    }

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
