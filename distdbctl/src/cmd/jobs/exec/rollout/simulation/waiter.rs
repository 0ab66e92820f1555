//! Simulates `wait rollout`, and checks that its results are accurate (property 5).

use std::time::Duration;

use distdb_protocol::time::Time;

use crate::cmd::jobs::exec::rollout::simulation::fleet::SimulatedFleet;
use crate::rollout::QUEUE_TIME;
use crate::rollout::observer::RolloutObserver;
use crate::rollout::progress::{ProgressTracker, RolloutProgress};
use crate::rollout::records::ReportedHealth;

/// The value of `--timeout` for `wait rollout` in the simulation.
const WAIT_MAX: Duration = Duration::from_secs(120);

/// After a partition ends, a process updates its status report in the store within this time.
const REPORT_DELAY_MAX: Duration = Duration::from_secs(7);

pub(super) struct SimulatedWaiter {
    tracker: ProgressTracker,
    began_at: Time,
    pub(super) look_at: Time,
    warnings: Vec<String>,
    /// The processes that still had old settings when `wait rollout` made its first read.
    lagged: Option<Vec<String>>,
}

impl SimulatedWaiter {
    fn has_named(&self, process: &str) -> bool {
        let lag = format!("warning: {process} still runs");
        self.warnings.iter().any(|warning| warning.starts_with(&lag))
    }
}

impl SimulatedFleet {
    /// Runs `wait rollout`, as a CI job does after each change.
    pub(super) fn start_waiter(&mut self) {
        self.waiter = Some(SimulatedWaiter {
            tracker: ProgressTracker::new(RolloutObserver::new(self.store.cluster_id())),
            began_at: self.now,
            look_at: self.now,
            warnings: Vec::new(),
            lagged: None,
        });
    }

    pub(super) fn step_waiter(&mut self) {
        let mut waiter = self.waiter.take().unwrap();
        self.store.expire_reports(self.now);
        let is_late = self.now.since(waiter.began_at) >= WAIT_MAX;
        let look = waiter.tracker.look(&mut self.store, self.now, is_late);
        let look = look.unwrap_or_else(|error| panic!("7: wait fails: {error}"));
        self.show(("wait", look.progress, &look.warnings));
        waiter.warnings.extend(look.warnings);
        waiter.look_at = self.now + look.pause;
        let lagging = look.processes.iter().filter(|process| !process.current);
        let lagging = lagging.map(|process| process.report.runs.process_name());
        waiter.lagged.get_or_insert_with(|| lagging.collect());
        match look.progress {
            RolloutProgress::Complete => self.check_completion(&waiter),
            RolloutProgress::Running if !is_late => self.waiter = Some(waiter),
            RolloutProgress::Running | RolloutProgress::Halted | RolloutProgress::Unknown => {}
        }
    }

    /// Asserts that the command `wait rollout` returns promptly if the newest settings are already
    /// marked `good`.
    pub(super) fn check_wait_ends(&mut self) {
        if self.store.good() == Some(self.store.current()) {
            self.start_waiter();
            self.run_for(QUEUE_TIME * 2);
            assert!(self.waiter.is_none(), "5: wait does not end");
        }
    }

    fn check_completion(&self, waiter: &SimulatedWaiter) {
        let current = self.store.current();
        assert_eq!(self.store.good(), Some(current), "5: wait succeeds before good has moved");
        assert!(!self.store.reports.is_empty(), "5: wait succeeds without any process");
        assert!(self.store.claims.is_empty(), "5: wait succeeds while the lock is wanted");
        for (at, machine) in self.machines.iter().enumerate() {
            let Some(process) = &machine.process else { continue };
            let Some(listed) = self.store.reports.get(&process.name) else { continue };
            // Skip a process whose status report may be stale. That is the case shortly after a
            // partition. It is also the case if nobody renews the report's lease, as after a
            // restore; `expires_at` is then set.
            let is_renewed = listed.expires_at.is_none();
            let is_heard = is_renewed && machine.cut_until + REPORT_DELAY_MAX < self.now;
            if process.settings == current || !is_heard || process.is_signalled {
                continue;
            }
            let is_sick = listed.report.value.health == ReportedHealth::Sick;
            assert!(is_sick, "5: wait succeeds while {at} runs {:?}", process.settings);
            let free_since = self.lock_busy_at.max(waiter.began_at);
            assert!(self.now.since(free_since) >= QUEUE_TIME, "5: {at} is excused early");
            assert!(waiter.has_named(&process.name), "5: {at} is excused, but not named");
        }
        for name in waiter.lagged.iter().flatten() {
            let last_state = self.checker.reported_states.get(name);
            let has_left_behind =
                last_state != Some(&current) && !self.store.reports.contains_key(name);
            assert!(!has_left_behind || waiter.has_named(name), "5: {name} has left unnamed");
        }
    }
}
