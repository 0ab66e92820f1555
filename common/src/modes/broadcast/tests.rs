//! Broadcast mode by itself: a replica and its membership, without a node around them.

use std::convert::Infallible;
use std::io;
use std::time::Duration;

use distdb_protocol::clock::version::Version;
use distdb_protocol::identity::{ClusterId, Incarnation, Keys, NodeId};
use distdb_protocol::key::Key;
use distdb_protocol::modes::Mode;
use distdb_protocol::ops::keys::Selection;
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::time::Time;
use distdb_protocol::value::Value;
use distdb_store::broadcast::{Entry, Store, Write};
use proptest::prelude::*;

use crate::cluster::hello::{Hello, PROTOCOL_MIN};
use crate::cluster::joining::Welcome;
use crate::cluster::members::Member;
use crate::cluster::membership::{Membership, Record};
use crate::config::{Config, Keeping};
use crate::modes::broadcast::message::Message;
use crate::modes::broadcast::peer_links::{BroadcastPeer, CopyAgreement};
use crate::modes::broadcast::prefix_deletion::KEYS_MAX;
use crate::modes::broadcast::{BroadcastReplica, Effects, ReplicaWithMembership};
use crate::step::{Input, RequestId};
use crate::storage::Save;

struct TestNode {
    membership: Membership,
    replica: BroadcastReplica,
}

impl TestNode {
    fn recover(config: Config, record: Option<Record>) -> Self {
        let membership = Membership::recover(config.clone(), record);
        Self { replica: BroadcastReplica::new(config, &membership), membership }
    }

    fn pair(&mut self) -> ReplicaWithMembership<'_> {
        ReplicaWithMembership { membership: &mut self.membership, replica: &mut self.replica }
    }

    fn step(&mut self, now: Time, input: Input<Message, Infallible>, effects: &mut Effects) {
        self.pair().step(now, input, effects);
    }

    fn flush(&mut self, now: Time, effects: &mut Effects) {
        self.pair().flush(now, effects);
    }
}

#[derive(Default)]
struct SavedMemberRecords(Vec<Record>);

impl Save<Record> for SavedMemberRecords {
    fn save(&mut self, records: &[Record]) -> io::Result<()> {
        self.0.extend_from_slice(records);
        Ok(())
    }
}

/// A crash between a record of the cluster and one of its members would leave a node that
/// thinks it is alone (S2, M9).
#[test]
fn a_node_joins_and_knows_whom_in_one_record() {
    let now = Time::default();
    let mut effects = Effects::default();
    let mut joiner = joined(now, &mut effects);
    joiner.flush(now, &mut effects);
    let mut saved = SavedMemberRecords::default();
    effects.commit(&mut saved).expect("in memory");
    let [record] = saved.0.as_slice() else { panic!("{:?}", saved.0) };
    assert_eq!((record.cluster, record.members.len()), (ClusterId(7), 2));
}

/// Nodes may have different heartbeat intervals, so a peer's timeout follows its own.
#[test]
fn a_peer_is_waited_for_as_long_as_its_own_pace_needs() {
    let mut now = Time::default();
    let mut effects = Effects::default();
    let mut node = joined(now, &mut effects);
    let id = NodeId(1);
    let name = "a".parse().expect("a name");
    let hello =
        Hello { node: id, name, heartbeat: Duration::from_secs(4), ..node.membership.hello() };
    node.step(now, Input::PeerUp(Box::new(hello)), &mut effects);
    let mut waited = Duration::ZERO;
    while node.membership.is_connected(id) {
        now = now + Duration::from_secs(1);
        waited += Duration::from_secs(1);
        node.step(now, Input::Tick, &mut effects);
    }
    assert_eq!(waited, Duration::from_secs(13), "three of its heartbeats, and not five of ours");
}

#[test]
fn a_corrupted_replica_is_caught() {
    let check_after = |corrupt: fn(&mut BroadcastReplica)| {
        let mut node = restored(Store::default());
        send(&mut node, 1, Request::put(key(0), Value::default()));
        corrupt(&mut node.replica);
        node.replica.check_invariants()
    };
    assert_eq!(check_after(|_| {}), Ok(()));
    assert_eq!(
        check_after(|replica| replica.clock = 0),
        Err("each write of this node has advanced its clock")
    );
    assert_eq!(check_after(|replica| replica.ready = false), Err("only a ready node writes"));
}

#[test]
fn the_invariants_hold_after_a_stop_during_a_repair() {
    let now = Time::default();
    let mut node = restored(Store::default());
    let donor = BroadcastPeer::new("a".parse().expect("a name"), Incarnation(1));
    node.replica.links.connect(NodeId(1), BroadcastPeer { ready: true, ..donor });
    node.replica.begin_repair(now, None, [NodeId(1)].into(), &mut Effects::default());
    assert!(node.replica.sync.is_under_way());
    node.step(now, Input::Stop, &mut Effects::default());
    assert_eq!(node.replica.check_invariants(), Ok(()));
}

/// A writer that restarts forgets which of its writes were lost, so only the hashes show the gap.
#[test]
fn a_copy_that_differs_is_merged_without_a_missed_write() {
    let mut node = restored(Store::default());
    let donor = BroadcastPeer::new("a".parse().expect("a name"), Incarnation(1));
    let donor = BroadcastPeer { ready: true, agreement: CopyAgreement::Differs, ..donor };
    node.replica.links.connect(NodeId(1), donor);
    assert_eq!(node.replica.links.missed(NodeId(1)), 0);
    assert_eq!(node.replica.peers_to_merge().count(), 1);
}

#[cfg(debug_assertions)]
#[test]
#[should_panic(expected = "only a ready node writes")]
fn a_flush_checks_the_invariants_in_a_debug_build() {
    let mut node = restored(Store::default());
    send(&mut node, 1, Request::put(key(0), Value::default()));
    node.replica.ready = false;
    node.flush(Time::default(), &mut Effects::default());
}

/// A step deletes a limited number of keys, and writes that come in between stay.
#[test]
fn a_long_deletion_holds_up_nobody_and_takes_nothing_later() {
    let mut node = restored(Store::default());
    let now = Time::default();
    let mut requests = 0;
    let mut send = |node: &mut TestNode, request| {
        requests += 1;
        let id = RequestId { connection: requests, sequence: 1 };
        let mut effects = Effects::default();
        node.step(now, Input::Request { id, call: Call::new(request).into() }, &mut effects);
    };
    let name = |n: usize| Key::try_from(format!("k/{n:06}").as_str()).expect("a key");
    let put = |n: usize| Request::put(name(n), Value::default());
    let keys = 3 * KEYS_MAX + 1;
    for n in 0..keys {
        send(&mut node, put(n));
    }
    let selection = Selection::Prefix("k/".to_owned());
    send(&mut node, Request::delete(selection));
    assert_eq!(node.replica.store().range("", None).count(), keys - KEYS_MAX);
    send(&mut node, put(keys - 1));
    while node.replica.deadline() == Some(now) {
        let before = node.replica.store().keys();
        node.step(now, Input::Tick, &mut Effects::default());
        assert!(before - node.replica.store().keys() <= KEYS_MAX as u64);
    }
    assert_eq!(node.replica.store().keys(), 1);
}

/// A node that its peers refuse must be able to go back to its former release.
#[test]
fn an_old_version_is_saved_as_raised_only_with_a_link_or_alone() {
    let mut alone = restored(Store::default());
    alone.membership.raise_old_version();
    assert_eq!(alone.membership.members().version(), PROTOCOL_MIN);

    let now = Time::default();
    let mut effects = Effects::default();
    let mut node = joined(now, &mut effects);
    node.membership.raise_old_version();
    assert_eq!(node.membership.hello().protocol_min, PROTOCOL_MIN);
    assert_eq!(node.membership.members().version(), 1);
    let name = "a".parse().expect("a name");
    let old = Hello { node: NodeId(1), name, protocol_min: 2, ..node.membership.hello() };
    node.step(now, Input::PeerUp(Box::new(old)), &mut effects);
    assert!(node.membership.has_old_version(), "a link alone raises nothing");
    node.pair().act(&mut effects, Membership::raise_old_version);
    node.flush(now, &mut effects);
    let mut saved = SavedMemberRecords::default();
    let outbox = effects.commit(&mut saved).expect("in memory");
    assert_eq!(saved.0.last().map(|record| record.members.version()), Some(PROTOCOL_MIN));
    assert!(outbox.messages.iter().any(|sent| sent.message == Message::Version(PROTOCOL_MIN)));
}

proptest! {
    /// A clock below a stored version would let the next write of that key lose.
    #[test]
    fn the_clock_covers_all_versions_after_a_restore_and_any_changes(
        backup in prop::collection::vec(write_of_peer(), 0..8),
        changes in prop::collection::vec((write_of_peer(), 0_u8..4), 1..30),
    ) {
        let mut store = Store::default();
        for write in backup {
            store.merge(write);
        }
        let mut node = restored(store);
        for (connection, (write, kind)) in (1..).zip(changes) {
            let request = match kind {
                0 => Request::put(write.key, Value::default()),
                1 => Request::delete(Selection::Key(write.key)),
                2 => Request::delete(Selection::Prefix("k".to_owned())),
                _ => {
                    node.replica.merge(write, &mut Effects::default());
                    Request::delete(Selection::Prefix("unused".to_owned()))
                }
            };
            send(&mut node, connection, request);
            prop_assert_eq!(node.replica.check_invariants(), Ok(()));
            prop_assert_eq!(node.replica.store().check_invariants(), Ok(()));
            for (_, entry) in node.replica.store().entries_after(None) {
                prop_assert!(entry.version.clock <= node.replica.revision());
            }
        }
    }
}

fn write_of_peer() -> impl Strategy<Value = Write> {
    (0_u8..4, 1_u64..100, any::<bool>()).prop_map(|(number, clock, is_live)| {
        let version = Version { clock, node: NodeId(1), incarnation: Incarnation(1) };
        let value = is_live.then(Value::default);
        Write { key: key(number), entry: Entry { version, created: clock, writes: 1, value } }
    })
}

fn key(number: u8) -> Key {
    Key::try_from(format!("k{number}").as_str()).expect("a key")
}

fn send(node: &mut TestNode, connection: u64, request: Request) {
    let id = RequestId { connection, sequence: 1 };
    let input = Input::Request { id, call: Call::new(request).into() };
    node.step(Time::default(), input, &mut Effects::default());
}

/// The only member of a cluster, which has started with the keys of `backup`.
fn restored(backup: Store) -> TestNode {
    let config = config();
    let record = Record::bootstrap(config.node, config.name.clone(), ClusterId(7));
    let mut node = TestNode::recover(config, Some(record));
    node.replica.restore(backup);
    node.step(Time::default(), Input::Start, &mut Effects::default());
    assert!(node.replica.is_ready());
    node
}

fn config() -> Config {
    let second = Duration::from_secs(1);
    Config {
        node: NodeId(2),
        key: Default::default(),
        name: "b".parse().expect("a name"),
        address: "b:7101".to_owned(),
        heartbeat_interval: second,
        election_timeout: second * 5,
        mode: Mode::Broadcast,
        seating: crate::config::Seating::ALL,
        snapshot_every: 1,
        log_kept_bytes: 0,
        causal_log_bytes: 1_000_000,
        keeping: Keeping::default(),
        seed: 1,
        is_traced: false,
        policy: Default::default(),
    }
}

/// A node that has just become a member.
fn joined(now: Time, effects: &mut Effects) -> TestNode {
    let mut joiner = TestNode::recover(config(), None);
    joiner.step(now, Input::Start, effects);
    let address = "a:7101".to_owned();
    let host = Member {
        id: NodeId(1),
        name: "a".parse().expect("a name"),
        address,
        epoch: 1,
        keys: Keys::default(),
    };
    let welcome = Welcome { cluster: ClusterId(7), mode: Mode::Broadcast, host };
    joiner.pair().act(effects, |membership| membership.join(now, welcome));
    joiner
}
