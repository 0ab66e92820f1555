//! The requester's descent through a donor's hash tree: from the branches to the leaves of the
//! branches that differ, and then to the entries of the leaves that differ.
//!
//! Both nodes accept writes during the search. A part of the tree is skipped if the donor's hash
//! equals the requester's hash at any moment of the session. The requester then had everything that
//! the donor had in that part when the session began. The search tries two moments, when the
//! request leaves and when the chunk arrives, so that most writes in flight don't look like
//! differences.

use std::collections::BTreeSet;

use distdb_store::hash_tree::{Bucket, HashTree};

use crate::modes::broadcast::repair::message::{
    RepairChunkId, RepairContent, RepairQuery, RepairRequest,
};

/// The state of a repair's comparison of hash trees, which finds the buckets in which this node's
/// keys differ from a peer's.
#[derive(Debug)]
pub(in crate::modes::broadcast) struct DifferenceSearch {
    query: RepairQuery,
    /// The hash tree buckets that the previous chunk showed to differ, each with this node's hash.
    /// The next request reports them to the peer.
    differing: Vec<(Bucket, u64)>,
    has_found_difference: bool,
    tree_at_request: HashTree,
    /// Whether this node has sent a `Poll` since its last repair request. A `Poll` asks the peer
    /// why the requested chunk has not arrived yet.
    pub(super) has_polled: bool,
}

/// Whether a repair needs more chunks from the peer, after one chunk has been handled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SearchProgress {
    Continues,
    Complete,
    /// The peer's chunk does not match the repair request, or makes no progress. The repair from
    /// this peer is abandoned.
    Stuck,
}

impl DifferenceSearch {
    pub(in crate::modes::broadcast) fn new() -> Self {
        Self {
            query: RepairQuery::Branches,
            differing: Vec::new(),
            has_found_difference: false,
            tree_at_request: HashTree::default(),
            has_polled: false,
        }
    }

    /// Builds the request for the next chunk of a repair. `tree` is this node's current hash tree.
    pub(in crate::modes::broadcast) fn request(
        &mut self,
        id: RepairChunkId,
        tree: &HashTree,
    ) -> RepairRequest {
        self.tree_at_request = tree.clone();
        self.has_polled = false;
        RepairRequest { id, differing: self.differing.clone(), query: self.query.clone() }
    }

    /// Advances the search for keys to repair: compares the peer's hashes in `content` with this
    /// node's hash `tree`, and chooses what to request next.
    pub(super) fn advance(&mut self, content: &RepairContent, tree: &HashTree) -> SearchProgress {
        self.differing.clear();
        let trees = [tree, &self.tree_at_request];
        match (content, &self.query) {
            (RepairContent::Branches { hashes, .. }, RepairQuery::Branches) => {
                let tops = trees.map(HashTree::tops);
                let differs = |(branch, hash): &&(u8, u64)| {
                    tops.iter().all(|ours| ours[usize::from(*branch)] != *hash)
                };
                let branches: BTreeSet<u8> =
                    hashes.iter().filter(differs).map(|(branch, _)| *branch).collect();
                self.continue_with(branches.into_iter().collect())
            }
            (RepairContent::Leaves { through, hashes }, RepairQuery::Leaves(branches))
                if branches.contains(through) =>
            {
                let differs = |(bucket, hash): &&(Bucket, u64)| {
                    trees.iter().all(|ours| ours.leaf(*bucket) != *hash)
                };
                let buckets = hashes.iter().filter(differs).map(|(bucket, _)| *bucket);
                self.differing = buckets.map(|bucket| (bucket, tree.leaf(bucket))).collect();
                self.has_found_difference |= !self.differing.is_empty();
                let left = branches.iter().copied().filter(|branch| branch > through).collect();
                self.continue_with(left)
            }
            (RepairContent::Entries { continues_after, .. }, RepairQuery::Entries { after }) => {
                if continues_after.is_none() {
                    return SearchProgress::Complete;
                }
                if continues_after <= after {
                    return SearchProgress::Stuck;
                }
                self.query = RepairQuery::Entries { after: continues_after.clone() };
                SearchProgress::Continues
            }
            (_, _) => SearchProgress::Stuck,
        }
    }

    /// Chooses the next request of a repair. While `branches` of the hash tree are left to compare,
    /// requests their leaf hashes. After that, requests the entries of the buckets that differ, or
    /// ends the search if none do.
    fn continue_with(&mut self, branches: Vec<u8>) -> SearchProgress {
        if !branches.is_empty() {
            self.query = RepairQuery::Leaves(branches);
        } else if self.has_found_difference {
            self.query = RepairQuery::Entries { after: None };
        } else {
            return SearchProgress::Complete;
        }
        SearchProgress::Continues
    }
}
