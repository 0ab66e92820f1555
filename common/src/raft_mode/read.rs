//! How fresh the state must be for a read, and the reads that wait for consensus to confirm it.
//!
//! A linearizable read waits until the leader has confirmed its leadership
//! ([`crate::raft::Round`]), and the state has what was committed before that. All reads that
//! arrive between two commits of this node share a round.
//!
//! A session's read needs less: the state must have reached the revision that the session has seen.
//! It waits for that until its deadline (X6). If the client says that it was told the revision, the
//! leader is asked as well, as for a linearizable read. If the cluster has not committed that
//! revision, the client has seen it in another cluster, or in this one before an older copy was
//! restored.

use std::collections::VecDeque;

use crate::observe::Event;
use crate::ops::keys::Read;
use crate::raft::{Round, Way};
use crate::raft_mode::apply::Origin;
use crate::raft_mode::message::{Answered, Message};
use crate::raft_mode::{Effects, RaftMode};
use crate::term::Index;

/// The reads that wait at a leader.
#[derive(Debug, Default)]
pub(super) struct Reads {
    queued: Vec<Origin>,
    /// In the order of their rounds.
    waiting: VecDeque<(Round, Vec<Origin>)>,
}

/// How fresh the state must be for an answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Freshness {
    /// It has every write that was acknowledged before the request came.
    Linearizable,
    /// It has this revision.
    Session(u64),
    /// It has this revision, and the client was told that the revision exists.
    Seen(u64),
    /// Any state.
    Stale,
}

impl Freshness {
    pub(super) fn of(read: Option<Read>, min_revision: Option<u64>) -> Self {
        match read {
            None | Some(Read::Linearizable) => Self::Linearizable,
            Some(Read::Session) => Self::Session(min_revision.unwrap_or(0)),
            Some(Read::Seen) => Self::Seen(min_revision.unwrap_or(0)),
            Some(Read::Stale) => Self::Stale,
        }
    }
}

impl Reads {
    pub(super) fn queue(&mut self, reader: Origin) {
        self.queued.push(reader);
    }

    pub(super) fn take_all(&mut self) -> impl Iterator<Item = Origin> + use<> {
        let Self { queued, waiting } = std::mem::take(self);
        queued.into_iter().chain(waiting.into_iter().flat_map(|(_, readers)| readers))
    }
}

impl RaftMode {
    /// Whether this node's state has reached `revision`.
    pub(super) fn has_reached(&self, revision: u64) -> bool {
        self.knows_modes() && self.state.revision >= revision
    }

    /// Begins a round for all reads that have arrived.
    pub(super) fn begin_reads(&mut self, effects: &mut Effects) {
        if !self.reads.queued.is_empty()
            && let Some(round) = self.raft.begin_read()
        {
            effects.observe(Event::BeginRead { round: round.number, index: round.index.0 });
            let readers = std::mem::take(&mut self.reads.queued);
            self.reads.waiting.push_back((round, readers));
        }
    }

    /// Answers the reads whose round was acknowledged by a majority.
    pub(super) fn answer_reads(&mut self, way: Way, effects: &mut Effects) {
        if self.reads.waiting.is_empty() {
            return;
        }
        let Some(confirmed) = self.raft.confirmed_round() else { return };
        let applied = Index(self.raft.applied_index());
        while let Some((round, _)) = self.reads.waiting.front()
            && round.number <= confirmed
            && round.index <= applied
            && let Some((round, readers)) = self.reads.waiting.pop_front()
        {
            effects.observe(Event::ServeRead { round: round.number, index: round.index.0 });
            for reader in readers {
                self.serve(reader, round.index, way, effects);
            }
        }
    }

    fn serve(&mut self, reader: Origin, index: Index, way: Way, effects: &mut Effects) {
        match reader {
            Origin::Client(request) => self.read_now(request, way, effects),
            Origin::Peer { node, ask } => {
                // The node must first know that this much is committed.
                self.raft.tell_commit(node);
                let outcome = Answered::ReadAt(index);
                self.tell(node, Message::Answer { ask, outcome }, way, effects);
            }
            Origin::Upkeep => {}
        }
    }

    /// The leader of a read has lost its leadership: the next one is asked, since reads are
    /// harmless.
    pub(super) fn read_again(&mut self, reader: Origin, effects: &mut Effects) {
        match reader {
            Origin::Client(request) => self.on_passed_back(request),
            Origin::Peer { node, ask } => {
                let outcome = Answered::NotLeader;
                self.tell(node, Message::Answer { ask, outcome }, Way::Early, effects);
            }
            Origin::Upkeep => {}
        }
    }
}
