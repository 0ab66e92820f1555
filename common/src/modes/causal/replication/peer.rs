//! The state of each connection: what the peer has reported, and what this node has sent to it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use distdb_protocol::clock::{Dot, VectorClock};
use distdb_protocol::identity::NodeId;
use distdb_protocol::time::Time;
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::Rng;

use crate::modes::causal::replication::unsent::DelayedClock;
use crate::modes::causal::{Causal, Effects};

/// The send window: how many bytes of one writer's writes a peer may have left unacknowledged
/// before sending pauses. More would fill the connection, and delay other messages.
pub(super) const FLIGHT_BYTES_MAX: u64 = 1024 * 1024;

/// The longest pause between two resends of lost writes, in heartbeat intervals, before jitter.
const BACKOFF_MAX: u32 = 64;

/// The most unconfirmed heartbeats that are tracked for one peer. For each, this node remembers
/// which writes it had sent before, to detect lost writes. Older heartbeats are forgotten: they
/// have arrived or are lost.
const UNCONFIRMED_BEATS_MAX: usize = 256;

/// A link counts as one-way once this node has sent this many heartbeats without the peer
/// confirming a new one. With the default timeouts, that is detected before the connection is
/// closed.
const DEAF_BEATS: u64 = 5;

/// The state of the connection to one member. It starts afresh with each connection.
#[derive(Debug, Default)]
pub(in crate::modes::causal) struct CausalPeer {
    /// Whether the peer has sent a heartbeat, and so reported which writes it has. Until then, no
    /// writes are sent to the peer.
    pub(in crate::modes::causal) has_sent_beat: bool,
    /// The peer's vector clock as of a few seconds ago. The writes in it should have been
    /// replicated by now. If one is still only on this peer, it is reported as overdue.
    pub(in crate::modes::causal) delayed_clock: DelayedClock,
    /// The writes that the peer has buffered but not applied yet. They are not sent again.
    pub(in crate::modes::causal) beyond: BTreeSet<Dot>,
    /// For each writer, the counter of the last write sent to the peer. A writer's entry is removed
    /// when a loss is detected, so that sending resumes after the last acknowledged write.
    pub(super) sent: BTreeMap<NodeId, u64>,
    /// The other nodes whose writes this node relays to the peer.
    pub(super) relays: BTreeSet<NodeId>,
    /// For each writing node whose writes the peer lacks: (counter of the last write that the peer
    /// has, heartbeats without progress). If the peer makes no progress for too long, this node
    /// relays the missing writes.
    pub(super) lags: BTreeMap<NodeId, (u64, u32)>,
    pub(super) retry: ResendBackoff,
    /// The heartbeats that the peer has not confirmed yet, used to detect lost writes. Each entry
    /// has the heartbeat's number, and a copy of the map `sent` from that moment. If the peer
    /// confirms a heartbeat but lacks a write that was sent before it, that write was lost.
    unconfirmed_beats: VecDeque<(u64, BTreeMap<NodeId, u64>)>,
    /// The number of the last heartbeat received from the peer.
    pub(in crate::modes::causal) last_beat: u64,
    /// The nodes from which the peer receives messages, according to its last heartbeat.
    pub(in crate::modes::causal) hears: Vec<NodeId>,
    /// For each node from which the peer receives messages, the number of the last heartbeat that
    /// the peer got from that node.
    pub(in crate::modes::causal) beats_heard: Vec<(NodeId, u64)>,
    /// Used to detect that the peer no longer receives this node's heartbeats.
    ///
    /// The first number is the last heartbeat that the peer has confirmed. The second is the newest
    /// heartbeat that had been sent when that confirmation arrived. Heartbeats after the second
    /// count as unanswered, and too many mean a one-way link.
    heard: (u64, u64),
    /// Whether the peer's heartbeats show that it does not hear this node.
    is_deaf: bool,
    /// When the peer's last heartbeat arrived, and the wall clock in it, in milliseconds since
    /// 1970.
    pub(in crate::modes::causal) wall: Option<(Time, u64)>,
    /// Whether the peer has a complete state and serves clients.
    pub(in crate::modes::causal) ready: bool,
    pub(in crate::modes::causal) disk_full: bool,
    /// The number of writes received from the peer since this node last sent it an acknowledgement.
    pub(super) unacknowledged: u64,
    pub(super) unacknowledged_bytes: u64,
    /// Whether to send the peer an acknowledgement at the end of the current batch of inputs,
    /// rather than with the next heartbeat.
    pub(super) is_ack_urgent: bool,
    /// When the peer was last notified that it needs a state transfer.
    pub(super) behind_sent_at: Option<Time>,
    /// In how many consecutive heartbeats the peer has reported this node's vector clock, but a
    /// different hash of its keys.
    pub(in crate::modes::causal) differing_beats: u32,
    /// Whether this peer needs no heartbeats for now. Both nodes are ready and have the same data,
    /// and the peer has confirmed a heartbeat with this node's current state. Always `false` in a
    /// cluster that sends heartbeats at every interval.
    pub(in crate::modes::causal) is_in_sync: bool,
}

/// Decides when lost writes may be sent again, by exponential back-off with jitter.
#[derive(Debug, Default)]
pub(super) struct ResendBackoff {
    not_before: Option<Time>,
    attempts: u32,
}

impl ResendBackoff {
    /// Returns whether lost writes may be resent now. If so, starts the next, longer pause.
    pub(super) fn attempt(&mut self, now: Time, heartbeat: Duration, rng: &mut ChaCha8Rng) -> bool {
        if self.not_before.is_some_and(|at| now < at) {
            return false;
        }
        let pause = heartbeat * (1 << self.attempts.min(16)).min(BACKOFF_MAX);
        let jitter = pause.mul_f64(f64::from(rng.next_u32()) / f64::from(u32::MAX) / 4.0);
        self.not_before = Some(now + pause + jitter);
        self.attempts = self.attempts.saturating_add(1);
        true
    }

    /// Ends the back-off, because the peer has acknowledged more writes.
    pub(super) fn reset(&mut self) {
        *self = Self::default();
    }
}

impl CausalPeer {
    /// Records that this node sends its heartbeat `number` to the peer, after all writes sent so
    /// far. `clock` is this node's vector clock, and `acked` is what the peer has acknowledged.
    pub(in crate::modes::causal) fn note_beat_sent(
        &mut self,
        number: u64,
        clock: &VectorClock,
        acked: Option<&VectorClock>,
    ) {
        // A heartbeat is also an acknowledgement.
        self.unacknowledged = 0;
        self.unacknowledged_bytes = 0;
        self.unconfirmed_beats.push_back((number, self.sent.clone()));
        // A peer learns that it lacks writes from the vector clock in our heartbeats. On a slow
        // link, our heartbeats get stuck behind bulk data. So if many are unconfirmed, also send
        // the clock in an `Ack` message, which overtakes the bulk data.
        let is_late = self.unconfirmed_beats.len() as u64 > DEAF_BEATS;
        self.is_ack_urgent |= is_late && acked.is_some_and(|acked| !acked.covers(clock));
        if self.unconfirmed_beats.len() > UNCONFIRMED_BEATS_MAX {
            self.unconfirmed_beats.pop_front();
        }
    }

    /// Records that the peer has sent a heartbeat with its vector `clock`.
    ///
    /// The first heartbeat of a connection does not show how old the peer's writes are, so they are
    /// assumed to be old. If a write exists only on that peer, it is then reported at once as not
    /// replicated.
    pub(in crate::modes::causal) fn note_beat_received(&mut self, clock: &VectorClock) {
        if !self.has_sent_beat {
            self.delayed_clock = DelayedClock::overdue(clock);
        }
        self.has_sent_beat = true;
    }

    /// Checks whether the link is one-way, when a heartbeat from the peer arrives. It is if the
    /// peer suspects this node, or has stopped confirming this node's new heartbeats.
    ///
    /// `number` is the last heartbeat that the peer confirms, or `None` if it suspects this node.
    /// `sent` is the last heartbeat that this node has sent.
    pub(in crate::modes::causal) fn note_heard(&mut self, number: Option<u64>, sent: u64) {
        if let Some(number) = number.filter(|number| *number != self.heard.0 || self.heard.1 == 0) {
            self.heard = (number, sent);
        }
        // The link is one-way if we have sent `DEAF_BEATS` heartbeats since the peer last confirmed
        // a new one. Don't count the peer's heartbeats instead. After this node has been paused,
        // many old ones arrive at once, and a healthy link would look one-way.
        self.is_deaf = number.is_none() || sent >= self.heard.1 + DEAF_BEATS;
    }

    /// Whether the peer hears this node; `None` until the peer has sent a heartbeat.
    pub(in crate::modes::causal) fn hears_us(&self) -> Option<bool> {
        self.has_sent_beat.then_some(!self.is_deaf)
    }

    /// Finds writes that were lost on the way to the peer, and returns the nodes that made them.
    ///
    /// The peer has received this node's heartbeat `number`, and messages arrive in order. So if it
    /// lacks a write that was sent before that heartbeat, the write was lost.
    pub(super) fn writers_with_losses(&mut self, number: u64, acked: &VectorClock) -> Vec<NodeId> {
        let mut sent = BTreeMap::new();
        while self.unconfirmed_beats.front().is_some_and(|(beat, _)| *beat <= number) {
            sent = self.unconfirmed_beats.pop_front().map(|(_, sent)| sent).unwrap_or_default();
        }
        let is_lost = |(node, sent): &(NodeId, u64)| {
            let mut unacknowledged = acked.get(*node) + 1..=*sent;
            unacknowledged.any(|counter| !self.beyond.contains(&Dot { node: *node, counter }))
        };
        sent.into_iter().filter(is_lost).map(|(node, _)| node).collect()
    }

    /// The counter of the last write of `node` that was sent to the peer or acknowledged by it.
    pub(super) fn sent(&self, node: NodeId, acked: &VectorClock) -> u64 {
        let sent = self.sent.get(&node).copied().unwrap_or(0);
        sent.max(acked.get(node))
    }
}

impl Causal {
    pub(in crate::modes::causal) fn on_peer_up(
        &mut self,
        now: Time,
        id: NodeId,
        effects: &mut Effects,
    ) {
        if self.peers.is_empty() {
            self.delayed_clock = DelayedClock::overdue(&self.clock);
        }
        self.peers.insert(id, CausalPeer::default());
        // Forget what the peer had acknowledged: its disk may have lost writes since. Its first
        // heartbeat reports what it has now.
        self.member_clocks.remove(&id);
        self.send_first_beat(now, id, effects);
    }

    pub(in crate::modes::causal) fn on_peer_down(
        &mut self,
        now: Time,
        id: NodeId,
        effects: &mut Effects,
    ) {
        if self.peers.remove(&id).is_some_and(|peer| peer.hears_us() == Some(false)) {
            self.heartbeats.mark_deaf(id);
        }
        self.transfers.forget_receiver(id);
        self.check_donor(now, effects);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// L14: a peer that does not hear this node either says so, or keeps confirming the same
    /// heartbeat although later ones were sent.
    #[test]
    fn a_member_that_tells_of_no_later_beat_hears_nothing() {
        let mut peer = CausalPeer { has_sent_beat: true, ..CausalPeer::default() };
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
