//! Merges the versions of two nodes. The result is a patch for one node's store. It is small if the
//! nodes have much in common, and can be split after any version.

use distdb_protocol::clock::{Dot, VectorClock};
use distdb_protocol::key::Key;
use distdb_protocol::sizes::DOT_BYTES;
use serde::{Deserialize, Serialize};

use crate::causal::version::Version;

/// Marks how far a state transfer has got through a store's versions. Versions are ordered by key,
/// and then by the id of their write (dot).
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Cursor {
    pub key: Key,
    pub dot: Dot,
}

impl Cursor {
    /// Returns a cursor that points at the given `version` of `key`.
    pub fn of(key: &Key, version: &Version) -> Self {
        Self { key: key.clone(), dot: version.dot }
    }

    /// Whether `version` of `key` sorts at or before this cursor.
    pub fn reaches(&self, key: &Key, version: &Version) -> bool {
        (key, version.dot) <= (&self.key, self.dot)
    }
}

/// The versions to remove from a store and to add to it. Both lists are sorted by key and dot.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Patch {
    /// The versions to remove from the store, each identified by its key and the id of its write.
    pub gone: Vec<(Key, Dot)>,
    /// The versions to add.
    pub added: Vec<(Key, Version)>,
}

impl Patch {
    /// Merges another node's versions with ours, and returns the changes to make to our store. Both
    /// inputs must be sorted, and cover the same range of the store.
    ///
    /// - A version that both nodes have is kept.
    /// - A version that only one node has is dropped if the other node's vector clock includes its
    ///   write: that node has seen the version and replaced it. Otherwise it is kept.
    /// - If two different versions have the same write id (dot), the greater one is kept. A node
    ///   started from a copied disk can reuse ids.
    pub fn join<'a>(
        (ours, our_clock): (impl Iterator<Item = (&'a Key, &'a Version)>, &VectorClock),
        (theirs, their_clock): (Vec<(Key, Version)>, &VectorClock),
    ) -> Self {
        let mut patch = Self::default();
        let mut theirs = theirs.into_iter().peekable();
        let is_unseen = |(_, version): &(Key, Version)| !our_clock.contains(version.dot);
        for (key, version) in ours {
            let here = (key, version.dot);
            let before =
                std::iter::from_fn(|| theirs.next_if(|(key, other)| (key, other.dot) < here));
            patch.added.extend(before.filter(is_unseen));
            let same = theirs.next_if(|(key, other)| (key, other.dot) == here);
            let is_gone = match &same {
                Some((_, theirs)) => theirs > version,
                None => their_clock.contains(version.dot),
            };
            if is_gone {
                patch.gone.push((key.clone(), version.dot));
                patch.added.extend(same);
            }
        }
        patch.added.extend(theirs.filter(is_unseen));
        patch
    }

    /// The most bytes that the patch takes in a WAL record.
    pub fn weight(&self) -> usize {
        let gone = self.gone.iter().map(|(key, _)| key.as_str().len() + 2 * DOT_BYTES);
        let added = self.added.iter().map(|(key, version)| version.weight(key));
        DOT_BYTES + gone.sum::<usize>() + added.sum::<usize>()
    }

    /// Whether the patch neither removes nor adds a version.
    pub fn is_empty(&self) -> bool {
        self.gone.is_empty() && self.added.is_empty()
    }

    /// Returns the keys that the patch changes, sorted and without duplicates.
    pub fn keys(&self) -> Vec<Key> {
        let gone = self.gone.iter().map(|(key, _)| key);
        let mut keys: Vec<Key> =
            gone.chain(self.added.iter().map(|(key, _)| key)).cloned().collect();
        keys.sort_unstable();
        keys.dedup();
        keys
    }
}
