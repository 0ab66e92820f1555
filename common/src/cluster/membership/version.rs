//! The version of a cluster without a log.
//!
//! 1. The node that is asked to finalize checks that all members are connected to it, and support
//!    the new version. It saves the version, and then announces it.
//! 2. A member that hears of a later version saves it, and announces it to its own peers.
//! 3. A hello has the sender's version as the oldest that it speaks. So a member that has missed
//!    the change, or has just joined, is told when it connects, and an older program is refused.
//!
//! The version only grows, so no agreement is needed. Where Raft runs, its log has the version.

use crate::cluster::hello::{Hello, PROTOCOL};
use crate::cluster::membership::{Membership, MembershipGossip};
use crate::cluster::upgrade::UpgradeReadiness;
use crate::identity::NodeId;
use crate::ops::cluster::Settings;
use crate::ops::failure::Failure;
use crate::ops::reply::Reply;
use crate::time::Time;

impl Membership {
    /// The cluster's version; `None` if it has a log, or this node has not joined one.
    pub(crate) fn version(&self) -> Option<u32> {
        (self.cluster.is_some() && !self.config.mode.has_log()).then(|| self.members.version())
    }

    /// What is left to do of an upgrade, for people.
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
            self.members.version(),
            self.members.iter().map(|it| (&it.name, version_of(it.id))),
        )
    }

    /// Only for a node that has synced: until then, it may not have heard of all members.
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
        // An older program was started while the change was under way.
        let outdated = self.links.iter().filter(|(_, link)| link.version < version);
        for peer in outdated.map(|(peer, _)| peer).collect::<Vec<NodeId>>() {
            self.close(now, peer, "it does not know the cluster's version");
        }
        self.spread_version();
    }

    /// Sends the version to a newly connected peer, unless its hello shows that it has it.
    pub(super) fn send_version(&mut self, hello: &Hello) {
        let has_changed =
            |version: &u32| hello.protocol_min < *version && *version <= hello.protocol_max;
        if let Some(version) = self.version().filter(has_changed) {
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
