//! Simulates an operator who trusts `health`, and the autopilot beside them. Members crash,
//! flap, lose single links, get slow or hung disks, join, restart, and stop many at once.
//!
//! | property | checked in |
//! |---|---|
//! | After `health` has succeeded, writes survive the loss of a machine or a zone, if the reliable members allowed a placement for that | `scenes::take_away` |
//! | With three or more voters, a member on which `health` succeeds can be stopped, unless a fault began within its detection time before, or afterwards | `scenes::stop_healthy_member` |
//! | Within [`RECOVERY_MAX`] after faults end, `health` succeeds on all members, and the votes rest in a placement that can't be improved | `checks::await_rest` |
//! | While a majority works, a dead voter is replaced within [`REPLACEMENT_MAX`] after `--seat-after`, if an observer that may vote has caught up and is not stopping | `checks::ReplacementWatch` |
//! | Clean stops and starts leave no seat empty that was taken, unless a voter's stop reaches its deadline within a commit that a slow disk delays. So with three or more voters, writes work whenever all members but one run | `clean_stops::shut_down_many` |
//! | A clean reboot that is shorter than `--seat-after`, and leaves a sound majority, moves no vote to an observer that is known to be impaired | `clean_stops::reboot_beside_impaired` |
//! | A successor that stops at its promotion does not end the majority | `scenes::stop_successor` |
//! | Nobody blames a member for a fault that is older than the longest probation | `checks::check_blame` |
//!
//! `make sim-operator SEEDS=2000` plays more seeds, and `FIRST=N SEEDS=1 SHOW_EVENTS=1` shows one.

#![expect(clippy::print_stdout, reason = "a test that fails shows its seed and its steps")]

mod cases;
mod checks;
mod clean_stops;
mod faults;
mod scenes;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use checks::ReplacementWatch;
use common::cluster::forming::Step;
use common::config::{Policy, Profile, Seating, VotingSettings};
use common::node::{HostFacts, Input};
use distdb_protocol::invitation::Verifier;
use distdb_protocol::key::Key;
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::status::Health;
use distdb_protocol::value::Value;
use faults::Fault;

use crate::in_memory::Fleet;

const SECRET: Verifier = Verifier([7; 32]);
const ZONES: [&str; 3] = ["a", "b", "c"];
const SCENES: usize = 4;

// All times are in heartbeats of 100 ms. An election timeout has four.

/// A voter that has stopped cleanly is replaced after this time, unless `--seat-after` is given.
const AFTER_STOP: usize = 6;

/// A `--seat-after` that no run reaches.
const NEVER: usize = 6_000;

const PROBATION_MAX: usize = 240;

/// After faults end, all is well within the longest probation and 20 more election timeouts.
const RECOVERY_MAX: usize = PROBATION_MAX + 80;

/// Three election timeouts, and the second that shows a hung disk. With slow disks, [`SYNCS_MAX`]
/// of their syncs are added.
const REPLACEMENT_MAX: usize = 22;

/// The time that writes may pause: a few elections. With slow disks, the same is added.
const FAILOVER_MAX: usize = 24;

/// A replacement takes three entries, and each may wait for a running sync before its own.
const SYNCS_MAX: usize = 8;

struct OperatedFleet {
    fleet: Fleet,
    seats: usize,
    seat_after: usize,
    /// Whether a client writes at each heartbeat.
    is_loaded: bool,
    faults: BTreeMap<usize, Fault>,
    /// The heartbeats so far.
    beat: usize,
    /// When each machine last had a fault.
    failed_at: BTreeMap<usize, usize>,
    disk_repaired_at: Option<usize>,
    /// Whether a stopping voter has had to exit at its deadline while an entry was being committed.
    has_commit_lost_voter: bool,
    replacements: ReplacementWatch,
    writes: usize,
}

#[test]
fn writes_survive_each_step_that_health_allows() {
    let first = std::env::var("FIRST_SEED").map_or(1, |it| it.parse().expect("a number"));
    let mut scenes = 0;
    let mut applied = 0;
    for seed in tests::seeds(100).map(|seed| seed + first - 1) {
        println!("seed {seed}");
        scenes += SCENES;
        applied += OperatedFleet::draw(seed).play();
    }
    println!("{scenes} scenes, of which {applied} had something to check");
    assert!(applied >= scenes / 8, "the properties hardly ever applied");
}

fn beats(count: usize) -> Duration {
    Duration::from_millis(100 * count as u64)
}

fn profile(zone: Option<&str>, is_observer: bool) -> Profile {
    let voting = VotingSettings { is_observer, ..VotingSettings::default() };
    Profile { zone: zone.map(str::to_owned), voting, ..Profile::default() }
}

fn key_of(write: usize) -> Key {
    Key::try_from(write.to_string().as_str()).expect("a key")
}

impl OperatedFleet {
    fn draw(seed: u64) -> Self {
        let mut dice = tests::sim::dice::Dice::new(!seed);
        let seats = dice.pick(&[1, 3, 3, 3, 3, 3, 5, 5]);
        let seat_after = dice.pick(&[4, 8, 30, NEVER, NEVER]);
        let count: usize = dice.pick(&[3, 4, 4, 5, 6, 6, 7]);
        let zones = dice.pick(&[0, 2, 3, 3]);
        let profiles = (0..count).map(|machine| {
            let zone = machine.checked_rem(zones).map(|zone| ZONES[zone]);
            profile(zone, machine >= 3 && dice.chance(0.1))
        });
        let mut run = Self::new(seed, seats, seat_after, profiles.collect());
        run.is_loaded = dice.chance(0.3);
        println!(
            "{count} machines in {zones} zones, {seats} voters, --seat-after {seat_after}, \
             under load: {}",
            run.is_loaded
        );
        run
    }

    fn new(seed: u64, seats: usize, seat_after: usize, profiles: Vec<Profile>) -> Self {
        let fleet = Fleet::new(seed, Seating { seats, seat_after: beats(seat_after) }, 1_000);
        Self::install(fleet, seats, seat_after, profiles)
    }

    /// The first profile is that of the fleet's only member so far.
    fn install(mut fleet: Fleet, seats: usize, seat_after: usize, profiles: Vec<Profile>) -> Self {
        let mut profiles = profiles.into_iter();
        let profile = profiles.next().expect("there is a first member");
        let seat_after_stop = (seat_after > AFTER_STOP * 2).then(|| beats(AFTER_STOP));
        let policy = Policy { profile, seat_after_stop, ..Policy::default() };
        fleet.policies.insert(0, policy);
        fleet.restart_founder();
        fleet.step(0, Input::Forming(Step::Offer(SECRET)));
        let mut run = Self {
            fleet,
            seats,
            seat_after,
            is_loaded: false,
            faults: BTreeMap::new(),
            beat: 0,
            failed_at: BTreeMap::new(),
            disk_repaired_at: None,
            has_commit_lost_voter: false,
            replacements: ReplacementWatch::default(),
            writes: 0,
        };
        for profile in profiles {
            run.join(profile);
        }
        run
    }

    fn join(&mut self, profile: Profile) {
        let machine = self.fleet.add_machine();
        let policy = Policy { profile, ..self.fleet.policies[&0].clone() };
        self.fleet.policies.insert(machine, policy);
        self.fleet.install(machine, SECRET);
    }

    /// Returns the number of scenes whose property applied.
    fn play(mut self) -> usize {
        let mut applied = 0;
        for _ in 0..SCENES {
            applied += usize::from(self.play_scene());
        }
        self.await_rest();
        applied
    }

    /// Lets time pass, in which no member flaps.
    fn pass(&mut self, count: usize) {
        for _ in 0..count {
            if self.is_loaded {
                self.write();
            }
            self.has_commit_lost_voter |= self.will_deadline_interrupt_commit();
            self.fleet.run(1);
            self.beat += 1;
            for machine in self.faulty_now() {
                self.failed_at.insert(machine, self.beat);
            }
            self.check_replacements();
            self.check_blame();
        }
    }

    fn pass_flapping(&mut self, count: usize) {
        for _ in 0..count {
            self.flap();
            self.pass(1);
        }
    }

    fn await_exits(&mut self) {
        self.fleet.settle();
        while !self.fleet.stopping.is_empty() {
            self.pass(1);
        }
    }

    fn write(&mut self) {
        let Some(leader) = self.fleet.leader() else { return };
        self.writes += 1;
        let value = Value::try_from(Bytes::new()).expect("a value");
        self.fleet.ask(leader, Request::put(key_of(self.writes), value));
        self.fleet.settle();
    }

    /// Whether a write that begins from now on is committed in time.
    fn takes_write(&mut self) -> bool {
        let first = self.writes + 1;
        for _ in 0..FAILOVER_MAX + self.slowest_sync() * SYNCS_MAX {
            self.pass(1);
            self.write();
            let leader = self.fleet.leader().and_then(|it| self.fleet.node(it).raft_mode());
            let Some(leader) = leader else { continue };
            if (first..=self.writes).any(|write| leader.state().store.get(&key_of(write)).is_some())
            {
                return true;
            }
        }
        false
    }

    fn health(&self, machine: usize) -> Health {
        self.fleet.node(machine).health_with(self.fleet.now, &HostFacts::default())
    }

    fn machines(&self) -> std::ops::Range<usize> {
        0..self.fleet.hosts.len()
    }

    /// The machines that vote, by the leader's log.
    fn voters(&self) -> Vec<usize> {
        let voters = self.fleet.leader().map(|it| self.fleet.voters_at(it)).unwrap_or_default();
        self.machines().filter(|it| voters.contains(&self.fleet.hosts[*it].id())).collect()
    }

    fn may_vote(&self, machine: usize) -> bool {
        !self.fleet.policies[&machine].profile.voting.is_observer
    }

    /// The machines that do not vote, but may.
    fn spares(&self) -> Vec<usize> {
        let voters = self.voters();
        self.machines().filter(|it| self.may_vote(*it) && !voters.contains(it)).collect()
    }

    fn zone_of(&self, machine: usize) -> Option<&str> {
        self.fleet.policies[&machine].profile.zone.as_deref()
    }
}
