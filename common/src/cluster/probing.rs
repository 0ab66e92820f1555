//! Failure detection whose cost for an idle node does not depend on the number of members. It
//! follows SWIM (Das, Gupta, Motivala 2002) and Lifeguard (Dadgar, Phillips, Currey 2018), and
//! replaces the heartbeats between all pairs from cluster version 2 on, above three members.
//!
//! The SWIM crate `foca` does not fit. It keeps its own member list, with one verdict for the whole
//! cluster, and probes one member per period. distdb needs permanent ids, a verdict for each link,
//! Raft's traffic to count as a heartbeat, and frequent probes of chosen peers.
//!
//! # The rules
//!
//! 1. **Silence counts only while a question is open.** A probe is a question. It is repeated at
//!    each heartbeat interval until it is answered. A link is closed if its peer stays silent for an
//!    election timeout meanwhile. Any message is a sign of life.
//! 2. **Rotation.** Every third interval, a node probes the peer whose last probe or answer is the
//!    oldest. It also watches its successor in the order of ids, so no member waits for its turn.
//! 3. **Traffic is a heartbeat.** A peer that has sent steadily, as a leader and its voters do, is
//!    probed as soon as it stops, and its silence counts from its last message.
//! 4. **Indirect probes.** If an answer is overdue, a few helpers are asked to probe that peer. They
//!    also tell it who misses it, so that it probes back: this finds one-way links.
//! 5. **Suspicion spreads.** A helper that gets no answer either tells all its peers. For a while,
//!    the suspicion also rides on all probes and answers. Each receiver probes for itself.
//! 6. **Local health.** The time in which a node was paused does not count as silence. A node that
//!    was paused, or has suspected wrongly, waits longer before it involves others.
//! 7. **An accuser also probes the next few members after the suspect,** since that one was watching
//!    them. So a failed group is found in a logarithmic time, and so is the rest of the cluster by a
//!    node that is cut off.
//! 8. **State rides along.** The modes' heartbeats go with each probe and each answer. A mode whose
//!    state a peer has not acknowledged has that peer probed at each interval.
//!
//! ```text
//!  accuser            helper             hung member        any other
//!    │── probe ─────────┼───────────────────▶│                  │
//!    │── Overdue ──────▶│── probe, MissedBy ▶│                  │
//!    │                  │── Silent ──────────┼─────────────────▶│
//!    │                  │                    │◀──────── probe ──│
//!   each closes its own link when its own question has stayed open for too long
//! ```
//!
//! # Departures
//!
//! No node takes another's word: "down" means that this node's own link is closed, because that is
//! what its writes depend on. So SWIM's incarnation numbers and refutations are not needed, and a
//! false suspicion costs each member one probe. All pairs are connected anyway, so a suspicion that
//! two members share is sent at once, which saves the rounds of an epidemic.
//!
//! # Invariants
//!
//! - A link is closed only after a probe of this node has been unanswered for half a timeout.
//! - While a question is open, there is a round at each interval.
//!
//! Spec: `Detector.tla`.

mod link;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::cluster::probing::link::{PendingProbeMessage, ProbedLink, SuspicionSpread};
use crate::config::Config;
use crate::identity::NodeId;
use crate::time::{Time, millis};

/// The first cluster version with probes.
pub(crate) const VERSION: u32 = 2;

/// Up to so many members keep their heartbeats: nearly all their links would be watched anyway.
pub(crate) const HEARTBEAT_MEMBERS_MAX: usize = 3;

/// The time between two probes of the rotation, in heartbeat intervals.
const TURN_INTERVALS: u32 = 3;

/// The number of helpers. Among seven members, these are all others.
const HELPERS_MAX: usize = 5;

/// The members after a suspect that its accuser probes.
const PROBES_PER_SUSPECT: usize = 3;

/// The most suspicions that ride on a probe, and for how many election timeouts each does.
const CARRIED_MAX: usize = 8;
const CARRIED_TIMEOUTS: u32 = 2;

/// The most steady peers that have a timer. Further ones are checked at each turn.
const TIMED_MAX: usize = 16;

/// The worst local health; each point adds the usual wait once more.
const UNHEALTHY_MAX: u32 = 3;

/// The most rumors in a probe. Further ones are dropped, as other members spread them too.
const RUMORS_MAX: usize = 512;

/// A question, an answer, or both. Encoded by postcard: `tests/wire.rs` checks the bytes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Probe {
    /// Numbers the sender's questions on this link; 0 if it wants no answer.
    pub number: u64,
    /// The highest number that the sender has received on this link.
    pub answers: u64,
    /// A digest of the last heartbeat of broadcast mode that the sender has received on this link.
    pub state: u64,
    /// Whether the sender has waited for half a timeout without hearing the receiver.
    pub is_deaf: bool,
    pub rumors: Vec<Rumor>,
}

/// A reason to probe a member. Add variants only at the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Rumor {
    /// The sender's answer from this member is overdue, and it asks for help.
    Overdue { node: NodeId, silent_ms: u64 },
    /// This member seems to have failed. The receiver need not tell others at once.
    Silent(NodeId),
    /// This member does not hear the receiver.
    MissedBy(NodeId),
}

impl Probe {
    /// Whether its values are within bounds.
    pub fn is_plausible(&self) -> bool {
        self.rumors.len() <= RUMORS_MAX
    }
}

/// What has arrived from a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum InboundPeerTrafficKind {
    /// A probe, or a heartbeat that goes with one.
    Control,
    /// A message of a protocol that answers by itself.
    Answered,
    /// Other data. On a thin link, the peer's probes may wait behind it, so it gets signs of life.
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
    /// Whether the modes' heartbeats go with it.
    pub(crate) has_state: bool,
}

/// One node's part.
#[derive(Debug)]
pub(crate) struct Prober {
    node: NodeId,
    interval: Duration,
    timeout: Duration,
    /// With a log, Raft's heartbeats watch the voters, so the successor can wait longer.
    has_log: bool,
    links: BTreeMap<NodeId, ProbedLink>,
    /// The peers to which something is to be sent.
    pending: BTreeSet<NodeId>,
    /// The peers with questions that were open at the last round, and still are.
    awaited: BTreeSet<NodeId>,
    /// The peers that were sending steadily at the last round.
    timed: Vec<NodeId>,
    /// The members whose last probe said that they don't hear this node, connected or not.
    deaf: BTreeSet<NodeId>,
    /// The latest suspicions, each with the time until which it rides on probes.
    carried: VecDeque<(Time, NodeId)>,
    /// Lifeguard's local health multiplier: 0 is healthy.
    unhealthy: u32,
    looked_at: Time,
    next_turn: Time,
    /// A round that was asked for.
    hurried: Option<Time>,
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
            timed: Vec::new(),
            deaf: BTreeSet::new(),
            carried: VecDeque::new(),
            unhealthy: 0,
            looked_at: now,
            next_turn: now.next_beat(config.heartbeat_interval),
            hurried: None,
        }
    }

    /// When [`Self::on_round`] is due.
    pub(crate) fn deadline(&self) -> Time {
        let awaited = (!self.awaited.is_empty()).then(|| self.looked_at.next_beat(self.interval));
        let steady = self.timed.iter().filter_map(|peer| self.links.get(peer)?.expected_by());
        steady.chain(awaited).chain(self.hurried).fold(self.next_turn, Time::min)
    }

    /// Asks for a round at the next interval.
    pub(crate) fn hurry(&mut self, now: Time) {
        self.hurried.get_or_insert_with(|| now.next_beat(self.interval));
    }

    /// The first probe tells the peer that this node sends no more heartbeats.
    pub(crate) fn on_peer_up(&mut self, now: Time, peer: NodeId, pace: PeerTiming) {
        let pace = PeerTiming { interval: pace.interval.max(self.interval), ..pace };
        self.links.insert(peer, ProbedLink::new(now, pace));
        self.carried.retain(|(_, suspect)| *suspect != peer);
        self.probe_peer(now, peer);
    }

    /// Forgets the links that have ended, and former members.
    pub(crate) fn retain(
        &mut self,
        is_connected: impl Fn(NodeId) -> bool,
        is_member: impl Fn(NodeId) -> bool,
    ) {
        self.links.retain(|peer, _| is_connected(*peer));
        self.deaf.retain(|peer| is_member(*peer));
    }

    /// Records a sign of life.
    pub(crate) fn hear(&mut self, now: Time, from: NodeId, traffic: InboundPeerTrafficKind) {
        let Some(link) = self.links.get_mut(&from) else { return };
        link.hear(now, traffic);
        if traffic == InboundPeerTrafficKind::Bulk {
            link.owe(PendingProbeMessage::Sign);
            self.hurry(now);
        }
    }

    pub(crate) fn on_probe(&mut self, now: Time, from: NodeId, probe: &Probe) {
        let Some(link) = self.links.get_mut(&from) else { return };
        if let Some(spread) = link.on_probe(now, probe) {
            self.awaited.remove(&from);
            self.carried.retain(|(_, suspect)| *suspect != from);
            self.unhealthy = match spread {
                SuspicionSpread::Nobody => self.unhealthy.saturating_sub(1),
                SuspicionSpread::Helpers | SuspicionSpread::All => {
                    UNHEALTHY_MAX.min(self.unhealthy + 1)
                }
                SuspicionSpread::Known => self.unhealthy,
            };
        }
        // If the next round asks this peer anyway, that question is the answer.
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
                // A small cluster trades some certainty for speed: the accuser's wait counts.
                let is_small = self.links.len() <= HELPERS_MAX + 1;
                let silence = Duration::from_millis(if is_small { silent_ms } else { 0 });
                if let Some(link) = self.probe_peer(now, node) {
                    link.second(now, silence);
                    link.queue_rumor(Rumor::MissedBy(from));
                    self.pending.insert(node);
                }
            }
            Rumor::Silent(node) => {
                if self.links.get(&node).is_some_and(|link| !link.is_fresh(now))
                    && let Some(link) = self.probe_peer(now, node)
                {
                    link.set_spread(SuspicionSpread::Known);
                }
            }
            Rumor::MissedBy(node) => self.check(now, node),
        }
    }

    /// Probes a peer out of turn.
    pub(crate) fn check(&mut self, now: Time, peer: NodeId) {
        self.probe_peer(now, peer);
    }

    /// Probes a peer that owes this node an answer, unless it was just heard.
    pub(crate) fn check_if_silent(&mut self, now: Time, peer: NodeId) {
        if self.links.get(&peer).is_some_and(|link| !link.is_fresh(now)) {
            self.probe_peer(now, peer);
        }
    }

    /// Probes all peers, so that they get this node's state.
    pub(crate) fn check_all(&mut self, now: Time) {
        for peer in self.links.keys().copied().collect::<Vec<_>>() {
            self.probe_peer(now, peer);
        }
    }

    /// Opens a question, unless one is open.
    fn probe_peer(&mut self, now: Time, peer: NodeId) -> Option<&mut ProbedLink> {
        if !self.links.get(&peer)?.has_open_probe() {
            self.hurry(now);
            self.pending.insert(peer);
            self.links.get_mut(&peer)?.probe_peer(now);
        }
        self.links.get_mut(&peer)
    }

    /// Decides whom to probe. A peer `is_unsettled` if it has not acknowledged this node's state.
    /// Returns the peers whose links are to be closed.
    pub(crate) fn on_round(
        &mut self,
        now: Time,
        is_unsettled: impl Fn(NodeId) -> bool,
    ) -> Vec<NodeId> {
        self.excuse_pause(now);
        let lost = self.links.extract_if(.., |_, link| link.is_lost(now));
        let lost: Vec<NodeId> = lost.map(|(peer, _)| peer).collect();
        for peer in &lost {
            self.carry(now, *peer);
        }
        self.carried.retain(|(until, _)| now < *until);
        let suspects = self.spread(now);
        for (peer, link) in &mut self.links {
            link.is_unsettled = is_unsettled(*peer) || self.deaf.contains(peer);
            if link.is_due(now, self.interval) {
                link.probe_peer(now);
            }
        }
        for suspect in suspects {
            self.look_behind(now, suspect);
        }
        if now >= self.next_turn {
            self.take_turn(now);
        }
        self.plan(now);
        lost
    }

    /// If this node was paused, the answers that came meanwhile are still unread.
    fn excuse_pause(&mut self, now: Time) {
        if now.since(self.next_turn) > self.interval {
            self.unhealthy = UNHEALTHY_MAX.min(self.unhealthy + 1);
        }
        if now.since(self.looked_at) > self.interval * 2 {
            let from = self.looked_at;
            let grace = self.interval * 2;
            for link in self.links.values_mut() {
                link.excuse(now, from, grace);
            }
        }
    }

    /// Reports overdue answers. Returns the peers that this node is the first to miss.
    fn spread(&mut self, now: Time) -> Vec<NodeId> {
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
            self.carry(now, *node);
        }
        let mut recipients: Vec<_> =
            self.links.values_mut().filter(|it| !it.is_overdue()).collect();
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

    fn carry(&mut self, now: Time, suspect: NodeId) {
        self.carried.retain(|(_, other)| *other != suspect);
        if self.carried.len() == CARRIED_MAX {
            self.carried.pop_front();
        }
        self.carried.push_back((now + self.timeout * CARRIED_TIMEOUTS, suspect));
    }

    /// The peers in the order of their ids, beginning at `from`.
    fn ring(&self, from: NodeId) -> impl Iterator<Item = (NodeId, &ProbedLink)> {
        let ring = self.links.range(from..).chain(self.links.range(..from));
        ring.map(|(peer, link)| (*peer, link))
    }

    fn look_behind(&mut self, now: Time, suspect: NodeId) {
        let unprobed = self.ring(suspect).filter(|(_, link)| !link.has_open_probe());
        let next: Vec<NodeId> = unprobed.map(|(peer, _)| peer).take(PROBES_PER_SUSPECT).collect();
        for peer in next {
            self.probe_peer(now, peer);
        }
    }

    /// Probes the successor if that is due, or else the peer that has waited longest. Without a log,
    /// it probes both.
    fn take_turn(&mut self, now: Time) {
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
        let waiting = self.ring(self.node).filter(|(_, link)| link.may_take_turn(now));
        if let Some(peer) = waiting.min_by_key(|(_, link)| link.exchanged()).map(|(peer, _)| peer) {
            self.probe_peer(now, peer);
        }
    }

    fn plan(&mut self, now: Time) {
        self.looked_at = now;
        self.hurried = None;
        self.awaited.clear();
        self.timed.clear();
        for (peer, link) in &self.links {
            if link.owes_something() {
                self.pending.insert(*peer);
            }
            if link.has_open_probe() {
                self.awaited.insert(*peer);
            }
            if link.is_unsettled {
                self.hurried = Some(now.next_beat(self.interval));
            }
            if link.is_steady() && self.timed.len() < TIMED_MAX {
                self.timed.push(*peer);
            }
        }
    }

    /// What is to be sent. The caller fills in [`Probe::state`].
    pub(crate) fn take_outgoing(&mut self, now: Time) -> Vec<OutgoingProbe> {
        let mut all = Vec::new();
        for to in std::mem::take(&mut self.pending) {
            let Some(link) = self.links.get_mut(&to) else { continue };
            let (mut probe, has_state) = link.take_probe(now);
            let carried = self.carried.iter().map(|(_, node)| *node).filter(|node| *node != to);
            probe.rumors.extend(carried.map(Rumor::Silent));
            probe.rumors.truncate(RUMORS_MAX);
            all.push(OutgoingProbe { to, probe, has_state });
        }
        all
    }

    /// The part of a connected peer's silence that counts against it.
    pub(crate) fn silence(&self, now: Time, peer: NodeId) -> Option<Duration> {
        self.links.get(&peer).map(|link| link.silence(now))
    }

    /// Whether a member, by its last probe, does not hear this node.
    pub(crate) fn is_deaf(&self, member: NodeId) -> bool {
        self.deaf.contains(&member)
    }
}
