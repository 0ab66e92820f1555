//! Ranges of keys.

use serde::{Deserialize, Serialize};

use crate::key::{Key, check_prefix};
use crate::modes::end_of;
use crate::ops::failure::Failure;
use crate::ops::keys::{Selection, one_of};
use crate::ops::members::{Member, Members, Object, key_failure};
use crate::sizes::KEY_BYTES_MAX;

/// One key, or a range of keys in the order of their bytes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Span {
    Key(Key),
    /// The keys from `start` up to, and without, `end`. The bounds are any texts, not only keys.
    Range {
        start: String,
        /// `None` if the range has no end.
        end: Option<String>,
    },
}

impl Span {
    /// All keys that begin with `prefix`.
    pub fn prefix(prefix: &str) -> Self {
        Self::Range { start: prefix.to_owned(), end: end_of(prefix) }
    }

    /// Those keys with `prefix` that are at least `start` and below `end`.
    pub fn bounded(prefix: &str, start: Option<&str>, end: Option<&str>) -> Self {
        let end = end.map(str::to_owned).into_iter().chain(end_of(prefix)).min();
        Self::Range { start: start.unwrap_or_default().max(prefix).to_owned(), end }
    }

    /// The key, if it is only one.
    pub fn key(&self) -> Option<&Key> {
        match self {
            Self::Key(key) => Some(key),
            Self::Range { .. } => None,
        }
    }

    /// Whether `key` belongs to it.
    pub fn contains(&self, key: &str) -> bool {
        match self {
            Self::Key(one) => one.as_str() == key,
            Self::Range { start, end } => {
                start.as_str() <= key && end.as_deref().is_none_or(|end| key < end)
            }
        }
    }

    /// Whether a key may belong to both.
    pub fn overlaps(&self, other: &Self) -> bool {
        let first = self.start().max(other.start());
        self.contains(first) && other.contains(first)
    }

    /// The key, or the longest prefix that all keys of the range have. Access rules go by that.
    pub fn cover(&self) -> Selection {
        let (start, end) = match self {
            Self::Key(key) => return Selection::Key(key.clone()),
            Self::Range { end: None, .. } => return Selection::Prefix(String::new()),
            Self::Range { start, end: Some(end) } => (start, end),
        };
        let mut length = 0;
        for (at, letter) in start.char_indices() {
            let longer = &start[..at + letter.len_utf8()];
            let covers = end.starts_with(longer) || end_of(longer).is_none_or(|it| *end <= it);
            if !covers || letter.is_control() || longer.len() > KEY_BYTES_MAX {
                break;
            }
            length = longer.len();
        }
        Selection::Prefix(start[..length].to_owned())
    }

    fn start(&self) -> &str {
        match self {
            Self::Key(key) => key.as_str(),
            Self::Range { start, .. } => start,
        }
    }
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
impl Member for Span {
    fn take(from: &mut Members<'_>, _: &str) -> Result<Option<Self>, Failure> {
        let key: Option<Key> = from.take("key")?;
        let prefix: Option<String> = from.take("prefix")?;
        let start: Option<String> = from.take("start")?;
        let end: Option<String> = from.take("end")?;
        let given = [("prefix", &prefix), ("start", &start), ("end", &end)];
        match (key, given.into_iter().find(|(_, it)| it.is_some())) {
            (Some(key), None) => Ok(Some(Self::Key(key))),
            (Some(_), Some((other, _))) => Err(one_of("key", other)),
            (None, None) => Err(from.missing("key`, `prefix`, `start` or `end")),
            (None, Some(_)) => {
                let prefix = prefix.as_deref().unwrap_or_default();
                check_prefix(prefix).map_err(|error| {
                    key_failure(from.wrong("prefix", &error.to_string()), error)
                })?;
                Ok(Some(Self::bounded(prefix, start.as_deref(), end.as_deref())))
            }
        }
    }

    fn put(&self, _: &str, to: &mut Object) {
        match self {
            Self::Key(key) => key.put("key", to),
            Self::Range { start, end } => {
                start.put("start", to);
                end.put("end", to);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const TEXT: &str = "[\0ab\u{10ffff}]{0,3}";

    proptest! {
        /// Otherwise an access rule or a watch would miss a key.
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

    #[test]
    fn a_page_of_a_prefix_is_covered_by_that_prefix() {
        for start in [None, Some("app/k\0")] {
            let cover = Span::bounded("app/", start, None).cover();
            assert_eq!(cover, Selection::Prefix("app/".to_owned()));
        }
    }
}
