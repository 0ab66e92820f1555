//! What a repair in broadcast mode costs, in bytes, and what a restart does to later writes.

use std::ops::Range;
use std::time::Duration;

use common::config::Seating;
use common::node::HostFacts;
use distdb_protocol::key::Key;
use distdb_protocol::modes::Mode;
use distdb_protocol::ops::admin::ModeSet;
use distdb_protocol::ops::keys::Selection;
use distdb_protocol::ops::request::Request;
use distdb_protocol::value::Value;
use tests::host::HeartbeatTiming;

use super::{BEAT, Fleet, ThinLink};

/// What one missed small write may cost a pair of members, in both directions.
const PAIR_BYTES_MAX: usize = 64_000;

/// 2 Mbit/s.
const THIN_BYTES_PER_BEAT: usize = 25_000;

/// Moves the wall clock of a host from 2023, which a node takes for wrong, to 2027.
const RIGHT_WALL_AHEAD: Duration = Duration::from_secs(4 * 365 * 86_400);

#[test]
fn one_missed_write_costs_little_in_a_cache_of_1_mb() {
    assert_cost_of_one_missed_write(3, 1_000);
}

#[test]
fn one_missed_write_costs_little_in_a_cache_of_100_mb() {
    assert_cost_of_one_missed_write(2, 100_000);
}

/// No member counts a missed write here, so only the rounds of comparison find each difference.
#[test]
fn writes_across_a_missing_link_cost_little_each() {
    let mut fleet = cluster(3);
    fill(&mut fleet, 0, 0..2_000, 1_000);
    fleet.cut_link(0, 2, false);
    fleet.run(20);
    for number in 0..10 {
        fleet.bytes_sent = Some([].into());
        put(&mut fleet, 0, number, "x");
        run_until(&mut fleet, 100, are_copies_equal);
        fleet.run(10);
        assert_little_traffic(&fleet);
    }
}

/// Raft's messages and the renewals of leases wait in the same uplink as the chunks.
#[test]
fn a_site_from_which_19_members_repair_keeps_its_uplink_free() {
    const SITE: usize = 19;
    let mut fleet = cluster(SITE + 1);
    fleet.isolate(SITE);
    fill(&mut fleet, SITE, 0..1_000, 1_000);
    fleet.isolated.clear();
    fleet.thin_link = Some(ThinLink::shared_uplink(SITE, THIN_BYTES_PER_BEAT));
    fleet.bytes_sent = Some([].into());
    for _ in 0..200 {
        fleet.run(1);
        let queued = fleet.thin_link.as_ref().expect("it was set").queued_bytes();
        assert!(queued <= 3 * THIN_BYTES_PER_BEAT, "{queued} bytes wait in the uplink");
    }
    for member in 0..SITE {
        assert!(fleet.node(member).store().keys() >= 50, "n{member} has had too few turns");
    }
    fleet.thin_link.as_mut().expect("it was set").bytes_per_beat = usize::MAX;
    run_until(&mut fleet, 300, are_copies_equal);
    for member in 0..SITE {
        let bytes = bytes_between(&fleet, member, SITE);
        assert!(bytes < 1_400_000, "n{member} has needed {bytes} bytes to fetch 1 MB");
    }
    run_until(&mut fleet, 100, are_all_healthy);
}

#[test]
fn a_site_with_an_outdated_copy_does_not_send_that_copy_to_every_member() {
    const SITE: usize = 7;
    let mut fleet = cluster(SITE + 1);
    fill(&mut fleet, 0, 0..1_000, 1_000);
    fleet.isolate(SITE);
    fill(&mut fleet, 0, 0..1_000, 1_001);
    put(&mut fleet, SITE, 1_000, "x");
    fleet.isolated.clear();
    fleet.thin_link = Some(ThinLink::both_ways(SITE, THIN_BYTES_PER_BEAT));
    fleet.bytes_sent = Some([].into());
    run_until(&mut fleet, 300, |fleet| are_copies_equal(fleet) && are_all_healthy(fleet));
    let bytes: usize = (0..SITE).map(|member| bytes_between(&fleet, member, SITE)).sum();
    assert!(bytes < 3_000_000, "{bytes} bytes have crossed the site's link");
}

/// Each value takes longer than a silent requester keeps its turn.
#[test]
fn large_values_cross_a_thin_uplink_once_and_one_at_a_time() {
    const SITE: usize = 3;
    let mut fleet = cluster(SITE + 1);
    fleet.isolate(SITE);
    fill(&mut fleet, SITE, 0..2, 1_000_000);
    fleet.isolated.clear();
    fleet.thin_link = Some(ThinLink::shared_uplink(SITE, THIN_BYTES_PER_BEAT));
    // The link needs 240 heartbeats for six values.
    run_until(&mut fleet, 270, |fleet| {
        let queued = fleet.thin_link.as_ref().expect("it was set").queued_bytes();
        assert!(queued < 1_100_000, "{queued} bytes wait in the uplink");
        are_copies_equal(fleet)
    });
}

#[test]
fn a_member_that_stalls_does_not_hold_up_the_repairs_of_others() {
    let mut fleet = cluster(3);
    fleet.isolate(0);
    fill(&mut fleet, 0, 0..1_000, 1_000);
    fleet.isolated.clear();
    fleet.cut_link(1, 2, false);
    fleet.thin_link = Some(ThinLink::to(1, 1));
    run_until(&mut fleet, 60, |fleet| fleet.node(2).store().keys() == 1_000);
    assert!(fleet.is_linked(0, 1));
    assert_eq!(fleet.node(1).store().keys(), 0);
    fleet.thin_link.as_mut().expect("it was set").bytes_per_beat = usize::MAX;
    run_until(&mut fleet, 60, are_copies_equal);
}

#[test]
fn a_cluster_without_broadcast_keys_repairs_nothing() {
    let mut fleet = cluster(3);
    fleet.isolate(2);
    fleet.run(20);
    fleet.isolated.clear();
    fleet.run(50);
    assert_eq!(fleet.repair_messages, 0);
}

#[test]
fn writes_after_an_offline_restart_replace_those_before_it() {
    let mut fleet = restarted_offline();
    fleet.hosts[2].set_wall(RIGHT_WALL_AHEAD);
    fleet.ask(2, Request::delete(Selection::Key(key(8))));
    put(&mut fleet, 2, 9, "new");
    reconnect(&mut fleet);
    assert_eq!(value_at(&fleet, 0, 8), None);
    assert_eq!(value_at(&fleet, 0, 9), Some(&b"new"[..]));
}

#[test]
fn a_wrong_wall_clock_is_ignored_until_it_is_set() {
    let mut fleet = restarted_offline();
    fleet.hosts[2].set_wall(RIGHT_WALL_AHEAD * 19);
    put(&mut fleet, 2, 0, "in 2099");
    assert_eq!(revision_at(&fleet, 2, 0), 1);
    fleet.hosts[2].set_wall(RIGHT_WALL_AHEAD);
    put(&mut fleet, 2, 9, "new");
    assert_eq!(revision_at(&fleet, 2, 9).to_string().len(), 14);
    reconnect(&mut fleet);
    assert_eq!(value_at(&fleet, 0, 9), Some(&b"new"[..]));
}

#[test]
fn a_restart_beside_all_members_keeps_the_revisions_small() {
    let mut fleet = cluster(3);
    fleet.hosts[2].set_wall(RIGHT_WALL_AHEAD);
    fill(&mut fleet, 2, 0..10, 3);
    fleet.stop(2);
    fleet.start(2);
    run_until(&mut fleet, 100, are_all_healthy);
    fleet.ask(2, Request::delete(Selection::Key(key(10))));
    put(&mut fleet, 2, 9, "new");
    assert_eq!(revision_at(&fleet, 2, 9), 11);
}

#[test]
fn a_missing_key_gets_no_tombstone_once_the_copies_have_been_equal() {
    let mut fleet = restarted_offline();
    reconnect(&mut fleet);
    fleet.ask(2, Request::delete(Selection::Key(key(10))));
    assert_eq!(fleet.node(2).store().tombstones(), 0);
}

fn assert_cost_of_one_missed_write(members: usize, keys: usize) {
    let mut fleet = cluster(members);
    fill(&mut fleet, 0, 0..keys, 1_000);
    fleet.isolate(1);
    fleet.settle();
    put(&mut fleet, 0, keys / 2, "x");
    assert!(!are_copies_equal(&fleet));
    fleet.bytes_sent = Some([].into());
    reconnect(&mut fleet);
    assert!(fleet.repair_messages > 0);
    assert_little_traffic(&fleet);
}

fn assert_little_traffic(fleet: &Fleet) {
    for one in fleet.running() {
        for other in 0..one {
            let bytes = bytes_between(fleet, one, other);
            assert!(bytes <= PAIR_BYTES_MAX, "n{one} and n{other} have exchanged {bytes} bytes");
        }
    }
}

fn bytes_between(fleet: &Fleet, one: usize, other: usize) -> usize {
    let sent = fleet.bytes_sent.as_ref().expect("the test counts bytes");
    [(one, other), (other, one)].iter().filter_map(|route| sent.get(route)).sum()
}

/// A cluster with the daemon's default timeouts, in which `cache/` is in broadcast mode.
fn cluster(members: usize) -> Fleet {
    let seating = Seating { seats: 3, seat_after: Duration::MAX };
    let pace = HeartbeatTiming { heartbeat_interval: BEAT, election_timeout: BEAT * 10 };
    let mut fleet = Fleet::at_pace(1, seating, 1_000, 0, pace);
    for _ in 1..members {
        let machine = fleet.add_machine();
        assert!(fleet.invite(machine, machine == members - 1));
        fleet.run(10);
    }
    fleet.ask(0, Request::ModeSet(ModeSet::new("cache/".to_owned(), Mode::Broadcast.into())));
    fleet.run(30);
    fleet
}

/// Three members, of which the last has written ten keys, and has then restarted without links.
fn restarted_offline() -> Fleet {
    let mut fleet = cluster(3);
    fill(&mut fleet, 2, 0..10, 3);
    fleet.isolate(2);
    fleet.stop(2);
    fleet.start(2);
    fleet.run(110);
    fleet
}

fn reconnect(fleet: &mut Fleet) {
    fleet.isolated.clear();
    run_until(fleet, 100, |fleet| are_copies_equal(fleet) && are_all_healthy(fleet));
    fleet.run(10);
}

fn run_until(fleet: &mut Fleet, beats_max: usize, is_done: impl Fn(&Fleet) -> bool) {
    for _ in 0..beats_max {
        fleet.run(1);
        if is_done(fleet) {
            return;
        }
    }
    panic!("the condition is still false after {beats_max} heartbeats");
}

fn are_copies_equal(fleet: &Fleet) -> bool {
    let hash_at = |machine| fleet.node(machine).store().hash();
    fleet.running().into_iter().all(|machine| hash_at(machine) == hash_at(0))
}

fn are_all_healthy(fleet: &Fleet) -> bool {
    let is_healthy = |machine| fleet.node(machine).health_with(fleet.now, &HostFacts::default()).ok;
    fleet.running().into_iter().all(is_healthy)
}

fn fill(fleet: &mut Fleet, writer: usize, numbers: Range<usize>, value_bytes: usize) {
    let text = "v".repeat(value_bytes);
    for number in numbers {
        put(fleet, writer, number, &text);
    }
}

fn put(fleet: &mut Fleet, writer: usize, number: usize, text: &str) {
    let value = Value::try_from(text.as_bytes().to_vec()).expect("it is short enough");
    fleet.ask(writer, Request::put(key(number), value));
    assert!(fleet.reply.is_some(), "n{writer} refuses a write");
    fleet.settle();
}

fn value_at(fleet: &Fleet, machine: usize, number: usize) -> Option<&[u8]> {
    fleet.node(machine).store().live(&key(number)).map(|(_, value)| value.as_bytes())
}

fn revision_at(fleet: &Fleet, machine: usize, number: usize) -> u64 {
    fleet.node(machine).store().entry(&key(number)).expect("it was written").version.clock
}

fn key(number: usize) -> Key {
    Key::try_from(format!("cache/{number}").as_str()).expect("a key")
}
