//! How a cluster without a Raft log raises its cluster version.
//!
//! 1. The node that is asked to finalize checks that all members are connected to it, and support
//!    the new version. It saves the version, and then announces it.
//! 2. A member that hears of a later version saves it, and announces it to its own peers.
//! 3. A hello gives the sender's cluster version as the oldest protocol version that it speaks. So
//!    a member that has missed the change, or has just joined, is sent the version when it
//!    connects, and an older daemon is refused.
//!
//! A stored version below [`PROTOCOL_MIN`] counts as that version. It is saved and announced only
//! once the node has found the raise harmless, and has a link or is the only member. So a node that
//! its peers refuse can still go back to its former release.
//!
//! The version only grows, so no consensus is needed. A cluster with a Raft log stores its version
//! in that log instead.

use distdb_protocol::identity::NodeId;
use distdb_protocol::ops::cluster::Settings;
use distdb_protocol::ops::failure::Failure;
use distdb_protocol::ops::reply::Reply;
use distdb_protocol::time::Time;

use crate::cluster::hello::{Hello, PROTOCOL, PROTOCOL_MIN};
use crate::cluster::membership::{Membership, MembershipGossip};
use crate::cluster::upgrade::UpgradeReadiness;

impl Membership {
    /// Returns the cluster version, or `None` if the cluster has a Raft log or this node has not
    /// joined.
    pub(crate) fn version(&self) -> Option<u32> {
        let is_gossiped = self.cluster.is_some() && !self.config.mode.has_log();
        is_gossiped.then(|| self.served_version())
    }

    fn served_version(&self) -> u32 {
        self.members.version().max(PROTOCOL_MIN)
    }

    /// Whether the cluster has no Raft log, and its stored version has yet to be raised.
    pub(crate) fn has_old_version(&self) -> bool {
        self.version().is_some() && self.members.version() < PROTOCOL_MIN
    }

    /// Saves and announces [`PROTOCOL_MIN`], unless this node reaches none of its peers.
    pub(crate) fn raise_old_version(&mut self) {
        if !self.peers().is_empty() || self.other_members().next().is_none() {
            self.is_unsaved |= self.members.raise_version(PROTOCOL_MIN);
            self.spread_version();
        }
    }

    /// Returns a message for the operator on what remains to be done of an upgrade, if anything.
    pub(crate) fn upgrade_advice(&self) -> Option<String> {
        self.upgrade().advice(self.version()?)
    }

    fn upgrade(&self) -> UpgradeReadiness {
        let version_of = |member| {
            if member == self.config.node {
                Some(PROTOCOL)
            } else {
                self.links.get(member).map(|link| link.version)
            }
        };
        UpgradeReadiness::of(
            self.served_version(),
            self.members.iter().map(|member| (&member.name, version_of(member.id))),
        )
    }

    /// Carries out `upgrade finalize` in a cluster without a Raft log: raises the cluster version
    /// to the newest one that any member supports. Fails if another member lacks that version or is
    /// down.
    ///
    /// Call this only after the node has caught up with its peers, because until then it may not
    /// know all members.
    pub(crate) fn finalize(&mut self) -> Result<Reply, Failure> {
        let version = self.upgrade().target()?;
        let changed = self.members.raise_version(version);
        self.is_unsaved |= changed;
        self.spread_version();
        Ok(Reply::Settings(Settings { seats: 0, voters: 0, version, changed }))
    }

    pub(crate) fn on_version(&mut self, now: Time, version: u32) {
        if self.version().is_none() || !self.members.raise_version(version) {
            return;
        }
        self.is_unsaved = true;
        // Disconnect peers that don't support the new cluster version. All members supported it
        // when the upgrade began, but one may have restarted with an older release since.
        let outdated = self.links.iter().filter(|(_, link)| link.version < version);
        for peer in outdated.map(|(peer, _)| peer).collect::<Vec<NodeId>>() {
            self.close(now, peer, "it does not know the cluster's version");
        }
        self.spread_version();
    }

    /// Sends the cluster version to a newly connected peer, if the peer supports it but has not
    /// adopted it yet. A peer reports its current cluster version as `hello.protocol_min`.
    pub(super) fn send_version(&mut self, hello: &Hello) {
        let version = self.members.version();
        if self.version().is_some() && hello.protocol_min < version && version <= hello.newest() {
            self.send(hello.node, MembershipGossip::Version(version));
        }
    }

    fn spread_version(&mut self) {
        let version = self.members.version();
        let knowing = self.links.iter().filter(|(_, link)| link.version >= version);
        for peer in knowing.map(|(peer, _)| peer).collect::<Vec<NodeId>>() {
            self.send(peer, MembershipGossip::Version(version));
        }
    }
}
