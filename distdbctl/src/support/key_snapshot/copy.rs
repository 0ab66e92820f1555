//! What one pass has read, kept for the next one.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use common::key::Key;
use common::ops::keys::Selection;

/// Keys and their values.
///
/// Invariant: `values` has all keys of `selections`; those in raft mode as of `revision`.
#[derive(Debug, Clone, Default)]
pub(crate) struct KeyCopy {
    /// `None` until a key in raft mode is read.
    pub(crate) revision: Option<u64>,
    pub(crate) selections: BTreeSet<Selection>,
    pub(crate) values: BTreeMap<Key, Vec<u8>>,
}

impl KeyCopy {
    /// Whether it has these keys, by themselves or below a prefix.
    pub(crate) fn covers(&self, selection: &Selection) -> bool {
        let name = name_of(selection);
        let is_above = |it: &Selection| matches!(it, Selection::Prefix(it) if name.starts_with(it));
        self.selections.contains(selection)
            || self.selections.range(Selection::Prefix(String::new())..).any(is_above)
    }

    /// The keys of a selection, and their values.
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
