//! Heartbeats: they tell peers in which state a node is.

use std::collections::BTreeMap;

use crate::broadcast::message::{Heartbeat, Message};
use crate::broadcast::{Effects, Replica};
use crate::identity::{Incarnation, NodeId};
use crate::time::Time;

impl Replica {
    /// Sends a heartbeat to all connected peers: at regular intervals, and when this node's state
    /// changes.
    pub(super) fn send_heartbeat(&self, effects: &mut Effects) {
        let (number, clock, ready) = (self.number, self.clock, self.ready);
        let (members, mesh) = (self.roster.hash, self.mesh());
        let (disk_full, doubt) = (self.disk_full, self.sync.doubt);
        let beat = Heartbeat { number, clock, ready, members, mesh, disk_full, doubt };
        effects.send_each(self.links.all(), Message::Heartbeat(beat));
    }

    pub(super) fn mesh(&self) -> u64 {
        let mut mesh = self.links.connected();
        mesh.insert(self.config.node, self.incarnation);
        mesh_of(&mesh)
    }

    pub(super) fn on_heartbeat(
        &mut self,
        now: Time,
        from: NodeId,
        beat: &Heartbeat,
        effects: &mut Effects,
    ) {
        let mut is_told = self.clock < beat.clock;
        self.see_clock(beat.clock);
        let missed = self.links.hear_all_up_to(from, beat.number);
        self.observe_missed(from, missed, effects);
        is_told |= missed > 0;
        let same_members = beat.members == self.roster.hash;
        let link = self.links.get_mut(from).expect("only connected peers are heard");
        let news = link.subscribed_at.is_none()
            || link.ready != beat.ready
            || link.same_members != same_members
            || link.mesh != beat.mesh
            || link.doubt != beat.doubt;
        link.subscribed_at.get_or_insert(beat.number);
        link.ready = beat.ready;
        link.same_members = same_members;
        link.mesh = beat.mesh;
        link.disk_full = beat.disk_full;
        link.is_merged &= link.doubt == beat.doubt;
        link.doubt = beat.doubt;
        if self.config.is_traced && (news || is_told) {
            self.observe_heartbeat(from, beat, effects);
        }
        if news {
            self.consider_sync(now, effects);
        }
    }
}

/// A hash of a node and the peers that it is connected with: the `mesh` of its heartbeats.
pub fn mesh_of(connected: &BTreeMap<NodeId, Incarnation>) -> u64 {
    let bytes = postcard::to_stdvec(connected).expect("a map of numbers has no unsized part");
    xxhash_rust::xxh3::xxh3_64(&bytes)
}
