//! Reads successive views of a rollout, and notices when the cluster is replaced.
//!
//! A revision is meaningful only in the cluster that issued it. Two rules keep the revisions of an
//! earlier cluster out of a view:
//!
//! - A record is *foreign*, and counts as absent, if its revision exceeds the `mod_revision` of its
//!   key, or if the prefix had a different number of keys at its revision. `import` leaves such
//!   records.
//! - If the cluster's id changes, or its revision goes back, the observer forgets what it has read,
//!   and its views get a new `epoch`.

use distdb_protocol::identity::ClusterId;
use distdb_protocol::ops::failure::{ErrorCode, Failure};

use crate::error::CliError;
use crate::rollout::records::{PrefixState, RolloutRecord, RolloutRecords, Written};
use crate::rollout::source::{LockStatus, RolloutSource};
use crate::rollout::state_cache::{COMPACTED, NamedState, StateCache};
use crate::rollout::view::{RecordSubject, RolloutView};

/// The maximum number of attempts to read a rollout's status. The read is repeated if the cluster
/// turns out to have been replaced, for example by a restore.
const LOOKS_MAX: usize = 3;

/// The most past versions of a rollout's `good` key to read, when searching for the previous
/// working configuration.
///
/// Writing the same configuration again also updates `good`. So several versions in a row can name
/// the same configuration, and the search must skip them.
const GOOD_VERSIONS_MAX: usize = 100;

/// The step limit of the binary search for the revision at which a prefix last changed. It is
/// enough for any 64-bit revision.
const SEARCH_STEPS_MAX: usize = 70;

#[derive(Debug, Default)]
pub(crate) struct RolloutObserver {
    cluster_id: Option<ClusterId>,
    /// How many times this observer has noticed that the cluster was replaced, as by a restore.
    epoch: u32,
    /// The highest cluster revision seen so far when reading the rollout's configuration. Revisions
    /// only grow, so a lower one means that the cluster was replaced, as by a restore.
    latest_revision: u64,
    /// The last change of the rolled-out keys, as found by the previous poll. Finding a change's
    /// revision can take a binary search, and this gives the next search a starting point.
    last_change: Option<RolloutRecord>,
    states: StateCache,
}

impl RolloutObserver {
    pub(crate) fn new(cluster_id: Option<ClusterId>) -> Self {
        Self { cluster_id, ..Self::default() }
    }

    /// Reads what `exec --rollout` needs to start its command: the current configuration, and the
    /// records of which versions work or have failed. Stale reads suffice for this. Unlike `look`,
    /// it skips the restart lock, and the search for the revision of the last change.
    pub(crate) fn look_for_start(
        &mut self,
        source: &mut impl RolloutSource,
    ) -> Result<RolloutView, CliError> {
        let mut stored = source.read_records()?;
        let current = self.states.read_current(source)?;
        let mut states = [None, None, None];
        for (at, state) in states.iter_mut().enumerate() {
            let Some(record) = stored.records.each()[at].cloned() else { continue };
            let written = Written { value: record, mod_revision: stored.mod_revisions[at] };
            match self.resolve(source, &written, &current)? {
                NamedState::Found(found) => *state = Some(found),
                NamedState::Lost => {}
                NamedState::Foreign => stored.discard_foreign(at),
            }
        }
        let [good, trying, failed] = states;
        let RolloutRecords { trying: trying_record, failed: failed_record, .. } = &stored.records;
        let trying = trying_record.as_ref().map(|_| RecordSubject::of(trying, &current));
        let failed = failed_record.as_ref().map(|_| RecordSubject::of(failed, &current));
        Ok(RolloutView {
            stored,
            current,
            good,
            trying,
            failed,
            lock: LockStatus::default(),
            previous_good: None,
            cluster_id: self.cluster_id,
            epoch: self.epoch,
        })
    }

    /// Reads a rollout's full status: the current configuration, the records of which versions
    /// work, and the restart lock.
    ///
    /// Starts over if the cluster's id has changed or its revision has gone back, as after a
    /// restore. So the result never mixes data from two clusters.
    pub(crate) fn look(
        &mut self,
        source: &mut impl RolloutSource,
    ) -> Result<RolloutView, CliError> {
        for _ in 0..LOOKS_MAX {
            let mut view = self.look_for_start(source)?;
            let read_at = view.current.revision;
            let known = view.records().each().into_iter().chain([self.last_change.as_ref()]);
            view.current.revision = last_change(source, &view.current, known.flatten())?;
            view.lock = source.read_lock()?;
            let cluster_id = source.read_cluster_id()?;
            if cluster_id == self.cluster_id && read_at >= self.latest_revision {
                self.latest_revision = read_at;
                self.last_change = Some(view.current.to_record());
                return Ok(view);
            }
            *self = Self { epoch: self.epoch + 1, ..Self::new(cluster_id) };
        }
        let message = "the nodes that answer belong to different clusters";
        Err(Failure::new(ErrorCode::Behind, message).into())
    }

    /// Whether the cluster's id has changed since the rollout was last read, as after a restore. If
    /// so, the caller must not base a write on what it has read.
    pub(crate) fn is_cluster_replaced(
        &self,
        source: &mut impl RolloutSource,
    ) -> Result<bool, CliError> {
        Ok(source.read_cluster_id()? != self.cluster_id)
    }

    /// Clears the cache of the rollout's configuration. Call it after a lost connection, because
    /// the node may have restarted from an old copy of its data. A cached revision number could
    /// then stand for different contents, although the cluster id is the same.
    pub(crate) fn forget_states(&mut self) {
        self.states = StateCache::default();
    }

    /// Returns the working configuration that preceded the latest working one, `view.good`. It
    /// searches the history of the rollout's `good` key, and returns `None` if it finds none there.
    pub(crate) fn read_previous_good(
        &mut self,
        source: &mut impl RolloutSource,
        view: &RolloutView,
    ) -> Result<Option<PrefixState>, CliError> {
        let [is_set_apart, ..] = view.stored.are_set_apart;
        let [mut written_at, ..] = view.stored.mod_revisions;
        for _ in 0..GOOD_VERSIONS_MAX {
            let version = match source.read_good_at(is_set_apart, written_at.saturating_sub(1)) {
                Err(error) if error.code == COMPACTED => None,
                version => version?,
            };
            let Some(version) = version else { break };
            let Some(state) = self.state_of(source, &version, &view.current)? else { break };
            if !view.is_good(&state) {
                return Ok(Some(state));
            }
            written_at = version.mod_revision;
        }
        Ok(None)
    }

    /// Returns the keys and values at the revision that a rollout's `record` refers to. Returns
    /// `None` if they were compacted away, or the record comes from an earlier cluster.
    pub(super) fn state_of(
        &mut self,
        source: &mut impl RolloutSource,
        record: &Written<RolloutRecord>,
        current: &PrefixState,
    ) -> Result<Option<PrefixState>, CliError> {
        Ok(match self.resolve(source, record, current)? {
            NamedState::Found(state) => Some(state),
            NamedState::Lost | NamedState::Foreign => None,
        })
    }

    fn resolve(
        &mut self,
        source: &mut impl RolloutSource,
        record: &Written<RolloutRecord>,
        current: &PrefixState,
    ) -> Result<NamedState, CliError> {
        if !record.value.can_be_written_at(record.mod_revision.min(current.revision)) {
            return Ok(NamedState::Foreign);
        }
        self.states.state_of(source, &record.value, current)
    }
}

/// Finds the revision of the last put or deletion under the prefix of `state`. This is the revision
/// that `apply` or `delete` showed to the user.
///
/// The last put is the highest `mod_revision`, but a later deletion leaves no such trace. After the
/// last put, the number of keys can only fall. So a binary search finds the first revision with as
/// few keys as `state`.
fn last_change<'a>(
    source: &mut impl RolloutSource,
    state: &PrefixState,
    known: impl Iterator<Item = &'a RolloutRecord>,
) -> Result<u64, CliError> {
    let is_relevant = |record: &&RolloutRecord| {
        !record.has_other_prefix_than(&state.prefix)
            && (state.written_at..=state.revision).contains(&record.revision)
    };
    let latest = known.filter(is_relevant).max_by_key(|record| record.revision);
    let mut before = latest.map_or(state.written_at.max(1), |record| record.revision);
    let mut after = state.revision;
    if before >= after {
        return Ok(after);
    }
    if latest.is_some_and(|record| state.is_unchanged_since(record)) {
        return Ok(before);
    }
    let mut at = before;
    for _ in 0..SEARCH_STEPS_MAX {
        match source.count_keys(at) {
            Ok(count) if count == state.values.len() => after = at,
            Ok(_) => before = at,
            // The revision `at` is compacted, so continue at the oldest one left, `error.floor`.
            //
            // A node would also answer for `error.floor - 1`, but that is unsafe to use. A restore
            // skips revision numbers, so that revision may never have existed. The caller may store
            // our result, so it must be a real revision.
            Err(error) if error.code == COMPACTED => {
                at = error.floor.map_or(after, u64::from);
                if at >= after {
                    break;
                }
                before = at - 1;
                continue;
            }
            Err(error) => return Err(error),
        }
        if after <= before + 1 {
            break;
        }
        at = before.midpoint(after);
    }
    Ok(after)
}
