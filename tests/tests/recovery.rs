//! `distdbd recover` and `explain` after random histories of joins, changes of the voters and
//! failures, on nodes in memory. `tests/bats/recover.bats` tests real daemons.

#![expect(clippy::print_stdout, reason = "a test that fails shows its seed and the advice")]

mod operator;

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use common::config::Seating;
use common::consensus::Raft;
use common::diagnosis::Findings;
use distdb_protocol::key::Key;
use distdb_protocol::ops::admin::{Explain, RemoveMember, Seats};
use distdb_protocol::ops::request::Request;
use distdb_protocol::term::EntryId;
use distdb_protocol::value::Value;
use operator::Operator;

use crate::in_memory::Fleet;

const MACHINES_MAX: usize = 7;

/// A confirmed write.
#[derive(Debug, Clone)]
struct Write {
    key: Key,
    entry: EntryId,
}

/// A recovery never shuts out a majority that it can reach, never drops a confirmed write that a
/// reachable node has, and following the advice ends with a leader.
#[test]
fn recovery_is_safe_and_its_advice_ends_with_a_leader() {
    for seed in tests::seeds(100) {
        println!("seed {seed}; TEST_SEEDS={seed} plays up to it");
        play(seed);
    }
}

/// The daemon remembers an unknown caller for some seconds.
#[test]
fn a_member_that_dialled_before_it_was_known_needs_no_introduction() {
    let mut fleet = Fleet::new(1, Seating { seats: 3, seat_after: Duration::ZERO }, 1_000);
    let machine = fleet.add_machine();
    assert!(fleet.invite(machine, false));
    fleet.run(10);
    fleet.isolate(machine);
    fleet.run(40);
    let node = fleet.node(machine);
    let mut survey = fleet.survey(machine, false);
    survey.set_strangers(node.other_members().cloned().collect());
    let next = node.explain_with(fleet.now, &Explain::new(), &Findings::of(survey)).next;
    assert!(next.as_ref().is_some_and(|next| next.starts_with("start n0,")), "{next:?}");
}

#[test]
fn a_replaced_voter_keeps_its_seat_across_a_change_of_the_leader() {
    let (mut fleet, lost) = with_observer_and_replacement(Duration::from_secs(600));
    fleet.isolate(lost);
    let leader = fleet.leader().expect("two voters are left");
    fleet.stop(leader);
    fleet.start(leader);
    fleet.run(20);
    assert_eq!(voters(&fleet), ["n0", "n1"]);
    fleet.isolated.clear();
    fleet.run(20);
    assert_eq!(voters(&fleet), ["n0", "n1", "n2"]);
}

#[test]
fn an_observer_takes_the_seat_of_a_replacement_that_stays_away() {
    let (mut fleet, lost) = with_observer_and_replacement(Duration::from_secs(2));
    fleet.stop(lost);
    fleet.run(40);
    assert_eq!(voters(&fleet), ["n0", "n1", "n3"]);
}

/// Three voters and an observer. The voter that is returned was removed for its successor, which
/// has not been added yet.
fn with_observer_and_replacement(seat_after: Duration) -> (Fleet, usize) {
    let mut fleet = Fleet::new(1, Seating { seats: 3, seat_after }, 1_000);
    for _ in 1..=3 {
        let machine = fleet.add_machine();
        assert!(fleet.invite(machine, false));
        fleet.run(10);
    }
    assert_eq!(voters(&fleet), ["n0", "n1", "n2"]);
    fleet.stop(2);
    assert!(fleet.invite(2, false));
    fleet.run(1);
    assert_eq!(voters(&fleet), ["n0", "n1"]);
    (fleet, 2)
}

fn voters(fleet: &Fleet) -> Vec<String> {
    let leader = fleet.node(fleet.leader().expect("a majority runs"));
    let names = leader.knowledge().voters.into_values().map(|name| name.to_string());
    Vec::from_iter(names.collect::<BTreeSet<_>>())
}

fn play(seed: u64) {
    let mut dice = tests::sim::dice::Dice::new(!seed);
    let seat_after = Duration::from_millis(dice.pick(&[400, 400, 60_000]));
    let seating = Seating { seats: dice.pick(&[2, 3, 3, 3, 5]), seat_after };
    let mut fleet = Fleet::new(seed, seating, dice.pick(&[8, 1_000]));
    let mut writes = Vec::new();
    for _ in 0..dice.pick(&[2, 2, 3, 4]) {
        join(&mut fleet);
    }
    // In most histories, one of the first members misses everything.
    let early = fleet.hosts.len();
    let absent = dice.chance(0.7).then(|| dice.below(early));
    if let Some(machine) = absent {
        fleet.stop(machine);
    }
    for _ in 0..4 + dice.below(12) {
        disturb(&mut fleet, absent);
        writes.extend(put(&mut fleet, format!("key{}", writes.len())));
    }
    let loss = dice.pick(&[0.3, 0.6]);
    let spares_late = dice.chance(0.5);
    let is_lost = |machine: &usize| {
        if absent == Some(*machine) {
            false
        } else if spares_late {
            *machine < early || dice.chance(loss / 3.0)
        } else {
            dice.chance(loss)
        }
    };
    let lost: Vec<_> = (0..fleet.hosts.len()).filter(is_lost).collect();
    let left = strike(&mut fleet, &lost, &mut writes);
    let mut operator = Operator { fleet: &mut fleet, left, writes: &writes };
    operator.try_everywhere();
    if dice.chance(0.5) {
        operator.recover_at_once();
    }
    let leader = operator.follow_advice();
    assert!(put(&mut fleet, "last".to_owned()).is_some(), "the leader takes no write");
    let store = &fleet.node(leader).raft_mode().expect("it leads").state().store;
    for write in &writes {
        assert!(store.get(&write.key).is_some(), "{write:?} is lost");
    }
}

fn join(fleet: &mut Fleet) {
    if fleet.hosts.len() < MACHINES_MAX && fleet.leader().is_some() {
        let machine = fleet.add_machine();
        let is_observer = fleet.dice.chance(0.2);
        fleet.invite(machine, is_observer);
        fleet.run(6);
    }
}

/// One event of a history. Without a leader, it mostly brings a node back.
fn disturb(fleet: &mut Fleet, absent: Option<usize>) {
    let running = fleet.running();
    let leader = fleet.leader();
    let down: Vec<_> =
        (0..fleet.hosts.len()).filter(|it| !running.contains(it) && absent != Some(*it)).collect();
    let up = (!running.is_empty()).then(|| fleet.dice.pick(&running));
    let down = (!down.is_empty()).then(|| fleet.dice.pick(&down));
    match (fleet.dice.below(12), leader, up, down) {
        (0..=2, Some(_), ..) => join(fleet),
        (3..=5, Some(_), Some(machine), _) => fleet.stop(machine),
        (6, Some(_), Some(machine), _) => fleet.isolate(machine),
        (7, Some(leader), ..) => {
            let seats = Some(1 + fleet.dice.below(5));
            fleet.ask(leader, Request::MemberSeats(Seats { seats }));
        }
        (8, Some(_), _, Some(machine)) => drop(fleet.invite(machine, false)),
        (9, Some(leader), _, Some(machine)) => {
            let member = RemoveMember::new(fleet.hosts[machine].name().to_string());
            fleet.ask(leader, Request::MemberRemove(member));
        }
        (_, _, _, down) => {
            fleet.isolated.clear();
            if let Some(machine) = down {
                fleet.start(machine);
            }
        }
    }
    let beats = fleet.dice.pick(&[0, 1, 8, 12]);
    fleet.run(beats);
}

/// Writes at the leader. Sometimes a node crashes while the write is under way.
fn put(fleet: &mut Fleet, key: String) -> Option<Write> {
    fleet.settle();
    let leader = fleet.leader()?;
    let is_last = key == "last";
    let key = Key::try_from(key.as_str()).expect("a key");
    fleet.ask(leader, Request::put(key.clone(), Value::try_from(Bytes::new()).expect("a value")));
    let entry = fleet.raft(leader)?.log().last();
    if !is_last && fleet.dice.chance(0.1) {
        let count = fleet.dice.below(4);
        let running = fleet.running();
        fleet.deliver(count);
        let victim = fleet.dice.pick(&running);
        fleet.stop(victim);
    }
    fleet.settle();
    // A leader serves its fastest majority first, and the others with the next heartbeat.
    if fleet.reply.is_none() {
        fleet.run(1);
    }
    let is_same_term = fleet.raft(leader).is_some_and(|raft| raft.term() == entry.term.0);
    (fleet.reply.is_some() && is_same_term).then_some(Write { key, entry })
}

/// Loses these machines, but not the last member, and stops or starts the others. Returns those
/// that are left, and keeps the writes that they have.
fn strike(fleet: &mut Fleet, lost: &[usize], writes: &mut Vec<Write>) -> BTreeSet<usize> {
    fleet.isolated.clear();
    let all = 0..fleet.hosts.len();
    for machine in all.clone() {
        fleet.stop(machine);
    }
    for machine in all.clone() {
        fleet.open(machine);
    }
    let is_member = |fleet: &Fleet, machine: usize| {
        let logs = all.clone().filter_map(|it| fleet.raft(it));
        let newest = logs.max_by_key(|raft| raft.log().last()).expect("the founder has a log");
        fleet.raft(machine).is_some_and(Raft::is_member)
            && !fleet.retired.contains(&machine)
            && newest.configuration().get(fleet.hosts[machine].id()).is_some()
    };
    let members: Vec<_> = all.clone().filter(|it| is_member(fleet, *it)).collect();
    let mut left: BTreeSet<_> = all.clone().filter(|it| !lost.contains(it)).collect();
    if !members.iter().any(|member| left.contains(member)) {
        left.insert(fleet.dice.pick(&members));
    }
    let logs = || members.iter().filter(|it| left.contains(it)).filter_map(|it| fleet.raft(*it));
    writes.retain(|write| logs().any(|raft| has(raft, write)));
    for machine in all {
        fleet.hosts[machine].end();
    }
    for machine in &left {
        if fleet.dice.chance(0.6) {
            fleet.start(*machine);
        }
    }
    let beats = fleet.dice.pick(&[0, 15]);
    fleet.run(beats);
    println!("left: {left:?}; running: {:?}", fleet.running());
    left
}

/// Whether the write is in a node's log, or in the snapshot before it.
fn has(raft: &Raft, Write { entry, .. }: &Write) -> bool {
    entry.index <= raft.log().base().index || raft.log().id_at(entry.index) == Some(*entry)
}
