//! The payload of a log frame: what one commit adds.

use std::borrow::Borrow;

use serde::{Deserialize, Serialize};

use crate::storage::extent::{SnapshotCoverage, WalIndexCoverage};
use crate::{causal, raft};

/// The records of a commit: borrowed for writing, owned after reading.
///
/// Every commit has term and vote, as soon as there are any; one without a record of Raft repeats
/// the last ones. So the newest frame always has them, whatever older frames are deleted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct WalCommitRecords<R, C> {
    pub(super) raft: Option<R>,
    pub(super) causal: Option<C>,
}

impl<R: Borrow<raft::record::Record>, C: Borrow<causal::record::Record>> WalCommitRecords<R, C> {
    /// The range of both logs that it covers.
    pub(super) fn extent(&self) -> WalIndexCoverage {
        let raft = self.raft.as_ref().map(Borrow::borrow);
        let causal = self.causal.as_ref().map(Borrow::borrow);
        let marks = SnapshotCoverage {
            raft: raft.map_or(0, raft::record::Record::mark),
            causal: causal.map_or(0, causal::record::Record::mark),
        };
        let raft_behind =
            raft.and_then(|record| record.tail.as_ref()).map(|tail| tail.prev.index.0);
        WalIndexCoverage { marks, raft_behind }
    }
}
