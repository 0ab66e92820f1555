//! The scenes in which machines stop and start only cleanly. Each returns whether its property
//! applied, and leaves no machine switched off.

use std::collections::BTreeSet;

use distdb_protocol::identity::NodeId;

use super::faults::FaultKind;
use super::{AFTER_STOP, FAILOVER_MAX, OperatedFleet, SYNCS_MAX, beats};
use crate::in_memory::StopKind;

/// Under load, all members know of a slow disk or a missing link after this time.
const IMPAIRMENT_DETECTION: usize = 30;

/// A reboot takes at most this time, and the member has caught up after half as much again.
const REBOOT_MAX: usize = 16;

impl OperatedFleet {
    /// Many machines stop in quick succession, some start again meanwhile, and one stays off.
    pub(super) fn shut_down_many(&mut self) -> bool {
        self.await_rest();
        let voters = self.voters();
        if voters.len() < 3 || self.spares().is_empty() {
            return false;
        }
        self.slow_down_some_disks();
        self.has_commit_lost_voter = false;
        if self.fleet.dice.chance(0.5) {
            // The other stops then fall into the replacement of this voter.
            let first = self.fleet.dice.pick(&voters);
            self.signal(first);
            let lead = self.fleet.dice.below(AFTER_STOP + 4);
            self.pass(lead);
            self.fleet.begin_beat();
            self.deliver_some();
        }
        let mut order: Vec<_> = self.machines().collect();
        order.sort_by_cached_key(|_| self.fleet.dice.draw());
        let staying = self.fleet.dice.pick(&[0, 0, 1, 2]);
        for machine in order.into_iter().skip(staying) {
            self.maybe_start_one();
            self.signal(machine);
            self.deliver_some();
            let pause = self.fleet.dice.pick(&[0, 0, 0, 1, 1, 2]);
            self.pass(pause);
        }
        self.await_exits();
        let has_slow_disk = self.machines().any(|machine| self.is_too_slow_for_stop(machine));
        let is_promised = !(self.has_commit_lost_voter && has_slow_disk);
        if is_promised {
            self.check_seats_and_writes(voters.len());
        }
        self.start_all_but(None);
        is_promised
    }

    /// Whether a voter with uncommitted entries reaches the deadline of its stop in the next beat.
    pub(super) fn will_deadline_interrupt_commit(&self) -> bool {
        let next = self.fleet.now + beats(1);
        let mut due = self.fleet.stopping.iter().filter(|(_, deadline)| **deadline <= next);
        due.any(|(machine, _)| {
            let votes = self.fleet.voters_at(*machine).contains(&self.fleet.hosts[*machine].id());
            let raft = self.fleet.raft(*machine);
            votes && raft.is_some_and(|raft| raft.commit_index() < raft.log().last().index.0)
        })
    }

    /// Checks that the `taken` seats still are, and that writes work while one machine stays off.
    pub(super) fn check_seats_and_writes(&mut self, taken: usize) {
        // The members that still run may be in the middle of a move.
        for _ in 0..FAILOVER_MAX + self.slowest_sync() * SYNCS_MAX {
            if self.voters().len() >= taken {
                break;
            }
            self.pass(1);
        }
        let voters = self.voters_in_newest_log();
        assert!(voters.len() >= taken, "clean stops have left a seat empty");
        self.repair();
        let mut off = self.machines_off();
        off.sort_by_cached_key(|_| self.fleet.dice.draw());
        let voter_off = off.into_iter().find(|off| voters.contains(&self.fleet.hosts[*off].id()));
        self.start_all_but(voter_off);
        assert!(self.takes_write(), "writes have stopped although only {voter_off:?} is off");
    }

    /// A voter reboots while some observers are known to be impaired. The others may stop, too.
    pub(super) fn reboot_beside_impaired(&mut self) -> bool {
        self.await_rest();
        let mut voters = self.voters();
        let mut impaired = self.spares();
        if voters.len() < 3 || impaired.is_empty() || self.seat_after <= REBOOT_MAX * 3 / 2 {
            return false;
        }
        let rebooted = voters.swap_remove(self.fleet.dice.below(voters.len()));
        let has_sound = impaired.len() > 1 && self.fleet.dice.chance(0.5);
        let sound = if has_sound { impaired.pop() } else { None };
        for spare in &impaired {
            let cut = FaultKind::Cut { other: self.fleet.dice.pick(&voters), is_silent: false };
            let kind = self.fleet.dice.pick(&[FaultKind::SlowDisk(12), cut]);
            self.inject(*spare, kind, false);
        }
        let was_loaded = std::mem::replace(&mut self.is_loaded, true);
        self.pass(IMPAIRMENT_DETECTION);
        self.is_loaded = was_loaded;
        self.signal(rebooted);
        self.pass_without_vote_for(&impaired, AFTER_STOP);
        if let Some(sound) = sound {
            self.stop_in_next_demotion(sound);
        }
        let rest = self.fleet.dice.below(REBOOT_MAX - AFTER_STOP * 2);
        self.pass_without_vote_for(&impaired, rest);
        self.await_exits();
        self.start_all_but(None);
        self.pass_without_vote_for(&impaired, REBOOT_MAX / 2);
        true
    }

    pub(super) fn pass_without_vote_for(&mut self, impaired: &[usize], count: usize) {
        for _ in 0..count {
            self.pass(1);
            let promoted = self.voters().into_iter().find(|voter| impaired.contains(voter));
            assert_eq!(promoted, None, "a reboot has moved a vote to an impaired observer");
        }
    }

    /// Signals `machine` while a demotion commits, if the leader begins one within [`AFTER_STOP`].
    /// Returns whether it has.
    pub(super) fn stop_in_next_demotion(&mut self, machine: usize) -> bool {
        let taken = self.voters().len();
        for _ in 0..AFTER_STOP {
            self.fleet.begin_beat();
            // A trial takes fewer messages.
            for _ in 0..200 {
                if self.voters().len() < taken {
                    self.signal(machine);
                    return true;
                }
                self.fleet.deliver(1);
            }
        }
        false
    }

    /// Sends a machine's daemon its signal to stop.
    pub(super) fn signal(&mut self, machine: usize) {
        println!("{}: n{machine} gets its signal; voters {:?}", self.beat, self.voters());
        self.fleet.stop_as(machine, StopKind::Clean);
    }

    fn deliver_some(&mut self) {
        let messages = self.fleet.dice.pick(&[0, 3, 10, 30, 60]);
        let messages = self.fleet.dice.below(messages + 1);
        self.fleet.deliver(messages);
    }

    fn slow_down_some_disks(&mut self) {
        let sync_time = self.fleet.dice.pick(&[1, 1, 2, 6, 12]);
        let share = self.fleet.dice.pick(&[0.0, 0.0, 0.3, 1.0]);
        for machine in self.machines() {
            if self.fleet.dice.chance(share) {
                self.inject(machine, FaultKind::SlowDisk(sync_time), false);
            }
        }
    }

    fn machines_off(&self) -> Vec<usize> {
        self.machines().filter(|machine| self.fleet.hosts[*machine].node().is_none()).collect()
    }

    fn maybe_start_one(&mut self) {
        let off = self.machines_off();
        if !off.is_empty() && self.fleet.dice.chance(0.1) {
            let machine = self.fleet.dice.pick(&off);
            self.start_machine(machine);
        }
    }

    pub(super) fn start_all_but(&mut self, left_off: Option<usize>) {
        for machine in self.machines_off() {
            if Some(machine) != left_off {
                self.start_machine(machine);
            }
        }
    }

    /// A member that has missed the notice of the stop may count the restart as a failure.
    fn start_machine(&mut self, machine: usize) {
        println!("{}: n{machine} starts", self.beat);
        self.failed_at.insert(machine, self.beat);
        self.fleet.start(machine);
    }

    /// The voters by the most up-to-date log, which may be on a machine that is off.
    fn voters_in_newest_log(&mut self) -> BTreeSet<NodeId> {
        let off = self.machines_off();
        for machine in &off {
            self.fleet.open(*machine);
        }
        let last_entry = |machine: &usize| self.fleet.raft(*machine).map(|raft| raft.log().last());
        let newest = self.machines().max_by_key(last_entry).expect("there are machines");
        let voters = self.fleet.voters_at(newest);
        for machine in off {
            self.fleet.hosts[machine].end();
        }
        voters
    }
}
