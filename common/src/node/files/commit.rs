//! The payload of a log frame: the records that one commit adds.

use std::borrow::Borrow;

use serde::{Deserialize, Serialize};

use crate::consensus;
use crate::modes::causal;
use crate::storage::extent::{SnapshotCoverage, WalIndexCoverage};

/// The payload of one frame (entry) of the write-ahead log: at most one record each from Raft and
/// from causal mode. `R` and `C` are references when writing, and owned records when reading.
///
/// If Raft has nothing new to save, `raft` repeats the last saved term and vote, if any. So old
/// frames can be deleted without losing the vote.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct WalCommitRecords<R, C> {
    pub(super) raft: Option<R>,
    pub(super) causal: Option<C>,
}

impl<R: Borrow<consensus::record::Record>, C: Borrow<causal::record::Record>>
    WalCommitRecords<R, C>
{
    /// Returns the positions that these records cover in Raft's log and in causal mode's log.
    pub(super) fn extent(&self) -> WalIndexCoverage {
        let raft = self.raft.as_ref().map(Borrow::borrow);
        let causal = self.causal.as_ref().map(Borrow::borrow);
        let marks = SnapshotCoverage {
            raft: raft.map_or(0, consensus::record::Record::mark),
            causal: causal.map_or(0, causal::record::Record::mark),
        };
        let raft_behind =
            raft.and_then(|record| record.tail.as_ref()).map(|tail| tail.prev.index.0);
        WalIndexCoverage { marks, raft_behind }
    }
}
