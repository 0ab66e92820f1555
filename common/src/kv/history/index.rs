//! A sparse index of history by key. It is not saved, and it affects only the speed of lookups, not
//! their results.

use imbl::OrdMap;

use crate::key::Key;

/// The index that finds a key's past changes lists only about every eighth version of the key. A
/// lookup reaches the other versions through each change's link to the previous one. Indexing every
/// version would cost each write two more tree searches.
const VERSIONS_APART: u64 = 8;

/// How many of a revision's changes are searched linearly when looking for one key's change. The
/// rest of a larger revision is binary-searched. The number matches etcd's limit of 128 operations
/// in a transaction.
pub(super) const SEARCHED_MAX: u8 = 128;

/// A sparse index of the change history, for finding the revisions at which a key changed.
///
/// The map's key is `(key, revision)`. A large revision may consist of several batches of changes,
/// each sorted by key. The map's value says which batch holds the change
/// ([`HistoryChangeLocation::run`]).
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
    /// How many changes of the same revision come before this one, capped at 255. It may be an
    /// overestimate.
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

    /// Returns which key-sorted batch (*run*) of the changes at `revision` holds the change of
    /// `key`. A lookup then binary-searches that batch.
    ///
    /// Returns 0 if the change is not indexed. That can be wrong only for the first
    /// [`SEARCHED_MAX`] changes of a revision, which a lookup searches linearly anyway.
    pub(super) fn run_of(&self, key: &Key, revision: u64) -> u32 {
        self.0.get(&(key.clone(), revision)).copied().unwrap_or(0)
    }
}

impl HistoryChangeLocation {
    /// Returns the location of the next change in the same revision. Pass `begins_run` as `true` if
    /// that change's key sorts before this one's, so that it starts a new key-sorted batch (`run`).
    pub(super) fn next(self, begins_run: bool) -> Self {
        let run = self.run + u32::from(begins_run);
        Self { run, rank: self.rank.saturating_add(1), is_indexed: false }
    }

    /// Whether this change must be indexed, because a lookup by key would miss it otherwise.
    ///
    /// A revision's changes form key-sorted batches, numbered by `run`. Without an index entry, a
    /// lookup searches only the revision's first [`SEARCHED_MAX`] changes, and batch 0.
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
