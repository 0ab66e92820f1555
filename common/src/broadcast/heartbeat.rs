//! Heartbeats: they tell peers that a node is alive, and in which state it is.

use std::collections::BTreeMap;

use crate::broadcast::link::Link;
use crate::broadcast::message::{Heartbeat, Message};
use crate::broadcast::{Broadcast, Effects, Timer};
use crate::identity::{Incarnation, NodeId};
use crate::protocol::Recipients;
use crate::time::Time;

/// A sign of life and nothing more: no sync has this number, so nodes of every version ignore it.
const STILL_SAVING: Message = Message::SyncRefused { session: u64::MAX };

/// For so many election timeouts, a node whose messages wait for its disk keeps its links.
const SAVING_TIMEOUTS_MAX: u32 = 10;

impl Broadcast {
    pub(super) fn on_heartbeat_due(&mut self, now: Time, effects: &mut Effects) {
        // If this node was paused, messages that peers sent meanwhile are still unread.
        let was_stopped = now.since(self.looked_at) > self.config.election_timeout / 2;
        self.looked_at = now;
        let silent = |(peer, link): &(NodeId, &Link)| {
            let silence = self.links.silence(now, *peer);
            !was_stopped && silence.is_some_and(|silence| silence > link.patience)
        };
        let dead: Vec<_> = self.links.iter().filter(silent).map(|(peer, _)| peer).collect();
        for peer in dead {
            effects.disconnect(peer);
            self.on_peer_down(now, peer, "no contact for an election timeout", effects);
        }
        self.consider_rotation(effects);
        self.send_heartbeat(effects);
        // A heartbeat must not overtake the writes that it counts.
        let patience = self.config.election_timeout * SAVING_TIMEOUTS_MAX;
        let waited = now.since(self.sent_at);
        if (self.is_syncing || self.is_unsaved)
            && waited >= self.config.heartbeat_interval
            && waited < patience
        {
            effects.send_early(Recipients::Each(self.links.all().clone()), STILL_SAVING);
        }
        self.consider_doubt(now, effects);
        self.timers.set(Timer::Heartbeat, now.next_beat(self.config.heartbeat_interval));
    }

    /// Sends a heartbeat to all connected peers: at regular intervals, and when this node's state
    /// changes.
    pub(super) fn send_heartbeat(&self, effects: &mut Effects) {
        let (number, clock, ready) = (self.number, self.clock, self.ready);
        let (members, mesh) = (self.members.hash(), self.mesh());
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
        let same_members = beat.members == self.members.hash();
        if !same_members {
            effects.send(from, Message::Members(self.members.clone()));
        }
        let link = self.links.get_mut(from).expect("on_message looked it up");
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
