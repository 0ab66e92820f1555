//! One look at a rollout: its records, the states that they name, and its lock.

use common::ops::failure::ErrorCode;

use crate::support::rollout::records::{PrefixState, RolloutRecord, RolloutRecords, StoredRecords};
use crate::term::error::{CliError, CliErrorCode};

/// Compaction may go on while we read the oldest revision.
const HISTORY_READS_MAX: usize = 4;

const COMPACTED: CliErrorCode = CliErrorCode::Node(ErrorCode::Compacted);

/// The reads that a look needs: from a cluster, or from the simulation's model of one.
pub(crate) trait RolloutSource {
    fn read_records(&mut self) -> Result<StoredRecords, CliError>;

    /// The state now, or `at` a revision. It is named by the revision at which it was read.
    fn read_state(&mut self, at: Option<u64>) -> Result<PrefixState, CliError>;

    /// How many keys the prefix had at a revision.
    fn count_keys(&mut self, at: u64) -> Result<usize, CliError>;

    fn read_lock(&mut self) -> Result<LockStatus, CliError>;
}

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct LockStatus {
    /// The holder's.
    pub(crate) token: Option<u64>,
    pub(crate) waiting: u64,
}

/// Which state a `trying` or a `failed` is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RecordSubject {
    Current,
    Outdated,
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
}

impl RolloutView {
    /// `known` is the current state of the previous look.
    pub(crate) fn read(
        source: &mut impl RolloutSource,
        known: Option<&RolloutRecord>,
    ) -> Result<Self, CliError> {
        let mut view = Self::read_for_start(source)?;
        let known = view.records().each().into_iter().chain([known]).flatten();
        view.current.revision = last_change(source, &view.current, known)?;
        view.lock = source.read_lock()?;
        Ok(view)
    }

    /// Only what a node's own copy can answer: neither the lock, nor the revision of the change.
    pub(crate) fn read_for_start(source: &mut impl RolloutSource) -> Result<Self, CliError> {
        let stored = source.read_records()?;
        let current = source.read_state(None)?;
        let good = state_of(source, stored.records.good.as_ref(), &current)?;
        let trying = subject_of(source, stored.records.trying.as_ref(), &current)?;
        let failed = subject_of(source, stored.records.failed.as_ref(), &current)?;
        Ok(Self { stored, current, good, trying, failed, lock: LockStatus::default() })
    }

    pub(crate) fn records(&self) -> &RolloutRecords {
        &self.stored.records
    }

    pub(crate) fn is_good(&self, state: &PrefixState) -> bool {
        self.good.as_ref().is_some_and(|it| it.is_same_as(state))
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

fn subject_of(
    source: &mut impl RolloutSource,
    record: Option<&RolloutRecord>,
    current: &PrefixState,
) -> Result<Option<RecordSubject>, CliError> {
    let Some(record) = record else { return Ok(None) };
    let state = state_of(source, Some(record), current)?;
    let is_current = state.is_some_and(|it| it.is_same_as(current));
    Ok(Some(if is_current { RecordSubject::Current } else { RecordSubject::Outdated }))
}

/// The state that a record names, unless it is lost. A compacted revision can still be read if the
/// keys stayed unchanged until the oldest one in the history.
pub(crate) fn state_of(
    source: &mut impl RolloutSource,
    record: Option<&RolloutRecord>,
    current: &PrefixState,
) -> Result<Option<PrefixState>, CliError> {
    let Some(record) = record else { return Ok(None) };
    let named = |state: PrefixState| PrefixState { revision: record.revision, ..state };
    if current.is_unchanged_since(record) {
        return Ok(Some(named(current.clone())));
    }
    let mut at = record.revision;
    for _ in 0..HISTORY_READS_MAX {
        match source.read_state(Some(at)) {
            Err(error) if error.code == COMPACTED => at = error.floor.map_or(at, u64::from),
            Err(error) if error.code == CliErrorCode::Node(ErrorCode::Future) => break,
            state => {
                let state = state?;
                let is_named = at == record.revision || state.is_unchanged_since(record);
                return Ok(is_named.then(|| named(state)));
            }
        }
    }
    Ok(None)
}

/// The revision that `apply` or `delete` has printed for a state that was just read.
///
/// After its last write, only deletions can have followed, and those show in the number of keys.
fn last_change<'a>(
    source: &mut impl RolloutSource,
    state: &PrefixState,
    known: impl Iterator<Item = &'a RolloutRecord>,
) -> Result<u64, CliError> {
    let is_relevant = |it: &&RolloutRecord| {
        !it.is_foreign_to(&state.prefix)
            && (state.written_at..=state.revision).contains(&it.revision)
    };
    let latest = known.filter(is_relevant).max_by_key(|it| it.revision);
    let mut has_same_keys = |at| match source.count_keys(at) {
        Err(error) if error.code == COMPACTED => Ok(false),
        count => count.map(|it| it == state.values.len()),
    };
    let mut before = latest.map_or(state.written_at.max(1), |it| it.revision);
    let mut after = state.revision;
    if before >= after {
        return Ok(after);
    }
    if latest.is_some_and(|it| state.is_unchanged_since(it)) || has_same_keys(before)? {
        return Ok(before);
    }
    while after - before > 1 {
        let middle = before.midpoint(after);
        if has_same_keys(middle)? {
            after = middle;
        } else {
            before = middle;
        }
    }
    Ok(after)
}
