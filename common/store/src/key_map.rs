//! The ordered map of the stores: a copy-on-write B+tree, whose clones share all unchanged nodes.
//!
//! A node allocates only the memory that its rows need. The nodes of the crate `imbl` have a fixed
//! size, and stay half empty if keys arrive in order, as they do from every snapshot. That would
//! cost 50 more bytes per key.
//!
//! Nodes are not merged, but removed when they are empty (Johnson and Shasha 1993: free-at-empty).

mod summary;

pub(crate) use summary::{KeyBounds, KeyMapSubtreeSummary, SummarizedMapValue};

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use distdb_protocol::key::Key;

/// The number of entries (rows) at which a B+tree node is split. Nodes are copy-on-write, so the
/// first write after the map is cloned copies up to this many entries on each level.
const ROWS_MAX: usize = 32;

/// The `Vec` of entries in a B+tree node grows and shrinks its capacity in steps of this many
/// entries.
const ROWS_STEP: usize = 4;

/// A search for a key within a B+tree node first skips ahead this many entries at a time, and then
/// compares the entries one by one.
const SEARCH_STEP: usize = 4;

/// A map from keys to values, in byte order of the keys. Cloning is O(1).
#[derive(Debug, Clone)]
pub(crate) struct KeyMap<V> {
    root: Arc<KeyMapNode<V>>,
}

#[derive(Debug, Clone)]
struct KeyMapNode<V> {
    /// The count, total size and newest revisions of all values in this B+tree node's subtree.
    summary: KeyMapSubtreeSummary,
    rows: KeyMapNodeRows<V>,
}

/// The entries (rows) of a B+tree node: values in a leaf, children in a branch.
///
/// Invariants:
///
/// - No node is empty, except a root that is a leaf.
/// - Child `i` holds the keys from `rows[i].0` up to `rows[i + 1].0`. The first child also holds
///   all smaller keys.
#[derive(Debug, Clone)]
enum KeyMapNodeRows<V> {
    Leaf(Vec<(Key, V)>),
    Branch(Vec<(Key, Arc<KeyMapNode<V>>)>),
}

impl<V: SummarizedMapValue> KeyMap<V> {
    pub(crate) fn len(&self) -> usize {
        self.root.summary.len
    }

    pub(crate) fn get(&self, key: &Key) -> Option<&V> {
        let (rows, _) = self.leaf(key.as_bytes());
        find(rows, key.as_bytes()).ok().map(|at| &rows[at].1)
    }

    /// Replaces the value of `key` with the result of calling `next` on the old value; a result of
    /// `None` removes the key. Returns the old value.
    pub(crate) fn set(
        &mut self,
        key: &Key,
        next: impl FnOnce(Option<&V>) -> Option<V>,
    ) -> Option<V> {
        let root = Arc::make_mut(&mut self.root);
        let before = root.set(key, next, &mut KeyMapSubtreeSummary::default());
        if let Some(right) = root.split() {
            let left = (key.clone(), Arc::clone(&self.root));
            self.root = Arc::new(KeyMapNode::of(KeyMapNodeRows::Branch(vec![left, right])));
        }
        while let KeyMapNodeRows::Branch(rows) = &self.root.rows
            && let [(_, only)] = rows.as_slice()
        {
            self.root = Arc::clone(only);
        }
        before
    }

    /// Iterates in key order over the entries whose key begins with `prefix` and is at least
    /// `start`.
    pub(crate) fn range<'a>(
        &'a self,
        prefix: &'a str,
        start: Option<&str>,
    ) -> impl Iterator<Item = (&'a Key, &'a V)> + use<'a, V> {
        let from = start.map_or(prefix, |start| start.max(prefix)).as_bytes();
        let (rows, next) = self.leaf(from);
        let first = (&rows[find(rows, from).unwrap_or_else(|at| at)..], next);
        std::iter::successors(Some(first), |(_, next)| next.map(|key| self.leaf(key.as_bytes())))
            .flat_map(|(rows, _)| rows.iter().map(|(key, value)| (key, value)))
            .take_while(move |(key, _)| {
                prefix.is_empty() || key.as_bytes().starts_with(prefix.as_bytes())
            })
    }

    /// Returns the entries of the B+tree leaf that would hold `key`, and the key at which the next
    /// leaf begins, if there is one.
    fn leaf(&self, key: &[u8]) -> (&[(Key, V)], Option<&Key>) {
        let mut node = &*self.root;
        let mut next = None;
        loop {
            match &node.rows {
                KeyMapNodeRows::Leaf(rows) => return (rows, next),
                KeyMapNodeRows::Branch(rows) => {
                    let at = child(rows, key);
                    node = &rows[at].1;
                    next = rows.get(at + 1).map(|(key, _)| key).or(next);
                }
            }
        }
    }
}

impl<V: PartialEq> KeyMap<V> {
    /// Returns the keys whose values differ between the two maps, or that are in only one. Shared
    /// nodes are skipped, so between clones the time is proportional to the number of changes.
    pub(crate) fn differing<'a>(&'a self, other: &'a Self) -> BTreeSet<&'a Key> {
        let mut sides = [vec![&*self.root], vec![&*other.root]];
        while sides.iter().flatten().any(|node| matches!(node.rows, KeyMapNodeRows::Branch(_))) {
            let below = |node: &'a KeyMapNode<V>| match &node.rows {
                KeyMapNodeRows::Leaf(_) => vec![node],
                KeyMapNodeRows::Branch(rows) => rows.iter().map(|(_, child)| &**child).collect(),
            };
            sides = sides.map(|side| side.into_iter().flat_map(below).collect());
            let [ours, theirs]: [BTreeSet<*const KeyMapNode<V>>; 2] = sides
                .each_ref()
                .map(|side| side.iter().map(|node| std::ptr::from_ref(*node)).collect());
            let is_shared = |node| ours.contains(&node) && theirs.contains(&node);
            for side in &mut sides {
                side.retain(|side_node| !is_shared(std::ptr::from_ref(*side_node)));
            }
        }
        let rows = |node: &'a KeyMapNode<V>| match &node.rows {
            KeyMapNodeRows::Leaf(rows) => rows.as_slice(),
            KeyMapNodeRows::Branch(_) => &[],
        };
        let [ours, theirs]: [BTreeMap<&Key, &V>; 2] = sides
            .map(|side| side.into_iter().flat_map(rows).map(|(key, value)| (key, value)).collect());
        let keys = ours.keys().chain(theirs.keys()).copied();
        keys.filter(|key| ours.get(key) != theirs.get(key)).collect()
    }
}

impl<V> Default for KeyMap<V> {
    fn default() -> Self {
        Self {
            root: Arc::new(KeyMapNode {
                summary: KeyMapSubtreeSummary::default(),
                rows: KeyMapNodeRows::Leaf(Vec::new()),
            }),
        }
    }
}

impl<V: SummarizedMapValue + PartialEq> PartialEq for KeyMap<V> {
    fn eq(&self, other: &Self) -> bool {
        self.range("", None).eq(other.range("", None))
    }
}

impl<V: SummarizedMapValue + Eq> Eq for KeyMap<V> {}

impl<V: SummarizedMapValue> KeyMapNode<V> {
    fn of(rows: KeyMapNodeRows<V>) -> Self {
        let summary = match &rows {
            KeyMapNodeRows::Leaf(rows) => {
                rows.iter().map(|(key, value)| KeyMapSubtreeSummary::of(key, value)).sum()
            }
            KeyMapNodeRows::Branch(rows) => rows.iter().map(|(_, child)| child.summary).sum(),
        };
        Self { summary, rows }
    }

    /// Replaces the value of `key` in this subtree with the result of `next`, where `None` removes
    /// the key. Returns the old value. Writes the new value's count, size and revisions to `added`,
    /// so that the ancestor nodes can update their totals.
    fn set(
        &mut self,
        key: &Key,
        next: impl FnOnce(Option<&V>) -> Option<V>,
        added: &mut KeyMapSubtreeSummary,
    ) -> Option<V> {
        let before = match &mut self.rows {
            KeyMapNodeRows::Leaf(rows) => {
                let found = find(rows, key.as_bytes());
                let after = next(found.ok().map(|at| &rows[at].1));
                match (found, after.inspect(|after| *added = KeyMapSubtreeSummary::of(key, after)))
                {
                    (Ok(at), Some(after)) => Some(std::mem::replace(&mut rows[at].1, after)),
                    (Ok(at), None) => Some(remove(rows, at)),
                    (Err(at), after) => {
                        insert(rows, at, (key.clone(), after?));
                        None
                    }
                }
            }
            KeyMapNodeRows::Branch(rows) => {
                let at = child(rows, key.as_bytes());
                let child = Arc::make_mut(&mut rows[at].1);
                let before = child.set(key, next, added);
                if child.summary.len == 0 {
                    remove(rows, at);
                } else if let Some(right) = child.split() {
                    insert(rows, at + 1, right);
                }
                before
            }
        };
        let removed =
            before.as_ref().map(|value| KeyMapSubtreeSummary::of(key, value)).unwrap_or_default();
        self.summary = self.summary.with(*added).without(removed);
        before
    }

    /// Splits this B+tree node in half if it is full. Returns the new right half with its first
    /// key, for the parent to insert.
    fn split(&mut self) -> Option<(Key, Arc<Self>)> {
        fn half<T: Clone, R>(
            rows: &mut Vec<(Key, T)>,
            kind: fn(Vec<(Key, T)>) -> R,
        ) -> Option<(Key, R)> {
            let right = (rows.len() == ROWS_MAX).then(|| rows.split_off(ROWS_MAX / 2))?;
            // Copy the remaining half into a new allocation to free the unused capacity. Shrinking
            // in place might free nothing, because the allocator may keep the whole block.
            *rows = rows.to_vec();
            Some((right[0].0.clone(), kind(right)))
        }
        let (first, right) = match &mut self.rows {
            KeyMapNodeRows::Leaf(rows) => half(rows, KeyMapNodeRows::Leaf),
            KeyMapNodeRows::Branch(rows) => half(rows, KeyMapNodeRows::Branch),
        }?;
        let right = Self::of(right);
        self.summary = self.summary.without(right.summary);
        Some((first, Arc::new(right)))
    }
}

/// Searches the sorted `rows` for `key`, with the same result as `binary_search`. It scans forward
/// instead, which is faster in a small B+tree node: a binary search needs about as many
/// comparisons, and its cache misses can't overlap.
fn find<T>(rows: &[(Key, T)], key: &[u8]) -> Result<usize, usize> {
    let order = |(row_key, _): &(Key, T)| compare(row_key.as_bytes(), key);
    let mut first = 0;
    while rows.get(first + SEARCH_STEP).is_some_and(|row| order(row).is_le()) {
        first += SEARCH_STEP;
    }
    for (at, row) in rows.iter().enumerate().skip(first) {
        match order(row) {
            Ordering::Less => {}
            Ordering::Equal => return Ok(at),
            Ordering::Greater => return Err(at),
        }
    }
    Err(rows.len())
}

fn child<T>(rows: &[(Key, T)], key: &[u8]) -> usize {
    find(&rows[1..], key).map_or_else(|at| at, |at| at + 1)
}

/// Compares two byte strings lexicographically, eight bytes at a time. For strings as short as
/// keys, this is faster than calling `memcmp`.
#[inline]
fn compare(one: &[u8], other: &[u8]) -> Ordering {
    let shared = one.len().min(other.len());
    let Some(last) = shared.checked_sub(8) else { return one.cmp(other) };
    let word = |bytes: &[u8], at: usize| {
        u64::from_be_bytes(*bytes[at..].first_chunk().expect("both have 8 bytes from there"))
    };
    let mut at = 0;
    while at < last && word(one, at) == word(other, at) {
        at += 8;
    }
    // Near the end, step back so that a full eight bytes can be read. Comparing some bytes a second
    // time is harmless, since they were equal.
    let at = at.min(last);
    word(one, at).cmp(&word(other, at)).then(one.len().cmp(&other.len()))
}

fn insert<T>(rows: &mut Vec<T>, at: usize, row: T) {
    if rows.len() == rows.capacity() {
        rows.reserve_exact(ROWS_STEP);
    }
    rows.insert(at, row);
}

fn remove<T>(rows: &mut Vec<(Key, T)>, at: usize) -> T {
    rows.shrink_to(rows.len().next_multiple_of(ROWS_STEP));
    rows.remove(at).1
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    impl SummarizedMapValue for u8 {
        fn summary(&self) -> KeyMapSubtreeSummary {
            KeyMapSubtreeSummary {
                bytes: u64::from(*self),
                modified: u64::from(*self),
                ..KeyMapSubtreeSummary::ONE
            }
        }
    }

    fn key(number: usize) -> Key {
        format!("{number:05}").as_str().try_into().expect("a key")
    }

    proptest! {
        #[test]
        fn keys_are_compared_by_their_bytes(shared in ".{0,20}", one in "[ab\u{ff}]{0,12}", other in "[ab\u{ff}]{0,12}") {
            let (one, other) = (format!("{shared}{one}"), format!("{shared}{other}"));
            prop_assert_eq!(compare(one.as_bytes(), other.as_bytes()), one.cmp(&other));
        }
    }

    proptest! {
        #![proptest_config(crate::test_sampling::cases(48))]

        /// Runs of keys are long enough to make three levels, and to empty whole branches.
        #[test]
        fn it_is_an_ordered_map_and_its_clones_never_change(
            runs in prop::collection::vec((0..3_000_usize, 0..2_000_usize, 1..4_usize, any::<Option<u8>>()), 1..12)
        ) {
            let (mut map, mut model, mut clones) = (KeyMap::default(), BTreeMap::new(), Vec::new());
            for (first, count, step, value) in runs.into_iter().chain([(0, 5_000, 1, None)]) {
                for key in (first..first + count).step_by(step).map(key) {
                    let before = model.remove(&key);
                    prop_assert_eq!(map.get(&key).copied(), before);
                    prop_assert_eq!(map.set(&key, |_| value), before);
                    model.extend(value.map(|value| (key, value)));
                }
                clones.push((map.clone(), model.clone(), key(first)));
            }
            for ((old, was, _), (new, is, _)) in clones.iter().zip(&clones[1..]) {
                let changed = was.keys().chain(is.keys()).filter(|key| was.get(*key) != is.get(*key));
                prop_assert_eq!(new.differing(old), changed.collect::<BTreeSet<_>>());
            }
            for (map, model, start) in clones {
                prop_assert!(map.len() == model.len() && map.range("", None).eq(&model));
                let expected = model.range(start.clone()..).filter(|(key, _)| key.as_str().starts_with("01"));
                prop_assert!(map.range("01", Some(start.as_str())).eq(expected));
                let (from, end) = (Some(start.as_bytes()), Some(b"025".as_slice()));
                let bounds = KeyBounds { start: from, end, is_text_only: true };
                let within = || model.range(start.clone()..).filter(|(key, _)| key.as_str() < "025");
                prop_assert!(map.walk_where(bounds, true, |_| true).eq(within().rev()));
                for rank in [0, 1, 700, within().count()] {
                    prop_assert_eq!(map.nth(bounds, rank), within().nth(rank).map(|row| row.0));
                }
                let newer = map.walk_where(bounds, false, |summary| summary.modified > 99);
                prop_assert!(newer.eq(within().filter(|(_, value)| **value > 99)));
                let (ours, sum) = (map.summary(bounds), within().map(|row| u64::from(*row.1)).sum());
                prop_assert_eq!((ours.len, ours.bytes), (within().count(), sum));
            }
        }
    }
}
