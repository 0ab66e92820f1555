//! Drives a cluster of one node, and reports its syncs later.

use std::time::Duration;

use common::config::{Config, Keeping, Seating};
use common::identity::{ClusterId, NodeId, NodeName, PublicKey};
use common::modes::Mode;
use common::node::{Found, Identity, Input, Node, Record, Submitted};
use common::ops::request::Call;
use common::protocol::{Answer, Effects, Protocol, RequestId};
use common::storage::Save;
use common::time::Time;

use super::requests;

/// Far more than a single node needs to elect itself and answer.
const STEPS_MAX: usize = 1_000;

pub fn write_waits_for_its_group() {
    let (mut node, mut now, mut log) = (founder(), Time::default(), Log(Vec::new()));
    node.delegate_replies();
    let (id, call) =
        (RequestId { connection: 1, sequence: 1 }, Call::new(requests::put_many(None)));
    let mut inputs = vec![Input::Request { id, call }, Input::Start];
    for _ in 0..STEPS_MAX {
        let input = inputs.pop().unwrap_or_else(|| {
            now = now.max(node.deadline().expect("a timer"));
            Input::Tick
        });
        let is_sync = matches!(input, Input::Durable(_));
        let mut effects = Effects::default();
        node.step(now, input, &mut effects);
        let Submitted { outbox, group, .. } =
            node.submit(now, effects, &mut log).expect("memory can't fail");
        inputs.extend(group.map(Input::Durable));
        if let Some((_, Answer::Reply(_, outcome))) = outbox.answers.into_iter().next() {
            assert!(outcome.is_ok() && is_sync && !log.0.is_empty(), "{outcome:?}");
            return;
        }
    }
    panic!("no answer");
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
    let identity = Some(Identity::bootstrap(NodeId(1), name, ClusterId(1), Mode::Raft));
    Node::recover(config, Found { identity, ..Found::default() }).expect("an empty node")
}

struct Log(Vec<Record>);

impl Save<Record> for Log {
    fn save(&mut self, records: &[Record]) -> std::io::Result<()> {
        self.0.extend_from_slice(records);
        Ok(())
    }
}
