//! A model of the store: the history of one prefix, and a rollout's records, process reports and
//! lock.

mod real_node;

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::ops::Range;

use distdb_protocol::identity::ClusterId;
use distdb_protocol::key::Key;
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::time::Time;

use crate::error::CliError;
use crate::rollout::records::{
    PrefixState, ProcessReport, RolloutRecord, RolloutRecords, StoredRecords, Written,
};
use crate::rollout::source::{LockStatus, RolloutSource};

const PREFIX: &str = "app/";

/// Decides which revisions are readable after a restore, which makes the revision counter jump
/// ahead. A revision inside the jump counts as compacted if it lies at least this far before the
/// next write. This imitates a real node, which uses larger numbers.
const GAP_MARGIN: u64 = 100;

/// One version of the simulated service's configuration. `value` is an index into
/// `SimulatedFleet::behaviors`, which says whether the service works or crashes with it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ModelSettings {
    pub(super) value: usize,
    /// Whether the optional key `EXTRA` exists. It lets the simulation change the settings by only
    /// deleting a key.
    pub(super) has_extra: bool,
    pub(super) is_invalid: bool,
}

impl ModelSettings {
    pub(super) fn of(state: &PrefixState) -> Self {
        let text = |name: &str| state.values.get(format!("{PREFIX}{name}").as_str());
        let value =
            String::from_utf8_lossy(text("V").expect("7: a state has no keys")).parse().unwrap();
        Self { value, has_extra: text("EXTRA").is_some(), is_invalid: state.variables.is_err() }
    }

    fn key_count(self) -> usize {
        1 + usize::from(self.has_extra)
    }
}

/// A machine that holds or waits for the rollout's lock.
#[derive(Debug, Clone, Copy)]
pub(super) struct ModelClaim {
    pub(super) token: u64,
    pub(super) machine: usize,
}

/// A process's status report, as stored in the simulated cluster under a lease.
#[derive(Debug, Clone)]
pub(super) struct ModelReport {
    pub(super) report: Written<ProcessReport>,
    /// When the key expires; `None` while its lease is being renewed.
    pub(super) expires_at: Option<Time>,
}

#[derive(Default, Clone)]
pub(super) struct ModelStore {
    cluster: u64,
    revision: u64,
    floor: u64,
    /// The ranges of revisions that never existed, because a restore from a backup jumped over
    /// them.
    gaps: Vec<Range<u64>>,
    /// The revisions at which any key was written or deleted.
    writes: BTreeSet<u64>,
    /// Every version of the settings, by the revision at which it took effect. The second field is
    /// the highest `mod_revision` among that version's keys.
    history: BTreeMap<u64, (ModelSettings, u64)>,
    /// The revision of the last write to the key that holds [`ModelSettings::value`].
    value_written_at: u64,
    /// The values of the rollout's key `good`, by the revision of their write; `None` for a
    /// deletion.
    good_history: BTreeMap<u64, Option<RolloutRecord>>,
    pub(super) stored: StoredRecords,
    /// The processes' reports, by process name.
    pub(super) reports: BTreeMap<String, ModelReport>,
    /// The lock's queue. The first claim holds the lock.
    pub(super) claims: Vec<ModelClaim>,
}

impl ModelStore {
    /// Creates a cluster without keys, at `revision`.
    pub(super) fn new(cluster: u64, revision: u64) -> Self {
        Self { cluster, revision, ..Self::default() }
    }

    /// Simulates restoring a backup of this store into a new cluster with the id `cluster`. The new
    /// cluster's revision jumps to `next`, and nobody holds or waits for its lock.
    pub(super) fn restored(mut self, cluster: u64, next: u64) -> Self {
        let last_write = self.writes.last().unwrap();
        self.gaps.push(last_write + 1..next);
        Self { cluster, revision: next, claims: Vec::new(), ..self }
    }

    pub(super) fn cluster_id(&self) -> Option<ClusterId> {
        Some(ClusterId(self.cluster))
    }

    pub(super) fn revision(&self) -> u64 {
        self.revision
    }

    pub(super) fn next_revision(&mut self) -> u64 {
        self.revision += 1;
        self.revision
    }

    fn next_write(&mut self) -> u64 {
        self.writes.insert(self.revision + 1);
        self.next_revision()
    }

    pub(super) fn current(&self) -> ModelSettings {
        self.at(self.revision).unwrap()
    }

    /// Returns the settings at `revision`, even if it is compacted; `None` before the first key.
    pub(super) fn at(&self, revision: u64) -> Option<ModelSettings> {
        self.history.range(..=revision).next_back().map(|(_, (settings, _))| *settings)
    }

    /// Returns all settings in the order of their changes, ending with the current ones.
    pub(super) fn past(&self) -> Vec<ModelSettings> {
        self.history.values().map(|(settings, _)| *settings).collect()
    }

    pub(super) fn is_change(&self, revision: u64) -> bool {
        // Accept any revision after a restore. A restore makes the revision counter jump, and a
        // process may then attribute the last earlier change to a revision after the jump.
        let follows_gap = self.gaps.iter().any(|gap| gap.end <= revision);
        self.history.contains_key(&revision) || revision <= self.floor || follows_gap
    }

    /// Returns the settings that `record` refers to by their revision. `written_at` is the revision
    /// at which the record itself was stored.
    ///
    /// Returns `None` if this cluster never had those settings at that revision. That happens if
    /// the record comes from another cluster, or if a restore made the revision counter jump past
    /// it.
    pub(super) fn named_by(
        &self,
        record: &RolloutRecord,
        written_at: u64,
    ) -> Option<ModelSettings> {
        let is_skipped = self.gaps.iter().any(|gap| gap.contains(&record.revision));
        let has_existed = record.revision <= written_at && !is_skipped;
        self.at(record.revision).filter(|state| has_existed && state.key_count() == record.keys)
    }

    pub(super) fn good(&self) -> Option<ModelSettings> {
        self.named_by(self.stored.records.good.as_ref()?, self.stored.mod_revisions[0])
    }

    /// Returns the predecessor of the settings that are now marked `good`: the last different ones
    /// that had this mark. Compaction doesn't affect the result.
    pub(super) fn previous_good(&self) -> Option<ModelSettings> {
        let versions = self.good_history.iter().rev();
        let mut states = versions.map(|(at, record)| self.named_by(record.as_ref()?, *at));
        states.find(|state| *state != self.good())?
    }

    /// Whether the rollout is stopped in a way that every process can see.
    ///
    /// It is stopped if the key `failed` refers to the current settings, which it does by revision.
    /// A process may be unable to see that if the revision is compacted and the settings were
    /// written since.
    pub(super) fn is_halted(&self) -> bool {
        self.stored.records.failed.as_ref().is_some_and(|failed| {
            let is_unchanged = self.history.range(failed.revision + 1..).next().is_none();
            let is_known = failed.revision >= self.floor || is_unchanged;
            is_known && self.is_failed_current()
        })
    }

    /// Whether the rollout has recorded the current settings as failed. This uses the simulation's
    /// full history, whereas [`Self::is_halted`] also requires that real processes could tell
    /// despite compaction.
    pub(super) fn is_failed_current(&self) -> bool {
        let failed = self.stored.records.failed.as_ref();
        let named = failed.and_then(|failed| self.named_by(failed, self.stored.mod_revisions[2]));
        named == Some(self.current())
    }

    pub(super) fn change(&mut self, new: ModelSettings) {
        let revision = self.next_write();
        let toggled = ModelSettings { has_extra: !new.has_extra, ..new };
        if self.at(revision) != Some(toggled) {
            self.value_written_at = revision;
        }
        let written_at = if new.has_extra { revision } else { self.value_written_at };
        self.history.insert(revision, (new, written_at));
    }

    pub(super) fn compact(&mut self) {
        self.floor = self.next_write();
    }

    /// Compare-and-swaps the rollout's keys `good`, `trying` and `failed`. Returns `false` and
    /// writes nothing if they have changed since `old` was read.
    pub(super) fn replace(&mut self, old: &StoredRecords, new: &RolloutRecords) -> bool {
        if old.mod_revisions != self.stored.mod_revisions {
            return false;
        }
        let revision = self.next_write();
        let differences = old.differences(new);
        for (at, record) in new.each().into_iter().enumerate() {
            if differences[at] {
                self.stored.mod_revisions[at] = record.map_or(0, |_| revision);
            }
        }
        if differences[0] {
            self.good_history.insert(revision, new.good.clone());
        }
        self.stored.records = new.clone();
        true
    }

    pub(super) fn put_report(&mut self, report: ProcessReport) {
        let name = report.runs.process_name();
        let report = Written { value: report, mod_revision: self.next_write() };
        self.reports.insert(name, ModelReport { report, expires_at: None });
    }

    pub(super) fn expire_reports(&mut self, now: Time) {
        self.reports.retain(|_, report| report.expires_at.is_none_or(|at| now < at));
    }

    /// Returns the error with which a real node would refuse a read at `revision`, if any.
    fn check_readable(&self, revision: u64) -> Result<(), CliError> {
        if revision > self.revision {
            return Err(Failure::bad_request("that revision does not exist yet").into());
        }
        let oldest = revision.max(self.floor);
        let next_write = self.writes.range(oldest..).next().map_or(self.revision, |at| *at);
        let is_skipped = self.gaps.iter().any(|gap| gap.contains(&oldest));
        let next =
            if is_skipped && next_write - oldest >= GAP_MARGIN { next_write } else { oldest };
        if next == revision {
            return Ok(());
        }
        let error = CliError::from(Failure::new(ErrorCode::Compacted, "compacted"));
        Err(CliError { floor: NonZeroU64::new(next), ..error })
    }
}

impl RolloutSource for ModelStore {
    fn read_cluster_id(&mut self) -> Result<Option<ClusterId>, CliError> {
        Ok(self.cluster_id())
    }

    fn read_records(&mut self) -> Result<StoredRecords, CliError> {
        Ok(self.stored.clone())
    }

    fn read_good_at(
        &mut self,
        _: bool,
        at: u64,
    ) -> Result<Option<Written<RolloutRecord>>, CliError> {
        self.check_readable(at)?;
        let version = self.good_history.range(..=at).next_back();
        Ok(version.and_then(|(at, good)| Some(Written { value: good.clone()?, mod_revision: *at })))
    }

    fn read_state(&mut self, at: Option<u64>) -> Result<PrefixState, CliError> {
        let revision = at.unwrap_or(self.revision);
        self.check_readable(revision)?;
        let mut state = PrefixState {
            prefix: PREFIX.to_owned(),
            revision,
            written_at: 0,
            values: BTreeMap::new(),
            variables: Ok(BTreeMap::new()),
        };
        let Some((_, &(settings, written_at))) = self.history.range(..=revision).next_back() else {
            return Ok(state);
        };
        let mut pairs = vec![("V", settings.value.to_string())];
        pairs.extend(settings.has_extra.then(|| ("EXTRA", String::new())));
        let key = |name| Key::try_from(format!("{PREFIX}{name}").as_str()).unwrap();
        state.written_at = written_at;
        state
            .values
            .extend(pairs.iter().map(|(name, text)| (key(name), text.clone().into_bytes())));
        state.variables = if settings.is_invalid {
            Err(Failure::bad_request(format!("{settings:?}")).into())
        } else {
            Ok(pairs.iter().map(|(name, text)| ((*name).to_owned(), text.into())).collect())
        };
        Ok(state)
    }

    fn revision_if_unchanged(&mut self, state: &PrefixState) -> Result<Option<u64>, CliError> {
        let (_, (settings, written_at)) = self.history.last_key_value().unwrap();
        let is_unchanged =
            *written_at <= state.written_at && settings.key_count() == state.values.len();
        Ok(is_unchanged.then_some(self.revision))
    }

    fn count_keys(&mut self, at: u64) -> Result<usize, CliError> {
        self.check_readable(at)?;
        Ok(self.at(at).map_or(0, ModelSettings::key_count))
    }

    fn read_lock(&mut self) -> Result<LockStatus, CliError> {
        let token = self.claims.first().map(|claim| claim.token);
        Ok(LockStatus { token, waiting: self.claims.len().saturating_sub(1) as u64 })
    }

    fn read_processes(&mut self) -> Result<Vec<Written<ProcessReport>>, CliError> {
        Ok(self.reports.values().map(|listed| listed.report.clone()).collect())
    }
}
