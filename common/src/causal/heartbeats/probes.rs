//! Heartbeats in a cluster that uses [probes](crate::cluster::probing). There, a heartbeat is sent
//! only with a probe or with the answer to one.
//!
//! Two members are in sync if both are ready, have the same writes and the same keys, and know that
//! of each other. Any other pair is probed at each interval. So acknowledgements, resends, relays
//! and state transfers get the heartbeats that they need, and only idle pairs fall silent.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::causal::message::Message;
use crate::causal::{Causal, CausalTimer, Effects};
use crate::clock::VectorClock;
use crate::identity::NodeId;
use crate::time::Time;

impl Causal {
    /// Stops the periodic heartbeats permanently; from now on they are sent only with probes.
    pub(crate) fn begin_probing(&mut self) {
        self.timers.cancel(CausalTimer::Beat);
        self.heartbeats.begin_probing();
    }

    /// Returns a value that changes whenever peers need a new heartbeat: the next WAL position, and
    /// whether the disk is full. The position covers every change of clock, keys and readiness.
    pub(crate) fn state(&self) -> (u64, bool) {
        (self.next_position(), self.free_space.is_full())
    }

    /// Does the periodic work of a probing round. `silence` returns how long a connected peer has
    /// been silent, as far as the prober counts that against the peer.
    pub(crate) fn on_round(
        &mut self,
        now: Time,
        silence: impl Fn(NodeId) -> Option<Duration>,
        effects: &mut Effects,
    ) {
        self.heartbeats.set_silences(now, silence);
        self.check_detectors(now, effects);
        self.maintain(now, effects);
    }

    /// Marks all peers as out of sync if this node's state has changed since the last call, so that
    /// they get a new heartbeat.
    pub(crate) fn note_state(&mut self) {
        if self.heartbeats.announce(self.state()) {
            for peer in self.peers.values_mut() {
                peer.is_in_sync = false;
            }
        }
    }

    /// Whether this node and `peer` can do without heartbeats: the peer is in sync or disconnected,
    /// is not suspected, and is not sending this node its state.
    pub(crate) fn is_settled(&self, peer: NodeId) -> bool {
        self.peers.get(&peer).is_none_or(|peer| peer.is_in_sync)
            && !self.is_suspected(peer)
            && self.transfers.donor() != Some(peer)
    }

    /// Whether any client request is parked, usually because it needs writes that this node lacks.
    pub(crate) fn is_waiting(&self) -> bool {
        self.parked.len() > 0
    }

    /// Whether this node needs a probing round at each interval: a client request is parked, or a
    /// disconnected member is not suspected yet.
    pub(crate) fn is_busy(&self) -> bool {
        self.is_waiting()
            || self.heartbeats.trusted_members().any(|id| !self.peers.contains_key(&id))
    }

    pub(crate) fn send_beat_to(&mut self, now: Time, to: &[NodeId], effects: &mut Effects) {
        self.note_state();
        let number = self.heartbeats.next_number();
        for id in to {
            let Some(peer) = self.peers.get_mut(id) else { continue };
            peer.note_beat_sent(number, &self.clock, self.member_clocks.get(id));
            effects.send(*id, self.beat_for(now, *id));
        }
    }

    /// Builds a heartbeat for one peer. To stay small, it lists as heard only that peer and the
    /// nodes that have written, which is all that the peer needs.
    pub(super) fn beat_for(&self, now: Time, to: NodeId) -> Message {
        let theirs = self.member_clocks.get(&to).into_iter().flat_map(VectorClock::iter);
        let writers = self.clock.iter().chain(theirs).map(|dot| dot.node);
        let named: BTreeSet<NodeId> = writers.chain([to]).collect();
        let is_heard = |id: &NodeId| self.peers.contains_key(id) && !self.is_suspected(*id);
        self.beat(now, named.into_iter().filter(is_heard))
    }
}
