//! Linearizable reads without a write (thesis §6.4: ReadIndex).
//!
//! 1. A leader that has committed an entry of its term knows all committed entries (§6.4 step 1).
//! 2. For the reads that have arrived, the leader records its commit index and begins a heartbeat
//!    round. Each message to a member carries the round's number, which is never used again in the
//!    term (R10).
//! 3. If a majority acknowledges the round, that majority was still in this term after the reads
//!    had arrived. So no other leader had committed anything after the recorded index by then.
//! 4. The reads are answered from a state that includes that index.
//!
//! A member that requests the read index sends its term, after its own reads have arrived. For
//! those reads, the request proves as much as the member's acknowledgement of a round. So with
//! three voters, a follower's reads need no round.

use distdb_protocol::identity::NodeId;
use distdb_protocol::term::Index;

use crate::consensus::{Raft, RaftRole};

/// Numbers a leader's heartbeat rounds. In each round, the leader sends a message to the members,
/// and they acknowledge its number.
#[derive(Debug, Default)]
pub(super) struct HeartbeatRounds {
    /// The sequence number of the leader's latest round of heartbeats.
    pub(super) last: u64,
    /// Whether the leader's periodic heartbeat is waiting to be sent. If so, the next flush starts
    /// a round of heartbeats, even if no linearizable read needs one.
    pub(super) is_due: bool,
}

/// A round of heartbeats that checks that this node still leads. Once a majority has acknowledged
/// it, the linearizable reads that arrived before it may be served.
#[derive(Debug, Clone, Copy)]
pub struct Round {
    /// The sequence number of this round of heartbeats, counted from 1 in each term.
    pub number: u64,
    /// The read index: the reads must be answered from a state that includes this entry.
    pub index: Index,
}

impl Raft {
    /// Begins a heartbeat round that confirms all reads which have arrived. Returns `None` if this
    /// node does not lead, or has not committed an entry of its term yet.
    pub fn begin_read(&mut self) -> Option<Round> {
        let index = self.commit_index;
        let RaftRole::Leader(leader) = &mut self.role else { return None };
        (index >= leader.first).then(|| {
            leader.rounds.is_due = false;
            leader.rounds.last += 1;
            Round { number: leader.rounds.last, index }
        })
    }

    /// Returns a read index for the follower `asker` without the usual round of heartbeats, if
    /// `asker` and this leader alone form a majority. `asker` must have sent its request in the
    /// current term, which confirms the leadership just as a heartbeat answer would.
    ///
    /// Returns `None` if the two are no majority, or the leader has not committed an entry of its
    /// term. Spec: ServeAsked.
    pub(crate) fn read_index_without_round(&self, asker: NodeId) -> Option<Index> {
        let RaftRole::Leader(leader) = &self.role else { return None };
        let is_in_term = |voter| u64::from(voter == asker || voter == self.config.node);
        let is_majority = self.configurations.latest().reached_by_majority(is_in_term) == 1;
        let knows_commit = self.commit_index >= leader.first;
        (is_majority && knows_commit).then_some(self.commit_index)
    }

    pub(super) fn begin_due_round(&mut self) {
        if let RaftRole::Leader(leader) = &mut self.role
            && std::mem::take(&mut leader.rounds.is_due)
        {
            leader.rounds.last += 1;
        }
    }

    /// The number of the last round of heartbeats that a majority has acknowledged; `None` if this
    /// node does not lead.
    pub fn confirmed_round(&self) -> Option<u64> {
        let RaftRole::Leader(leader) = &self.role else { return None };
        Some(self.configurations.latest().reached_by_majority(|voter| {
            if voter == self.config.node {
                return u64::MAX;
            }
            leader.progress.get(&voter).map_or(0, |progress| progress.round)
        }))
    }
}
