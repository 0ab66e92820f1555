//! Heartbeats, which report a node's state to its peers.
//!
//! With [probes](crate::cluster::probing), a peer gets a heartbeat when it connects, with each
//! probe and each answer to a probe, and at each interval until its probes acknowledge the current
//! state.
//!
//! The state to acknowledge excludes the Lamport clock and the *mesh*, the hash of the node's
//! connections. Otherwise each write and each lost link would make all pairs of nodes exchange
//! heartbeats. Only a node that is not ready needs the mesh, and it keeps probing all its peers.

use std::collections::BTreeMap;
use std::sync::Arc;

use distdb_protocol::identity::{Incarnation, NodeId};
use distdb_protocol::time::Time;

use crate::modes::broadcast::message::{ComparisonReport, Heartbeat, Message};
use crate::modes::broadcast::{BroadcastReplica, Effects};

impl BroadcastReplica {
    /// Sends a heartbeat to all connected peers.
    pub(super) fn send_heartbeat(&self, effects: &mut Effects) {
        self.send_heartbeat_to(self.links.all(), effects);
    }

    pub(super) fn send_heartbeat_to(&self, to: &Arc<[NodeId]>, effects: &mut Effects) {
        if !self.ready || self.clock == 0 {
            return effects.send_each(to, Message::Heartbeat(self.heartbeat()));
        }
        effects.send_each(to, Message::Compare(self.heartbeat(), self.comparison_report()));
    }

    fn heartbeat(&self) -> Heartbeat {
        let number = self.number;
        let clock = self.clock;
        let ready = self.ready;
        let members = self.roster.hash;
        let mesh = self.mesh;
        let disk_full = self.disk_full;
        let doubt = self.sync.doubt;
        Heartbeat { number, clock, ready, members, mesh, disk_full, doubt }
    }

    /// Handles a peer's connection or disconnection: updates the hash of this node's connections,
    /// and restarts the comparison of keys with the peers.
    ///
    /// `new` is the peer that has just connected, if any. It is sent a heartbeat before any write.
    /// That tells it how many writes this node made before the connection began.
    pub(super) fn on_links_changed(
        &mut self,
        now: Time,
        new: Option<NodeId>,
        effects: &mut Effects,
    ) {
        self.restart_comparison(now);
        let mut mesh = self.links.connected();
        mesh.insert(self.config.node, self.incarnation);
        self.mesh = mesh_of(&mesh);
        if self.roster.is_probed {
            self.send_heartbeat_to(&new.into_iter().collect(), effects);
        } else {
            self.send_heartbeat(effects);
        }
    }

    /// Returns a hash of the state that this node announces in heartbeats, and a hash of its member
    /// list. If either changes, the peers need a new heartbeat.
    ///
    /// The first hash covers only the fields that peers must acknowledge.
    pub(crate) fn state(&self) -> (u64, u64) {
        (digest(&self.heartbeat()), self.roster.hash)
    }

    /// Returns a hash of the state that `peer` announced in its last heartbeat, or 0 if none has
    /// arrived on this connection. This node sends the hash back as an acknowledgement.
    pub(crate) fn state_of(&self, peer: NodeId) -> u64 {
        self.links.get(peer).map_or(0, |link| link.digest)
    }

    /// Records the `digest` of the last heartbeat that `peer` has received from this node.
    pub(crate) fn on_acknowledged(&mut self, peer: NodeId, digest: u64) {
        if let Some(link) = self.links.get_mut(peer) {
            link.acknowledged = digest;
        }
    }

    /// Returns a predicate that tells whether a peer needs no further heartbeats. It holds if both
    /// nodes serve clients, the peer has acknowledged this node's current heartbeat, and no
    /// comparison of their keys is pending.
    pub(crate) fn settled(&self) -> impl Fn(NodeId) -> bool {
        let (digest, _) = self.state();
        move |peer| {
            let link = self.links.get(peer).filter(|link| self.ready && link.ready);
            link.is_some_and(|link| link.acknowledged == digest && self.is_comparison_settled(link))
        }
    }

    pub(super) fn on_heartbeat(
        &mut self,
        now: Time,
        from: NodeId,
        beat: &Heartbeat,
        report: ComparisonReport,
        effects: &mut Effects,
    ) {
        let mut has_advanced = self.clock < beat.clock;
        self.see_clock(beat.clock);
        let missed = self.links.record_write_count(from, beat.number);
        self.observe_missed(from, missed, effects);
        has_advanced |= missed > 0;
        let same_members = beat.members == self.roster.hash;
        let link = self.links.get_mut(from).expect("only connected peers are heard");
        let has_changed = link.subscribed_at.is_none()
            || link.ready != beat.ready
            || link.same_members != same_members
            || link.mesh != beat.mesh
            || link.doubt != beat.doubt;
        let has_other_readiness = link.ready != beat.ready;
        link.subscribed_at.get_or_insert(beat.number);
        link.ready = beat.ready;
        link.digest = digest(beat);
        link.same_members = same_members;
        link.mesh = beat.mesh;
        link.disk_full = beat.disk_full;
        link.is_merged &= link.doubt == beat.doubt;
        link.doubt = beat.doubt;
        if self.config.is_traced && (has_changed || has_advanced) {
            self.observe_heartbeat(from, beat, effects);
        }
        if has_other_readiness {
            self.restart_comparison(now);
        }
        if beat.ready {
            self.on_comparison_report(now, from, report, effects);
        }
        // A Lamport clock of zero means that this node has seen no write, so it has no keys to
        // compare with its peers or to repair.
        if has_changed || self.ready && self.clock > 0 {
            self.consider_sync(now, effects);
        }
    }
}

/// Hashes the fields of a heartbeat whose changes a peer must acknowledge.
fn digest(beat: &Heartbeat) -> u64 {
    let flags = u64::from(beat.ready) | u64::from(beat.disk_full) << 1;
    let (node, incarnation) =
        beat.doubt.map_or((0, 0), |doubt| (doubt.node.0, doubt.incarnation.0));
    let bytes = [beat.number, flags, node, incarnation].map(u64::to_le_bytes);
    xxhash_rust::xxh3::xxh3_64(bytes.as_flattened())
}

/// Hashes the set of a node and its connected peers, for the `mesh` field of its heartbeats. Nodes
/// that are all connected with each other get the same hash.
pub fn mesh_of(connected: &BTreeMap<NodeId, Incarnation>) -> u64 {
    let bytes = postcard::to_stdvec(connected).expect("a map of numbers has no unsized part");
    xxhash_rust::xxh3::xxh3_64(&bytes)
}
