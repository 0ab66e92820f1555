//! What a node knows of a connected member, and what it has sent to it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::Rng;

use crate::causal::unsent::DelayedClock;
use crate::causal::{Causal, Effects};
use crate::clock::{Dot, VectorClock};
use crate::cluster::detector::Detector;
use crate::identity::NodeId;
use crate::time::Time;

/// The most unacknowledged writes of one writer under way to a member, in bytes. More would fill
/// the connection, and delay other messages.
pub(super) const FLIGHT_BYTES_MAX: u64 = 1024 * 1024;

/// The longest pause between two attempts, in heartbeats.
const BACKOFF_MAX: u32 = 64;

/// The most heartbeats for which it is remembered what was sent before them. Older ones have
/// arrived or are lost.
const MARKS_MAX: usize = 256;

/// A member does not hear this node if it still names the same last heartbeat after this many more
/// were sent. With the default timeouts, this is noticed before the connection is given up.
const DEAF_BEATS: u64 = 5;

/// A connected member.
#[derive(Debug, Default)]
pub(super) struct CausalPeer {
    /// Whether it has reported which writes it has; before that, it is sent none.
    pub(super) greeted: bool,
    pub(super) delayed_clock: DelayedClock,
    /// The writes that it has received but not applied yet.
    pub(super) beyond: BTreeSet<Dot>,
    /// For each writer, the last write that was sent and not lost.
    pub(super) sent: BTreeMap<NodeId, u64>,
    /// The other writers whose writes this node relays to it.
    pub(super) relays: BTreeSet<NodeId>,
    /// For each writer of which it lacks writes that this node has: how far it is, and for how many
    /// heartbeats it has made no progress.
    pub(super) lags: BTreeMap<NodeId, (u64, u32)>,
    pub(super) retry: ResendBackoff,
    /// For each unacknowledged heartbeat of this node, the last writes that were sent before it.
    marks: VecDeque<(u64, BTreeMap<NodeId, u64>)>,
    /// The number of its last heartbeat.
    pub(super) beat: u64,
    /// The nodes that it hears.
    pub(super) hears: Vec<NodeId>,
    /// The nodes that it hears, each with the number of the last heartbeat received from it.
    pub(super) beats_heard: Vec<(NodeId, u64)>,
    /// The last heartbeat of this node that it has received, and the last one that was sent when it
    /// first said so.
    heard: (u64, u64),
    is_deaf: bool,
    /// The member's wall clock at its last heartbeat, and when that arrived.
    pub(super) wall: Option<(Time, u64)>,
    /// Whether it serves clients.
    pub(super) ready: bool,
    pub(super) disk_full: bool,
    /// The writes received from it since the last acknowledgement.
    pub(super) unacknowledged: u64,
    /// The size of the unacknowledged writes.
    pub(super) unacknowledged_bytes: u64,
    /// Whether it needs an acknowledgement at once.
    pub(super) is_ack_urgent: bool,
    /// When it was last notified that it needs a state transfer.
    pub(super) behind_sent_at: Option<Time>,
    /// For how many heartbeats its state has differed, although it has seen the same writes.
    pub(super) differs: u32,
    /// With probes: whether both are ready, have the same state, and it has acknowledged that.
    pub(super) is_level: bool,
}

/// When to send lost writes again: exponential back-off with jitter.
#[derive(Debug, Default)]
pub(super) struct ResendBackoff {
    not_before: Option<Time>,
    attempts: u32,
}

impl ResendBackoff {
    /// Whether it is time for another attempt; if so, counts it.
    pub(super) fn attempt(
        &mut self,
        now: Time,
        heartbeat: Duration,
        dice: &mut ChaCha8Rng,
    ) -> bool {
        if self.not_before.is_some_and(|at| now < at) {
            return false;
        }
        let pause = heartbeat * (1 << self.attempts.min(16)).min(BACKOFF_MAX);
        let jitter = pause.mul_f64(f64::from(dice.next_u32()) / f64::from(u32::MAX) / 4.0);
        self.not_before = Some(now + pause + jitter);
        self.attempts = self.attempts.saturating_add(1);
        true
    }

    /// The member has made progress.
    pub(super) fn reset(&mut self) {
        *self = Self::default();
    }
}

impl CausalPeer {
    /// Heartbeat `number` is being sent, after everything sent so far. This node has the writes of
    /// `clock`, and the member those of `acked`.
    pub(super) fn mark(&mut self, number: u64, clock: &VectorClock, acked: Option<&VectorClock>) {
        // A heartbeat is also an acknowledgement.
        self.unacknowledged = 0;
        self.unacknowledged_bytes = 0;
        self.marks.push_back((number, self.sent.clone()));
        // On a slow link, heartbeats wait behind writes and state transfers, and would hide that we
        // have more. An acknowledgement has our clock, too, and overtakes them.
        let is_late = self.marks.len() as u64 > DEAF_BEATS;
        self.is_ack_urgent |= is_late && acked.is_some_and(|acked| !acked.covers(clock));
        if self.marks.len() > MARKS_MAX {
            self.marks.pop_front();
        }
    }

    /// The member's heartbeat names the last heartbeat of this node that it has received; `None` if
    /// it suspects this node. The last one sent is `sent`.
    pub(super) fn note_heard(&mut self, number: Option<u64>, sent: u64) {
        if let Some(number) = number.filter(|it| *it != self.heard.0 || self.heard.1 == 0) {
            self.heard = (number, sent);
        }
        // Its heartbeats are not counted: after a pause of this node, many come at once.
        self.is_deaf = number.is_none() || sent >= self.heard.1 + DEAF_BEATS;
    }

    /// Whether it hears this node, by its heartbeats.
    pub(super) fn hears_us(&self) -> Option<bool> {
        self.greeted.then_some(!self.is_deaf)
    }

    /// The member has received heartbeat `number`, and so everything sent before it that was not
    /// lost. Returns the writers whose writes were lost.
    pub(super) fn lost(&mut self, number: u64, acked: &VectorClock) -> Vec<NodeId> {
        let mut sent = BTreeMap::new();
        while self.marks.front().is_some_and(|(mark, _)| *mark <= number) {
            sent = self.marks.pop_front().map(|(_, sent)| sent).unwrap_or_default();
        }
        let is_lost = |(node, sent): &(NodeId, u64)| {
            let mut owed = acked.get(*node) + 1..=*sent;
            owed.any(|counter| !self.beyond.contains(&Dot { node: *node, counter }))
        };
        sent.into_iter().filter(is_lost).map(|(node, _)| node).collect()
    }

    /// The last write of `node` that was sent or has arrived.
    pub(super) fn sent(&self, node: NodeId, acked: &VectorClock) -> u64 {
        let sent = self.sent.get(&node).copied().unwrap_or(0);
        sent.max(acked.get(node))
    }
}

impl Causal {
    pub(super) fn on_peer_up(&mut self, now: Time, id: NodeId, effects: &mut Effects) {
        if self.peers.is_empty() {
            self.delayed_clock = DelayedClock::overdue(&self.clock);
        }
        self.peers.insert(id, CausalPeer::default());
        // It reports all that it has: its disk may have lost something.
        self.known.remove(&id);
        let interval = self.config.heartbeat_interval;
        self.detectors.entry(id).or_insert_with(|| Detector::new(now, interval));
        let beat = if self.probed.is_some() {
            self.beat_for(now, id)
        } else {
            self.beat(now, self.heard())
        };
        effects.send(id, beat);
    }

    pub(super) fn on_peer_down(&mut self, now: Time, id: NodeId, effects: &mut Effects) {
        if self.peers.remove(&id).is_some_and(|peer| peer.hears_us() == Some(false)) {
            self.deaf.insert(id);
        }
        self.pinned_states.remove(&id);
        self.pinned.remove(&id);
        self.look_at_donor(now, effects);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// L14: either it says so, or it keeps naming the same heartbeat although there were later
    /// ones.
    #[test]
    fn a_member_that_tells_of_no_later_beat_hears_nothing() {
        let mut peer = CausalPeer { greeted: true, ..CausalPeer::default() };
        for sent in 1..20 {
            peer.note_heard(Some(sent - 1), sent);
            assert_eq!(peer.hears_us(), Some(true), "a beat is on its way");
        }
        for _ in 0..20 {
            peer.note_heard(Some(19), 19);
        }
        assert_eq!(peer.hears_us(), Some(true), "this node stood still");
        for _ in 0..20 {
            peer.note_heard(Some(19), 20);
        }
        assert_eq!(peer.hears_us(), Some(true), "its next heartbeat has waited for a slow sync");
        for sent in 20..25 {
            peer.note_heard(Some(19), sent);
        }
        assert_eq!(peer.hears_us(), Some(false));
        peer.note_heard(Some(24), 25);
        assert_eq!(peer.hears_us(), Some(true));
        peer.note_heard(None, 25);
        assert_eq!(peer.hears_us(), Some(false));
    }
}
