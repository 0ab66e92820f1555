//! The donor's record of the hash tree buckets that a requester has reported as different.

use distdb_store::hash_tree::{Bucket, BucketSet, HashTree};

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

    /// Whether this node must send the keys in `bucket` to a peer that repairs its copy. The peer
    /// must have reported the bucket as different, and its hash must still differ from the one in
    /// this node's hash tree, `donor_tree`.
    ///
    /// The second check matters if this node was the outdated one, and has caught up since the
    /// report.
    pub(super) fn contains(&self, bucket: Bucket, donor_tree: &HashTree) -> bool {
        self.buckets.contains(bucket)
            && self.requester_hashes.leaf(bucket) != donor_tree.leaf(bucket)
    }
}
