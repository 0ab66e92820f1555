//! The values of a rollout's keys, and the states of the prefix that they name.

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

/// Stands for a revision of a cluster that has been replaced. No cluster has this revision.
pub(crate) const FORGOTTEN_REVISION: u64 = 0;

/// The keys of a prefix at one revision. Two states are the same if their variables are.
#[derive(Debug, Clone)]
pub(crate) struct PrefixState {
    pub(crate) prefix: String,
    /// The revision that names it: that of its last change, where that is known.
    pub(crate) revision: u64,
    /// The revision of the last write to any of its keys. A deletion may be later.
    pub(crate) written_at: u64,
    pub(crate) values: BTreeMap<Key, Vec<u8>>,
    pub(crate) variables: Result<BTreeMap<String, OsString>, CliError>,
}

impl PrefixState {
    pub(crate) fn is_same_as(&self, other: &Self) -> bool {
        self.variables == other.variables
    }

    /// Drops the revision, because the cluster that gave it out has been replaced.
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

    /// Needs no history: if no key was written since, only a deletion could be a change.
    pub(crate) fn is_unchanged_since(&self, record: &RolloutRecord) -> bool {
        !record.has_other_prefix_than(&self.prefix)
            && self.written_at <= record.revision
            && self.values.len() == record.keys
    }
}

/// Names a state. It has no hash of the values, against which a reader could test guesses.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RolloutRecord {
    pub(crate) revision: u64,
    /// The number of keys.
    pub(crate) keys: usize,
    /// Processes of 0.5.0 don't write it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) prefix: Option<String>,
    /// The token of the lock.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) turn: Option<u64>,
    #[serde(rename = "where", skip_serializing_if = "Option::is_none")]
    pub(crate) process: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) why: Option<String>,
    /// Whether it was read from its prefix's own key, because another prefix has the usual one.
    #[serde(skip)]
    pub(crate) is_set_apart: bool,
}

impl RolloutRecord {
    pub(crate) fn has_other_prefix_than(&self, prefix: &str) -> bool {
        self.prefix.as_ref().is_some_and(|it| it != prefix)
    }

    /// Whether this cluster can have stored the record at `mod_revision`. A record names a revision
    /// that existed when it was written.
    pub(crate) fn can_be_written_at(&self, mod_revision: u64) -> bool {
        self.revision != FORGOTTEN_REVISION && self.revision <= mod_revision
    }

    /// The process that has written the record, as one line for people.
    pub(crate) fn process_name(&self) -> String {
        one_line(self.process.as_deref())
    }

    pub(crate) fn describe_revision(&self) -> String {
        match self.revision {
            FORGOTTEN_REVISION => "a revision of an earlier cluster".to_owned(),
            revision => format!("revision {revision}"),
        }
    }

    /// What a `trying` becomes once its writer has lost the lock.
    pub(crate) fn into_orphaned(self) -> Self {
        Self { why: Some("the process died or lost contact during its turn".to_owned()), ..self }
    }

    /// What a `failed` says, as one line.
    pub(crate) fn describe_failure(&self) -> String {
        let process = self.process_name();
        let why = one_line(self.why.as_deref());
        format!("revision {} failed on {process} ({why})", self.revision)
    }

    /// The same, with the name of the rollout and the ways out.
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

/// A record may be written by hand, so its texts may have line breaks and other controls.
fn one_line(text: Option<&str>) -> String {
    text.unwrap_or("?").replace(escape::is_unsafe, " ")
}

/// A value, and the revision at which its key was last written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Written<T> {
    pub(crate) value: T,
    pub(crate) mod_revision: u64,
}

/// The three records. They change only by a compare-and-swap of all.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub(crate) struct RolloutRecords {
    pub(crate) good: Option<RolloutRecord>,
    pub(crate) trying: Option<RolloutRecord>,
    pub(crate) failed: Option<RolloutRecord>,
}

impl RolloutRecords {
    pub(crate) const NAMES: [&str; 3] = ["good", "trying", "failed"];

    /// In the order of the names.
    pub(crate) fn each(&self) -> [Option<&RolloutRecord>; 3] {
        [&self.good, &self.trying, &self.failed].map(Option::as_ref)
    }
}

/// The records as they were read.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct StoredRecords {
    pub(crate) records: RolloutRecords,
    /// The revision of each key, in the order of the names; 0 if it is absent.
    pub(crate) mod_revisions: [u64; 3],
    /// Whether each is at its prefix's own key.
    pub(crate) are_set_apart: [bool; 3],
    /// Whether each key holds a record of an earlier cluster, which `records` leaves out. The next
    /// write deletes such a record, because processes of earlier releases would believe it.
    pub(crate) are_foreign: [bool; 3],
}

impl StoredRecords {
    /// `at` is the position of the record among the names.
    pub(super) fn discard_foreign(&mut self, at: usize) {
        let RolloutRecords { good, trying, failed } = &mut self.records;
        *[good, trying, failed][at] = None;
        self.are_foreign[at] = true;
    }

    /// Whether each key, in the order of the names, must be written or deleted to store `new`.
    pub(crate) fn differences(&self, new: &RolloutRecords) -> [bool; 3] {
        array::from_fn(|at| self.are_foreign[at] || self.records.each()[at] != new.each()[at])
    }
}

/// The runs of one state that have ended badly on a host, and perhaps one that still may.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CrashCount {
    pub(crate) state: RolloutRecord,
    pub(crate) crashes: u32,
}

impl CrashCount {
    /// One crash proves nothing.
    pub(crate) const LOOP: u32 = 2;

    pub(crate) fn is_loop_of(&self, state: &PrefixState) -> bool {
        self.crashes >= Self::LOOP && self.state == state.to_record()
    }
}

/// The value of a host's key.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct HostCrashes {
    #[serde(flatten)]
    pub(crate) count: CrashCount,
    pub(crate) pid: u32,
    /// The boot and the namespace in which that pid is valid.
    pub(crate) scope: String,
}

impl HostCrashes {
    pub(crate) fn of_this_process(count: CrashCount) -> Self {
        Self { count, pid: process::id(), scope: pid_scope() }
    }

    /// Otherwise it is of another unit, or of another machine with the same name.
    pub(crate) fn is_of_ended_process(&self) -> bool {
        self.scope == pid_scope() && !Path::new(&format!("/proc/{}", self.pid)).exists()
    }
}

fn pid_scope() -> String {
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    let namespace = fs::read_link("/proc/self/ns/pid").unwrap_or_default();
    format!("{} {}", boot.trim(), namespace.display())
}

/// What a process says about itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ProcessReport {
    /// The state that its command runs with, and who it is. `why` says why it is sick.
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

/// The value of one of these keys. One that can't be parsed counts as absent.
pub(crate) fn parse<T: DeserializeOwned>(item: &Item) -> Option<T> {
    serde_json::from_slice(&answer::of(item).ok()?).ok()
}

/// Like [`parse`], with the revision of the key.
pub(crate) fn parse_written<T: DeserializeOwned>(item: &Item) -> Option<Written<T>> {
    Some(Written { value: parse(item)?, mod_revision: item.mod_revision })
}
