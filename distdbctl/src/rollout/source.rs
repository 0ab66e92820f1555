//! The reads from which a view of a rollout is built.

use distdb_protocol::identity::ClusterId;

use crate::error::CliError;
use crate::rollout::records::{PrefixState, ProcessReport, RolloutRecord, StoredRecords, Written};

/// The reads that are needed to follow a rollout, served by a real cluster or by a simulated one. A
/// read fails with the error `compacted` if its revision was compacted, or lost in a restore.
pub(crate) trait RolloutSource {
    /// Reads the cluster's id, which changes when the cluster is rebuilt, restored or recovered.
    fn read_cluster_id(&mut self) -> Result<Option<ClusterId>, CliError>;

    /// Reads the rollout's records of which configuration works (`good`), is being tested
    /// (`trying`) and has failed (`failed`). The caller must filter out records that were copied
    /// from an earlier cluster.
    fn read_records(&mut self) -> Result<StoredRecords, CliError>;

    /// Reads the record of the rollout's last working configuration, as it was at the revision
    /// `at`. It is read from the key `good/PREFIX` if `is_set_apart`, and otherwise from `good`.
    /// Returns `None` if there was no such record.
    fn read_good_at(
        &mut self,
        is_set_apart: bool,
        at: u64,
    ) -> Result<Option<Written<RolloutRecord>>, CliError>;

    /// Reads the keys and values under the rollout's prefix at the revision `at`; `None` means the
    /// latest. The result's `revision` is the revision of the read, not that of the keys' last
    /// change.
    fn read_state(&mut self, at: Option<u64>) -> Result<PrefixState, CliError>;

    /// Checks, without transferring values, whether the keys in `state` are still current. Returns
    /// the cluster's latest revision if so, and `None` if a key under the prefix was written or
    /// deleted.
    fn revision_if_unchanged(&mut self, state: &PrefixState) -> Result<Option<u64>, CliError>;

    /// Counts the keys that the prefix had at the revision `at`.
    fn count_keys(&mut self, at: u64) -> Result<usize, CliError>;

    fn read_lock(&mut self) -> Result<LockStatus, CliError>;

    /// Reads the status report of every process in the rollout. If the rollout distributes several
    /// key prefixes, the result covers all of them.
    fn read_processes(&mut self) -> Result<Vec<Written<ProcessReport>>, CliError>;
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct LockStatus {
    /// The fencing token of the lock's holder; `None` if the lock is free.
    pub(crate) token: Option<u64>,
    pub(crate) waiting: u64,
}

impl LockStatus {
    /// Whether nobody holds or awaits the lock.
    pub(crate) fn is_idle(self) -> bool {
        self.token.is_none() && self.waiting == 0
    }
}
