//! The reads that wait at a leader for consensus to confirm them.
//!
//! A linearizable read waits until the leader has confirmed its leadership
//! ([`crate::raft::Round`]), and the state has what was committed before that. All reads that
//! arrive in one batch of this node share a round.

use std::collections::VecDeque;

use crate::raft::{Raft, Round};
use crate::raft_mode::message::LeaseRange;
use crate::raft_mode::responder::LeaderRequestOrigin;

/// Who reads, and the leases whose remaining times the read needs.
#[derive(Debug)]
pub(super) struct QueuedRead(pub(super) LeaderRequestOrigin, pub(super) Option<LeaseRange>);

/// The reads that wait at a leader.
#[derive(Debug, Default)]
pub(super) struct ReadIndexRounds {
    queued: Vec<QueuedRead>,
    /// In the order of their rounds.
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

    /// Begins a round for all reads that have arrived.
    pub(super) fn begin(&mut self, raft: &mut Raft) -> Option<&Round> {
        if self.queued.is_empty() {
            return None;
        }
        let round = raft.begin_read()?;
        self.waiting.push_back((round, std::mem::take(&mut self.queued)));
        self.waiting.back().map(|(round, _)| round)
    }

    /// Removes the next round that a majority has acknowledged, and whose entry is applied.
    pub(super) fn next_confirmed(&mut self, raft: &Raft) -> Option<(Round, Vec<QueuedRead>)> {
        let (round, _) = self.waiting.front()?;
        if round.number > raft.confirmed_round()? || round.index.0 > raft.applied_index() {
            return None;
        }
        self.waiting.pop_front()
    }
}
