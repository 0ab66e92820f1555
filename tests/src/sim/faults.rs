//! Injects the faults that the seed's profile enables, such as crashes, partitions and pauses.

use std::time::Duration;

use common::step::Input;
use distdb_protocol::time::Time;

use super::network::Side;
use super::world::{ScheduledEvent, World};
use crate::disk::DiskFailure;

/// A kind of fault that happens by itself from time to time, and what ends one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SimulatedFault {
    Break,
    Crash,
    FailDisk,
    Partition,
    /// The end of all partitions.
    Reunite,
    Pause,
    StepClock,
    /// The end of a machine's pause.
    Resume(usize),
    FillDisk,
    /// There is space on the disk of a machine again.
    FreeDisk(usize),
    RemoveMember,
    Transfer,
    RetireDaemon,
    Intrude,
    RotateKey,
    /// A running node gets another address.
    Renumber,
}

impl World {
    pub(super) fn plan_mischief(&mut self) {
        for fault in [
            SimulatedFault::Break,
            SimulatedFault::Crash,
            SimulatedFault::FailDisk,
            SimulatedFault::Partition,
            SimulatedFault::Pause,
            SimulatedFault::StepClock,
            SimulatedFault::FillDisk,
            SimulatedFault::RemoveMember,
            SimulatedFault::Transfer,
            SimulatedFault::RetireDaemon,
            SimulatedFault::Intrude,
            SimulatedFault::RotateKey,
            SimulatedFault::Renumber,
        ] {
            self.plan(fault);
        }
    }

    /// Lets a kind of fault happen once more, if this seed brings it.
    fn plan(&mut self, fault: SimulatedFault) {
        let period = match fault {
            SimulatedFault::Break => self.profile.breaks,
            SimulatedFault::Crash => self.profile.crashes,
            SimulatedFault::FailDisk => self.profile.disk_failures,
            SimulatedFault::Partition => self.profile.partitions,
            SimulatedFault::Pause => self.profile.pauses,
            SimulatedFault::StepClock => self.profile.clock_steps,
            SimulatedFault::FillDisk => self.profile.disk_full,
            SimulatedFault::RemoveMember => self.profile.removals,
            SimulatedFault::Transfer => self.profile.transfers,
            SimulatedFault::RetireDaemon => self.profile.retirements,
            // The specifications that traces are held against know none of these.
            SimulatedFault::Intrude | SimulatedFault::RotateKey | SimulatedFault::Renumber
                if self.recorder.is_tracing() =>
            {
                None
            }
            SimulatedFault::Intrude => Some(self.profile.pace.election_timeout / 2),
            SimulatedFault::RotateKey => Some(self.profile.pace.election_timeout * 4),
            SimulatedFault::Renumber => {
                (self.profile.moves > 0.0).then_some(self.profile.pace.election_timeout * 4)
            }
            SimulatedFault::Reunite | SimulatedFault::Resume(_) | SimulatedFault::FreeDisk(_) => {
                None
            }
        };
        if let Some(period) = period {
            let at = self.now + self.dice.about(period);
            self.event_queue.put(at, ScheduledEvent::Mischief(fault));
        }
    }

    pub(super) fn make_mischief(&mut self, fault: SimulatedFault) {
        if !self.is_chaos {
            return;
        }
        let victim = self.dice.below(self.machines.len());
        match fault {
            SimulatedFault::Break => self.break_connection(),
            SimulatedFault::Crash if self.machines[victim].is_up() => {
                self.crash_for_a_while(victim);
            }
            SimulatedFault::Crash => {}
            SimulatedFault::FailDisk => {
                let when = self.dice.pick(&[DiskFailure::Before, DiskFailure::After]);
                let changes = u32::from(self.dice.chance(0.5));
                self.machines[victim].host.disk_mut().set_failure_after(changes, when);
                self.statistics.disk_failures += 1;
            }
            SimulatedFault::Partition => self.partition(),
            SimulatedFault::Reunite => self.reunite(),
            SimulatedFault::Pause => self.pause(victim),
            SimulatedFault::StepClock => {
                let ahead = self.dice.pick(&[0, 3_600, 30 * 86_400].map(Duration::from_secs));
                self.machines[victim].host.set_wall(ahead);
            }
            SimulatedFault::Resume(machine) => self.resume(machine),
            SimulatedFault::FillDisk => self.fill_disk(victim),
            SimulatedFault::FreeDisk(machine) => self.free_disk(machine),
            SimulatedFault::RemoveMember => self.remove_member(victim),
            SimulatedFault::Transfer => self.transfer(victim),
            SimulatedFault::RetireDaemon => self.retire_daemon(victim),
            SimulatedFault::Intrude => self.intrude(victim),
            SimulatedFault::RotateKey => self.rotate_key(victim),
            SimulatedFault::Renumber => self.renumber(victim),
        }
        self.plan(fault);
    }

    fn renumber(&mut self, victim: usize) {
        if self.machines[victim].awake().is_none() || self.machines[victim].is_stranger {
            return;
        }
        let address = format!("renumbered{victim}-{}:7101", self.statistics.events);
        self.machines[victim].host.move_to(address.clone());
        self.machines[victim].seeds = self.others(victim);
        self.give(victim, Input::OwnAddress(address));
    }

    /// Resets a connection: what is on its way is lost, and both ends notice.
    fn break_connection(&mut self) {
        let ids = self.network.ids();
        if ids.is_empty() {
            return;
        }
        let id = self.dice.pick(&ids);
        let connection = self.network.get(id).expect("it was listed");
        let ends = [Side::Dialler, Side::Acceptor].map(|side| connection.end(side).machine);
        self.recorder.note(self.now, format_args!("a connection of {ends:?} is reset"));
        for machine in ends {
            self.lose(machine, id);
        }
        self.statistics.breaks += 1;
    }

    fn crash_for_a_while(&mut self, victim: usize) {
        let is_silent = self.dice.chance(self.profile.silent_crash);
        self.crash(victim, is_silent);
        // With a log, a disk can seldom be spared.
        let eagerness = if self.lab == super::lab::Lab::Broadcast { 1.0 } else { 2.0 };
        if self.dice.chance(self.profile.wipe * eagerness) {
            self.wipe(victim);
        }
    }

    /// Ends the process, perhaps amid a sync. Where it is `silent`, the machine dies with it, and
    /// no peer is told.
    pub(super) fn crash(&mut self, victim: usize, is_silent: bool) {
        let machine = &mut self.machines[victim];
        // A group is a write and a sync, or two of each if it has the node's identity.
        machine.host.end_amid(self.dice.pick(&[0, 0, 1, 1, 1, 2, 2, 3, 5]));
        // The kernel keeps what a process has written; only the power takes it.
        if is_silent || self.dice.chance(self.profile.power_cuts) {
            machine.host.cut_power(|| self.dice.chance(0.5));
        }
        let name = machine.host.name();
        self.recorder.note(self.now, format_args!("{name} crashes, silently: {is_silent}"));
        self.vacate(victim, is_silent);
        self.statistics.crashes += 1;
        self.restart_later(victim);
    }

    /// Loses the data directory, unless the cluster would be lost with it.
    fn wipe(&mut self, victim: usize) {
        let others = self.others(victim);
        let is_known = others.iter().any(|index| self.machines[*index].host.has_record());
        if is_known && self.can_spare(victim) && !self.machines[victim].is_stranger {
            self.machines[victim].host.wipe();
            self.machines[victim].seeds = others;
            self.statistics.wipes += 1;
        }
    }

    /// Cuts the machines in two, both ways or one way, for a while.
    fn partition(&mut self) {
        let is_one_way = self.dice.chance(0.3);
        let sides: Vec<bool> = self.machines.iter().map(|_| self.dice.chance(0.5)).collect();
        for (from, from_side) in sides.iter().enumerate() {
            for (to, to_side) in sides.iter().enumerate() {
                let is_cut = from_side != to_side && (*from_side || !is_one_way);
                if is_cut {
                    self.network.block(from, to);
                }
            }
        }
        self.recorder.note(self.now, format_args!("partition {sides:?}, one way: {is_one_way}"));
        self.statistics.partitions += 1;
        let election = self.profile.pace.election_timeout;
        let end = self.now + self.dice.between(Duration::ZERO, election * 4);
        self.event_queue.put(end, ScheduledEvent::Mischief(SimulatedFault::Reunite));
    }

    /// Ends all partitions; what they held back goes on its way.
    pub(super) fn reunite(&mut self) {
        self.recorder.note(self.now, format_args!("no partition"));
        for (connection, to, packet) in self.network.unblock() {
            self.send(connection, to, packet);
        }
    }

    fn pause(&mut self, victim: usize) {
        if self.machines[victim].awake().is_none() {
            return;
        }
        let name = self.machines[victim].host.name();
        self.recorder.note(self.now, format_args!("{name} stands still"));
        self.machines[victim].is_paused = true;
        self.statistics.pauses += 1;
        let election = self.profile.pace.election_timeout;
        let end = self.now + self.dice.between(Duration::ZERO, election * 2);
        self.event_queue.put(end, ScheduledEvent::Mischief(SimulatedFault::Resume(victim)));
    }

    /// A machine that stood still goes on.
    pub(super) fn resume(&mut self, index: usize) {
        let now: Time = self.now;
        let machine = &mut self.machines[index];
        machine.is_paused = false;
        machine.wake_at = None;
        if machine.is_up() {
            self.wake_by(index, now);
        }
    }
}
