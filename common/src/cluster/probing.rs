//! Failure detection whose cost for an idle node does not depend on the number of members. It
//! follows SWIM (Das, Gupta, Motivala 2002) and Lifeguard (Dadgar, Phillips, Currey 2018), and
//! replaces the heartbeats between all pairs above three members.
//!
//! The SWIM crate `foca` does not fit. It keeps its own member list, with one verdict for the whole
//! cluster, and probes one member per period. distdb needs permanent ids, a verdict for each link,
//! Raft's traffic to count as a heartbeat, and frequent probes of chosen peers.
//!
//! # The rules
//!
//! 1. **Silence counts only while a probe is unanswered.** A probe is repeated at each heartbeat
//!    interval until it is answered. The link is closed if the peer stays silent for an election
//!    timeout meanwhile. Any message counts as a sign of life.
//! 2. **Rotation.** Every third interval, a node probes the peer whose last probe or answer is the
//!    oldest. It also monitors its successor in the order of ids, so that no failure has to wait
//!    for the rotation.
//! 3. **Traffic is a heartbeat.** A peer that has sent steadily, as a leader and its voters do, is
//!    probed as soon as it stops, and its silence counts from its last message.
//! 4. **Indirect probes.** If an answer is overdue, the node (the *accuser*) asks a few other
//!    members (the *helpers*) to probe that peer. The helpers also tell the peer which node misses
//!    it, so that it probes back; this finds one-way links.
//! 5. **Suspicion spreads.** If a helper's probe is also unanswered, the helper notifies all its
//!    peers. For a while, the suspicion is also piggybacked on all probes and answers. Each
//!    receiver then probes the suspect itself.
//! 6. **Local health.** The time in which a node was paused does not count as silence. A node that
//!    was paused, or has suspected wrongly, waits longer before it involves others.
//! 7. **An accuser also probes the next few members after the suspect,** because the suspect was
//!    monitoring them. So a failed group is found in logarithmic time, and a partitioned node finds
//!    just as quickly that the rest of the cluster is unreachable.
//! 8. **State is piggybacked.** The modes' heartbeats are sent with each probe and each answer. A
//!    peer that has not acknowledged a mode's state is probed at each interval.
//!
//! ```text
//!  accuser            helper             hung member        any other
//!    │── probe ─────────┼───────────────────▶│                  │
//!    │── Overdue ──────▶│── probe, MissedBy ▶│                  │
//!    │                  │── Silent ──────────┼─────────────────▶│
//!    │                  │                    │◀──────── probe ──│
//!   each closes its own link when its own probe has stayed open for too long
//! ```
//!
//! # Departures
//!
//! No node relies on another node's verdict: "down" means that this node's own link is closed,
//! because that is what its writes depend on. So SWIM's incarnation numbers and refutations are not
//! needed, and a false suspicion costs each member one probe. All pairs are connected anyway, so a
//! suspicion that two members share is sent to all at once, which saves the rounds of epidemic
//! gossip.
//!
//! # Invariants
//!
//! - A link is closed only after a probe of this node has been unanswered for half an election
//!   timeout.
//! - While a probe is unanswered, `on_round` runs at each heartbeat interval.
//!
//! Spec: `Detector.tla`.

mod link;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use distdb_protocol::identity::NodeId;
use distdb_protocol::time::{Time, millis};
use serde::{Deserialize, Serialize};

use crate::cluster::probing::link::{PendingProbeMessage, ProbedLink, SuspicionSpread};
use crate::config::Config;

/// A cluster with up to this many members keeps using heartbeats, because probing would monitor
/// nearly all of its links anyway.
pub(crate) const HEARTBEAT_MEMBERS_MAX: usize = 3;

/// The time between two routine probes, which rotate through the peers, in heartbeat intervals.
const TURN_INTERVALS: u32 = 3;

/// How many members are asked to probe a peer whose answer is overdue. In a cluster of seven, that
/// is everybody except the accuser and the suspect.
const HELPERS_MAX: usize = 5;

/// How many of the members after a suspect, in the order of ids, the accusing node also probes.
const PROBES_PER_SUSPECT: usize = 3;

/// The maximum number of suspicions that are piggybacked on a probe.
const PIGGYBACKED_MAX: usize = 8;
/// For how many election timeouts a suspicion is piggybacked on probes.
const PIGGYBACK_TIMEOUTS: u32 = 2;

/// The maximum number of steadily sending peers whose next message is awaited with a timer. Further
/// such peers are checked only at each routine probe.
const STEADY_TIMERS_MAX: usize = 16;

/// The cap on Lifeguard's local health multiplier. Each point adds the usual wait once more before
/// this node reports an overdue answer.
const UNHEALTHY_MAX: u32 = 3;

/// The maximum number of rumors in a probe. Further rumors are dropped, which is safe because other
/// members spread them, too.
const RUMORS_MAX: usize = 512;

/// A message of the failure detector: a probe, the answer to a probe, or both. It is encoded with
/// postcard, and `tests/wire.rs` checks the bytes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Probe {
    /// The sequence number of the sender's probe on this link; 0 if the sender wants no answer.
    pub number: u64,
    /// The highest probe number that the sender has received on this link, and thereby answers.
    pub answers: u64,
    /// A digest of the last heartbeat of broadcast mode that the sender has received on this link.
    pub state: u64,
    /// Whether the sender has waited for half an election timeout without hearing from the
    /// receiver.
    pub is_deaf: bool,
    pub rumors: Vec<Rumor>,
}

/// Gossip that gives the receiver a reason to probe a member. The wire format stores each variant
/// by its index, so add variants only at the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Rumor {
    /// The sender's probe of `node` is overdue, and the sender asks the receiver to probe it, too.
    Overdue { node: NodeId, silent_ms: u64 },
    /// This member seems to have failed. The receiver need not notify other members at once.
    Silent(NodeId),
    /// This member has not been hearing from the receiver.
    MissedBy(NodeId),
}

impl Probe {
    /// Returns whether the number of rumors is within the limit, for a probe from a peer.
    pub fn is_plausible(&self) -> bool {
        self.rumors.len() <= RUMORS_MAX
    }
}

/// The kind of a message from a peer, as far as it matters for failure detection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum InboundPeerTrafficKind {
    /// A probe, or a heartbeat that is sent with a probe.
    Control,
    /// A message of a protocol that sends its own replies, so the peer needs no extra sign of life.
    Answered,
    /// Other data. On a slow link, the peer's probes may be queued behind that data, so this node
    /// sends the peer signs of life without being probed.
    Bulk,
}

/// A peer's heartbeat interval, and how long it may be silent.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PeerTiming {
    pub(crate) interval: Duration,
    pub(crate) silence_max: Duration,
}

/// A probe that is to be sent.
#[derive(Debug)]
pub(crate) struct OutgoingProbe {
    pub(crate) to: NodeId,
    pub(crate) probe: Probe,
    /// Whether the modes' heartbeats must be sent with the probe.
    pub(crate) has_state: bool,
}

/// One node's side of the probing protocol: it decides which peers to probe, and which links to
/// close.
#[derive(Debug)]
pub(crate) struct Prober {
    node: NodeId,
    interval: Duration,
    timeout: Duration,
    /// Whether the cluster has a Raft log. Raft's heartbeats then monitor the voters, so this node
    /// can probe its successor less often.
    has_log: bool,
    links: BTreeMap<NodeId, ProbedLink>,
    /// The peers for which a probe or an answer is waiting to be sent.
    pending: BTreeSet<NodeId>,
    /// The peers whose probe was unanswered at the last round, and still is.
    awaited: BTreeSet<NodeId>,
    /// The peers that were sending steadily at the last round.
    steady_peers: Vec<NodeId>,
    /// The members, connected or not, whose last probe said that they don't hear this node.
    deaf: BTreeSet<NodeId>,
    /// The latest suspects, each with the time until which the suspicion is piggybacked on probes.
    piggybacked: VecDeque<(Time, NodeId)>,
    /// Lifeguard's local health multiplier: 0 is healthy.
    unhealthy: u32,
    last_round_at: Time,
    next_turn: Time,
    /// When to run an extra round that was requested ahead of the regular schedule.
    requested_round: Option<Time>,
}

impl Prober {
    pub(crate) fn new(now: Time, config: &Config) -> Self {
        Self {
            node: config.node,
            interval: config.heartbeat_interval,
            timeout: config.election_timeout,
            has_log: config.mode.has_log(),
            links: BTreeMap::new(),
            pending: BTreeSet::new(),
            awaited: BTreeSet::new(),
            steady_peers: Vec::new(),
            deaf: BTreeSet::new(),
            piggybacked: VecDeque::new(),
            unhealthy: 0,
            last_round_at: now,
            next_turn: now.next_beat(config.heartbeat_interval),
            requested_round: None,
        }
    }

    /// Returns when [`Self::on_round`] must be called next.
    pub(crate) fn deadline(&self) -> Time {
        let awaited =
            (!self.awaited.is_empty()).then(|| self.last_round_at.next_beat(self.interval));
        let steady =
            self.steady_peers.iter().filter_map(|peer| self.links.get(peer)?.expected_by());
        steady.chain(awaited).chain(self.requested_round).fold(self.next_turn, Time::min)
    }

    /// Requests an extra round at the next heartbeat interval.
    pub(crate) fn hurry(&mut self, now: Time) {
        self.requested_round.get_or_insert_with(|| now.next_beat(self.interval));
    }

    /// Starts monitoring a newly connected peer, and probes it at once. That first probe tells the
    /// peer that this node sends no regular heartbeats.
    pub(crate) fn on_peer_up(&mut self, now: Time, peer: NodeId, pace: PeerTiming) {
        let pace = PeerTiming { interval: pace.interval.max(self.interval), ..pace };
        self.links.insert(peer, ProbedLink::new(now, pace));
        self.piggybacked.retain(|(_, suspect)| *suspect != peer);
        self.probe_peer(now, peer);
    }

    /// Forgets the state of closed links and of former members.
    pub(crate) fn retain(
        &mut self,
        is_connected: impl Fn(NodeId) -> bool,
        is_member: impl Fn(NodeId) -> bool,
    ) {
        self.links.retain(|peer, _| is_connected(*peer));
        self.deaf.retain(|peer| is_member(*peer));
    }

    /// Records that a message has arrived from the peer `from`.
    pub(crate) fn hear(&mut self, now: Time, from: NodeId, traffic: InboundPeerTrafficKind) {
        let Some(link) = self.links.get_mut(&from) else { return };
        link.hear(now, traffic);
        if traffic == InboundPeerTrafficKind::Bulk {
            link.schedule(PendingProbeMessage::SignOfLife);
            self.hurry(now);
        }
    }

    pub(crate) fn on_probe(&mut self, now: Time, from: NodeId, probe: &Probe) {
        let Some(link) = self.links.get_mut(&from) else { return };
        if let Some(spread) = link.on_probe(now, probe) {
            self.awaited.remove(&from);
            self.piggybacked.retain(|(_, suspect)| *suspect != from);
            self.unhealthy = match spread {
                SuspicionSpread::Nobody => self.unhealthy.saturating_sub(1),
                SuspicionSpread::Helpers | SuspicionSpread::All => {
                    UNHEALTHY_MAX.min(self.unhealthy + 1)
                }
                SuspicionSpread::Known => self.unhealthy,
            };
        }
        // An unsettled peer is probed in the next round anyway, and that probe will carry the
        // answer.
        if probe.number > 0 && !link.is_unsettled {
            self.pending.insert(from);
        }
        if probe.is_deaf {
            self.deaf.insert(from);
            self.hurry(now);
        } else {
            self.deaf.remove(&from);
        }
        for rumor in &probe.rumors {
            self.on_rumor(now, from, *rumor);
        }
    }

    fn on_rumor(&mut self, now: Time, from: NodeId, rumor: Rumor) {
        match rumor {
            Rumor::Overdue { node, silent_ms } => {
                // A small cluster trades some certainty for speed: the silence that the accuser has
                // seen counts on this node, too.
                let is_small = self.links.len() <= HELPERS_MAX + 1;
                let silence = Duration::from_millis(if is_small { silent_ms } else { 0 });
                if let Some(link) = self.probe_peer(now, node) {
                    link.confirm_suspicion(now, silence);
                    link.queue_rumor(Rumor::MissedBy(from));
                    self.pending.insert(node);
                }
            }
            Rumor::Silent(node) => {
                if self.links.get(&node).is_some_and(|link| !link.was_just_heard(now))
                    && let Some(link) = self.probe_peer(now, node)
                {
                    link.set_spread(SuspicionSpread::Known);
                }
            }
            Rumor::MissedBy(node) => self.check(now, node),
        }
    }

    /// Probes `peer` now, outside the regular rotation.
    pub(crate) fn check(&mut self, now: Time, peer: NodeId) {
        self.probe_peer(now, peer);
    }

    /// Probes a peer from which this node awaits an answer, unless the peer was heard very
    /// recently.
    pub(crate) fn check_if_silent(&mut self, now: Time, peer: NodeId) {
        if self.links.get(&peer).is_some_and(|link| !link.was_just_heard(now)) {
            self.probe_peer(now, peer);
        }
    }

    /// Probes all peers, so that they get this node's state.
    pub(crate) fn check_all(&mut self, now: Time) {
        for peer in self.links.keys().copied().collect::<Vec<_>>() {
            self.probe_peer(now, peer);
        }
    }

    /// Starts a probe of `peer`, unless one is already unanswered. Returns the link, or `None` if
    /// the peer is not connected.
    fn probe_peer(&mut self, now: Time, peer: NodeId) -> Option<&mut ProbedLink> {
        if !self.links.get(&peer)?.has_open_probe() {
            self.hurry(now);
            self.pending.insert(peer);
            self.links.get_mut(&peer)?.probe_peer(now);
        }
        self.links.get_mut(&peer)
    }

    /// Runs one round, which decides which peers to probe. Returns the peers whose links must be
    /// closed. `is_unsettled` says whether a peer has yet to acknowledge this node's state.
    pub(crate) fn on_round(
        &mut self,
        now: Time,
        is_unsettled: impl Fn(NodeId) -> bool,
    ) -> Vec<NodeId> {
        self.excuse_pause(now);
        let lost = self.links.extract_if(.., |_, link| link.is_lost(now));
        let lost: Vec<NodeId> = lost.map(|(peer, _)| peer).collect();
        for peer in &lost {
            self.piggyback(now, *peer);
        }
        self.piggybacked.retain(|(until, _)| now < *until);
        let suspects = self.report_overdue(now);
        for (peer, link) in &mut self.links {
            link.is_unsettled = is_unsettled(*peer) || self.deaf.contains(peer);
            if link.is_due(now, self.interval) {
                link.probe_peer(now);
            }
        }
        for suspect in suspects {
            self.probe_successors_of(now, suspect);
        }
        if now >= self.next_turn {
            self.probe_next_in_rotation(now);
        }
        self.plan_next_round(now);
        lost
    }

    /// Discounts the time in which this node was paused, because the answers that arrived meanwhile
    /// are still unread.
    fn excuse_pause(&mut self, now: Time) {
        if now.since(self.next_turn) > self.interval {
            self.unhealthy = UNHEALTHY_MAX.min(self.unhealthy + 1);
        }
        if now.since(self.last_round_at) > self.interval * 2 {
            let from = self.last_round_at;
            let grace = self.interval * 2;
            for link in self.links.values_mut() {
                link.discount_pause(now, from, grace);
            }
        }
    }

    /// Notifies other members of overdue answers. Returns the peers that this node is the first to
    /// suspect.
    fn report_overdue(&mut self, now: Time) -> Vec<NodeId> {
        let mut found = Vec::new();
        let mut to_helpers = Vec::new();
        let mut to_all = Vec::new();
        for (node, link) in &mut self.links {
            match link.escalate(now, self.unhealthy) {
                Some(SuspicionSpread::Helpers) => {
                    let silent_ms = millis(link.silence(now));
                    to_helpers.push(Rumor::Overdue { node: *node, silent_ms });
                    found.push(*node);
                }
                Some(SuspicionSpread::All) => to_all.push(*node),
                Some(SuspicionSpread::Nobody | SuspicionSpread::Known) | None => {}
            }
        }
        if to_helpers.is_empty() && to_all.is_empty() {
            return found;
        }
        for node in &to_all {
            self.piggyback(now, *node);
        }
        let mut recipients: Vec<_> =
            self.links.values_mut().filter(|link| !link.is_overdue()).collect();
        recipients.sort_by_key(|link| Reverse(link.heard()));
        for (position, link) in recipients.into_iter().enumerate() {
            let requests = to_helpers.iter().copied().filter(|_| position < HELPERS_MAX);
            let alarms = to_all.iter().map(|node| Rumor::Silent(*node));
            for rumor in requests.chain(alarms) {
                link.queue_rumor(rumor);
            }
        }
        found
    }

    fn piggyback(&mut self, now: Time, suspect: NodeId) {
        self.piggybacked.retain(|(_, other)| *other != suspect);
        if self.piggybacked.len() == PIGGYBACKED_MAX {
            self.piggybacked.pop_front();
        }
        self.piggybacked.push_back((now + self.timeout * PIGGYBACK_TIMEOUTS, suspect));
    }

    /// Iterates over the peers in the order of their ids, beginning at `from` and wrapping around.
    fn ring(&self, from: NodeId) -> impl Iterator<Item = (NodeId, &ProbedLink)> {
        let ring = self.links.range(from..).chain(self.links.range(..from));
        ring.map(|(peer, link)| (*peer, link))
    }

    fn probe_successors_of(&mut self, now: Time, suspect: NodeId) {
        let unprobed = self.ring(suspect).filter(|(_, link)| !link.has_open_probe());
        let next: Vec<NodeId> = unprobed.map(|(peer, _)| peer).take(PROBES_PER_SUSPECT).collect();
        for peer in next {
            self.probe_peer(now, peer);
        }
    }

    /// Sends a routine probe: to the successor if it has been silent for long enough, and otherwise
    /// to the peer with the oldest exchange. Without a Raft log, both are probed.
    fn probe_next_in_rotation(&mut self, now: Time) {
        let turn = self.interval * TURN_INTERVALS;
        self.next_turn = now.next_beat(turn);
        let wait = if self.has_log { self.timeout.saturating_sub(turn / 2) } else { self.interval };
        let successor = self.ring(self.node).find(|(_, link)| !link.is_overdue());
        let is_due = |link: &ProbedLink| !link.has_open_probe() && now.since(link.heard()) >= wait;
        if let Some(peer) = successor.filter(|(_, link)| is_due(link)).map(|(peer, _)| peer) {
            self.probe_peer(now, peer);
            if self.has_log {
                return;
            }
        }
        let waiting = self.ring(self.node).filter(|(_, link)| link.is_due_for_rotation(now));
        if let Some(peer) = waiting.min_by_key(|(_, link)| link.exchanged()).map(|(peer, _)| peer) {
            self.probe_peer(now, peer);
        }
    }

    fn plan_next_round(&mut self, now: Time) {
        self.last_round_at = now;
        self.requested_round = None;
        self.awaited.clear();
        self.steady_peers.clear();
        for (peer, link) in &self.links {
            if link.has_pending_message() {
                self.pending.insert(*peer);
            }
            if link.has_open_probe() {
                self.awaited.insert(*peer);
            }
            if link.is_unsettled {
                self.requested_round = Some(now.next_beat(self.interval));
            }
            if link.is_steady() && self.steady_peers.len() < STEADY_TIMERS_MAX {
                self.steady_peers.push(*peer);
            }
        }
    }

    /// Takes the probes and answers that are waiting to be sent. The caller fills in
    /// [`Probe::state`].
    pub(crate) fn take_outgoing(&mut self, now: Time) -> Vec<OutgoingProbe> {
        let mut all = Vec::new();
        for to in std::mem::take(&mut self.pending) {
            let Some(link) = self.links.get_mut(&to) else { continue };
            let (mut probe, has_state) = link.take_probe(now);
            let piggybacked =
                self.piggybacked.iter().map(|(_, node)| *node).filter(|node| *node != to);
            probe.rumors.extend(piggybacked.map(Rumor::Silent));
            probe.rumors.truncate(RUMORS_MAX);
            all.push(OutgoingProbe { to, probe, has_state });
        }
        all
    }

    /// Returns how much of a connected peer's silence counts towards closing its link.
    pub(crate) fn silence(&self, now: Time, peer: NodeId) -> Option<Duration> {
        self.links.get(&peer).map(|link| link.silence(now))
    }

    /// Returns whether the last probe from `member` said that it does not hear this node.
    pub(crate) fn is_deaf(&self, member: NodeId) -> bool {
        self.deaf.contains(&member)
    }
}
