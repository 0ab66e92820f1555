//! A sparse index of history by key. It is not saved, and it affects only the speed of lookups, not
//! their results.

use distdb_protocol::key::Key;
use imbl::OrdMap;

/// The index that finds a key's past changes lists only about every eighth version of the key. A
/// lookup reaches the other versions through each change's link to the previous one. Indexing every
/// version would cost each write two more tree searches.
const VERSIONS_APART: u64 = 8;

/// How many changes of one revision a lookup by key scans one by one, before it tries a binary
/// search.
///
/// The scan finds these first changes in any key order, so they need no index entry to be found.
/// The number matches etcd's limit of 128 operations in a transaction.
pub(super) const SEARCHED_MAX: u8 = 128;

/// A sparse index of the change history, for finding the revisions at which a key changed.
///
/// It maps `(key, revision)` to the number of a *run*: a stretch of that revision's changes whose
/// keys ascend. Knowing the run lets a lookup find the change by binary search.
#[derive(Debug, Clone, Default)]
pub(super) struct HistoryKeyIndex(OrdMap<(Key, u64), u32>);

/// The position of one change among the changes that share its revision. It is stored with each
/// change in the history, so that a lookup by key need not scan a large revision.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct HistoryChangeLocation {
    /// Which key-sorted batch (*run*) of its revision holds this change, counting from 0. For
    /// example, a revision that changes the keys `a, c, b, d` has run 0 (`a, c`) and run 1
    /// (`b, d`). Only a transaction can have several runs, at most one for each of its steps.
    pub(super) run: u32,
    /// How many changes of the same revision came before this one when it was recorded, capped
    /// at 255. The count is not lowered if one of those changes is removed later.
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

    /// Returns the number of the run that holds the change of `key` at `revision`. A *run* is a
    /// stretch of a revision's changes whose keys ascend, so it can be binary-searched.
    ///
    /// Returns 0 for a change that is not indexed. Such a change is either in run 0, or among the
    /// revision's first [`SEARCHED_MAX`] changes, which the caller scans first.
    pub(super) fn run_of(&self, key: &Key, revision: u64) -> u32 {
        self.0.get(&(key.clone(), revision)).copied().unwrap_or(0)
    }
}

impl HistoryChangeLocation {
    /// Returns the location of the next change in the same revision. Set `begins_run` if the next
    /// change's key sorts before this change's key.
    pub(super) fn next(self, begins_run: bool) -> Self {
        let run = self.run + u32::from(begins_run);
        Self { run, rank: self.rank.saturating_add(1), is_indexed: false }
    }

    /// Whether a lookup by key would miss this change unless it is indexed.
    ///
    /// Without the index, a lookup searches only the revision's first [`SEARCHED_MAX`] changes, and
    /// its first stretch of ascending keys (`run == 0`).
    pub(super) fn is_hard_to_find(self) -> bool {
        self.run > 0 && self.rank >= SEARCHED_MAX
    }
}

/// Whether a change of a key is one of the samples that the history's sparse index lists. `before`
/// and `after` are the key's version numbers, or `None` if the key does not exist.
///
/// The samples are creations, every eighth version, and any change that does not raise the version
/// by exactly one. Deletions are never sampled.
pub(super) fn is_sampled(before: Option<u64>, after: Option<u64>) -> bool {
    match (before, after) {
        (_, None) => false,
        (None, Some(_)) => true,
        (Some(before), Some(after)) => after != before + 1 || after.is_multiple_of(VERSIONS_APART),
    }
}
