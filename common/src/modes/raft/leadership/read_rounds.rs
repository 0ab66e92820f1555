//! The linearizable reads that wait at the leader until a majority confirms its leadership.
//!
//! A read waits for one round of confirmations ([`crate::consensus::Round`]), and until the leader
//! has applied what was committed before that round. All reads of one batch share a round.

use std::collections::VecDeque;

use crate::consensus::{Raft, Round};
use crate::modes::raft::message::LeaseRange;
use crate::modes::raft::responder::LeaderRequestOrigin;

/// A linearizable read that waits at the leader: who sent it, and the leases whose remaining TTLs
/// it asks for, if any.
#[derive(Debug)]
pub(super) struct QueuedRead(pub(super) LeaderRequestOrigin, pub(super) Option<LeaseRange>);

/// The linearizable reads that wait until a majority confirms that this node still leads (Raft's
/// ReadIndex). Reads are batched, so that one round of confirmation serves many.
#[derive(Debug, Default)]
pub(super) struct ReadIndexRounds {
    queued: Vec<QueuedRead>,
    /// The rounds of leadership confirmation that have begun, the oldest first. Each comes with the
    /// linearizable reads that wait for it.
    waiting: VecDeque<(Round, Vec<QueuedRead>)>,
}

impl ReadIndexRounds {
    pub(super) fn queue(&mut self, reader: QueuedRead) {
        self.queued.push(reader);
    }

    pub(super) fn take_all(&mut self) -> impl Iterator<Item = QueuedRead> + use<> {
        let Self { queued, waiting } = std::mem::take(self);
        queued.into_iter().chain(waiting.into_iter().flat_map(|(_, readers)| readers))
    }

    /// Starts one round of leadership confirmation for all queued reads. Returns `None` if there
    /// are none, or if Raft can't start a round yet.
    pub(super) fn begin(&mut self, raft: &mut Raft) -> Option<&Round> {
        if self.queued.is_empty() {
            return None;
        }
        let round = raft.begin_read()?;
        self.waiting.push_back((round, std::mem::take(&mut self.queued)));
        self.waiting.back().map(|(round, _)| round)
    }

    /// Removes and returns the oldest group of linearizable reads, if a majority has confirmed the
    /// leadership for them and their read index is applied.
    pub(super) fn next_confirmed(&mut self, raft: &Raft) -> Option<(Round, Vec<QueuedRead>)> {
        let (round, _) = self.waiting.front()?;
        if round.number > raft.confirmed_round()? || round.index.0 > raft.applied_index() {
            return None;
        }
        self.waiting.pop_front()
    }
}
