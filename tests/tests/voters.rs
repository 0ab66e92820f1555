//! Zones and members that leave, on nodes in memory. `tests/bats/voters.bats` tests real daemons.

#![expect(clippy::print_stdout, reason = "a test that fails shows its seed")]

use std::time::Duration;

use bytes::Bytes;
use common::cluster::members::REMOVED_MAX;
use common::config::{Policy, Profile, Seating};
use common::consensus::configuration::Configuration;
use common::node::HostFacts;
use distdb_protocol::invitation::INVITATIONS_MAX;
use distdb_protocol::key::Key;
use distdb_protocol::ops::admin::TransferLeader;
use distdb_protocol::ops::placement::LeaderZone;
use distdb_protocol::ops::request::Request;
use distdb_protocol::value::Value;

use crate::in_memory::Fleet;

const ZONES: [&str; 3] = ["a", "b", "c"];

/// In heartbeats of 100 ms: the time of a voter that has stopped, and of one that has crashed.
const AFTER_STOP: usize = 4;
const AFTER_CRASH: usize = 16;

/// The limit for whatever is awaited, in heartbeats.
const HEARTBEATS_MAX: usize = 200;

/// A fleet with a writer.
struct FleetRun {
    fleet: Fleet,
    seats: usize,
    forget_after_ms: Option<u64>,
    writes: u64,
    acknowledged: Vec<Key>,
}

/// `REPLACEMENTS=1000` is `make sim-fleet`.
#[test]
fn replacements_lose_no_write_and_leave_bounded_state() {
    let count = std::env::var("REPLACEMENTS").map_or(30, |it| it.parse().expect("a number"));
    let mut trial = FleetRun::new(1, 9, 3, Some(500));
    let mut spare = trial.fleet.add_machine();
    let mut zones = ZONES.repeat(4);
    for number in 1..=count {
        let running = trial.fleet.running();
        let old = trial.fleet.dice.pick(&running);
        zones[spare] = zones[old];
        trial.fleet.exchange(spare, &format!("m{number}"));
        trial.join(spare, zones[spare], false);
        if trial.fleet.dice.chance(0.8) {
            trial.stop_cleanly(old);
        } else {
            trial.fleet.stop(old);
        }
        trial.until("the old member is forgotten", |it| it.is_whole() && it.is_balanced());
        assert!(trial.write(), "replacement {number}");
        trial.check_bounds(number);
        spare = old;
    }
    trial.check_writes();
    let writes = trial.acknowledged.len();
    let bytes = trial.members().bytes();
    println!("{count} replacements, {writes} writes kept, a configuration of {bytes} bytes");
}

/// Stops also interrupt promotions, demotions and transfers. `SEEDS` says how many orders are
/// tried.
#[test]
fn a_fleet_that_was_shut_down_in_any_order_restarts() {
    for seed in 0..std::env::var("SEEDS").map_or(4, |it| it.parse().expect("a number")) {
        println!("seed {seed}");
        let mut trial = FleetRun::new(seed, 7, if seed % 2 == 0 { 3 } else { 5 }, Some(60_000));
        for _ in 0..4 {
            for machine in trial.any_order() {
                trial.fleet.retire(machine);
                let messages = trial.fleet.dice.pick(&[0, 3, 8, 20, 1_000, 1_000]);
                trial.fleet.deliver(messages);
                trial.fleet.stop(machine);
                trial.pause();
            }
            for machine in trial.any_order() {
                trial.fleet.start(machine);
                trial.pause();
            }
            trial.until("the fleet is back", |it| it.is_whole() && it.is_balanced());
            assert!(trial.write() && trial.fleet.retired.is_empty());
            trial.check_writes();
        }
    }
}

#[test]
fn no_vote_goes_to_a_member_that_is_stopping_or_was_invited_as_an_observer() {
    let mut trial = FleetRun::new(1, 4, 3, Some(500));
    let invited = trial.fleet.add_machine();
    trial.join(invited, "b", true);
    trial.fleet.retire(3);
    trial.stop_cleanly(1);
    trial.fleet.run(AFTER_CRASH * 3);
    assert_eq!([1, 3, invited].map(|it| trial.votes(it)), [true, false, false]);
    trial.fleet.stop(3);
    trial.fleet.start(3);
    trial.until("the restarted observer votes", |it| it.is_whole() && it.votes(3));
}

#[test]
fn only_a_clean_stop_without_a_return_is_replaced_early() {
    let mut trial = FleetRun::new(1, 6, 3, None);
    trial.stop_cleanly(1);
    trial.fleet.start(1);
    trial.fleet.run(AFTER_STOP * 2);
    trial.fleet.stop(1);
    trial.fleet.run(AFTER_CRASH - 3);
    assert!(trial.votes(1));
    trial.until("the observer of its zone votes", |it| it.votes(4) && !it.votes(1));
    trial.stop_cleanly(0);
    trial.fleet.run(AFTER_CRASH - 3);
    assert!(trial.votes(3) && !trial.votes(0));
}

/// Each leader has just restarted, so it knows the time only from the others.
#[test]
fn leader_changes_do_not_restart_the_clocks() {
    let mut trial = FleetRun::new(1, 4, 3, Some(6_000));
    trial.fleet.stop(3);
    for round in 1..=8 {
        let next = round % 3;
        trial.fleet.stop(next);
        trial.fleet.start(next);
        trial.fleet.run(5);
        let member = Some(format!("n{next}"));
        trial.fleet.ask(next, Request::TransferLeader(TransferLeader { member }));
        trial.fleet.run(5);
        assert_eq!(trial.fleet.leader(), Some(next));
        assert!(round > 5 || trial.members().len() == 4, "too early");
    }
    assert_eq!(trial.members().len(), 3);
}

#[test]
fn time_without_a_majority_counts_against_nobody() {
    let mut trial = FleetRun::new(1, 4, 3, Some(4_000));
    for machine in 1..4 {
        trial.fleet.stop(machine);
    }
    trial.fleet.run(100);
    for machine in 1..3 {
        trial.fleet.start(machine);
    }
    trial.fleet.run(25);
    assert_eq!(trial.members().len(), 4);
}

#[test]
fn one_zone_after_another_can_fail() {
    for seats in [3, 5] {
        let mut trial = FleetRun::new(1, 9, seats, None);
        for zone in 0..3 {
            let machines = [zone, zone + 3, zone + 6];
            for it in &machines {
                trial.fleet.stop(*it);
            }
            trial.until("its votes move", |it| !machines.iter().any(|lost| it.votes(*lost)));
            assert!(trial.write());
            for it in &machines {
                trial.fleet.start(*it);
            }
            trial.until("they move back", |it| it.is_whole() && it.is_balanced());
        }
        let settled = trial.members().clone();
        trial.fleet.run(50);
        assert_eq!(*trial.members(), settled);
        trial.check_writes();
    }
}

/// The member is the only one of the preferred zone, and fails as soon as it leads.
#[test]
fn the_leadership_waits_longer_after_each_failure_but_not_after_a_clean_restart() {
    let mut trial = FleetRun::new(1, 3, 3, None);
    let mut preferred = LeaderZone::new();
    preferred.zone = Some(ZONES[1].to_owned());
    trial.fleet.ask(0, Request::LeaderZone(preferred));
    trial.heartbeats_until_led_by(1);
    let mut return_after = |is_clean| {
        if is_clean {
            trial.stop_cleanly(1);
        } else {
            trial.fleet.stop(1);
        }
        trial.until("another leads", |_| true);
        trial.fleet.start(1);
        trial.heartbeats_until_led_by(1)
    };
    let clean = [true; 3].map(&mut return_after);
    let crashed = [false; 6].map(&mut return_after);
    let timeouts = [5, 10, 20, 40, 60, 60];
    let slack = 8;
    let is_about = |waited, timeouts: usize| (timeouts * 4..timeouts * 4 + slack).contains(&waited);
    assert!(clean.into_iter().all(|waited| is_about(waited, 5)), "{clean:?}");
    assert!(crashed.into_iter().zip(timeouts).all(|(it, due)| is_about(it, due)), "{crashed:?}");
    assert!(is_about(return_after(true), 5));
}

#[test]
fn a_member_that_was_cut_off_blames_nobody_else() {
    let mut trial = FleetRun::new(1, 4, 3, None);
    trial.fleet.run(25);
    trial.fleet.isolate(3);
    trial.fleet.run(3);
    trial.fleet.isolated.clear();
    trial.fleet.run(3);
    for machine in 0..4 {
        let pending = trial.fleet.raft(machine).and_then(|it| it.pending_vote(trial.fleet.now));
        assert_eq!(pending, None);
    }
}

#[test]
fn an_observers_bad_link_counts_against_no_voter() {
    let mut trial = FleetRun::new(1, 5, 3, None);
    trial.fleet.run(25);
    for voter in [1, 1, 1, 0] {
        trial.fleet.unlink(4, voter);
        trial.fleet.run(2);
    }
    for machine in 0..5 {
        let health = trial.fleet.node(machine).health_with(trial.fleet.now, &HostFacts::default());
        assert!(health.ok, "{}", health.reason);
    }
}

/// An election can take most of the time that a stopping daemon has.
#[test]
fn a_stopping_leader_moves_the_votes_before_it_hands_over() {
    let mut trial = FleetRun::new(1, 5, 3, None);
    trial.fleet.run(25);
    trial.fleet.retire(0);
    trial.fleet.retire(1);
    trial.until("another leads", |it| it.fleet.leader() != Some(0));
    let staying = (2..5).filter(|machine| trial.votes(*machine));
    assert!(staying.count() >= trial.members().majority());
}

impl FleetRun {
    /// The machines are in the three zones in turn. The first ones vote, and the very first leads.
    fn new(seed: u64, machines: usize, seats: usize, forget_after_ms: Option<u64>) -> Self {
        let fleet = Fleet::new(seed, Seating { seats, seat_after: beats(AFTER_CRASH) }, 200);
        let mut trial = Self { fleet, seats, forget_after_ms, writes: 0, acknowledged: Vec::new() };
        trial.place(0, ZONES[0]);
        trial.fleet.restart_founder();
        for _ in 1..machines {
            let machine = trial.fleet.add_machine();
            trial.join(machine, ZONES[machine % 3], false);
        }
        trial.until("the fleet has formed", Self::is_balanced);
        trial
    }

    fn place(&mut self, machine: usize, zone: &str) {
        let zone = Some(zone.into());
        let forget_after_ms = self.forget_after_ms;
        let profile = Profile { zone, forget_after_ms, ..Profile::default() };
        let policy =
            Policy { profile, seat_after_stop: Some(beats(AFTER_STOP)), ..Policy::default() };
        self.fleet.policies.insert(machine, policy);
    }

    fn join(&mut self, machine: usize, zone: &str, is_observer: bool) {
        self.place(machine, zone);
        assert!(self.fleet.invite(machine, is_observer));
        self.until("the new member is ready", |it| {
            it.is_whole() && it.fleet.node(machine).status(it.fleet.now).zone.is_some()
        });
    }

    fn stop_cleanly(&mut self, machine: usize) {
        self.fleet.retire(machine);
        self.fleet.settle();
        self.fleet.stop(machine);
    }

    fn heartbeats_until_led_by(&mut self, machine: usize) -> usize {
        let waited = (1..HEARTBEATS_MAX * 2).find(|_| {
            self.fleet.run(1);
            self.fleet.leader() == Some(machine)
        });
        waited.expect("it never leads")
    }

    fn any_order(&mut self) -> Vec<usize> {
        let mut machines: Vec<_> = (0..self.fleet.hosts.len()).collect();
        machines.sort_by_cached_key(|_| self.fleet.dice.draw());
        machines
    }

    /// Lets a random time pass. It may end while the leader's last entry is under way.
    fn pause(&mut self) {
        for _ in 0..self.fleet.dice.below(AFTER_STOP * 3) {
            self.fleet.run(1);
            let rafts = self.fleet.running().into_iter().filter_map(|it| self.fleet.raft(it));
            let fewest = rafts.map(|raft| raft.configuration().voters().count()).min();
            // A voter that is down is demoted before its successor is promoted.
            assert!(fewest.is_none_or(|it| it + 1 >= self.seats), "the voters have become fewer");
        }
        self.write();
        let messages = self.fleet.dice.below(16);
        self.fleet.begin_beat();
        self.fleet.deliver(messages);
    }

    /// Writes now and then, until there is a leader and `is_over`.
    fn until(&mut self, what: &str, is_over: impl Fn(&Self) -> bool) {
        for _ in 0..HEARTBEATS_MAX {
            self.fleet.run(1);
            if self.fleet.leader().is_some() && is_over(self) {
                return;
            }
            if self.fleet.dice.chance(0.2) {
                self.write();
            }
        }
        panic!("never happened: {what}; {:?}", self.members());
    }

    /// Puts a new key through any node. Returns whether that was acknowledged.
    fn write(&mut self) -> bool {
        let running = self.fleet.running();
        if running.is_empty() {
            return false;
        }
        self.writes += 1;
        let key = Key::try_from(self.writes.to_string().as_str()).expect("a key");
        let value = Value::try_from(Bytes::from_static(b"v")).expect("a value");
        let machine = self.fleet.dice.pick(&running);
        self.fleet.ask(machine, Request::put(key.clone(), value));
        self.fleet.settle();
        self.acknowledged.extend(self.fleet.reply.is_some().then_some(key));
        self.fleet.reply.is_some()
    }

    fn members(&self) -> &Configuration {
        self.fleet.leader().and_then(|it| self.fleet.raft(it)).expect("a leader").configuration()
    }

    fn votes(&self, machine: usize) -> bool {
        self.members().is_voter(self.fleet.hosts[machine].id())
    }

    /// Whether the running nodes are ready, and know exactly each other.
    fn is_whole(&self) -> bool {
        let running = self.fleet.running();
        running.iter().map(|machine| self.fleet.node(*machine)).all(|node| {
            node.is_ready()
                && node.other_members().count() + 1 == running.len()
                && node.raft().is_some_and(|raft| raft.configuration().len() == running.len())
        })
    }

    /// Whether all seats are taken by running nodes, and no zone has a majority.
    fn is_balanced(&self) -> bool {
        let voters = self.fleet.running().into_iter().filter(|machine| self.votes(*machine));
        let zones: Vec<_> = voters.map(|it| &self.fleet.policies[&it].profile.zone).collect();
        let is_minority = |zone| zones.iter().filter(|it| *it == zone).count() <= self.seats / 2;
        zones.len() == self.seats && zones.iter().all(is_minority)
    }

    fn check_writes(&mut self) {
        self.fleet.run(10);
        for machine in self.fleet.running() {
            let store = &self.fleet.node(machine).raft_mode().expect("a member").state().store;
            assert_eq!(self.acknowledged.iter().find(|key| store.get(key).is_none()), None);
        }
    }

    /// The bounds of the manual, for nine members.
    fn check_bounds(&self, replacements: usize) {
        let removed = replacements.min(REMOVED_MAX);
        for node in self.fleet.running().into_iter().map(|machine| self.fleet.node(machine)) {
            let members = node.raft().expect("a member").configuration();
            let bytes = postcard::to_stdvec(members).expect("no unsized part").len();
            assert!(bytes <= 9 * 80 + removed * 10, "{bytes} bytes after {replacements}");
            assert_eq!(node.relations().len(), 9 + removed);
            assert!(node.invitations().iter().len() <= INVITATIONS_MAX);
            assert!(node.invitations().iter().all(|it| it.used_by.len() <= 1));
            assert_eq!(node.causal().expect("a member").status().clock, "", "it had no writer");
        }
    }
}

fn beats(count: usize) -> Duration {
    Duration::from_millis(100 * count as u64)
}
