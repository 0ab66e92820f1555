//! The buckets that a requester has reported as different, as its donor remembers them.

use crate::hash_tree::{Bucket, BucketSet, HashTree};

/// Takes at most 520 KiB. A clone shares the data.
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
    /// A site that returns with an outdated copy differs in all buckets at first. It soon repairs
    /// that copy, and need not send each peer the entries that it has just fetched.
    pub(super) fn contains(&self, bucket: Bucket, donor_tree: &HashTree) -> bool {
        self.buckets.contains(bucket)
            && self.requester_hashes.leaf(bucket) != donor_tree.leaf(bucket)
    }
}
