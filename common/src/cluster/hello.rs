//! The handshake: who the peer is, and whether this node talks to it.

use std::time::Duration;

use distdb_protocol::identity::{ClusterId, Incarnation, Keys, NodeId, NodeName, PublicKey};
use distdb_protocol::modes::Mode;
use serde::{Deserialize, Serialize};

use crate::cluster::generation::Generation;
use crate::config::StorageLimits;

/// The newest cluster version that this node supports. A cluster version fixes the formats of log
/// entries, messages and files. The node uses a version only once the cluster has agreed on it
/// ([`crate::node::Node::cluster_version`]).
pub const PROTOCOL: u32 = 7;

/// The oldest cluster version that this node serves: that of the previous release. A cluster at an
/// older version still opens, and is raised to this one by itself.
pub const PROTOCOL_MIN: u32 = 6;

/// The maximum size of a [`Hello`]. A longer first frame on a connection is treated as garbage.
pub const HELLO_BYTES_MAX: usize = 4_096;

/// The cap on the heartbeat interval that a peer announces.
const HEARTBEAT_MAX: Duration = Duration::from_secs(3_600);

/// The first frame that each side sends on a peer connection. It is JSON, so that any two versions
/// can read it: a receiver ignores the fields that it does not know.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// The oldest protocol version that the sender speaks.
    pub protocol_min: u32,
    /// The newest protocol version that the sender speaks; but see [`Self::newest`].
    pub protocol_max: u32,
    /// The newest protocol version that the sender offers to release 0.8.0, which requires it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub protocol_newest: Option<u32>,
    /// The sender's cluster; `None` until the sender has joined one.
    pub cluster: Option<ClusterId>,
    pub node: NodeId,
    pub name: NodeName,
    /// The sender's public keys. The daemon checks that the sender has authenticated this
    /// connection with the current key.
    pub keys: Keys,
    /// Where the sender can be dialled.
    pub address: String,
    pub incarnation: Incarnation,
    /// The version of the sender's entry in the member list
    /// ([`crate::cluster::members::Member::epoch`]). It rises at each start and each change of
    /// address.
    pub epoch: u64,
    /// The replication mode (raft, causal or broadcast) with which the cluster was created.
    pub mode: Mode,
    pub purpose: Purpose,
    /// The sender's heartbeat interval. Peers wait for several intervals before they close a silent
    /// link.
    pub heartbeat: Duration,
    /// The sender's Lamport clock when it sent the hello.
    pub clock: u64,
    /// The sender's last Raft log index, divided by 2^31. `distdbd recover` advances the index by
    /// at least 2^31, so a sender that has missed a recovery has a lower number than the recovered
    /// node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub generation: Option<Generation>,
    /// Whether the sender wants only a summary of the receiver's Raft log and members
    /// ([`Knowledge`](crate::cluster::survey::Knowledge)), instead of a full diagnostic report.
    /// Applies only to a connection that requests such a report.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub asks_knowledge: bool,
    /// Identifies the sender's process. The daemon adds it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub process: Option<DaemonIncarnationId>,
    /// Whether the sender has found another process running with its node id, and therefore stays
    /// out of the cluster. It then connects only to report that.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_excluded: bool,
    /// The sender's limits for history and quota.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limits: Option<StorageLimits>,
    /// Whether the sender understands incremental repair in broadcast mode. Every supported release
    /// does, but release 0.8.0 refuses a peer that does not say so.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub repairs_incrementally: bool,
    /// Whether the sender runs with `--observer`. A joining node is then never given a vote.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_observer: bool,
}

/// A random number that a daemon picks at startup, to distinguish two processes of the same member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct DaemonIncarnationId(pub u64);

/// The purpose of a connection.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Purpose {
    /// A long-lived connection for ordinary messages between the two nodes.
    #[default]
    Messages,
    /// The dialling node sends one snapshot; then the connection ends.
    Snapshot,
    /// A request to join the cluster. The answer is one [`crate::cluster::joining::Reception`];
    /// then the connection ends.
    Join,
    /// The dialled node sends its diagnostic report, for `debug bundle`; then the connection ends.
    Report,
    /// The dialled node sends its diagnostic report plus its recent activity, for `distdbctl top`.
    /// The activity contains key names, which a `Report` must not reveal.
    Activity,
}

/// What another node is in relation to this one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Relation {
    /// A member of the same cluster.
    Member(Keys),
    /// A former member, which can never come back.
    Removed,
    /// Any other node. It may only request to join.
    Stranger,
}

impl Relation {
    /// Returns whether the node is a member, and `key` is one of that member's keys.
    pub fn has_key(&self, key: PublicKey) -> bool {
        matches!(self, Self::Member(keys) if keys.contains(key))
    }
}

/// The answer to a [`Hello`] that is not accepted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refused {
    /// Why the hello was refused, for the refused node's log.
    pub reason: String,
    /// Whether the refused node was removed from the cluster.
    pub is_removed: bool,
}

/// Confirms that a complete snapshot has arrived, and is on the disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Received {
    /// The index of the last log entry that the snapshot covers.
    pub index: u64,
}

/// Why a peer's handshake is refused. The refusal changes no state.
///
/// Never reword the message of a variant that has no fields. A peer receives only that text, as
/// [`Refused::reason`], and released versions recognise the error by comparing the text with their
/// own.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HelloError {
    /// The two nodes have no protocol version in common.
    #[error(
        "it speaks peer protocol {0} to {1}, this node up to {PROTOCOL}; upgrade the older one"
    )]
    Version(u32, u32),
    /// The address leads back to this node.
    #[error("it is this node itself")]
    Itself,
    /// A node with another data directory has the same name.
    #[error("it has the same name as this node, {0}")]
    SameName(NodeName),
    /// The peer belongs to another cluster. The message does not reveal this node's cluster id.
    #[error("it belongs to another cluster, {0}")]
    Cluster(ClusterId),
    /// The peer names this cluster, but is not a member, or lacks that member's key.
    #[error("it is not a member and has to join first")]
    Stranger,
    /// The peer was removed.
    #[error("it was removed from the cluster")]
    Removed,
    /// Neither node has a cluster.
    #[error("neither node has joined a cluster")]
    NoCluster,
    /// Two nodes use copies of the same data directory.
    #[error(
        "a node with the same id is connected from another address; is its data directory a copy?"
    )]
    Copy,
    /// The address is invalid.
    #[error("its address {0:?} is not HOST:PORT")]
    Address(String),
    /// One of the two nodes has gone through a `distdbd recover` that the other has missed, so
    /// their logs have diverged.
    #[error("a recovery has split the cluster between these nodes; see distdbctl help recover")]
    Split,
    /// The dialled node stays out of the cluster, because another process is running with the same
    /// member identity.
    #[error("the dialled node has a twin, and stays out; run distdbctl explain there")]
    Excluded,
}

impl Hello {
    /// Creates the hello of a node that has no cluster, no keys and no heartbeats.
    pub fn new(node: NodeId, name: NodeName, address: String) -> Self {
        Self {
            protocol_min: PROTOCOL_MIN,
            protocol_max: PROTOCOL,
            protocol_newest: Some(PROTOCOL),
            cluster: None,
            node,
            name,
            keys: Keys::default(),
            address,
            incarnation: Incarnation::default(),
            epoch: 0,
            mode: Mode::Raft,
            purpose: Purpose::Messages,
            heartbeat: Duration::ZERO,
            clock: 0,
            generation: None,
            asks_knowledge: false,
            process: None,
            is_excluded: false,
            limits: None,
            repairs_incrementally: true,
            is_observer: false,
        }
    }

    /// Returns the newest protocol version that the sender speaks.
    ///
    /// A leader raises the cluster version only to the highest one that a member offers, and only
    /// if all of them support it. So until its cluster has reached [`PROTOCOL_MIN`], a node offers no
    /// more in the field that the previous release reads. Release 0.8.0 reads `protocol_newest`, and
    /// lowers its own `protocol_max`.
    pub fn newest(&self) -> u32 {
        self.protocol_newest.unwrap_or(0).max(self.protocol_max)
    }

    /// Whether the sender of this hello has missed a `distdbd recover` that this node has gone
    /// through. `ours` is this node's [`Generation`], which each recovery raises.
    ///
    /// Use this only for a sender that this node has never heard of. A known member may have a
    /// lower generation just because it lags behind.
    pub fn is_left_behind_by(&self, ours: Option<Generation>) -> bool {
        ours.zip(self.generation).is_some_and(|(ours, theirs)| ours.has_left_behind(theirs))
    }

    /// Checks whether this node, whose hello is `self`, accepts a peer with the hello `theirs`. A
    /// member may connect for any purpose. Any other node may connect only to join.
    ///
    /// # Errors
    ///
    /// Returns why the peer is refused. The error is sent to the peer, so it reveals no details
    /// beyond those in the peer's own hello.
    pub fn check(&self, theirs: &Self, relation: Relation) -> Result<(), HelloError> {
        if theirs.protocol_min > self.newest() || theirs.newest() < self.protocol_min {
            return Err(HelloError::Version(theirs.protocol_min, theirs.newest()));
        }
        self.check_relation(theirs, relation)?;
        if theirs.node == self.node {
            return Err(HelloError::Itself);
        }
        if theirs.name == self.name {
            return Err(HelloError::SameName(theirs.name.clone()));
        }
        if !is_address(&theirs.address) {
            return Err(HelloError::Address(theirs.address.chars().take(80).collect()));
        }
        Ok(())
    }

    fn check_relation(&self, theirs: &Self, relation: Relation) -> Result<(), HelloError> {
        let is_member = relation.has_key(theirs.keys.current);
        let wants_in = theirs.purpose == Purpose::Join;
        match (self.cluster, theirs.cluster) {
            (None, _) if wants_in => Err(HelloError::NoCluster),
            (Some(ours), Some(theirs)) if ours != theirs => Err(HelloError::Cluster(theirs)),
            (Some(_), Some(_)) if relation == Relation::Removed => Err(HelloError::Removed),
            (Some(_), _) if wants_in && (is_member || !matches!(relation, Relation::Member(_))) => {
                Ok(())
            }
            (Some(_), Some(_)) if is_member => Ok(()),
            (_, _) => Err(HelloError::Stranger),
        }
    }

    /// Returns how long the sender of this hello may stay silent before its connection is closed:
    /// the timeout `patience`, but at least three of the sender's heartbeat intervals.
    pub fn patience(&self, patience: Duration) -> Duration {
        patience.max(self.heartbeat.min(HEARTBEAT_MAX) * 3)
    }

    /// Returns whether this node is responsible for dialling `peer`. If not, `peer` dials this
    /// node.
    pub fn is_dialler_to(&self, peer: NodeId) -> bool {
        self.node < peer
    }
}

/// The maximum length of a `HOST:PORT` address.
pub const ADDRESS_BYTES_MAX: usize = 255;

/// Whether `text` has the form `HOST:PORT`. The host may be a name, which is resolved later.
pub fn is_address(text: &str) -> bool {
    text.rsplit_once(':').is_some_and(|(host, port)| {
        let plausible = !host.is_empty() && !host.contains(|c: char| c.is_whitespace());
        plausible
            && text.len() <= ADDRESS_BYTES_MAX
            && port.parse::<u16>().is_ok_and(|port| port != 0)
    })
}

#[cfg(test)]
mod tests {
    use distdb_protocol::identity::NAME_BYTES_MAX;
    use distdb_protocol::term::Index;

    use super::*;
    use crate::peer::frame::{self, Kind};

    fn hello(node: u64, name: &str, cluster: Option<u64>) -> Hello {
        let name = name.parse().expect("a name");
        let plain = Hello::new(NodeId(node), name, "127.0.0.1:7101".to_owned());
        Hello { cluster: cluster.map(ClusterId), ..plain }
    }

    #[test]
    fn the_longest_hello_fits_into_its_frame() {
        let key = PublicKey([255; 32]);
        let longest = Hello {
            protocol_min: u32::MAX,
            protocol_max: u32::MAX,
            protocol_newest: Some(u32::MAX),
            keys: Keys { current: key, next: Some(key) },
            address: "a".repeat(ADDRESS_BYTES_MAX),
            incarnation: Incarnation(u64::MAX),
            epoch: u64::MAX,
            mode: Mode::Broadcast,
            heartbeat: Duration::MAX,
            clock: u64::MAX,
            generation: Generation::of(Index(u64::MAX)),
            asks_knowledge: true,
            process: Some(DaemonIncarnationId(u64::MAX)),
            is_excluded: true,
            is_observer: true,
            limits: Some(StorageLimits {
                history_bytes: u64::MAX,
                history_events: u64::MAX,
                quota_bytes: Some(u64::MAX),
                memory_bytes: u64::MAX,
                is_quota_default: false,
                is_history_default: false,
            }),
            ..hello(1, &"n".repeat(NAME_BYTES_MAX), Some(1))
        };
        let mut bytes = Vec::new();
        frame::encode_json(Kind::Hello, &longest, &mut bytes);
        let frame = frame::decode(&bytes, HELLO_BYTES_MAX).expect("it fits").expect("complete");
        assert_eq!(frame.json(), Ok(longest));
    }

    #[test]
    fn only_the_previous_release_is_accepted_among_the_earlier_ones() {
        let check = |protocol_max, protocol_newest| {
            let theirs =
                Hello { protocol_min: 1, protocol_max, protocol_newest, ..hello(2, "b", Some(7)) };
            hello(1, "a", Some(7)).check(&theirs, Relation::Member(Keys::default()))
        };
        assert_eq!([check(6, Some(6)), check(5, Some(6))], [Ok(()), Ok(())]);
        assert_eq!(check(5, None), Err(HelloError::Version(1, 5)));
    }

    /// Released versions compare these exact texts.
    #[test]
    fn the_refusals_that_peers_compare_keep_their_texts() {
        let pinned = [
            (HelloError::Itself, "it is this node itself"),
            (HelloError::Stranger, "it is not a member and has to join first"),
            (HelloError::Removed, "it was removed from the cluster"),
            (HelloError::NoCluster, "neither node has joined a cluster"),
            (
                HelloError::Copy,
                "a node with the same id is connected from another address; is its data directory \
                 a copy?",
            ),
            (
                HelloError::Split,
                "a recovery has split the cluster between these nodes; see distdbctl help recover",
            ),
            (
                HelloError::Excluded,
                "the dialled node has a twin, and stays out; run distdbctl explain there",
            ),
        ];
        for (error, text) in pinned {
            assert_eq!(error.to_string(), text);
        }
    }

    /// P14, P15, M10: strangers, impostors and oneself are refused.
    #[test]
    fn only_nodes_of_the_same_cluster_or_of_none_are_welcome() {
        let ours = hello(1, "a", Some(7));
        let check = |theirs| ours.check(&theirs, Relation::Member(Keys::default()));
        assert_eq!(check(hello(2, "b", Some(7))), Ok(()));
        assert_eq!(check(hello(2, "b", None)), Err(HelloError::Stranger));
        let impostor = Hello { keys: Keys::of(PublicKey([1; 32])), ..hello(2, "b", Some(7)) };
        for purpose in [Purpose::Messages, Purpose::Snapshot, Purpose::Join] {
            assert_eq!(check(Hello { purpose, ..impostor.clone() }), Err(HelloError::Stranger));
        }
        assert_eq!(check(hello(1, "a", Some(7))), Err(HelloError::Itself));
        assert!(matches!(check(hello(2, "a", Some(7))), Err(HelloError::SameName(_))));
        for purpose in [Purpose::Messages, Purpose::Join] {
            let other = Hello { purpose, ..hello(2, "b", Some(8)) };
            assert_eq!(check(other), Err(HelloError::Cluster(ClusterId(8))));
        }
    }

    #[test]
    fn whoever_is_no_member_may_ask_to_join_and_nothing_else() {
        let ours = hello(1, "a", Some(7));
        let check = |purpose, cluster, relation| {
            ours.check(&Hello { purpose, ..hello(2, "b", cluster) }, relation)
        };
        for purpose in [Purpose::Messages, Purpose::Snapshot] {
            for cluster in [None, Some(7)] {
                let refused = check(purpose, cluster, Relation::Stranger);
                assert_eq!(refused, Err(HelloError::Stranger), "{purpose:?}, {cluster:?}");
            }
        }
        for cluster in [None, Some(7)] {
            assert_eq!(check(Purpose::Join, cluster, Relation::Stranger), Ok(()));
        }
        for purpose in [Purpose::Messages, Purpose::Snapshot, Purpose::Join] {
            let refusal = check(purpose, Some(7), Relation::Removed);
            assert_eq!(refusal, Err(HelloError::Removed));
        }
        let joining = hello(1, "a", None);
        let other = Hello { purpose: Purpose::Join, ..hello(2, "b", None) };
        assert_eq!(joining.check(&other, Relation::Stranger), Err(HelloError::NoCluster));
    }

    #[test]
    fn a_later_protocol_is_refused_before_anything_else_is_read() {
        let next = PROTOCOL + 1;
        let last = PROTOCOL + 2;
        let later =
            Hello { protocol_min: next, protocol_newest: Some(last), ..hello(2, "b", Some(7)) };
        let refused = hello(1, "a", Some(7)).check(&later, Relation::Member(Keys::default()));
        assert_eq!(refused, Err(HelloError::Version(next, last)));
    }

    #[test]
    fn an_address_has_a_host_and_a_port() {
        for good in ["127.0.0.1:1", "[::1]:7101", "node1.example:65535"] {
            assert!(is_address(good), "{good}");
        }
        for bad in ["", "a", ":1", "a:0", "a:b", "a b:1", "a:70000"] {
            assert!(!is_address(bad), "{bad}");
        }
    }
}
