//! Broadcast mode as a protocol that runs without a [`crate::node::Node`] around it.

use std::collections::BTreeSet;
use std::convert::Infallible;

use distdb_protocol::identity::{ClusterId, Keys, NodeId};
use distdb_protocol::invitation::{Invitation, Invitations};
use distdb_protocol::key::Key;
use distdb_protocol::modes::Mode;
use distdb_protocol::ops::failure::Failure;
use distdb_protocol::ops::keys::Range;
use distdb_protocol::ops::reply::{Header, List};
use distdb_protocol::ops::status::{Check, Members, Status};
use distdb_protocol::time::Time;
use distdb_protocol::value::Value;
use distdb_store::broadcast::Store;

use crate::cluster::hello::Hello;
use crate::cluster::joining::Welcome;
use crate::cluster::members::Member;
use crate::cluster::membership::{Membership, Record};
use crate::config::Config;
use crate::modes::broadcast::message::Message;
use crate::modes::broadcast::{BroadcastReplica, Effects, ReplicaWithMembership};
use crate::step::{Input, Protocol};
use crate::watch::newest::Holder;

/// A node in broadcast mode that runs by itself: a copy of the keys, and the list of members.
#[derive(Debug)]
pub struct Broadcast {
    membership: Membership,
    replica: BroadcastReplica,
}

impl Protocol for Broadcast {
    type Message = Message;
    type Record = Record;
    type Snapshot = Infallible;

    fn step(&mut self, now: Time, input: Input<Message, Infallible>, effects: &mut Effects) {
        self.pair().step(now, input, effects);
    }

    fn flush(&mut self, now: Time, effects: &mut Effects) {
        self.pair().flush(now, effects);
    }

    fn deadline(&self) -> Option<Time> {
        [self.membership.deadline(), self.replica.deadline()].into_iter().flatten().min()
    }
}

impl Broadcast {
    /// Restores a node from the membership `record` that it saved to disk. With `None`, the node
    /// has yet to join a cluster.
    pub fn recover(config: Config, record: Option<Record>) -> Self {
        let membership = Membership::recover(config.clone(), record);
        Self { replica: BroadcastReplica::new(config, &membership), membership }
    }

    fn pair(&mut self) -> ReplicaWithMembership<'_> {
        ReplicaWithMembership { membership: &mut self.membership, replica: &mut self.replica }
    }
}

/// Accessors that forward to this node's member list (`membership`) or its keys (`replica`).
impl Broadcast {
    /// Returns the hello with which this node introduces itself to a peer.
    pub fn hello(&self) -> Hello {
        self.membership.hello()
    }

    /// Returns the id of this node's cluster, or `None` until it has joined one.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.membership.cluster()
    }

    /// Whether `peer` is connected.
    pub fn is_connected(&self, peer: NodeId) -> bool {
        self.membership.is_connected(peer)
    }

    /// Returns the address at which a connected peer can be dialled.
    pub fn address_of(&self, peer: NodeId) -> Option<&str> {
        self.membership.address_of(peer)
    }

    /// The connected peers.
    pub fn peers(&self) -> &[NodeId] {
        self.membership.peers()
    }

    /// Returns the member record of `node`, if this node has heard of it.
    pub fn member(&self, node: NodeId) -> Option<&Member> {
        self.membership.member(node)
    }

    /// Returns the invitations that allow new nodes to join. They are kept here only if the cluster
    /// has no Raft log.
    pub fn invitations(&self) -> &Invitations {
        self.membership.invitations()
    }

    /// Returns this node's own member record.
    pub fn own_record(&self) -> Option<&Member> {
        self.membership.own_record()
    }

    /// All members but this node.
    pub fn other_members(&self) -> impl Iterator<Item = &Member> {
        self.membership.other_members()
    }

    /// Whether another member that is connected has the name in `hello`.
    pub fn is_name_in_use(&self, hello: &Hello) -> bool {
        self.membership.is_name_in_use(hello)
    }

    /// Whether `node` was removed from the cluster.
    pub fn has_removed(&self, node: NodeId) -> bool {
        self.membership.has_removed(node)
    }

    /// The ids of former members.
    pub fn removed(&self) -> impl Iterator<Item = NodeId> {
        self.membership.removed()
    }

    /// Returns the public keys with which this node authenticates itself.
    pub fn keys(&self) -> Keys {
        self.membership.keys()
    }

    /// Records that `peer` was heard from at `now`.
    pub fn touch(&mut self, now: Time, peer: NodeId) {
        self.membership.touch(now, peer);
    }

    /// Marks as removed the members that Raft has removed from its configuration.
    pub fn retire(&mut self, removed: &BTreeSet<NodeId>) {
        self.pair().act(&mut Effects::default(), |membership| membership.retire(removed));
    }

    /// Records why a member has refused this node. Returns whether the reason is new.
    pub fn set_refusal(&mut self, reason: &str) -> bool {
        self.pair().act(&mut Effects::default(), |membership| membership.set_refusal(reason))
    }

    /// Notifies all members that an invitation to join the cluster was created or withdrawn.
    pub fn spread(&mut self, invitation: Invitation, effects: &mut Effects) {
        self.pair().act(effects, |membership| membership.spread(invitation));
    }

    /// Joins the cluster, after a member has confirmed this node's admission with `welcome`.
    pub fn join(&mut self, now: Time, welcome: Welcome, effects: &mut Effects) {
        self.pair().act(effects, |membership| membership.join(now, welcome));
    }

    /// Adds the node that sent `hello` to the members.
    pub fn admit(&mut self, hello: Hello, effects: &mut Effects) {
        self.pair().act(effects, |membership| membership.admit(hello));
    }

    /// Verifies a joining node that wants the name of an existing member, by connecting back to the
    /// address in its `hello`.
    ///
    /// Returns `Ok(true)` while the verification is pending, and `Ok(false)` if no other member has
    /// that name. If the verification has failed, returns the reason.
    pub fn look_at(&mut self, hello: &Hello, effects: &mut Effects) -> Result<bool, String> {
        self.pair().act(effects, |membership| membership.look_at(hello))
    }

    /// Whether the node serves clients.
    pub fn is_ready(&self) -> bool {
        self.replica.is_ready()
    }

    /// The Lamport clock, which serves as the revision.
    pub fn revision(&self) -> u64 {
        self.replica.revision()
    }

    /// Returns this node's copy of the keys.
    pub fn store(&self) -> &Store {
        self.replica.store()
    }

    /// Builds the [`Header`] that accompanies this node's replies to clients' requests for keys.
    pub fn header(&self) -> Header {
        self.replica.header()
    }

    /// Lists the first page of `range`, with only the keys for which `counts` returns true.
    pub fn list_where(
        &self,
        range: &Range,
        counts: impl Fn(&Key) -> bool,
    ) -> Result<List, Failure> {
        self.replica.list_where(range, counts)
    }

    /// The state of this node and its peers.
    pub fn status(&self, now: Time) -> Status {
        self.replica.status(now, &self.membership)
    }

    /// Returns the names of the members whose disks are full, this node first.
    pub fn full_disks(&self) -> Vec<&str> {
        self.replica.full_disks()
    }

    /// All members, this node included.
    pub fn members(&self) -> Members {
        self.replica.members(&self.membership)
    }

    /// The number of ready members, this node included.
    pub fn members_up(&self) -> usize {
        self.replica.members_up()
    }

    /// Whether the node is ready, and why.
    pub fn readiness(&self) -> Check {
        self.replica.readiness()
    }

    /// Returns an error unless the node serves clients: it is ready, and still a member.
    pub fn check_ready(&self) -> Result<(), Failure> {
        self.replica.check_ready()
    }

    /// Whether a peer is connected and ready.
    pub fn is_peer_ready(&self, peer: NodeId) -> bool {
        self.replica.is_peer_ready(peer)
    }
}

impl Holder for Broadcast {
    const MODE: Mode = Mode::Broadcast;

    fn held(&self, key: &Key) -> (Option<Value>, u64) {
        self.replica.held(key)
    }

    fn behind<'a>(
        &'a self,
        prefix: &'a str,
        after: Option<&'a Key>,
    ) -> Box<dyn Iterator<Item = &'a Key> + 'a> {
        self.replica.behind(prefix, after)
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::time::Duration;

    use distdb_protocol::clock::version::Version;
    use distdb_protocol::identity::Incarnation;
    use distdb_protocol::ops::keys::Selection;
    use distdb_protocol::ops::request::{Call, Request};
    use distdb_store::broadcast::{Entry, Write};
    use proptest::prelude::*;

    use super::*;
    use crate::config::Keeping;
    use crate::modes::broadcast::peer_links::BroadcastPeer;
    use crate::step::RequestId;
    use crate::storage::Save;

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
        let hello = Hello { node: id, name, heartbeat: Duration::from_secs(4), ..node.hello() };
        node.step(now, Input::PeerUp(Box::new(hello)), &mut effects);
        let mut waited = Duration::ZERO;
        while node.is_connected(id) {
            now = now + Duration::from_secs(1);
            waited += Duration::from_secs(1);
            node.step(now, Input::Tick, &mut effects);
        }
        assert_eq!(
            waited,
            Duration::from_secs(13),
            "three of its heartbeats, and not five of ours"
        );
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

    #[cfg(debug_assertions)]
    #[test]
    #[should_panic(expected = "only a ready node writes")]
    fn a_flush_checks_the_invariants_in_a_debug_build() {
        let mut node = restored(Store::default());
        send(&mut node, 1, Request::put(key(0), Value::default()));
        node.replica.ready = false;
        node.flush(Time::default(), &mut Effects::default());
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
                prop_assert_eq!(node.store().check_invariants(), Ok(()));
                for (_, entry) in node.store().entries_after(None) {
                    prop_assert!(entry.version.clock <= node.revision());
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

    fn send(node: &mut Broadcast, connection: u64, request: Request) {
        let id = RequestId { connection, sequence: 1 };
        let input = Input::Request { id, call: Call::new(request) };
        node.step(Time::default(), input, &mut Effects::default());
    }

    /// The only member of a cluster, which has started with the keys of `backup`.
    fn restored(backup: Store) -> Broadcast {
        let config = config();
        let record = Record::bootstrap(config.node, config.name.clone(), ClusterId(7));
        let mut node = Broadcast::recover(config, Some(record));
        node.replica.restore(backup);
        node.step(Time::default(), Input::Start, &mut Effects::default());
        assert!(node.is_ready());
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
        }
    }

    /// A node that has just become a member.
    fn joined(now: Time, effects: &mut Effects) -> Broadcast {
        let mut joiner = Broadcast::recover(config(), None);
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
        joiner.join(now, welcome, effects);
        joiner
    }
}
