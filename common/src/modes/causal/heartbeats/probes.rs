//! Heartbeats in a cluster that uses [probes](crate::cluster::probing). There, a heartbeat is sent
//! only with a probe or with the answer to one.
//!
//! Two members are in sync if both are ready, have the same writes and the same keys, and know that
//! of each other. Any other pair is probed at each interval. So acknowledgements, resends, relays
//! and state transfers get the heartbeats that they need, and only idle pairs fall silent.

use std::collections::BTreeSet;
use std::time::Duration;

use distdb_protocol::clock::VectorClock;
use distdb_protocol::identity::NodeId;
use distdb_protocol::time::Time;

use crate::modes::causal::message::Message;
use crate::modes::causal::{Causal, CausalTimer, Effects};

impl Causal {
    /// Permanently stops sending heartbeats on a timer. From now on, they are sent only together
    /// with the failure detector's probes and the answers to them.
    pub(crate) fn begin_probing(&mut self) {
        self.timers.cancel(CausalTimer::Beat);
        self.heartbeats.begin_probing();
    }

    /// Returns a fingerprint of this node's state: (next WAL position, whether the disk is full).
    /// When it changes, peers need a new heartbeat. The WAL position advances with every change of
    /// the clock, the keys or readiness.
    pub(crate) fn state(&self) -> (u64, bool) {
        (self.next_position(), self.free_space.is_full())
    }

    /// Runs failure detection and periodic maintenance. Replaces the heartbeat timer in a cluster
    /// that detects failures by probing, and is called once per probe interval. `silence` returns
    /// how long a connected peer has been unresponsive to probes.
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

    /// If this node's clock, keys, readiness or disk status have changed since the last call, marks
    /// all peers as needing a new heartbeat.
    pub(crate) fn note_state(&mut self) {
        if self.heartbeats.announce(self.state()) {
            for peer in self.peers.values_mut() {
                peer.is_in_sync = false;
            }
        }
    }

    /// Whether heartbeats to `peer` can pause because there is nothing to report. All of these
    /// hold:
    ///
    /// - The peer is disconnected, or is known to have the same state as this node.
    /// - It is not suspected of having failed.
    /// - This node is not receiving a state transfer from it.
    pub(crate) fn is_settled(&self, peer: NodeId) -> bool {
        self.peers.get(&peer).is_none_or(|peer| peer.is_in_sync)
            && !self.is_suspected(peer)
            && self.transfers.donor() != Some(peer)
    }

    /// Whether any client request is waiting to be executed, usually because this node lacks writes
    /// that the client has seen.
    pub(crate) fn is_waiting(&self) -> bool {
        self.parked.len() > 0
    }

    /// Whether failure detection must run at every heartbeat interval, without idling. That is so
    /// while a client request is waiting, or while a member is disconnected but not yet suspected.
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

    /// Builds a heartbeat for the single peer `to`.
    ///
    /// A heartbeat normally lists all nodes that its sender can hear. To save space, this one lists
    /// only `to` and nodes that have made writes. The peer needs no others.
    pub(super) fn beat_for(&self, now: Time, to: NodeId) -> Message {
        let theirs = self.member_clocks.get(&to).into_iter().flat_map(VectorClock::iter);
        let writers = self.clock.iter().chain(theirs).map(|dot| dot.node);
        let named: BTreeSet<NodeId> = writers.chain([to]).collect();
        let is_heard = |id: &NodeId| self.peers.contains_key(id) && !self.is_suspected(*id);
        self.beat(now, named.into_iter().filter(is_heard))
    }
}
