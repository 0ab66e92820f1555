//! One look at a rollout: its records, the states that they name, and its lock.

use common::identity::ClusterId;

use crate::support::rollout::records::{PrefixState, RolloutRecord, RolloutRecords, StoredRecords};
use crate::support::rollout::source::LockStatus;

/// Which state a `trying` or a `failed` is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RecordSubject {
    Current,
    Outdated,
}

impl RecordSubject {
    /// `named` is the state that the record names; `None` if the history no longer has it.
    pub(super) fn of(named: Option<PrefixState>, current: &PrefixState) -> Self {
        if named.is_some_and(|state| state.is_same_as(current)) {
            Self::Current
        } else {
            Self::Outdated
        }
    }
}

/// The parts are read in the order of the fields, so no record names a later state than `current`.
#[derive(Debug, Clone)]
pub(crate) struct RolloutView {
    pub(crate) stored: StoredRecords,
    pub(crate) current: PrefixState,
    /// The state that `good` names, unless it is lost.
    pub(crate) good: Option<PrefixState>,
    pub(crate) trying: Option<RecordSubject>,
    pub(crate) failed: Option<RecordSubject>,
    pub(crate) lock: LockStatus,
    /// The state that `good` named before. It is read only for a turn that may move `good` back.
    pub(crate) previous_good: Option<PrefixState>,
    pub(crate) cluster_id: Option<ClusterId>,
    /// Views with different epochs are of different clusters, so their revisions are unrelated.
    pub(crate) epoch: u32,
}

impl RolloutView {
    pub(crate) fn records(&self) -> &RolloutRecords {
        &self.stored.records
    }

    pub(crate) fn is_good(&self, state: &PrefixState) -> bool {
        self.good.as_ref().is_some_and(|it| it.is_same_as(state))
    }

    /// Whether the current state stands in for `good`, because there is neither that nor a halt.
    pub(crate) fn accepts_any_start(&self) -> bool {
        self.good.is_none() && self.halt().is_none()
    }

    /// The record that halts the current state.
    pub(crate) fn halt(&self) -> Option<&RolloutRecord> {
        self.records().failed.as_ref().filter(|_| self.failed == Some(RecordSubject::Current))
    }

    /// A `trying` whose writer does not hold the lock. It may also have ended during this look.
    pub(crate) fn orphan(&self) -> Option<&RolloutRecord> {
        let is_locked = |it: &RolloutRecord| it.turn.is_some() && it.turn == self.lock.token;
        self.records().trying.as_ref().filter(|it| !is_locked(it))
    }
}
