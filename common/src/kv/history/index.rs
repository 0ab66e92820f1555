//! The sparse index of history, by key. It is not saved, and no answer depends on its contents.

use imbl::OrdMap;

use crate::key::Key;

/// Of so many versions of a key, one is in the index. With all of them, each write would pay for
/// two more searches of a tree.
const VERSIONS_APART: u64 = 8;

/// So many changes of a revision are searched one by one: all those of one of etcd's transactions.
pub(super) const SEARCHED_MAX: u8 = 128;

/// Some changes by key and revision, each with its run.
#[derive(Debug, Clone, Default)]
pub(super) struct HistoryKeyIndex(OrdMap<(Key, u64), u32>);

/// How a change is found.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct HistoryChangeLocation {
    /// The changes of a revision are in runs, each in the order of keys; this numbers them. A
    /// transaction has at most one for each step, other revisions have only one.
    pub(super) run: u32,
    /// At most so many changes of its revision come before it, unless it is the largest number.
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

    /// The first revision of a key in the index, from this one on.
    pub(super) fn next(&self, key: &Key, from: u64) -> Option<u64> {
        let ((its, revision), _) = self.0.range((key.clone(), from)..).next()?;
        (its == key).then_some(*revision)
    }

    /// The run of a change that is not among the first of its revision.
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

    /// Whether the index must have its run.
    pub(super) fn is_hard_to_find(self) -> bool {
        self.run > 0 && self.rank >= SEARCHED_MAX
    }
}

/// Whether the change between these versions of a key is one of the few in the index.
pub(super) fn is_landmark(before: Option<u64>, after: Option<u64>) -> bool {
    match (before, after) {
        (_, None) => false,
        (None, Some(_)) => true,
        (Some(before), Some(after)) => after != before + 1 || after.is_multiple_of(VERSIONS_APART),
    }
}
