//! Merges two states. The result is a patch for one of them, which is small if the states have much
//! in common, and can be split after any version.

use serde::{Deserialize, Serialize};

use crate::causal::version::Version;
use crate::clock::{Dot, VectorClock};
use crate::key::Key;
use crate::sizes::DOT_BYTES;

#[doc(hidden)]
pub use Cursor as Place;

/// The position of a version in a state: ordered by key, then by dot.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Cursor {
    pub key: Key,
    pub dot: Dot,
}

impl Cursor {
    /// The position of a version.
    pub fn of(key: &Key, version: &Version) -> Self {
        Self { key: key.clone(), dot: version.dot }
    }

    /// Whether a version is at this position or before it.
    pub fn reaches(&self, key: &Key, version: &Version) -> bool {
        (key, version.dot) <= (&self.key, self.dot)
    }
}

/// A change of a state, with both lists in order.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Patch {
    /// The versions to remove.
    pub gone: Vec<(Key, Dot)>,
    /// The versions to add.
    pub added: Vec<(Key, Version)>,
}

impl Patch {
    /// The change that turns one state into the merged one. A version that both have stays. One
    /// that only one state has stays if the other has not seen it; if it has, it was replaced
    /// there. If two writes have the same dot, because a copy of a disk has used it again, the
    /// greater one stays. Both lists of versions cover the same range, in order.
    pub fn join<'a>(
        (ours, our_clock): (impl Iterator<Item = (&'a Key, &'a Version)>, &VectorClock),
        (theirs, their_clock): (Vec<(Key, Version)>, &VectorClock),
    ) -> Self {
        let mut patch = Self::default();
        let mut theirs = theirs.into_iter().peekable();
        let is_unseen = |(_, version): &(Key, Version)| !our_clock.contains(version.dot);
        for (key, version) in ours {
            let here = (key, version.dot);
            let before = std::iter::from_fn(|| theirs.next_if(|(key, it)| (key, it.dot) < here));
            patch.added.extend(before.filter(is_unseen));
            let same = theirs.next_if(|(key, it)| (key, it.dot) == here);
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

    /// The most bytes that it takes in a record.
    pub fn weight(&self) -> usize {
        let gone = self.gone.iter().map(|(key, _)| key.as_str().len() + 2 * DOT_BYTES);
        let added = self.added.iter().map(|(key, version)| version.weight(key));
        DOT_BYTES + gone.sum::<usize>() + added.sum::<usize>()
    }

    /// Whether it changes nothing.
    pub fn is_empty(&self) -> bool {
        self.gone.is_empty() && self.added.is_empty()
    }

    /// The keys that it changes, without duplicates, in order.
    pub fn keys(&self) -> Vec<Key> {
        let gone = self.gone.iter().map(|(key, _)| key);
        let mut keys: Vec<Key> =
            gone.chain(self.added.iter().map(|(key, _)| key)).cloned().collect();
        keys.sort_unstable();
        keys.dedup();
        keys
    }
}
