//! Sends this node's heartbeats, and handles those of its peers.

use distdb_protocol::identity::NodeId;
use distdb_protocol::time::{Time, millis};

use crate::modes::causal::message::{Beat, Message};
use crate::modes::causal::{Causal, CausalTimer, Effects};
use crate::observe::CausalEvent;

/// A state transfer begins after this many consecutive heartbeats in which a peer reports the same
/// vector clock as this node's, but a different hash of its keys.
const DIVERGED_BEATS: u32 = 3;

/// While two replicas stay diverged, the state transfer is repeated every this many heartbeats.
const DIVERGED_RETRY_BEATS: u32 = 50;

impl Causal {
    /// Sends a heartbeat to all peers, and does the periodic work.
    pub(in crate::modes::causal) fn on_beat_due(&mut self, now: Time, effects: &mut Effects) {
        self.timers.set(CausalTimer::Beat, now.next_beat(self.config.heartbeat_interval));
        self.check_detectors(now, effects);
        let to: Vec<NodeId> = self.peers.keys().copied().collect();
        let number = self.heartbeats.next_number();
        effects.send_each(&to.into(), self.beat(now, self.trusted_peers()));
        for (id, peer) in &mut self.peers {
            peer.note_beat_sent(number, &self.clock, self.member_clocks.get(id));
        }
        self.maintain(now, effects);
    }

    /// Starts to monitor a peer that has just connected, and sends it a heartbeat: the peer sends
    /// no writes until it knows this node's vector clock.
    pub(in crate::modes::causal) fn send_first_beat(
        &mut self,
        now: Time,
        peer: NodeId,
        effects: &mut Effects,
    ) {
        self.heartbeats.monitor(now, peer, self.config.heartbeat_interval);
        let beat = if self.heartbeats.is_probing() {
            self.beat_for(now, peer)
        } else {
            self.beat(now, self.trusted_peers())
        };
        effects.send(peer, beat);
    }

    /// Builds a heartbeat. For each peer in `heard`, it confirms the number of the last heartbeat
    /// that this node has received from that peer.
    pub(super) fn beat(&self, now: Time, heard: impl Iterator<Item = NodeId>) -> Message {
        let last = |id: NodeId| (id, self.peers.get(&id).map_or(0, |peer| peer.last_beat));
        Message::Beat(Beat {
            ack: self.ack(),
            wall_ms: self.hybrid.wall_ms(now),
            ready: self.ready,
            number: self.heartbeats.last_number(),
            hears: heard.map(last).collect(),
            hash: self.store.hash(),
            disk_full: self.free_space.is_full(),
        })
    }

    fn trusted_peers(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.peers.keys().copied().filter(|peer| !self.is_suspected(*peer))
    }

    /// Handles a peer's heartbeat, which reports the writes that the peer has.
    ///
    /// This node then sends the peer any writes that were lost, or that it must relay. It fetches
    /// the peer's whole state if it has no complete state yet. It also does so if both nodes have
    /// applied the same writes, but their keys keep differing.
    pub(in crate::modes::causal) fn on_beat(
        &mut self,
        now: Time,
        from: NodeId,
        beat: Beat,
        effects: &mut Effects,
    ) {
        let Beat { ack, wall_ms, ready, number, hears, hash, disk_full } = beat;
        let has_diverged = ack.clock == self.clock && hash != self.store.hash();
        let is_equal = ack.clock == self.clock && !has_diverged && ready && self.ready;
        let peer = self.peers.get_mut(&from).expect("it is connected");
        peer.note_beat_received(&ack.clock);
        self.heartbeats.clear_deaf(from);
        peer.wall = Some((now, wall_ms));
        peer.ready = ready;
        peer.disk_full = disk_full;
        peer.last_beat = number;
        peer.hears = hears.iter().map(|(id, _)| *id).collect();
        let own = hears.iter().find(|(id, _)| *id == self.config.node).map(|(_, number)| *number);
        // `note_heard` reports a one-way link if the peer confirms none of our recent heartbeats.
        // In a cluster that uses probes, each peer gets only some heartbeats, so that would be a
        // false alarm. Passing 0 disables the check. The probes detect one-way links themselves.
        let last_sent = if self.heartbeats.is_probing() { 0 } else { self.heartbeats.last_sent() };
        peer.note_heard(own, last_sent);
        peer.is_in_sync = is_equal && own.is_some_and(|own| self.heartbeats.is_announced_by(own));
        let before = std::mem::replace(&mut peer.beats_heard, hears);
        peer.differing_beats = if has_diverged { peer.differing_beats + 1 } else { 0 };
        let is_repair_due = peer.differing_beats % DIVERGED_RETRY_BEATS == DIVERGED_BEATS;
        let known = self.member_clocks.get(&from);
        let is_overtaken = known.is_some_and(|known| !ack.clock.covers(known));
        self.on_ack(now, from, ack, effects);
        if let Some(number) = own {
            self.resend_lost_writes(now, from, number);
            self.transfers.keep_pinned_while_in_transit(now, from, number);
        }
        self.choose_relays(from, &before, is_overtaken);
        if is_repair_due {
            effects.observe(CausalEvent::StatesDiffer { peer: from });
            self.begin_transfer(now, from, effects);
        } else if !self.ready && ready {
            self.begin_transfer(now, from, effects);
        }
    }

    /// Evaluates the failure detectors, and reports each member that has just become suspected.
    pub(super) fn check_detectors(&mut self, now: Time, effects: &mut Effects) {
        for id in self.members.keys().filter(|id| **id != self.config.node) {
            // A member that has never connected needs a detector too, or it is never suspected.
            self.heartbeats.monitor(now, *id, self.config.heartbeat_interval);
        }
        for peer in self.heartbeats.detect_failures(now) {
            effects.observe(CausalEvent::Suspect { peer });
        }
    }

    /// Whether the next heartbeat from `peer` is late. A slow disk can delay a live peer's
    /// heartbeats, so the caller then accepts any message from the peer as a sign of life.
    pub(crate) fn is_beat_overdue(&self, now: Time, peer: NodeId) -> bool {
        self.heartbeats.detector(peer).is_some_and(|detector| detector.is_overdue(now))
    }

    /// Records a sign of life from `peer`, and reports if that ends a suspicion.
    pub(crate) fn hear_from(&mut self, now: Time, peer: NodeId, effects: &mut Effects) {
        if self.heartbeats.hear(now, peer) {
            effects.observe(CausalEvent::Trust { peer });
        }
    }

    /// Estimates a peer's wall clock from its last heartbeat, in milliseconds since 1970. `None` if
    /// the peer is not connected, or has sent no heartbeat yet.
    pub(crate) fn wall_ms_of(&self, peer: NodeId, now: Time) -> Option<u64> {
        let (at, wall_ms) = self.peers.get(&peer)?.wall?;
        Some(wall_ms.saturating_add(millis(now.since(at))))
    }
}
