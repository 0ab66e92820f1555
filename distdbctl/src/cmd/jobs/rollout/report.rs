//! Reads the state of a rollout, and puts it into words.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use common::ops::failure::{ErrorCode, Failure};
use common::ops::keys::{Range, Selection};
use common::ops::reply::{Item, List};
use common::ops::request::Request;
use serde::Serialize;

use crate::support::key_snapshot::LazyKeyValueSnapshot;
use crate::support::rollout::records::{
    self, PrefixState, ProcessReport, ReportedHealth, RolloutRecord, RolloutRecords,
};
use crate::support::rollout::store::RolloutStore;
use crate::support::rollout::view::{self, RecordSubject, RolloutSource, RolloutView};
use crate::support::rollout::{self, UNITS};
use crate::term::client::CliNodeClient;
use crate::term::error::{CliError, LocalErrorCode};
use crate::term::output::CliOutputStreams;

/// The least advanced comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum RolloutProgress {
    Halted,
    Running,
    /// `good` is the current state.
    Complete,
    /// Only processes of 0.5.0 have taken part, and those don't record their prefix.
    Unknown,
}

/// What `rollout` prints as JSON.
#[derive(Serialize)]
pub(super) struct RolloutReport {
    name: String,
    pub(super) state: RolloutProgress,
    prefix: Option<String>,
    /// That of the current keys.
    revision: Option<u64>,
    #[serde(flatten)]
    records: RolloutRecords,
    processes: Vec<ListedProcess>,
    #[serde(skip)]
    current: Option<PrefixState>,
}

#[derive(Serialize)]
struct ListedProcess {
    #[serde(flatten)]
    report: ProcessReport,
    /// Whether it runs with the current keys.
    current: bool,
}

pub(super) struct RolloutReader {
    name: String,
    /// The records when it was opened.
    first_records: RolloutRecords,
    /// By the prefixes of the processes; without any, by that of the records, if they have one.
    stores: BTreeMap<String, RolloutStore>,
}

impl RolloutReader {
    /// Fails if nothing is stored under the name.
    pub(super) fn open(client: &mut CliNodeClient, name: &str) -> Result<Self, CliError> {
        let hello = client.call(&Request::Hello)?;
        let directory = rollout::directory(name);
        // The caller may poll, and over SSH each new connection is a login.
        let mut lister = LazyKeyValueSnapshot::new(client.another(), &hello);
        std::mem::swap(lister.client(), client);
        let listed = lister.read_apart(&directory, None, None);
        std::mem::swap(lister.client(), client);
        let (_, items) = listed?;
        if items.is_empty() {
            let failure = Failure::new(ErrorCode::NotFound, format!("there is no rollout {name}"));
            return Err(failure.with_hint("it appears with its first exec --rollout").into());
        }
        let part = |it: &Item| it.key.as_str()[directory.len()..].to_owned();
        let [good, trying, failed] = RolloutRecords::NAMES
            .map(|name| items.iter().find(|it| part(it) == name).and_then(records::parse));
        let first_records = RolloutRecords { good, trying, failed };
        let processes = items.iter().filter_map(records::parse::<ProcessReport>);
        let mut prefixes: BTreeSet<_> = processes.filter_map(|it| it.runs.prefix).collect();
        if prefixes.is_empty() {
            prefixes
                .extend(first_records.each().into_iter().rev().find_map(|it| it?.prefix.clone()));
        }
        let mut stores = BTreeMap::new();
        for prefix in prefixes {
            let reader = LazyKeyValueSnapshot::new(client.another(), &hello);
            let store = RolloutStore::new(name, &prefix, None, reader)?;
            stores.insert(prefix, store);
        }
        Ok(Self { name: name.to_owned(), first_records, stores })
    }

    pub(super) fn has_prefix(&self) -> bool {
        !self.stores.is_empty()
    }

    pub(super) fn to_watch(&self) -> Result<Vec<Selection>, CliError> {
        let mut selections = Vec::new();
        for store in self.stores.values() {
            selections.extend(store.to_watch()?);
        }
        Ok(selections)
    }

    pub(super) fn warn_of_prefixes(&self, output: &CliOutputStreams) {
        if self.stores.len() > 1 {
            let prefixes: Vec<_> = self.stores.keys().map(|it| format!("{it:?}")).collect();
            output.note(&format!(
                "warning: rollout {} is used with the prefixes {}, and the least advanced one is \
                 shown; give each its own --rollout NAME",
                self.name,
                prefixes.join(" and ")
            ));
        }
    }

    /// All but the processes. Of several prefixes, it is about the least advanced one.
    pub(super) fn read(&mut self) -> Result<RolloutReport, CliError> {
        let mut reports = Vec::new();
        for store in self.stores.values_mut() {
            reports.push(Self::read_prefix(&self.name, store)?);
        }
        if let Some(report) = reports.into_iter().min_by_key(|it| it.state) {
            return Ok(report);
        }
        let is_halted = self.first_records.failed.is_some();
        Ok(RolloutReport {
            name: self.name.clone(),
            state: if is_halted { RolloutProgress::Halted } else { RolloutProgress::Unknown },
            prefix: None,
            revision: None,
            records: self.first_records.clone(),
            processes: Vec::new(),
            current: None,
        })
    }

    fn read_prefix(name: &str, store: &mut RolloutStore) -> Result<RolloutReport, CliError> {
        let view = RolloutView::read(store, None)?;
        let mut halt = view.halt().cloned();
        // If no process is left, nobody records that. But the turn may also have just ended.
        if let Some(orphan) = view.orphan().filter(|_| view.trying == Some(RecordSubject::Current))
            && store.read_records()?.records.trying.as_ref() == Some(orphan)
        {
            halt.get_or_insert(orphan.clone().into_orphaned());
        }
        // A process of 0.5.0, which records no prefix, moves `good` after the first turn.
        let is_early = view.records().good.as_ref().is_some_and(|it| it.prefix.is_none())
            && view.lock.token.is_some();
        let state = if halt.is_some() {
            RolloutProgress::Halted
        } else if view.is_good(&view.current) && !is_early {
            RolloutProgress::Complete
        } else {
            RolloutProgress::Running
        };
        Ok(RolloutReport {
            name: name.to_owned(),
            state,
            prefix: Some(view.current.prefix.clone()),
            revision: Some(view.current.revision),
            records: RolloutRecords { failed: halt, ..view.records().clone() },
            processes: Vec::new(),
            current: Some(view.current),
        })
    }

    pub(super) fn add_processes(&mut self, report: &mut RolloutReport) -> Result<(), CliError> {
        let Some(current) = &report.current else { return Ok(()) };
        let store = self.stores.get_mut(&current.prefix).expect("the report was read from one");
        let prefix = rollout::directory(&self.name) + UNITS;
        let mut processes = Vec::<ProcessReport>::new();
        store.client().pages(
            Request::List(Range { prefix, ..Range::new() }),
            |_, page: List| {
                processes.extend(page.items.iter().filter_map(records::parse));
                Ok(())
            },
        )?;
        processes.retain(|it| !it.runs.is_foreign_to(&current.prefix));
        processes.sort_by(|one, other| one.runs.process.cmp(&other.runs.process));
        let mut is_current = BTreeMap::new();
        for process in processes {
            let revision = process.runs.revision;
            if let Entry::Vacant(unknown) = is_current.entry(revision) {
                let state = view::state_of(store, Some(&process.runs), current)?;
                unknown.insert(state.is_some_and(|it| it.is_same_as(current)));
            }
            report
                .processes
                .push(ListedProcess { report: process, current: is_current[&revision] });
        }
        Ok(())
    }
}

impl RolloutReport {
    /// The state, in one line.
    pub(super) fn summary(&self) -> String {
        let name = &self.name;
        let revision = self.revision.unwrap_or_default();
        let good = match &self.records.good {
            Some(good) => format!("the last good revision is {}", good.revision),
            None => "no revision is good yet".to_owned(),
        };
        let trying = self.records.trying.as_ref().map(|it| {
            format!("; {} is trying revision {}", it.process.as_deref().unwrap_or("?"), it.revision)
        });
        let trying = trying.unwrap_or_default();
        let failure = self.records.failed.as_ref().map(RolloutRecord::describe_failure);
        match self.state {
            RolloutProgress::Complete => {
                format!("rollout {name} is complete at revision {revision}")
            }
            RolloutProgress::Running => {
                format!("rollout {name} is running for revision {revision}; {good}{trying}")
            }
            RolloutProgress::Halted => {
                format!("rollout {name} is halted: {}; {good}", failure.unwrap_or_default())
            }
            RolloutProgress::Unknown => {
                format!("rollout {name} has no process of 0.6.0 or later; {good}{trying}")
            }
        }
    }

    /// Who, its revision, whether that is current, its health, and why it is sick.
    pub(super) fn process_rows(&self) -> Vec<Vec<Vec<u8>>> {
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
            cells.into_iter().chain(report.runs.why.clone()).map(String::into_bytes).collect()
        };
        self.processes.iter().map(row).collect()
    }

    /// Names the processes that are sick, and after the end those that lag.
    pub(super) fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for ListedProcess { report, current } in &self.processes {
            let process = report.runs.process.as_deref().unwrap_or("?");
            if !current && self.state == RolloutProgress::Complete {
                let revision = report.runs.revision;
                warnings.push(format!("warning: {process} still runs revision {revision}"));
            }
            if let Some(why) = &report.runs.why {
                warnings.push(format!("warning: {process} is sick: {why}"));
            }
        }
        warnings
    }

    pub(super) fn halt_error(&self) -> Option<CliError> {
        let failed = self.records.failed.as_ref()?;
        Some(CliError::new(LocalErrorCode::Halted, failed.describe_halt(&self.name)))
    }

    pub(super) fn unknown_prefix_error(&self) -> CliError {
        let failure = Failure::new(ErrorCode::Version, self.summary());
        failure.with_hint("only those record their prefix; restart one with this version").into()
    }
}
