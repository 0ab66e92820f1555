//! The donor's record of the hash tree buckets that a requester has reported as different.

use crate::hash_tree::{Bucket, BucketSet, HashTree};

/// The buckets in which a requester's copy differs from the donor's. It takes at most 520 KiB, and
/// a clone shares the data.
#[derive(Debug, Clone, Default)]
pub(super) struct DifferingBuckets {
    buckets: BucketSet,
    /// The requester's hashes of `buckets`.
    requester_hashes: HashTree,
}

impl DifferingBuckets {
    pub(super) fn insert(&mut self, bucket: Bucket, requester_hash: u64) {
        if !self.buckets.contains(bucket) {
            self.buckets.insert(bucket);
            self.requester_hashes.add(bucket, requester_hash);
        }
    }

    /// Whether a bucket was reported, and still differs from the donor's current hash tree.
    ///
    /// The second condition helps a donor that returns with an outdated copy, and at first differs
    /// in all buckets. It soon repairs its own copy, and need not send its peers the entries that
    /// it has just fetched.
    pub(super) fn contains(&self, bucket: Bucket, donor_tree: &HashTree) -> bool {
        self.buckets.contains(bucket)
            && self.requester_hashes.leaf(bucket) != donor_tree.leaf(bucket)
    }
}
