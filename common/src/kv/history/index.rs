//! A sparse index of history by key. It is not saved, and it affects only the speed of lookups, not
//! their results.

use imbl::OrdMap;

use crate::key::Key;

/// One in this many versions of a key is indexed. Indexing all of them would cost each write two
/// more tree searches.
const VERSIONS_APART: u64 = 8;

/// This many changes of a revision are searched linearly before a binary search takes over. That
/// covers any transaction within etcd's limit of 128 operations.
pub(super) const SEARCHED_MAX: u8 = 128;

/// The indexed changes by key and revision, each with its [`HistoryChangeLocation::run`].
#[derive(Debug, Clone, Default)]
pub(super) struct HistoryKeyIndex(OrdMap<(Key, u64), u32>);

/// Where a change lies among the changes of its revision, and whether it is indexed.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct HistoryChangeLocation {
    /// The number of the change's *run*. A revision's changes consist of runs that are each sorted
    /// by key. A transaction has at most one run for each step; other revisions have only one.
    pub(super) run: u32,
    /// An upper bound on the number of earlier changes in the same revision. It saturates at 255.
    rank: u8,
    is_indexed: bool,
}

impl HistoryKeyIndex {
    pub(super) fn add(&mut self, key: &Key, revision: u64, location: &mut HistoryChangeLocation) {
        location.is_indexed = true;
        self.0.insert((key.clone(), revision), location.run);
    }

    pub(super) fn remove(&mut self, key: &Key, revision: u64, location: HistoryChangeLocation) {
        if location.is_indexed {
            self.0.remove(&(key.clone(), revision));
        }
    }

    /// The first indexed revision of `key` at or after `from`.
    pub(super) fn next(&self, key: &Key, from: u64) -> Option<u64> {
        let ((indexed_key, revision), _) = self.0.range((key.clone(), from)..).next()?;
        (indexed_key == key).then_some(*revision)
    }

    /// The run of the change of `key` at `revision`. It is correct for every change that the linear
    /// search does not reach: these are indexed unless their run is 0.
    pub(super) fn run_of(&self, key: &Key, revision: u64) -> u32 {
        self.0.get(&(key.clone(), revision)).copied().unwrap_or(0)
    }
}

impl HistoryChangeLocation {
    /// The location of the next change of the same revision.
    pub(super) fn next(self, begins_run: bool) -> Self {
        let run = self.run + u32::from(begins_run);
        Self { run, rank: self.rank.saturating_add(1), is_indexed: false }
    }

    /// Whether the change must be indexed, because it is beyond the linear search, and a binary
    /// search needs its run.
    pub(super) fn is_hard_to_find(self) -> bool {
        self.run > 0 && self.rank >= SEARCHED_MAX
    }
}

/// Whether a change from the version `before` to `after` belongs in the sparse index: a creation,
/// every eighth version, or a jump in the version.
pub(super) fn is_sampled(before: Option<u64>, after: Option<u64>) -> bool {
    match (before, after) {
        (_, None) => false,
        (None, Some(_)) => true,
        (Some(before), Some(after)) => after != before + 1 || after.is_multiple_of(VERSIONS_APART),
    }
}
