//! The donor's record of the hash tree buckets that a requester has reported as different.

use crate::hash_tree::{Bucket, BucketSet, HashTree};

/// The hash tree buckets that a repairing peer has reported as different from this node's. This
/// node sends the peer the entries in these buckets.
///
/// The set takes at most 520 KiB, and a clone shares the data.
#[derive(Debug, Clone, Default)]
pub(super) struct DifferingBuckets {
    buckets: BucketSet,
    /// For each of `buckets`, the hash that the repairing peer has reported for its own keys.
    requester_hashes: HashTree,
}

impl DifferingBuckets {
    pub(super) fn insert(&mut self, bucket: Bucket, requester_hash: u64) {
        if !self.buckets.contains(bucket) {
            self.buckets.insert(bucket);
            self.requester_hashes.add(bucket, requester_hash);
        }
    }

    /// Whether a repair must send the entries in `bucket`: the repairing peer has reported the
    /// bucket as different, and the peer's hash still differs from this node's in `donor_tree`.
    ///
    /// The hashes are compared again because this node may itself have been outdated, and have
    /// caught up since the report. It then need not send the entries that it has just fetched.
    pub(super) fn contains(&self, bucket: Bucket, donor_tree: &HashTree) -> bool {
        self.buckets.contains(bucket)
            && self.requester_hashes.leaf(bucket) != donor_tree.leaf(bucket)
    }
}
