//! Each node of a [`KeyMap`] has a summary of its subtree. So a range is counted in logarithmic
//! time, and a search for recent changes skips the subtrees that have none.

use std::iter::Sum;
use std::sync::Arc;

use super::{KeyMap, KeyMapNode, KeyMapNodeRows, child, find};
use crate::key::Key;

/// Counts, total size and newest revisions of a set of values, such as a subtree.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct KeyMapSubtreeSummary {
    pub(crate) len: usize,
    /// How many of the values have a binary key.
    pub(crate) binary: usize,
    pub(crate) bytes: u64,
    /// An upper bound on the revisions at which the values were last changed. A removal does not
    /// lower it.
    pub(crate) modified: u64,
    /// An upper bound on the revisions at which the values were created. A removal does not lower
    /// it.
    pub(crate) created: u64,
}

/// A value that can be stored in a [`KeyMap`], and contributes to the summaries of its nodes.
pub(crate) trait SummarizedMapValue: Clone {
    /// Returns the summary of this one value. The default only counts it.
    fn summary(&self) -> KeyMapSubtreeSummary {
        KeyMapSubtreeSummary::ONE
    }
}

/// A range of keys from `start` up to, but not including, `end`. `None` leaves that side unbounded.
#[derive(Debug, Clone, Copy)]
pub(crate) struct KeyBounds<'a> {
    pub(crate) start: Option<&'a [u8]>,
    pub(crate) end: Option<&'a [u8]>,
    /// Whether binary keys are left out.
    pub(crate) is_text_only: bool,
}

impl KeyMapSubtreeSummary {
    pub(crate) const ONE: Self = Self { len: 1, binary: 0, bytes: 0, modified: 0, created: 0 };

    /// Returns the summary of one row. Only a binary key adds to `bytes`, because only such a key
    /// can be long enough to matter.
    pub(super) fn of(key: &Key, value: &impl SummarizedMapValue) -> Self {
        let summary = value.summary();
        if !key.is_binary() {
            return summary;
        }
        Self { binary: 1, bytes: summary.bytes + key.as_bytes().len() as u64, ..summary }
    }

    pub(super) fn with(self, other: Self) -> Self {
        Self {
            len: self.len + other.len,
            binary: self.binary + other.binary,
            bytes: self.bytes + other.bytes,
            modified: self.modified.max(other.modified),
            created: self.created.max(other.created),
        }
    }

    pub(super) fn without(self, part: Self) -> Self {
        Self {
            len: self.len - part.len,
            binary: self.binary - part.binary,
            bytes: self.bytes - part.bytes,
            ..self
        }
    }
}

impl Sum for KeyMapSubtreeSummary {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(Self::default(), Self::with)
    }
}

impl<V: SummarizedMapValue> KeyMap<V> {
    /// Returns the summary of the rows within `bounds`. If these exclude binary keys, `len` is
    /// exact, but `bytes` and the revisions are only upper bounds.
    pub(crate) fn summary(&self, bounds: KeyBounds<'_>) -> KeyMapSubtreeSummary {
        let all = self.root.summary_of(bounds);
        if bounds.is_text_only {
            KeyMapSubtreeSummary { len: all.len - all.binary, binary: 0, ..all }
        } else {
            all
        }
    }

    /// The rows within the bounds, in either direction.
    pub(crate) fn walk<'a>(
        &'a self,
        bounds: KeyBounds<'a>,
        descending: bool,
    ) -> impl Iterator<Item = (&'a Key, &'a V)> {
        self.walk_where(bounds, descending, |_| true)
    }

    /// Like [`Self::walk`], but skips the rows and subtrees whose summary fails `is_wanted`. If a
    /// row passes `is_wanted`, every node above it must pass too.
    pub(crate) fn walk_where<'a>(
        &'a self,
        bounds: KeyBounds<'a>,
        descending: bool,
        is_wanted: impl Fn(KeyMapSubtreeSummary) -> bool + Copy + 'a,
    ) -> impl Iterator<Item = (&'a Key, &'a V)> {
        let is_wanted = move |summary: KeyMapSubtreeSummary| {
            is_wanted(summary) && !(bounds.is_text_only && summary.binary == summary.len)
        };
        let mut stack = vec![(&*self.root, bounds)];
        let leaves = std::iter::from_fn(move || {
            loop {
                let (node, bounds) = stack.pop()?;
                match &node.rows {
                    _ if !is_wanted(node.summary) => {}
                    KeyMapNodeRows::Leaf(rows) => return Some(bounds.rows(rows).iter()),
                    KeyMapNodeRows::Branch(rows) if descending => {
                        stack.extend(bounds.children(rows));
                    }
                    KeyMapNodeRows::Branch(rows) => stack.extend(bounds.children(rows).rev()),
                }
            }
        });
        let rows = leaves.flat_map(move |mut rows| {
            std::iter::from_fn(move || if descending { rows.next_back() } else { rows.next() })
        });
        rows.filter(move |(key, value)| is_wanted(KeyMapSubtreeSummary::of(key, value)))
            .map(|(key, value)| (key, value))
    }
}

impl<V: SummarizedMapValue> KeyMapNode<V> {
    fn summary_of(&self, bounds: KeyBounds<'_>) -> KeyMapSubtreeSummary {
        match &self.rows {
            _ if bounds.start.or(bounds.end).is_none() => self.summary,
            KeyMapNodeRows::Leaf(rows) => bounds
                .rows(rows)
                .iter()
                .map(|(key, value)| KeyMapSubtreeSummary::of(key, value))
                .sum(),
            KeyMapNodeRows::Branch(rows) => {
                bounds.children(rows).map(|(node, within)| node.summary_of(within)).sum()
            }
        }
    }
}

impl KeyBounds<'_> {
    fn rows<V>(self, rows: &[(Key, V)]) -> &[(Key, V)] {
        let position = |key| find(rows, key).unwrap_or_else(|at| at);
        let start = self.start.map_or(0, position);
        let end = self.end.map_or(rows.len(), position);
        #[cfg(test)]
        crate::work_counter::add(end.saturating_sub(start));
        rows.get(start..end).unwrap_or_default()
    }

    /// Returns the children that may have keys within these bounds, each with only the bounds that
    /// fall inside it.
    fn children<V>(
        self,
        rows: &[(Key, Arc<KeyMapNode<V>>)],
    ) -> impl DoubleEndedIterator<Item = (&KeyMapNode<V>, Self)> {
        let first = self.start.map_or(0, |key| child(rows, key));
        let last = self.end.map_or(rows.len() - 1, |key| child(rows, key));
        (first..=last).map(move |at| {
            #[cfg(test)]
            crate::work_counter::add(1);
            let start = self.start.filter(|_| at == first);
            let end = self.end.filter(|_| at == last);
            (&*rows[at].1, Self { start, end, ..self })
        })
    }
}
