//! Liveness of simulated clusters with a steady writer, on thin links and with stalled disks:
//!
//! - A member that receives faster than the cluster writes catches up.
//! - No lease ends because the cluster itself was slow, and that of a dead holder ends on time.
//!
//! `TEST_SEEDS=200 cargo test -p tests --test all under_load::` plays more seeds.

#![expect(clippy::print_stdout, reason = "a test that fails shows its seed")]

use std::time::Duration;

use common::config::Seating;
use common::consensus::Raft;
use distdb_protocol::identity::LeaseId;
use distdb_protocol::key::Key;
use distdb_protocol::ops::locks::{LeaseGrant, NamedLease};
use distdb_protocol::ops::request::Request;
use distdb_protocol::time::millis;
use distdb_protocol::value::Value;

use crate::in_memory::{Fleet, ThinLink};

const SEEDS: u64 = 10;
const SECOND: Duration = Duration::from_secs(1);
const BEATS_PER_SECOND: usize = 10;

/// With its history, the state takes about 250 KB, and so 50 heartbeats on the thin link.
const KEYS: usize = 50;
const PUTS_PER_BEAT: usize = 4;
const LINK_BYTES_PER_BEAT: usize = 5_000;
const SNAPSHOT_EVERY: u64 = 100;
const LOG_KEPT_BYTES: usize = 5_000;

/// Four times what a member needs with writes at 80 % of its rate.
const CATCH_UP_BEATS_MAX: usize = 1_500;

/// A logged and an unlogged lease.
const LEASES: [LeaseId; 2] = [LeaseId(1_000_001), LeaseId(1_000_002)];

/// Three voters, of which machine 0 leads.
struct LoadedFleet {
    fleet: Fleet,
    value_bytes: usize,
    puts: usize,
}

#[test]
fn a_voter_that_returns_catches_up_with_steady_writes() {
    for mut run in tests::seeds(SEEDS).map(LoadedFleet::new) {
        run.fleet.stop(2);
        run.fill();
        run.fleet.thin_link = Some(ThinLink::to(2, LINK_BYTES_PER_BEAT));
        run.fleet.start(2);
        run.catch_up(2, 1);
    }
}

#[test]
fn a_joiner_catches_up_with_steady_writes() {
    for mut run in tests::seeds(SEEDS).map(LoadedFleet::new) {
        run.fill();
        let machine = run.fleet.add_machine();
        run.fleet.thin_link = Some(ThinLink::to(machine, LINK_BYTES_PER_BEAT));
        assert!(run.fleet.invite(machine, true));
        run.catch_up(machine, 1);
    }
}

#[test]
fn an_observer_that_a_follower_feeds_too_slowly_for_a_while_needs_no_snapshot() {
    for mut run in tests::seeds(SEEDS).map(LoadedFleet::new) {
        let machine = run.join(true);
        run.fill();
        let feeds = |it: &usize| Some(run.fleet.hosts[*it].id()) == run.raft(machine).feeder();
        let feeder = (1..3).find(feeds).expect("a follower feeds it");
        run.fleet.thin_link = Some(ThinLink::to(machine, LINK_BYTES_PER_BEAT / 10));
        run.write_for(4);
        let kept = run.kept_entries(feeder);
        assert!(kept > 10, "the feeder keeps only {kept} entries for its observer");
        if let Some(it) = &mut run.fleet.thin_link {
            it.bytes_per_beat = LINK_BYTES_PER_BEAT;
        }
        run.catch_up(machine, 0);
    }
}

#[test]
fn an_old_snapshot_is_replaced_before_it_is_sent() {
    for mut run in tests::seeds(SEEDS).map(LoadedFleet::new) {
        run.fleet.stop(2);
        run.fill();
        // That is a fifth of the state, and too little for the next snapshot.
        while run.last_index() < run.raft(0).snapshot_index() + SNAPSHOT_EVERY * 3 / 5 {
            run.beat();
        }
        let last = run.last_index();
        run.fleet.snapshots_sent = 0;
        run.fleet.start(2);
        run.fleet.run(3 * BEATS_PER_SECOND);
        assert_eq!(run.fleet.snapshots_sent, 1);
        assert!(run.raft(2).snapshot_index() >= last, "it got the old snapshot");
    }
}

#[test]
fn the_log_is_kept_for_no_absent_member_and_not_without_a_limit() {
    for is_absent in [true, false] {
        let mut run = LoadedFleet::new(1);
        run.fleet.stop(2);
        run.fill();
        run.fleet.thin_link = Some(ThinLink::to(2, 1));
        run.fleet.start(2);
        run.write_for(4);
        assert!(run.kept_entries(0) > SNAPSHOT_EVERY / 2, "it is kept while a snapshot is sent");
        if is_absent {
            run.fleet.stop(2);
        }
        run.write_for(if is_absent { 1 } else { 10 });
        assert!(run.kept_entries(0) < 10, "{} entries are kept", run.kept_entries(0));
    }
}

/// No renewal arrives, as when gateways and agents avoid the members whose disks hang.
#[test]
fn no_lease_ends_while_all_disks_stall() {
    for mut run in tests::seeds(SEEDS).map(LoadedFleet::new) {
        run.value_bytes = 1;
        run.grant(SECOND * 6);
        run.write_for(1);
        let seconds = run.fleet.dice.pick(&[7, 15, 40]);
        run.stall(seconds);
        if run.fleet.dice.chance(0.5) {
            run.fleet.stop(0);
        }
        run.fleet.run(2 * BEATS_PER_SECOND);
        assert_eq!(run.leases(), [true; 2], "a lease has ended in the stall");
        run.fleet.run(5 * BEATS_PER_SECOND);
        assert_eq!(run.leases(), [false; 2], "a lease has outlasted its holder");
    }
}

#[test]
fn a_full_backlog_holds_back_no_renewal() {
    let mut run = LoadedFleet::new(1);
    run.grant(SECOND * 12);
    run.fleet.sync_time = SECOND * 15;
    run.value_bytes = 1_000_000;
    let before = run.last_index();
    for _ in 0..20 {
        run.put();
    }
    let full = run.last_index();
    assert!(full < before + 20, "the last puts are held back");
    run.renew(LEASES[0]);
    assert_eq!(run.last_index(), full + 1, "the renewal passes them, on the same connection");
    run.fleet.ask(1, Request::LeaseKeepAlive(NamedLease::new(LEASES[0])));
    run.fleet.settle();
    assert_eq!(run.last_index(), full + 2, "so does one that a follower forwards");
}

/// Each renewal takes longer than the TTL, and the holder sends the next one only then.
#[test]
fn with_slow_disks_only_the_leases_of_dead_holders_end() {
    for mut run in tests::seeds(SEEDS).map(LoadedFleet::new) {
        run.value_bytes = 1;
        run.grant(SECOND);
        run.fleet.sync_time = Duration::from_millis(run.fleet.dice.pick(&[700, 1_200, 1_800]));
        for _ in 0..5 {
            for lease in LEASES {
                run.renew(lease);
            }
            let renewed = run.last_index();
            while run.raft(0).applied_index() < renewed {
                run.beat();
            }
        }
        assert_eq!(run.leases(), [true; 2], "a lease has ended while its renewal waited");
        let end = run.fleet.now + SECOND * 3 / 2 + run.fleet.sync_time * 2;
        while run.fleet.now < end {
            run.beat();
        }
        assert_eq!(run.leases(), [false; 2], "a lease has outlasted its holder");
    }
}

impl LoadedFleet {
    fn new(seed: u64) -> Self {
        println!("seed {seed}");
        let seating = Seating { seats: 3, seat_after: Duration::MAX };
        let mut fleet = Fleet::keeping_log(seed, seating, SNAPSHOT_EVERY, LOG_KEPT_BYTES);
        // With the rest of an entry, that is 70 to 80 % of the thin link.
        let value_bytes = 800 + fleet.dice.below(120);
        let mut run = Self { fleet, value_bytes, puts: 0 };
        run.join(false);
        run.join(false);
        assert_eq!(run.raft(0).configuration().voters().count(), 3);
        run
    }

    fn join(&mut self, is_observer: bool) -> usize {
        let machine = self.fleet.add_machine();
        assert!(self.fleet.invite(machine, is_observer));
        self.fleet.run(3 * BEATS_PER_SECOND);
        machine
    }

    fn raft(&self, machine: usize) -> &Raft {
        self.fleet.raft(machine).expect("it has joined")
    }

    fn last_index(&self) -> u64 {
        self.raft(0).log().last().index.0
    }

    /// The entries in a member's memory that its snapshot covers.
    fn kept_entries(&self, machine: usize) -> u64 {
        let raft = self.raft(machine);
        raft.snapshot_index().saturating_sub(raft.log().base().index.0)
    }

    fn put(&mut self) {
        self.puts += 1;
        let key = Key::try_from(format!("k{}", self.puts % KEYS).as_str()).expect("a key");
        let value = Value::try_from(vec![b'v'; self.value_bytes]).expect("it is short enough");
        self.fleet.ask(0, Request::put(key, value));
    }

    fn beat(&mut self) {
        for _ in 0..PUTS_PER_BEAT {
            self.put();
        }
        self.fleet.run(1);
    }

    fn write_for(&mut self, seconds: usize) {
        for _ in 0..seconds * BEATS_PER_SECOND {
            self.beat();
        }
    }

    /// Fills the history, and ends anywhere between two snapshots.
    fn fill(&mut self) {
        self.write_for(6);
        for _ in 0..self.fleet.dice.below(25) {
            self.beat();
        }
        self.fleet.snapshots_sent = 0;
    }

    fn catch_up(&mut self, machine: usize, snapshots: usize) {
        for _ in 0..CATCH_UP_BEATS_MAX {
            self.beat();
            assert!(self.fleet.snapshots_sent <= snapshots, "it needs one snapshot after another");
            let applied = self.fleet.raft(machine).map_or(0, Raft::applied_index);
            if applied + 3 * PUTS_PER_BEAT as u64 >= self.last_index() {
                return assert_eq!(self.fleet.snapshots_sent, snapshots);
            }
        }
        panic!("it does not catch up");
    }

    /// One sync of each disk takes so long, while the writer goes on.
    fn stall(&mut self, seconds: usize) {
        self.fleet.sync_time = Duration::from_secs(seconds as u64);
        self.beat();
        self.fleet.sync_time = Duration::ZERO;
        self.write_for(seconds);
    }

    fn grant(&mut self, ttl: Duration) {
        let [logged, unlogged] =
            LEASES.map(|it| LeaseGrant { lease: Some(it), ttl_ms: millis(ttl) });
        self.fleet.ask(0, Request::LeaseGrant(logged));
        self.fleet.ask(0, Request::LeaseGrantUnlogged(unlogged));
        self.fleet.settle();
    }

    fn renew(&mut self, lease: LeaseId) {
        self.fleet.ask(0, Request::LeaseKeepAlive(NamedLease::new(lease)));
    }

    /// Which of the leases exist.
    fn leases(&self) -> [bool; 2] {
        let leader = self.fleet.node(self.fleet.leader().expect("one was elected"));
        let state = leader.raft_mode().expect("it has a log").state();
        LEASES.map(|lease| state.leases.get(lease).is_some())
    }
}
