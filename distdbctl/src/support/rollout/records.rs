//! The records that a rollout stores in the cluster, and the states of the prefix that they name.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;
use std::{array, fs, process};

use common::key::Key;
use common::ops::reply::Item;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::support::rollout;
use crate::term::error::CliError;
use crate::term::quoting::quoted;
use crate::term::{answer, escape};

/// A placeholder for a revision of a cluster that has been replaced. No real revision has this
/// value.
pub(crate) const FORGOTTEN_REVISION: u64 = 0;

/// The keys of a prefix at one revision. Two states are the same if their variables are.
#[derive(Debug, Clone)]
pub(crate) struct PrefixState {
    pub(crate) prefix: String,
    /// The revision that identifies the state: that of its last change if known, otherwise the one
    /// at which it was read.
    pub(crate) revision: u64,
    /// The highest `mod_revision` of the keys. A deletion may have happened later.
    pub(crate) written_at: u64,
    pub(crate) values: BTreeMap<Key, Vec<u8>>,
    pub(crate) variables: Result<BTreeMap<String, OsString>, CliError>,
}

impl PrefixState {
    pub(crate) fn is_same_as(&self, other: &Self) -> bool {
        self.variables == other.variables
    }

    /// Drops the revision, because the cluster that issued it has been replaced.
    pub(crate) fn forget_revision(&mut self) {
        self.revision = FORGOTTEN_REVISION;
    }

    pub(crate) fn has_revision(&self) -> bool {
        self.revision != FORGOTTEN_REVISION
    }

    pub(crate) fn to_record(&self) -> RolloutRecord {
        RolloutRecord {
            revision: self.revision,
            keys: self.values.len(),
            prefix: Some(self.prefix.clone()),
            ..RolloutRecord::default()
        }
    }

    /// Whether the keys are the same as at the record's revision. This needs no history: if no key
    /// was written since, only a deletion is possible, and that changes the number of keys.
    pub(crate) fn is_unchanged_since(&self, record: &RolloutRecord) -> bool {
        !record.has_other_prefix_than(&self.prefix)
            && self.written_at <= record.revision
            && self.values.len() == record.keys
    }
}

/// A stored reference to a state of the prefix, by revision and number of keys. It deliberately has
/// no hash of the values, which would let a reader test guesses of secrets.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RolloutRecord {
    pub(crate) revision: u64,
    /// The number of keys with the prefix at `revision`.
    pub(crate) keys: usize,
    /// The prefix that is rolled out; `None` in records written by version 0.5.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) prefix: Option<String>,
    /// The fencing token of the rollout's lock, if the record belongs to a turn.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) turn: Option<u64>,
    #[serde(rename = "where", skip_serializing_if = "Option::is_none")]
    pub(crate) process: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) why: Option<String>,
    /// Whether the record was read from a key specific to its prefix, such as `good/PREFIX`,
    /// because another prefix uses the plain key.
    #[serde(skip)]
    pub(crate) is_set_apart: bool,
}

impl RolloutRecord {
    pub(crate) fn has_other_prefix_than(&self, prefix: &str) -> bool {
        self.prefix.as_ref().is_some_and(|own| own != prefix)
    }

    /// Whether this cluster can have written the record at `mod_revision`. A record always names a
    /// revision that existed when it was written, so one that doesn't comes from another cluster.
    pub(crate) fn can_be_written_at(&self, mod_revision: u64) -> bool {
        self.revision != FORGOTTEN_REVISION && self.revision <= mod_revision
    }

    /// Returns the name of the process that wrote the record, made safe for a one-line message.
    pub(crate) fn process_name(&self) -> String {
        one_line(self.process.as_deref())
    }

    pub(crate) fn describe_revision(&self) -> String {
        match self.revision {
            FORGOTTEN_REVISION => "a revision of an earlier cluster".to_owned(),
            revision => format!("revision {revision}"),
        }
    }

    /// Converts a `trying` record whose writer has lost the lock into a `failed` record.
    pub(crate) fn into_orphaned(self) -> Self {
        Self { why: Some("the process died or lost contact during its turn".to_owned()), ..self }
    }

    /// Describes a `failed` record in one line: the revision, the process and the reason.
    pub(crate) fn describe_failure(&self) -> String {
        let process = self.process_name();
        let why = one_line(self.why.as_deref());
        format!("revision {} failed on {process} ({why})", self.revision)
    }

    /// Like [`Self::describe_failure`], with the rollout's `name` and advice on how to resume it.
    pub(crate) fn describe_halt(&self, name: &str) -> String {
        let failure = self.describe_failure();
        let apart = self.prefix.as_deref().filter(|_| self.is_set_apart);
        let key = rollout::directory(name) + &rollout::record_name("failed", apart);
        let key = quoted(key.as_ref());
        format!(
            "rollout {name} is halted: {failure}; change the keys, or retry with distdbctl delete \
             {key}"
        )
    }
}

/// Replaces line breaks and other control characters, which a hand-written record may contain.
fn one_line(text: Option<&str>) -> String {
    text.unwrap_or("?").replace(escape::is_unsafe, " ")
}

/// A value, and the revision at which its key was last written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Written<T> {
    pub(crate) value: T,
    pub(crate) mod_revision: u64,
}

/// A rollout's three records. They are written only by one compare-and-swap over all three keys.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub(crate) struct RolloutRecords {
    pub(crate) good: Option<RolloutRecord>,
    pub(crate) trying: Option<RolloutRecord>,
    pub(crate) failed: Option<RolloutRecord>,
}

impl RolloutRecords {
    pub(crate) const NAMES: [&str; 3] = ["good", "trying", "failed"];

    /// Returns the records in the order of [`Self::NAMES`].
    pub(crate) fn each(&self) -> [Option<&RolloutRecord>; 3] {
        [&self.good, &self.trying, &self.failed].map(Option::as_ref)
    }
}

/// A rollout's records as they were read, with what is needed to compare-and-swap them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct StoredRecords {
    pub(crate) records: RolloutRecords,
    /// The `mod_revision` of each key, in the order of [`RolloutRecords::NAMES`]; 0 if it is
    /// absent.
    pub(crate) mod_revisions: [u64; 3],
    /// Whether each record uses a key specific to its prefix, such as `good/PREFIX`.
    pub(crate) are_set_apart: [bool; 3],
    /// Whether each key holds a record from an earlier cluster, which `records` omits. The next
    /// write deletes such a record, because processes of earlier releases would trust it.
    pub(crate) are_foreign: [bool; 3],
}

impl StoredRecords {
    /// Drops a record from an earlier cluster. `at` is its index in [`RolloutRecords::NAMES`].
    pub(super) fn discard_foreign(&mut self, at: usize) {
        let RolloutRecords { good, trying, failed } = &mut self.records;
        *[good, trying, failed][at] = None;
        self.are_foreign[at] = true;
    }

    /// Returns, for each of [`RolloutRecords::NAMES`], whether storing `new` must write or delete
    /// its key.
    pub(crate) fn differences(&self, new: &RolloutRecords) -> [bool; 3] {
        array::from_fn(|at| self.are_foreign[at] || self.records.each()[at] != new.each()[at])
    }
}

/// How often the command has crashed with one state on one host. The count may include the current
/// run in advance, in case `exec` is killed with it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CrashCount {
    pub(crate) state: RolloutRecord,
    pub(crate) crashes: u32,
}

impl CrashCount {
    /// The number of crashes that makes a crash loop. A single crash may be chance.
    pub(crate) const LOOP: u32 = 2;

    pub(crate) fn is_loop_of(&self, state: &PrefixState) -> bool {
        self.crashes >= Self::LOOP && self.state == state.to_record()
    }
}

/// The value of the key `units/crashes/HOST`: a crash count, and the process that wrote it.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct HostCrashes {
    #[serde(flatten)]
    pub(crate) count: CrashCount,
    pub(crate) pid: u32,
    /// The boot id and the pid namespace in which `pid` is valid.
    pub(crate) scope: String,
}

impl HostCrashes {
    pub(crate) fn of_this_process(count: CrashCount) -> Self {
        Self { count, pid: process::id(), scope: pid_scope() }
    }

    /// Whether the writer ran in this boot and pid namespace, and has exited. Otherwise the count
    /// may belong to another running unit, or to another machine with the same host name.
    pub(crate) fn is_of_ended_process(&self) -> bool {
        self.scope == pid_scope() && !Path::new(&format!("/proc/{}", self.pid)).exists()
    }
}

fn pid_scope() -> String {
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    let namespace = fs::read_link("/proc/self/ns/pid").unwrap_or_default();
    format!("{} {}", boot.trim(), namespace.display())
}

/// The state and health that an `exec --rollout` process publishes about itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ProcessReport {
    /// The state that the command runs with, and the process's name. If it is sick, `why` has the
    /// reason.
    #[serde(flatten)]
    pub(crate) runs: RolloutRecord,
    pub(crate) health: ReportedHealth,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ReportedHealth {
    Starting,
    Healthy,
    Sick,
}

/// Parses the JSON value of a rollout's key. A value that can't be parsed counts as absent.
pub(crate) fn parse<T: DeserializeOwned>(item: &Item) -> Option<T> {
    serde_json::from_slice(&answer::of(item).ok()?).ok()
}

/// Like [`parse`], with the revision of the key.
pub(crate) fn parse_written<T: DeserializeOwned>(item: &Item) -> Option<Written<T>> {
    Some(Written { value: parse(item)?, mod_revision: item.mod_revision })
}
