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
    /// The candidate that the node has voted for in `term`.
    pub voted_for: Option<NodeId>,
    /// The node's commit index when it wrote this record.
    pub commit_index: Index,
    /// The change at the end of the log; `None` if the log did not change.
    pub tail: Option<Tail>,
}

/// A change at the end of the log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tail {
    /// The entry that precedes `entries`, which replace everything after it. If the log does not
    /// have this entry, a snapshot that ends with it has replaced the log.
    pub prev: EntryId,
    /// The entries after `prev`.
    pub entries: Vec<Entry>,
}

impl Record {
    /// The index of the last entry in the record, or 0 if it has no tail. The record can be deleted
    /// once a snapshot covers that entry.
    pub fn mark(&self) -> u64 {
        self.tail.as_ref().map_or(0, |tail| tail.prev.index.0 + tail.entries.len() as u64)
    }

    /// Returns this record without its entries. A newer frame must repeat the term, vote and commit
    /// index before this record's frame is deleted.
    pub fn without_tail(&self) -> Self {
        let Self { term, voted_for, commit_index, tail: _ } = *self;
        Self { term, voted_for, commit_index, tail: None }
    }
}

impl Tail {
    /// Applies this change to `log`, during recovery.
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
