//! What happens to the fleet. Each scene returns whether its property applied, and leaves no
//! machine switched off.

use std::collections::{BTreeMap, BTreeSet};

use super::faults::FaultKind;
use super::{
    AFTER_STOP, NEVER, OperatedFleet, PROBATION_MAX, RECOVERY_MAX, REPLACEMENT_MAX, SECRET,
    SYNCS_MAX, profile,
};
use crate::in_memory::StopKind;

/// If `health` fails for this long, the operator repairs all faults.
const REPAIR_AFTER: usize = 60;

const MACHINES_MAX: usize = 8;

impl OperatedFleet {
    pub(super) fn play_scene(&mut self) -> bool {
        let asked = self.await_health();
        match self.fleet.dice.below(42) {
            0..12 => self.take_away(asked),
            12..20 => self.stop_healthy_member(),
            20..26 => self.lose_voter(),
            26..29 => self.stop_successor(),
            29..37 => self.shut_down_many(),
            37..41 => self.reboot_beside_impaired(),
            _ => self.miss_a_probation(),
        }
    }

    /// Returns the first machine on which `health` succeeds, and which knows of all machines.
    pub(super) fn await_health(&mut self) -> usize {
        for waited in 0..REPAIR_AFTER + RECOVERY_MAX {
            if waited == REPAIR_AFTER {
                self.repair();
            }
            let is_satisfied = |machine: &usize| {
                let known = self.fleet.node(*machine).other_members().count() + 1;
                self.health(*machine).ok && known == self.fleet.hosts.len()
            };
            if let Some(machine) = self.fleet.running().into_iter().find(is_satisfied) {
                return machine;
            }
            self.pass_flapping(1);
        }
        panic!("the fleet stays unhealthy: {}", self.health(0).reason);
    }

    fn draw_stop(&mut self) -> StopKind {
        self.fleet.dice.pick(&[StopKind::Clean, StopKind::Clean, StopKind::PowerOff])
    }

    /// Stops the machines at about the same time.
    pub(super) fn switch_off(&mut self, machines: &BTreeSet<usize>, kind: StopKind) {
        println!("{}: {kind:?} of {machines:?}; voters {:?}", self.beat, self.voters());
        for machine in machines {
            self.fleet.stop_as(*machine, kind);
            if kind == StopKind::Clean {
                let messages = self.fleet.dice.pick(&[0, 0, 0, 3, 20]);
                self.fleet.deliver(messages);
            }
        }
        self.await_exits();
    }

    /// Starts what is off. A stop is a failure unless it was clean, and all could see that.
    fn switch_on(&mut self, kind: StopKind) {
        self.await_exits();
        let mut is_failure = kind == StopKind::PowerOff || !self.faults.is_empty();
        is_failure |= self.fleet.running().len() + 1 < self.fleet.hosts.len();
        for machine in self.machines() {
            if is_failure && self.fleet.hosts[machine].node().is_none() {
                self.failed_at.insert(machine, self.beat);
            }
        }
        self.set_flapping(false);
        for machine in self.machines() {
            if self.fleet.hosts[machine].node().is_none() {
                self.fleet.start(machine);
            }
        }
    }

    fn maybe_join(&mut self) {
        if self.fleet.hosts.len() < MACHINES_MAX && self.fleet.dice.chance(0.15) {
            let neighbour = self.fleet.dice.below(self.fleet.hosts.len());
            let is_observer = self.fleet.dice.chance(0.2);
            println!("{}: n{} joins", self.beat, self.fleet.hosts.len());
            self.join(profile(self.zone_of(neighbour), is_observer));
        }
    }

    /// Adds or removes `--observer` for the next start, if enough others may vote.
    fn maybe_change_flag(&mut self, machine: usize) {
        let others = self.machines().filter(|it| *it != machine && self.may_vote(*it)).count();
        if others >= self.seats && self.fleet.dice.chance(0.1) {
            let policy = self.fleet.policies.get_mut(&machine).expect("each has one");
            policy.profile.voting.is_observer ^= true;
            println!("n{machine} gets --observer: {}", policy.profile.voting.is_observer);
        }
    }

    /// Takes a machine or its zone away, and lets all members fail that flap.
    fn take_away(&mut self, mut asked: usize) -> bool {
        if self.faults.is_empty() && self.fleet.dice.chance(0.3) {
            self.break_machines();
            asked = self.await_health();
        }
        let chosen = self.fleet.dice.below(self.fleet.hosts.len());
        let is_zone = self.zone_of(chosen).is_some() && self.fleet.dice.chance(0.7);
        let is_taken =
            |it: &usize| *it == chosen || is_zone && self.zone_of(*it) == self.zone_of(chosen);
        let taken: BTreeSet<_> = self.machines().filter(is_taken).collect();
        let kind = self.draw_stop();
        let is_promised = self.can_survive(&taken, is_zone, kind);
        println!("healthy on n{asked}; must survive: {is_promised}");
        self.switch_off(&taken, kind);
        self.set_flapping(true);
        assert!(!is_promised || self.takes_write(), "writes have stopped after a planned step");
        self.maybe_join();
        let downtime = self.fleet.dice.pick(&[1, 12, 12]);
        self.pass(downtime);
        let is_reinstall = is_promised && self.fleet.dice.chance(0.2);
        for machine in taken {
            self.maybe_change_flag(machine);
            if is_reinstall && !self.faults.contains_key(&machine) {
                println!("n{machine} is reinstalled");
                self.fleet.install(machine, SECRET);
            }
        }
        self.switch_on(kind);
        is_promised
    }

    /// Whether the reliable members allow a placement that survives the step. A clean stop names
    /// its machines in advance. For a loss of power, one placement must survive each such loss.
    fn can_survive(&self, taken: &BTreeSet<usize>, is_zone: bool, kind: StopKind) -> bool {
        if self.has_fault(|fault| matches!(fault, FaultKind::Cut { .. } | FaultKind::HungDisk)) {
            return false;
        }
        // Only the voters' disks have to store the moves before a stop's deadline.
        let is_too_slow = |voter| self.is_too_slow_for_stop(voter);
        if kind == StopKind::Clean && self.voters().into_iter().any(is_too_slow) {
            return false;
        }
        let eligible: Vec<_> = self.machines().filter(|it| self.may_vote(*it)).collect();
        let majority = eligible.len().min(self.seats) / 2 + 1;
        let reliable = eligible.into_iter().filter(|it| !self.faults.contains_key(it));
        if kind == StopKind::Clean {
            return reliable.filter(|machine| !taken.contains(machine)).count() >= majority;
        }
        let mut sizes: BTreeMap<_, usize> = BTreeMap::new();
        for machine in reliable {
            let group = if is_zone { Err(self.zone_of(machine)) } else { Ok(machine) };
            *sizes.entry(group).or_default() += 1;
        }
        (1..=self.seats).any(|largest| {
            let voters: usize = sizes.values().map(|size| largest.min(*size)).sum();
            voters.min(self.seats) >= majority + largest
        })
    }

    /// Stops a member as soon as `health` succeeds on it, amid faults, restarts and joins.
    fn stop_healthy_member(&mut self) -> bool {
        self.break_machines();
        self.maybe_join();
        if self.fleet.dice.chance(0.3) {
            let restarted = self.fleet.dice.below(self.fleet.hosts.len());
            self.switch_off(&BTreeSet::from([restarted]), StopKind::Clean);
            self.switch_on(StopKind::Clean);
        }
        for _ in 0..REPAIR_AFTER + 10 {
            self.pass_flapping(1);
            let is_safe = |it: &usize| self.fleet.voters_at(*it).len() >= 3 && self.health(*it).ok;
            let safe: Vec<_> = self.fleet.running().into_iter().filter(is_safe).collect();
            if safe.is_empty() || !self.are_faults_detectable() {
                continue;
            }
            let machine = self.fleet.dice.pick(&safe);
            let kind = self.draw_stop();
            self.switch_off(&BTreeSet::from([machine]), kind);
            assert!(self.takes_write(), "writes have stopped without a member that was healthy");
            self.switch_on(kind);
            return true;
        }
        false
    }

    /// A voter dies while observers have faults, or had them just before. `checks` judges.
    fn lose_voter(&mut self) -> bool {
        let voters = self.voters();
        if self.seat_after == NEVER || voters.len() < 3 {
            return false;
        }
        for spare in self.spares() {
            if self.fleet.dice.chance(0.5) {
                self.break_machine(spare);
            }
        }
        let lead = self.fleet.dice.below(30);
        self.pass_flapping(lead);
        if self.fleet.dice.chance(0.4) {
            self.repair();
        }
        let victim = self.fleet.dice.pick(&voters);
        self.inject(victim, FaultKind::Crash, false);
        let wait = self.seat_after + REPLACEMENT_MAX * 2 + self.slowest_sync() * SYNCS_MAX;
        self.pass_flapping(wait);
        self.repair_machine(victim);
        !self.spares().is_empty()
    }

    /// A voter stops, and so does its successor, at the moment of its promotion.
    fn stop_successor(&mut self) -> bool {
        self.await_rest();
        let voters = self.voters();
        if voters.len() < 3 || self.spares().is_empty() {
            return false;
        }
        let kind = self.draw_stop();
        self.fleet.ambush = Some(kind);
        let victim = self.fleet.dice.pick(&voters);
        self.switch_off(&BTreeSet::from([victim]), StopKind::Clean);
        self.pass(AFTER_STOP * 2 + REPLACEMENT_MAX);
        let is_sprung = self.fleet.ambush.take().is_none();
        self.await_exits();
        assert!(self.takes_write(), "writes have stopped without a successor");
        self.switch_on(kind);
        is_sprung
    }

    /// An observer is cut off while a voter flaps, and returns long after its repair.
    fn miss_a_probation(&mut self) -> bool {
        let (Some(&voter), Some(&spare)) = (self.voters().last(), self.spares().last()) else {
            return false;
        };
        self.repair();
        self.inject(voter, FaultKind::Crash, true);
        self.pass_flapping(30);
        self.inject(spare, FaultKind::Isolation, false);
        self.pass_flapping(10);
        self.repair_machine(voter);
        self.pass(PROBATION_MAX + 40);
        self.repair();
        self.pass(12);
        true
    }
}
