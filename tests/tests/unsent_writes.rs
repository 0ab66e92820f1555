//! Simulates a site that writes causal keys faster than its link carries them, or while it is
//! offline. Its heartbeats wait behind its writes and state transfers.
//!
//! - While the site is connected, and is the only one with a write that is older than
//!   [`NOTICED_BEATS`], `health` fails on every member, and none removes the site.
//! - After the writes end, all members get them, and `health` succeeds again.
//! - In broadcast mode, `health` fails on the site while such a write is under way.
//! - The others relay no writes to the site only because its heartbeats are late.
//! - After both sides of a partition have written broadcast keys, their merges end.
//!
//! `TEST_SEEDS=200 cargo test -p tests --test all unsent_writes::` plays more seeds.

#![expect(clippy::print_stdout, reason = "a test that fails shows its seed")]

use std::fmt::Display;
use std::ops::Range;
use std::time::Duration;

use common::config::Seating;
use common::node::HostFacts;
use distdb_protocol::key::Key;
use distdb_protocol::modes::Mode;
use distdb_protocol::ops::admin::{ModeSet, RemoveMember};
use distdb_protocol::ops::reply::Reply;
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::status::Health;
use distdb_protocol::value::Value;

use crate::in_memory::{Fleet, ThinLink};

const SEEDS: u64 = 10;

// All times are in heartbeats of 100 ms.

/// The five seconds after which a write is overdue, and the time in which the peers learn of it.
const NOTICED_BEATS: usize = 65;

/// How long the members may take to meet again.
const RECONNECTION_BEATS: usize = 5;

/// The link could carry a backlog in so many heartbeats.
const BACKLOG_BEATS: Range<usize> = 20..300;

struct Site {
    fleet: Fleet,
    /// The last machine.
    site: usize,
    /// How many writes the site had made at each heartbeat.
    written: Vec<u64>,
    /// The heartbeat at which its links last came up.
    connected_at: Option<usize>,
}

#[test]
fn a_backlog_on_a_thin_link_is_never_hidden() {
    for mut run in tests::seeds(SEEDS).map(|seed| Site::new(seed, Mode::Causal)) {
        let bytes_per_beat = run.fleet.dice.pick(&[200, 800, 3_000]);
        run.fleet.thin_link = Some(ThinLink::from(run.site, bytes_per_beat));
        for _ in 0..2 {
            let beats = BACKLOG_BEATS.start + run.fleet.dice.below(BACKLOG_BEATS.len());
            let is_offline = run.fleet.dice.chance(0.3);
            run.set_offline(is_offline);
            let value_bytes = run.fleet.dice.pick(&[300, 2_000, 20_000]);
            let puts = (beats * bytes_per_beat).div_ceil(value_bytes);
            let puts_per_beat = puts.div_ceil(run.fleet.dice.pick(&[1, 3, 7, 40]));
            run.write(value_bytes, puts, puts_per_beat);
            run.set_offline(false);
            run.await_delivery(3 * puts * value_bytes / bytes_per_beat + NOTICED_BEATS);
        }
    }
}

/// The first writes overflow the log, and the later ones are made while the state is transferred.
#[test]
fn a_state_transfer_hides_no_backlog() {
    let mut run = Site::new(58, Mode::Causal);
    run.fleet.thin_link = Some(ThinLink::from(run.site, 3_000));
    run.write(300, 1_890, 270);
    run.await_delivery(600);
}

#[test]
fn a_writer_of_broadcast_keys_is_unhealthy_while_its_backlog_is_old() {
    const WRITE_BEATS: usize = 100;
    for mut run in tests::seeds(SEEDS).map(|seed| Site::new(seed, Mode::Broadcast)) {
        let value_bytes = 4_000 + run.fleet.dice.below(4_000);
        run.fleet.thin_link = Some(ThinLink::from(run.site, 1_000));
        for number in 0..WRITE_BEATS {
            run.put(run.site, number, value_bytes);
            run.fleet.run(1);
        }
        let mut beats = 0;
        while !run.has(0, key(run.site, WRITE_BEATS - 1)) {
            assert!(
                !run.health(run.site).ok,
                "health succeeds {beats} heartbeats after the writes"
            );
            assert!(beats < value_bytes, "the backlog does not end");
            run.fleet.run(1);
            beats += 1;
        }
        assert!(beats > NOTICED_BEATS);
        run.fleet.run(NOTICED_BEATS);
        assert!((0..=run.site).all(|machine| run.health(machine).ok));
    }
}

/// The heartbeats arrive in bursts, between the long messages of the site's backlog.
#[test]
fn late_heartbeats_cause_no_relays() {
    for mut run in tests::seeds(SEEDS).map(|seed| Site::new(seed, Mode::Causal)) {
        run.fleet.thin_link = Some(ThinLink::both_ways(run.site, 5_000));
        let pause_beats = 5 + run.fleet.dice.below(10);
        for beat in 0..100 {
            if beat % pause_beats == 0 {
                run.put(run.site, beat, 6_000 * pause_beats);
            }
            run.put(0, beat, 1_000);
            run.fleet.settle();
            run.fleet.run(1);
        }
        assert_eq!(run.fleet.writes_relayed, 0, "writes that were under way were relayed");
    }
}

/// A request that waited behind chunks would be repeated, and each repetition adds a chunk.
#[test]
fn both_ends_of_a_thin_link_merge_each_others_broadcast_keys() {
    const VALUE_BYTES: usize = 10_000;
    for mut run in tests::seeds(SEEDS).map(|seed| Site::new(seed, Mode::Broadcast)) {
        let keys = 50 + run.fleet.dice.below(100);
        run.set_offline(true);
        for number in 0..keys {
            run.put(0, number, VALUE_BYTES);
            run.put(run.site, number, VALUE_BYTES);
        }
        run.fleet.run(10);
        let bytes_per_beat = run.fleet.dice.pick(&[6_000, 25_000]);
        run.fleet.thin_link = Some(ThinLink::both_ways(run.site, bytes_per_beat));
        run.set_offline(false);
        // The site sends its keys to one peer after another.
        let copy_beats = run.site.max(2) * keys * VALUE_BYTES / bytes_per_beat;
        run.fleet.run(2 * copy_beats);
        for machine in 0..=run.site {
            assert!(run.health(machine).ok, "n{machine} has not finished its merges");
            assert!(run.has(machine, key(0, keys - 1)));
            assert!(run.has(machine, key(run.site, keys - 1)));
        }
    }
}

impl Site {
    fn new(seed: u64, mode: Mode) -> Self {
        println!("seed {seed}");
        let mut fleet = Fleet::new(seed, Seating { seats: 3, seat_after: Duration::MAX }, 1_000);
        // More than three members use probes.
        let site = fleet.dice.pick(&[1, 2, 3, 5]);
        for _ in 0..site {
            let machine = fleet.add_machine();
            assert!(fleet.invite(machine, machine == site));
            fleet.run(10);
        }
        fleet.ask(0, Request::ModeSet(ModeSet::new("site/".to_owned(), mode.into())));
        fleet.run(30);
        Self { fleet, site, written: Vec::new(), connected_at: Some(0) }
    }

    fn set_offline(&mut self, is_offline: bool) {
        if is_offline {
            self.fleet.isolate(self.site);
            self.connected_at = None;
        } else if self.fleet.isolated.remove(&self.site) {
            self.connected_at = Some(self.written.len());
        }
    }

    fn write(&mut self, value_bytes: usize, puts: usize, puts_per_beat: usize) {
        for put in 1..=puts {
            self.put(self.site, self.writes_at(self.site), value_bytes);
            if put % puts_per_beat == 0 {
                self.beat();
            }
        }
    }

    fn put(&mut self, writer: usize, number: impl Display, value_bytes: usize) {
        let value = Value::try_from(vec![b'v'; value_bytes]).expect("it is short enough");
        self.fleet.ask(writer, Request::put(key(writer, number), value));
        assert!(self.fleet.reply.is_some(), "n{writer} refuses a write");
    }

    fn has(&mut self, machine: usize, key: Key) -> bool {
        self.fleet.ask(machine, Request::get(key, None));
        matches!(&self.fleet.reply, Some(Reply::Get(it)) if it.found)
    }

    fn await_delivery(&mut self, beats_max: usize) {
        for _ in 0..beats_max {
            self.beat();
            let has_all = |machine| self.writes_at(machine) == self.writes_at(self.site);
            if (0..=self.site).all(|machine| has_all(machine) && self.health(machine).ok) {
                return;
            }
        }
        let states = (0..=self.site).map(|it| (self.writes_at(it), self.health(it).reason));
        panic!("the backlog or its alarm does not end: {:?}", states.collect::<Vec<_>>());
    }

    fn beat(&mut self) {
        self.written.push(self.writes_at(self.site));
        self.fleet.run(1);
        let now = self.written.len();
        let old = now.checked_sub(NOTICED_BEATS).map_or(0, |beat| self.written[beat]);
        let is_connected = self.connected_at.is_some_and(|at| now >= at + RECONNECTION_BEATS);
        if is_connected && (0..self.site).all(|machine| self.writes_at(machine) < old) {
            self.check_alarm();
        }
    }

    fn check_alarm(&mut self) {
        for machine in 0..=self.site {
            assert!(!self.health(machine).ok, "health succeeds on n{machine} beside a backlog");
        }
        let asked = self.fleet.dice.below(self.site);
        let name = self.fleet.hosts[self.site].name().to_string();
        self.fleet.ask(asked, Request::MemberRemove(RemoveMember::new(name)));
        self.fleet.settle();
        let id = self.fleet.hosts[self.site].id();
        assert!(self.fleet.node(asked).is_member(id), "n{asked} removes the site with its backlog");
    }

    /// How many of the site's writes a machine has.
    fn writes_at(&self, machine: usize) -> u64 {
        let causal = self.fleet.node(machine).causal().expect("the mode is set");
        causal.clock().get(self.fleet.hosts[self.site].id())
    }

    fn health(&self, machine: usize) -> Health {
        self.fleet.node(machine).health_with(self.fleet.now, &HostFacts::default())
    }
}

fn key(writer: usize, number: impl Display) -> Key {
    Key::try_from(format!("site/{writer}/{number}").as_str()).expect("a key")
}
