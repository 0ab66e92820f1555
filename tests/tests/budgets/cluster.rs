//! Three large voters and the small observer `n3`, and the floods that fill their budgets. The keys
//! below `c/` are in causal mode, and those below `b/` in broadcast mode.

#![expect(clippy::print_stdout, reason = "a test that fails shows its seed")]

use std::time::Duration;

use common::config::{Policy, Seating};
use common::node::HostFacts;
use distdb_protocol::ops::admin;
use distdb_protocol::ops::cluster::Explain;
use distdb_protocol::ops::failure::Failure;
use distdb_protocol::ops::reply::Reply;
use distdb_protocol::ops::request::Call;
use distdb_protocol::ops::status::Health;
use distdb_protocol::ops::usage::Usage;
use serde_json::{Value as Json, json};

use crate::in_memory::Fleet;

/// A quarter of the small member's memory.
pub(super) const QUOTA: u64 = 256 * 1_024;

const SMALL: usize = 3;

/// No flood needs more writes to be refused.
const WRITES_MAX: usize = 1_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Flood {
    /// New keys with this prefix.
    Keys(&'static str),
    Items,
    /// Causal keys on all voters, which don't hear of each other's writes in time.
    SeparateWriters,
    /// New clients that write this key.
    Clients(&'static str),
    OnceIds,
    /// Broadcast keys that come and go.
    Tombstones,
}

pub(super) const FLOODS: [Flood; 9] = [
    Flood::Keys("r/"),
    Flood::Keys("c/"),
    Flood::Keys("b/"),
    Flood::Items,
    Flood::SeparateWriters,
    Flood::Clients("r/k"),
    Flood::Clients("c/k"),
    Flood::OnceIds,
    Flood::Tombstones,
];

impl Flood {
    pub(super) fn stores_data(self) -> bool {
        matches!(self, Self::Keys(_) | Self::Items | Self::SeparateWriters)
    }
}

/// Which ids a request gets.
#[derive(Debug, Clone, Copy)]
pub(super) enum Sender {
    Anonymous,
    New,
    /// A new client that retries for 5 s.
    OneOff,
    /// A new `once` id.
    Once,
}

pub(super) struct Cluster {
    pub(super) fleet: Fleet,
    /// The voter that gets the requests.
    target: usize,
    /// The last number that was used for a key or an id.
    number: u64,
}

pub(super) fn put(key: &str, value_bytes: usize) -> Json {
    json!({ "op": "put", "key": key, "value": "v".repeat(value_bytes) })
}

impl Cluster {
    pub(super) fn new(seed: u64) -> Self {
        println!("seed {seed}");
        let mut fleet = Fleet::new(seed, Seating { seats: 3, seat_after: Duration::MAX }, 1_000);
        for machine in 0..=SMALL {
            let memory_bytes = if machine == SMALL { 4 * QUOTA } else { 1 << 30 };
            fleet.policies.insert(machine, Policy { memory_bytes, ..Policy::default() });
        }
        fleet.restart_founder();
        for _ in 0..SMALL {
            let machine = fleet.add_machine();
            assert!(fleet.invite(machine, machine == SMALL));
            fleet.run(10);
        }
        let target = fleet.dice.below(SMALL);
        let mut cluster = Self { fleet, target, number: 0 };
        for (prefix, mode) in [("c/", "causal"), ("b/", "broadcast")] {
            let set = json!({ "op": "mode_set", "prefix": prefix, "mode": mode });
            cluster.must(Sender::Anonymous, set);
            cluster.await_health();
        }
        cluster.must(Sender::Anonymous, put("b/k", 1));
        for _ in 0..4 {
            cluster
                .must(Sender::Anonymous, json!({ "op": "queue_push", "queue": "q", "value": "" }));
        }
        cluster
    }

    pub(super) fn stop_small(&mut self) {
        self.fleet.stop(SMALL);
        self.fleet.run(10);
    }

    pub(super) fn usage(&self) -> Usage {
        self.fleet.node(self.target).status(self.fleet.now).usage.expect("a node reports it")
    }

    pub(super) fn diagnose(&self) -> (Health, Explain) {
        let node = self.fleet.node(self.target);
        let host = HostFacts::default();
        let health = node.health_with(self.fleet.now, &host);
        (health, node.explain(self.fleet.now, &admin::Explain::new(), host))
    }

    /// Lets time pass until `health` succeeds.
    pub(super) fn await_health(&mut self) {
        for _ in 0..30 {
            self.fleet.run(10);
            if self.diagnose().0.ok {
                return;
            }
        }
        panic!("{:?}", self.diagnose().0);
    }

    pub(super) fn send(&mut self, sender: Sender, mut request: Json) -> Result<Reply, Failure> {
        self.number += 1;
        let number = self.number;
        let tag = |client| json!({ "client": client, "seq": 1 });
        match sender {
            Sender::Anonymous => {}
            Sender::New => request["request"] = tag(format!("{number:032x}")),
            Sender::OneOff => request["request"] = tag(format!("d157db0705{number:022x}")),
            Sender::Once => request["once"] = json!(format!("{number:0200}")),
        }
        let call = Call::parse(request.to_string().as_bytes()).expect("a valid request");
        self.fleet.call(self.target, call);
        self.fleet.settle();
        while self.fleet.reply.is_none() && self.fleet.failure.is_none() {
            self.fleet.run(1);
        }
        self.fleet.reply.take().ok_or_else(|| self.fleet.failure.take().expect("it has one"))
    }

    #[track_caller]
    pub(super) fn must(&mut self, sender: Sender, request: Json) -> Reply {
        let outcome = self.send(sender, request.clone());
        outcome
            .unwrap_or_else(|failure| panic!("{sender:?} {:.80}: {failure}", request.to_string()))
    }

    /// Writes until a refusal, and returns that. Only tombstones may find none, since they don't
    /// pile up while all members are present.
    pub(super) fn flood(&mut self, flood: Flood) -> Option<Failure> {
        println!("{flood:?}");
        let refusal = match flood {
            Flood::SeparateWriters => self.write_separately(),
            Flood::Keys(_) | Flood::Items => {
                self.write_until_refused(flood, 10_000);
                self.write_until_refused(flood, 1)
            }
            Flood::Clients(_) | Flood::OnceIds | Flood::Tombstones => {
                self.write_until_refused(flood, 1)
            }
        };
        self.fleet.run(20);
        let has_absent = self.fleet.hosts[SMALL].node().is_none();
        assert!(refusal.is_some() || flood == Flood::Tombstones && !has_absent);
        refusal
    }

    fn write_separately(&mut self) -> Option<Failure> {
        let target = self.target;
        let mut refusal = None;
        for machine in 0..SMALL {
            self.fleet.isolate(machine);
        }
        self.fleet.run(1);
        for machine in 0..SMALL {
            self.target = machine;
            refusal = self.write_until_refused(Flood::SeparateWriters, 10_000);
        }
        self.target = target;
        self.fleet.isolated.clear();
        self.fleet.run(100);
        refusal
    }

    fn write_until_refused(&mut self, flood: Flood, value_bytes: usize) -> Option<Failure> {
        (0..WRITES_MAX).find_map(|_| self.write(flood, value_bytes).err())
    }

    fn write(&mut self, flood: Flood, value_bytes: usize) -> Result<Reply, Failure> {
        let number = self.number;
        let new_key = |prefix: &str| put(&format!("{prefix}{number}"), value_bytes);
        match flood {
            Flood::Keys(prefix) => self.send(Sender::Anonymous, new_key(prefix)),
            Flood::SeparateWriters => self.send(Sender::Anonymous, new_key("c/")),
            Flood::Items => {
                let value = "v".repeat(value_bytes);
                self.send(
                    Sender::Anonymous,
                    json!({ "op": "queue_push", "queue": "q", "value": value }),
                )
            }
            Flood::Clients(key) => self.send(Sender::New, put(key, value_bytes)),
            Flood::OnceIds => self.send(Sender::Once, put("r/k", value_bytes)),
            Flood::Tombstones => {
                let key = format!("b/{number:01000}");
                self.send(Sender::Anonymous, put(&key, value_bytes))?;
                Ok(self.must(Sender::Anonymous, json!({ "op": "delete", "key": key })))
            }
        }
    }
}
