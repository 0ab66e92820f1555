//! The changes that the next commit makes durable.

use crate::observe::RaftEvent;
use crate::raft::record::{Record, Tail};
use crate::raft::{Effects, Raft};
use crate::sizes::RAFT_RECORD_BYTES_MAX;
use crate::term::Index;

/// Changes since the last frame.
#[derive(Debug, Default)]
pub(super) struct Unsaved {
    /// Whether term or vote has changed.
    pub(super) vote: bool,
    /// The first changed entry of the log.
    pub(super) from: Option<Index>,
    /// The commit index in the last frame.
    pub(super) commit_index: Index,
}

impl Unsaved {
    pub(super) fn log_from(&mut self, index: Index) {
        self.from = Some(self.from.map_or(index, |from| from.min(index)));
    }
}

impl Raft {
    /// The size of the log entries in the next frames.
    pub(crate) fn unsaved_bytes(&self) -> u64 {
        self.unsaved.from.map_or(0, |from| self.log.bytes_behind(from.previous()))
    }

    /// The size of the entries that are not applied yet.
    pub(crate) fn unapplied_bytes(&self) -> u64 {
        self.log.bytes_behind(self.last_applied)
    }

    /// The next commit saves the commit index, even if nothing else has changed.
    pub(crate) fn save_commit(&mut self) {
        self.unsaved.vote = true;
    }

    /// The commit index that is on the disk.
    pub(crate) fn saved_commit(&self) -> Index {
        self.unsaved.commit_index
    }

    /// Saves term, vote, commit index and new log entries, in one frame, or in several if they are
    /// long. A crash between two frames only loses entries that were not acknowledged yet.
    pub(super) fn save(&mut self, effects: &mut Effects) {
        let mut from = self.unsaved.from.take();
        if from.is_none() && !self.unsaved.vote {
            return;
        }
        let (term, voted_for, commit_index) = (self.term, self.voted_for, self.commit_index);
        let last = self.log.last();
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
        self.unsaved = Unsaved { commit_index, ..Unsaved::default() };
        self.durable = last.index;
        self.trace(effects, |_| RaftEvent::Sync { term: term.0, voted_for, last });
    }
}
