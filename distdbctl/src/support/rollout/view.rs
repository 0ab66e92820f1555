//! A view of a rollout at one moment: its records, the states that they name, and its lock.

use common::identity::ClusterId;

use crate::support::rollout::records::{PrefixState, RolloutRecord, RolloutRecords, StoredRecords};
use crate::support::rollout::source::LockStatus;

/// Whether a `trying` or `failed` record refers to the current state or to an earlier one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RecordSubject {
    Current,
    Outdated,
}

impl RecordSubject {
    /// Classifies a record by the state that it names; `named` is `None` if that is compacted.
    pub(super) fn of(named: Option<PrefixState>, current: &PrefixState) -> Self {
        if named.is_some_and(|state| state.is_same_as(current)) {
            Self::Current
        } else {
            Self::Outdated
        }
    }
}

/// What a process has read of a rollout. The records are read before `current`, so no record names
/// a later state than `current`.
#[derive(Debug, Clone)]
pub(crate) struct RolloutView {
    pub(crate) stored: StoredRecords,
    pub(crate) current: PrefixState,
    /// The state that the `good` record names; `None` if there is no record, or the state is
    /// compacted.
    pub(crate) good: Option<PrefixState>,
    pub(crate) trying: Option<RecordSubject>,
    pub(crate) failed: Option<RecordSubject>,
    pub(crate) lock: LockStatus,
    /// The state that `good` named before its present one. It is read only for a turn whose failure
    /// may move `good` back.
    pub(crate) previous_good: Option<PrefixState>,
    pub(crate) cluster_id: Option<ClusterId>,
    /// Increases when the cluster is replaced. Revisions from different epochs can't be compared.
    pub(crate) epoch: u32,
}

impl RolloutView {
    pub(crate) fn records(&self) -> &RolloutRecords {
        &self.stored.records
    }

    pub(crate) fn is_good(&self, state: &PrefixState) -> bool {
        self.good.as_ref().is_some_and(|good| good.is_same_as(state))
    }

    /// Whether a process that starts may treat the current state as good, because no good state is
    /// known and the rollout is not halted.
    pub(crate) fn accepts_any_start(&self) -> bool {
        self.good.is_none() && self.halt().is_none()
    }

    /// Returns the `failed` record if it refers to the current state, and so halts the rollout.
    pub(crate) fn halt(&self) -> Option<&RolloutRecord> {
        self.records().failed.as_ref().filter(|_| self.failed == Some(RecordSubject::Current))
    }

    /// Returns the `trying` record if its writer does not hold the lock. The writer may have died,
    /// or may have finished its turn while this view was read.
    pub(crate) fn orphan(&self) -> Option<&RolloutRecord> {
        let is_locked =
            |trying: &RolloutRecord| trying.turn.is_some() && trying.turn == self.lock.token;
        self.records().trying.as_ref().filter(|trying| !is_locked(trying))
    }
}
