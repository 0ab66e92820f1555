//! Tracks which changes of Raft's persistent state are unsaved, being synced, or durable. A *frame*
//! is one record in the write-ahead log.

use std::time::Duration;

use distdb_protocol::identity::NodeId;
use distdb_protocol::sizes::{RAFT_RECORD_BYTES_MAX, UNSYNCED_BYTES_MAX};
use distdb_protocol::term::{EntryId, Index, Term};
use distdb_protocol::time::Time;

use crate::consensus::record::{Record, Tail};
use crate::consensus::{Effects, Raft, RaftRole, SendTiming, Standing};
use crate::observe::RaftEvent;
use crate::step::held_effects::{AwaitedSyncGroup, FlushSaveMode};

/// After a slow sync of its vote, a node extends its election timer, so that voters with slow disks
/// have time to answer. This caps the extension, in election timeouts.
const VOTING_TIMEOUTS_MAX: u32 = 5;

/// The changes of Raft's persistent state that have not been handed to the write-ahead log yet.
#[derive(Debug, Default)]
pub(super) struct UnsavedRaftChanges {
    /// Whether the term, vote or commit index must be written to the write-ahead log, even if there
    /// are no new entries.
    pub(super) vote: bool,
    /// The index of the first log entry that must be written; `None` if there is none.
    pub(super) from: Option<Index>,
    /// The commit index that was last handed to the write-ahead log.
    pub(super) commit_index: Index,
}

/// Raft's persistent state apart from the log entries. Every Raft record in the write-ahead log
/// repeats it.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct HardState {
    pub(super) term: Term,
    pub(super) voted_for: Option<NodeId>,
    pub(super) commit_index: Index,
}

/// The Raft state that is being synced to the write-ahead log on disk.
#[derive(Debug, Clone, Copy)]
pub(super) struct RunningSync {
    saved: HardState,
    /// The last log entry that this disk sync covers.
    last: EntryId,
    /// The last log entry that this disk sync covers and that has not been truncated from the log
    /// since the sync began.
    kept: Index,
    since: Time,
}

impl UnsavedRaftChanges {
    pub(super) fn log_from(&mut self, index: Index) {
        self.from = Some(self.from.map_or(index, |from| from.min(index)));
    }

    fn is_empty(&self) -> bool {
        self.from.is_none() && !self.vote
    }
}

impl Raft {
    /// The size of the log entries that the next save will write.
    pub(crate) fn unsaved_bytes(&self) -> u64 {
        self.unsaved.from.map_or(0, |from| self.log.bytes_behind(from.previous()))
    }

    /// The number of writes that have not been handed to the write-ahead log yet. Returns
    /// `None` instead if a new term or vote is also waiting to become durable.
    pub(crate) fn unsaved_writes(&self) -> Option<u64> {
        let count = |from: Index| self.log.writes_after(from.previous());
        self.is_vote_durable().then(|| self.unsaved.from.map_or(0, count))
    }

    /// The number of writes that are not known to be committed.
    pub(crate) fn uncommitted_writes(&self) -> u64 {
        self.log.writes_after(self.commit_index)
    }

    /// The size of the entries that are not applied yet.
    pub(crate) fn unapplied_bytes(&self) -> u64 {
        self.log.bytes_behind(self.last_applied)
    }

    /// The size of the entries that are not on this node's disk yet.
    pub(crate) fn unsynced_bytes(&self) -> u64 {
        self.log.bytes_behind(self.durable)
    }

    /// Whether the log entries that are not synced to disk yet have reached their size limit, so
    /// that a leader must stop appending. Always false unless syncs run in the background.
    pub(crate) fn is_backlog_full(&self) -> bool {
        self.has_writer && self.unsynced_bytes() >= UNSYNCED_BYTES_MAX as u64
    }

    /// Makes the next `save` write a record to the write-ahead log even if nothing else has
    /// changed, so that the commit index reaches the disk. The flag `unsaved.vote` requests such a
    /// record, which holds the term, the vote and the commit index.
    pub(crate) fn save_commit(&mut self) {
        self.unsaved.vote = true;
    }

    /// The commit index that is stored on this node's disk, which may be behind the one in memory.
    pub(crate) fn saved_commit(&self) -> Index {
        self.saved.commit_index
    }

    /// The index of the last entry that is synced to this node's disk.
    #[cfg(test)]
    pub(crate) fn durable_index(&self) -> u64 {
        self.durable.0
    }

    /// Whether a sync has been running for an election timeout.
    pub(crate) fn is_disk_stalled(&self, now: Time) -> bool {
        self.syncing.is_some_and(|sync| now.since(sync.since) >= self.config.election_timeout)
    }

    /// Whether the current term is on the disk. No message is sent in a term before that.
    pub(super) fn is_term_durable(&self) -> bool {
        self.saved.term == self.term
    }

    pub(super) fn is_vote_durable(&self) -> bool {
        self.is_term_durable() && self.saved.voted_for == self.voted_for
    }

    /// Returns the disk sync that outgoing messages and replies must wait for, so that the Raft
    /// state they rely on is durable. Call it after `flush`, which ends each batch of events and
    /// saves that state.
    ///
    /// - If an earlier sync kept `flush` from saving (`is_postponed`), any unsaved changes need the
    ///   next sync.
    /// - Otherwise the running sync, if any, is enough. Changes that `flush` made after saving
    ///   don't matter, because none of its messages relies on them.
    pub(crate) fn wait(&self, is_postponed: bool) -> AwaitedSyncGroup {
        if is_postponed && !self.unsaved.is_empty() {
            return AwaitedSyncGroup::Next;
        }
        if self.syncing.is_some() { AwaitedSyncGroup::Running } else { AwaitedSyncGroup::Over }
    }

    /// Writes the term, vote, commit index and new log entries to the write-ahead log. Large
    /// entries are split over several records. A crash between two records loses only entries that
    /// were not acknowledged yet.
    pub(super) fn save(&mut self, now: Time, effects: &mut Effects) {
        self.has_writer = effects.saving != FlushSaveMode::Blocking;
        let last = self.log.last();
        if let RaftRole::Leader(leader) = &mut self.role
            && self.durable < last.index
        {
            leader.disk.delay.on_sent(now, last.index);
        }
        if self.unsaved.is_empty() || effects.saving == FlushSaveMode::Postponed {
            return;
        }
        let term = self.term;
        let voted_for = self.voted_for;
        let commit_index = self.commit_index;
        let mut from = self.unsaved.from;
        loop {
            let tail = from.map(|from| {
                let prev = self.log.id_at(from.previous()).expect("what is unsaved is in the log");
                Tail { prev, entries: self.log.slice(from, RAFT_RECORD_BYTES_MAX) }
            });
            let record = Record { term, voted_for, commit_index, tail };
            from = Some(Index(record.mark()).next()).filter(|next| *next <= last.index);
            let is_last = record.tail.is_none() || from.is_none();
            effects.persist(record);
            if is_last {
                break;
            }
        }
        self.unsaved = UnsavedRaftChanges { commit_index, ..UnsavedRaftChanges::default() };
        let saved = HardState { term, voted_for, commit_index };
        self.syncing = Some(RunningSync { saved, last, kept: last.index, since: now });
        if effects.saving == FlushSaveMode::Blocking {
            self.end_sync(now, effects);
        } else {
            self.trace(effects, |_| RaftEvent::BeginSync);
        }
    }

    /// Called when the log was truncated after `index`. Ensures that no later index counts as
    /// durable, either now or when the running disk sync finishes.
    pub(super) fn limit_durable_to(&mut self, index: Index) {
        self.durable = self.durable.min(index);
        if let Some(syncing) = &mut self.syncing {
            syncing.kept = syncing.kept.min(index);
        }
    }

    pub(super) fn on_durable(&mut self, now: Time, effects: &mut Effects) {
        let was_voting = self.voted_for.is_some() && !self.is_vote_durable();
        let took = self.syncing.map_or(Duration::ZERO, |syncing| now.since(syncing.since));
        self.end_sync(now, effects);
        self.health.on_synced(now);
        effects.release_durable_events();
        // If this sync has made a vote durable, restart the election timer: the vote or the vote
        // requests are only sent now. Extend the timer by twice this sync's duration, since another
        // voter may need to finish one sync and then sync its own vote.
        if was_voting && self.leader().is_none() && self.standing != Standing::Removed {
            self.restart_election_timer(
                now + (took * 2).min(self.config.election_timeout * VOTING_TIMEOUTS_MAX),
            );
        }
        self.advance_commit(now, effects, SendTiming::Now);
    }

    /// Records that the running disk sync has finished, so that the term, vote and entries it
    /// covers are durable. Spec: Sync.
    fn end_sync(&mut self, now: Time, effects: &mut Effects) {
        let Some(RunningSync { saved, last, kept, .. }) = self.syncing.take() else { return };
        self.saved = saved;
        // Take the maximum: a snapshot installed during the sync may already cover later entries.
        self.durable = self.durable.max(kept);
        let HardState { term, voted_for, .. } = saved;
        self.trace(effects, |_| RaftEvent::Sync { term: term.0, voted_for, last });
        self.measure_own_disk(now);
        if let RaftRole::Leader(leader) = &mut self.role {
            leader.steering.on_stored();
        }
    }

    /// Panics if the Raft state in memory contradicts what was saved to disk. Also panics if a new
    /// term, vote or entry is neither written nor marked as unsaved, since it would never reach the
    /// disk.
    pub(super) fn check_persistence(&self) {
        let written = self.syncing.map_or(self.saved, |sync| sync.saved);
        for earlier in [self.saved, written] {
            assert!(earlier.term <= self.term, "terms never fall");
            assert!(earlier.commit_index <= self.commit_index, "the commit index never falls");
            if earlier.term == self.term && earlier.voted_for.is_some() {
                assert_eq!(earlier.voted_for, self.voted_for, "a node votes once in a term");
            }
        }
        let is_vote_written = written.term == self.term && written.voted_for == self.voted_for;
        assert!(is_vote_written || self.unsaved.vote, "a new term or vote is saved");

        let last = self.log.last().index;
        let last_written = self.syncing.map_or(self.durable, |sync| sync.kept.max(self.durable));
        assert!(last_written <= last, "only entries in the log count as durable");
        let first_unsaved = self.unsaved.from.unwrap_or(last.next());
        assert!(first_unsaved <= last_written.next(), "every entry is saved");
    }
}
