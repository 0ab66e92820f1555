//! Saved before it is sent: a term, a vote or an acknowledgement leaves a node only after it is on
//! disk, and a leader commits only what a majority has on disk. Persistent: a restart finds
//! everything that was synced. Monotone: term, commit index and applied index never decrease while
//! a process runs.
//!
//! Source: Raft Figure 2, "updated on stable storage before responding to RPCs". TLA+:
//! `TermMonotone`, `CommitMonotone`, `AckedDurable`. Pitfalls R1, R20, D1.

use std::collections::BTreeMap;

use common::consensus::log::Log;
use common::consensus::message::Message;
use common::consensus::{self, Raft};
use common::node::{Node, Record};
use common::observe::{Event, Observed};
use common::step::Outbox;
use distdb_protocol::identity::NodeId;
use distdb_protocol::term::{EntryId, Index, Match};

use super::elections::{of_raft, vote_in};

/// What each node's disk has, by the records that were synced.
#[derive(Debug, Default)]
pub(super) struct PersistenceCheck {
    disks: BTreeMap<NodeId, PersistedRaftState>,
    running: BTreeMap<NodeId, LogPosition>,
}

#[derive(Debug, Default)]
struct PersistedRaftState {
    term: u64,
    voted_for: Option<NodeId>,
    log: Log,
    /// The last entry of the last snapshot that the node has received.
    snapshot: EntryId,
    /// The group that is on its way: after a crash, the disk may have it or not.
    pending: Vec<consensus::record::Record>,
}

#[derive(Debug, Clone, Copy)]
struct LogPosition {
    term: u64,
    commit: u64,
    applied: u64,
}

impl PersistedRaftState {
    fn has(&self, entry: EntryId) -> bool {
        entry.index <= self.snapshot.index.max(self.log.base().index)
            || self.log.id_at(entry.index) == Some(entry)
    }

    /// A received snapshot replaces a log that does not lead up to it.
    fn follow_snapshot(&mut self) {
        if self.snapshot.index > self.log.base().index {
            self.log.restart(self.snapshot);
        }
    }

    fn judge(&self, (from, to): (NodeId, NodeId), message: &Message, log: &Log) -> bool {
        if let Some((term, candidate)) = vote_in(from, to, message) {
            return self.term > term || self.term == term && self.voted_for == Some(candidate);
        }
        if let Message::Append(append) = message {
            return append.term.0 <= self.term;
        }
        let Message::Appended(appended) = message else { return true };
        let acknowledged = match appended.outcome {
            Match::Up(index) => log.id_at(index),
            Match::Conflict { .. } => None,
        };
        appended.term.0 <= self.term && acknowledged.is_none_or(|entry| self.has(entry))
    }
}

impl PersistenceCheck {
    pub(super) fn on_start(&mut self, node: NodeId, raft: &Raft) -> Result<(), String> {
        let term = raft.term();
        let voted_for = raft.voted_for();
        let log = raft.log();
        let found = PersistedRaftState {
            term,
            voted_for,
            log: log.clone(),
            ..PersistedRaftState::default()
        };
        let Some(before) = self.disks.insert(node, found) else { return Ok(()) };
        let is_under_way = !before.pending.is_empty();
        let is_vote_kept =
            voted_for == before.voted_for || before.voted_for.is_none() && is_under_way;
        if term < before.term || term == before.term && !is_vote_kept {
            let PersistedRaftState { term: had, voted_for: vote, .. } = before;
            return Err(format!(
                "term {had}, vote {vote:?} became term {term}, vote {voted_for:?}"
            ));
        }
        // The pending group, or a snapshot that the process has not seen, may replace entries.
        let tails = before.pending.iter().filter_map(|record| record.tail.as_ref());
        let kept = tails.map(|tail| tail.prev.index).fold(before.log.last().index, Index::min);
        let is_replaced = before.log.id_at(log.base().index) != Some(log.base());
        let is_held = kept <= log.base().index || log.id_at(kept) == before.log.id_at(kept);
        if is_held || is_replaced && log.base().index > before.log.base().index {
            return Ok(());
        }
        Err(format!("a log up to {kept:?} became one from {:?} to {:?}", log.base(), log.last()))
    }

    pub(super) fn on_round(&mut self, node: NodeId, records: &[Record], events: &[Observed]) {
        let disk = self.disks.entry(node).or_default();
        for record in records {
            if let Record::Raft(record) = record {
                disk.pending.push(record.clone());
            }
        }
        for Observed { event, .. } in events {
            if let Event::InstallSnapshot { last } = event {
                disk.snapshot = *last;
                disk.follow_snapshot();
            }
        }
    }

    pub(super) fn on_synced(&mut self, node: NodeId) {
        let disk = self.disks.entry(node).or_default();
        for record in std::mem::take(&mut disk.pending) {
            disk.term = record.term.0;
            disk.voted_for = record.voted_for;
            if let Some(tail) = record.tail {
                tail.replay(&mut disk.log);
            }
        }
        disk.follow_snapshot();
    }

    pub(super) fn has_term(&self, node: NodeId, term: u64) -> bool {
        self.disks.get(&node).is_some_and(|disk| disk.term == term)
    }

    /// Judges what a node is about to send, and what it has committed as leader.
    pub(super) fn judge(
        &self,
        node: NodeId,
        outbox: &Outbox<Node>,
        raft: &Raft,
    ) -> Result<(), String> {
        let disk = &self.disks[&node];
        let mut messages = of_raft(&outbox.messages);
        if let Some((_, early)) =
            messages.find(|(to, message)| !disk.judge((node, *to), message, raft.log()))
        {
            let PersistedRaftState { term, voted_for, log, .. } = disk;
            let last = log.last();
            return Err(format!("{early:?} leaves term {term}, vote {voted_for:?}, log {last:?}"));
        }
        let has = |is_it: fn(&Event) -> bool| outbox.events().any(is_it);
        let is_settled = !has(|event| {
            matches!(event, Event::ProposeConfiguration { .. } | Event::BecomeLeader { .. })
        });
        if raft.leads()
            && is_settled
            && has(|event| matches!(event, Event::AdvanceCommit { .. }))
            && let Some(entry) = raft.log().id_at(Index(raft.commit_index()))
        {
            let has_it = |voter| self.disks.get(&voter).is_some_and(|disk| disk.has(entry));
            if !raft.configuration().is_majority(has_it) {
                return Err(format!("{node} commits {entry:?}, which no majority has on disk"));
            }
        }
        Ok(())
    }

    pub(super) fn compare(&mut self, node: NodeId, raft: &Raft) -> Result<(), String> {
        let term = raft.term();
        let commit = raft.commit_index();
        let applied = raft.applied_index();
        let position = LogPosition { term, commit, applied };
        let Some(before) = self.running.insert(node, position) else { return Ok(()) };
        let fell = term < before.term || commit < before.commit || applied < before.applied;
        if fell || applied > commit || commit > raft.log().last().index.0 {
            return Err(format!("{node} was at {before:?}, is at {position:?}"));
        }
        Ok(())
    }

    pub(super) fn on_crash(&mut self, node: NodeId) {
        self.running.remove(&node);
    }
}
