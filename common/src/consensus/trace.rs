//! Builds the trace events that `spec/TraceRaft.tla` checks against the specification.

use distdb_protocol::identity::NodeId;
use distdb_protocol::term::{Index, Match};

use crate::consensus::log::Entry;
use crate::consensus::message::{Append, Appended};
use crate::consensus::{Effects, Raft, RaftRole};
use crate::observe::{Held, RaftEvent};

impl Raft {
    /// Records an event if tracing is enabled. Otherwise `event` is never called.
    pub(super) fn trace(&self, effects: &mut Effects, event: impl FnOnce(&Self) -> RaftEvent) {
        if self.config.is_traced {
            effects.observe(event(self));
        }
    }

    /// The trace event that describes this node's state at the end of a step.
    pub(crate) fn observed_state(&self) -> RaftEvent {
        let last = self.log.last();
        RaftEvent::RaftState {
            term: self.term.0,
            voted_for: self.voted_for,
            role: match self.role {
                RaftRole::Follower { .. } => "follower",
                RaftRole::PreCandidate { .. } => "pre_candidate",
                RaftRole::Candidate { .. } => "candidate",
                RaftRole::Leader(_) => "leader",
            },
            last,
            holds: self.log.get(last.index).map(traced_entry),
            commit: self.commit_index.0,
            applied: self.last_applied.0,
            base: self.snapshots.index.0,
            durable: self.durable.0,
        }
    }

    pub(super) fn trace_restart(&self, effects: &mut Effects) {
        self.trace(effects, |raft| {
            let prev = raft.log.base();
            let base = raft.snapshots.index;
            let entries = raft.log.slice(prev.index.next(), usize::MAX);
            RaftEvent::Restart {
                term: raft.term.0,
                voted_for: raft.voted_for,
                base: raft.log.id_at(base).unwrap_or(prev),
                commit: raft.commit_index.0,
                prev,
                entries: entries.iter().map(traced_entry).collect(),
                voters: raft.configuration().voters().collect(),
                members: raft.configuration().members().map(|(node, _)| node).collect(),
            }
        });
    }

    /// Prepares the trace event for entries that another member has relayed to this observer. The
    /// returned closure builds the event from the last index that was accepted. `None` if tracing
    /// is disabled.
    pub(super) fn traced_fed(
        &self,
        from: NodeId,
        fed: &Append,
    ) -> Option<impl FnOnce(Index) -> RaftEvent + use<>> {
        let entries =
            self.config.is_traced.then(|| fed.entries.iter().map(traced_entry).collect())?;
        let term = fed.term.0;
        let prev = fed.prev;
        Some(move |Index(last)| RaftEvent::HandleFed { from, term, prev, entries, last })
    }

    pub(super) fn trace_appended(&self, to: NodeId, appended: &Appended, effects: &mut Effects) {
        self.trace(effects, |_| {
            let (ok, Index(index)) = match appended.outcome {
                Match::Up(index) => (true, index),
                Match::Conflict { prev, .. } => (false, prev),
            };
            let term = appended.term.0;
            let round = appended.round;
            RaftEvent::SendAppended { to, term, round, ok, index }
        });
    }
}

/// The trace event for an `Append` that the leader sends.
pub(super) fn sent(to: NodeId, append: &Append) -> RaftEvent {
    let Append { term, prev, entries, commit, round, has_space: _ } = append;
    RaftEvent::SendAppend {
        to,
        term: term.0,
        prev: *prev,
        entries: entries.iter().map(traced_entry).collect(),
        commit: commit.0,
        round: *round,
    }
}

fn traced_entry(entry: &Entry) -> Held {
    let bytes = postcard::to_allocvec(&entry.payload).expect("a payload has no open end");
    let digest = xxhash_rust::xxh3::xxh3_64(&bytes).to_le_bytes();
    let digest = u32::from_le_bytes([digest[0], digest[1], digest[2], digest[3]]);
    let command = entry.payload.command().is_some();
    Held { term: entry.term.0, command, digest }
}
