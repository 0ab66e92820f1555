//! Simulates machines that lose their disks and return with the cluster secret, during partitions
//! and restarts.

use std::time::Duration;

use bytes::Bytes;
use common::cluster::forming::Step;
use common::config::Seating;
use common::consensus::Raft;
use common::node::{HostFacts, Input};
use distdb_protocol::invitation::Verifier;
use distdb_protocol::key::Key;
use distdb_protocol::ops::locks::LeaseGrant;
use distdb_protocol::ops::reply::Reply;
use distdb_protocol::ops::request::Request;
use distdb_protocol::value::Value;

use crate::in_memory::Fleet;

const SECRET: Verifier = Verifier([7; 32]);

/// A simulated node's `--replace-after`, in heartbeats.
const ABSENCE: usize = 12;

/// A holder from a wiped cluster would otherwise renew or revoke a lease of the new one.
#[test]
fn a_cluster_that_is_created_again_has_other_lease_ids() {
    let grant = |fleet: &mut Fleet| {
        fleet.ask(0, Request::LeaseGrant(LeaseGrant::new(60_000)));
        fleet.run(1);
        let Some(Reply::Lease(granted)) = &fleet.reply else { panic!("{:?}", fleet.failure) };
        granted.lease.0
    };
    // Each entry is followed by a snapshot.
    let mut fleets = [1, 2].map(|seed| Fleet::new(seed, Seating::ALL, 1));
    let [old, new] = fleets.each_mut().map(grant);
    assert!(old.abs_diff(new) > 1 << 32 && old.max(new) < 100_000_000_000_000, "{old}, {new}");
    fleets[1].restart_founder();
    assert!((new + 1..new + 10).contains(&grant(&mut fleets[1])));
    assert_eq!(fleets[1].node(0).status(fleets[1].now).revision, 1);
}

/// Spec: ReplacementKeepsWrites.
#[test]
fn replacing_reinstalled_machines_loses_no_acknowledged_write() {
    for seed in tests::seeds(12) {
        let count = if seed % 3 == 0 { 3 } else { 5 };
        let mut fleet = formed(seed, count);
        let mut written = Vec::new();
        for _ in 0..4 {
            reinstall_one(&mut fleet, &mut written);
            fleet.island.clear();
            fleet.run(4 * ABSENCE);
            for machine in 0..count {
                let node = fleet.hosts[machine].node().and_then(|it| it.raft_mode());
                let node =
                    node.unwrap_or_else(|| panic!("seed {seed}: n{machine} is not a member"));
                let lost = written.iter().find(|key| node.state().store.get(key).is_none());
                assert_eq!(lost, None, "seed {seed}: n{machine} lacks an acknowledged write");
                assert_eq!(node.raft().configuration().voters().count(), count, "seed {seed}");
                assert!(node.state().invitations.iter().all(|it| it.used_by.len() <= 1));
            }
        }
        assert!(written.len() > 20, "seed {seed}: only {} writes", written.len());
    }
}

#[test]
fn a_namesake_is_replaced_only_after_its_absence() {
    let mut fleet = formed(1, 3);
    let old = fleet.hosts[2].id();
    let has_old = |fleet: &Fleet| fleet.raft(0).is_some_and(|raft| raft.has_taken_in(old));
    fleet.stop(2);
    fleet.install(2, SECRET);
    fleet.run(ABSENCE - 1);
    assert!(has_old(&fleet));
    fleet.run(4);
    assert!(!has_old(&fleet));
}

#[test]
fn health_fails_while_a_vote_is_reserved_for_a_successor() {
    let mut fleet = formed(1, 3);
    fleet.stop(2);
    fleet.run(ABSENCE + 1);
    fleet.install(2, SECRET);
    let has_two = |fleet: &Fleet| fleet.raft(0).is_some_and(|it| it.configuration().len() == 2);
    assert!((0..4 * ABSENCE).any(|_| {
        fleet.run(1);
        has_two(&fleet)
    }));
    fleet.stop(2);
    fleet.run(4);
    for machine in 0..2 {
        let health = fleet.node(machine).health_with(fleet.now, &HostFacts::default());
        assert!(!health.ok && health.reason.contains("reserved for n2"), "{}", health.reason);
    }
}

fn formed(seed: u64, count: usize) -> Fleet {
    let seating = Seating { seats: count, seat_after: Duration::from_secs(600) };
    let mut fleet = Fleet::new(seed, seating, if seed.is_multiple_of(2) { 8 } else { 1_000 });
    fleet.step(0, Input::Forming(Step::Offer(SECRET)));
    for _ in 1..count {
        let machine = fleet.add_machine();
        fleet.install(machine, SECRET);
    }
    fleet.run(2 * ABSENCE);
    fleet
}

/// The lost disk may be one of the bare majority that has a write. The successor may reach only a
/// leader that has just lost its majority.
fn reinstall_one(fleet: &mut Fleet, written: &mut Vec<Key>) {
    let [lost, lagging, restarted] = [(); 3].map(|()| fleet.dice.below(fleet.hosts.len()));
    fleet.split([lagging].into());
    write_for(fleet, 2, written);
    fleet.stop(lost);
    fleet.island.clear();
    let beats = fleet.dice.pick(&[0, ABSENCE, ABSENCE + 3]);
    write_for(fleet, beats, written);
    fleet.install(lost, SECRET);
    let beats = fleet.dice.pick(&[0, 0, 1, 2]);
    write_for(fleet, beats, written);
    if fleet.dice.chance(0.6) {
        fleet.split(fleet.leader().into_iter().chain([lost]).collect());
    } else {
        fleet.stop(restarted);
        fleet.start(restarted);
    }
    write_for(fleet, ABSENCE, written);
}

/// Writes once in each heartbeat at every node that believes to lead.
fn write_for(fleet: &mut Fleet, beats: usize, written: &mut Vec<Key>) {
    for _ in 0..beats {
        for machine in fleet.running() {
            if fleet.raft(machine).is_some_and(Raft::leads) {
                let key = Key::try_from(fleet.dice.draw().to_string().as_str()).expect("a key");
                let value = Value::try_from(Bytes::new()).expect("a value");
                fleet.ask(machine, Request::put(key.clone(), value));
                fleet.settle();
                written.extend(fleet.reply.is_some().then_some(key));
            }
        }
        fleet.run(1);
    }
}
