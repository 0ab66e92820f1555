//! The faults of the operator's machines. Each lasts, or comes and goes, until it is repaired.

use std::collections::BTreeSet;

use super::{OperatedFleet, beats};

/// A member that flaps fails again within this time, which is below the shortest probation.
const UPTIME_MAX: usize = 14;

/// A sync of this length never ends in a run.
const HUNG: usize = 100_000;

/// With syncs up to this length, all votes can move before a stopping daemon's deadline.
const STOP_SYNC_MAX: usize = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FaultKind {
    Crash,
    Isolation,
    /// The link to another machine fails. If that is silent, only timeouts show it.
    Cut {
        other: usize,
        is_silent: bool,
    },
    /// Each sync takes so many heartbeats.
    SlowDisk(usize),
    HungDisk,
}

#[derive(Debug)]
pub(super) struct Fault {
    pub(super) kind: FaultKind,
    /// When it began, while it is in effect.
    active_since: Option<usize>,
    /// If it comes and goes: the time until it next does.
    changes_in: Option<usize>,
}

impl FaultKind {
    /// How long the members may take to notice it. A disk shows its state only when it is written.
    fn detection_time(self, is_loaded: bool) -> usize {
        match self {
            Self::Crash | Self::Isolation | Self::SlowDisk(_) => 0,
            Self::Cut { is_silent: false, .. } => 0,
            Self::Cut { is_silent: true, .. } => 50,
            Self::HungDisk if is_loaded => 60,
            Self::HungDisk => usize::MAX,
        }
    }
}

impl OperatedFleet {
    /// Gives one or two machines a fault. Sometimes, the disks of all others are slow.
    pub(super) fn break_machines(&mut self) {
        if self.fleet.dice.chance(0.05) {
            let sync_time = self.fleet.dice.pick(&[2, 6, 12]);
            for machine in self.machines() {
                self.inject(machine, FaultKind::SlowDisk(sync_time), false);
            }
        }
        for _ in 0..self.fleet.dice.pick(&[1, 1, 2]) {
            let machine = self.fleet.dice.below(self.fleet.hosts.len());
            self.break_machine(machine);
        }
    }

    pub(super) fn break_machine(&mut self, machine: usize) {
        let count = self.fleet.hosts.len();
        let other = (machine + 1 + self.fleet.dice.below(count - 1)) % count;
        let is_silent = self.fleet.dice.chance(0.3);
        let sync_time = self.fleet.dice.pick(&[2, 6, 12]);
        let (kind, flaps) = self.fleet.dice.pick(&[
            (FaultKind::Crash, true),
            (FaultKind::Crash, true),
            (FaultKind::Isolation, true),
            (FaultKind::Isolation, true),
            (FaultKind::Cut { other, is_silent: false }, true),
            (FaultKind::Cut { other, is_silent }, false),
            (FaultKind::Cut { other, is_silent }, false),
            (FaultKind::SlowDisk(sync_time), false),
            (FaultKind::SlowDisk(sync_time), false),
            (FaultKind::HungDisk, false),
        ]);
        self.inject(machine, kind, flaps);
    }

    /// A member that `flaps` has failed once when this returns.
    pub(super) fn inject(&mut self, machine: usize, kind: FaultKind, flaps: bool) {
        self.repair_machine(machine);
        println!("{}: n{machine} gets {kind:?}; flaps: {flaps}", self.beat);
        let fault = Fault { kind, active_since: None, changes_in: flaps.then_some(0) };
        self.faults.insert(machine, fault);
        self.set_fault(machine, true);
        if flaps {
            self.pass(1);
            self.set_fault(machine, false);
            self.pass(2);
        }
    }

    pub(super) fn flap(&mut self) {
        for machine in self.flapping() {
            let fault = self.faults.get_mut(&machine).expect("it is listed");
            fault.changes_in = fault.changes_in.map(|it| it.saturating_sub(1));
            if fault.changes_in == Some(0) {
                let is_active = fault.active_since.is_some();
                self.set_fault(machine, !is_active);
            }
        }
    }

    fn flapping(&self) -> Vec<usize> {
        let flapping = self.faults.iter().filter(|(_, fault)| fault.changes_in.is_some());
        flapping.map(|(machine, _)| *machine).collect()
    }

    /// Lets all members that flap fail, or return.
    pub(super) fn set_flapping(&mut self, is_active: bool) {
        for machine in self.flapping() {
            self.set_fault(machine, is_active);
        }
    }

    fn set_fault(&mut self, machine: usize, is_active: bool) {
        let changes_in = 1 + self.fleet.dice.below(if is_active { 4 } else { UPTIME_MAX });
        let fault = self.faults.get_mut(&machine).expect("it is listed");
        fault.active_since = is_active.then(|| fault.active_since.unwrap_or(self.beat));
        fault.changes_in = fault.changes_in.map(|_| changes_in);
        let fleet = &mut self.fleet;
        match (fault.kind, is_active) {
            (FaultKind::Crash, true) => fleet.stop(machine),
            (FaultKind::Crash, false) if fleet.hosts[machine].node().is_none() => {
                fleet.start(machine);
            }
            (FaultKind::Crash, false) => {}
            (FaultKind::Isolation, true) => fleet.isolate(machine),
            (FaultKind::Isolation, false) => drop(fleet.isolated.remove(&machine)),
            (FaultKind::Cut { other, is_silent }, true) => {
                fleet.cut_link(machine, other, is_silent);
            }
            (FaultKind::Cut { other, .. }, false) => fleet.repair_link(machine, other),
            (FaultKind::SlowDisk(time), true) => fleet.slow_down_disk(machine, beats(time)),
            (FaultKind::HungDisk, true) => fleet.slow_down_disk(machine, beats(HUNG)),
            (FaultKind::SlowDisk(_) | FaultKind::HungDisk, false) => {
                fleet.repair_disk(machine);
                self.disk_repaired_at = Some(self.beat);
            }
        }
        for machine in self.faulty_now() {
            self.failed_at.insert(machine, self.beat);
        }
    }

    pub(super) fn repair_machine(&mut self, machine: usize) {
        if self.faults.contains_key(&machine) {
            println!("{}: n{machine} is repaired", self.beat);
            self.set_fault(machine, false);
            self.faults.remove(&machine);
        }
    }

    pub(super) fn repair(&mut self) {
        for machine in self.machines() {
            self.repair_machine(machine);
        }
    }

    /// The machines on which a fault is in effect.
    pub(super) fn faulty_now(&self) -> BTreeSet<usize> {
        let mut machines = BTreeSet::new();
        for (machine, fault) in self.faults.iter().filter(|(_, it)| it.active_since.is_some()) {
            machines.insert(*machine);
            if let FaultKind::Cut { other, .. } = fault.kind {
                machines.insert(other);
            }
        }
        machines
    }

    pub(super) fn are_faults_detectable(&self) -> bool {
        self.faults.values().all(|fault| {
            let time = fault.kind.detection_time(self.is_loaded);
            fault.active_since.is_none_or(|since| self.beat - since >= time)
        })
    }

    pub(super) fn has_fault(&self, is_it: impl Fn(FaultKind) -> bool) -> bool {
        self.faults.values().any(|fault| is_it(fault.kind))
    }

    pub(super) fn is_hung(&self, machine: usize) -> bool {
        self.faults.get(&machine).is_some_and(|fault| fault.kind == FaultKind::HungDisk)
    }

    pub(super) fn is_too_slow_for_stop(&self, machine: usize) -> bool {
        let kind = self.faults.get(&machine).map(|fault| fault.kind);
        matches!(kind, Some(FaultKind::SlowDisk(time)) if time > STOP_SYNC_MAX)
    }

    pub(super) fn slowest_sync(&self) -> usize {
        let times = self.faults.values().filter_map(|fault| {
            let FaultKind::SlowDisk(time) = fault.kind else { return None };
            Some(time)
        });
        times.max().unwrap_or(0)
    }
}
