//! The records that Raft adds to the write-ahead log, one for each batch.

use distdb_protocol::identity::NodeId;
use distdb_protocol::term::{EntryId, Index, Term};
use serde::{Deserialize, Serialize};

use crate::consensus::log::{Entry, Log};

/// One Raft record in the write-ahead log: a change of the persistent state (Raft Figure 2). Term,
/// vote and commit index are always included, so the newest record is enough to restore them.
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

/// The Raft log entries in one write-ahead log record. They are appended after the entry `prev`,
/// and replace any entries that followed it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tail {
    /// The id of the entry just before `entries`. On replay, the log is truncated after it, and
    /// `entries` are appended.
    ///
    /// If the replayed log lacks this entry, the node had installed a snapshot that ends with it.
    /// The log replayed so far is then discarded.
    pub prev: EntryId,
    /// The entries after `prev`.
    pub entries: Vec<Entry>,
}

impl Record {
    /// The index of the last log entry in this write-ahead log record, or 0 if the record does not
    /// change the log. The record can be deleted once a snapshot covers that index.
    pub fn mark(&self) -> u64 {
        self.tail.as_ref().map_or(0, |tail| tail.prev.index.0 + tail.entries.len() as u64)
    }

    /// Returns a copy of this record without its log entries. Before the record is deleted from the
    /// write-ahead log, this copy must be written, so that the term, vote and commit index are not
    /// lost.
    pub(crate) fn without_tail(&self) -> Self {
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
