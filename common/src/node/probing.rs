//! Drives the [prober](crate::cluster::probing), and sends the modes' heartbeats with its probes.
//!
//! A node switches from heartbeats to probes when its cluster is large enough, or when a peer
//! probes it. The node never switches back. A peer is probed at every interval until it answers, so
//! a peer that still expects heartbeats misses none.

use std::sync::Arc;
use std::time::Duration;

use distdb_protocol::identity::NodeId;
use distdb_protocol::time::Time;

use crate::cluster::hello::Hello;
use crate::cluster::probing::{
    HEARTBEAT_MEMBERS_MAX, InboundPeerTrafficKind, OutgoingProbe, Probe, Prober,
};
use crate::consensus;
use crate::modes::broadcast;
use crate::modes::causal::{self, Causal};
use crate::modes::raft::{self, RaftMode};
use crate::node::{Message, Node};
use crate::step::{Effects, Recipients};

/// A disk whose syncs take at least this long is reported as slow by `explain`. Liveness probes
/// carry a node's sync time. When that time crosses this threshold, the node probes all peers so
/// that they learn of it at once.
const SLOW_SYNC: Duration = Duration::from_millis(100);
/// The minimum time between two reports that the disk has become slow or fast, in election
/// timeouts.
const SLOW_REPORT_TIMEOUTS: u32 = 3;

#[derive(Debug)]
pub(super) struct PeerProbeDriver {
    prober: Prober,
    /// A summary of this node's broadcast and causal state, as last seen. When the summary changes,
    /// the next liveness probes are sent early, so that peers learn of the change soon.
    state: Option<LastHeartbeatModeState>,
    /// Whether this node last told its peers that its disk is slow, and the earliest time at which
    /// it may report a change.
    slow: (bool, Time),
}

/// A summary of this node's state in broadcast and causal mode, used only to detect changes. When
/// it changes, the node probes its peers early, so that they learn of the change soon.
#[derive(Debug, PartialEq, Eq)]
struct LastHeartbeatModeState {
    broadcast: (u64, u64),
    causal: Option<(u64, bool)>,
    /// Whether a client's request is blocked in causal mode.
    is_waiting: bool,
}

impl PeerProbeDriver {
    pub(super) fn deadline(&self) -> Time {
        self.prober.deadline()
    }
}

impl Node {
    fn begin_probing(&mut self, now: Time) -> &mut Prober {
        let probing = self.probing.get_or_insert_with(|| {
            let mut prober = Prober::new(now, &self.config);
            for (peer, pace) in self.membership.begin_probing() {
                prober.on_peer_up(now, peer, pace);
            }
            if let Some(causal) = &mut self.causal {
                causal.begin_probing();
            }
            PeerProbeDriver { prober, state: None, slow: (false, now) }
        });
        &mut probing.prober
    }

    pub(super) fn probe_new_peer(&mut self, now: Time, hello: &Hello) {
        if let Some(PeerProbeDriver { prober, .. }) = &mut self.probing {
            prober.on_peer_up(now, hello.node, self.membership.pace_of(hello));
        }
    }

    pub(super) fn forget_ended_links(&mut self, now: Time) {
        if let Some(PeerProbeDriver { prober, .. }) = &mut self.probing {
            let membership = &self.membership;
            prober.retain(
                |peer| membership.is_connected(peer),
                |peer| membership.member(peer).is_some(),
            );
            prober.hurry(now);
        }
    }

    pub(super) fn record_traffic(
        &mut self,
        now: Time,
        from: NodeId,
        traffic: InboundPeerTrafficKind,
    ) {
        if let Some(PeerProbeDriver { prober, .. }) = &mut self.probing {
            prober.hear(now, from, traffic);
        }
    }

    /// Handles a new connection attempt from a peer that already has a link to this node. The
    /// existing link may be dead, so this sends a liveness probe over it.
    pub(super) fn on_knocked(&mut self, now: Time, peer: NodeId) {
        if let Some(PeerProbeDriver { prober, .. }) = &mut self.probing {
            prober.check(now, peer);
        }
    }

    pub(super) fn on_probe(&mut self, now: Time, from: NodeId, probe: &Probe) {
        self.begin_probing(now).on_probe(now, from, probe);
        self.broadcast.on_acknowledged(from, probe.state);
    }

    /// Returns whether `member` has reported that it does not hear this node.
    pub(crate) fn is_deaf(&self, member: NodeId) -> bool {
        self.probing.as_ref().is_some_and(|probing| probing.prober.is_deaf(member))
    }

    pub(super) fn probe_if_due(&mut self, now: Time, effects: &mut Effects<Self>) {
        // Return unless liveness probes are due. The prober is taken out of `self` until the end of
        // this function, because the calls below borrow the whole node. It misses no event
        // meanwhile, since none of those calls closes a link.
        let Some(mut probing) = self.probing.take_if(|probing| probing.deadline() <= now) else {
            return;
        };
        self.with_membership(effects, |membership| membership.on_round(now));
        let prober = &mut probing.prober;
        // Probe the leader if it has not answered a forwarded request, because the link to it may
        // be dead. Arriving log entries don't prove that the link works: an observer may receive
        // them through another member.
        if let Some(leader) = self.raft_mode.as_ref().and_then(RaftMode::awaited_leader) {
            prober.check_if_silent(now, leader);
        }
        let lost = {
            if let Some(causal) = &mut self.causal {
                causal.note_state();
            }
            let in_broadcast = self.broadcast.settled();
            let causal = self.causal.as_ref();
            prober.on_round(now, |peer| {
                !(self.membership.is_settled(peer)
                    && in_broadcast(peer)
                    && causal.is_none_or(|causal| causal.is_settled(peer)))
            })
        };
        let silence = |peer| prober.silence(now, peer);
        self.with_causal(effects, |causal, inner| causal.on_round(now, silence, inner));
        if self.causal.as_ref().is_some_and(Causal::is_busy) {
            prober.hurry(now);
        }
        let is_slow = self.sync_time(now) >= SLOW_SYNC;
        if is_slow != probing.slow.0 && now >= probing.slow.1 {
            probing.slow = (is_slow, now + self.config.election_timeout * SLOW_REPORT_TIMEOUTS);
            prober.check_all(now);
        }
        self.probing = Some(probing);
        if !lost.is_empty() {
            self.with_membership(effects, |membership| membership.give_up(now, &lost));
            self.notify_unlinked(now, effects);
        }
    }

    /// Sends the pending liveness probes at once, even during a disk sync. The prober may also ask
    /// for a peer to be sent this node's broadcast and causal heartbeats. Those wait for the sync.
    pub(super) fn send_probes(&mut self, now: Time, effects: &mut Effects<Self>) {
        // Switch from all-to-all heartbeats to probes once the cluster is large enough.
        let has_heartbeats = self.membership.deadline().is_some();
        if has_heartbeats && self.membership.members().len() > HEARTBEAT_MEMBERS_MAX {
            self.begin_probing(now);
        }
        let Some(PeerProbeDriver { prober, .. }) = &mut self.probing else { return };
        let mut with_state = Vec::new();
        for OutgoingProbe { to, probe, has_state } in prober.take_outgoing(now) {
            if self.membership.is_connected(to) && !self.membership.is_stalled(now) {
                let probe = Probe { state: self.broadcast.state_of(to), ..probe };
                effects.send_early(Recipients::One(to), Message::Probe(probe));
            }
            with_state.extend(has_state.then_some(to));
        }
        if !with_state.is_empty() {
            let to: Arc<[NodeId]> = with_state.into();
            self.with_broadcast(effects, |pair, inner| pair.send_heartbeat_to(&to, inner));
            self.with_causal(effects, |causal, inner| causal.send_beat_to(now, &to, inner));
        }
    }

    /// Schedules an extra round of probes if the state of broadcast or causal mode has changed, so
    /// that peers learn of the change soon.
    pub(super) fn probe_if_state_changed(&mut self, now: Time) {
        let Some(probing) = &mut self.probing else { return };
        let state = Some(LastHeartbeatModeState {
            broadcast: self.broadcast.state(),
            causal: self.causal.as_ref().map(Causal::state),
            is_waiting: self.causal.as_ref().is_some_and(Causal::is_waiting),
        });
        if probing.state != state {
            probing.state = state;
            probing.prober.hurry(now);
        }
    }
}

pub(super) fn traffic_of(message: &Message) -> InboundPeerTrafficKind {
    match message {
        Message::Probe(_)
        | Message::Notice(_)
        | Message::Raft(raft::message::Message::Raft(consensus::message::Message::Health(_)))
        | Message::Broadcast(
            broadcast::message::Message::Heartbeat(_) | broadcast::message::Message::Compare(..),
        )
        | Message::Causal(causal::message::Message::Beat(_)) => InboundPeerTrafficKind::Control,
        Message::Raft(_) => InboundPeerTrafficKind::Answered,
        Message::Broadcast(_) | Message::Causal(_) => InboundPeerTrafficKind::Bulk,
    }
}
