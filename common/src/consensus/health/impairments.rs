//! The faults that a member's progress does not show: a slow disk, and missing links.
//!
//! Two followers without a link to each other both keep up, but can't elect a leader together. So
//! each voter that does not lead reports the members to which it has no link. It omits observers
//! that the leader can't reach either, because an absent observer would otherwise cause reports
//! forever.

use std::collections::BTreeSet;
use std::time::Duration;

use distdb_protocol::identity::NodeId;
use distdb_protocol::ops::status::MemberProgress;
use distdb_protocol::time::Time;

use crate::consensus::Raft;
use crate::consensus::configuration::Configuration;
use crate::consensus::health::catch_up::HANG_TIME;
use crate::consensus::message::Impairments;

/// A disk counts as slow if a sync takes longer than this. Shorter syncs are acceptable even in an
/// urgent promotion, when a stopping voter waits to be replaced.
const SYNC_TIME_MAX: Duration = Duration::from_secs(1);

/// An idle node with a slow disk syncs again after this time, to see whether the disk is still
/// slow.
const RETEST_PAUSE: Duration = Duration::from_secs(5);

impl Raft {
    /// A message that names two voters which are connected to this node but not to each other;
    /// `None` if there are none.
    pub(crate) fn unlinked_voters(&self) -> Option<String> {
        let members = self.configuration();
        let (one, other) =
            self.missing_links(members).find(|(_, other)| members.is_voter(*other))?;
        Some(format!("{} has no link to {}", members.get(one)?.name, members.get(other)?.name))
    }

    /// Lists the broken connections between members, as pairs `(voter, other)`: `voter` reports
    /// that it can't reach `other`, although this node can. Members that are shutting down are
    /// omitted, because they are expected to lose their connections.
    fn missing_links(&self, members: &Configuration) -> impl Iterator<Item = (NodeId, NodeId)> {
        let stays = |node: &NodeId| !self.is_stopping(*node);
        members.voters().filter(stays).flat_map(move |voter| {
            let unreached = self
                .impairments_of(voter)
                .into_iter()
                .flat_map(|impairments| &impairments.unreached);
            let others =
                unreached.copied().filter(move |other| self.is_connected(*other) && stays(other));
            others.map(move |other| (voter, other))
        })
    }

    /// The members that lack a link to a voter.
    pub(in crate::consensus) fn unlinked_members(
        &self,
        members: &Configuration,
    ) -> BTreeSet<NodeId> {
        let mut unlinked = BTreeSet::new();
        for (voter, other) in self.missing_links(members) {
            unlinked.insert(other);
            if members.is_voter(other) {
                unlinked.insert(voter);
            }
        }
        unlinked
    }

    pub(in crate::consensus) fn has_slow_disk(&self, member: NodeId) -> bool {
        self.impairments_of(member).is_some_and(|impairments| impairments.is_disk_slow)
    }

    /// Whether this node's disk may be hanging: the node is stalled, or a sync has taken half of
    /// [`HANG_TIME`].
    ///
    /// A hung disk makes a node drop healthy connections after about that time. So while this is
    /// true, a lost connection is not counted as a failure of the peer.
    pub(in crate::consensus) fn may_hang(&self, now: Time) -> bool {
        self.health.gauge.progress() == MemberProgress::Stalled
            || self.health.gauge.sync_time(now) >= HANG_TIME / 2
    }

    fn impairments_of(&self, member: NodeId) -> Option<&Impairments> {
        if member == self.config.node {
            Some(&self.health.impairments)
        } else {
            self.health.exchange.impairments_of(member)
        }
    }

    pub(super) fn is_slow_sync_old(&self, now: Time) -> bool {
        let age = self.health.gauge.time_since_sync(now);
        self.health.impairments.is_disk_slow && age >= RETEST_PAUSE
    }

    pub(super) fn review_impairments(&mut self, now: Time) {
        let is_disk_slow = self.health.gauge.sync_time(now) > SYNC_TIME_MAX;
        self.health.impairments.is_disk_slow = is_disk_slow;
        let position = Some((self.configuration_id(), self.leads()));
        if std::mem::replace(&mut self.health.links_listed_for, position) != position {
            self.health.impairments.unreached = self.unreached_members();
        }
    }

    fn unreached_members(&self) -> Vec<NodeId> {
        let own = self.config.node;
        let members = self.configuration();
        if self.leads() || !members.is_voter(own) {
            return Vec::new();
        }
        let present_spares = members.spares().filter(|spare| self.down_for(*spare).is_zero());
        let all = members.voters().chain(present_spares);
        all.filter(|node| *node != own && !self.is_connected(*node)).collect()
    }
}
