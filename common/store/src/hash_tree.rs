//! The hash tree with which two nodes find the keys in which they differ (Merkle 1987; Dynamo
//! §4.7).
//!
//! The hash of a key assigns it to one of 65,536 buckets. Each bucket is a leaf; 256 leaves make a
//! branch, and 256 branches the tree. Nodes first compare the hashes of the branches, then the
//! leaves of the branches that differ, and then exchange the entries of the leaves that differ.
//!
//! A leaf is the wrapping sum of its entries' hashes, so each write updates it in one step, in any
//! order. A branch is the same kind of sum over its leaves, each hashed with its position. This
//! protects against accidents, not against an attacker who looks for collisions: members are
//! trusted.

use std::sync::Arc;

use distdb_protocol::key::Key;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::bytes_shared;

/// The fan-out of the two-level Merkle tree: it has this many branches, each with this many leaves.
/// With 256, an index on either level fits in a byte.
const FANOUT: usize = 256;

/// The size of a [`BucketSet`], in bytes: one bit for each bucket.
const SET_BYTES: usize = FANOUT * FANOUT / 8;

/// One of the 65,536 groups of about equal size into which keys are divided by their hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Bucket(pub u16);

impl Bucket {
    /// Returns the bucket of a key, which is the same on all nodes.
    pub fn of(key: &Key) -> Self {
        Self::at_hash(xxh3_64(key.as_str().as_bytes()))
    }

    /// The bucket of a key whose xxh3 hash is `hash`.
    pub(super) fn at_hash(hash: u64) -> Self {
        let [high, low, ..] = hash.to_be_bytes();
        Self::at(high, low)
    }

    /// Returns the bucket that the given leaf of the given branch covers.
    pub fn at(branch: u8, leaf: u8) -> Self {
        Self(u16::from_be_bytes([branch, leaf]))
    }

    /// Returns the position of the bucket's branch in the tree.
    pub fn branch(self) -> u8 {
        self.0.to_be_bytes()[0]
    }

    /// Returns the position of the bucket's leaf within its branch.
    pub fn leaf(self) -> u8 {
        self.0.to_be_bytes()[1]
    }
}

/// A Merkle tree with which two nodes find the keys in which they differ. Keys are hashed into
/// 65,536 buckets, and each bucket is a leaf. Cloning is cheap: the leaves are shared, and at most
/// 256 branch headers are copied.
///
/// Invariant: a branch whose leaves are all zero is not stored, and `branches` has no trailing
/// `None`. This canonical form makes trees over equal entries `==`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HashTree {
    /// The branches by position; `None` for a branch whose leaves are all zero.
    branches: Vec<Option<HashTreeBranch>>,
}

/// One branch of the Merkle tree, with the hashes of its 256 leaves.
///
/// Invariants:
///
/// - `hash` is the wrapping sum of `hash_at(position, leaf)` over all leaves.
/// - `filled` is the number of non-zero leaves.
#[derive(Debug, Clone, PartialEq, Eq)]
struct HashTreeBranch {
    leaves: Arc<[u64; FANOUT]>,
    hash: u64,
    filled: usize,
}

impl HashTree {
    /// Adds an entry's hash to its bucket. To remove the entry, add `hash.wrapping_neg()`.
    pub fn add(&mut self, bucket: Bucket, hash: u64) {
        let position = usize::from(bucket.branch());
        if self.branches.len() <= position {
            self.branches.resize(position + 1, None);
        }
        let branch = self.branches[position].get_or_insert_default();
        branch.change(bucket.leaf(), hash);
        if branch.filled == 0 {
            self.branches[position] = None;
            while self.branches.pop_if(|last| last.is_none()).is_some() {}
        }
    }

    /// The branches that are not empty, with their positions.
    fn filled(&self) -> impl Iterator<Item = (u8, &HashTreeBranch)> {
        (0..=u8::MAX).zip(&self.branches).filter_map(|(at, branch)| Some((at, branch.as_ref()?)))
    }

    /// Returns the hashes of the 256 branches; zero for an empty branch.
    pub fn tops(&self) -> Vec<u64> {
        let mut tops = vec![0; FANOUT];
        for (position, top) in self.filled() {
            tops[usize::from(position)] = top.hash;
        }
        tops
    }

    /// Returns the hashes of the 256 leaves of a branch; `None` if the branch is empty.
    pub fn leaves(&self, branch: u8) -> Option<Arc<[u64; FANOUT]>> {
        self.branches.get(usize::from(branch))?.as_ref().map(|branch| Arc::clone(&branch.leaves))
    }

    /// The hash of a bucket; zero if the bucket is empty.
    pub fn leaf(&self, bucket: Bucket) -> u64 {
        let branch = self.branches.get(usize::from(bucket.branch())).and_then(Option::as_ref);
        branch.map_or(0, |branch| branch.leaves[usize::from(bucket.leaf())])
    }

    /// Returns, in order, the branches whose hash differs from a peer's hashes `theirs`. Hashes
    /// that `theirs` lacks count as zero.
    pub fn differing_tops(&self, theirs: &[u64]) -> Vec<u8> {
        differing(&self.tops(), theirs)
    }

    /// Returns, in order, the buckets of `branch` whose hash differs from a peer's hashes `theirs`.
    /// Hashes that `theirs` lacks count as zero, so an empty slice stands for an empty branch.
    pub fn differing_leaves(&self, branch: u8, theirs: &[u64]) -> Vec<Bucket> {
        let ours = self.leaves(branch).unwrap_or_else(|| Arc::new([0; FANOUT]));
        differing(&ours[..], theirs).into_iter().map(|leaf| Bucket::at(branch, leaf)).collect()
    }

    /// Returns the hash of the whole tree; zero if it is empty. Different trees have the same hash
    /// only with a probability of about 2^-64.
    pub fn root(&self) -> u64 {
        self.filled().fold(0, |sum, (position, top)| sum.wrapping_add(hash_at(position, top.hash)))
    }
}

impl Default for HashTreeBranch {
    fn default() -> Self {
        Self { leaves: Arc::new([0; FANOUT]), hash: 0, filled: 0 }
    }
}

impl HashTreeBranch {
    fn change(&mut self, position: u8, by: u64) {
        let leaf = &mut Arc::make_mut(&mut self.leaves)[usize::from(position)];
        let before = *leaf;
        *leaf = before.wrapping_add(by);
        self.hash = self
            .hash
            .wrapping_sub(hash_at(position, before))
            .wrapping_add(hash_at(position, *leaf));
        self.filled = self.filled + usize::from(*leaf != 0) - usize::from(before != 0);
    }
}

/// Returns the amount that a Merkle tree node with this `hash` and `position` adds to its parent's
/// hash. An empty node, whose hash is zero, adds zero.
fn hash_at(position: u8, hash: u64) -> u64 {
    if hash == 0 { 0 } else { xxh3_64_with_seed(&hash.to_le_bytes(), u64::from(position)) }
}

fn differing(ours: &[u64], theirs: &[u64]) -> Vec<u8> {
    let theirs = theirs.iter().copied().chain(std::iter::repeat(0));
    let pairs = (0..=u8::MAX).zip(ours.iter().copied().zip(theirs));
    pairs.filter(|(_, (our, their))| our != their).map(|(position, _)| position).collect()
}

/// A set of buckets. It always takes 8 KiB in a message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketSet {
    #[serde(with = "bytes_shared")]
    bits: Arc<[u8]>,
}

impl Default for BucketSet {
    fn default() -> Self {
        Self { bits: Arc::from([0; SET_BYTES].as_slice()) }
    }
}

impl BucketSet {
    /// Adds a bucket to the set.
    pub fn insert(&mut self, bucket: Bucket) {
        let (byte, bit) = bit_of(bucket);
        if let Some(byte) = Arc::make_mut(&mut self.bits).get_mut(byte) {
            *byte |= bit;
        }
    }

    /// Whether a bucket is in the set.
    pub fn contains(&self, bucket: Bucket) -> bool {
        let (byte, bit) = bit_of(bucket);
        self.bits.get(byte).is_some_and(|byte| byte & bit != 0)
    }

    /// Whether the set contains no buckets.
    pub fn is_empty(&self) -> bool {
        self.bits.iter().all(|byte| *byte == 0)
    }

    /// Whether the set has exactly one bit for each bucket. A set from a faulty peer may not.
    pub fn is_plausible(&self) -> bool {
        self.bits.len() == SET_BYTES
    }
}

/// The index of a bucket's byte in a [`BucketSet`], and the mask of its bit.
fn bit_of(bucket: Bucket) -> (usize, u8) {
    (usize::from(bucket.0 / 8), 1 << (bucket.0 % 8))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    /// Few buckets, so that some share entries, and some branches share leaves.
    fn entries() -> impl Strategy<Value = Vec<(Bucket, u64)>> {
        let bucket = (0_u8..4, 0_u8..4).prop_map(|(branch, leaf)| Bucket::at(branch, leaf));
        prop::collection::vec((bucket, any::<u64>()), 0..40)
    }

    fn tree(entries: &[(Bucket, u64)]) -> HashTree {
        let mut tree = HashTree::default();
        for (bucket, hash) in entries {
            tree.add(*bucket, *hash);
        }
        tree
    }

    fn leaf(tree: &HashTree, bucket: Bucket) -> u64 {
        tree.leaves(bucket.branch()).map_or(0, |leaves| leaves[usize::from(bucket.leaf())])
    }

    /// What two nodes find when they compare branches, then leaves, as they do with messages.
    fn found(ours: &HashTree, theirs: &HashTree) -> BTreeSet<Bucket> {
        let leaves = |branch| theirs.leaves(branch).map_or(Vec::new(), |leaves| leaves.to_vec());
        let tops = ours.differing_tops(&theirs.tops()).into_iter();
        tops.flat_map(|branch| ours.differing_leaves(branch, &leaves(branch))).collect()
    }

    proptest! {
        #[test]
        fn the_order_of_entries_does_not_matter(some in entries()) {
            let mut sorted = some.clone();
            sorted.sort_by_key(|(_, hash)| *hash);
            prop_assert_eq!(tree(&some), tree(&sorted));
        }

        /// Adding and removing an entry leaves nothing behind, not even memory.
        #[test]
        fn adding_and_removing_is_doing_nothing(kept in entries(), gone in entries()) {
            let mut some = tree(&kept);
            let before = some.clone();
            for (bucket, hash) in &gone {
                some.add(*bucket, *hash);
            }
            prop_assert_eq!(&before, &tree(&kept), "a clone is a snapshot");
            for (bucket, hash) in &gone {
                some.add(*bucket, hash.wrapping_neg());
            }
            prop_assert_eq!(&some, &before);
            for (bucket, hash) in &kept {
                some.add(*bucket, hash.wrapping_neg());
            }
            prop_assert_eq!(&some, &HashTree::default());
        }

        /// L15: exactly the buckets that differ are found.
        #[test]
        fn just_the_buckets_that_differ_are_found(
            both in entries(), ours in entries(), theirs in entries()
        ) {
            let one = tree(&[both.clone(), ours].concat());
            let other = tree(&[both, theirs].concat());
            let all = (0..4).flat_map(|branch| (0..4).map(move |leaf| Bucket::at(branch, leaf)));
            let differing: BTreeSet<_> =
                all.filter(|bucket| leaf(&one, *bucket) != leaf(&other, *bucket)).collect();
            prop_assert_eq!(&found(&one, &other), &differing);
            prop_assert_eq!(&found(&other, &one), &differing);
            prop_assert_eq!(one.root() == other.root(), differing.is_empty());
        }

        #[test]
        fn a_set_has_what_was_put_into_it(all in prop::collection::btree_set(any::<u16>(), 0..50)) {
            let mut set = BucketSet::default();
            for bucket in &all {
                set.insert(Bucket(*bucket));
            }
            let bytes = postcard::to_stdvec(&set).expect("bytes");
            let set: BucketSet = postcard::from_bytes(&bytes).expect("the same");
            prop_assert!(set.is_plausible() && bytes.len() < SET_BYTES + 8);
            prop_assert_eq!(set.is_empty(), all.is_empty());
            let has: BTreeSet<_> = (0..=u16::MAX).filter(|n| set.contains(Bucket(*n))).collect();
            prop_assert_eq!(has, all);
        }
    }

    /// Moving an entry to another leaf or another branch changes the root.
    #[test]
    fn a_hash_counts_where_it_is() {
        let roots = [(0, 0), (0, 1), (1, 0), (1, 1)].map(|(branch, leaf)| {
            tree(&[(Bucket::at(branch, leaf), 7), (Bucket::at(2, 2), 8)]).root()
        });
        assert_eq!(BTreeSet::from(roots).len(), 4);
    }

    #[test]
    fn what_a_peer_sends_in_a_wrong_length_harms_nobody() {
        let some = tree(&[(Bucket::at(255, 255), 1)]);
        assert_eq!(some.differing_tops(&[]), [255]);
        assert_eq!(some.differing_tops(&[0; 1_000]), [255]);
        assert_eq!(some.differing_leaves(255, &[9]), [Bucket::at(255, 0), Bucket(u16::MAX)]);
        let mut set: BucketSet = postcard::from_bytes(&[1, 255]).expect("one byte");
        set.insert(Bucket(u16::MAX));
        assert!(!set.is_plausible() && !set.contains(Bucket(u16::MAX)) && set.contains(Bucket(7)));
    }

    /// Nodes send each other bucket numbers, so these must never change.
    #[test]
    fn keys_lie_evenly_and_where_they_always_lay() {
        let key = |n: u32| Key::try_from(format!("sensors/{n}").as_str()).expect("a key");
        assert_eq!(Bucket::of(&key(1)), Bucket(0xa64d));
        let mut branches = [0_u32; FANOUT];
        for key in (0..25_600).map(key) {
            branches[usize::from(Bucket::of(&key).branch())] += 1;
        }
        assert!(branches.iter().all(|keys| (50..200).contains(keys)), "{branches:?}");
    }
}
