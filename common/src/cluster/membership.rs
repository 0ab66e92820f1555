//! Tracks who the members are, and which of them are connected. All three modes build on this.
//!
//! Members gossip their lists of members, addresses, keys and removals; these lists merge in any
//! order. In a cluster with a Raft log, only Raft decides on joins and removals, and this layer
//! follows its decisions.
//!
//! `Membership` does no IO, and knows no mode. Its owner calls the `on_*` methods, queries it, and
//! carries out the `MembershipAction`s that it has collected.
//!
//! | file | what it decides |
//! |---|---|
//! | `links` | which peers are connected, and when a silent one is given up |
//! | `admission` | who becomes a member, and how the others hear of it |
//! | `removal` | who leaves, and who may take over a name |
//! | `key_rotation` | when a member may use a new key |
//! | `version` | the version of a cluster without a log |

mod admission;
mod key_rotation;
mod links;
mod removal;
mod version;

use std::sync::Arc;

use distdb_protocol::identity::{ClusterId, Incarnation, NodeId, NodeName, PublicKey};
use distdb_protocol::invitation::Invitations;
use distdb_protocol::time::Time;
use serde::{Deserialize, Serialize};

use crate::cluster::hello::{self, Hello, Purpose};
use crate::cluster::members::{Member, Members};
use crate::cluster::membership::links::MemberLinks;
use crate::config::Config;
use crate::observe::Event;

/// The membership state that a node saves to disk, and restores after a restart.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    pub node: NodeId,
    pub name: NodeName,
    pub cluster: ClusterId,
    pub incarnation: Incarnation,
    /// The members that the node knew, and those that were removed.
    pub members: Members,
}

impl Record {
    /// Creates the membership state to save for a new cluster's first node, before that node's
    /// first start.
    pub fn bootstrap(node: NodeId, name: NodeName, cluster: ClusterId) -> Self {
        let incarnation = Incarnation(0);
        Self { node, name, cluster, incarnation, members: Members::default() }
    }
}

/// The members that a node knows, and its links to them.
#[derive(Debug)]
pub(crate) struct Membership {
    config: Config,
    cluster: Option<ClusterId>,
    /// Why this node has no cluster yet.
    wait_reason: Option<String>,
    incarnation: Incarnation,
    members: Members,
    /// Whether there are changes that a restart would lose.
    is_unsaved: bool,
    /// Whether a [`Record`] was handed to the disk and is not durable yet.
    is_syncing: bool,
    /// The last time at which outgoing messages were free to be sent. Messages are held back while
    /// the membership state is being saved, so an old time reveals a stalled disk.
    sent_at: Time,
    /// Whether the last [`MembersView`] that was handed out is out of date.
    is_view_stale: bool,
    links: MemberLinks,
    /// A pending request to join under the name of an absent member. The request is granted only
    /// after this node has dialled the joining node back, to verify its address. The `String` is
    /// set if that failed, and says why.
    newcomer: Option<(Hello, Option<String>)>,
    /// When the next heartbeat must be sent. `None` before the node has started, and after
    /// SWIM-style probes have replaced the regular heartbeats.
    beat_due: Option<Time>,
    /// When the peers' silence was last checked.
    silence_checked_at: Time,
    /// Whether SWIM-style probes ([`crate::cluster::probing`]) have replaced the regular heartbeats
    /// between all members.
    is_probed: bool,
    actions: Vec<MembershipAction>,
}

/// A side effect that [`Membership`] asks its caller to perform, since it does no I/O itself. The
/// caller must hold back messages until the membership state ([`Record`]) is durable on disk.
#[derive(Debug)]
pub(crate) enum MembershipAction {
    Send(NodeId, MembershipGossip),
    SendEach(Arc<[NodeId]>, MembershipGossip),
    /// Send these peers a keep-alive at once, without waiting for the disk.
    KeepAlive(Arc<[NodeId]>),
    Disconnect(NodeId),
    Observe(Event),
    /// Dial this address, and check that the node with this id and public key answers there.
    Verify(NodeId, PublicKey, String),
    MakeKey,
    /// This node was removed: stop it.
    Retire,
    Notify(Time, MembershipEvent),
}

/// The messages that members exchange about the membership.
#[derive(Debug)]
pub(crate) enum MembershipGossip {
    Members(Members),
    RotateKey,
    Version(u32),
}

/// A membership event to which a replication mode may have to react.
#[derive(Debug, Clone, Copy)]
pub(crate) enum MembershipEvent {
    /// This node has joined or created a cluster.
    Joined,
    /// This node has learned of members that it did not know.
    Learned,
    Unlinked(NodeId),
    /// It is time for each replication mode to send its heartbeats.
    Beat,
}

/// A snapshot of the membership, with what the replication modes need to know.
#[derive(Debug, Default)]
pub(crate) struct MembersView {
    pub(crate) has_joined: bool,
    /// Why this node has no cluster yet.
    pub(crate) wait_reason: Option<String>,
    pub(crate) is_removed: bool,
    /// Whether failure detection uses SWIM-style probes, instead of regular heartbeats between all
    /// members. If so, the replication modes' heartbeats are only piggybacked on probes and their
    /// answers.
    pub(crate) is_probed: bool,
    /// All members but this node, in the order of their names.
    pub(crate) others: Vec<(NodeId, NodeName)>,
    /// The hash of the member list; see [`Members::hash`].
    pub(crate) hash: u64,
}

impl Membership {
    /// Restores the membership from its saved record. Without a record, the node has yet to join a
    /// cluster.
    pub(crate) fn recover(config: Config, record: Option<Record>) -> Self {
        let (cluster, incarnation, members) = match record {
            Some(record) => (Some(record.cluster), record.incarnation, record.members),
            None => (None, Incarnation(0), Members::default()),
        };
        Self {
            config,
            cluster,
            wait_reason: None,
            incarnation: incarnation.next(),
            members,
            is_unsaved: false,
            is_syncing: false,
            sent_at: Time::default(),
            is_view_stale: false,
            links: MemberLinks::default(),
            newcomer: None,
            beat_due: None,
            silence_checked_at: Time::default(),
            is_probed: false,
            actions: Vec::new(),
        }
    }

    pub(crate) fn on_start(&mut self, now: Time) {
        self.observe(Event::Start { incarnation: self.incarnation });
        self.beat_due = Some(now.next_beat(self.config.heartbeat_interval));
        if self.cluster.is_some() {
            self.announce_self();
            self.start_absence_timers(now);
            self.end_if_removed();
        }
    }

    /// Returns when [`Self::on_tick`] must be called next.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.beat_due
    }

    /// Takes the actions collected since the last call, in order.
    pub(crate) fn take_actions(&mut self) -> Vec<MembershipAction> {
        std::mem::take(&mut self.actions)
    }

    /// Returns a new view of the members, if they have changed since the last call.
    pub(crate) fn take_roster(&mut self) -> Option<MembersView> {
        std::mem::take(&mut self.is_view_stale).then(|| self.roster())
    }

    pub(crate) fn roster(&self) -> MembersView {
        MembersView {
            has_joined: self.cluster.is_some(),
            wait_reason: self.wait_reason.clone(),
            is_removed: self.is_removed(),
            is_probed: self.is_probed,
            others: self.other_members().map(|member| (member.id, member.name.clone())).collect(),
            hash: self.members.hash(),
        }
    }

    /// Returns the hello with which this node introduces itself to a peer.
    pub(crate) fn hello(&self) -> Hello {
        Hello {
            protocol_min: self.version().unwrap_or(hello::PROTOCOL_MIN),
            cluster: self.cluster,
            keys: self.keys(),
            incarnation: self.incarnation,
            epoch: self.members.named(&self.config.name).map_or(0, |member| member.epoch),
            mode: self.config.mode,
            purpose: Purpose::default(),
            heartbeat: self.config.heartbeat_interval,
            clock: 0,
            ..Hello::new(self.config.node, self.config.name.clone(), self.config.address.clone())
        }
    }

    /// Returns the cluster id, or `None` until the node has joined a cluster.
    pub(crate) fn cluster(&self) -> Option<ClusterId> {
        self.cluster
    }

    pub(crate) fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    /// All members, this node included.
    pub(crate) fn members(&self) -> &Members {
        &self.members
    }

    pub(crate) fn member(&self, node: NodeId) -> Option<&Member> {
        self.members.get(node)
    }

    /// Returns this node's own record in the member list.
    pub(crate) fn own_record(&self) -> Option<&Member> {
        self.members.named(&self.config.name).filter(|member| member.id == self.config.node)
    }

    /// Iterates over all members except this node.
    pub(crate) fn other_members(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.id != self.config.node)
    }

    /// Returns the invitations of a cluster without a Raft log.
    pub(crate) fn invitations(&self) -> &Invitations {
        &self.members.invitations
    }

    /// Returns whether there are changes that have not been handed to the disk yet.
    pub(crate) fn is_unsaved(&self) -> bool {
        self.is_unsaved && self.cluster.is_some()
    }

    /// Returns whether a [`Record`] was handed to the disk and is not durable yet.
    pub(crate) fn is_syncing(&self) -> bool {
        self.is_syncing
    }

    /// Notes that outgoing messages could be sent at `now`, unless they are waiting for the
    /// membership state to be saved. If that time (`sent_at`) stops advancing, the disk has
    /// stalled. Call this after each batch of inputs.
    pub(crate) fn on_flush(&mut self, now: Time) {
        if !self.is_unsaved() && !self.is_syncing {
            self.sent_at = now;
        }
    }

    /// Returns the membership state to save, or `None` if it is unchanged. Pass `is_syncing = true`
    /// if the save completes later, and call [`Self::on_durable`] when it does.
    ///
    /// Save the record atomically. A crash that kept the cluster id but lost the member list would
    /// leave the node believing that it is the only member.
    pub(crate) fn take_record(&mut self, is_syncing: bool) -> Option<Record> {
        let cluster = self.cluster.filter(|_| self.is_unsaved)?;
        self.is_unsaved = false;
        self.is_syncing = is_syncing;
        Some(Record {
            node: self.config.node,
            name: self.config.name.clone(),
            cluster,
            incarnation: self.incarnation,
            members: self.members.clone(),
        })
    }

    pub(crate) fn on_durable(&mut self) {
        self.is_syncing = false;
    }

    fn observe(&mut self, event: Event) {
        self.actions.push(MembershipAction::Observe(event));
    }

    fn send(&mut self, to: NodeId, gossip: MembershipGossip) {
        self.actions.push(MembershipAction::Send(to, gossip));
    }
}
