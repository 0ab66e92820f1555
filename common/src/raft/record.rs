//! The records that Raft adds to the write-ahead log, one for each batch.

use serde::{Deserialize, Serialize};

use crate::identity::NodeId;
use crate::raft::log::{Entry, Log};
use crate::term::{EntryId, Index, Term};

/// The persistent state that a batch changes (Raft Figure 2). Term, vote and commit index are
/// always included, so the newest frame is enough to restore them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    pub term: Term,
    /// The vote in this term.
    pub voted_for: Option<NodeId>,
    /// The last commit index that it knew.
    pub commit_index: Index,
    /// The new end of the log; `None` if it did not change.
    pub tail: Option<Tail>,
}

/// A change at the end of the log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tail {
    /// The entry before the new ones; all entries after it were removed. If the log has no such
    /// entry, a snapshot up to it has replaced the log.
    pub prev: EntryId,
    /// The entries after `prev`.
    pub entries: Vec<Entry>,
}

impl Record {
    /// The last entry in the record. It can be deleted once a snapshot covers that entry.
    pub fn mark(&self) -> u64 {
        self.tail.as_ref().map_or(0, |tail| tail.prev.index.0 + tail.entries.len() as u64)
    }

    /// This record without entries: a newer frame must include this before the old one is deleted.
    pub fn without_tail(&self) -> Self {
        let Self { term, voted_for, commit_index, tail: _ } = *self;
        Self { term, voted_for, commit_index, tail: None }
    }
}

impl Tail {
    /// Repeats the change on `log`.
    pub fn replay(self, log: &mut Log) {
        if log.id_at(self.prev.index) == Some(self.prev) {
            log.truncate(self.prev.index.next());
        } else {
            *log = Log::behind(self.prev);
        }
        for entry in self.entries {
            log.append(entry);
        }
    }
}
