//! Decides whether a rollout is complete, for `rollout` and `wait rollout`.
//!
//! A rollout is complete if `good` is the current state, no process holds or awaits the lock, some
//! process is listed, and every listed process runs the current state. A sick process may never get
//! there. It is *excused*, which means ignored, once the lock has been free for so long that the
//! process would have queued for it.

use std::collections::BTreeMap;
use std::mem;
use std::time::Duration;

use distdb_protocol::time::Time;
use serde::Serialize;

use crate::error::CliError;
use crate::rollout::observer::RolloutObserver;
use crate::rollout::records::{ProcessReport, ReportedHealth, RolloutRecord, Written};
use crate::rollout::source::RolloutSource;
use crate::rollout::view::{RecordSubject, RolloutView};
use crate::rollout::{LOCK_POLL, QUEUE_TIME};

/// How often a nearly complete rollout is polled: one that only waits for its lock to become free,
/// or for processes to report their restart.
pub(crate) const FINAL_POLL: Duration = Duration::from_millis(250);

/// If no process of a rollout has begun a restart for this long, warn about those that still run
/// old keys. A normal restart takes less time, so a normal rollout prints no warning.
const STALL_TIME: Duration = Duration::from_secs(15);

/// How far a rollout has come. The variants are ordered from the least advanced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum RolloutProgress {
    Halted,
    Running,
    Complete,
    /// No process of the rollout is running, so nothing shows whether the current keys work.
    Unknown,
}

#[derive(Debug, Clone, Serialize)]
pub(crate) struct ListedProcess {
    #[serde(flatten)]
    pub(crate) report: ProcessReport,
    /// Whether this `exec --rollout` process runs its command with the latest configuration.
    pub(crate) current: bool,
}

/// The progress of the rollout of one prefix, at one moment.
pub(crate) struct ProgressLook {
    pub(crate) progress: RolloutProgress,
    pub(crate) view: RolloutView,
    /// The failure that has stopped the rollout of the current configuration, if any. A process
    /// that died during its restart counts as a failure, even before anybody has stored that in the
    /// cluster.
    pub(crate) halt: Option<RolloutRecord>,
    /// The rollout's processes, as of the last time that their reports were read.
    pub(crate) processes: Vec<ListedProcess>,
    /// Warnings about processes that fail their health check or still use an old configuration. The
    /// same warning can appear again in later polls.
    pub(crate) warnings: Vec<String>,
    /// Whether the rollout only waits for unhealthy processes that still run the old configuration.
    /// If none of them begins a restart within [`QUEUE_TIME`], the rollout counts as complete
    /// without them.
    pub(crate) is_excusing: bool,
    /// How long to wait before polling the rollout again, even if no key changes. Progress also
    /// depends on the rollout's lock, which can't be watched.
    pub(crate) pause: Duration,
}

/// Tracks the progress of one prefix's rollout across successive reads.
#[derive(Debug, Default)]
pub(crate) struct ProgressTracker {
    observer: RolloutObserver,
    processes: Vec<ListedProcess>,
    listed_at: Option<Time>,
    /// Used to detect a stalled rollout, in which this value stays the same for too long. Holds the
    /// configuration's revision and the restart in progress, if any, as of the last poll.
    turn: Option<(u64, Option<RolloutRecord>)>,
    turn_since: Time,
    /// Since when the rollout has been finished, except perhaps for unhealthy processes. `None`
    /// while, for example, a restart is running or queued, or a healthy process still uses an old
    /// configuration.
    ///
    /// Unhealthy processes get `QUEUE_TIME` from this moment to begin their restart. After that,
    /// the rollout counts as complete without them.
    excusable_since: Option<Time>,
}

impl ProgressTracker {
    pub(crate) fn new(observer: RolloutObserver) -> Self {
        Self { observer, ..Self::default() }
    }

    /// Reads the rollout's progress. Set `is_last` on the final poll, to get a warning about every
    /// process that still uses an old configuration.
    pub(crate) fn look(
        &mut self,
        source: &mut impl RolloutSource,
        now: Time,
        is_last: bool,
    ) -> Result<ProgressLook, CliError> {
        // The rollout stops waiting for unhealthy processes once no restart has been queued for a
        // while. `excusable_since` is the start of that quiet period. Take it out of `self`, so
        // that a failed read resets it: we might have missed a restart.
        let mut excusable_since = self.excusable_since.take();
        let is_list_due = is_last
            || excusable_since.is_some()
            || self.listed_at.is_none_or(|at| now.since(at) >= LOCK_POLL);
        let ViewWithReports { view, reports } = self.read(source, is_list_due)?;
        let halt = read_halt(source, &view)?;
        let turn = Some((view.current.revision, view.records().trying.clone()));
        if self.turn != turn {
            self.turn = turn;
            self.turn_since = now;
            excusable_since = None;
        }
        let mut warnings = Vec::new();
        if let Some(reports) = reports {
            let processes = self.compare_with_current(source, reports, &view)?;
            let earlier = mem::replace(&mut self.processes, processes);
            warnings = departure_warnings(&earlier, &self.processes);
            self.listed_at = Some(now);
        }

        let lagging = || self.processes.iter().filter(|process| !process.current);
        let is_done = halt.is_none() && are_turns_over(&view);
        if is_done && lagging().all(|process| process.report.health == ReportedHealth::Sick) {
            self.excusable_since = excusable_since.or(Some(now));
        }
        let is_complete = self
            .excusable_since
            .is_some_and(|since| lagging().count() == 0 || now.since(since) >= QUEUE_TIME);
        let progress = if halt.is_some() {
            RolloutProgress::Halted
        } else if self.processes.is_empty() && view.lock.is_idle() {
            RolloutProgress::Unknown
        } else if is_complete {
            RolloutProgress::Complete
        } else {
            RolloutProgress::Running
        };

        let is_good = view.is_good(&view.current);
        if self.listed_at == Some(now) {
            let is_stalled = now.since(self.turn_since) >= STALL_TIME;
            warnings.extend(process_warnings(&self.processes, is_good || is_stalled || is_last));
        }
        let is_between_turns = is_good && view.trying.is_none();
        Ok(ProgressLook {
            progress,
            halt,
            processes: self.processes.clone(),
            warnings,
            is_excusing: self.excusable_since.is_some() && !is_complete,
            pause: if is_between_turns || is_done { FINAL_POLL } else { LOCK_POLL },
            view,
        })
    }

    /// Reads the rollout's status and, if needed, the report of each of its processes. There can be
    /// many reports. So they are read only if `is_list_due` is set, or once all restarts seem to be
    /// over.
    fn read(
        &mut self,
        source: &mut impl RolloutSource,
        is_list_due: bool,
    ) -> Result<ViewWithReports, CliError> {
        if !is_list_due {
            let view = self.observer.look(source)?;
            if !are_turns_over(&view) {
                return Ok(ViewWithReports { view, reports: None });
            }
        }
        // Read the reports first, and then the status with the restart lock. A process reports the
        // new configuration when its restart begins, and holds the lock until it ends. In the other
        // order, a restart that begins between the two reads would look finished.
        let reports = source.read_processes()?;
        let view = self.observer.look(source)?;
        Ok(ViewWithReports { view, reports: Some(reports) })
    }

    fn compare_with_current(
        &mut self,
        source: &mut impl RolloutSource,
        mut reports: Vec<Written<ProcessReport>>,
        view: &RolloutView,
    ) -> Result<Vec<ListedProcess>, CliError> {
        reports.retain(|report| !report.value.runs.has_other_prefix_than(&view.current.prefix));
        reports.sort_by(|one, other| one.value.runs.process.cmp(&other.value.runs.process));
        let mut verdicts = BTreeMap::new();
        let mut processes = Vec::new();
        for Written { value: report, mod_revision } in reports {
            let runs = &report.runs;
            let state_id = (runs.revision, runs.keys, runs.can_be_written_at(mod_revision));
            let current = match verdicts.get(&state_id) {
                Some(is_current) => *is_current,
                None => {
                    let record = Written { value: runs.clone(), mod_revision };
                    let state = self.observer.state_of(source, &record, &view.current)?;
                    state.is_some_and(|state| state.is_same_as(&view.current))
                }
            };
            verdicts.insert(state_id, current);
            processes.push(ListedProcess { report, current });
        }
        Ok(processes)
    }
}

struct ViewWithReports {
    view: RolloutView,
    /// What each process of the rollout reports about itself; `None` if no reports were fetched.
    reports: Option<Vec<Written<ProcessReport>>>,
}

/// Whether a rollout's restarts are over: the current configuration is marked as working, and no
/// process is restarting or waiting to. The mark alone is not enough: after a `revert` to the last
/// working configuration, it is there before any process has restarted.
fn are_turns_over(view: &RolloutView) -> bool {
    view.is_good(&view.current)
        && view.lock.is_idle()
        && view.trying != Some(RecordSubject::Current)
}

fn read_halt(
    source: &mut impl RolloutSource,
    view: &RolloutView,
) -> Result<Option<RolloutRecord>, CliError> {
    if let Some(failed) = view.halt() {
        return Ok(Some(failed.clone()));
    }
    let orphan = view.orphan().filter(|_| view.trying == Some(RecordSubject::Current));
    let Some(orphan) = orphan else { return Ok(None) };
    // A restart is recorded as in progress (`trying`), but its process no longer holds the restart
    // lock. The process may just have finished between our reads of the record and the lock. So
    // read the record again, and presume the process dead only if the record is still there.
    let is_still_there = source.read_records()?.records.trying.as_ref() == Some(orphan);
    Ok(is_still_there.then(|| orphan.clone().into_orphaned()))
}

fn process_warnings(processes: &[ListedProcess], names_lagging: bool) -> Vec<String> {
    let mut warnings = Vec::new();
    for ListedProcess { report, current } in processes {
        if names_lagging && !current {
            warnings.push(lag_warning(&report.runs));
        }
        if let Some(why) = &report.runs.why {
            warnings.push(format!("warning: {} is sick: {why}", report.runs.process_name()));
        }
    }
    warnings
}

/// Warns about processes that used an old configuration and have since vanished from the rollout's
/// process list. Such a process may only have lost contact with the cluster, and still run its
/// command with that configuration.
fn departure_warnings(earlier: &[ListedProcess], sorted_now: &[ListedProcess]) -> Vec<String> {
    let has_left = |gone: &&ListedProcess| {
        let name = &gone.report.runs.process;
        sorted_now.binary_search_by(|listed| listed.report.runs.process.cmp(name)).is_err()
    };
    let departed = earlier.iter().filter(|process| !process.current).filter(has_left);
    let warning = |process: &ListedProcess| {
        format!("{}, unless it has ended: it has left the list", lag_warning(&process.report.runs))
    };
    departed.map(warning).collect()
}

fn lag_warning(runs: &RolloutRecord) -> String {
    format!("warning: {} still runs {}", runs.process_name(), runs.describe_revision())
}
