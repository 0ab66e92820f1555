//! Heartbeats in a cluster with [probes](crate::cluster::probing): they go only with probes and their
//! answers.
//!
//! A pair of members is level if both are ready, have the same writes and the same state, and know
//! that of each other. Any other pair is probed at each interval. So acknowledgements, repeated and
//! relayed writes, and state transfers have the heartbeats that they need, and only pairs with
//! nothing to do fall silent.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::causal::message::Message;
use crate::causal::{Causal, CausalTimer, Effects};
use crate::clock::VectorClock;
use crate::identity::NodeId;
use crate::time::Time;

/// The state that heartbeats announce, and the first heartbeat that has announced it.
#[derive(Debug, Default)]
pub(super) struct AnnouncedHeartbeatState {
    state: Option<(u64, bool)>,
    since_beat: u64,
}

impl AnnouncedHeartbeatState {
    /// Whether a peer knows the state if this is the last heartbeat that it has received.
    pub(super) fn is_announced_by(&self, beat: Option<u64>) -> bool {
        beat.is_some_and(|beat| beat >= self.since_beat)
    }
}

impl Causal {
    /// Ends the regular heartbeats for good.
    pub(crate) fn begin_probing(&mut self) {
        self.timers.cancel(CausalTimer::Beat);
        self.probed = Some(AnnouncedHeartbeatState::default());
    }

    /// A value that changes whenever peers need a new heartbeat: clock, keys and readiness change
    /// only by steps.
    pub(crate) fn state(&self) -> (u64, bool) {
        (self.next_position(), self.free_space.is_full())
    }

    /// The periodic work. `silence` returns how much silence counts against a connected peer.
    pub(crate) fn on_round(
        &mut self,
        now: Time,
        silence: impl Fn(NodeId) -> Option<Duration>,
        effects: &mut Effects,
    ) {
        for (id, detector) in &mut self.detectors {
            if let Some(silence) = silence(*id).filter(|_| !detector.is_suspected()) {
                detector.set_silence(now, silence);
            }
        }
        self.look_at_peers(now, effects);
        self.maintain(now, effects);
    }

    /// After a change of the state, no pair is level.
    pub(crate) fn note_state(&mut self) {
        let state = Some(self.state());
        if let Some(probed) = self.probed.as_mut().filter(|probed| probed.state != state) {
            *probed = AnnouncedHeartbeatState { state, since_beat: self.beats + 1 };
            for peer in self.peers.values_mut() {
                peer.is_level = false;
            }
        }
    }

    /// Whether a connected peer needs no heartbeats, and none are needed of it.
    pub(crate) fn is_settled(&self, peer: NodeId) -> bool {
        self.peers.get(&peer).is_none_or(|it| it.is_level)
            && !self.is_suspected(peer)
            && self.donor() != Some(peer)
    }

    /// Whether a client waits for writes that this node lacks.
    pub(crate) fn is_waiting(&self) -> bool {
        self.parked.len() > 0
    }

    /// Whether it needs a round at each interval: a client waits, or a member that has disconnected
    /// is not suspected yet.
    pub(crate) fn is_busy(&self) -> bool {
        let mut trusted = self.detectors.iter().filter(|(_, detector)| !detector.is_suspected());
        self.is_waiting() || trusted.any(|(id, _)| !self.peers.contains_key(id))
    }

    pub(crate) fn send_beat_to(&mut self, now: Time, to: &[NodeId], effects: &mut Effects) {
        self.note_state();
        self.beats += 1;
        for id in to {
            let Some(peer) = self.peers.get_mut(id) else { continue };
            peer.mark(self.beats, &self.clock, self.known.get(id));
            effects.send(*id, self.beat_for(now, *id));
        }
    }

    /// The receiver only needs to know whether it is heard itself, and which writers are.
    pub(super) fn beat_for(&self, now: Time, to: NodeId) -> Message {
        let theirs = self.known.get(&to).into_iter().flat_map(VectorClock::iter);
        let writers = self.clock.iter().chain(theirs).map(|dot| dot.node);
        let named: BTreeSet<NodeId> = writers.chain([to]).collect();
        let is_heard = |id: &NodeId| self.peers.contains_key(id) && !self.is_suspected(*id);
        self.beat(now, named.into_iter().filter(is_heard))
    }
}
