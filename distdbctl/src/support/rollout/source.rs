//! The reads from which a view of a rollout is built.

use common::identity::ClusterId;

use crate::support::rollout::records::{
    PrefixState, ProcessReport, RolloutRecord, StoredRecords, Written,
};
use crate::term::error::CliError;

/// The source of a rollout's data: a cluster, or the simulation's model of one. A read at a
/// revision that is compacted, or was lost in a restore, fails with `compacted`.
pub(crate) trait RolloutSource {
    /// Reads the cluster's id, which changes when the cluster is rebuilt, restored or recovered.
    fn read_cluster_id(&mut self) -> Result<Option<ClusterId>, CliError>;

    /// Reads `good`, `trying` and `failed` as they are stored, even if they come from an earlier
    /// cluster.
    fn read_records(&mut self) -> Result<StoredRecords, CliError>;

    /// Reads the `good` record as it was at the revision `at`.
    fn read_good_at(
        &mut self,
        is_set_apart: bool,
        at: u64,
    ) -> Result<Option<Written<RolloutRecord>>, CliError>;

    /// Reads the prefix at the revision `at`, or at the latest one. The state's `revision` is that
    /// of the read, not that of the last change.
    fn read_state(&mut self, at: Option<u64>) -> Result<PrefixState, CliError>;

    /// Returns the cluster's latest revision if no key of the prefix was written or deleted since
    /// `state` was read. This transfers no values.
    fn revision_if_unchanged(&mut self, state: &PrefixState) -> Result<Option<u64>, CliError>;

    /// Counts the keys that the prefix had at the revision `at`.
    fn count_keys(&mut self, at: u64) -> Result<usize, CliError>;

    fn read_lock(&mut self) -> Result<LockStatus, CliError>;

    /// Reads the reports of all the rollout's processes, including those with other prefixes.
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
