//! A view of a rollout at one moment: its records, the states that they name, and its lock.

use distdb_protocol::identity::ClusterId;

use crate::rollout::records::{PrefixState, RolloutRecord, RolloutRecords, StoredRecords};
use crate::rollout::source::LockStatus;

/// Whether a rollout's `trying` or `failed` record is about the current version of the keys, or
/// about an earlier one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RecordSubject {
    Current,
    Outdated,
}

impl RecordSubject {
    /// Checks whether `named`, the configuration that was being tried or has failed, is still the
    /// `current` one. `named` is `None` if compaction has discarded that configuration, which
    /// counts as outdated.
    pub(super) fn of(named: Option<PrefixState>, current: &PrefixState) -> Self {
        if named.is_some_and(|state| state.is_same_as(current)) {
            Self::Current
        } else {
            Self::Outdated
        }
    }
}

/// A rollout's status, as one process has read it: the current configuration, and the records of
/// which versions work or have failed. The records are read first, so they never refer to a newer
/// version than `current`.
#[derive(Debug, Clone)]
pub(crate) struct RolloutView {
    pub(crate) stored: StoredRecords,
    pub(crate) current: PrefixState,
    /// The latest rolled-out configuration that is known to work. `None` if none is recorded, or if
    /// compaction has discarded it.
    pub(crate) good: Option<PrefixState>,
    pub(crate) trying: Option<RecordSubject>,
    pub(crate) failed: Option<RecordSubject>,
    pub(crate) lock: LockStatus,
    /// The configuration that was known to work before the one in `good`. If a restart with `good`
    /// fails after all, this one may become `good` again.
    ///
    /// It is fetched only when a process is about to restart with `good`, and is `None` otherwise.
    pub(crate) previous_good: Option<PrefixState>,
    pub(crate) cluster_id: Option<ClusterId>,
    /// Increases whenever the cluster is replaced, as by a restore. The revisions in two views can
    /// be compared only if this number is equal.
    pub(crate) epoch: u32,
}

impl RolloutView {
    pub(crate) fn records(&self) -> &RolloutRecords {
        &self.stored.records
    }

    pub(crate) fn is_good(&self, state: &PrefixState) -> bool {
        self.good.as_ref().is_some_and(|good| good.is_same_as(state))
    }

    /// Whether a starting process may assume that the current configuration works, and mark it as
    /// working. It may if no working configuration is known (none is recorded, or compaction has
    /// discarded it), and the current one has not failed.
    pub(crate) fn accepts_any_start(&self) -> bool {
        self.good.is_none() && self.halt().is_none()
    }

    /// Returns the failure that has stopped the rollout, if any. That is the `failed` record,
    /// provided that it refers to the current version of the keys.
    pub(crate) fn halt(&self) -> Option<&RolloutRecord> {
        self.records().failed.as_ref().filter(|_| self.failed == Some(RecordSubject::Current))
    }

    /// Returns the record of a restart in progress (`trying`), if the restarting process no longer
    /// holds the rollout's lock. The process has probably died. But it may also have finished
    /// between our reads of the record and the lock.
    pub(crate) fn orphan(&self) -> Option<&RolloutRecord> {
        let is_locked =
            |trying: &RolloutRecord| trying.turn.is_some() && trying.turn == self.lock.token;
        self.records().trying.as_ref().filter(|trying| !is_locked(trying))
    }
}
