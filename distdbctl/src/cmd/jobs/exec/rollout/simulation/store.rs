//! A model of the store: a prefix with its history, the three records, and the lock.

use std::collections::BTreeMap;
use std::num::NonZeroU64;

use common::key::Key;
use common::ops::failure::{ErrorCode, Failure};

use crate::support::rollout::records::{PrefixState, RolloutRecords, StoredRecords};
use crate::support::rollout::view::{LockStatus, RolloutSource};
use crate::term::error::CliError;

const PREFIX: &str = "app/";

/// What the prefix holds. The value decides how the service behaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ModelSettings {
    pub(super) value: usize,
    /// A second key, so that some changes are only a deletion.
    pub(super) has_extra: bool,
    pub(super) is_invalid: bool,
}

impl ModelSettings {
    pub(super) fn of(state: &PrefixState) -> Self {
        let text = |name: &str| state.values.get(format!("{PREFIX}{name}").as_str());
        let value = String::from_utf8_lossy(text("V").unwrap()).parse().unwrap();
        Self { value, has_extra: text("EXTRA").is_some(), is_invalid: state.variables.is_err() }
    }
}

/// A claim to the lock.
#[derive(Debug, Clone, Copy)]
pub(super) struct ModelClaim {
    pub(super) token: u64,
    pub(super) machine: usize,
}

#[derive(Default)]
pub(super) struct ModelStore {
    revision: u64,
    floor: u64,
    /// Each change by its revision, with the revision of the last write.
    history: BTreeMap<u64, (ModelSettings, u64)>,
    pub(super) stored: StoredRecords,
    /// The first one holds the lock.
    pub(super) claims: Vec<ModelClaim>,
}

impl ModelStore {
    pub(super) fn next_revision(&mut self) -> u64 {
        self.revision += 1;
        self.revision
    }

    pub(super) fn current(&self) -> ModelSettings {
        self.at(self.revision)
    }

    /// Unlike a process, the checks can read what is compacted.
    pub(super) fn at(&self, revision: u64) -> ModelSettings {
        self.history.range(..=revision).next_back().unwrap().1.0
    }

    /// The earlier and the current settings.
    pub(super) fn past(&self) -> Vec<ModelSettings> {
        self.history.values().map(|it| it.0).collect()
    }

    pub(super) fn is_change(&self, revision: u64) -> bool {
        self.history.contains_key(&revision) || revision <= self.floor
    }

    pub(super) fn good(&self) -> Option<ModelSettings> {
        self.stored.records.good.as_ref().map(|it| self.at(it.revision))
    }

    /// Whether `failed` names the current state, and compaction has not taken that knowledge.
    pub(super) fn is_halted(&self) -> bool {
        self.stored.records.failed.as_ref().is_some_and(|it| {
            let is_unchanged = self.history.range(it.revision + 1..).next().is_none();
            self.at(it.revision) == self.current() && (it.revision >= self.floor || is_unchanged)
        })
    }

    pub(super) fn change(&mut self, new: ModelSettings) {
        let last = self.history.last_key_value().map(|(_, last)| *last);
        let is_deletion =
            |old: ModelSettings| old.has_extra && new == ModelSettings { has_extra: false, ..old };
        let revision = self.next_revision();
        let written_at = last.filter(|it| is_deletion(it.0)).map_or(revision, |it| it.1);
        self.history.insert(revision, (new, written_at));
    }

    pub(super) fn compact(&mut self) {
        self.floor = self.next_revision();
    }

    /// Whether the records were unchanged.
    pub(super) fn replace(&mut self, old: &StoredRecords, new: RolloutRecords) -> bool {
        if old.mod_revisions != self.stored.mod_revisions {
            return false;
        }
        let revision = self.next_revision();
        for (at, record) in new.each().into_iter().enumerate() {
            if record != self.stored.records.each()[at] {
                self.stored.mod_revisions[at] = record.map_or(0, |_| revision);
            }
        }
        self.stored.records = new;
        true
    }
}

impl RolloutSource for ModelStore {
    fn read_records(&mut self) -> Result<StoredRecords, CliError> {
        Ok(self.stored.clone())
    }

    fn read_state(&mut self, at: Option<u64>) -> Result<PrefixState, CliError> {
        let revision = at.unwrap_or(self.revision);
        if revision < self.floor {
            let error = CliError::from(Failure::new(ErrorCode::Compacted, "compacted"));
            return Err(CliError { floor: NonZeroU64::new(self.floor), ..error });
        }
        let (settings, written_at) = *self.history.range(..=revision).next_back().unwrap().1;
        let mut pairs = vec![("V", settings.value.to_string())];
        pairs.extend(settings.has_extra.then(|| ("EXTRA", String::new())));
        let key = |name| Key::try_from(format!("{PREFIX}{name}").as_str()).unwrap();
        let values = pairs.iter().map(|(name, text)| (key(name), text.clone().into_bytes()));
        let variables = if settings.is_invalid {
            Err(Failure::bad_request(format!("{settings:?}")).into())
        } else {
            Ok(pairs.iter().map(|(name, text)| ((*name).to_owned(), text.into())).collect())
        };
        let prefix = PREFIX.to_owned();
        Ok(PrefixState { prefix, revision, written_at, values: values.collect(), variables })
    }

    fn count_keys(&mut self, at: u64) -> Result<usize, CliError> {
        Ok(self.read_state(Some(at))?.values.len())
    }

    fn read_lock(&mut self) -> Result<LockStatus, CliError> {
        let token = self.claims.first().map(|it| it.token);
        Ok(LockStatus { token, waiting: self.claims.len().saturating_sub(1) as u64 })
    }
}
