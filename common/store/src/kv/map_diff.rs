//! The difference between two versions of a map.

use imbl::OrdMap;
use imbl::ordmap::DiffItem;

/// Returns each key whose value differs between the maps, with its old and its new value. Subtrees
/// that the maps share are skipped, so the time depends on the number of changes.
pub(super) fn difference<'a, K: Ord, V: PartialEq>(
    old: &'a OrdMap<K, V>,
    new: &'a OrdMap<K, V>,
) -> impl Iterator<Item = (&'a K, Option<&'a V>, Option<&'a V>)> {
    old.diff(new).map(|item| match item {
        DiffItem::Add(key, new) => (key, None, Some(new)),
        DiffItem::Update { old: (key, old), new: (_, new) } => (key, Some(old), Some(new)),
        DiffItem::Remove(key, old) => (key, Some(old), None),
    })
}
