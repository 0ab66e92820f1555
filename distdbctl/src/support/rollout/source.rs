//! The reads from which a look at a rollout is made.

use common::identity::ClusterId;

use crate::support::rollout::records::{
    PrefixState, ProcessReport, RolloutRecord, StoredRecords, Written,
};
use crate::term::error::CliError;

/// A cluster, or the simulation's model of one. A read at a revision that is compacted, or was
/// lost in a restore, fails with `compacted`.
pub(crate) trait RolloutSource {
    /// The id changes when a cluster is created anew, restored or recovered.
    fn read_cluster_id(&mut self) -> Result<Option<ClusterId>, CliError>;

    /// The three records as they are stored, including foreign ones.
    fn read_records(&mut self) -> Result<StoredRecords, CliError>;

    /// The value that the key `good` had at a revision.
    fn read_good_at(
        &mut self,
        is_set_apart: bool,
        at: u64,
    ) -> Result<Option<Written<RolloutRecord>>, CliError>;

    /// The state now, or `at` a revision. It is named by the revision at which it was read.
    fn read_state(&mut self, at: Option<u64>) -> Result<PrefixState, CliError>;

    /// The cluster's latest revision, if no key of the prefix was written or deleted since `state`
    /// was read. This transfers no values.
    fn revision_if_unchanged(&mut self, state: &PrefixState) -> Result<Option<u64>, CliError>;

    /// How many keys the prefix had at a revision.
    fn count_keys(&mut self, at: u64) -> Result<usize, CliError>;

    fn read_lock(&mut self) -> Result<LockStatus, CliError>;

    /// The reports of the rollout's processes, whatever their prefixes.
    fn read_processes(&mut self) -> Result<Vec<Written<ProcessReport>>, CliError>;
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct LockStatus {
    /// The token of the holder; `None` if the lock is free.
    pub(crate) token: Option<u64>,
    pub(crate) waiting: u64,
}

impl LockStatus {
    /// Whether nobody holds or awaits the lock.
    pub(crate) fn is_idle(self) -> bool {
        self.token.is_none() && self.waiting == 0
    }
}
