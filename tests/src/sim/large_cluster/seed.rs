//! Builds the members of a large cluster as if all had just restarted, because joining them one by
//! one would take too long.

use std::time::Duration;

use common::cluster::members::Member;
use common::config::{Config, Keeping, Seating};
use common::consensus::configuration::{Change, Configuration};
use common::modes::raft::snapshot::Snapshot;
use common::node::{Found, Identity, Node};
use distdb_protocol::identity::{ClusterId, Keys};
use distdb_protocol::modes::Mode;
use distdb_protocol::term::{EntryId, Index, Term};
use distdb_store::kv::state::State;

use super::network::id_of;
use crate::host::key_of;
use crate::sim::lab::Lab;

const SEATS: usize = 5;

/// The first ones vote.
pub(super) fn nodes(lab: Lab, members: usize, seed: u64) -> Vec<Node> {
    let mode = match lab {
        Lab::Broadcast => Mode::Broadcast,
        Lab::Causal => Mode::Causal,
        Lab::Raft => Mode::Raft,
    };
    let all: Vec<Member> = (0..members).map(member).collect();
    let last = EntryId { term: Term(1), index: Index(1) };
    let snapshot = Snapshot { last, configuration: configuration(&all), state: State::new(mode) };
    let node = |own: &Member| {
        let mut identity = Identity::bootstrap(own.id, own.name.clone(), ClusterId(1), mode);
        identity.founder = false;
        for member in &all {
            // Its start raises a node's own epoch to that which the others know.
            let epoch = member.epoch - u64::from(member.id == own.id);
            identity.broadcast.members.merge(Member { epoch, ..member.clone() });
        }
        let found = Found {
            identity: Some(identity),
            snapshot: Some(snapshot.clone()),
            causal_snapshot: Some(distdb_store::causal::Snapshot {
                ready: true,
                ..Default::default()
            }),
            ..Found::default()
        };
        Node::recover(config(own, mode, seed), found).expect("the snapshots fit together")
    };
    all.iter().map(node).collect()
}

fn member(index: usize) -> Member {
    let id = id_of(index);
    let name = format!("n{index}").parse().expect("a name");
    Member { id, name, address: format!("n{index}:7101"), epoch: 2, keys: Keys::of(key_of(id.0)) }
}

fn configuration(all: &[Member]) -> Configuration {
    let first = Configuration::alone(all[0].id, all[0].name.clone(), all[0].keys.current);
    let joins = all[1..].iter().map(|joining| Change::Add {
        node: joining.id,
        name: joining.name.clone(),
        key: joining.keys.current,
        is_observer: false,
    });
    let promotions = all[1..].iter().take(SEATS - 1).map(|voter| Change::Promote(voter.id));
    let step = |now: Configuration, change| now.after(&change).expect("there is a place");
    joins.chain(promotions).fold(first.with_seats(SEATS), step)
}

fn config(own: &Member, mode: Mode, seed: u64) -> Config {
    Config {
        node: own.id,
        key: own.keys.current,
        name: own.name.clone(),
        address: own.address.clone(),
        heartbeat_interval: Duration::from_millis(100),
        election_timeout: Duration::from_secs(1),
        mode,
        seating: Seating { seats: SEATS, seat_after: Duration::MAX },
        snapshot_every: u64::MAX / 64,
        log_kept_bytes: 1_000_000,
        causal_log_bytes: 1_000_000,
        keeping: Keeping::default(),
        seed: seed.wrapping_mul(1_000).wrapping_add(own.id.0),
        is_traced: false,
        policy: Default::default(),
    }
}
