//! A *doubt* marks a node that began to serve while another member, which may have had all keys,
//! was absent.
//!
//! 1. A doubt is identified by the node and the incarnation in which it began. The node reports it
//!    in its heartbeats. A node that syncs from it inherits the doubt.
//! 2. A node in doubt merges the state of each ready peer that has a different doubt, or none. From
//!    then on it has the smaller of the two doubts; having none counts as the smallest.
//!
//! So a doubt ends only by a merge with a node that has none, however many nodes share it. If all
//! nodes have one, it stays, and costs nothing: all connected nodes share the same.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::broadcast::{BroadcastReplica, Effects};
use crate::identity::{Incarnation, NodeId};
use crate::time::Time;

/// Named after the node that found no ready member, and its start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Doubt {
    pub node: NodeId,
    pub incarnation: Incarnation,
}

impl BroadcastReplica {
    pub(super) fn own_doubt(&self) -> Doubt {
        Doubt { node: self.config.node, incarnation: self.incarnation }
    }

    /// Merges the states of ready peers that may have keys which this node lacks. A failed merge is
    /// tried again at the next heartbeat.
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

    /// The state of `donor` was merged. When that began, the donor's doubt was `theirs`.
    pub(super) fn settle_doubt(&mut self, donor: NodeId, theirs: Option<Doubt>) {
        self.sync.doubt = if self.ready { self.sync.doubt.min(theirs) } else { theirs };
        if let Some(link) = self.links.get_mut(donor) {
            link.is_merged = link.doubt == theirs;
        }
    }
}
