//! Caches the states of a prefix, so that repeated reads of a rollout transfer only new states.

use std::collections::BTreeMap;

use distdb_protocol::ops::failure::ErrorCode;

use crate::error::{CliError, CliErrorCode};
use crate::rollout::records::{PrefixState, RolloutRecord};
use crate::rollout::source::RolloutSource;

/// How many past versions of a rollout's configuration are cached. Five can be needed at once: the
/// last two that worked, the one being tested, the one that failed, and one that a lagging process
/// still runs.
const REVISIONS_MAX: usize = 5;

/// The maximum number of attempts to read a rollout's keys at a past revision. If that revision is
/// compacted, the read is retried at the oldest one left, which may be compacted in turn.
const HISTORY_READS_MAX: usize = 4;

pub(super) const COMPACTED: CliErrorCode = CliErrorCode::Node(ErrorCode::Compacted);

/// The result of looking up a past version of a rollout's configuration, by the revision in one of
/// the rollout's records.
pub(super) enum NamedState {
    Found(PrefixState),
    /// The keys at that revision can no longer be read, because the history was compacted.
    Lost,
    /// The revision is meaningless here, because the rollout's state was copied from another
    /// cluster. One sign is that this cluster had a different number of keys at that revision than
    /// was recorded.
    Foreign,
}

/// A cache of a rollout's keys: their current values, and their values and counts at a few past
/// revisions.
///
/// Invariant: all cached revisions come from one cluster. The owner must drop the cache when the
/// cluster is replaced.
#[derive(Debug, Default)]
pub(super) struct StateCache {
    current: Option<PrefixState>,
    earlier_states: BTreeMap<u64, PrefixState>,
    key_counts: BTreeMap<u64, usize>,
}

impl StateCache {
    /// Returns the current keys and values, with the cluster's latest revision. The values come
    /// from the cache unless a key has changed.
    pub(super) fn read_current(
        &mut self,
        source: &mut impl RolloutSource,
    ) -> Result<PrefixState, CliError> {
        if let Some(state) = &self.current
            && let Some(revision) = source.revision_if_unchanged(state)?
        {
            return Ok(PrefixState { revision, ..state.clone() });
        }
        Ok(self.current.insert(source.read_state(None)?).clone())
    }

    /// Looks up the version of a rollout's configuration that `record` refers to. If
    /// `record.revision` is compacted, a later revision serves just as well, provided that no key
    /// under the prefix changed in between.
    pub(super) fn state_of(
        &mut self,
        source: &mut impl RolloutSource,
        record: &RolloutRecord,
        current: &PrefixState,
    ) -> Result<NamedState, CliError> {
        match self.count_keys(source, record.revision)? {
            Some(count) if count != record.keys => return Ok(NamedState::Foreign),
            Some(_) | None => {}
        }
        let found = |state| NamedState::Found(PrefixState { revision: record.revision, ..state });
        if current.is_unchanged_since(record) {
            return Ok(found(current.clone()));
        }
        let mut at = record.revision;
        for _ in 0..HISTORY_READS_MAX {
            match self.read_earlier(source, at) {
                Ok(state) if state.is_unchanged_since(record) => return Ok(found(state)),
                Ok(_) => break,
                Err(error) if error.code == COMPACTED => at = error.floor.map_or(at, u64::from),
                Err(error) => return Err(error),
            }
        }
        Ok(NamedState::Lost)
    }

    /// Counts the rolled-out keys at the revision `at`; `None` if that revision is compacted.
    fn count_keys(
        &mut self,
        source: &mut impl RolloutSource,
        at: u64,
    ) -> Result<Option<usize>, CliError> {
        if let Some(count) = self.key_counts.get(&at) {
            return Ok(Some(*count));
        }
        match source.count_keys(at) {
            Ok(count) => {
                remember(&mut self.key_counts, at, count);
                Ok(Some(count))
            }
            Err(error) if error.code == COMPACTED => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn read_earlier(
        &mut self,
        source: &mut impl RolloutSource,
        at: u64,
    ) -> Result<PrefixState, CliError> {
        if let Some(state) = self.earlier_states.get(&at) {
            return Ok(state.clone());
        }
        let state = source.read_state(Some(at))?;
        remember(&mut self.earlier_states, at, state.clone());
        Ok(state)
    }
}

fn remember<T>(by_revision: &mut BTreeMap<u64, T>, revision: u64, value: T) {
    if by_revision.len() == REVISIONS_MAX {
        by_revision.pop_first();
    }
    by_revision.insert(revision, value);
}
