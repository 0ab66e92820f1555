//! Ranges of keys.

use serde::{Deserialize, Serialize};

use crate::key::{Base64Key, Key, check_prefix, text_prefix};
use crate::modes::{Mode, ModeTable, end_of};
use crate::ops::codec::{JsonField, JsonFieldReader, JsonObjectWriter, key_failure};
use crate::ops::failure::Failure;
use crate::ops::keys::{Selection, one_of};

/// One key, or a range of keys in the order of their bytes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Span {
    Key(Key),
    /// The keys from `start` (inclusive) to `end` (exclusive). The bounds may be any text, even if
    /// it is not a valid key. Reads, conditions and watches see only the text keys in this range. A
    /// deletion also removes the binary (non-text) keys in it.
    Range {
        start: String,
        /// `None` if the range has no end.
        end: Option<String>,
    },
    /// A range whose bounds are arbitrary bytes. It includes [binary keys](crate::key) as well as
    /// text keys.
    Bytes {
        start: Vec<u8>,
        end: Option<Vec<u8>>,
    },
}

impl Span {
    /// Creates the range of all keys that begin with `prefix`.
    pub fn prefix(prefix: &str) -> Self {
        Self::Range { start: prefix.to_owned(), end: end_of(prefix) }
    }

    /// Creates the range of the keys with `prefix` that are at least `start` and below `end`.
    pub fn bounded(prefix: &str, start: Option<&str>, end: Option<&str>) -> Self {
        let end = end.map(str::to_owned).into_iter().chain(end_of(prefix)).min();
        Self::Range { start: start.unwrap_or_default().max(prefix).to_owned(), end }
    }

    /// Creates the range of the keys with `prefix` that are at least `start` and below `end`.
    /// Unlike the text version, [`Self::bounded`], the range includes binary (non-text) keys.
    pub fn bytes(prefix: &[u8], start: Option<&[u8]>, end: Option<&[u8]>) -> Self {
        let end = end.map(<[u8]>::to_vec).into_iter().chain(end_of_bytes(prefix)).min();
        Self::Bytes { start: start.unwrap_or_default().max(prefix).to_vec(), end }
    }

    /// Widens a text range so that it also covers binary (non-UTF-8) keys: turns `Span::Range` into
    /// `Span::Bytes`. Returns any other variant unchanged.
    #[doc(hidden)]
    pub fn with_binary(&self) -> Self {
        let Self::Range { start, end } = self else { return self.clone() };
        // If all text keys in the range share a prefix, the binary keys must have it too. The
        // bounds alone don't ensure that. For example, the range for the prefix `7f` (in hex) ends
        // at the next character, `c2 80`. The binary key `80` is within these bounds, but lacks the
        // prefix.
        let prefix = if *end == end_of(start) { start } else { self.shared_prefix() };
        Self::bytes(prefix.as_bytes(), Some(start.as_bytes()), end.as_deref().map(str::as_bytes))
    }

    /// Returns the key if the span is a single key, and `None` for a range.
    pub fn key(&self) -> Option<&Key> {
        self.bounds().err()
    }

    /// Returns the start and end of a range as `Ok`, or the key of a single-key span as `Err`.
    #[doc(hidden)]
    #[inline]
    pub fn bounds(&self) -> Result<(&[u8], Option<&[u8]>), &Key> {
        match self {
            Self::Key(key) => Err(key),
            Self::Range { start, end } => Ok((start.as_bytes(), end.as_deref().map(str::as_bytes))),
            Self::Bytes { start, end } => Ok((start, end.as_deref())),
        }
    }

    /// Returns whether the span is a range with text bounds. Such a range skips binary (non-text)
    /// keys, even if they sort between its bounds.
    #[doc(hidden)]
    pub fn is_text_only(&self) -> bool {
        matches!(self, Self::Range { .. })
    }

    /// Returns whether the text key `key` lies in the span.
    pub fn contains(&self, key: &str) -> bool {
        self.encloses(key.as_bytes())
    }

    /// Returns whether `key`, which may be binary, lies in the span.
    pub fn has(&self, key: &Key) -> bool {
        self.encloses(key.as_bytes()) && !(key.is_binary() && self.is_text_only())
    }

    /// Returns whether every key in the span, stored or not, is in raft mode.
    #[doc(hidden)]
    pub fn is_all_raft(&self, modes: &ModeTable) -> bool {
        let (start, end) = match self.bounds() {
            Ok(bounds) => bounds,
            Err(key) => return modes.mode_of(key.as_str()) == Mode::Raft,
        };
        let first = Some(text_prefix(start).to_owned());
        std::iter::successors(first, |key| modes.end_of_row(key))
            .take_while(|key| end.is_none_or(|end| key.as_bytes() < end))
            .all(|key| modes.mode_of(&key) == Mode::Raft)
    }

    /// Returns whether some key could lie in both spans.
    pub fn overlaps(&self, other: &Self) -> bool {
        let first = self.start().max(other.start());
        self.encloses(first) && other.encloses(first)
    }

    /// Returns whether `parts`, which are ranges in ascending order, leave no gap in this range.
    #[doc(hidden)]
    pub fn is_filled_by(&self, parts: &[Self]) -> bool {
        let mut reached = self.start();
        for (start, end) in parts.iter().filter_map(|part| part.bounds().ok()) {
            match end {
                _ if start > reached => break,
                Some(end) => reached = reached.max(end),
                None => return true,
            }
        }
        !self.encloses(reached)
    }

    /// Returns the smallest selection that covers this span: its single key, or the longest prefix
    /// that all keys of the range share. Access rules are checked against that key or prefix.
    pub fn cover(&self) -> Selection {
        let prefix = || Selection::Prefix(self.shared_prefix().to_owned());
        self.key().cloned().map_or_else(prefix, Selection::Key)
    }

    fn shared_prefix(&self) -> &str {
        let Ok((start, Some(end))) = self.bounds() else { return "" };
        let after = |prefix: &str| {
            if self.is_text_only() {
                end_of(prefix).map(String::into_bytes)
            } else {
                end_of_bytes(prefix.as_bytes())
            }
        };
        let covers = |prefix: &&str| {
            end.starts_with(prefix.as_bytes())
                || after(prefix).is_none_or(|prefix_end| *end <= *prefix_end)
        };
        let text = text_prefix(start);
        let prefixes = text.char_indices().map(|(at, letter)| &text[..at + letter.len_utf8()]);
        prefixes.take_while(covers).last().unwrap_or_default()
    }

    fn encloses(&self, bytes: &[u8]) -> bool {
        match self.bounds() {
            Ok((start, end)) => start <= bytes && end.is_none_or(|end| bytes < end),
            Err(key) => key.as_bytes() == bytes,
        }
    }

    fn start(&self) -> &[u8] {
        self.bounds().map_or_else(Key::as_bytes, |(start, _)| start)
    }
}

/// Returns the smallest byte string that sorts after all that begin with `prefix`, if there is one.
fn end_of_bytes(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|byte| *byte < u8::MAX)?;
    Some([&prefix[..last], &[prefix[last] + 1]].concat())
}

impl From<Key> for Span {
    fn from(key: Key) -> Self {
        Self::Key(key)
    }
}

impl From<Selection> for Span {
    fn from(selection: Selection) -> Self {
        match selection {
            Selection::Key(key) => Self::Key(key),
            Selection::Prefix(prefix) => Self::prefix(&prefix),
        }
    }
}

/// - `key` (string): One key. Required unless a range is given.
/// - `prefix` (string): The keys that begin with it.
/// - `start` (string): The inclusive lower bound.
/// - `end` (string): The exclusive upper bound.
impl JsonField for Span {
    fn take(from: &mut JsonFieldReader<'_>, _: &str) -> Result<Option<Self>, Failure> {
        let key: Option<Key> = from.take("key")?;
        let prefix: Option<KeyRangeBound> = from.take("prefix")?;
        let start: Option<KeyRangeBound> = from.take("start")?;
        let end: Option<KeyRangeBound> = from.take("end")?;
        let given = [("prefix", &prefix), ("start", &start), ("end", &end)];
        let is_binary =
            given.iter().any(|(_, bound)| matches!(bound, Some(KeyRangeBound::Bytes(_))));
        match (key, given.into_iter().find(|(_, bound)| bound.is_some())) {
            (Some(key), None) => Ok(Some(Self::Key(key))),
            (Some(_), Some((other, _))) => Err(one_of("key", other)),
            (None, None) => Err(from.missing("key`, `prefix`, `start` or `end")),
            (None, Some(_)) if is_binary => {
                let [prefix, start, end] =
                    given.map(|(_, bound)| bound.as_ref().map(KeyRangeBound::bytes));
                Ok(Some(Self::bytes(prefix.unwrap_or_default(), start, end)))
            }
            (None, Some(_)) => {
                let [prefix, start, end] =
                    given.map(|(_, bound)| bound.as_ref().and_then(KeyRangeBound::text));
                let prefix = prefix.unwrap_or_default();
                check_prefix(prefix).map_err(|error| {
                    key_failure(from.invalid("prefix", &error.to_string()), error)
                })?;
                Ok(Some(Self::bounded(prefix, start, end)))
            }
        }
    }

    fn put(&self, _: &str, to: &mut JsonObjectWriter) {
        match self {
            Self::Key(key) => key.put("key", to),
            Self::Range { start, end } => {
                start.put("start", to);
                end.put("end", to);
            }
            Self::Bytes { start, end } => {
                KeyRangeBound::Bytes(start.clone()).put("start", to);
                end.clone().map(KeyRangeBound::Bytes).put("end", to);
            }
        }
    }
}

/// A `prefix`, `start` or `end` field of a request, given as text or as bytes.
enum KeyRangeBound {
    Text(String),
    Bytes(Vec<u8>),
}

impl KeyRangeBound {
    fn text(&self) -> Option<&str> {
        if let Self::Text(text) = self { Some(text) } else { None }
    }

    fn bytes(&self) -> &[u8] {
        match self {
            Self::Text(text) => text.as_bytes(),
            Self::Bytes(bytes) => bytes,
        }
    }
}

impl JsonField for KeyRangeBound {
    fn take(from: &mut JsonFieldReader<'_>, name: &str) -> Result<Option<Self>, Failure> {
        Ok(match from.read_encoded(name)? {
            Some(bytes) => Some(Self::Bytes(bytes)),
            None => from.take(name)?.map(Self::Text),
        })
    }

    fn put(&self, name: &str, to: &mut JsonObjectWriter) {
        match self {
            Self::Text(text) => text.put(name, to),
            Self::Bytes(bytes) => to.json(name, "", &Base64Key::of(bytes)),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const TEXT: &str = "[\0ab\u{10ffff}]{0,3}";

    proptest! {
        /// If the cover missed a key, so would access rules and watches.
        #[test]
        fn the_cover_has_every_key_of_the_range(start in TEXT, end in TEXT, key in TEXT) {
            let span = Span::Range { start, end: Some(end) };
            let Selection::Prefix(prefix) = span.cover() else { panic!("a range has a prefix") };
            prop_assert!(check_prefix(&prefix).is_ok());
            prop_assert!(!span.contains(&key) || key.starts_with(&prefix));
        }

        #[test]
        fn a_prefix_has_the_keys_that_begin_with_it(prefix in TEXT, key in TEXT) {
            prop_assert_eq!(Span::prefix(&prefix).contains(&key), key.starts_with(&prefix));
        }
    }

    /// After `¿` and after the last character come bytes that are no UTF-8.
    #[test]
    fn no_binary_key_escapes_a_prefix_or_a_cover() {
        let texts = ["", "a", "a\0", "a¿", "a¿z", "aÀ", "a\u{10ffff}", "b", "\u{10ffff}"];
        let tails: [&[u8]; 4] = [b"\0", b"\xc2\xc0", b"\xc3", b"\xff"];
        let keys = texts.map(|text| tails.map(|tail| [text.as_bytes(), tail].concat())).concat();
        for key in keys.iter().map(|bytes| Key::from_bytes(bytes).expect("a key")) {
            for start in texts {
                let has_it = key.as_bytes().starts_with(start.as_bytes());
                assert_eq!(Span::prefix(start).with_binary().has(&key), has_it, "{start} {key}");
                for end in texts {
                    let text = Span::bounded("", Some(start), Some(end));
                    let bytes = Span::bytes(b"", Some(start.as_bytes()), Some(end.as_bytes()));
                    assert!(!text.has(&key));
                    assert!(!text.with_binary().has(&key) || text.cover().contains(&key));
                    assert!(!bytes.has(&key) || bytes.cover().contains(&key));
                }
            }
        }
    }

    #[test]
    fn a_page_of_a_prefix_is_covered_by_that_prefix() {
        for start in [None, Some("app/k\0")] {
            let cover = Span::bounded("app/", start, None).cover();
            assert_eq!(cover, Selection::Prefix("app/".to_owned()));
        }
    }
}
