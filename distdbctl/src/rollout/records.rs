//! The records that a rollout stores in the cluster, and the states of the prefix that they name.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;
use std::{array, fs, process};

use distdb_protocol::key::Key;
use distdb_protocol::ops::reply::Item;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::error::CliError;
use crate::output::quoting::quoted;
use crate::output::{answer, escape};
use crate::rollout;

/// Stands in for a revision that has lost its meaning because the cluster was replaced, as by a
/// restore. No real revision has this value.
pub(crate) const FORGOTTEN_REVISION: u64 = 0;

/// One version of the configuration that a rollout distributes: the keys under a prefix at one
/// revision. Two versions count as the same if they yield the same environment variables.
#[derive(Debug, Clone)]
pub(crate) struct PrefixState {
    pub(crate) prefix: String,
    /// The revision at which these keys last changed, if known; otherwise the revision at which
    /// they were read.
    pub(crate) revision: u64,
    /// The highest `mod_revision` among the keys. The prefix may have changed later, by a deletion.
    pub(crate) written_at: u64,
    pub(crate) values: BTreeMap<Key, Vec<u8>>,
    pub(crate) variables: Result<BTreeMap<String, OsString>, CliError>,
}

impl PrefixState {
    pub(crate) fn is_same_as(&self, other: &Self) -> bool {
        self.variables == other.variables
    }

    /// Marks `revision` as unknown. Call it when the cluster has been replaced, because a revision
    /// has no meaning in another cluster.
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

    /// Whether no key under the prefix was written or deleted since `record.revision`. This needs
    /// no history: a put would have raised `written_at` above that revision, and deletions alone
    /// would have lowered the number of keys.
    pub(crate) fn is_unchanged_since(&self, record: &RolloutRecord) -> bool {
        !record.has_other_prefix_than(&self.prefix)
            && self.written_at <= record.revision
            && self.values.len() == record.keys
    }
}

/// Identifies one version of a rollout's configuration, by the revision and the number of keys
/// under its prefix. It is stored in the cluster, for example to mark that version as working. It
/// has no hash of the values, because a hash would let readers test guesses of secrets.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RolloutRecord {
    pub(crate) revision: u64,
    /// The number of keys that the rolled-out prefix had at `revision`.
    pub(crate) keys: usize,
    /// The prefix of the keys that are rolled out; `None` if distdb 0.5.0 wrote this record.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) prefix: Option<String>,
    /// If the process that wrote this record held the rollout's restart lock: the fencing token of
    /// that lock grant.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) turn: Option<u64>,
    #[serde(rename = "where", skip_serializing_if = "Option::is_none")]
    pub(crate) process: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) why: Option<String>,
    /// Whether this record is stored under a key such as `good/PREFIX`, instead of plain `good`.
    ///
    /// One rollout can distribute several key prefixes, and each needs its own records. Only one
    /// prefix can have the plain key, so the others append their name.
    #[serde(skip)]
    pub(crate) is_set_apart: bool,
}

impl RolloutRecord {
    pub(crate) fn has_other_prefix_than(&self, prefix: &str) -> bool {
        self.prefix.as_ref().is_some_and(|own| own != prefix)
    }

    /// Whether this rollout record can originate from this cluster, given the `mod_revision` of the
    /// key that stores it. A genuine record refers to a revision from before it was stored. One
    /// that refers to a later revision was copied from another cluster.
    pub(crate) fn can_be_written_at(&self, mod_revision: u64) -> bool {
        self.revision != FORGOTTEN_REVISION && self.revision <= mod_revision
    }

    /// Returns the name of the process that wrote this rollout record, without control characters.
    pub(crate) fn process_name(&self) -> String {
        one_line(self.process.as_deref())
    }

    pub(crate) fn describe_revision(&self) -> String {
        match self.revision {
            FORGOTTEN_REVISION => "a revision of an earlier cluster".to_owned(),
            revision => format!("revision {revision}"),
        }
    }

    /// Turns the record of a restart in progress (`trying`) into a `failed` record. Used when the
    /// restarting process has lost the rollout's lock without storing a result.
    pub(crate) fn into_orphaned(self) -> Self {
        Self { why: Some("the process died or lost contact during its turn".to_owned()), ..self }
    }

    /// Describes a rollout's failure in one line: which revision failed, on which process, and why.
    pub(crate) fn describe_failure(&self) -> String {
        let process = self.process_name();
        let why = one_line(self.why.as_deref());
        format!("revision {} failed on {process} ({why})", self.revision)
    }

    /// Returns the message that this failure has stopped the rollout `name`, with advice on how to
    /// resume it.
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

/// Replaces line breaks and other control characters with spaces; `None` becomes `?`. The text
/// comes from a rollout's key, which a user may have edited by hand.
fn one_line(text: Option<&str>) -> String {
    text.unwrap_or("?").replace(escape::is_unsafe, " ")
}

/// A value, and the revision at which its key was last written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Written<T> {
    pub(crate) value: T,
    pub(crate) mod_revision: u64,
}

/// The three keys that track a rollout. Each refers to a version of the configuration: `good` is
/// known to work, `trying` is being tested by a restart, and `failed` has stopped the rollout.
/// Every write is one compare-and-swap over all three keys.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub(crate) struct RolloutRecords {
    pub(crate) good: Option<RolloutRecord>,
    pub(crate) trying: Option<RolloutRecord>,
    pub(crate) failed: Option<RolloutRecord>,
}

impl RolloutRecords {
    pub(crate) const NAMES: [&str; 3] = ["good", "trying", "failed"];

    /// Returns `good`, `trying` and `failed`, in the order of [`Self::NAMES`].
    pub(crate) fn each(&self) -> [Option<&RolloutRecord>; 3] {
        [&self.good, &self.trying, &self.failed].map(Option::as_ref)
    }
}

/// A rollout's `good`, `trying` and `failed` records as read from the cluster, with the metadata
/// that is needed to replace them by compare-and-swap.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct StoredRecords {
    pub(crate) records: RolloutRecords,
    /// The `mod_revision` of the key that stores each of the three `records`, in the order `good`,
    /// `trying`, `failed`. It is 0 for a missing key.
    pub(crate) mod_revisions: [u64; 3],
    /// For each of the three `records`: whether its key ends in the rolled-out prefix, as in
    /// `good/PREFIX`. That keeps the records apart when one rollout distributes several prefixes.
    pub(crate) are_set_apart: [bool; 3],
    /// For each of the rollout's keys `good`, `trying` and `failed`: whether its value was copied
    /// from an earlier cluster, so that the revision in it is meaningless. We treat such a value as
    /// absent. Our next write removes it.
    pub(crate) are_foreign: [bool; 3],
}

impl StoredRecords {
    /// Treats a rollout record as absent, because it comes from an earlier cluster. `at` selects
    /// `good`, `trying` or `failed`, as an index into [`RolloutRecords::NAMES`].
    pub(super) fn discard_foreign(&mut self, at: usize) {
        let RolloutRecords { good, trying, failed } = &mut self.records;
        *[good, trying, failed][at] = None;
        self.are_foreign[at] = true;
    }

    /// For each of the keys `good`, `trying` and `failed`, returns whether it must be written or
    /// deleted in order to store `new`.
    pub(crate) fn differences(&self, new: &RolloutRecords) -> [bool; 3] {
        array::from_fn(|at| self.are_foreign[at] || self.records.each()[at] != new.each()[at])
    }
}

/// How often the command of `exec --rollout` has crashed on one host with one version of its
/// configuration.
///
/// A run may be counted as a crash before it has ended. If the command and `exec` are killed
/// together, no process is left to count it afterwards.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CrashCount {
    pub(crate) state: RolloutRecord,
    pub(crate) crashes: u32,
}

impl CrashCount {
    /// After this many crashes with the same configuration, the command is in a crash loop. A
    /// single crash may be unrelated to the configuration.
    pub(crate) const LOOP: u32 = 2;

    pub(crate) fn is_loop_of(&self, state: &PrefixState) -> bool {
        self.crashes >= Self::LOOP && self.state == state.to_record()
    }
}

/// The value of a rollout's key `units/crashes/HOST`: how often the command has crashed on that
/// host, and which `exec` process wrote the count.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct HostCrashes {
    #[serde(flatten)]
    pub(crate) count: CrashCount,
    pub(crate) pid: u32,
    /// The boot id and pid namespace of the process that stored this crash count. `pid` is
    /// meaningful only to a reader with the same boot id and namespace.
    pub(crate) scope: String,
}

impl HostCrashes {
    pub(crate) fn of_this_process(count: CrashCount) -> Self {
        Self { count, pid: process::id(), scope: pid_scope() }
    }

    /// Whether the `exec` process that stored this crash count is known to have exited. That can be
    /// checked only within the same boot and pid namespace.
    ///
    /// A new `exec` process may take over the count only if this returns `true`. The count could
    /// otherwise belong to another running service, or to another machine with the same host name.
    pub(crate) fn is_of_ended_process(&self) -> bool {
        self.scope == pid_scope() && !Path::new(&format!("/proc/{}", self.pid)).exists()
    }
}

fn pid_scope() -> String {
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    let namespace = fs::read_link("/proc/self/ns/pid").unwrap_or_default();
    format!("{} {}", boot.trim(), namespace.display())
}

/// What an `exec --rollout` process publishes about itself: the version of the keys that its
/// command runs with, and its health.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ProcessReport {
    /// Which process is reporting, and which revision of the configuration its command uses.
    ///
    /// `runs.why` has the reason for a failed health check.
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
