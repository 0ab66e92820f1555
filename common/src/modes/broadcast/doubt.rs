//! A *doubt* marks a node that may lack keys: it began to serve clients while another member, which
//! may have had all keys, was absent.
//!
//! 1. A doubt is identified by the node and the incarnation in which it began. The node reports the
//!    doubt in its heartbeats. A starting node inherits the doubt of the donor that it syncs from.
//! 2. A node in doubt merges the keys of each ready peer that has a different doubt, or none. From
//!    then on it has the smaller of the two doubts; having none counts as the smallest.
//!
//! So a doubt ends only by a merge with a node that has none, however many nodes share it. If all
//! nodes are in doubt, they end up with the same doubt, which stays and causes no further merges.

use std::collections::BTreeSet;

use distdb_protocol::identity::{Incarnation, NodeId};
use distdb_protocol::time::Time;
use serde::{Deserialize, Serialize};

use crate::modes::broadcast::{BroadcastReplica, Effects};

/// A flag that says that a node's copy of the keys may be incomplete. It arises when a node begins
/// to serve clients without having found a member to fetch the keys from, and spreads to nodes that
/// copy its keys. The fields identify that first node and its incarnation (start count).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Doubt {
    pub node: NodeId,
    pub incarnation: Incarnation,
}

impl BroadcastReplica {
    pub(super) fn own_doubt(&self) -> Doubt {
        Doubt { node: self.config.node, incarnation: self.incarnation }
    }

    /// If this node may lack keys, starts to fetch them from the peers that serve clients. A failed
    /// attempt is retried at the next heartbeat.
    ///
    /// A [`Doubt`] names the node whose incomplete copy this node has. Peers with the same `Doubt`
    /// have that copy too, so they are skipped.
    pub(super) fn consider_doubt(&mut self, now: Time, effects: &mut Effects) {
        if self.sync.doubt.is_none() || self.sync.is_under_way() {
            return;
        }
        let has_other = self
            .links
            .iter()
            .filter(|(_, link)| link.ready && link.doubt != self.sync.doubt && !link.is_merged);
        let left: BTreeSet<_> = has_other.map(|(peer, _)| peer).collect();
        if !left.is_empty() {
            self.begin_repair(now, None, left, effects);
        }
    }

    /// Updates whether this node may lack keys, after it has merged the keys of the peer `donor`.
    /// `theirs` is `None` if the donor's keys were complete when the merge began.
    ///
    /// A starting node has only the donor's keys, so it adopts `theirs`. For a node that serves
    /// clients, a complete donor ends the [`Doubt`]. If both have a `Doubt`, the one with the lower
    /// node id and start count wins. All nodes thus converge on one, and stop merging.
    pub(super) fn update_doubt_after_merge(&mut self, donor: NodeId, theirs: Option<Doubt>) {
        self.sync.doubt = if self.ready { self.sync.doubt.min(theirs) } else { theirs };
        if let Some(link) = self.links.get_mut(donor) {
            link.is_merged = link.doubt == theirs;
        }
    }
}
