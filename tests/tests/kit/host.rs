//! Full disks (D4): the records of an accepted input always fit, however little space was reserved
//! for it; see [`Host::submit`].

use std::collections::BTreeMap;
use std::time::Duration;

use common::node::Node;
use common::step::{Answer, Input, Protocol, RequestId};
use distdb_protocol::identity::{ClusterId, NodeId};
use distdb_protocol::modes::Mode;
use distdb_protocol::ops::failure::{Applied, ErrorCode, Failure};
use distdb_protocol::ops::reply::Reply;
use distdb_protocol::ops::request::Call;
use distdb_protocol::time::Time;
use tests::host::{HeartbeatTiming, Host, Setup};

/// A node alone, whose clients are answered in time.
struct Alone {
    host: Host,
    now: Time,
    asked: u64,
    answers: BTreeMap<u64, (Time, Result<Reply, Failure>)>,
}

impl Alone {
    fn start(segment_bytes: u64) -> Self {
        let pace = HeartbeatTiming {
            heartbeat_interval: Duration::from_millis(100),
            election_timeout: Duration::from_secs(1),
        };
        let setup = Setup {
            pace,
            mode: Mode::Causal,
            snapshot_every: 1_000_000,
            log_kept_bytes: 0,
            causal_log_bytes: 1_000_000,
            segment_bytes,
            is_traced: false,
            seating: common::config::Seating::ALL,
            reads_every: 1,
        };
        let mut host = Host::new("n1".parse().expect("a name"), "n1:7101".to_owned(), setup);
        host.bootstrap(NodeId(1), ClusterId(1));
        host.start(NodeId(1), 1).expect("an empty disk");
        let mut alone = Self { host, now: Time::default(), asked: 0, answers: BTreeMap::new() };
        alone.take([Input::Start]);
        alone.pass(Duration::from_secs(1));
        alone
    }

    fn take(&mut self, inputs: impl IntoIterator<Item = common::node::Input>) {
        let outbox = self.host.submit_and_sync(self.now, inputs).expect("what was taken has space");
        for (id, answer) in outbox.answers {
            let Answer::Reply(_, outcome) = answer else { panic!("nobody watches") };
            self.answers.insert(id.sequence, (self.now, outcome));
        }
    }

    fn pass(&mut self, time: Duration) {
        let end = self.now + time;
        while let Some(next) = self.host.node().and_then(Node::deadline).filter(|at| *at <= end) {
            self.now = self.now.max(next);
            self.take([Input::Tick]);
        }
        self.now = end;
    }

    /// Asks all at once, each on a connection of its own; returns the number of the first.
    fn ask(&mut self, lines: impl IntoIterator<Item = String>) -> u64 {
        let first = self.asked + 1;
        let inputs = lines.into_iter().map(|line| {
            self.asked += 1;
            let id = RequestId { connection: self.asked, sequence: self.asked };
            Input::Request { id, call: Call::parse(line.as_bytes()).expect("a request").into() }
        });
        let inputs: Vec<_> = inputs.collect();
        self.take(inputs);
        first
    }

    fn ok(&mut self, line: String) -> Reply {
        let id = self.ask([line]);
        self.pass(Duration::from_millis(100));
        self.answers.remove(&id).expect("it is alone").1.expect("there is space")
    }
}

fn put(key: &str, value: &str) -> String {
    format!(r#"{{"op":"put","key":"{key}","value":"{value}"}}"#)
}

/// Long names are deleted by a short request, wherever the log has come to. One that has to wait is
/// answered when its time is over.
#[test]
fn d4_a_deletion_is_no_longer_than_there_is_space() {
    let name = "k".repeat(990);
    for pad in 0..16 {
        let mut alone = Alone::start(64 * 1024);
        for n in 0..62 {
            alone.ok(put(&format!("{n}{name}"), ""));
        }
        alone.ok(put("pad", &"x".repeat(4_000 * pad)));
        alone.host.disk_mut().leave_free(0);
        let asked = alone.now;
        let id = alone.ask([r#"{"op":"delete","prefix":"","timeout_ms":1500}"#.to_owned()]);
        alone.pass(Duration::from_secs(3));
        let (at, outcome) = alone.answers.remove(&id).expect("its time is over");
        assert!(at.since(asked) < Duration::from_millis(1_700));
        if let Err(failure) = outcome {
            assert!(matches!(failure.code, ErrorCode::Timeout | ErrorCode::Quota), "{failure:?}");
        }
        alone.host.disk_mut().set_capacity(u64::MAX);
        alone.pass(Duration::from_millis(100)); // The size of the disk is asked for now and then.
        alone.ok(r#"{"op":"delete","prefix":""}"#.to_owned());
        assert_eq!(alone.host.node().and_then(Node::causal).map(|it| it.store().keys()), Some(0));
    }
}

/// Long writes wait for a short one.
#[test]
fn d4_what_has_waited_is_no_longer_than_there_is_space() {
    let long = "x".repeat(60_000);
    for pads in 0..14 {
        let mut alone = Alone::start(1024 * 1024);
        for _ in 0..pads {
            drop(alone.ok(put("pad", &long)));
        }
        let Reply::Put(last) = alone.ok(put("z", "1")) else { panic!("it is a put") };
        let context = last.context.expect("an answer has a context");
        let (writer, counter) = context.rsplit_once(':').expect("a dot");
        let next = counter.parse::<u64>().expect("a number") + 1;
        alone.host.disk_mut().leave_free(0);
        let waiting = |n| {
            let put = put(&format!("k{n}"), &long);
            put.replace('}', &format!(r#","context":"{writer}:{next}"}}"#))
        };
        let first = alone.ask((0..14).map(waiting));
        alone.ask([put("z", "2")]);
        alone.pass(Duration::from_secs(6));
        for id in first..first + 14 {
            if let Err(failure) = &alone.answers[&id].1 {
                assert_eq!(failure.applied, Some(Applied::No), "{failure:?}");
            }
        }
    }
}
