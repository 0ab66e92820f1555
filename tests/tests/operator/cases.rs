//! Single situations that random runs reach too seldom.

use std::collections::BTreeSet;

use common::config::Seating;
use distdb_protocol::ops::placement::LeaderZone;
use distdb_protocol::ops::request::Request;
use tests::host::HeartbeatTiming;

use super::faults::FaultKind;
use super::{AFTER_STOP, NEVER, OperatedFleet, RECOVERY_MAX, REPLACEMENT_MAX, beats, profile};
use crate::in_memory::{Fleet, StopKind};

fn healthy(seats: usize, seat_after: usize, zones: &[&str]) -> OperatedFleet {
    let profiles = zones.iter().map(|zone| profile(Some(zone), false));
    let mut run = OperatedFleet::new(1, seats, seat_after, profiles.collect());
    run.await_rest();
    assert_eq!(run.fleet.leader(), Some(0));
    run
}

/// The zones favour the dead voter, which is alone in its zone.
#[test]
fn a_stopping_leader_demotes_a_dead_voter_before_a_flapping_stand_in() {
    let mut run = healthy(3, NEVER, &["a", "b", "c", "b"]);
    let spare = run.spares()[0];
    for _ in 0..3 {
        run.fleet.stop(spare);
        run.fleet.run(2);
        run.fleet.start(spare);
        run.fleet.run(4);
    }
    run.failed_at.insert(spare, run.beat);
    run.fleet.run(12);
    run.fleet.stop(2);
    run.fleet.run(2);
    let began = run.beat;
    run.switch_off(&BTreeSet::from([0]), StopKind::Clean);
    let waited = run.beat - began;
    assert!(waited < 10, "the vote has moved back and forth for {waited} heartbeats");
    assert!(run.takes_write(), "writes have stopped");
}

/// The leader has both of its links, so it knows of the fault only from reports.
#[test]
fn a_voter_whose_link_to_another_follower_flaps_loses_its_vote() {
    let mut run = healthy(3, NEVER, &["a"; 4]);
    let voters = run.voters();
    run.inject(voters[1], FaultKind::Cut { other: voters[2], is_silent: false }, true);
    run.pass_flapping(80);
    assert_ne!(run.voters(), voters);
}

#[test]
fn no_vote_moves_to_a_zone_whose_member_lacks_a_link_to_a_voter() {
    let mut run = healthy(3, NEVER, &["a", "a", "b"]);
    run.fleet.cut_link(2, 3, false);
    run.join(profile(Some("c"), false));
    run.pass(60);
    assert_eq!(run.voters(), [0, 1, 2]);
    run.fleet.repair_link(2, 3);
    run.await_rest();
}

#[test]
fn a_slow_observer_gets_a_vote_only_if_no_other_can() {
    for (zones, successor) in
        [(["a", "b", "c", "c", "a"].as_slice(), 4), (&["a", "b", "c", "c"], 3)]
    {
        let mut run = healthy(3, 8, &zones[..3]);
        for zone in &zones[3..] {
            run.join(profile(Some(zone), false));
        }
        run.await_rest();
        run.is_loaded = true;
        run.inject(3, FaultKind::SlowDisk(12), false);
        run.pass(30);
        run.inject(2, FaultKind::Crash, false);
        run.pass(120);
        assert_eq!(run.voters(), [0, 1, successor]);
    }
}

/// A stop has a fixed time, so no part of it may wait for a timeout.
#[test]
fn all_voters_stop_at_once_however_long_the_election_timeout() {
    for seed in tests::seeds(500) {
        println!("seed {seed}");
        let seats = if seed % 4 == 0 { 1 } else { 3 };
        let pace = HeartbeatTiming { heartbeat_interval: beats(5), election_timeout: beats(50) };
        let seating = Seating { seats, seat_after: beats(NEVER) };
        let fleet = Fleet::at_pace(seed, seating, 1_000, 0, pace);
        let mut run = OperatedFleet::install(fleet, seats, NEVER, vec![profile(None, false); 5]);
        run.await_health();
        run.fleet.sync_time = beats(run.fleet.dice.pick(&[0, 1]));
        let mut voters = run.voters();
        voters.sort_by_cached_key(|_| run.fleet.dice.draw());
        for voter in voters {
            println!("n{voter} gets its signal");
            run.fleet.stop_as(voter, StopKind::Clean);
            let messages = run.fleet.dice.pick(&[0, 1, 3, 6, 10, 15, 20, 30]);
            run.fleet.deliver(messages);
            let pause = run.fleet.dice.pick(&[0, 0, 1]);
            run.pass(pause);
        }
        run.await_exits();
        assert!(run.takes_write(), "the observers are left without a leader");
    }
}

/// The only voter would otherwise need a member that has gone.
#[test]
fn a_successor_that_is_told_to_stop_at_its_promotion_gives_the_vote_back() {
    let mut run = healthy(1, NEVER, &["a"; 3]);
    run.fleet.ambush = Some(StopKind::Clean);
    run.switch_off(&BTreeSet::from([0]), StopKind::Clean);
    assert_eq!(run.fleet.running().len(), 1);
    assert!(run.takes_write(), "writes have stopped");
}

/// The disk is idle, so only the trial shows that it hangs.
#[test]
fn a_stop_does_not_wait_for_a_hung_observer_that_the_zones_prefer() {
    let mut run = healthy(3, NEVER, &["a", "b", "c"]);
    run.join(profile(Some("c"), false));
    run.join(profile(Some("a"), false));
    run.await_rest();
    run.inject(2, FaultKind::Crash, false);
    run.pass(2);
    run.inject(3, FaultKind::HungDisk, false);
    let began = run.beat;
    run.switch_off(&BTreeSet::from([1]), StopKind::Clean);
    let waited = run.beat - began;
    assert!(waited < 8, "the stop has waited for {waited} heartbeats");
    assert!(run.takes_write(), "writes have stopped");
}

/// The observer has stored a recent entry, so only the demotion shows that its disk hangs.
#[test]
fn an_observer_whose_disk_hangs_just_after_its_trial_does_not_get_the_seat() {
    let mut run = healthy(3, NEVER, &["a", "b", "c"]);
    run.join(profile(Some("c"), false));
    run.join(profile(Some("a"), false));
    run.await_rest();
    run.inject(2, FaultKind::Crash, false);
    run.write();
    run.pass(2);
    run.inject(3, FaultKind::HungDisk, false);
    run.switch_off(&BTreeSet::from([1]), StopKind::Clean);
    assert!(run.takes_write(), "writes have stopped");
}

/// The leader learns what an observer has stored only by polling it at a heartbeat. If it waited
/// for the next regular heartbeat, the sound observer would seem as slow as the one that hangs.
#[test]
fn a_stop_finds_the_sound_observer_however_long_the_heartbeat_interval() {
    const HEARTBEAT: usize = 10;
    for phase in 0..HEARTBEAT {
        println!("phase {phase}");
        let pace =
            HeartbeatTiming { heartbeat_interval: beats(HEARTBEAT), election_timeout: beats(50) };
        let seating = Seating { seats: 3, seat_after: beats(NEVER) };
        let fleet = Fleet::at_pace(1, seating, 1_000, 0, pace);
        let profiles = ["a", "b", "c"].map(|zone| profile(Some(zone), false));
        let mut run = OperatedFleet::install(fleet, 3, NEVER, profiles.to_vec());
        run.await_health();
        run.join(profile(Some("c"), false));
        run.join(profile(Some("a"), false));
        run.await_health();
        run.pass(3 * HEARTBEAT + phase);
        assert_eq!(run.voters(), [0, 1, 2]);
        run.write();
        run.pass(2 * HEARTBEAT);
        run.inject(2, FaultKind::Crash, false);
        run.inject(3, FaultKind::HungDisk, false);
        run.switch_off(&BTreeSet::from([1]), StopKind::Clean);
        assert!(run.takes_write(), "writes have stopped");
    }
}

/// The other observer is no healthy choice, but unlike the successor it stores the demotion. After
/// the stop, the majority needs whichever of the two was promoted.
#[test]
fn a_stop_prefers_a_flawed_observer_that_stores_entries_to_a_successor_that_hangs() {
    let flaws = [FaultKind::Cut { other: 1, is_silent: false }, FaultKind::Crash];
    for flaw in flaws {
        println!("the other observer has had {flaw:?}");
        let mut run = healthy(3, NEVER, &["a", "b", "c"]);
        run.join(profile(Some("c"), false));
        run.join(profile(Some("a"), false));
        run.await_rest();
        run.inject(4, flaw, false);
        run.pass(4);
        if flaw == FaultKind::Crash {
            run.repair_machine(4);
            run.pass(4);
        }
        run.inject(2, FaultKind::Crash, false);
        run.write();
        run.pass(2);
        run.inject(3, FaultKind::HungDisk, false);
        run.switch_off(&BTreeSet::from([1]), StopKind::Clean);
        assert!(run.takes_write(), "writes have stopped");
    }
}

/// A slow disk does not explain a lost link.
#[test]
fn a_voter_that_flaps_loses_its_vote_although_all_disks_are_slow() {
    let mut run = healthy(3, NEVER, &["a"; 4]);
    run.is_loaded = true;
    for machine in run.machines() {
        run.fleet.slow_down_disk(machine, beats(11));
    }
    run.pass(40);
    let flapping = run.voters()[2];
    run.inject(flapping, FaultKind::Isolation, true);
    run.pass_flapping(240);
    assert!(!run.voters().contains(&flapping));
}

/// The only voter loses all of its links each time, but that is not its own fault.
#[test]
fn the_only_peer_gets_no_vote_while_it_flaps() {
    let mut run = healthy(1, NEVER, &["a", "b"]);
    for _ in 0..4 {
        run.inject(1, FaultKind::Isolation, false);
        run.pass(8);
        run.repair();
        run.pass(8);
    }
    let mut preference = LeaderZone::new();
    preference.zone = Some("b".to_owned());
    run.fleet.ask(0, Request::LeaderZone(preference));
    run.pass(30);
    assert_eq!(run.voters(), [0]);
    run.pass(RECOVERY_MAX);
    assert_eq!(run.voters(), [1]);
}

/// A leader does not report its missing links, so it must begin to when it steps down.
#[test]
fn health_fails_beside_a_former_leader_that_lacks_a_link_to_its_successor() {
    for seed in tests::seeds(20) {
        println!("seed {seed}");
        let mut run = OperatedFleet::new(seed, 3, NEVER, vec![profile(None, false); 3]);
        run.await_rest();
        run.fleet.cut_link(0, 1, false);
        run.inject(0, FaultKind::Isolation, false);
        run.pass(1);
        run.repair();
        for _ in 0..10 {
            run.pass(1);
            assert!(!run.health(2).ok, "the other two could elect no leader");
        }
    }
}

/// Its idle disk hangs unnoticed by the others, and so its links end.
#[test]
fn a_voter_whose_disk_hangs_blames_no_observer() {
    let mut run = healthy(3, 8, &["a"; 6]);
    run.inject(run.voters()[2], FaultKind::HungDisk, false);
    run.switch_off(&BTreeSet::from([run.voters()[1]]), StopKind::Clean);
    let stopped = run.machines().find(|it| run.fleet.hosts[*it].node().is_none());
    run.fleet.start(stopped.expect("one has stopped"));
    run.pass(120);
    run.check_blame();
    assert!(run.takes_write(), "writes have stopped");
}

/// A process does not close all its links at the same moment.
#[test]
fn a_stop_moves_no_vote_if_its_link_to_a_follower_ends_first() {
    let mut run = healthy(3, NEVER, &["a"; 4]);
    let voters = run.voters();
    run.fleet.retire(voters[2]);
    run.fleet.settle();
    run.fleet.cut_link(voters[1], voters[2], false);
    run.pass(4);
    assert_eq!(run.voters(), voters);
}

#[test]
fn a_successor_that_stops_during_the_demotion_still_gets_the_seat() {
    let mut run = healthy(3, NEVER, &["a"; 4]);
    let (voter, successor) = (run.voters()[2], run.spares()[0]);
    run.signal(voter);
    run.pass(AFTER_STOP - 2);
    assert!(run.stop_in_next_demotion(successor));
    run.await_exits();
    assert!(run.voters().contains(&successor), "the voters are {:?}", run.voters());
}

#[test]
fn a_voter_gets_its_seat_back_if_its_successor_dies_during_the_demotion() {
    let mut run = healthy(3, NEVER, &["a"; 4]);
    let voters = run.voters();
    let successor = run.spares()[0];
    run.fleet.sync_time = beats(2);
    run.signal(voters[2]);
    await_demotion(&mut run);
    run.fleet.stop(successor);
    run.pass(8);
    assert_eq!(run.voters(), voters);
}

/// The next leader does not know whom its predecessor has chosen.
#[test]
fn a_new_leader_fills_the_seat_that_its_predecessor_has_vacated() {
    let mut run = healthy(5, NEVER, &["a"; 6]);
    let successor = run.spares()[0];
    run.fleet.sync_time = beats(2);
    run.signal(run.voters()[4]);
    await_demotion(&mut run);
    run.signal(successor);
    run.await_exits();
    run.fleet.stop(0);
    run.pass(30);
    assert_eq!(run.voters().len(), 5);
}

/// One voter is off. The stops of the two others and of the observer cross each step of its
/// replacement, and each other.
#[test]
fn no_timing_of_a_shutdown_leaves_two_voters() {
    for seed in tests::seeds(200) {
        println!("seed {seed}");
        let mut run = OperatedFleet::new(seed, 3, NEVER, vec![profile(None, false); 4]);
        run.await_health();
        run.switch_off(&BTreeSet::from([run.voters()[2]]), StopKind::Clean);
        let mut order = run.fleet.running();
        order.sort_by_cached_key(|_| run.fleet.dice.draw());
        run.pass(usize::try_from(seed).expect("seeds are small") % AFTER_STOP);
        for machine in order {
            run.signal(machine);
            let messages = run.fleet.dice.below(12);
            run.fleet.deliver(messages);
        }
        run.await_exits();
        run.check_seats_and_writes(3);
    }
}

/// The leader confirms the stop while the third voter seems to work. The stopping voter is still
/// waiting for that voter's confirmation when it turns out to be dead.
#[test]
fn a_successor_that_stops_keeps_the_majority_if_a_voter_dies_beside_a_confirmed_stop() {
    for kind in [StopKind::Clean, StopKind::PowerOff] {
        let mut run = healthy(3, NEVER, &["a"; 4]);
        let voters = run.voters();
        let (stopping, dying) = (voters[1], voters[2]);
        run.fleet.cut_link(stopping, dying, true);
        run.signal(stopping);
        run.fleet.settle();
        assert!(run.fleet.stopping.contains_key(&stopping), "the stop has not waited");
        run.fleet.ambush = Some(kind);
        run.fleet.stop(dying);
        run.await_exits();
        assert_eq!(run.fleet.ambush, None, "no successor was promoted");
        run.fleet.start(stopping);
        assert!(run.takes_write(), "writes have stopped");
    }
}

#[test]
fn a_slow_observer_replaces_a_stopped_voter_only_after_seat_after() {
    let mut run = beside_slow_observer(60);
    run.signal(2);
    run.pass_without_vote_for(&[3], 55);
    run.pass(60);
    assert_eq!(run.voters(), [0, 1, 3]);
}

#[test]
fn a_slow_observer_replaces_a_stopped_voter_if_another_stop_would_end_the_majority() {
    let mut run = beside_slow_observer(NEVER);
    run.signal(2);
    run.pass_without_vote_for(&[3], AFTER_STOP * 3);
    run.switch_off(&BTreeSet::from([1]), StopKind::Clean);
    assert!(run.takes_write(), "writes have stopped");
}

/// The first three machines vote, and the fourth is known to have a slow disk.
fn beside_slow_observer(seat_after: usize) -> OperatedFleet {
    let mut run = healthy(3, seat_after, &["a"; 3]);
    run.join(profile(Some("a"), false));
    run.await_rest();
    run.is_loaded = true;
    run.inject(3, FaultKind::SlowDisk(12), false);
    run.pass(30);
    run
}

/// Returns while the demotion of a voter that has stopped is not committed yet.
fn await_demotion(run: &mut OperatedFleet) {
    let deadline = run.beat + AFTER_STOP + REPLACEMENT_MAX;
    while run.voters().len() == run.seats {
        assert!(run.beat < deadline, "no voter is demoted");
        run.pass(1);
    }
}
