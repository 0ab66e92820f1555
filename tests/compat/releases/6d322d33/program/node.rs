//! Drives a cluster of one node with a policy, a new address and a planned stop.

use std::collections::BTreeSet;
use std::time::Duration;

use common::config::{Config, Keeping, Policy, Seating};
use common::identity::{ClusterId, NodeId, NodeName, PublicKey};
use common::modes::Mode;
use common::node::{Found, Identity, Input, Node};
use common::ops::condition::Condition;
use common::ops::request::{Call, Request};
use common::protocol::{Effects, Protocol, RequestId};
use common::time::Time;

pub fn changes_its_address() {
    let mut node = started();
    node.set_address("node1:7102".to_owned(), &mut Effects::default());
    assert_eq!(node.hello().address, "node1:7102");
}

pub fn announces_its_stop() {
    let mut node = started();
    let id = RequestId { connection: 7, sequence: 1 };
    let call = Call::new(Request::Wait(Condition::Stopping));
    node.step(Time::default(), Input::Request { id, call }, &mut Effects::default());
    let connections: BTreeSet<u64> = node.announce_stop(&mut Effects::default());
    assert_eq!(connections, BTreeSet::from([7]));
}

fn started() -> Node {
    let name: NodeName = "node1".parse().expect("a name");
    let config = config(name.clone());
    let identity = Some(Identity::bootstrap(NodeId(1), name, ClusterId(1), Mode::Raft));
    let found = Found { identity, ..Found::default() };
    let mut node = Node::recover(config, found).expect("an empty node");
    node.set_policy(policy());
    node.step(Time::default(), Input::Start, &mut Effects::default());
    node
}

fn config(name: NodeName) -> Config {
    Config {
        node: NodeId(1),
        name,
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
    }
}

/// It starts from the default, so that these types may gain fields.
fn policy() -> Policy {
    let mut policy = Policy::default();
    policy.profile.zone = Some("a".to_owned());
    policy.profile.forget_after_ms = Some(u64::MAX);
    policy.profile.voting.seat_after_ms = Some(600_000);
    policy.seat_after_stop = Some(Duration::from_secs(5));
    policy.memory_bytes = 1 << 30;
    policy
}
