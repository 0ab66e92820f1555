//! Each node of a [`KeyMap`] has a summary of its subtree. So a range is counted in logarithmic
//! time, and a search for recent changes skips the subtrees that have none.

use std::iter::Sum;
use std::sync::Arc;

use distdb_protocol::key::Key;
use distdb_protocol::ops::queue::QueueKeys;
use xxhash_rust::xxh3::xxh3_64;

use super::{KeyMap, KeyMapNode, KeyMapNodeRows, child, find};

/// Counts, total size and newest revisions of a set of values, such as a subtree.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct KeyMapSubtreeSummary {
    pub(crate) len: usize,
    /// How many of the summarized entries have a binary key, which is one whose bytes are not a
    /// valid text key.
    pub(crate) binary: usize,
    pub(crate) bytes: u64,
    /// An upper bound on the revision at which any value in the subtree was last changed. It lets a
    /// search for recent changes skip the subtree. Removing a value does not lower it.
    pub(crate) modified: u64,
    /// An upper bound on the revision at which any key in the subtree was created. Removing a key
    /// does not lower it.
    pub(crate) created: u64,
    /// The wrapping sum of the hashes of the item ids in the keys of queues. It tells whether two
    /// folders of a queue have the same ids.
    pub(crate) item_ids: u64,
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
    /// Whether the range omits binary keys: those that are not UTF-8, have control characters, or
    /// are too long for a text key.
    pub(crate) is_text_only: bool,
}

impl KeyMapSubtreeSummary {
    pub(crate) const ONE: Self =
        Self { len: 1, binary: 0, bytes: 0, modified: 0, created: 0, item_ids: 0 };

    /// Returns the summary (count, size and revisions) of one map entry. The size includes the key
    /// only if it is a binary key, which can be long. Text keys are too short to matter.
    pub(super) fn of(key: &Key, value: &impl SummarizedMapValue) -> Self {
        let summary = value.summary();
        if !key.is_binary() {
            let item_ids = QueueKeys::id_in(key.as_str()).map_or(0, |id| xxh3_64(id.as_bytes()));
            return Self { item_ids, ..summary };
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
            item_ids: self.item_ids.wrapping_add(other.item_ids),
        }
    }

    pub(super) fn without(self, part: Self) -> Self {
        Self {
            len: self.len - part.len,
            binary: self.binary - part.binary,
            bytes: self.bytes - part.bytes,
            item_ids: self.item_ids.wrapping_sub(part.item_ids),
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
    /// Returns the count, total size and newest revisions of the entries within `bounds`. If
    /// `bounds` excludes binary keys, the count is exact, but the size and the revisions are only
    /// upper bounds.
    pub(crate) fn summary(&self, bounds: KeyBounds<'_>) -> KeyMapSubtreeSummary {
        bounds.narrow(self.root.summary_of(bounds))
    }

    /// Returns the key within `bounds` that has `rank` such keys before it, in logarithmic time.
    pub(crate) fn nth(&self, mut bounds: KeyBounds<'_>, mut rank: usize) -> Option<&Key> {
        let mut node = &*self.root;
        loop {
            let children = match &node.rows {
                KeyMapNodeRows::Branch(rows) => bounds.children(rows),
                KeyMapNodeRows::Leaf(rows) => {
                    let keys = bounds.rows(rows).iter().map(|(key, _)| key);
                    return keys.filter(|key| !(bounds.is_text_only && key.is_binary())).nth(rank);
                }
            };
            let mut found = None;
            for (child, within) in children {
                let len = within.narrow(child.summary_of(within)).len;
                if rank < len {
                    found = Some((child, within));
                    break;
                }
                rank -= len;
            }
            (node, bounds) = found?;
        }
    }

    /// Iterates over the entries within `bounds` whose summary (count, size and revisions) passes
    /// `is_wanted`. A subtree whose summary fails is skipped entirely, so `is_wanted` must accept
    /// every subtree that contains a wanted entry.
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
    /// Takes the binary keys out of the count in `all`, if this range omits them.
    fn narrow(self, all: KeyMapSubtreeSummary) -> KeyMapSubtreeSummary {
        if self.is_text_only {
            KeyMapSubtreeSummary { len: all.len - all.binary, binary: 0, ..all }
        } else {
            all
        }
    }

    fn rows<V>(self, rows: &[(Key, V)]) -> &[(Key, V)] {
        let position = |key| find(rows, key).unwrap_or_else(|at| at);
        let start = self.start.map_or(0, position);
        let end = self.end.map_or(rows.len(), position);
        crate::work_counter::add(end.saturating_sub(start));
        rows.get(start..end).unwrap_or_default()
    }

    /// Returns the children of a B+tree branch that overlap this key range, each with the bounds
    /// that still apply to it. Only the first child needs `start`, and only the last needs `end`.
    fn children<V>(
        self,
        rows: &[(Key, Arc<KeyMapNode<V>>)],
    ) -> impl DoubleEndedIterator<Item = (&KeyMapNode<V>, Self)> {
        let first = self.start.map_or(0, |key| child(rows, key));
        let last = self.end.map_or(rows.len() - 1, |key| child(rows, key));
        (first..=last).map(move |at| {
            crate::work_counter::add(1);
            let start = self.start.filter(|_| at == first);
            let end = self.end.filter(|_| at == last);
            (&*rows[at].1, Self { start, end, ..self })
        })
    }
}
