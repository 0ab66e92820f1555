//! A sparse index of history by key. It is not saved, and it affects only the speed of lookups, not
//! their results.

use imbl::OrdMap;

use crate::key::Key;

/// History's index by key includes one in this many versions of each key. Indexing every version
/// would cost each write two more tree searches.
const VERSIONS_APART: u64 = 8;

/// To find a key's change within one revision, history scans this many changes before it switches
/// to a binary search. The scan covers any transaction within etcd's limit of 128 operations.
pub(super) const SEARCHED_MAX: u8 = 128;

/// A sparse index for finding a key's changes in history. It maps a key and a revision to the
/// number of the key-sorted sequence that holds the change ([`HistoryChangeLocation::run`]).
#[derive(Debug, Clone, Default)]
pub(super) struct HistoryKeyIndex(OrdMap<(Key, u64), u32>);

/// Where a key's change lies among all changes of the same revision, and whether it is in history's
/// index by key.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct HistoryChangeLocation {
    /// The number of the *run* that holds this change. A run is a sequence of changes, within one
    /// revision, that is sorted by key. A transaction produces at most one run for each of its
    /// steps; any other revision has a single run.
    pub(super) run: u32,
    /// An upper bound on how many changes of the same revision precede this change in history. It
    /// saturates at 255.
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

    /// Returns the first revision, at or after `from`, for which this index lists a change of
    /// `key`.
    pub(super) fn next(&self, key: &Key, from: u64) -> Option<u64> {
        let ((indexed_key, revision), _) = self.0.range((key.clone(), from)..).next()?;
        (indexed_key == key).then_some(*revision)
    }

    /// Returns the number of the run (a key-sorted sequence of changes within `revision`) that
    /// holds the change of `key`, or 0 if that change is not indexed.
    ///
    /// The result may be wrong for the first [`SEARCHED_MAX`] changes of a revision, which are
    /// found by a linear search instead. Every later change is indexed unless its run is 0.
    pub(super) fn run_of(&self, key: &Key, revision: u64) -> u32 {
        self.0.get(&(key.clone(), revision)).copied().unwrap_or(0)
    }
}

impl HistoryChangeLocation {
    /// Returns the location of the change that follows this one in the same revision. `begins_run`
    /// says that the following change breaks the key order, and so starts a new sorted sequence.
    pub(super) fn next(self, begins_run: bool) -> Self {
        let run = self.run + u32::from(begins_run);
        Self { run, rank: self.rank.saturating_add(1), is_indexed: false }
    }

    /// Whether a lookup by key needs the index to find this change. A lookup scans only the first
    /// [`SEARCHED_MAX`] changes of a revision. Beyond those it uses a binary search, which must
    /// know the key-sorted sequence (`run`) to search, and assumes run 0 if the index names none.
    pub(super) fn is_hard_to_find(self) -> bool {
        self.run > 0 && self.rank >= SEARCHED_MAX
    }
}

/// Whether history's sparse index should list a change that takes a key from version `before` to
/// version `after` (`None` if the key is absent). This is true for a creation, for every eighth
/// version, and if the version does not rise by exactly one. It is false for a deletion.
pub(super) fn is_sampled(before: Option<u64>, after: Option<u64>) -> bool {
    match (before, after) {
        (_, None) => false,
        (None, Some(_)) => true,
        (Some(before), Some(after)) => after != before + 1 || after.is_multiple_of(VERSIONS_APART),
    }
}
