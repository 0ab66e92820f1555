//! Reads and writes the keys of one rollout in a cluster.

use std::array;
use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStringExt;
use std::time::Duration;

use common::key::Key;
use common::ops::compare::{Compare, Relation, Target};
use common::ops::failure::ErrorCode;
use common::ops::keys::{Moment, Range, Selection};
use common::ops::locks::{Claimant, Leader, Unlock};
use common::ops::reply::{Holder, List, TxnDone};
use common::ops::request::Request;
use common::ops::txn::Txn;
use serde::de::IgnoredAny;

use crate::formats::env_variables::EnvNamingFlags;
use crate::support::job_flags::FirstReadFlags;
use crate::support::key_snapshot::LazyKeyValueSnapshot;
use crate::support::operands;
use crate::support::rollout::records::{
    self, CrashCount, HostCrashes, PrefixState, RolloutRecord, RolloutRecords, StoredRecords,
};
use crate::support::rollout::view::{LockStatus, RolloutSource};
use crate::support::rollout::{self, UNITS};
use crate::term::client::{CliNodeClient, Deadline};
use crate::term::error::{CliError, CliErrorCode};
use crate::term::flags::GlobalFlags;
use crate::term::output::CliOutputStreams;
use crate::term::{answer, arguments};

/// A refusal needs no majority, so it comes at once.
const REFUSAL_MAX: Duration = Duration::from_secs(1);

/// Each record may name an earlier state.
const KEPT_STATES_MAX: usize = RolloutRecords::NAMES.len();

pub(crate) struct RolloutStore {
    /// `rollout/NAME/`.
    directory: String,
    prefix: String,
    /// Without it, each key counts as a variable.
    naming: Option<EnvNamingFlags>,
    reader: LazyKeyValueSnapshot,
    /// Earlier states by their revision, so that a look does not read them again.
    earlier_states: BTreeMap<u64, PrefixState>,
}

impl RolloutStore {
    pub(crate) fn new(
        name: &str,
        prefix: &str,
        naming: Option<EnvNamingFlags>,
        reader: LazyKeyValueSnapshot,
    ) -> Result<Self, CliError> {
        let directory = rollout::directory(name);
        if directory.starts_with(prefix) || prefix.starts_with(&directory) {
            return Err(CliError::usage(format!(
                "the prefix overlaps {directory}, where --rollout keeps its records"
            )));
        }
        let prefix = prefix.to_owned();
        Ok(Self { directory, prefix, naming, reader, earlier_states: BTreeMap::new() })
    }

    /// Only a first start may use a stale copy.
    pub(crate) fn into_linearizable(self) -> Self {
        Self { reader: self.reader.with_freshness(FirstReadFlags::default()), ..self }
    }

    pub(crate) fn client(&mut self) -> &mut CliNodeClient {
        self.reader.client()
    }

    pub(crate) fn key(&self, name: &str) -> Result<Key, CliError> {
        arguments::key(OsStr::new(&format!("{}{name}", self.directory)))
    }

    fn record_name(&self, name: &str, is_set_apart: bool) -> String {
        rollout::record_name(name, is_set_apart.then_some(&self.prefix))
    }

    /// The prefix and the records.
    pub(crate) fn to_watch(&self) -> Result<Vec<Selection>, CliError> {
        let mut selections = vec![Selection::Prefix(self.prefix.clone())];
        for name in RolloutRecords::NAMES {
            selections.push(Selection::Key(self.key(name)?));
            selections.push(Selection::Key(self.key(&self.record_name(name, true))?));
        }
        Ok(selections)
    }

    /// Fails if a turn would be denied. The requests change nothing.
    pub(crate) fn check_permissions(&mut self) -> Result<(), CliError> {
        let unlock = Request::Unlock(Unlock { name: self.key("lock")?, by: Claimant::Token(0) });
        let otherwise = vec![Request::delete(Selection::Key(self.key("trying")?))];
        let mut client = self.client().another();
        let deadline = Deadline::after(REFUSAL_MAX);
        [unlock, Request::Txn(Txn { otherwise, ..Txn::new() })]
            .iter()
            .filter_map(|request| client.call_until::<IgnoredAny>(request, deadline).err())
            .find(|error| error.code == CliErrorCode::Node(ErrorCode::Denied))
            .map_or(Ok(()), Err)
    }

    /// The variables of these keys, with a warning for each that is left out.
    pub(crate) fn variables(
        &self,
        values: &BTreeMap<Key, Vec<u8>>,
        output: &CliOutputStreams,
    ) -> Result<BTreeMap<String, OsString>, CliError> {
        let Some(naming) = &self.naming else {
            let variable = |(key, value): (&Key, &Vec<u8>)| {
                (key.as_str().to_owned(), OsString::from_vec(value.clone()))
            };
            return Ok(values.iter().map(variable).collect());
        };
        naming.variables(&self.prefix, values, output)
    }

    /// What an earlier process on this host has counted.
    pub(crate) fn read_crashes(&mut self) -> Result<Option<CrashCount>, CliError> {
        let key = self.crash_key()?;
        let (_, items) = self.reader.read_apart(key.as_str(), None, None)?;
        let stored = items.iter().find(|it| it.key == key).and_then(records::parse::<HostCrashes>);
        Ok(stored.filter(HostCrashes::is_of_ended_process).map(|it| it.count))
    }

    pub(crate) fn crash_key(&self) -> Result<Key, CliError> {
        let host = nix::unistd::gethostname().unwrap_or_default();
        self.key(&format!("{UNITS}crashes/{}", host.display()))
    }

    /// Writes the records that differ. Returns false if another process was faster.
    pub(crate) fn replace(
        &mut self,
        old: &StoredRecords,
        new: &RolloutRecords,
    ) -> Result<bool, CliError> {
        let mut txn = Txn::new();
        for (at, name) in RolloutRecords::NAMES.into_iter().enumerate() {
            let key = self.key(&self.record_name(name, old.are_set_apart[at]))?;
            let target = Target::Mod(old.mod_revisions[at]);
            txn.compares.push(Compare { key: key.clone(), relation: Relation::Equal, target });
            let record = new.each()[at];
            if record != old.records.each()[at] {
                let value = record.map(|it| serde_json::to_vec(it).expect("a record serializes"));
                txn.then.push(match value {
                    Some(value) => Request::put(key, operands::checked_value(value)?),
                    None => Request::delete(Selection::Key(key)),
                });
            }
        }
        Ok(self.client().call::<TxnDone>(&Request::Txn(txn))?.succeeded)
    }
}

impl RolloutSource for RolloutStore {
    fn read_records(&mut self) -> Result<StoredRecords, CliError> {
        let end = format!("{}{UNITS}", self.directory);
        let (_, items) = self.reader.read_apart(&self.directory, Some(&end), None)?;
        let find =
            |name: &str| items.iter().find(|it| it.key.as_str()[self.directory.len()..] == *name);
        let are_set_apart = RolloutRecords::NAMES.map(|name| {
            let usual = find(name).and_then(records::parse::<RolloutRecord>);
            usual.is_some_and(|it| it.is_foreign_to(&self.prefix))
                || find(&self.record_name(name, true)).is_some()
        });
        let items: [_; 3] = array::from_fn(|at| {
            find(&self.record_name(RolloutRecords::NAMES[at], are_set_apart[at]))
        });
        let [good, trying, failed] = array::from_fn(|at| {
            let record = items[at].and_then(records::parse)?;
            Some(RolloutRecord { is_set_apart: are_set_apart[at], ..record })
        });
        let mod_revisions = items.map(|it| it.map_or(0, |it| it.mod_revision));
        let records = RolloutRecords { good, trying, failed };
        Ok(StoredRecords { records, mod_revisions, are_set_apart })
    }

    fn read_state(&mut self, at: Option<u64>) -> Result<PrefixState, CliError> {
        if let Some(state) = at.and_then(|at| self.earlier_states.get(&at)) {
            return Ok(state.clone());
        }
        let (revision, items) = self.reader.read_apart(&self.prefix, None, at)?;
        let written_at = items.iter().map(|it| it.mod_revision).max().unwrap_or(0);
        let values = items.iter().map(|it| Ok((it.key.clone(), answer::of(it)?)));
        let values = values.collect::<Result<_, CliError>>()?;
        let silent = CliOutputStreams::new(&GlobalFlags { quiet: true, ..GlobalFlags::default() });
        let variables = self.variables(&values, &silent);
        let prefix = self.prefix.clone();
        let state = PrefixState { prefix, revision, written_at, values, variables };
        if at.is_some() {
            if self.earlier_states.len() == KEPT_STATES_MAX {
                self.earlier_states.pop_first();
            }
            self.earlier_states.insert(revision, state.clone());
        }
        Ok(state)
    }

    fn count_keys(&mut self, at: u64) -> Result<usize, CliError> {
        let prefix = self.prefix.clone();
        let at = Some(Moment::Revision(at));
        let range = Range { prefix, at, count_only: true, ..Range::new() };
        let page: List = self.client().call(&Request::List(range))?;
        Ok(usize::try_from(page.count).unwrap_or(usize::MAX))
    }

    fn read_lock(&mut self) -> Result<LockStatus, CliError> {
        let request = Request::Leader(Leader::new(self.key("lock")?));
        let holder: Holder = self.client().call(&request)?;
        Ok(LockStatus { token: holder.token, waiting: holder.waiting })
    }
}
