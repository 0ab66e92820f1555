//! Reads and writes the keys of one rollout in a cluster.

use std::array;
use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStringExt;

use distdb_protocol::identity::ClusterId;
use distdb_protocol::key::Key;
use distdb_protocol::ops::compare::{Compare, Relation, Target};
use distdb_protocol::ops::keys::{Get, Moment, Range, Selection};
use distdb_protocol::ops::locks::Leader;
use distdb_protocol::ops::reply::{self, Holder, List, TxnDone};
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::status::Hello;
use distdb_protocol::ops::txn::Txn;

use crate::connect::client::CliNodeClient;
use crate::connect::key_snapshot::LazyKeyValueSnapshot;
use crate::error::CliError;
use crate::flags::arguments;
use crate::flags::job_flags::FirstReadFlags;
use crate::formats::env_variables::EnvNamingFlags;
use crate::operands;
use crate::output::answer;
use crate::rollout::records::{
    self, CrashCount, HostCrashes, PrefixState, ProcessReport, RolloutRecord, RolloutRecords,
    StoredRecords, Written,
};
use crate::rollout::source::{LockStatus, RolloutSource};
use crate::rollout::{self, UNITS};

pub(crate) struct RolloutStore {
    /// The prefix of the rollout's own keys: `rollout/NAME/`.
    directory: String,
    prefix: String,
    /// How keys are converted to the names of environment variables. With `None`, the key is the
    /// name.
    naming: Option<EnvNamingFlags>,
    reader: LazyKeyValueSnapshot,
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
        Ok(Self { directory, prefix, naming, reader })
    }

    /// Switches to linearizable reads. `exec --rollout` may use stale reads only until it has
    /// started its command for the first time.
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

    /// Returns what to watch for changes: the prefix, and the keys of the rollout's records.
    pub(crate) fn to_watch(&self) -> Result<Vec<Selection>, CliError> {
        let mut selections = vec![Selection::Prefix(self.prefix.clone())];
        for name in RolloutRecords::NAMES {
            selections.push(Selection::Key(self.key(name)?));
            selections.push(Selection::Key(self.key(&self.record_name(name, true))?));
        }
        Ok(selections)
    }

    /// Converts keys into environment variables.
    fn variables(
        &self,
        values: &BTreeMap<Key, Vec<u8>>,
    ) -> Result<BTreeMap<String, OsString>, CliError> {
        let Some(naming) = &self.naming else {
            let variable = |(key, value): (&Key, &Vec<u8>)| {
                (key.as_str().to_owned(), OsString::from_vec(value.clone()))
            };
            return Ok(values.iter().map(variable).collect());
        };
        naming.variables(&self.prefix, values)
    }

    /// Reads the crash count that an earlier `exec --rollout` process on this host has stored for
    /// its command. Returns `None` if there is none, or if that process may still be running.
    pub(crate) fn read_crashes(&mut self) -> Result<Option<CrashCount>, CliError> {
        let key = self.crash_key()?;
        let (_, items) = self.reader.read_apart(key.as_str(), None, None)?;
        let Some(item) = items.iter().find(|item| item.key == key) else { return Ok(None) };
        let stored = records::parse(item).filter(HostCrashes::is_of_ended_process);
        let count = stored.map(|stored| stored.count);
        Ok(count.filter(|count| count.state.can_be_written_at(item.mod_revision)))
    }

    pub(crate) fn crash_key(&self) -> Result<Key, CliError> {
        let host = nix::unistd::gethostname().unwrap_or_default();
        self.key(&format!("{UNITS}crashes/{}", host.display()))
    }

    /// Replaces the rollout's records `old` with `new` by compare-and-swap, writing only those that
    /// differ. Returns `false` if another process changed one of them first.
    pub(crate) fn replace(
        &mut self,
        old: &StoredRecords,
        new: &RolloutRecords,
    ) -> Result<bool, CliError> {
        let mut txn = Txn::new();
        let differences = old.differences(new);
        for (at, name) in RolloutRecords::NAMES.into_iter().enumerate() {
            let key = self.key(&self.record_name(name, old.are_set_apart[at]))?;
            let target = Target::Mod(old.mod_revisions[at]);
            txn.compares.push(Compare { key: key.clone(), relation: Relation::Equal, target });
            let record = new.each()[at];
            if differences[at] {
                let value =
                    record.map(|record| serde_json::to_vec(record).expect("a record serializes"));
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
    fn read_cluster_id(&mut self) -> Result<Option<ClusterId>, CliError> {
        Ok(self.client().call::<Hello>(&Request::Hello)?.cluster)
    }

    fn read_records(&mut self) -> Result<StoredRecords, CliError> {
        let end = format!("{}{UNITS}", self.directory);
        let (_, items) = self.reader.read_apart(&self.directory, Some(&end), None)?;
        let find = |name: &str| {
            items.iter().find(|item| item.key.as_str()[self.directory.len()..] == *name)
        };
        let are_set_apart = RolloutRecords::NAMES.map(|name| {
            let usual = find(name).and_then(records::parse::<RolloutRecord>);
            usual.is_some_and(|record| record.has_other_prefix_than(&self.prefix))
                || find(&self.record_name(name, true)).is_some()
        });
        let items: [_; 3] = array::from_fn(|at| {
            find(&self.record_name(RolloutRecords::NAMES[at], are_set_apart[at]))
        });
        let [good, trying, failed] = array::from_fn(|at| {
            let record = items[at].and_then(records::parse)?;
            Some(RolloutRecord { is_set_apart: are_set_apart[at], ..record })
        });
        let mod_revisions = items.map(|item| item.map_or(0, |item| item.mod_revision));
        let records = RolloutRecords { good, trying, failed };
        Ok(StoredRecords { records, mod_revisions, are_set_apart, are_foreign: [false; 3] })
    }

    fn read_good_at(
        &mut self,
        is_set_apart: bool,
        at: u64,
    ) -> Result<Option<Written<RolloutRecord>>, CliError> {
        let key = self.key(&self.record_name("good", is_set_apart))?;
        let get = Get { at: Some(Moment::Revision(at)), ..Get::new(key) };
        let found: reply::Get = self.client().call(&Request::Get(get))?;
        Ok(found.item.as_ref().and_then(records::parse_written))
    }

    fn read_state(&mut self, at: Option<u64>) -> Result<PrefixState, CliError> {
        let (revision, items) = self.reader.read_apart(&self.prefix, None, at)?;
        let written_at = items.iter().map(|item| item.mod_revision).max().unwrap_or(0);
        let values = items.iter().map(|item| Ok((item.key.clone(), answer::of(item)?)));
        let values = values.collect::<Result<_, CliError>>()?;
        let variables = self.variables(&values);
        let prefix = self.prefix.clone();
        Ok(PrefixState { prefix, revision, written_at, values, variables })
    }

    fn revision_if_unchanged(&mut self, state: &PrefixState) -> Result<Option<u64>, CliError> {
        let page = self.reader.find_write_after(&self.prefix, state.written_at)?;
        // `page` lists the keys that were written since `state` was read, and counts all keys under
        // the prefix. If nothing was written and the count is the same, nothing was deleted either.
        let is_unchanged = page.items.is_empty() && page.count == Some(state.values.len() as u64);
        Ok(page.revision.filter(|_| is_unchanged))
    }

    fn count_keys(&mut self, at: u64) -> Result<usize, CliError> {
        let count = self.reader.count_at(&self.prefix, at)?;
        Ok(usize::try_from(count).unwrap_or(usize::MAX))
    }

    fn read_lock(&mut self) -> Result<LockStatus, CliError> {
        let request = Request::Leader(Leader::new(self.key("lock")?));
        let holder: Holder = self.client().call(&request)?;
        Ok(LockStatus { token: holder.token, waiting: holder.waiting })
    }

    fn read_processes(&mut self) -> Result<Vec<Written<ProcessReport>>, CliError> {
        let prefix = format!("{}{UNITS}", self.directory);
        let mut processes = Vec::new();
        self.client().pages(Request::List(Range { prefix, ..Range::new() }), |_, page: List| {
            processes.extend(page.items.iter().filter_map(records::parse_written));
            Ok(())
        })?;
        Ok(processes)
    }
}
