//! Asserts the invariants of [`Raft`] that a node can check by itself. A node in a release build
//! runs none of these checks. The simulator covers the invariants that involve messages or other
//! nodes.

use distdb_protocol::term::Index;

use crate::consensus::log::Payload;
use crate::consensus::{Raft, RaftRole};

impl Raft {
    /// Panics if an invariant is broken. This reads the whole log in memory, so it is meant for the
    /// simulator and for tests.
    pub fn check_invariants(&self) {
        self.check_cheap_invariants();
        self.log.check_invariants();
        self.check_configurations();
    }

    /// Checks the invariants that need no pass over the log. Debug builds do so after each flush.
    pub(super) fn check_cheap_invariants(&self) {
        self.check_positions();
        self.check_persistence();
        self.check_role();
    }

    fn check_positions(&self) {
        let last = self.log.last();
        assert!(last.term <= self.term, "no entry is from a future term");
        assert!(self.commit_index <= last.index, "committed entries are never removed");
        assert!(self.last_applied <= self.commit_index, "only committed entries are applied");
        assert!(self.log.base().index <= self.last_applied, "only applied entries are dropped");
        assert!(self.snapshots.index <= self.last_applied, "a snapshot has only applied entries");
        let configured_at = self.configurations.latest_index();
        assert!(configured_at <= last.index, "a configuration is removed with its entry");
    }

    fn check_role(&self) {
        let has_own_vote = self.voted_for == Some(self.config.node);
        match &self.role {
            RaftRole::Follower { .. } | RaftRole::PreCandidate { .. } => {}
            RaftRole::Candidate { .. } => assert!(has_own_vote, "a candidate votes for itself"),
            RaftRole::Leader(leader) => {
                assert!(has_own_vote, "a leader has voted for itself");
                for progress in leader.progress.values() {
                    let is_ordered = progress.match_index() < progress.next_index();
                    assert!(is_ordered, "a member's match index is below its next index");
                }
            }
        }
    }

    /// Checks that the cached list `self.configurations` matches the configuration entries in the
    /// log.
    fn check_configurations(&self) {
        let base = self.log.base().index;
        let last = self.log.last().index;
        let mut logged = Vec::new();
        for index in (base.0 + 1..=last.0).map(Index) {
            let payload = self.log.get(index).map(|entry| &entry.payload);
            if let Some(Payload::Configuration(configuration)) = payload {
                logged.push((index, (**configuration).clone()));
            }
        }
        let known = self.configurations.between(base, last);
        assert!(known == logged, "a configuration is in use once it is in the log");
    }
}
