//! Drives a cluster of one node, without a disk or a network.

use std::time::Duration;

use common::broadcast;
use common::config::{Config, Keeping, Seating};
use common::identity::{ClusterId, NodeId, NodeName, PublicKey};
use common::modes::Mode;
use common::node::{Found, Identity, Input, Node, Record};
use common::ops::reply::Reply;
use common::ops::request::Request;
use common::protocol::{Answer, Effects, Protocol, RequestId};
use common::storage::Save;
use common::time::Time;

use crate::requests;

pub fn single_node_stores_a_key() {
    let mut driver = Driver { node: founder(), now: Time::default(), log: Log(Vec::new()) };
    driver.step(Input::Start);
    assert!(matches!(driver.ask(1, requests::put()), Reply::Put(written) if written.revision == 2));
    let Reply::Get(get) = driver.ask(2, requests::get()) else { panic!("not the answer to a get") };
    let value = get.item.and_then(|item| item.value).expect("a value");
    assert_eq!(value.as_str(), "alice");
    assert!(!driver.log.0.is_empty());
}

fn founder() -> Node {
    let name: NodeName = "node1".parse().expect("a name");
    let config = Config {
        node: NodeId(1),
        name: name.clone(),
        key: PublicKey::default(),
        address: "node1:7101".to_owned(),
        heartbeat_interval: Duration::from_millis(100),
        election_timeout: Duration::from_secs(1),
        mode: Mode::Raft,
        seating: Seating { seats: 3, seat_after: Duration::from_secs(600) },
        snapshot_every: 1_000,
        log_kept_bytes: 1_000_000,
        causal_log_bytes: 1_000_000,
        keeping: Keeping::default(),
        seed: 1,
        is_traced: false,
    };
    let broadcast = broadcast::Record::bootstrap(NodeId(1), name, ClusterId(1));
    let identity = Some(Identity { broadcast, mode: Mode::Raft, founder: true });
    Node::recover(config, Found { identity, ..Found::default() }).expect("an empty node")
}

struct Driver {
    node: Node,
    now: Time,
    log: Log,
}

/// Far more timers than a single node needs to elect itself and answer.
const TICKS_MAX: usize = 1_000;

impl Driver {
    fn ask(&mut self, sequence: u64, request: Request) -> Reply {
        let id = RequestId { connection: 1, sequence };
        let mut input = Input::Request { id, call: requests::call(request) };
        for _ in 0..TICKS_MAX {
            if let Some(Answer::Reply(_, outcome)) = self.step(input) {
                return outcome.expect("a success");
            }
            self.now = self.now.max(self.node.deadline().expect("a timer"));
            input = Input::Tick;
        }
        panic!("no answer");
    }

    fn step(&mut self, input: Input) -> Option<Answer> {
        let mut effects = Effects::default();
        self.node.step(self.now, input, &mut effects);
        self.node.flush(self.now, &mut effects);
        let early = effects.take_early().answers;
        let late = effects.commit(&mut self.log).expect("memory can't fail").answers;
        early.into_iter().chain(late).map(|(_, answer)| answer).next()
    }
}

struct Log(Vec<Record>);

impl Save<Record> for Log {
    fn save(&mut self, records: &[Record]) -> std::io::Result<()> {
        self.0.extend_from_slice(records);
        Ok(())
    }
}
