//! Reads the progress of a rollout, and formats it for `rollout` and `wait rollout`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::keys::Selection;
use distdb_protocol::ops::reply::Item;
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::status::Hello;
use distdb_protocol::time::Time;
use serde::Serialize;

use crate::connect::client::CliNodeClient;
use crate::connect::key_snapshot::LazyKeyValueSnapshot;
use crate::error::{CliError, LocalErrorCode};
use crate::output::CliOutputStreams;
use crate::output::answer::TextOutput;
use crate::rollout::observer::RolloutObserver;
use crate::rollout::progress::{ListedProcess, ProgressLook, ProgressTracker, RolloutProgress};
use crate::rollout::records::{self, ProcessReport, ReportedHealth, RolloutRecord, RolloutRecords};
use crate::rollout::store::RolloutStore;
use crate::rollout::{self, LOCK_POLL};

/// The columns of the table of processes that `rollout` prints. `reason` says why a process is
/// unhealthy, and is omitted if none is.
const COLUMNS: [&str; 5] = ["host:pid at node", "revision", "keys", "health", "reason"];

/// The progress of a rollout. `rollout` prints it as JSON.
#[derive(Serialize)]
pub(super) struct RolloutReport {
    name: String,
    pub(super) state: RolloutProgress,
    prefix: Option<String>,
    /// The revision of the newest version of the keys that are rolled out.
    revision: Option<u64>,
    #[serde(flatten)]
    records: RolloutRecords,
    processes: Vec<ListedProcess>,
    /// Whether the newest version of the rolled-out keys is recorded as `good`, that is, as known
    /// to work.
    #[serde(skip)]
    is_good: bool,
    /// The warnings about the rollout, from the latest poll ([`ProgressLook`]) of each of its key
    /// prefixes.
    #[serde(skip)]
    pub(super) warnings: Vec<String>,
    /// Whether the rollout is waiting only for unhealthy processes, under at least one key prefix.
    /// Unless one of them soon begins a restart, it will complete without them.
    #[serde(skip)]
    pub(super) is_excusing: bool,
    /// How long to wait before the next poll: the shortest wait that any key prefix needs.
    #[serde(skip)]
    pub(super) pause: Duration,
}

pub(super) struct RolloutReader {
    name: String,
    /// The rollout's state when this reader was opened: which version of the keys is known to work
    /// (`good`), is being tried (`trying`), and has failed (`failed`).
    first_records: RolloutRecords,
    /// For each key prefix that is rolled out: a reader of the rollout's state in the cluster, and
    /// the tracker of its progress.
    stores: BTreeMap<String, (RolloutStore, ProgressTracker)>,
    /// Whether any process was listed when this reader was opened.
    had_process: bool,
    opened_at: Instant,
}

impl RolloutReader {
    /// Opens the rollout `name`, and finds out which key prefixes it rolls out. Fails with
    /// `not_found` if the cluster stores nothing about that rollout.
    pub(super) fn open(client: &mut CliNodeClient, name: &str) -> Result<Self, CliError> {
        let hello: Hello = client.call(&Request::Hello)?;
        let directory = rollout::directory(name);
        // Lend the caller's connection to `lister` for one read, instead of opening a new one.
        // `open` may be called in a polling loop, and over SSH each new connection costs a login.
        let mut lister = LazyKeyValueSnapshot::new(client.another(), &hello);
        std::mem::swap(lister.client(), client);
        let listed = lister.read_apart(&directory, None, None);
        std::mem::swap(lister.client(), client);
        let (_, items) = listed?;
        if items.is_empty() {
            let failure = Failure::new(ErrorCode::NotFound, format!("there is no rollout {name}"));
            return Err(failure.with_hint("it appears with its first exec --rollout").into());
        }
        let part = |item: &Item| item.key.as_str()[directory.len()..].to_owned();
        let [good, trying, failed] = RolloutRecords::NAMES.map(|name| {
            let item = items.iter().find(|item| part(item) == name)?;
            records::parse(item)
                .filter(|record: &RolloutRecord| record.can_be_written_at(item.mod_revision))
        });
        let first_records = RolloutRecords { good, trying, failed };
        let processes = items.iter().filter_map(records::parse::<ProcessReport>);
        let mut prefixes: BTreeSet<_> = processes.filter_map(|report| report.runs.prefix).collect();
        let had_process = !prefixes.is_empty();
        if !had_process {
            // No running process has reported which key prefix it uses. Fall back to the rollout's
            // progress records, which also name the prefix. A record imported from another cluster
            // will do: its revision is meaningless here, but its prefix is right.
            let prefix_in = |name| {
                let item = items.iter().find(|item| part(item) == name)?;
                records::parse::<RolloutRecord>(item)?.prefix
            };
            prefixes.extend(RolloutRecords::NAMES.into_iter().rev().find_map(prefix_in));
        }
        let mut stores = BTreeMap::new();
        for prefix in prefixes {
            let reader = LazyKeyValueSnapshot::new(client.another(), &hello);
            let store = RolloutStore::new(name, &prefix, None, reader)?;
            let tracker = ProgressTracker::new(RolloutObserver::new(hello.cluster));
            stores.insert(prefix, (store, tracker));
        }
        Ok(Self {
            name: name.to_owned(),
            first_records,
            stores,
            had_process,
            opened_at: Instant::now(),
        })
    }

    /// Whether the rollout had a process or a failure to report when this reader was opened.
    pub(super) fn has_process_or_failure(&self) -> bool {
        self.had_process || self.first_records.failed.is_some()
    }

    pub(super) fn has_prefix(&self) -> bool {
        !self.stores.is_empty()
    }

    pub(super) fn to_watch(&self) -> Result<Vec<Selection>, CliError> {
        let mut selections = Vec::new();
        for (store, _) in self.stores.values() {
            selections.extend(store.to_watch()?);
        }
        Ok(selections)
    }

    pub(super) fn warn_of_prefixes(&self, output: &CliOutputStreams) {
        if self.stores.len() > 1 {
            let prefixes: Vec<_> = self.stores.keys().map(|prefix| format!("{prefix:?}")).collect();
            output.note(&format!(
                "warning: rollout {} is used with the prefixes {}, and the least advanced one is \
                 shown; give each its own --rollout NAME",
                self.name,
                prefixes.join(" and ")
            ));
        }
    }

    /// Reads the rollout's progress. If it rolls out several key prefixes, reports the least
    /// advanced one. Set `is_last` if no further read follows: the warnings then list all processes
    /// that still run with old keys.
    pub(super) fn read(&mut self, is_last: bool) -> Result<RolloutReport, CliError> {
        let mut looks = Vec::new();
        for (store, tracker) in self.stores.values_mut() {
            looks.push(tracker.look(store, Time(self.opened_at.elapsed()), is_last)?);
        }
        let is_halted = self.first_records.failed.is_some();
        let report = RolloutReport {
            name: self.name.clone(),
            state: if is_halted { RolloutProgress::Halted } else { RolloutProgress::Unknown },
            prefix: None,
            revision: None,
            records: self.first_records.clone(),
            processes: Vec::new(),
            is_good: false,
            warnings: looks.iter().flat_map(|look| look.warnings.clone()).collect(),
            is_excusing: looks.iter().any(|look| look.is_excusing),
            pause: looks.iter().map(|look| look.pause).fold(LOCK_POLL, Duration::min),
        };
        let least_advanced = looks.into_iter().min_by_key(|look| look.progress);
        let Some(ProgressLook { progress, view, halt, processes, .. }) = least_advanced else {
            return Ok(report);
        };
        Ok(RolloutReport {
            state: progress,
            prefix: Some(view.current.prefix.clone()),
            revision: Some(view.current.revision),
            records: RolloutRecords { failed: halt, ..view.records().clone() },
            processes,
            is_good: view.is_good(&view.current),
            ..report
        })
    }
}

impl RolloutReport {
    /// Summarizes the rollout's progress in one line.
    pub(super) fn summary(&self) -> String {
        let name = &self.name;
        let revision = self.revision.unwrap_or_default();
        let good = match &self.records.good {
            Some(good) => format!("the last good revision is {}", good.revision),
            None => "no revision is good yet".to_owned(),
        };
        let trying = self.records.trying.as_ref().map(|trying| {
            format!("; {} is trying revision {}", trying.process_name(), trying.revision)
        });
        let trying = trying.unwrap_or_default();
        let failure = self.records.failed.as_ref().map(RolloutRecord::describe_failure);
        match self.state {
            RolloutProgress::Complete => {
                format!("rollout {name} is complete at revision {revision}")
            }
            RolloutProgress::Running if self.is_good => {
                let rest = "it is good, but not all processes have finished their turns";
                format!("rollout {name} is running for revision {revision}; {rest}{trying}")
            }
            RolloutProgress::Running => {
                format!("rollout {name} is running for revision {revision}; {good}{trying}")
            }
            RolloutProgress::Halted => {
                format!("rollout {name} is halted: {}; {good}", failure.unwrap_or_default())
            }
            RolloutProgress::Unknown => {
                format!("rollout {name} has no running process; {good}")
            }
        }
    }

    /// Builds a table with a row for each process of the rollout. It has a header only if
    /// `is_for_people`, because scripts expect none.
    pub(super) fn process_table(&self, is_for_people: bool) -> TextOutput {
        let mut rows = self.process_rows();
        let width = rows.iter().map(Vec::len).max().filter(|_| is_for_people);
        let Some(width) = width else {
            let to_bytes = |row: Vec<String>| row.into_iter().map(String::into_bytes).collect();
            return TextOutput::Cells(rows.into_iter().map(to_bytes).collect());
        };
        for row in &mut rows {
            row.resize(width, String::new());
        }
        TextOutput::Table(&COLUMNS[..width], rows)
    }

    fn process_rows(&self) -> Vec<Vec<String>> {
        let row = |ListedProcess { report, current }: &ListedProcess| {
            let health = match report.health {
                ReportedHealth::Starting => "starting",
                ReportedHealth::Healthy => "healthy",
                ReportedHealth::Sick => "sick",
            };
            let cells = [
                report.runs.process.clone().unwrap_or_default(),
                report.runs.revision.to_string(),
                if *current { "current" } else { "behind" }.to_owned(),
                health.to_owned(),
            ];
            cells.into_iter().chain(report.runs.why.clone()).collect()
        };
        self.processes.iter().map(row).collect()
    }

    pub(super) fn halt_error(&self) -> Option<CliError> {
        let failed = self.records.failed.as_ref()?;
        Some(CliError::new(LocalErrorCode::Halted, failed.describe_halt(&self.name)))
    }

    pub(super) fn no_process_error(&self) -> CliError {
        let hint = format!("start the service that runs exec --rollout {}", self.name);
        Failure::new(ErrorCode::NotFound, self.summary()).with_hint(hint).into()
    }
}
