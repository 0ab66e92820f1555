//! The keys that a snapshot has read, kept so that the next snapshot can reuse them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use distdb_protocol::key::Key;
use distdb_protocol::ops::keys::Selection;

/// A local copy of some keys and their values.
///
/// Invariant: `values` has all keys that `selections` match. Those in raft mode are as of
/// `revision`.
#[derive(Debug, Clone, Default)]
pub(crate) struct KeyCopy {
    /// The revision of the keys in raft mode; `None` until one is read.
    pub(crate) revision: Option<u64>,
    pub(crate) selections: BTreeSet<Selection>,
    pub(crate) values: BTreeMap<Key, Vec<u8>>,
    /// Whether a prefix was read from a daemon of 0.8.0, which does not say what it leaves out.
    pub(crate) is_unreported: bool,
}

impl KeyCopy {
    /// Whether this cache has all keys of `selection`. That holds if the same key or prefix was
    /// read, or a prefix that contains it.
    pub(crate) fn covers(&self, selection: &Selection) -> bool {
        let name = name_of(selection);
        let is_above = |other: &Selection| {
            let Selection::Prefix(prefix) = other else { return false };
            name.starts_with(prefix)
        };
        self.selections.contains(selection)
            || self.selections.range(Selection::Prefix(String::new())..).any(is_above)
    }

    /// Iterates over the copied keys that `selection` matches, with their values.
    pub(super) fn select<'a>(
        &'a self,
        selection: &'a Selection,
    ) -> impl Iterator<Item = (Key, Vec<u8>)> {
        let onwards = (Bound::Included(name_of(selection)), Bound::Unbounded);
        let onwards = self.values.range::<str, _>(onwards);
        let selected = onwards.take_while(|(key, _)| selection.contains(key));
        selected.map(|(key, value)| (key.clone(), value.clone()))
    }
}

fn name_of(selection: &Selection) -> &str {
    match selection {
        Selection::Key(key) => key.as_str(),
        Selection::Prefix(prefix) => prefix,
    }
}
