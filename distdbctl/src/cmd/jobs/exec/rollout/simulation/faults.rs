//! The scenarios of the simulation: the operator's changes, and the injected faults.

use std::time::Duration;

use distdb_protocol::time::Time;
use rand::RngExt;

use crate::cmd::jobs::exec::rollout::messages::RolloutEvent;
use crate::cmd::jobs::exec::rollout::simulation::fleet::{
    KILLED, MachineOccurrence, SimulatedFleet, SimulatedMachine, UNIT_KILLED, WORKER_KILLED,
};
use crate::cmd::jobs::exec::rollout::simulation::store::ModelSettings;
use crate::rollout::records::RolloutRecords;

const MACHINES_MAX: usize = 20;

/// The longest that a single fault lasts.
const FAULT_MS_MAX: u64 = 40_000;

/// How the simulated service behaves with a given value of its settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ServiceBehavior {
    Works,
    FailsCheck,
    /// The service exits this long after its start, with this code.
    Exits(Duration, u8),
    /// This long after the service's start, its whole systemd unit is killed, including `exec`.
    KillsUnit(Duration),
    /// This long after the service's start, the kernel kills a worker for lack of memory.
    LosesWorker(Duration),
    FailsCheckUntil(Time),
    ExitsUntil(Time),
    CannotStart,
    Invalid,
}

impl SimulatedFleet {
    pub(super) fn play_faults(&mut self) {
        self.machines[0].is_always_sick = self.rng.random_bool(0.2);
        self.backup = Some(self.store.clone());
        for _ in 0..self.rng.random_range(1..25) {
            let longest = [300, 4_000, 4_000, 15_000, 60_000][self.rng.random_range(..5_usize)];
            let pause = self.up_to(longest);
            self.run_for(pause);
            if self.rng.random_bool(0.5) {
                self.operate();
            } else {
                self.break_something();
            }
        }
    }

    /// Runs the simulation until all temporary faults have ended, and every machine has had time to
    /// restart its command with the newest settings.
    pub(super) fn end_faults(&mut self) {
        self.run_for(Duration::from_millis(FAULT_MS_MAX));
        self.let_all_take_turns();
    }

    /// Rolls out settings that work, and checks that they reach every machine. In some runs, the
    /// machines' health checks are already failing when the rollout begins.
    pub(super) fn repair(&mut self) {
        let is_incident = self.rng.random_bool(0.6);
        if is_incident {
            // Make the health checks fail, either because of the `good` settings, which the rollout
            // will replace, or because a dependency of the service is down.
            let good = self.store.good().filter(|good| self.stays_up(*good));
            match good.filter(|_| self.rng.random_bool(0.5)) {
                Some(good) => self.behaviors[good.value] = ServiceBehavior::FailsCheck,
                None => self.dependency_down_until = Time(Duration::MAX),
            }
            self.run_for(self.limits.check_timeout * 2 + self.limits.min_healthy);
        }
        self.change_to(ServiceBehavior::Works);
        self.let_all_take_turns();
        self.check_all_repaired();
        self.dependency_down_until = self.now;
        self.run_for(self.limits.min_healthy + Duration::from_secs(20));
        self.check_outcome();
        self.check_wait_ends();
    }

    /// Simulates a machine that is cut off during one or two rollouts. When it returns, the newest
    /// settings fail on that machine alone.
    pub(super) fn return_after_absence(&mut self) {
        let at = self.rng.random_range(..self.machines.len());
        let missed = self.rng.random_range(0..6);
        if !(1..=2).contains(&missed) {
            return;
        }
        self.cut(at, self.time_for_all_turns() * missed);
        for _ in 0..missed {
            self.change_to(ServiceBehavior::Works);
            self.let_all_take_turns();
        }
        self.machines[at].sick_with = Some(self.store.current());
        self.run_for(self.limits.check_timeout + Duration::from_secs(20));
        self.change_to(ServiceBehavior::Works);
        self.let_all_take_turns();
        self.check_all_repaired();
    }

    /// Rolls out settings with which a worker is killed for lack of memory, and then a repair. In
    /// some runs, all services have survived such a kill before, so the change is not to blame.
    pub(super) fn exhaust_memory(&mut self) {
        let is_chronic = !self.does_oom_kill_stop_unit && self.rng.random_bool(0.5);
        if is_chronic {
            for at in 0..self.machines.len() {
                if self.machines[at].process.is_some() {
                    self.kill_worker(at);
                }
            }
        }
        let lifetime = self.up_to(10_000);
        self.change_to(ServiceBehavior::LosesWorker(lifetime));
        self.let_all_take_turns();
        assert!(!is_chronic || !self.store.is_halted(), "9: chronic OOM kills halt a change");
        self.change_to(ServiceBehavior::Works);
        self.let_all_take_turns();
        self.check_all_repaired();
    }

    /// Lets the kernel kill a worker for lack of memory. If systemd then stops the unit, `exec` may
    /// notice the kill before or after the stop signal.
    pub(super) fn kill_worker(&mut self, at: usize) {
        if self.does_oom_kill_stop_unit && self.rng.random_bool(0.7) {
            self.stop_cleanly(at);
        }
        self.on_worker_killed(at);
        self.step(at, RolloutEvent::OomKill);
        if self.does_oom_kill_stop_unit {
            self.stop_cleanly(at);
        }
    }

    /// Rolls out fatal settings: some time after a service starts with them, its whole systemd unit
    /// is killed. Checks that the rollout still ends, rather than restarting the machines for ever.
    pub(super) fn kill_units(&mut self) {
        let lifetime = self.up_to(FAULT_MS_MAX);
        self.change_to(ServiceBehavior::KillsUnit(lifetime));
        for _ in 0..3 {
            self.let_all_take_turns();
        }
        self.check_no_circling();
    }

    /// Puts all services into a crash loop with settings that used to work. Then rolls out a fix,
    /// and checks that it reaches every machine. The cause of the loop is chosen at random:
    ///
    /// - Each service exits at startup, as after a password was revoked.
    /// - All services crash while any one still has the old settings, as when it overloads a shared
    ///   database.
    pub(super) fn repair_crash_loop(&mut self) {
        let Some(good) = self.store.good().filter(|good| *good == self.store.current()) else {
            return;
        };
        if self.rng.random_bool(0.5) {
            let lifetime = self.up_to(500);
            self.behaviors[good.value] = ServiceBehavior::Exits(lifetime, self.crash_code);
        } else {
            self.exhausting = Some(good);
        }
        for at in 0..self.machines.len() {
            if let Some(run) = self.machines[at].process.as_ref().and_then(|process| process.run) {
                let delay = self.up_to(10_000);
                self.after(delay, at, MachineOccurrence::Exit(run, self.crash_code));
            }
        }
        self.run_for(Duration::from_secs(60));
        self.change_to(ServiceBehavior::Works);
        self.let_all_take_turns();
        self.check_all_repaired();
    }

    fn let_all_take_turns(&mut self) {
        self.run_for(self.time_for_all_turns());
    }

    fn time_for_all_turns(&self) -> Duration {
        let turn = self.limits.check_timeout.max(self.limits.min_healthy) + Duration::from_secs(5);
        let turns = u32::try_from(self.machines.len()).unwrap() + 2;
        Duration::from_secs(80) + turn * turns
    }

    fn operate(&mut self) {
        let until = self.now + self.up_to(FAULT_MS_MAX);
        let early = self.up_to(3_500);
        let late = self.up_to(FAULT_MS_MAX);
        let current = self.store.current();
        let code = [0, 1, 3][self.rng.random_range(..3_usize)];
        match self.rng.random_range(0..27) {
            0..4 => self.change_to(ServiceBehavior::Works),
            4..6 => self.change_to(ServiceBehavior::FailsCheck),
            6 => self.change_to(ServiceBehavior::Exits(early, code)),
            7..9 => self.change_to(ServiceBehavior::Exits(late, code)),
            9 => self.change_to(ServiceBehavior::Exits(late, KILLED)),
            10 => self.change_to(ServiceBehavior::FailsCheckUntil(until)),
            11 => self.change_to(ServiceBehavior::ExitsUntil(until)),
            12 => self.change_to(ServiceBehavior::CannotStart),
            13 => self.change_to(ServiceBehavior::Invalid),
            14 => self.write(ModelSettings { has_extra: !current.has_extra, ..current }),
            15..18 => {
                let past = self.store.past();
                let earlier = past[self.rng.random_range(past.len().saturating_sub(3)..past.len())];
                self.write(earlier);
            }
            18 => {
                self.show("the operator deletes failed");
                let old = self.store.stored.clone();
                self.store.replace(&old, &RolloutRecords { failed: None, ..old.records.clone() });
                self.notify();
            }
            19 => self.change_to(ServiceBehavior::KillsUnit(late)),
            20 => self.backup = Some(self.store.clone()),
            21 => self.rebuild_cluster(false),
            22 => self.rebuild_cluster(true),
            23 => self.restore_cluster(),
            24 => self.change_to(ServiceBehavior::LosesWorker(early)),
            25 => self.change_to(ServiceBehavior::LosesWorker(late)),
            _ => {
                self.show("compaction");
                self.store.compact();
            }
        }
    }

    pub(super) fn change_to(&mut self, behavior: ServiceBehavior) {
        let value = self.behaviors.len();
        let is_invalid = behavior == ServiceBehavior::Invalid;
        self.behaviors.push(behavior);
        self.write(ModelSettings { value, has_extra: false, is_invalid });
    }

    fn write(&mut self, settings: ModelSettings) {
        self.show(("change", settings, self.behaviors[settings.value]));
        self.store.change(settings);
        self.notify();
        self.start_waiter();
    }

    fn break_something(&mut self) {
        let duration = self.up_to(FAULT_MS_MAX);
        let count = self.machines.len();
        let holder = self.store.claims.first().map(|claim| claim.machine);
        let any = self.rng.random_range(..count);
        let one = holder.filter(|_| self.rng.random_bool(0.6)).unwrap_or(any);
        let victims = if self.rng.random_bool(0.25) { 0..count } else { one..one + 1 };
        let kind = self.rng.random_range(0..12);
        self.show(("fault", kind, &victims, duration));
        match kind {
            0..2 => self.dependency_down_until = self.now + duration,
            2 => self.add_machine(),
            3 if one > 0 => {
                self.machines[one].is_retired = true;
                self.end_process(one, duration);
            }
            4 => {
                self.cut(one, duration);
                self.machines[one].frozen_until = self.machines[one].cut_until;
            }
            _ => {
                for at in victims {
                    match kind {
                        3..7 => self.cut(at, duration),
                        7..9 => self.end_process(at, duration),
                        _ => self.stop_cleanly(at),
                    }
                }
            }
        }
    }

    pub(super) fn add_machine(&mut self) {
        if self.machines.len() < MACHINES_MAX {
            let start_time = self.up_to(2_000);
            self.machines.push(SimulatedMachine { start_time, ..SimulatedMachine::default() });
            let delay = self.up_to(500);
            self.after(delay, self.machines.len() - 1, MachineOccurrence::Boot);
        }
    }

    fn stop_cleanly(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        let is_awake = machine.frozen_until <= self.now;
        let Some(process) =
            machine.process.as_mut().filter(|process| is_awake && !process.is_signalled)
        else {
            return;
        };
        process.is_signalled = true;
        if let Some(run) = process.run {
            let shutdown = self.up_to(8_000);
            self.after(shutdown, at, MachineOccurrence::Exit(run, 143));
        }
        self.step(at, RolloutEvent::Signalled);
    }

    pub(super) fn is_refused(&self, settings: ModelSettings) -> bool {
        self.behaviors[settings.value] == ServiceBehavior::CannotStart
    }

    /// Returns the lifetime and the exit code of a simulated command that starts now with
    /// `settings`, or `None` if it will keep running.
    pub(super) fn draw_crash(&mut self, settings: ModelSettings) -> Option<(Duration, u8)> {
        let mut processes = self.machines.iter().filter_map(|machine| machine.process.as_ref());
        if processes.any(|process| Some(process.settings) == self.exhausting) {
            // Crash after 10 s, with exit code 1. Code 0 would not do, because it counts as a crash
            // only during startup.
            return Some((Duration::from_secs(10), 1));
        }
        match self.behaviors[settings.value] {
            ServiceBehavior::Exits(lifetime, code) => Some((lifetime, code)),
            ServiceBehavior::KillsUnit(lifetime) => Some((lifetime, UNIT_KILLED)),
            ServiceBehavior::LosesWorker(lifetime) => Some((lifetime, WORKER_KILLED)),
            ServiceBehavior::ExitsUntil(end) => (self.now < end).then(|| (self.up_to(500), 1)),
            ServiceBehavior::CannotStart => Some((Duration::ZERO, 127)),
            ServiceBehavior::Works
            | ServiceBehavior::FailsCheck
            | ServiceBehavior::FailsCheckUntil(_)
            | ServiceBehavior::Invalid => None,
        }
    }

    pub(super) fn passes_check(&self, at: usize, settings: ModelSettings) -> bool {
        let works = match self.behaviors[settings.value] {
            ServiceBehavior::FailsCheck => false,
            ServiceBehavior::FailsCheckUntil(end) => self.now >= end,
            ServiceBehavior::Works
            | ServiceBehavior::Exits(..)
            | ServiceBehavior::KillsUnit(_)
            | ServiceBehavior::LosesWorker(_)
            | ServiceBehavior::ExitsUntil(_)
            | ServiceBehavior::CannotStart
            | ServiceBehavior::Invalid => true,
        };
        let machine = &self.machines[at];
        let is_sick_here = machine.is_always_sick || machine.sick_with == Some(settings);
        works && self.now >= self.dependency_down_until && !is_sick_here
    }

    /// Whether the command keeps running with these settings once all temporary faults have ended.
    pub(super) fn stays_up(&self, settings: ModelSettings) -> bool {
        !matches!(
            self.behaviors[settings.value],
            ServiceBehavior::Exits(..)
                | ServiceBehavior::KillsUnit(_)
                | ServiceBehavior::LosesWorker(_)
                | ServiceBehavior::CannotStart
                | ServiceBehavior::Invalid
        )
    }
}
