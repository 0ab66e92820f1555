//! Simulates an operator who trusts `health`. As soon as it succeeds on any member, the operator
//! takes a machine or a zone away, while other members flap or crash in a loop.
//!
//! The property: writes go on if the reliable members allowed a placement that survives the step.
//! Each unreliable member has failed once before, in sight of the others.
//!
//! `make sim-operator SEEDS=2000` plays more seeds, and `FIRST=N SEEDS=1` one of them.

#![expect(clippy::print_stdout, reason = "a test that fails shows its seed and its steps")]

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use common::cluster::forming::Step;
use common::config::{Policy, Profile, Seating, VotingSettings};
use common::invitation::Verifier;
use common::key::Key;
use common::node::{HostFacts, Input};
use common::ops::request::Request;
use common::value::Value;

use crate::in_memory::Fleet;

const SECRET: Verifier = Verifier([7; 32]);
const ZONES: [&str; 3] = ["a", "b", "c"];
const STEPS: usize = 4;

// All times are in heartbeats of 100 ms. An election timeout has four.

/// A voter that has stopped cleanly is replaced after this time.
const AFTER_STOP: u64 = 6;

/// A stopping daemon exits after this time at the latest.
const STOP_TIME_MAX: usize = 36;

/// An unreliable member fails again within this time, which is below the shortest probation.
const UPTIME_MAX: usize = 14;

/// If `health` fails for this long, the operator repairs the unreliable members.
const REPAIR_AFTER: usize = 60;

/// After a repair, `health` succeeds within this time, which exceeds the longest probation.
const RECOVERY_MAX: usize = 320;

/// The time that writes may pause: a few elections.
const FAILOVER_MAX: usize = 24;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum StopKind {
    Clean,
    PowerOff,
}

#[derive(Debug, Clone, Copy)]
enum FailureKind {
    Crash,
    LinkLoss,
}

#[derive(Debug)]
struct UnreliableMember {
    kind: FailureKind,
    is_up: bool,
    /// The time until it fails or returns.
    changes_in: usize,
}

struct OperatedFleet {
    fleet: Fleet,
    seats: usize,
    unreliable: BTreeMap<usize, UnreliableMember>,
    writes: usize,
}

#[test]
fn writes_survive_each_step_that_health_allows() {
    let mut steps = 0;
    let mut promised = 0;
    let first = std::env::var("FIRST_SEED").map_or(1, |it| it.parse().expect("a number"));
    for seed in tests::seeds(60).map(|seed| seed + first - 1) {
        println!("seed {seed}");
        let mut run = OperatedFleet::new(seed);
        for _ in 0..STEPS {
            let mut asked = run.await_health();
            if run.unreliable.is_empty() && run.fleet.dice.chance(0.3) {
                run.break_members();
                asked = run.await_health();
            }
            promised += usize::from(run.take_step(asked));
            steps += 1;
        }
        run.await_health();
    }
    println!("{steps} steps, of which {promised} had to leave the writes going");
    assert!(promised >= steps / 8, "the property hardly ever applied");
}

/// The zones favour the dead voter, which is alone in its zone.
#[test]
fn a_stopping_leader_demotes_a_dead_voter_before_a_flapping_stand_in() {
    let leader = 0;
    let dead = 2;
    let spare = 3;
    let profiles = ["a", "b", "c", "b"].map(|zone| profile(Some(zone), false));
    let mut run = OperatedFleet::install(first_member(1, 3), 3, profiles.into());
    run.await_health();
    assert_eq!(run.fleet.leader(), Some(leader));
    for _ in 0..3 {
        run.fleet.stop(spare);
        run.fleet.run(2);
        run.fleet.start(spare);
        run.fleet.run(4);
    }
    run.fleet.run(12);
    run.fleet.stop(dead);
    run.fleet.run(2);
    let began = run.fleet.now;
    run.stop_cleanly(&BTreeSet::from([leader]));
    let waited = run.fleet.now.since(began);
    assert!(waited < Duration::from_secs(1), "the vote has moved back and forth for {waited:?}");
    assert!(run.takes_write(), "writes have stopped");
}

fn first_member(seed: u64, seats: usize) -> Fleet {
    Fleet::new(seed, Seating { seats, seat_after: Duration::from_secs(600) }, 1_000)
}

fn profile(zone: Option<&str>, is_observer: bool) -> Profile {
    let voting = VotingSettings { is_observer, ..VotingSettings::default() };
    Profile { zone: zone.map(str::to_owned), voting, ..Profile::default() }
}

impl OperatedFleet {
    fn new(seed: u64) -> Self {
        let seats = if seed.is_multiple_of(4) { 5 } else { 3 };
        let mut fleet = first_member(seed, seats);
        let count: usize = fleet.dice.pick(&[3, 4, 5, 6, 6, 7]);
        let zones = fleet.dice.pick(&[0, 2, 3, 3]);
        let profiles = (0..count).map(|machine| {
            let zone = machine.checked_rem(zones).map(|zone| ZONES[zone]);
            profile(zone, machine >= 3 && fleet.dice.chance(0.1))
        });
        let profiles = profiles.collect();
        println!("{count} machines in {zones} zones, {seats} voters");
        Self::install(fleet, seats, profiles)
    }

    /// The first profile is that of the fleet's only member so far.
    fn install(mut fleet: Fleet, seats: usize, profiles: Vec<Profile>) -> Self {
        let count = profiles.len();
        fleet.step(0, Input::Forming(Step::Offer(SECRET)));
        for (machine, profile) in profiles.into_iter().enumerate() {
            let seat_after_stop = Some(Duration::from_millis(100 * AFTER_STOP));
            fleet
                .policies
                .insert(machine, Policy { profile, seat_after_stop, ..Policy::default() });
        }
        fleet.hosts[0].set_policy(fleet.policies[&0].clone());
        for _ in 1..count {
            let machine = fleet.add_machine();
            fleet.install(machine, SECRET);
        }
        Self { fleet, seats, unreliable: BTreeMap::new(), writes: 0 }
    }

    /// Returns the first machine on which `health` succeeds, and which knows of all machines.
    fn await_health(&mut self) -> usize {
        for waited in 0..REPAIR_AFTER + RECOVERY_MAX {
            if waited == REPAIR_AFTER {
                self.repair();
            }
            let is_satisfied = |machine: &usize| {
                let node = self.fleet.node(*machine);
                node.health_with(self.fleet.now, &HostFacts::default()).ok
                    && node.other_members().count() + 1 == self.fleet.hosts.len()
            };
            if let Some(machine) = self.fleet.running().into_iter().find(is_satisfied) {
                return machine;
            }
            self.advance_unreliable();
            self.fleet.run(1);
        }
        let health = self.fleet.node(0).health_with(self.fleet.now, &HostFacts::default());
        panic!("the fleet stays unhealthy: {}", health.reason);
    }

    /// Makes one or two members unreliable, and lets each fail once.
    fn break_members(&mut self) {
        for _ in 0..self.fleet.dice.pick(&[1, 1, 2]) {
            let machine = self.fleet.dice.below(self.fleet.hosts.len());
            let kind = self.fleet.dice.pick(&[FailureKind::Crash, FailureKind::LinkLoss]);
            println!("n{machine} becomes unreliable: {kind:?}");
            self.unreliable.insert(machine, UnreliableMember { kind, is_up: true, changes_in: 0 });
            self.set_up(machine, false);
            self.fleet.run(1);
            self.set_up(machine, true);
            self.fleet.run(2);
        }
    }

    fn advance_unreliable(&mut self) {
        for machine in Vec::from_iter(self.unreliable.keys().copied()) {
            let member = self.unreliable.get_mut(&machine).expect("it is listed");
            member.changes_in = member.changes_in.saturating_sub(1);
            if let UnreliableMember { is_up, changes_in: 0, .. } = *member {
                self.set_up(machine, !is_up);
            }
        }
    }

    fn set_up(&mut self, machine: usize, is_up: bool) {
        let changes_in = 1 + self.fleet.dice.below(if is_up { UPTIME_MAX } else { 4 });
        let member = self.unreliable.get_mut(&machine).expect("it is listed");
        member.is_up = is_up;
        member.changes_in = changes_in;
        let is_running = self.fleet.hosts[machine].node().is_some();
        match (member.kind, is_up) {
            (FailureKind::Crash, false) if is_running => self.fleet.stop(machine),
            (FailureKind::Crash, false) => {}
            (FailureKind::LinkLoss, false) => self.fleet.isolate(machine),
            (_, true) if is_running => drop(self.fleet.isolated.remove(&machine)),
            (_, true) => self.fleet.start(machine),
        }
    }

    fn set_all_up(&mut self, is_up: bool) {
        for machine in Vec::from_iter(self.unreliable.keys().copied()) {
            self.set_up(machine, is_up);
        }
    }

    fn repair(&mut self) {
        self.set_all_up(true);
        self.unreliable.clear();
    }

    /// Takes a machine or its zone away, and brings it back. Returns whether writes had to go on.
    fn take_step(&mut self, asked: usize) -> bool {
        let chosen = self.fleet.dice.below(self.fleet.hosts.len());
        let is_zone = self.zone_of(chosen).is_some() && self.fleet.dice.chance(0.7);
        let is_taken =
            |it: &usize| *it == chosen || is_zone && self.zone_of(*it) == self.zone_of(chosen);
        let taken: BTreeSet<_> = (0..self.fleet.hosts.len()).filter(is_taken).collect();
        let kind = self.fleet.dice.pick(&[StopKind::Clean, StopKind::Clean, StopKind::PowerOff]);
        let is_promised = self.can_survive(&taken, is_zone, kind);
        println!("healthy on n{asked}; {kind:?} of {taken:?}; must survive: {is_promised}");
        match kind {
            StopKind::Clean => self.stop_cleanly(&taken),
            StopKind::PowerOff => {
                for machine in &taken {
                    self.fleet.stop(*machine);
                }
            }
        }
        self.set_all_up(false);
        assert!(!is_promised || self.takes_write(), "writes have stopped");
        let downtime = self.fleet.dice.pick(&[1, 12, 12]);
        self.fleet.run(downtime);
        let is_reinstall = is_promised && self.fleet.dice.chance(0.2);
        for machine in taken.into_iter().filter(|it| !self.unreliable.contains_key(it)) {
            if is_reinstall {
                self.fleet.install(machine, SECRET);
            } else {
                self.fleet.start(machine);
            }
        }
        self.set_all_up(true);
        is_promised
    }

    /// Whether the reliable members allow a placement that survives the step. A clean stop names
    /// its machines in advance. For a loss of power, one placement must survive each such loss.
    fn can_survive(&self, taken: &BTreeSet<usize>, is_zone: bool, kind: StopKind) -> bool {
        let may_vote = |it: &usize| !self.fleet.policies[it].profile.voting.is_observer;
        let eligible: Vec<_> = (0..self.fleet.hosts.len()).filter(may_vote).collect();
        let majority = eligible.len().min(self.seats) / 2 + 1;
        let reliable = eligible.into_iter().filter(|it| !self.unreliable.contains_key(it));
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

    /// Signals the daemons at about the same time. Each exits at the first moment that it may.
    fn stop_cleanly(&mut self, machines: &BTreeSet<usize>) {
        let mut stopping = BTreeSet::new();
        for machine in machines {
            self.fleet.retire(*machine);
            stopping.insert(*machine);
            let messages = self.fleet.dice.pick(&[0, 0, 0, 3, 20]);
            self.deliver_while_stopping(&mut stopping, messages);
        }
        for _ in 0..STOP_TIME_MAX {
            self.deliver_while_stopping(&mut stopping, usize::MAX);
            if stopping.is_empty() {
                return;
            }
            self.fleet.begin_beat();
            self.deliver_while_stopping(&mut stopping, usize::MAX);
            self.fleet.run(1);
        }
        for machine in stopping {
            self.fleet.exit(machine);
        }
    }

    fn deliver_while_stopping(&mut self, stopping: &mut BTreeSet<usize>, messages: usize) {
        for delivered in 0.. {
            for machine in stopping.clone() {
                let raft = self.fleet.raft(machine).expect("it runs");
                if !raft.is_transferring() && !raft.must_delay_stop(self.fleet.now) {
                    stopping.remove(&machine);
                    self.fleet.exit(machine);
                }
            }
            if delivered == messages || self.fleet.is_quiet() {
                return;
            }
            self.fleet.deliver(1);
        }
    }

    fn takes_write(&mut self) -> bool {
        (0..FAILOVER_MAX).any(|_| {
            self.fleet.run(1);
            let Some(leader) = self.fleet.leader() else { return false };
            self.writes += 1;
            let key = Key::try_from(self.writes.to_string().as_str()).expect("a key");
            let value = Value::try_from(Bytes::new()).expect("a value");
            self.fleet.ask(leader, Request::put(key, value));
            self.fleet.settle();
            self.fleet.reply.is_some()
        })
    }

    fn zone_of(&self, machine: usize) -> Option<&str> {
        self.fleet.policies[&machine].profile.zone.as_deref()
    }
}
