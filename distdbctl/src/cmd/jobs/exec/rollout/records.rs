//! The keys below `rollout/NAME/`, and the states of the prefix that they name.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::time::Duration;

use common::key::Key;
use common::ops::compare::{Compare, Relation, Target};
use common::ops::failure::{ErrorCode, Failure};
use common::ops::keys::Selection;
use common::ops::locks::{Claimant, Unlock};
use common::ops::reply::TxnDone;
use common::ops::request::Request;
use common::ops::status::Hello;
use common::ops::txn::Txn;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use crate::formats::env_variables::EnvNamingFlags;
use crate::support::job_flags::FirstReadFlags;
use crate::support::key_snapshot::LazyKeyValueSnapshot;
use crate::support::operands;
use crate::term::client::{CliNodeClient, Deadline};
use crate::term::error::{CliError, CliErrorCode};
use crate::term::flags::GlobalFlags;
use crate::term::output::CliOutputStreams;
use crate::term::quoting::quoted;
use crate::term::{answer, arguments};

const RECORD_NAMES: [&str; 3] = ["good", "trying", "failed"];

/// Compaction may go on while we read the oldest revision.
const HISTORY_READS_MAX: usize = 4;

/// A refusal needs no majority, so it comes at once.
const REFUSAL_MAX: Duration = Duration::from_secs(1);

/// The keys of the prefix at one revision.
#[derive(Clone)]
pub(super) struct PrefixState {
    pub(super) revision: u64,
    /// The revision of the last write to any of them.
    written_at: u64,
    values: BTreeMap<Key, Vec<u8>>,
    pub(super) variables: Result<BTreeMap<String, OsString>, CliError>,
}

impl PrefixState {
    pub(super) fn to_record(&self) -> RolloutRecord {
        RolloutRecord { revision: self.revision, keys: self.values.len(), ..Default::default() }
    }

    /// Needs no history: if no key was written since, only a deletion could be a change.
    pub(super) fn is_unchanged_since(&self, record: &RolloutRecord) -> bool {
        self.written_at <= record.revision && self.values.len() == record.keys
    }

    /// Moves a record of the same variables past the last write (rule 9).
    pub(super) fn renew(&self, record: &mut RolloutRecord) {
        if self.written_at > record.revision {
            record.revision = self.revision;
            record.keys = self.values.len();
        }
    }
}

/// Names a state. It has no hash of the values, against which a reader could test guesses.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RolloutRecord {
    pub(super) revision: u64,
    /// The number of keys.
    pub(super) keys: usize,
    /// The token of the lock.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) turn: Option<u64>,
    #[serde(rename = "where", skip_serializing_if = "Option::is_none")]
    pub(super) machine: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) why: Option<String>,
}

/// The records, to be changed and stored. One that can't be parsed counts as absent.
pub(super) struct RolloutRecords {
    pub(super) good: Option<RolloutRecord>,
    pub(super) trying: Option<RolloutRecord>,
    pub(super) failed: Option<RolloutRecord>,
    /// Each as it was read, with the revision of its key.
    stored: [(Option<RolloutRecord>, u64); 3],
}

pub(super) struct RolloutStore {
    pub(super) name: String,
    /// This process, for people.
    pub(super) machine: String,
    pub(super) client: CliNodeClient,
    /// `rollout/NAME/`.
    directory: String,
    prefix: String,
    naming: EnvNamingFlags,
    reader: LazyKeyValueSnapshot,
}

impl RolloutStore {
    pub(super) fn new(
        globals: &GlobalFlags,
        name: &str,
        prefix: &str,
        naming: EnvNamingFlags,
        reader: LazyKeyValueSnapshot,
    ) -> Result<Self, CliError> {
        let directory = format!("rollout/{name}/");
        if directory.starts_with(prefix) || prefix.starts_with(&directory) {
            return Err(CliError::usage(format!(
                "the prefix overlaps {directory}, where --rollout keeps its records"
            )));
        }
        let client = CliNodeClient::lasting(globals)?;
        let Hello { node, .. } = client.another().call(&Request::Hello)?;
        let host = nix::unistd::gethostname().unwrap_or_default();
        let machine = format!("{}:{} at {node}", host.display(), std::process::id());
        let name = name.to_owned();
        let prefix = prefix.to_owned();
        Ok(Self { name, machine, client, directory, prefix, naming, reader })
    }

    /// Fails if a turn would be denied. The requests change nothing.
    pub(super) fn check_permissions(&self) -> Result<(), CliError> {
        let unlock = Request::Unlock(Unlock { name: self.key("lock")?, by: Claimant::Token(0) });
        let otherwise = vec![Request::delete(Selection::Key(self.key("trying")?))];
        let mut client = self.client.another();
        let deadline = Deadline::after(REFUSAL_MAX);
        [unlock, Request::Txn(Txn { otherwise, ..Txn::new() })]
            .iter()
            .filter_map(|request| client.call_until::<IgnoredAny>(request, deadline).err())
            .find(|error| error.code == CliErrorCode::Node(ErrorCode::Denied))
            .map_or(Ok(()), Err)
    }

    /// Only a first start may use a stale copy.
    pub(super) fn into_linearizable(self) -> Self {
        Self { reader: self.reader.with_freshness(FirstReadFlags::default()), ..self }
    }

    pub(super) fn selections(&self) -> Vec<Selection> {
        [&self.prefix, &self.directory].map(|it| Selection::Prefix(it.clone())).into()
    }

    pub(super) fn key(&self, name: &str) -> Result<Key, CliError> {
        arguments::key(OsStr::new(&format!("{}{name}", self.directory)))
    }

    pub(super) fn describe_halt(&self, failed: &RolloutRecord) -> String {
        let [machine, why] = [&failed.machine, &failed.why].map(|it| it.as_deref().unwrap_or("?"));
        let name = &self.name;
        let revision = failed.revision;
        let key = quoted(format!("{}failed", self.directory).as_ref());
        format!(
            "rollout {name} is halted: revision {revision} failed on {machine} ({why}); change the \
             keys, or retry with distdbctl delete {key}"
        )
    }

    /// The variables of a state, with a warning for each key that is left out.
    pub(super) fn variables(
        &self,
        state: &PrefixState,
        output: &CliOutputStreams,
    ) -> Result<BTreeMap<String, OsString>, CliError> {
        self.naming.variables(&self.prefix, &state.values, output)
    }

    /// The records, and the current state. That is read last, so no record names a later one.
    pub(super) fn read(&mut self) -> Result<(RolloutRecords, PrefixState), CliError> {
        Ok((self.read_records()?, self.read_state(None)?))
    }

    pub(super) fn read_records(&mut self) -> Result<RolloutRecords, CliError> {
        let (_, items) = self.reader.read_apart(&self.directory, None)?;
        let stored = RECORD_NAMES.map(|name| {
            let item = items.iter().find(|it| it.key.as_str()[self.directory.len()..] == *name);
            let record = item.and_then(|it| serde_json::from_slice(&answer::of(it).ok()?).ok());
            (record, item.map_or(0, |it| it.mod_revision))
        });
        let [good, trying, failed] = stored.clone().map(|(record, _)| record);
        Ok(RolloutRecords { good, trying, failed, stored })
    }

    /// Writes what was changed. Fails with `condition_failed` if another process was faster.
    pub(super) fn store(&self, records: RolloutRecords) -> Result<(), CliError> {
        let RolloutRecords { good, trying, failed, stored } = records;
        let mut txn = Txn::new();
        let changes = [good, trying, failed].into_iter().zip(stored);
        for (name, (new, (old, revision))) in RECORD_NAMES.into_iter().zip(changes) {
            let key = self.key(name)?;
            let target = Target::Mod(revision);
            txn.compares.push(Compare { key: key.clone(), relation: Relation::Equal, target });
            if new != old {
                let value = new.map(|it| serde_json::to_vec(&it).expect("a record serializes"));
                txn.then.push(match value {
                    Some(value) => Request::put(key, operands::checked_value(value)?),
                    None => Request::delete(Selection::Key(key)),
                });
            }
        }
        if txn.then.is_empty()
            || self.client.another().call::<TxnDone>(&Request::Txn(txn))?.succeeded
        {
            return Ok(());
        }
        Err(Failure::new(ErrorCode::ConditionFailed, "the records have changed").into())
    }

    /// Whether the record names a state with the current variables.
    pub(super) fn names(
        &mut self,
        record: Option<&RolloutRecord>,
        current: &PrefixState,
    ) -> Result<bool, CliError> {
        Ok(self.state_of(record, current)?.is_some_and(|it| it.variables == current.variables))
    }

    /// The state that a record names, unless it is lost. A compacted revision can still be read if
    /// the keys stayed unchanged until the oldest one in the history.
    pub(super) fn state_of(
        &mut self,
        record: Option<&RolloutRecord>,
        current: &PrefixState,
    ) -> Result<Option<PrefixState>, CliError> {
        let Some(record) = record.filter(|it| it.revision <= current.revision) else {
            return Ok(None);
        };
        if current.is_unchanged_since(record) {
            return Ok(Some(current.clone()));
        }
        let mut at = record.revision;
        for _ in 0..HISTORY_READS_MAX {
            match self.read_state(Some(at)) {
                Err(error) if error.code == CliErrorCode::Node(ErrorCode::Compacted) => {
                    at = error.floor.map_or(at, u64::from);
                }
                state => {
                    let is_named =
                        |it: &PrefixState| at == record.revision || it.is_unchanged_since(record);
                    return Ok(Some(state?).filter(is_named));
                }
            }
        }
        Ok(None)
    }

    fn read_state(&mut self, at: Option<u64>) -> Result<PrefixState, CliError> {
        let (revision, items) = self.reader.read_apart(&self.prefix, at)?;
        let written_at = items.iter().map(|it| it.mod_revision).max().unwrap_or(0);
        let values = items.iter().map(|it| Ok((it.key.clone(), answer::of(it)?)));
        let values = values.collect::<Result<_, CliError>>()?;
        let silent = CliOutputStreams::new(&GlobalFlags { quiet: true, ..GlobalFlags::default() });
        let variables = self.naming.variables(&self.prefix, &values, &silent);
        Ok(PrefixState { revision, written_at, values, variables })
    }
}
