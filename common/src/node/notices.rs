//! What only a member itself knows, and its peers need for `health`, `member remove` and the
//! raise of an old cluster version.
//!
//! Notices concern one link, and are never stored.

use std::collections::BTreeMap;

use distdb_protocol::clock::VectorClock;
use distdb_protocol::identity::{InvitationId, NodeId, NodeName};
use serde::{Deserialize, Serialize};

use super::{Message, Node};
use crate::cluster::hello::Hello;
use crate::cluster::limits::MemberLimits;
use crate::cluster::upgrade::Exposure;
use crate::consensus::Standing;
use crate::step::Effects;

/// A member's report about itself, or about members that are down.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Notice {
    /// The sender's faults have changed. On a new link, it has none until it says so.
    Faults(Faults),
    /// The sender has stopped cleanly, and holds exactly these causal writes.
    Stopped(VectorClock),
    /// Sent on each link and after each change, until the cluster is at version 6.
    Exposure(Exposure),
    /// Sent on each link: the limits of the members to which the sender has no link.
    Limits(MemberLimits),
}

/// The faults of a member that make `health` fail on all members.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Faults {
    /// Whether its state or its committed entries differ from the leader's.
    pub is_diverged: bool,
    /// The secret in its `--secret-file`, if the cluster has never accepted it.
    pub unknown_secret: Option<InvitationId>,
}

#[derive(Debug, Default)]
pub(super) struct Notices {
    /// The secret in this node's `--secret-file`.
    secret: Option<InvitationId>,
    /// This node's faults, as all peers but those in `new` know them.
    announced: Faults,
    /// The peers that have connected since the last flush.
    new: Vec<NodeId>,
    faults: BTreeMap<NodeId, Faults>,
    /// For each member that has stopped cleanly: the epoch of its entry in the member list, which
    /// rises when it starts again, and its causal writes.
    stops: BTreeMap<NodeId, (u64, VectorClock)>,
}

impl Notices {
    pub(super) fn set_secret(&mut self, secret: Option<InvitationId>) {
        self.secret = secret;
    }

    pub(super) fn new_peers(&self) -> &[NodeId] {
        &self.new
    }
}

impl Node {
    pub(super) fn begin_notices(&mut self, hello: &Hello) {
        let Notices { new, faults, stops, .. } = &mut self.notices;
        let is_kept = |id: &NodeId| *id != hello.node && self.membership.member(*id).is_some();
        faults.retain(|id, _| is_kept(id));
        // A stopping process may accept one more link, so only a later epoch voids its report.
        stops.retain(|id, (epoch, _)| is_kept(id) || *id == hello.node && hello.epoch <= *epoch);
        new.push(hello.node);
        self.raise_checks.exposures.remove(&hello.node);
    }

    pub(super) fn on_notice(&mut self, from: NodeId, notice: Notice) {
        match notice {
            Notice::Faults(faults) => drop(self.notices.faults.insert(from, faults)),
            Notice::Exposure(exposure) => drop(self.raise_checks.exposures.insert(from, exposure)),
            Notice::Limits(limits) => self.hear_limits(limits),
            Notice::Stopped(clock) => {
                let Some(member) = self.membership.member(from) else { return };
                self.notices.stops.insert(from, (member.epoch, clock));
            }
        }
    }

    /// Sends this node's notices to the peers that don't know them yet.
    pub(super) fn send_notices(&mut self, effects: &mut Effects<Self>) {
        let faults = self.own_faults();
        let new = std::mem::take(&mut self.notices.new);
        if std::mem::replace(&mut self.notices.announced, faults) != faults {
            self.notify(self.membership.peers(), &Notice::Faults(faults), effects);
        } else if faults != Faults::default() {
            self.notify(&new, &Notice::Faults(faults), effects);
        }
        if !new.is_empty() {
            let absent = self.limits_of_absent();
            if !absent.0.is_empty() {
                self.notify(&new, &Notice::Limits(absent), effects);
            }
        }
    }

    /// Tells the peers which causal writes this node holds, once it accepts no more.
    pub(super) fn announce_last_writes(&self, effects: &mut Effects<Self>) {
        if let Some(causal) = self.causal.as_ref().filter(|_| self.has_causal_keys()) {
            self.notify(self.membership.peers(), &Notice::Stopped(causal.clock().clone()), effects);
        }
    }

    pub(super) fn notify(&self, peers: &[NodeId], notice: &Notice, effects: &mut Effects<Self>) {
        for peer in peers.iter().filter(|peer| self.is_connected(**peer)) {
            effects.send(*peer, Message::Notice(notice.clone()));
        }
    }

    /// The causal writes that `member` reported at its clean stop, unless it has run since.
    pub(super) fn writes_at_stop(&self, member: NodeId) -> Option<&VectorClock> {
        let (epoch, clock) = self.notices.stops.get(&member)?;
        (self.membership.member(member)?.epoch == *epoch).then_some(clock)
    }

    fn own_faults(&self) -> Faults {
        let invitations = self.invitations();
        // A cluster without a secret adopts the first one that a member offers.
        let is_unknown = |id: &InvitationId| {
            invitations.get(*id).is_none() && !invitations.would_adopt(*id) && self.is_ready()
        };
        Faults {
            is_diverged: self.raft().is_some_and(|raft| raft.standing() == Standing::Diverged),
            unknown_secret: self.notices.secret.filter(is_unknown),
        }
    }

    /// Whether the connected peer `member` has reported that it has diverged.
    pub(crate) fn has_diverged(&self, member: NodeId) -> bool {
        self.notices.faults.get(&member).is_some_and(|faults| faults.is_diverged)
    }

    /// Describes the faults of this node and its connected peers, each with its subject.
    pub(crate) fn member_faults(&self) -> Vec<(&'static str, String)> {
        let connected = self.notices.faults.iter().filter(|(id, _)| self.is_connected(**id));
        let others = connected
            .filter_map(|(id, faults)| Some((&self.membership.member(*id)?.name, *faults)));
        let mut described = Vec::new();
        for (name, faults) in others.chain([(&self.config.name, self.own_faults())]) {
            if faults.is_diverged && *name != self.config.name {
                described.push(("diverged", describe_divergence(name)));
            }
            described.extend(faults.unknown_secret.map(|id| ("secret", describe_secret(name, id))));
        }
        described
    }
}

fn describe_divergence(member: &NodeName) -> String {
    format!(
        "{member} has diverged: its committed entries or its state conflict with the leader's; \
         run distdbctl explain there"
    )
}

fn describe_secret(member: &NodeName, secret: InvitationId) -> String {
    format!(
        "the cluster does not accept the secret of --secret-file on {member} ({secret}); correct \
         the file, or to rotate, run distdbctl secret add NEW and distdbctl secret remove OLD \
         (distdbctl help rotate has all steps)"
    )
}
