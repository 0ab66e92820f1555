//! Which changes are saved next, which are being synced, and which are durable.

use std::time::Duration;

use crate::identity::NodeId;
use crate::observe::RaftEvent;
use crate::protocol::held_effects::{AwaitedSyncGroup, FlushSaveMode};
use crate::raft::record::{Record, Tail};
use crate::raft::{Effects, Raft, RaftRole, SendTiming, Standing};
use crate::sizes::{RAFT_RECORD_BYTES_MAX, UNSYNCED_BYTES_MAX};
use crate::term::{EntryId, Index, Term};
use crate::time::Time;

/// An election waits for slow disks for at most so many additional election timeouts.
const VOTING_TIMEOUTS_MAX: u32 = 5;

/// Changes since the last frame.
#[derive(Debug, Default)]
pub(super) struct UnsavedRaftChanges {
    /// Whether a frame is needed even without entries: for term, vote or commit index.
    pub(super) vote: bool,
    /// The first changed entry of the log.
    pub(super) from: Option<Index>,
    /// The commit index in the last frame.
    pub(super) commit_index: Index,
}

/// What a frame has beside its entries.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct HardState {
    pub(super) term: Term,
    pub(super) voted_for: Option<NodeId>,
    pub(super) commit_index: Index,
}

/// The frames that are being synced.
#[derive(Debug, Clone, Copy)]
pub(super) struct RunningSync {
    saved: HardState,
    /// The last entry in the frames.
    last: EntryId,
    /// The last entry in the frames that is still in the log.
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
    /// The size of the log entries in the next frames.
    pub(crate) fn unsaved_bytes(&self) -> u64 {
        self.unsaved.from.map_or(0, |from| self.log.bytes_behind(from.previous()))
    }

    /// The number of entries in the next frames; `None` if they have a new term or vote.
    pub(crate) fn unsaved_entries(&self) -> Option<u64> {
        let count = |from: Index| self.log.last().index.next().0.saturating_sub(from.0);
        self.is_vote_durable().then(|| self.unsaved.from.map_or(0, count))
    }

    /// The number of entries that are not known to be committed.
    pub(crate) fn uncommitted_entries(&self) -> u64 {
        self.log.last().index.0.saturating_sub(self.commit_index.0)
    }

    /// The size of the entries that are not applied yet.
    pub(crate) fn unapplied_bytes(&self) -> u64 {
        self.log.bytes_behind(self.last_applied)
    }

    /// The size of the entries that are not on this node's disk yet.
    pub(crate) fn unsynced_bytes(&self) -> u64 {
        self.log.bytes_behind(self.durable)
    }

    /// Whether so much waits for the disk that a leader must not add more.
    pub(crate) fn is_backlog_full(&self) -> bool {
        self.has_writer && self.unsynced_bytes() >= UNSYNCED_BYTES_MAX as u64
    }

    /// The next batch saves the commit index, even if nothing else has changed.
    pub(crate) fn save_commit(&mut self) {
        self.unsaved.vote = true;
    }

    /// The commit index that is on the disk.
    pub(crate) fn saved_commit(&self) -> Index {
        self.saved.commit_index
    }

    /// The last entry that is on the disk.
    pub fn durable_index(&self) -> u64 {
        self.durable.0
    }

    /// Whether a sync has been running for an election timeout.
    pub(crate) fn is_disk_stalled(&self, now: Time) -> bool {
        self.syncing.is_some_and(|it| now.since(it.since) >= self.config.election_timeout)
    }

    /// Nothing is sent in a term before this holds.
    pub(super) fn is_term_durable(&self) -> bool {
        self.saved.term == self.term
    }

    pub(super) fn is_vote_durable(&self) -> bool {
        self.is_term_durable() && self.saved.voted_for == self.voted_for
    }

    /// What an effect waits for that promises the state after a flush. Changes that follow the
    /// save within a flush promise nothing.
    pub(crate) fn wait(&self, is_postponed: bool) -> AwaitedSyncGroup {
        if is_postponed && !self.unsaved.is_empty() {
            return AwaitedSyncGroup::Next;
        }
        if self.syncing.is_some() { AwaitedSyncGroup::Running } else { AwaitedSyncGroup::Over }
    }

    /// Saves term, vote, commit index and new log entries, in one frame, or in several if they are
    /// long. A crash between two frames only loses entries that were not acknowledged yet.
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

    /// The entries after `index` were removed from the log, so a sync of them no longer counts.
    pub(super) fn keep_only(&mut self, index: Index) {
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
        // The vote, or the request for votes, leaves only now: the election has just begun. The
        // other voters may have to end a sync as long as this one, and then make their own.
        if was_voting && self.leader().is_none() && self.standing != Standing::Removed {
            self.await_leader(
                now + (took * 2).min(self.config.election_timeout * VOTING_TIMEOUTS_MAX),
            );
        }
        self.advance_commit(now, effects, SendTiming::Now);
    }

    /// Spec: Sync.
    fn end_sync(&mut self, now: Time, effects: &mut Effects) {
        let Some(RunningSync { saved, last, kept, .. }) = self.syncing.take() else { return };
        // A snapshot may have got ahead of these frames.
        self.saved = saved;
        self.durable = self.durable.max(kept);
        let HardState { term, voted_for, .. } = saved;
        self.trace(effects, |_| RaftEvent::Sync { term: term.0, voted_for, last });
        self.time_own_disk(now);
        if let RaftRole::Leader(leader) = &mut self.role {
            leader.steering.on_stored();
        }
    }
}
