//! Tracks who the members are, and which of them are connected. All three modes build on this.
//!
//! Members exchange lists of members, addresses, keys and removals; these lists merge in any order.
//! Where Raft runs, it alone decides on joins and removals, and this layer follows.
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

use serde::{Deserialize, Serialize};

use crate::cluster::hello::{self, Hello, Purpose};
use crate::cluster::members::{Member, Members};
use crate::cluster::membership::links::MemberLinks;
use crate::config::Config;
use crate::identity::{ClusterId, Incarnation, NodeId, NodeName, PublicKey};
use crate::invitation::Invitations;
use crate::observe::Event;
use crate::time::Time;

/// What a restart reads back.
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
    /// The record of a new cluster's first node before its first start.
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
    /// Whether its record is on its way to the disk.
    is_syncing: bool,
    /// When its messages last left without waiting for the disk.
    sent_at: Time,
    /// Whether the last [`MembersView`] is out of date.
    is_roster_due: bool,
    links: MemberLinks,
    /// A node that wants the name of an absent member, and why it may not have it, once that is
    /// known.
    newcomer: Option<(Hello, Option<String>)>,
    /// When the next heartbeat is due, and when the peers' silence was last checked.
    beat_due: Option<Time>,
    looked_at: Time,
    /// Whether [`crate::cluster::probing`] has taken over from the heartbeats.
    is_probed: bool,
    actions: Vec<MembershipAction>,
}

/// Work for the owner. What it sends must wait until the [`Record`] is durable.
#[derive(Debug)]
pub(crate) enum MembershipAction {
    Send(NodeId, MembershipGossip),
    SendEach(Arc<[NodeId]>, MembershipGossip),
    /// Send a sign of life that does not wait for the disk.
    KeepAlive(Arc<[NodeId]>),
    Disconnect(NodeId),
    Observe(Event),
    /// Check whether the node with this key is at this address.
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

/// What a mode may have to react to.
#[derive(Debug, Clone, Copy)]
pub(crate) enum MembershipEvent {
    /// This node has got a cluster.
    Joined,
    /// This node has learned of members that it did not know.
    Learned,
    Unlinked(NodeId),
    /// Heartbeats are due.
    Beat,
}

/// A copy of what a mode needs to know of the members.
#[derive(Debug, Default)]
pub(crate) struct MembersView {
    pub(crate) has_joined: bool,
    /// Why this node has no cluster yet.
    pub(crate) wait_reason: Option<String>,
    pub(crate) is_removed: bool,
    /// Whether heartbeats go only with probes and their answers.
    pub(crate) is_probed: bool,
    /// All members but this node, in the order of their names.
    pub(crate) others: Vec<(NodeId, NodeName)>,
    /// See [`Members::hash`].
    pub(crate) hash: u64,
}

impl Membership {
    /// Restores it from its record; without one, the node has yet to join a cluster.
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
            is_roster_due: false,
            links: MemberLinks::default(),
            newcomer: None,
            beat_due: None,
            looked_at: Time::default(),
            is_probed: false,
            actions: Vec::new(),
        }
    }

    pub(crate) fn on_start(&mut self, now: Time) {
        self.observe(Event::Start { incarnation: self.incarnation });
        self.beat_due = Some(now.next_beat(self.config.heartbeat_interval));
        if self.cluster.is_some() {
            self.announce_self();
            self.note_absent(now);
            self.end_if_removed();
        }
    }

    /// When [`Self::on_tick`] is due.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.beat_due
    }

    /// The work that has come up since the last call, in order.
    pub(crate) fn take_actions(&mut self) -> Vec<MembershipAction> {
        std::mem::take(&mut self.actions)
    }

    /// The roster, if it has changed since the last call.
    pub(crate) fn take_roster(&mut self) -> Option<MembersView> {
        std::mem::take(&mut self.is_roster_due).then(|| self.roster())
    }

    pub(crate) fn roster(&self) -> MembersView {
        MembersView {
            has_joined: self.cluster.is_some(),
            wait_reason: self.wait_reason.clone(),
            is_removed: self.is_removed(),
            is_probed: self.is_probed,
            others: self.other_members().map(|it| (it.id, it.name.clone())).collect(),
            hash: self.members.hash(),
        }
    }

    /// How this node introduces itself to a peer.
    pub(crate) fn hello(&self) -> Hello {
        Hello {
            protocol_min: hello::PROTOCOL_MIN.max(self.version().unwrap_or(0)),
            protocol_max: hello::PROTOCOL,
            cluster: self.cluster,
            node: self.config.node,
            name: self.config.name.clone(),
            keys: self.keys(),
            address: self.config.address.clone(),
            incarnation: self.incarnation,
            epoch: self.members.named(&self.config.name).map_or(0, |member| member.epoch),
            mode: self.config.mode,
            purpose: Purpose::default(),
            heartbeat: self.config.heartbeat_interval,
            clock: 0,
        }
    }

    /// `None` until the node has a cluster.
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

    /// The entry of `node`, if this node has heard of it.
    pub(crate) fn member(&self, node: NodeId) -> Option<&Member> {
        self.members.get(node)
    }

    /// The entry of this node in the list of members.
    pub(crate) fn own_record(&self) -> Option<&Member> {
        self.members.named(&self.config.name).filter(|member| member.id == self.config.node)
    }

    /// All members but this node.
    pub(crate) fn other_members(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.id != self.config.node)
    }

    /// The invitations of a cluster without a log.
    pub(crate) fn invitations(&self) -> &Invitations {
        &self.members.invitations
    }

    /// Whether there is a record that has not been given to the disk yet.
    pub(crate) fn is_unsaved(&self) -> bool {
        self.is_unsaved && self.cluster.is_some()
    }

    /// Whether a record is on its way to the disk.
    pub(crate) fn is_syncing(&self) -> bool {
        self.is_syncing
    }

    /// A batch of steps has ended.
    pub(crate) fn on_flush(&mut self, now: Time) {
        if !self.is_unsaved() && !self.is_syncing {
            self.sent_at = now;
        }
    }

    /// The record, if it has changed. With `is_syncing`, [`Self::on_durable`] follows. Cluster and
    /// members must be in one record: after a crash in between, the node would think it is alone.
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
